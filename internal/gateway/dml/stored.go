package dml

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// storedTable reads and identifies the individual rows of a table.
type storedTable struct {
	*run
	table         *vschema.Table
	def           *catalog.Table
	shards        []vschema.ShardInfo
	rowKey        []int // see plan.RowKey
	rowKeyUnique  bool
	vindexColumns []int // positions of the columns of all vindexes, the primary vindex first
	keyColumns    []int // positions of the columns that are part of a remote foreign key
	mappers       map[*vschema.ColumnVindex]vindex.Vindex
	// indexes has the global indexes whose entries the statement can affect.
	indexes []*globalindex.Index
	// keysOnly makes lockRows skip the columns outside rowKey and keyColumns. Such rows cannot be
	// moved.
	keysOnly bool
	// provesWithClaims makes claimAndCheck call Session.ProveKeyChecks.
	provesWithClaims bool
	// linked is true if a remote foreign key has led to the table. See exec.Query.Linked.
	linked bool
}

// storedRow is a row on a shard. Its slices have one element per column of the table.
type storedRow struct {
	shard  exec.ShardRef
	values [][]byte       // encoded by exact.Select
	inputs []vindex.Value // set for the columns of vindexes and remote foreign keys
	// indexed is the row's value in the index of a keySearch. It is set only in that search's copy.
	indexed globalindex.Value
}

// rowChange is a change that a server has made. after is nil for a deleted row.
type rowChange struct{ before, after *storedRow }

func (r *run) storedTable(table *vschema.Table) (_ *storedTable, err error) {
	t := &storedTable{
		run:     r,
		table:   table,
		def:     r.env.Catalog.Table(table.Database.Name, table.Name),
		mappers: map[*vschema.ColumnVindex]vindex.Vindex{},
	}
	if t.def == nil {
		return nil, errcode.New(errcode.MissingTable, table.Database.Name, table.Name)
	}
	t.rowKey, t.rowKeyUnique = plan.RowKey(t.def)
	for _, cv := range table.ColumnVindexes {
		// The vschema and the table are changed separately, so they can disagree.
		columns := t.positions(cv.Columns)
		if slices.Contains(columns, -1) {
			return nil, errcode.New(errcode.Unsupported,
				"changing "+table.String()+", which lacks a column of vindex "+cv.Name+",", "correct the vschema")
		}
		t.vindexColumns = append(t.vindexColumns, columns...)
	}
	for _, key := range r.env.ForeignKeys(table) {
		t.keyColumns = append(t.keyColumns, t.positions(key.Columns)...)
	}
	for _, key := range r.env.Children(table) {
		t.keyColumns = append(t.keyColumns, t.positions(key.ParentColumns)...)
	}
	slices.Sort(t.keyColumns)
	t.keyColumns = slices.DeleteFunc(slices.Compact(t.keyColumns), func(at int) bool { return at < 0 })
	t.shards, err = r.session.Shards(table.Database.Name)
	return t, err
}

// sqlName returns the name of the table in a statement for ownQuery.
func (t *storedTable) sqlName() string {
	if t.linked { // a procedure may run the statement, with another default database
		return qualifiedName(t.table)
	}
	return value.Ident(t.table.Name)
}

// ownQuery returns a query on the table that the client has not sent.
func (t *storedTable) ownQuery(sql []byte) exec.Query {
	query := exec.Query{SQL: sql, Internal: true}
	if t.linked {
		query.Linked = t.table.Name
	}
	return query
}

// ownWrite is a statement of the gateway. For an UPDATE or DELETE, where is its condition, which
// has the keys of locked rows.
type ownWrite struct{ sql, where []byte }

// writeOwn runs a write of ownQuery. If the table is linked, the response may have no counts.
func (t *storedTable) writeOwn(ctx context.Context, shard exec.ShardRef, w ownWrite, role stamp.Role) (wire.OK, error) {
	query := t.ownQuery(w.sql)
	query.Locked = w.where
	query.Write = true
	query.Role = role
	result, err := t.session.Query(ctx, shard, query)
	if err != nil {
		return wire.OK{}, err
	}
	return exec.FinishWrite(result, nil)
}

// writeCopies is writeOwn, but also writes the other copies of a reference table.
func (t *storedTable) writeCopies(ctx context.Context, shard exec.ShardRef, w ownWrite, role stamp.Role) error {
	if _, err := t.writeOwn(ctx, shard, w, role|t.firstCopyRole()); err != nil {
		return err
	}
	return t.writeOtherCopies(ctx, w)
}

