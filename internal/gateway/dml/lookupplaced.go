package dml

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file handles the tables whose primary vindex is a lookup. Such a row is stored on the shard
// of the owner's row with the same value. The owner's row can later be deleted or get another
// value, so the lookup table says where a row must go, but not reliably where it is.

// placedByLookup reports whether the primary vindex of a table is a lookup.
func placedByLookup(table *vschema.Table) bool {
	primary := table.Primary()
	return table.Database.Sharded && primary != nil && primary.Vindex.NeedsLookup()
}

// lookUpKeyspaceIDs is mapKeyspaceIDs for a lookup vindex.
func (t *storedTable) lookUpKeyspaceIDs(ctx context.Context, keys [][]vindex.Value) ([][]byte, error) {
	primary := t.table.Primary()
	dests, err := t.executor.LookUpEach(ctx, primary.Vindex.(vindex.Lookup), primary.Lookup, keys)
	if err != nil {
		return nil, err
	}
	ids := make([][]byte, len(keys))
	for i := range keys {
		// A read can try several shards, but a row needs exactly one.
		if len(dests[i]) != 1 || dests[i][0].Kind != vindex.DestID {
			return nil, errcode.New(errcode.NoShardForValue, t.table.Name, vindex.Format(keys[i]), primary.Columns[0])
		}
		ids[i] = dests[i][0].ID
	}
	return ids, nil
}

// recallKeyspaceID returns the keyspace ID of an existing row, for its lookup row of vindex cv. The
// result always belongs to the row's shard.
func (t *storedTable) recallKeyspaceID(ctx context.Context, cv *vschema.ColumnVindex, row *storedRow) ([]byte, error) {
	keyRange := t.shards[t.positionOf(row.shard)].Range
	// The row's own lookup row has the ID with which it was written, and can be deleted only by
	// that. The owner's row may have another one by now.
	sources := []*vschema.ColumnVindex{t.table.Primary()}
	if lookup, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned && !lookup.Table().WriteOnly {
		sources = slices.Insert(sources, 0, cv)
	}
	for _, source := range sources {
		key := pick(row.inputs, t.positions(source.Columns))
		dests, err := t.executor.MapValues(ctx, source.Vindex, source.Lookup, [][]vindex.Value{key}, true)
		if err != nil {
			return nil, err
		}
		onShard := slices.DeleteFunc(dests[0], func(d vindex.Dest) bool {
			return d.Kind != vindex.DestID || !keyRange.Contains(d.ID)
		})
		if len(onShard) == 1 {
			return onShard[0].ID, nil
		}
	}
	// The row has outlived its owner. The shard's first ID still leads to it, and the lookup_hash
	// types can store it if it has eight bytes.
	padding := make([]byte, max(0, 8-len(keyRange.Start)))
	return slices.Concat(keyRange.Start, padding), nil
}

// soughtRows is the selected rows that have one key, while their shards are being determined.
type soughtRows struct {
	key      [][]byte
	sharding []vindex.Value
	// selected holds their positions in the result of Select.
	selected []int
	// likely lists the shards that the lookup table names. found has the shard of each row that is
	// known to have the key.
	likely, found []exec.ShardRef
}

// locateSelected returns the shard of each selected row, or the zero value if no shard has it. It
// asks the shards that the lookup table names, and the others only about rows that those lack.
func (w *rowWriter) locateSelected(ctx context.Context) ([]exec.ShardRef, error) {
	rows := w.modify.selected.rows
	var sought []*soughtRows
	byKey := map[rowDigest]*soughtRows{}
	for i, row := range rows {
		key := row[w.target.At:][:len(w.rowKey)]
		if allNull(key) && w.rowKeyUnique { // see collect
			continue
		}
		// Under shard_local, rows on two shards can differ only in the sharding key, which follows.
		id := digest(exec.ShardRef{}, row[w.target.At:][:len(key)+len(w.table.Primary().Columns)])
		if byKey[id] == nil {
			byKey[id] = &soughtRows{key: key, sharding: w.shardingValues(row)}
			sought = append(sought, byKey[id])
		}
		byKey[id].selected = append(byKey[id].selected, i)
	}
	if err := w.findLikelyShards(ctx, sought); err != nil {
		return nil, err
	}

	incomplete := func(s *soughtRows) bool {
		// A join repeats a row for each partner. Otherwise each repetition is an identical row.
		if w.modify.op.Joined {
			return len(s.found) == 0
		}
		return len(s.found) < len(s.selected)
	}
	for _, likely := range []bool{true, false} {
		for _, info := range w.shards {
			shard := exec.ShardRef{Database: w.table.Database.Name, Shard: info.Name}
			var ask []*soughtRows
			for _, s := range sought {
				if incomplete(s) && slices.Contains(s.likely, shard) == likely {
					ask = append(ask, s)
				}
			}
			if err := w.searchShard(ctx, shard, ask); err != nil {
				return nil, err
			}
		}
	}

	shards := make([]exec.ShardRef, len(rows))
	for _, s := range sought {
		for n := 0; n < len(s.selected) && len(s.found) > 0; n++ {
			shards[s.selected[n]] = s.found[min(n, len(s.found)-1)]
		}
	}
	return shards, nil
}

