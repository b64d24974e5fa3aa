package exec

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// LookupBatch is the maximum number of values in one statement on a lookup table.
const LookupBatch = 500

// LookupStatement is a statement of the gateway's own on a lookup table. It runs even if the user
// has no privileges on that table, so it must contain nothing that a user wrote except Params.
type LookupStatement struct {
	Table *vindex.LookupTable
	// Template returns the SQL for a table like Table, with a "?" for each of Params.
	Template func(*vindex.LookupTable) string
	Params   []vindex.Value
}

// Query returns the query for a session with the given mode. Its warnings are dropped, because they
// can quote the table's rows.
func (s *LookupStatement) Query(mode parse.Mode) Query {
	return Query{SQL: vindex.Bind(s.Template(s.Table), s.Params, mode.NoBackslashEscapes), Internal: true, Lookup: s}
}

// Portable returns SQL that depends on neither the default database nor the connection's sql_mode
// and character set. charset is that of the session's text values.
func (s *LookupStatement) Portable(database, charset string) []byte {
	table := *s.Table
	table.Database = database
	return vindex.BindHex(s.Template(&table), s.Params, charset)
}

// LookUpEach is MapValues for a write that places rows by a lookup vindex. Each key gets exactly
// the lookup rows that equal it under the table's collation. Inside a transaction they are locked,
// so that the owner's row cannot move away before the new rows are committed next to it.
func (e *Executor) LookUpEach(
	ctx context.Context, lookup vindex.Lookup, table *vschema.Table, keys [][]vindex.Value,
) ([][]vindex.Dest, error) {
	dests, identical, err := e.readLookup(ctx, lookup, table, keys, true)
	if err != nil || len(keys) == 1 {
		return dests, err
	}
	// A batch cannot attribute the row 'ann' to the key 'Ann', and gives it only to 'ann' if it has
	// both keys. The answer for one key is always exact.
	alone := map[string][]vindex.Dest{}
	for i, key := range keys {
		if key[0].Kind == vindex.Null || identical && len(dests[i]) > 0 {
			continue
		}
		found, known := alone[string(key[0].Raw)]
		if !known {
			answer, _, err := e.readLookup(ctx, lookup, table, keys[i:i+1], true)
			if err != nil {
				return nil, err
			}
			found = answer[0]
			alone[string(key[0].Raw)] = found
		}
		dests[i] = found
	}
	return dests, nil
}

// readLookup is MapValues for a lookup vindex, which is searched by the first value of each key.
// allIdentical is false if some keys may have been given the lookup rows of others.
func (e *Executor) readLookup(
	ctx context.Context, lookup vindex.Lookup, table *vschema.Table, keys [][]vindex.Value, lock bool,
) (_ [][]vindex.Dest, allIdentical bool, _ error) {
	config := lookup.Table()
	// A locking statement reads the latest rows, so the transaction's snapshot of the lookup table
	// could send it to the wrong shard. Autocommit lookup tables are never locked, because the
	// session's own later writes to them use another connection and would wait for the lock.
	lock = lock && !config.Autocommit && e.session.InTransaction()

	dests := make([][]vindex.Dest, len(keys))
	wanted := map[string][]int{} // the indexes of the keys, by the value in the table
	byShard := map[ShardRef][]vindex.Value{}
	for i, key := range keys {
		if key[0].Kind == vindex.Null { // it equals nothing
			continue
		}
		from, ok := searchValue(lookup, key[0])
		if !ok {
			dests[i] = everyShard()
			continue
		}
		// Each value is searched for once, however many keys have it.
		wanted[string(from.Raw)] = append(wanted[string(from.Raw)], i)
		if len(wanted[string(from.Raw)]) > 1 {
			continue
		}
		shards, err := e.LookupShards(table, from, (*shardkey.Key).Reader)
		if err != nil {
			return nil, false, err
		}
		for _, shard := range shards {
			byShard[shard] = append(byShard[shard], from)
		}
	}

	allIdentical = true
	addRow := func(row [][]byte) error {
		// The value is copied, because the ID can refer to it after the next row has been read.
		keyspaceID, err := config.DecodeID(vindex.Value{Kind: vindex.Binary, Raw: append([]byte{}, row[1]...)})
		if err != nil {
			return errcode.Wrap(errcode.LookupTable, err, lookup.Name(), "cannot decode a row")
		}
		owners, identical := wanted[string(row[0])]
		if !identical {
			// The server has matched 'Ann' for 'ann'. The gateway has no collations, so the row may
			// belong to any of the keys. An extra shard only returns no rows.
			owners = slices.Concat(slices.Collect(maps.Values(wanted))...)
			allIdentical = false
		}
		for _, i := range owners {
			dests[i] = append(dests[i], vindex.Dest{Kind: vindex.DestID, ID: keyspaceID})
		}
		return nil
	}
	// One shard at a time, in a fixed order, because the reads may take locks. A key without a
	// lookup row keeps no destination: no row has that value.
	for _, shard := range SortedShards(byShard) {
		for batch := range slices.Chunk(byShard[shard], LookupBatch) {
			template := func(t *vindex.LookupTable) string { return t.SelectSQL(len(batch), lock) }
			query := (&LookupStatement{config, template, batch}).Query(e.session.Mode())
			query.Lock = lock
			if err := ForEachRow(ctx, e.session, shard, query, addRow); err != nil {
				return nil, false, errcode.Wrap(errcode.LookupTable, err, lookup.Name(), "cannot read the table")
			}
		}
	}
	return dests, allIdentical, nil
}

// searchValue returns the value that the lookup table has for the rows in which the column equals
// v. ok is false if the table cannot answer that, although rows may match.
func searchValue(lookup vindex.Lookup, v vindex.Value) (_ vindex.Value, ok bool) {
	// The table has the values as the column stores them, so '007' is found as 7.
	if typed, isTyped := lookup.(*shardkey.Lookup); isTyped {
		v, ok = typed.SearchValue(v)
		if !ok {
			return v, false
		}
	}
	from, err := lookup.Table().FromValue(v)
	return from, err == nil
}

// SortedShards returns the keys of m in the order in which all statements lock shards.
func SortedShards[V any](m map[ShardRef]V) []ShardRef {
	return slices.SortedFunc(maps.Keys(m), func(a, b ShardRef) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Shard, b.Shard))
	})
}

// LookupShards returns the shards of a lookup table that store the given value of its first column.
// mapping selects how the table's own sharding key treats the value, such as shardkey.Key.Reader.
func (e *Executor) LookupShards(
	table *vschema.Table, from vindex.Value, mapping func(*shardkey.Key) vindex.Vindex,
) ([]ShardRef, error) {
	database := table.Database.Name
	shards, err := e.session.Shards(database)
	if err != nil {
		return nil, err
	}
	var indexes []int
	if primary := table.Primary(); table.Database.Sharded && primary != nil {
		// A sharded lookup table is sharded by that column, with a functional vindex.
		key := []vindex.Value{from}
		dest, err := vindex.Compute(mapping(e.env.Key(table, primary)), key)
		if err != nil {
			return nil, errcode.Wrap(errcode.VindexValue, err, vindex.Format(key), primary.Name)
		}
		indexes, err = shardsForDest(shards, dest, database)
		if err != nil {
			return nil, err
		}
	} else if len(shards) > 0 {
		indexes = []int{0}
	}
	refs := make([]ShardRef, len(indexes))
	for i, at := range indexes {
		refs[i] = ShardRef{database, shards[at].Name}
	}
	return refs, nil
}
