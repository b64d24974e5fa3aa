package backend

import (
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A transaction that has changed one of a statement's tables must read them on its own connection,
// where repeated queries never agree while other sessions keep changing the rows. This file makes
// those sessions wait until the statement has read its inputs. The locks only let the queries
// agree: verifyReads still decides whether they do. See docs/design/isolation.md.

// lockFreeRows makes a query lock the rows that no other transaction has locked. It never waits for
// a row, so its connection cannot be part of a deadlock. The line break ends a comment.
const lockFreeRows = "\n/*!80000 FOR SHARE */ /*M! LOCK IN SHARE MODE */ SKIP LOCKED"

// freeze repeats the queries of the last attempt with shared locks, on a second connection to each
// shard. A row that a writer has locked is skipped, and is locked by a later call. Any failure
// merely leaves rows unlocked.
func (r *Statement) freeze(ctx context.Context, v *readView) {
	// The statement could wait for the second connection's locks, where no detector would see it.
	mayLockRows := v.locksRows.Load() || r.plan == nil || r.plan.Uses&props.CallsStored != 0
	if mayLockRows {
		return
	}
	byShard := map[string][]*readRecord{}
	for _, record := range v.records {
		if !r.readsDetached(v, record.shard) { // otherwise the next attempt has a snapshot
			name := shardName(record.shard)
			byShard[name] = append(byShard[name], record)
		}
	}
	if v.freezers == nil {
		v.freezers = map[string]*pool.Conn{}
	}
	// With one query, a shard has nothing to disagree about.
	maps.DeleteFunc(byShard, func(_ string, records []*readRecord) bool { return len(records) < 2 })
	fanout.Do(exec.MaxParallel, slices.Collect(maps.Values(byShard)), func(_ int, records []*readRecord) {
		r.freezeShard(ctx, v, records)
	})
}

// freezeShard is freeze for the records of one shard.
func (r *Statement) freezeShard(ctx context.Context, v *readView, records []*readRecord) {
	b, sh := r.b, records[0].shard
	if sh.Primary == nil {
		return
	}
	v.mu.Lock()
	c := v.freezers[shardName(sh)]
	v.mu.Unlock()
	if c == nil {
		waitCtx, cancel := context.WithTimeout(ctx, optionalWait)
		defer cancel()
		var err error
		// Transactions like this one may hold all of the sessions' connections.
		b.workHasLocks.Store(true)
		if c, err = b.connectHeld(waitCtx, sh, sh.Primary, r.identity, b.Class, b.Settings); err != nil {
			return
		}
		c.Dirty = true
		c.Prepend(limitTableWait)
		c.Prepend(setRepeatableRead) // gap locks keep new rows out
		c.Prepend(beginText)
		v.mu.Lock()
		v.freezers[shardName(sh)] = c
		v.mu.Unlock()
	}
	b.track(c, true)
	defer b.track(c, false)
	for _, record := range records {
		if b.Interrupted() != nil {
			return
		}
		// The queries can be in different databases of the shard.
		database := b.defaultDatabase(record.shard.Database, c.Identity())
		if !c.IsIn(database) && c.Select(ctx, database) != nil {
			return
		}
		rows, err := c.QueryBytes(ctx, slices.Concat(record.query.SQL, []byte(lockFreeRows)))
		if err == nil {
			err = rows.Close() // it drains the rows
		}
		if err != nil && isConnBroken(err) {
			v.mu.Lock()
			delete(v.freezers, shardName(sh))
			v.mu.Unlock()
			c.Discard()
			return
		}
	}
}

// thaw releases the locks and the connections of freeze.
func (b *Backend) thaw(v *readView) {
	var conns []*heldConn
	for _, c := range v.freezers {
		conns = append(conns, &heldConn{Conn: c, begun: true})
	}
	b.releaseHeld(conns)
}
