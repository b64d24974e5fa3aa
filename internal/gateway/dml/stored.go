package dml

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// storedTable reads and identifies the individual rows of a table.
type storedTable struct {
	*run
	table   *vschema.Table
	def     *catalog.Table
	shards  []vschema.ShardInfo
	key     []int // see plan.RowKey
	unique  bool
	mapped  []int // positions of the vindex columns
	mappers map[*vschema.ColumnVindex]vindex.Vindex
	// narrow makes read skip the columns outside key. Such rows cannot be moved.
	narrow bool
}

// storedRow is a row on a shard. Its slices have one element per column of the table.
type storedRow struct {
	shard  exec.ShardRef
	values [][]byte       // encoded by exact.Select
	inputs []vindex.Value // set for vindex columns
}

// rowChange is a change that a server has made. before is nil for an inserted row, and after is nil
// for a deleted row.
type rowChange struct{ before, after *storedRow }

func (r *run) storedTable(t *vschema.Table) (_ *storedTable, err error) {
	s := &storedTable{run: r, table: t, def: r.env.Catalog.Table(t.Keyspace.Name, t.Name)}
	if s.def == nil {
		return nil, errcode.New(errcode.MissingTable, t.Keyspace.Name, t.Name)
	}
	s.key, s.unique = plan.RowKey(s.def)
	s.mappers = map[*vschema.ColumnVindex]vindex.Vindex{}
	for _, cv := range t.ColumnVindexes {
		if s.mapped = append(s.mapped, s.positions(cv.Columns)...); slices.Contains(s.mapped, -1) {
			return nil, errcode.New(errcode.Unsupported,
				"changing "+t.String()+", which lacks a column of vindex "+cv.Name+",", "correct the vschema")
		}
	}
	s.shards, err = r.s.Shards(t.Keyspace.Name)
	return s, err
}

func (s *storedTable) positions(names []string) []int {
	out := make([]int, len(names))
	for i, name := range names {
		out[i] = s.def.ColumnIndex(name)
	}
	return out
}

// read locks and returns the rows of a shard that satisfy where.
func (s *storedTable) read(ctx context.Context, shard exec.ShardRef, where []byte) ([]*storedRow, error) {
	return s.readSome(ctx, shard, where, exec.NoLimit)
}

// readSome is read with a LIMIT clause.
func (s *storedTable) readSome(
	ctx context.Context, shard exec.ShardRef, where []byte, limit string,
) (out []*storedRow, err error) {
	columns := s.def.Columns
	items := slices.Repeat([]string{"NULL"}, len(columns))
	for i := range columns {
		if !s.narrow || slices.Contains(s.key, i) {
			items[i] = exact.Select(s.columnName(i), &columns[i].Type)
		}
	}
	for _, i := range s.mapped {
		items = append(items, plan.VindexItem(s.columnName(i), &columns[i].Type))
	}
	rows, err := s.s.Query(ctx, shard, exec.Query{Lock: true, Internal: true, SQL: fmt.Appendf(nil,
		"SELECT %s FROM %s WHERE %s%s FOR UPDATE", strings.Join(items, ", "), value.Ident(s.table.Name), where, limit)})
	if err != nil {
		return nil, err
	}
	// Callers drop the rows before they read more, so only the largest result counts.
	defer func(bytes, rows int) { s.mem.Bytes, s.mem.Rows = bytes, rows }(s.mem.Bytes, s.mem.Rows)
	for s.mem.Rows = 0; rows.Next(); {
		values, err := s.mem.CopyRow(rows.Values())
		if err != nil {
			return nil, exec.CloseWithError(rows, err)
		}
		row := &storedRow{shard: shard, values: values[:len(columns)], inputs: make([]vindex.Value, len(columns))}
		for n, i := range s.mapped {
			row.inputs[i] = vindexInput(&columns[i].Type, &rows.Columns()[len(columns)+n], values[len(columns)+n])
		}
		out = append(out, row)
	}
	return out, exec.CloseWithError(rows, rows.Err())
}

