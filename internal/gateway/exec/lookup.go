package exec

import (
	"context"
	"sort"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// LookupBatch is the maximum number of values in one statement on a lookup table.
const LookupBatch = 500

// readLookup reads the keyspace IDs for the values from a lookup table into out.
//
// If lock is set, it locks the lookup rows until the transaction ends. The rows they point to are
// about to be locked or changed, and the transaction's snapshot may be stale. Autocommit lookup
// tables are never locked, because the session's own later writes to them would block on the lock.
func (r *Executor) readLookup(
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
		shards, err := r.LookupShards(table, from, (*shardkey.Key).Reader)
		if err != nil {
			return err
		}
		for _, s := range shards {
			byShard[s] = append(byShard[s], from)
		}
	}
	for _, shard := range SortedShards(byShard) {
		values := byShard[shard]
		for len(values) > 0 {
			n := min(len(values), LookupBatch)
			sql := vindex.Bind(t.SelectSQL(n, lock), values[:n], r.s.Mode().NoBackslashEscapes)
			err := ForEachRow(ctx, r.s, shard, Query{SQL: sql, Lock: lock}, func(row [][]byte) error {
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

// SortedShards returns the keys of m in the order in which all statements lock shards.
func SortedShards[V any](m map[ShardRef]V) []ShardRef {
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

// LookupShards returns the shards of a lookup table that store the given value of its first column.
func (r *Executor) LookupShards(
	table *vschema.Table, from vindex.Value, use func(*shardkey.Key) vindex.Vindex,
) ([]ShardRef, error) {
	shards, err := r.s.Shards(table.Keyspace.Name)
	if err != nil {
		return nil, err
	}
	var at []int
	if p := table.Primary(); table.Keyspace.Sharded && p != nil {
		d, err := vindex.Compute(use(r.env.Key(table, p)), []vindex.Value{from})
		if err != nil {
			return nil, errcode.Wrap(errcode.VindexValue, err, vindex.Format([]vindex.Value{from}), p.Name)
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

// ForEachRow runs a statement on one shard and calls f for its rows.
func ForEachRow(ctx context.Context, s Session, shard ShardRef, q Query, f func(row [][]byte) error) error {
	rows, err := s.Query(ctx, shard, q)
	if err != nil {
		return err
	}
	for rows.Next() {
		if err := f(rows.Values()); err != nil {
			return CloseWithError(rows, err)
		}
	}
	return CloseWithError(rows, rows.Err())
}
