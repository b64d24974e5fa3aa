package exec

import (
	"context"
	"fmt"
	"sort"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// lookupBatch is the maximum number of values in one statement on a lookup table.
const lookupBatch = 500

// readLookup reads the keyspace IDs for the values from a lookup table into out.
//
// If lock is set, it locks the lookup rows until the transaction ends. The rows they point to are
// about to be locked or changed, and the transaction's snapshot may be stale. Autocommit lookup
// tables are never locked, because the session's own later writes to them would block on the lock.
func (r *run) readLookup(
	ctx context.Context, lk vindex.Lookup, table *vschema.Table, groups [][]vindex.Value, lock bool,
	out [][]vindex.Dest,
) error {
	t := lk.Table()
	lock = lock && !t.Autocommit && r.s.InTransaction()
	type entry struct{ groups []int }
	wanted := map[string]*entry{}
	byShard := map[ShardRef][]vindex.Value{}
	for i, g := range groups {
		if g[0].Kind == vindex.Null {
			continue
		}
		probe, ok := g[0], true
		if typed, is := lk.(*shardkey.Lookup); is {
			probe, ok = typed.Probe(probe)
		}
		from, err := t.FromValue(probe)
		if err != nil || !ok { // invalid for the table, but a server may coerce it: scatter
			out[i] = []vindex.Dest{{Kind: vindex.DestRange}}
			continue
		}
		if p := wanted[string(from.Raw)]; p != nil {
			p.groups = append(p.groups, i)
			continue
		}
		wanted[string(from.Raw)] = &entry{groups: []int{i}}
		shards, err := r.lookupShards(table, from, (*shardkey.Key).Reader)
		if err != nil {
			return err
		}
		for _, s := range shards {
			byShard[s] = append(byShard[s], from)
		}
	}
	for _, shard := range sortedShards(byShard) {
		values := byShard[shard]
		for len(values) > 0 {
			n := min(len(values), lookupBatch)
			sql := r.bind(t.SelectSQL(n, lock), values[:n])
			err := r.forEachQueryRow(ctx, shard, Query{SQL: sql, Lock: lock}, func(row [][]byte) error {
				p := wanted[string(row[0])]
				if p == nil {
					// The server matched a value that is not byte-equal to any requested one, so
					// the row may belong to any of them.
					p = &entry{}
					for _, other := range wanted {
						p.groups = append(p.groups, other.groups...)
					}
					sort.Ints(p.groups)
				}
				id, err := t.DecodeID(vindex.Value{Kind: vindex.Binary, Raw: append([]byte{}, row[1]...)})
				if err != nil {
					return errcode.Wrap(errcode.LookupTable, err, lk.Name(), "cannot decode a row")
				}
				for _, i := range p.groups {
					out[i] = append(out[i], vindex.Dest{Kind: vindex.DestID, ID: id})
				}
				return nil
			})
			if err != nil {
				return errcode.Wrap(errcode.LookupTable, err, lk.Name(), "cannot read the table")
			}
			values = values[n:]
		}
	}
	return nil
}

func sortedShards[V any](m map[ShardRef]V) []ShardRef {
	out := make([]ShardRef, 0, len(m))
	for s := range m {
		out = append(out, s)
	}
	sort.Slice(out, func(i, j int) bool {
		if out[i].Keyspace != out[j].Keyspace {
			return out[i].Keyspace < out[j].Keyspace
		}
		return out[i].Shard < out[j].Shard
	})
	return out
}

// lookupShards returns the shards of a lookup table that store the given value of its first column.
func (r *run) lookupShards(
	table *vschema.Table, from vindex.Value, use func(*shardkey.Key) vindex.Vindex,
) ([]ShardRef, error) {
	shards, err := r.s.Shards(table.Keyspace.Name)
	if err != nil {
		return nil, err
	}
	var at []int
	if p := table.Primary(); table.Keyspace.Sharded && p != nil {
		d, err := mapFunctional(use(r.env.Key(table, p)), []vindex.Value{from})
		if err != nil {
			return nil, errcode.Wrap(errcode.VindexValue, err, formatValues([]vindex.Value{from}), p.Name)
		}
		if at, err = shardsForDest(shards, d, table.Keyspace.Name); err != nil {
			return nil, err
		}
	} else if len(shards) > 0 {
		at = []int{0}
	}
	out := make([]ShardRef, 0, len(at))
	for _, i := range at {
		out = append(out, ShardRef{table.Keyspace.Name, shards[i].Name})
	}
	return out, nil
}

// forEachQueryRow runs a statement on one shard and calls f for its rows.
func (r *run) forEachQueryRow(ctx context.Context, shard ShardRef, q Query, f func(row [][]byte) error) error {
	rows, err := r.s.Query(ctx, shard, q)
	if err != nil {
		return err
	}
	for rows.Next() {
		if err := f(rows.Values()); err != nil {
			return closeWithError(rows, err)
		}
	}
	return closeWithError(rows, rows.Err())
}

// bind replaces the question marks in sql with values. Every question mark in sql must be a
// placeholder.
func (r *run) bind(sql string, values []vindex.Value) []byte {
	out := make([]byte, 0, len(sql)+16*len(values))
	for _, part := range strings.SplitAfter(sql, "?") {
		if len(values) == 0 || !strings.HasSuffix(part, "?") {
			out = append(out, part...)
			continue
		}
		out = append(out, part[:len(part)-1]...)
		out = r.literal(out, values[0])
		values = values[1:]
	}
	return out
}

// literal writes a value as SQL.
func (r *run) literal(dst []byte, v vindex.Value) []byte {
	switch v.Kind {
	case vindex.Null:
		return append(dst, "NULL"...)
	case vindex.Int, vindex.Uint, vindex.Decimal, vindex.Float:
		return append(dst, v.Raw...)
	case vindex.Binary:
		return value.AppendBytes(dst, v.Raw)
	}
	if v.UTF8 {
		dst = append(dst, "_utf8mb4"...)
	}
	return value.AppendString(dst, string(v.Raw), r.s.Mode().NoBackslashEscapes)
}

// lookupRow is one row of a lookup table: the values of its from columns, and the keyspace id.
type lookupRow struct {
	values []vindex.Value
	id     []byte
}

// lookupWriter writes rows of one lookup table.
type lookupWriter struct {
	run   *run
	lk    vindex.Lookup
	table *vschema.Table
}

// params returns the statement parameters for a lookup row. ok is false if no lookup row is needed
// because a value is NULL. No search uses the lookup table to find such a row.
func (c *lookupWriter) params(row lookupRow) (params []vindex.Value, ok bool, err error) {
	t := c.lk.Table()
	for _, v := range row.values {
		if v.Kind == vindex.Null {
			return nil, false, nil
		}
		from, err := t.FromValue(v)
		if err != nil {
			return nil, false, errcode.Wrap(errcode.VindexValue, err, formatValues(row.values), c.lk.Name())
		}
		params = append(params, from)
	}
	to, err := t.EncodeID(row.id)
	if err != nil {
		return nil, false, errcode.Wrap(errcode.VindexValue, err, fmt.Sprintf("%x", row.id), c.lk.Name())
	}
	return append(params, to), true, nil
}

// insert writes new lookup rows, sorted by value so that concurrent transactions lock them in the
// same order.
func (c *lookupWriter) insert(ctx context.Context, rows []lookupRow) error {
	// Autocommitted lookup rows survive a failed statement and would cause duplicate key errors on
	// retry. They are memoized per row, because the lookup table may be resharded before the retry,
	// which changes the batches.
	memoize := c.lk.Table().Autocommit && c.lk.Table().Unique
	byShard := map[ShardRef][][]vindex.Value{}
	for _, row := range rows {
		params, ok, err := c.params(row)
		if err != nil {
			return err
		}
		if ok && memoize {
			_, written := c.run.s.Memoized(c.memoKey(params))
			ok = !written
		}
		if !ok {
			continue
		}
		shards, err := c.run.lookupShards(c.table, params[0], (*shardkey.Key).Writer)
		if err != nil {
			return err
		}
		if len(shards) != 1 {
			return errcode.New(errcode.LookupTable, c.lk.Name(), "a value does not map to exactly one shard")
		}
		byShard[shards[0]] = append(byShard[shards[0]], params)
	}
	for _, shard := range sortedShards(byShard) {
		list := byShard[shard]
		sort.SliceStable(list, func(i, j int) bool { return string(list[i][0].Raw) < string(list[j][0].Raw) })
		for len(list) > 0 {
			n := min(len(list), lookupBatch)
			var flat []vindex.Value
			for _, p := range list[:n] {
				flat = append(flat, p...)
			}
			if err := c.exec(ctx, shard, c.lk.Table().InsertSQL(n, false), flat); err != nil {
				return err
			}
			for i := 0; memoize && i < n; i++ {
				c.run.s.Memoize(c.memoKey(list[i]), nil)
			}
			list = list[n:]
		}
	}
	return nil
}

// memoKey returns a string that uniquely identifies a lookup row.
func (c *lookupWriter) memoKey(params []vindex.Value) string {
	out := []byte(c.table.String())
	for _, p := range params {
		out = c.run.literal(append(out, ' '), p)
	}
	return string(out)
}

// delete removes the lookup rows of deleted or changed rows.
func (c *lookupWriter) delete(ctx context.Context, rows []lookupRow) error {
	if c.lk.Table().Autocommit {
		return nil // autocommit lookup rows are never deleted; orphans are harmless
	}
	for _, row := range rows {
		params, ok, err := c.params(row)
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		shards, err := c.run.lookupShards(c.table, params[0], (*shardkey.Key).Reader)
		if err != nil {
			return err
		}
		// A backfill may not have written the row yet. Deleting a missing row would lock its gap,
		// and two such transactions would deadlock when they insert their new values.
		if c.lk.Table().WriteOnly {
			if shards, err = c.run.lookupShards(c.table, params[0], (*shardkey.Key).Writer); err != nil {
				return err
			}
		}
		for _, shard := range shards {
			if c.lk.Table().WriteOnly {
				if err := c.exec(ctx, shard, c.lk.Table().InsertSQL(1, true), params); err != nil {
					return err
				}
			}
			if err := c.exec(ctx, shard, c.lk.Table().DeleteSQL(), params); err != nil {
				return err
			}
		}
	}
	return nil
}

// exec runs one write on the lookup table. It uses the transaction unless the vindex has autocommit
// set.
func (c *lookupWriter) exec(ctx context.Context, shard ShardRef, sql string, params []vindex.Value) error {
	query := c.run.s.Query
	if c.lk.Table().Autocommit {
		query = c.run.s.Autonomous
	}
	rows, err := query(ctx, shard, Query{SQL: c.run.bind(sql, params), Write: true, Internal: true})
	if err != nil {
		return err
	}
	_, err = finishWrite(rows, nil)
	return err
}