// firstCopyRole returns the role of a write that other copies of the table may repeat.
func (t *storedTable) firstCopyRole() stamp.Role {
	if t.table.Placement() == vschema.Reference {
		return stamp.Original
	}
	return stamp.Plain
}

// writeOtherCopies repeats a write of the first copy of a reference table on the other shards of
// its database. It does nothing for any other table.
func (t *storedTable) writeOtherCopies(ctx context.Context, w ownWrite) error {
	if t.table.Placement() != vschema.Reference {
		return nil
	}
	return t.onShards(t.table, func(shard exec.ShardRef) (err error) {
		if shard != t.firstShard() {
			_, err = t.writeOwn(ctx, shard, w, stamp.Copy)
		}
		return err
	})
}

// positions returns where the named columns are in the table, with -1 for a missing one.
func (t *storedTable) positions(names []string) []int {
	out := make([]int, len(names))
	for i, name := range names {
		out[i] = t.def.ColumnIndex(name)
	}
	return out
}

func (t *storedTable) quotedColumn(at int) string { return value.Ident(t.def.Columns[at].Name) }

// anyShard returns a shard for questions about the table's definition.
func (t *storedTable) anyShard() exec.ShardRef {
	// The other shards may be down, and lack a temporary table.
	if t.table.Pinned != nil {
		if shard, err := t.shardOf(t.table.Pinned); err == nil {
			return shard
		}
	}
	return exec.AnyOf(t.table.Database.Name, t.shards)
}

// firstShard returns the copy of a reference table that every writer locks first.
func (t *storedTable) firstShard() exec.ShardRef {
	return exec.ShardRef{Database: t.table.Database.Name, Shard: t.shards[0].Name}
}

// positionOf returns the position of one of t.shards.
func (t *storedTable) positionOf(shard exec.ShardRef) int {
	return slices.IndexFunc(t.shards, func(info vschema.ShardInfo) bool { return info.Name == shard.Shard })
}

// lockRows locks and returns the rows of a shard that satisfy where. limit is a LIMIT clause.
func (t *storedTable) lockRows(
	ctx context.Context, shard exec.ShardRef, where []byte, limit string,
) ([]*storedRow, error) {
	query, inputColumns := t.lockQuery("", where, limit)
	result, err := t.session.Query(ctx, shard, query)
	if err != nil {
		return nil, err
	}
	return t.readRows(shard, result, inputColumns)
}

// lockQuery returns the query of lockRows with an index hint. It selects one item for each column,
// then the plan.VindexItem of each of inputColumns, and then the extra items.
func (t *storedTable) lockQuery(
	hint string, where []byte, limit string, extra ...string,
) (_ exec.Query, inputColumns []int) {
	// A skipped column is selected as NULL, so that the others keep their positions.
	columns := t.def.Columns
	items := slices.Repeat([]string{"NULL"}, len(columns))
	inputColumns = slices.Clone(t.vindexColumns)
	for at := range columns {
		// While ADD COLUMN runs, some shards lack the column. No key that is in effect has it, and
		// rows do not move.
		lacksColumn := func(def *catalog.Table) bool { return def.Column(columns[at].Name) == nil }
		if t.def.Drift != nil && slices.ContainsFunc(t.def.Versions(), lacksColumn) {
			continue
		}
		inForeignKey := slices.Contains(t.keyColumns, at)
		if inForeignKey { // the value may be the sharding key of the other table
			inputColumns = append(inputColumns, at)
		}
		if !t.keysOnly || inForeignKey || slices.Contains(t.rowKey, at) {
			items[at] = exact.SelectStored(t.quotedColumn(at), &columns[at].Type)
		}
	}
	// Vindex columns are read twice. A vindex needs text in UTF-8, not in its stored form.
	for _, at := range inputColumns {
		items = append(items, plan.VindexItem(t.quotedColumn(at), &columns[at].Type))
	}
	query := t.ownQuery(fmt.Appendf(nil, "SELECT %s FROM %s%s WHERE %s%s FOR UPDATE",
		strings.Join(append(items, extra...), ", "), t.sqlName(), hint, where, limit))
	query.Lock = true
	return query, inputColumns
}