func (s *storedTable) columnName(i int) string { return value.Ident(s.def.Columns[i].Name) }

// vindexInput converts the result of plan.VindexItem.
func vindexInput(t *catalog.Type, c *wire.Column, v []byte) vindex.Value {
	if v != nil && t.Collation != "" {
		return vindex.Value{Kind: vindex.Text, Raw: v, UTF8: utf8.RuneCount(v) < len(v)}
	}
	return columnValue(c, v)
}

func pick[T any](values []T, positions []int) []T {
	out := make([]T, len(positions))
	for n, i := range positions {
		out[n] = values[i]
	}
	return out
}

// match returns the condition that the columns have the values of one of the tuples.
func (s *storedTable) match(columns []int, tuples ...[][]byte) (sql []byte, err error) {
	for n, tuple := range tuples {
		if n > 0 {
			sql = append(sql, " OR "...)
		}
		if len(columns) == 0 {
			sql = append(sql, "TRUE"...)
		}
		for k, i := range columns {
			if k > 0 {
				sql = append(sql, " AND "...)
			}
			if sql, err = appendEquals(sql, &s.def.Columns[i], tuple[k], !s.unique); err != nil {
				return nil, err
			}
		}
	}
	return sql, nil
}

// appendEquals appends the condition that c has the value v from exact.Select. It can use an index
// wherever the type allows that. If identical is set, it also distinguishes strings that the
// collation treats as equal.
func appendEquals(dst []byte, c *catalog.Column, v []byte, identical bool) (_ []byte, err error) {
	name := value.Ident(c.Name)
	encoded := exact.Select(name, &c.Type)
	switch {
	case v == nil:
		return append(dst, name+" <=> NULL"...), nil
	case c.Base == "timestamp":
		// The local time can occur twice. The range serves only to use an index.
		v, err = exact.Scalar(v)
		if whole, _, _ := bytes.Cut(v, []byte(".")); len(whole) == 10 && string(whole) < "2147000000" {
			dst = fmt.Appendf(dst, "%s BETWEEN FROM_UNIXTIME(%s - 7200) AND FROM_UNIXTIME(%[2]s + 7200) AND ", name, v)
		}
		return fmt.Appendf(dst, "%s = %s", encoded, v), err
	case c.Kind == value.KindJSON || c.Kind == value.KindGeometry || c.Kind == value.KindVector ||
		!exact.Comparable(v, &c.Type):
		return fmt.Appendf(dst, "CAST(%s AS BINARY) = x'%x'", encoded, v), nil
	case c.Kind == value.KindString && identical:
		dst = fmt.Appendf(dst, "%s = x'%x' AND ", encoded, v)
	case c.Kind == value.KindFloat || c.Kind == value.KindSet:
		name = encoded
	}
	return exact.AppendLiteral(append(dst, name+" = "...), v, &c.Type)
}

// keyspaceID maps the values of a functional vindex's columns.
func (s *storedTable) keyspaceID(cv *vschema.ColumnVindex, values []vindex.Value) ([]byte, error) {
	if s.mappers[cv] == nil {
		s.mappers[cv] = s.env.Key(s.table, cv).Converted()
	}
	d, err := vindex.Compute(s.mappers[cv], values)
	if err != nil {
		return nil, errcode.Wrap(errcode.VindexValue, err, vindex.Format(values), cv.Name)
	}
	if d.Kind != vindex.DestID {
		return nil, errcode.New(errcode.NoShardForValue, s.table.Name, vindex.Format(values), cv.Columns[0])
	}
	return d.ID, nil
}

func (s *storedTable) shardOf(id []byte) (exec.ShardRef, error) {
	at := vschema.Locate(s.shards, id)
	if at < 0 {
		return exec.ShardRef{}, errcode.New(errcode.KeyspaceIncomplete, s.table.Keyspace.Name,
			fmt.Sprintf("keyspace id %x", id))
	}
	return exec.ShardRef{Keyspace: s.table.Keyspace.Name, Shard: s.shards[at].Name}, nil
}

