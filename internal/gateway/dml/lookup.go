package dml

import (
	"context"
	"fmt"
	"sort"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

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
			return nil, false, errcode.Wrap(errcode.VindexValue, err, vindex.Format(row.values), c.lk.Name())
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
	byShard := map[exec.ShardRef][][]vindex.Value{}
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
		shards, err := c.run.executor.LookupShards(c.table, params[0], (*shardkey.Key).Writer)
		if err != nil {
			return err
		}
		if len(shards) != 1 {
			return errcode.New(errcode.LookupTable, c.lk.Name(), "a value does not map to exactly one shard")
		}
		byShard[shards[0]] = append(byShard[shards[0]], params)
	}
	for _, shard := range exec.SortedShards(byShard) {
		list := byShard[shard]
		sort.SliceStable(list, func(i, j int) bool { return string(list[i][0].Raw) < string(list[j][0].Raw) })
		for len(list) > 0 {
			n := min(len(list), exec.LookupBatch)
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
		out = p.AppendSQL(append(out, ' '), false)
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
		shards, err := c.run.executor.LookupShards(c.table, params[0], (*shardkey.Key).Reader)
		if err != nil {
			return err
		}
		// A backfill may not have written the row yet. Deleting a missing row would lock its gap,
		// and two such transactions would deadlock when they insert their new values.
		if c.lk.Table().WriteOnly {
			if shards, err = c.run.executor.LookupShards(c.table, params[0], (*shardkey.Key).Writer); err != nil {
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
func (c *lookupWriter) exec(ctx context.Context, shard exec.ShardRef, sql string, params []vindex.Value) error {
	query := c.run.s.Query
	if c.lk.Table().Autocommit {
		query = c.run.s.Autonomous
	}
	bound := vindex.Bind(sql, params, c.run.s.Mode().NoBackslashEscapes)
	rows, err := query(ctx, shard, exec.Query{SQL: bound, Write: true, Internal: true})
	if err != nil {
		return err
	}
	_, err = exec.FinishWrite(rows, nil)
	return err
}
