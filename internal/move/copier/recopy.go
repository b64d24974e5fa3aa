package copier

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// prunePageRows is the number of keys that are read from a target at a time.
const prunePageRows = 4000

// recopyAll copies the stale tables again while it replicates the changes to all tables. It works
// in place: it deletes the rows that the source no longer has and then overwrites the others. Rows
// from other sources stay, and a row that is correct never disappears. Only a table without a key
// is emptied first.
func (c *copier) recopyAll(ctx context.Context) error {
	for at, t := range c.Tables {
		state, stale := c.progress.Stale[t.ID()]
		if !stale {
			continue
		}
		if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
			return err
		}
		if !t.HasKey() {
			if err := c.copyKeyless(ctx, at); err != nil {
				return err
			}
			if err := c.send(ctx, c.newBatches(), c.progress.withStale(t.ID(), nil)); err != nil {
				return err
			}
			continue
		}
		// The saved key has no meaning in another key order, so the recopy starts again.
		if state.KeyDigest != t.KeyDigest() {
			state = StaleTable{KeyDigest: t.KeyDigest()}
		}
		for target := 0; target < len(c.Targets) && !state.Pruned; target++ {
			if t.NoRows || !t.isOn(target) {
				continue
			}
			if err := c.prune(ctx, at, target); err != nil {
				return err
			}
		}
		state.Pruned = true
		if err := c.recopy(ctx, at, state); err != nil {
			return err
		}
	}
	return nil
}

// prune deletes the rows of this source that a target should no longer have. As in the copy phase,
// a change that arrives during the read takes precedence.
func (c *copier) prune(ctx context.Context, table, target int) error {
	for after, done := move.Key(nil), false; !done; {
		var err error
		if after, done, err = c.pruneSome(ctx, table, target, after); err != nil {
			return err
		}
	}
	return nil
}

// pruneSome prunes the rows that follow the key after, until it ends or pauses for so long that its
// sessions might time out.
func (c *copier) pruneSome(ctx context.Context, table, target int, after move.Key) (_ move.Key, done bool, _ error) {
	r := c.newReader(table + 1)
	defer r.closeFrom(0)
	conn, err := c.Targets[target].Dial(ctx)
	if err != nil {
		return nil, false, err
	}
	defer conn.Close()
	for {
		own, next, err := c.ownRows(ctx, conn, table, target, nil, after)
		var missing []move.Row
		if err == nil && len(own) > 0 {
			_, err = r.read(ctx, c.readPosition(), func(ctx context.Context) (err error) {
				if err := r.connect(ctx, 0); err != nil {
					return err
				}
				missing, err = c.missingRows(ctx, r.conns[0], table, target, own)
				return err
			})
		}
		if err != nil { // the table may have been altered
			err = fmt.Errorf("prune %s: %w", c.targetTables[table], err)
			return nil, false, cmp.Or(c.tailer.CatchUp(ctx, c.replicate), err)
		}
		batches, began := c.newBatches(), time.Now()
		for _, row := range missing {
			batches[target].of(table).AddChange(row, move.Row{})
		}
		// Even if the batch ends early, the remaining changes to these rows end with a delete.
		if _, err := c.collectConcurrentChanges(ctx, batches); err != nil {
			return nil, false, c.flushBeforeDDL(ctx, batches, err)
		}
		if err := c.sendAndThrottle(ctx, batches, c.progress); err != nil {
			return nil, false, err
		}
		if after = next; after == nil || time.Since(began) > maxBatchAge {
			return after, after == nil, nil
		}
	}
}

// ownRows reads one page of keys from a target and returns the rows that came from this source.
// next is the key at which to continue, or nil at the end.
func (c *copier) ownRows(
	ctx context.Context, conn *client.Conn, table, target int, partitions []string, after move.Key,
) (own []move.Row, next move.Key, err error) {
	scan := move.KeyScan{Table: c.targetTables[table], Partitions: partitions}
	owner := c.Tables[table].Owner
	if c.isShared(table, target) {
		scan.Placement = owner.Placement
	}
	_, rows, err := conn.QueryAll(ctx, scan.PageSQL(after, prunePageRows))
	if err != nil {
		return nil, nil, err
	}
	scratch := make([]byte, 64)
	for _, r := range rows {
		values := client.Raw(r)
		if scan.Placement != nil {
			id, ok, err := scan.Placement.KeyspaceID(values, scratch)
			if err != nil {
				return nil, nil, err
			}
			if !ok || !owner.Range.Contains(id) {
				continue
			}
		}
		own = append(own, scan.Row(values))
	}
	// The page ends at its last row, even if that row belongs to another source.
	if len(rows) == prunePageRows {
		next = scan.Table.KeyOf(client.Raw(rows[len(rows)-1]))
	}
	return own, next, nil
}

