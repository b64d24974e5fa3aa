package dml

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func indexOfName(names []string, name string) int {
	return slices.IndexFunc(names, func(s string) bool { return strings.EqualFold(s, name) })
}

func (n *inserter) isAuto(name string) bool {
	return n.auto != nil && strings.EqualFold(name, n.auto.column)
}

// setColumns sets the columns of the next batch. Staged rows also supply the computed defaults.
func (n *inserter) setColumns(staged bool) {
	n.columns = slices.Clone(n.listed)
	for i := range n.def.Columns {
		c := &n.def.Columns[i]
		if (n.isAuto(c.Name) || staged && c.DefaultIsExpr) && indexOfName(n.listed, c.Name) < 0 {
			n.columns = append(n.columns, c.Name)
		}
	}
}

func (n *inserter) newRow(number int) *insertRow {
	width := len(n.def.Columns)
	return &insertRow{
		number: number, texts: slices.Repeat([][]byte{[]byte("DEFAULT")}, len(n.columns)),
		storedRow: storedRow{values: make([][]byte, width), inputs: make([]vindex.Value, width)},
	}
}

func (n *inserter) render(dst []byte, t *plan.Text) []byte {
	return t.Append(dst, n.in.Src, n.in.Slots)
}

// predict returns the next rows. certain is false if only a server can tell what they store in the
// Needed columns.
func (n *inserter) predict(values [][]plan.InsertValue) (rows []*insertRow, certain bool) {
	n.setColumns(false)
	certain = true
	for i, given := range values {
		row := n.newRow(n.records + i + 1)
		for j, v := range given {
			if !v.Default {
				row.texts[j] = n.render(nil, v.Text)
			}
			// Without strict mode, NULL is an error only if it is in the statement's only row.
			if n.env.Conversion.Lenient && !n.single && !n.op.Ignore && !n.isAuto(n.listed[j]) && mayBeNull(v) {
				c := n.def.Column(n.listed[j])
				certain = certain && (c == nil || c.Nullable)
			}
		}
		for _, at := range n.op.Needed {
			certain = n.predictColumn(row, at, given) && certain
		}
		rows = append(rows, row)
	}
	return rows, certain
}

func mayBeNull(v plan.InsertValue) bool {
	return !v.Default && (!v.Known || v.Value.Const != nil && v.Value.Const.Kind == vindex.Null)
}

func (n *inserter) predictColumn(row *insertRow, at int, given []plan.InsertValue) bool {
	c := &n.def.Columns[at]
	ref, known := n.op.Defaults[at]
	if j := indexOfName(n.listed, c.Name); j >= 0 && !given[j].Default {
		ref, known = given[j].Value, given[j].Known && c.Generated == ""
	} else if n.isAuto(c.Name) || c.AutoIncrement {
		return true
	}
	if !known {
		return false
	}
	v, err := ref.Resolve(n.in.Src, n.in.Slots, n.in.Params)
	if n.isAuto(c.Name) {
		row.requested = v
	}
	if err != nil || v.Kind == vindex.Null {
		return err == nil && (c.Nullable || n.isAuto(c.Name))
	}
	v, known = shardkey.Predict(c, v, n.env.Conversion, n.s.MariaDB())
	row.inputs[at], row.values[at] = v, append([]byte{}, v.Raw...)
	return known
}

// place generates the AUTO_INCREMENT values of rows and finds their shards.
func (n *inserter) place(ctx context.Context, rows []*insertRow) (err error) {
	for _, row := range rows {
		if err := n.generate(ctx, row); err != nil {
			return err
		}
		row.shard, row.id = n.firstShard(), n.table.Pinned
	}
	if !n.table.Keyspace.Sharded || n.op.Copies != nil {
		return nil
	}
	if n.table.Pinned == nil {
		err = n.mapRows(ctx, rows)
	}
	for i := 0; err == nil && i < len(rows); i++ {
		rows[i].shard, err = n.shardOf(rows[i].id)
	}
	return err
}

func (n *inserter) generate(ctx context.Context, row *insertRow) error {
	if n.auto == nil {
		return nil
	}
	at := n.def.ColumnIndex(n.auto.column)
	if at < 0 {
		return errcode.New(errcode.InsertUnknownColumn, n.auto.column)
	}
	v, generated, err := n.auto.next(ctx, row.requested)
	if err != nil || !generated {
		return err
	}
	row.inputs[at], row.values[at], row.texts[indexOfName(n.columns, n.auto.column)] = v, v.Raw, v.Raw
	row.generated, err = strconv.ParseUint(string(v.Raw), 10, 64)
	return err
}

// mapRows sets the keyspace IDs of rows.
func (n *inserter) mapRows(ctx context.Context, rows []*insertRow) (err error) {
	cv := n.table.Primary()
	columns, groups := n.positions(cv.Columns), make([][]vindex.Value, len(rows))
	for i, row := range rows {
		groups[i] = pick(row.inputs, columns)
		if !cv.Vindex.NeedsLookup() && err == nil {
			row.id, err = n.keyspaceID(cv, groups[i])
		}
	}
	if !cv.Vindex.NeedsLookup() {
		return err
	}
	dests, err := n.executor.MapValues(ctx, cv.Vindex, cv.Lookup, groups, true)
	for i := 0; err == nil && i < len(rows); i++ {
		if len(dests[i]) != 1 || dests[i][0].Kind != vindex.DestID {
			return errcode.New(errcode.NoShardForValue, n.table.Name, vindex.Format(groups[i]), cv.Columns[0])
		}
		rows[i].id = dests[i][0].ID
	}
	return err
}

// appendNames appends a parenthesized list of identifiers.
func appendNames(dst []byte, names []string) []byte {
	dst = append(dst, " ("...)
	for i, name := range names {
		if i > 0 {
			dst = append(dst, ", "...)
		}
		dst = value.AppendIdent(dst, name)
	}
	return append(dst, ')')
}

// statement returns the client's statement for the given rows of t, which may be a copy.
func (n *inserter) statement(t *vschema.Table, rows []*insertRow) []byte {
	op := n.op
	sql := value.AppendIdent(n.render(nil, op.Head), t.Name)
	sql = append(appendNames(n.render(sql, op.Partition), n.columns), " VALUES "...)
	for _, row := range rows {
		sql = append(append(append(sql, '('), bytes.Join(row.texts, []byte(", "))...), "),"...)
	}
	sql[len(sql)-1] = ' '
	if u := op.Upsert; u != nil && !u.Remote {
		if u.Alias != "" {
			sql = value.AppendIdent(append(sql, "AS "...), u.Alias)
		}
		aliases := slices.Clone(u.ColumnAliases)
		if u.Alias != "" {
			if aliases == nil {
				aliases = slices.Clone(n.listed)
			}
			for i := range len(n.columns) - len(n.listed) { // their own names would become ambiguous
				aliases = append(aliases, "_added"+strconv.Itoa(i))
			}
			if len(aliases) > 0 {
				sql = appendNames(sql, aliases)
			}
		}
		sql = append(sql, " ON DUPLICATE KEY UPDATE "...)
		for _, part := range u.Parts {
			sql = n.appendPart(sql, part, rows[0])
		}
	}
	return n.render(append(sql, ' '), op.Returning)
}

func (n *inserter) appendPart(sql []byte, part plan.UpsertPart, row *insertRow) []byte {
	if part.Source >= 0 {
		return append(append(sql, ' '), row.sources[part.Source]...)
	}
	return n.render(sql, part.Text)
}