// entry returns the values of cv's columns in row, with the row's keyspace ID. It returns the zero
// value for a nil row.
func (s *storedTable) entry(cv *vschema.ColumnVindex, row *storedRow) (lookupRow, error) {
	if row == nil {
		return lookupRow{}, nil
	}
	primary := s.table.Primary()
	id, err := s.keyspaceID(primary, pick(row.inputs, s.positions(primary.Columns)))
	return lookupRow{values: pick(row.inputs, s.positions(cv.Columns)), id: id}, err
}

// changed completes changes that servers have made in place. It moves rows to their shards,
// maintains owned lookup vindexes, and checks that the other vindexes still lead to the rows. It
// must run in a transaction.
func (s *storedTable) changed(ctx context.Context, changes []rowChange) error {
	for i := range s.table.ColumnVindexes {
		cv := &s.table.ColumnVindexes[i]
		var removed, added []lookupRow
		for _, c := range changes {
			before, err := s.entry(cv, c.before)
			if err != nil {
				return err
			}
			after, err := s.entry(cv, c.after)
			if err != nil {
				return err
			}
			if c.before != nil && c.after != nil && bytes.Equal(before.id, after.id) &&
				sameValues(before.values, after.values) {
				continue
			}
			if c.before != nil {
				removed = append(removed, before)
			}
			if c.after != nil {
				added = append(added, after)
			}
			if c.after != nil && i == 0 {
				if err := s.relocate(ctx, c.after, after.id); err != nil {
					return err
				}
			}
		}
		if err := s.maintain(ctx, cv, removed, added); err != nil {
			return err
		}
	}
	return nil
}

func (s *storedTable) maintain(ctx context.Context, cv *vschema.ColumnVindex, removed, added []lookupRow) error {
	lk, isLookup := cv.Vindex.(vindex.Lookup)
	if isLookup && cv.Owned {
		w := &lookupWriter{run: s.run, lk: lk, table: cv.Lookup}
		if err := w.delete(ctx, removed); err != nil {
			return err
		}
		return s.lookupError(cv, w.insert(ctx, added))
	}
	if cv == s.table.Primary() || isLookup && (lk.Table().WriteOnly || cv.Lookup == nil) ||
		!isLookup && !cv.Vindex.Unique() {
		return nil
	}
	for _, row := range added {
		if row.values[0].Kind == vindex.Null {
			continue
		}
		dests, err := s.executor.MapValues(ctx, s.env.Key(s.table, cv).Writer(), cv.Lookup, [][]vindex.Value{row.values}, true)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(dests[0], func(d vindex.Dest) bool { return bytes.Equal(d.ID, row.id) }) {
			return errcode.New(errcode.VindexValue, vindex.Format(row.values), cv.Name)
		}
	}
	return nil
}

func sameValues(a, b []vindex.Value) bool {
	for i := range a {
		if a[i].Kind != b[i].Kind || string(a[i].Raw) != string(b[i].Raw) {
			return false
		}
	}
	return true
}

// columnValue converts a result value into a vindex value.
func columnValue(c *wire.Column, v []byte) vindex.Value {
	if v == nil {
		return vindex.Value{Kind: vindex.Null}
	}
	out := vindex.Value{Kind: vindex.Text, Raw: v}
	switch t := exec.TypeOf(c); t.Kind() {
	case value.KindInt, value.KindYear:
		out.Kind = vindex.Int
	case value.KindUint:
		out.Kind = vindex.Uint
	case value.KindDecimal:
		out.Kind = vindex.Decimal
	case value.KindFloat, value.KindDouble:
		out.Kind = vindex.Float
	case value.KindBytes, value.KindBit:
		out.Kind = vindex.Binary
	}
	return out
}