// readRows reads and closes the result of lockQuery.
func (t *storedTable) readRows(shard exec.ShardRef, result exec.Rows, inputColumns []int) (out []*storedRow, _ error) {
	// Callers drop the rows before they read more, so the results do not add up. Nor do the rows
	// count a second time, after they were counted when they were selected.
	rowsBefore, bytesBefore := t.memory.Rows, t.memory.Bytes
	defer func() {
		t.memory.Rows = rowsBefore
		t.memory.Bytes = bytesBefore
	}()
	t.memory.Rows = 0
	for result.Next() {
		values, err := t.memory.CopyRow(result.Values())
		if err != nil {
			return nil, exec.CloseWithError(result, err)
		}
		out = append(out, t.rowOf(shard, values, result.Columns(), inputColumns))
	}
	return out, exec.CloseWithError(result, result.Err())
}

// rowOf converts a row of lockQuery, and keeps its values.
func (t *storedTable) rowOf(shard exec.ShardRef, values [][]byte, cols []wire.Column, inputColumns []int) *storedRow {
	columns := t.def.Columns
	row := &storedRow{shard: shard, values: values[:len(columns)], inputs: make([]vindex.Value, len(columns))}
	for i, at := range inputColumns {
		item := len(columns) + i
		row.inputs[at] = vindexInput(&columns[at].Type, &cols[item], values[item])
	}
	return row
}

// vindexInput converts the result of plan.VindexItem for a column of type typ.
func vindexInput(typ *catalog.Type, result *wire.Column, v []byte) vindex.Value {
	// Text arrives as a binary string, so only the catalog shows what it is. ASCII is left
	// unmarked, because it reads the same in the session's character set.
	if v != nil && typ.Collation != "" {
		return vindex.Value{Kind: vindex.Text, Raw: v, UTF8: utf8.RuneCount(v) < len(v)}
	}
	return columnValue(result, v)
}

// columnValue converts a result value into a vindex value.
func columnValue(c *wire.Column, v []byte) vindex.Value {
	if v == nil {
		return vindex.Value{Kind: vindex.Null}
	}
	out := vindex.Value{Kind: vindex.Text, Raw: v} // also for dates, times, ENUM and SET
	typ := exec.TypeOf(c)
	switch typ.Kind() {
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
		return out
	}
	if !value.IsScalar(v) { // a number would go to other shards without quotes
		out.Kind = vindex.Text
	}
	return out
}

// pick returns the values at the given positions.
func pick[T any](values []T, positions []int) []T {
	out := make([]T, len(positions))
	for i, at := range positions {
		out[i] = values[at]
	}
	return out
}

