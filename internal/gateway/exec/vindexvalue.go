package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// evalVindexExprs evaluates the expressions in vindex columns on a server and replaces them with
// the results. This ensures that a row with, for example, UUID() stores the same value that it was
// routed by.
func (n *inserter) evalVindexExprs(ctx context.Context) error {
	type position struct{ row, at int }
	var positions []position
	fill := plan.Bindings{Src: n.run.in.Src, Slots: n.run.in.Slots}
	sql := []byte("SELECT ")
	for _, cv := range n.op.Table.ColumnVindexes {
		for _, c := range cv.Columns {
			at := n.column(c)
			for i, row := range n.rows {
				if at < 0 || at >= len(row) || !row[at].Standalone {
					continue
				}
				if len(positions) > 0 {
					sql = append(sql, ", "...)
				}
				sql = row[at].Text.Fill(sql, fill)
				positions = append(positions, position{i, at})
				n.rows[i] = append([]plan.InsertValue(nil), row...)
				n.rows[i][at].Standalone = false
			}
		}
	}
	if len(positions) == 0 {
		return nil
	}
	values, err := Once(n.run.s, string(sql), func() ([]vindex.Value, error) { return n.queryValues(ctx, sql) })
	if err != nil || len(values) != len(positions) {
		return err
	}
	for i, s := range positions {
		n.rows[s.row][s.at] = n.run.constant(values[i])
	}
	return nil
}

// queryValues runs a SELECT without tables and returns the values of its single row.
func (n *inserter) queryValues(ctx context.Context, sql []byte) ([]vindex.Value, error) {
	rows, err := n.run.s.Query(ctx, ShardRef{n.op.Table.Keyspace.Name, n.shards[0].Name}, Query{SQL: sql})
	if err != nil {
		return nil, err
	}
	var out []vindex.Value
	cols := rows.Columns()
	for rows.Next() {
		row, err := n.run.mem.copyRow(rows.Values())
		if err != nil {
			return nil, closeWithError(rows, errcode.New(errcode.WriteRowLimit, n.run.s.Limits().MaxRows))
		}
		for i := range row {
			out = append(out, columnValue(&cols[i], row[i]))
		}
	}
	return out, closeWithError(rows, rows.Err())
}