// isShared reports whether other sources also write to a table on a target.
func (c *copier) isShared(table, target int) bool {
	return c.Tables[table].Owner != nil && len(c.Targets[target].OtherStreams) > 0
}

// missingRows returns those rows of a target that the source does not have, or has for another
// target.
func (c *copier) missingRows(
	ctx context.Context, source *client.Conn, table, target int, rows []move.Row,
) ([]move.Row, error) {
	t := c.Tables[table]
	present := map[string]bool{}
	scratch := make([]byte, 64)
	for _, query := range (move.KeyScan{Table: t.Table, Placement: t.Placement}).LookupSQL(rows) {
		_, found, err := source.QueryAll(ctx, query)
		if err != nil {
			return nil, err
		}
		for _, r := range found {
			values, belongs := client.Raw(r), true
			if t.Placement != nil {
				id, ok, err := t.Placement.KeyspaceID(values, scratch)
				if err != nil {
					return nil, err
				}
				belongs = ok && c.Targets[target].Range.Contains(id)
			}
			present[t.KeyOf(values).String()] = belongs
		}
	}
	return slices.DeleteFunc(slices.Clone(rows), func(r move.Row) bool { return present[r.Key().String()] }), nil
}

// recopy copies the rows of a table that follow state.LastKey, and then marks the table as current.
func (c *copier) recopy(ctx context.Context, table int, state StaleTable) error {
	t := c.Tables[table]
	r := c.newReader(table + 1) // a batch would otherwise continue with the next table
	defer r.closeFrom(0)
	sizer := newBatchSizer(t)
	for {
		began := time.Now()
		p := r.startBatch(ctx, table, state.LastKey, sizer.Rows())
		<-p.done
		if p.err != nil { // the table may have been altered
			return cmp.Or(c.tailer.CatchUp(ctx, c.replicate), p.err)
		}
		batches := c.newBatches()
		fits, err := c.collectConcurrentChanges(ctx, batches)
		if err != nil {
			return c.flushBeforeDDL(ctx, batches, err)
		}
		if !fits {
			if err := c.discard(ctx, p, batches); err != nil {
				return err
			}
			sizer.Shrink()
			continue
		}
		rows := 0
		for _, ch := range p.chunks {
			rows, state.LastKey = rows+len(ch.rows), ch.end()
		}
		c.addCopied(p, batches)
		state.Rows += uint64(rows)
		if p.onReplica {
			c.progress.ReplicaRows += uint64(rows)
		}
		if state.LastKey == nil {
			return c.send(ctx, batches, c.progress.withStale(t.ID(), nil))
		}
		elapsed := time.Since(began) - p.waited // see copyAll
		sizer.Observe(t.Table, chunk.Result{Rows: rows, Bytes: int(p.bytes.Load()), Elapsed: elapsed})
		if err := c.sendAndThrottle(ctx, batches, c.progress.withStale(t.ID(), &state)); err != nil {
			return err
		}
		if time.Since(began) > maxBatchAge {
			r.closeFrom(0) // the sessions may have timed out
		}
	}
}

// sendAndThrottle queues a job and lets Config.Throttle pause. It catches up after a long pause.
func (c *copier) sendAndThrottle(ctx context.Context, batches []*batchSet, next Progress) error {
	if err := c.send(ctx, batches, next); err != nil || c.Throttle == nil || c.inTxn {
		return err
	}
	began := time.Now()
	err := c.Throttle(ctx, func() { _ = c.waitWritten(ctx) }) // fails only if ctx is done
	if err != nil || time.Since(began) <= maxBatchAge {
		return err
	}
	return c.tailer.CatchUp(ctx, c.replicate)
}