// findLikelyShards sets soughtRows.likely.
func (w *rowWriter) findLikelyShards(ctx context.Context, sought []*soughtRows) error {
	primary := w.table.Primary()
	// MapValues gives a lookup row with another spelling to all keys, so its result can grow with
	// the square of their number.
	for batch := range slices.Chunk(sought, exec.LookupBatch) {
		keys := make([][]vindex.Value, len(batch))
		for i, s := range batch {
			keys[i] = s.sharding
		}
		dests, err := w.executor.MapValues(ctx, primary.Vindex, primary.Lookup, keys, true)
		if err != nil {
			return err
		}
		for i, s := range batch {
			for _, dest := range dests[i] {
				if dest.Kind != vindex.DestID {
					continue
				}
				shard, err := w.shardOf(dest.ID)
				if err != nil {
					return err
				}
				if !slices.Contains(s.likely, shard) {
					s.likely = append(s.likely, shard)
				}
			}
		}
	}
	return nil
}

// searchShard adds a shard to soughtRows.found, once for each of its rows that has the key.
func (w *rowWriter) searchShard(ctx context.Context, shard exec.ShardRef, sought []*soughtRows) error {
	size := maxBatchRows
	if !w.rowKeyUnique { // the key is the whole row, which can be large
		size = 1
	}
	for batch := range slices.Chunk(sought, size) {
		// The server names the key that a row has, because only it can compare the values.
		var cases, where []byte
		for i, s := range batch {
			condition, err := w.match(w.rowKey, s.key)
			if err != nil {
				return err
			}
			cases = fmt.Appendf(cases, " WHEN %s THEN %d", condition, i)
			if i > 0 {
				where = append(where, " OR "...)
			}
			where = append(where, condition...)
		}
		// Like Select, it must read the latest rows and not the transaction's snapshot.
		sql := fmt.Appendf(nil, "SELECT CASE%s END FROM %s WHERE %s%s FOR UPDATE",
			cases, value.Ident(w.table.Name), where, exec.NoLimit)
		query := exec.Query{SQL: sql, Lock: true, Internal: true}
		err := exec.ForEachRow(ctx, w.session, shard, query, func(row [][]byte) error {
			text, err := exact.Scalar(row[0])
			if err != nil {
				return err
			}
			i, err := strconv.Atoi(string(text))
			if err == nil {
				batch[i].found = append(batch[i].found, shard)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// moveDependents moves the rows that other tables have placed next to a row of t, if that row has
// moved to another shard with the same value of its lookup vindex cv. No query by that value would
// find them on the old shard. removed and added are the changes to the lookup table.
func (t *storedTable) moveDependents(ctx context.Context, cv *vschema.ColumnVindex, removed, added []lookupRow) error {
	// Rows move one at a time, and only a unique vindex can be a primary one.
	if len(added) != 1 || !cv.Vindex.Unique() {
		return nil
	}
	current := added[0]
	at := slices.IndexFunc(removed, func(old lookupRow) bool { return sameInputs(old.values, current.values) })
	if at < 0 || bytes.Equal(removed[at].keyspaceID, current.keyspaceID) {
		return nil
	}
	from, err := t.shardOf(removed[at].keyspaceID)
	if err != nil {
		return err
	}
	to, err := t.shardOf(current.keyspaceID)
	if err != nil || to == from {
		return err
	}
	for _, def := range t.env.Catalog.Database(t.table.Database.Name).Tables() {
		table := t.table.Database.Table(def.Name)
		if table == nil || !placedByLookup(table) || table.Primary().Mapping != cv.Mapping {
			continue
		}
		dependent, err := t.storedTable(table)
		if err != nil {
			return err
		}
		if err := dependent.followOwner(ctx, from, current); err != nil {
			return err
		}
	}
	return nil
}

// followOwner moves the rows that have the owner's value from a shard to that of the owner.
func (t *storedTable) followOwner(ctx context.Context, from exec.ShardRef, owner lookupRow) error {
	where := []byte("TRUE")
	for i, name := range t.table.Primary().Columns {
		where = append(where, " AND "+value.Ident(name)+" = "...)
		where = owner.values[i].AppendSQL(where, t.session.Mode().NoBackslashEscapes)
	}
	rows, err := t.lockRows(ctx, from, where, exec.NoLimit)
	if err != nil || len(rows) == 0 {
		return err
	}
	// The statement has already determined on which shards to change these rows.
	if slices.ContainsFunc(t.targets, func(target *plan.ModifyTarget) bool { return target.Table == t.table }) {
		return t.cannotMove("the statement both changes it and moves the row that its vindex leads to")
	}
	// The move could not be undone if the statement failed later.
	if t.def.Engine != "" && t.def.Engine != "InnoDB" {
		return t.cannotMove("the table cannot roll back")
	}
	for _, row := range rows {
		before := *row
		if err := t.relocate(ctx, row, owner.keyspaceID); err != nil {
			return err
		}
		for i := 1; i < len(t.table.ColumnVindexes); i++ {
			cv := &t.table.ColumnVindexes[i]
			old, err := t.lookupRowOf(ctx, cv, &before)
			if err != nil {
				return err
			}
			moved := lookupRow{values: old.values, keyspaceID: owner.keyspaceID}
			if err := t.maintain(ctx, cv, []lookupRow{old}, []lookupRow{moved}); err != nil {
				return err
			}
		}
	}
	return t.claimMoved(ctx, rows)
}
