package exec

import (
	"context"
	"math"
	"strconv"
	"strings"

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

// storedValue returns v as the column will store it, for use by a vindex. A number with a fraction
// or exponent becomes an integer, unless the column is known to hold text. A row inserted with 2.0
// can thus be found with 2.
func (n *inserter) storedValue(vx vindex.Vindex, column string, v vindex.Value) vindex.Value {
	if !vindex.IsFractional(v) || strings.HasPrefix(vx.Type(), "unicode_loose") {
		return v
	}
	c := n.op.Table.Column(column)
	if c == nil || !strings.HasSuffix(c.Type, "CHAR") && !strings.HasSuffix(c.Type, "TEXT") {
		if stored, ok := toStoredInteger(v); ok {
			return stored
		}
	}
	return v
}

// toStoredInteger returns the value that an integer column stores for the non-integer value v. ok
// is false if there is no such conversion.
func toStoredInteger(v vindex.Value) (out vindex.Value, ok bool) {
	text := string(v.Raw)
	switch v.Kind {
	case vindex.Decimal: // rounded half away from zero
		whole, fraction, _ := strings.Cut(strings.TrimLeft(text, "+-"), ".")
		n, err := strconv.ParseUint("0"+whole, 10, 63)
		if err != nil {
			return v, false
		}
		if fraction != "" && fraction[0] >= '5' {
			n++
		}
		if n > math.MaxInt64 {
			return v, false
		}
		return integer(int64(n), strings.HasPrefix(text, "-")), true
	case vindex.Float:
		f, err := strconv.ParseFloat(text, 64)
		f = math.RoundToEven(f)
		const exact = 1 << 53 // larger integers are not all representable as floats
		if err != nil || math.Abs(f) > exact {
			return v, false
		}
		return integer(int64(math.Abs(f)), f < 0), true
	case vindex.HexLiteral, vindex.BitLiteral:
		n, ok := vindex.LiteralNumber(v)
		return vindex.Value{Kind: vindex.Uint, Raw: strconv.AppendUint(nil, n, 10)}, ok
	}
	return v, false
}

func integer(n int64, negative bool) vindex.Value {
	if negative {
		n = -n
	}
	return vindex.Value{Kind: vindex.Int, Raw: strconv.AppendInt(nil, n, 10)}
}