// sameValue is bytes.Equal, but distinguishes NULL from the empty string.
func sameValue(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// match returns the condition that the columns have the values of one of the tuples.
func (t *storedTable) match(columns []int, tuples ...[][]byte) (sql []byte, err error) {
	if len(columns) == 1 {
		if column, values := &t.def.Columns[columns[0]], slices.Concat(tuples...); fitsList(column, values) {
			return inList(column, values)
		}
	}
	// Without a unique key, a table can have one row with 'a' and another with 'A'.
	identical := !t.rowKeyUnique
	for n, tuple := range tuples {
		if n > 0 {
			sql = append(sql, " OR "...)
		}
		// The server computes the whole key, so nothing narrows the search.
		if len(columns) == 0 {
			sql = append(sql, "TRUE"...)
		}
		for i, at := range columns {
			if i > 0 {
				sql = append(sql, " AND "...)
			}
			sql, err = appendEquals(sql, &t.def.Columns[at], tuple[i], identical)
			if err != nil {
				return nil, err
			}
		}
	}
	return sql, nil
}

// fitsList reports whether inList applies to the values of c.
func fitsList(c *catalog.Column, values [][]byte) bool {
	isInteger := c.Kind == value.KindInt || c.Kind == value.KindUint
	return isInteger && len(values) > 1 && !hasNull(values)
}

// inList returns the condition that c has one of the values. It is a fraction of the size of a
// comparison for each, so a large cascade stays within the limit of a redo record.
func inList(c *catalog.Column, values [][]byte) (sql []byte, err error) {
	separator := value.Ident(c.Name) + " IN ("
	for _, v := range values {
		if sql, err = exact.AppendLiteral(append(sql, separator...), v, &c.Type); err != nil {
			return nil, err
		}
		separator = ","
	}
	return append(sql, ')'), nil
}

// appendEquals appends the condition that c has the value v from exact.Select. It can use an index
// wherever the type allows that. If identical is set, it also distinguishes strings that the
// collation treats as equal.
func appendEquals(dst []byte, c *catalog.Column, v []byte, identical bool) ([]byte, error) {
	name := value.Ident(c.Name)
	encoded := exact.SelectStored(name, &c.Type)
	opaque := c.Kind == value.KindJSON || c.Kind == value.KindGeometry || c.Kind == value.KindVector
	switch {
	case v == nil:
		return append(dst, name+" <=> NULL"...), nil
	case c.Base == "timestamp":
		// A local time occurs twice when daylight saving time ends, so seconds since the epoch are
		// compared. The range of two hours serves only to use an index. It is left out near the
		// ends of the type's range, where FROM_UNIXTIME can return NULL.
		seconds, err := exact.Scalar(v)
		whole, _, _ := bytes.Cut(seconds, []byte("."))
		if len(whole) == 10 && string(whole) < "2147000000" {
			dst = fmt.Appendf(dst, "%s BETWEEN FROM_UNIXTIME(%s - 7200) AND FROM_UNIXTIME(%[2]s + 7200) AND ",
				name, seconds)
		}
		return fmt.Appendf(dst, "%s = %s", encoded, seconds), err
	case opaque || !exact.Comparable(v, &c.Type):
		// No literal is certain to equal these values, or sql_mode may reject it, as for a zero
		// date. Their encodings can always be compared.
		return fmt.Appendf(dst, "CAST(%s AS BINARY) = x'%x'", encoded, v), nil
	case c.Kind == value.KindString && identical:
		// The bytes decide. The comparison under the collation follows, for the index.
		dst = fmt.Appendf(dst, "%s = x'%x' AND ", encoded, v)
	case c.Kind == value.KindFloat || c.Kind == value.KindSet:
		// The literal is a DOUBLE or a number, so the column is converted in the same way.
		name = encoded
	}
	return appendComparison(dst, name, v, &c.Type)
}

// appendComparison appends the condition that a column of type t equals the literal of v.
func appendComparison(dst []byte, column string, v []byte, t *catalog.Type) ([]byte, error) {
	if !exact.ComparesPadding(t) {
		return exact.AppendLiteral(append(dst, column+" = "...), v, t)
	}
	dst, err := exact.AppendMembers(append(dst, column+" IN ("...), v, t)
	return append(dst, ')'), err
}

// computeKeyspaceID maps the stored values of a functional vindex's columns.
func (t *storedTable) computeKeyspaceID(cv *vschema.ColumnVindex, values []vindex.Value) ([]byte, error) {
	if t.mappers[cv] == nil { // built once, because this runs for each row
		t.mappers[cv] = t.env.Key(t.table, cv).Converted()
	}
	dest, err := vindex.Compute(t.mappers[cv], values)
	if err != nil {
		return nil, errcode.Wrap(errcode.VindexValue, err, vindex.Format(values), cv.Name)
	}
	// A read can use a range of shards, or none. A row needs exactly one.
	if dest.Kind != vindex.DestID {
		return nil, errcode.New(errcode.NoShardForValue, t.table.Name, vindex.Format(values), cv.Columns[0])
	}
	return dest.ID, nil
}

func (t *storedTable) shardOf(keyspaceID []byte) (exec.ShardRef, error) {
	database := t.table.Database.Name
	at := vschema.Locate(t.shards, keyspaceID)
	if at < 0 { // the serving shards do not cover the whole key range
		missing := fmt.Sprintf("keyspace id %x", keyspaceID)
		return exec.ShardRef{}, errcode.New(errcode.KeyspaceIncomplete, database, missing)
	}
	return exec.ShardRef{Database: database, Shard: t.shards[at].Name}, nil
}

// shardingKey returns the values of the primary vindex's columns in row.
func (t *storedTable) shardingKey(row *storedRow) []vindex.Value {
	return pick(row.inputs, t.positions(t.table.Primary().Columns))
}

// mapKeyspaceIDs returns the keyspace IDs at which rows with the given sharding keys belong.
func (t *storedTable) mapKeyspaceIDs(ctx context.Context, keys ...[]vindex.Value) (ids [][]byte, err error) {
	if placedByLookup(t.table) {
		return t.lookUpKeyspaceIDs(ctx, keys)
	}
	ids = make([][]byte, len(keys))
	for i, key := range keys {
		if ids[i], err = t.computeKeyspaceID(t.table.Primary(), key); err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// lookupRowOf returns the values of cv's columns in an existing row, with the row's keyspace ID.
func (t *storedTable) lookupRowOf(
	ctx context.Context, cv *vschema.ColumnVindex, row *storedRow,
) (out lookupRow, err error) {
	out.values = pick(row.inputs, t.positions(cv.Columns))
	if placedByLookup(t.table) {
		out.keyspaceID, err = t.recallKeyspaceID(ctx, cv, row)
	} else {
		out.keyspaceID, err = t.computeKeyspaceID(t.table.Primary(), t.shardingKey(row))
	}
	return out, err
}

// followChanges completes changes that servers have made in place. It moves rows to their shards,
// maintains owned lookup vindexes, and checks that the other vindexes still lead to the rows. It
// must run in a transaction.
func (t *storedTable) followChanges(ctx context.Context, changes []rowChange) error {
	for i := range t.table.ColumnVindexes {
		cv := &t.table.ColumnVindexes[i]
		columns := t.positions(cv.Columns)
		var removed, added []lookupRow
		for _, change := range changes {
			deleted := change.after == nil
			// A lookup row also changes if its values stay, but the sharding key does not.
			rekeyed := !deleted && !sameInputs(t.shardingKey(change.before), t.shardingKey(change.after))
			affected := cv.Owned
			if !deleted {
				sameValues := sameInputs(pick(change.before.inputs, columns), pick(change.after.inputs, columns))
				affected = rekeyed || !sameValues
			}
			if !affected {
				continue
			}
			before, err := t.lookupRowOf(ctx, cv, change.before)
			if err != nil {
				return err
			}
			if deleted {
				removed = append(removed, before)
				continue
			}
			after := lookupRow{values: pick(change.after.inputs, columns), keyspaceID: before.keyspaceID}
			if rekeyed {
				ids, err := t.mapKeyspaceIDs(ctx, t.shardingKey(change.after))
				if err != nil {
					return err
				}
				after.keyspaceID = ids[0]
			}
			if before.equal(after) { // two sharding keys can have one keyspace ID
				continue
			}
			removed = append(removed, before)
			added = append(added, after)
			if i == 0 { // the primary vindex decides the shard
				if err := t.relocate(ctx, change.after, after.keyspaceID); err != nil {
					return err
				}
			}
		}
		if err := t.maintain(ctx, cv, removed, added); err != nil {
			return err
		}
	}
	return nil
}

// maintain writes the lookup table of a vindex that the table owns. For any other vindex, it
// verifies that the added values lead to their rows.
func (t *storedTable) maintain(ctx context.Context, cv *vschema.ColumnVindex, removed, added []lookupRow) error {
	lookup, isLookup := cv.Vindex.(vindex.Lookup)
	if isLookup && cv.Owned {
		// Deleting comes first, because a row that moves keeps its value in a unique table.
		writer := &lookupWriter{owner: t, vindex: cv, table: lookup.Table()}
		if err := writer.delete(ctx, removed); err != nil {
			return err
		}
		if err := writer.insert(ctx, added); err != nil {
			return writer.asOwnerError(err)
		}
		return t.moveDependents(ctx, cv, removed, added)
	}

	switch {
	case cv == t.table.Primary(): // the keyspace IDs were computed from it
		return nil
	case isLookup && (lookup.Table().WriteOnly || cv.Lookup == nil): // no query is routed by it
		return nil
	case !isLookup && !cv.Vindex.Unique(): // it gives a range, not a keyspace ID to compare
		return nil
	}
	// If the vindex led to another shard, WHERE column = value would never find the row.
	for _, row := range added {
		if row.values[0].Kind == vindex.Null {
			continue
		}
		mapper := t.env.Key(t.table, cv).Writer()
		dests, err := t.executor.MapValues(ctx, mapper, cv.Lookup, [][]vindex.Value{row.values}, true)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(dests[0], func(d vindex.Dest) bool { return bytes.Equal(d.ID, row.keyspaceID) }) {
			return errcode.New(errcode.VindexValue, vindex.Format(row.values), cv.Name)
		}
	}
	return nil
}
