package ddljournal

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file keeps clients from seeing some shards before a statement and others after it, and keeps
// their transactions from making it fail on a later shard.

const (
	// announceTimeout limits the wait for the gateways while a table is stalled. A dead one never
	// answers.
	announceTimeout = time.Second
	// maxHoldTime is how long reads wait for a statement. It is also the interval at which a hold
	// on writes is renewed.
	maxHoldTime = 5 * time.Second
)

// lockRetryDelay returns the pause after an attempt to lock a table, in which its traffic runs.
func lockRetryDelay(attempt int) time.Duration {
	return retry.Backoff{Min: 250 * time.Millisecond, Max: 4 * time.Second}.Delay(attempt)
}

// hold is a period in which gateways buffer the statements on the tables.
type hold struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// hasEnded is true once the gateways were told to resume. It may be read after stop.
	hasEnded bool
}

// stop ends the announcements, so that none follows the caller's.
func (h *hold) stop() {
	h.cancel()
	h.wg.Wait()
}

// awaitLocks repeats tryTables for as long as the statement may wait. It then returns the server's
// own error.
func (j *job) awaitLocks(ctx context.Context, w *run.Work) error {
	for attempt := 1; ; attempt++ {
		err := j.tryTables(ctx, w)
		if !errno.IsLockConflict(err) {
			return err
		}
		j.resumeWrites(ctx)
		j.release(ctx)
		remaining := time.Until(j.lockDeadline(ctx))
		if remaining <= 0 {
			return err
		}
		if retry.Sleep(ctx, min(lockRetryDelay(attempt), remaining)) != nil {
			return context.Cause(ctx)
		}
	}
}

// tryTables is one attempt to get the tables for the statement alone.
func (j *job) tryTables(ctx context.Context, w *run.Work) error {
	if err := j.tryLocks(ctx, j.targets[0]); err != nil {
		return err
	}
	if err := j.stopWrites(ctx, w); err != nil {
		return err
	}
	if j.plan.HoldsBriefly {
		j.release(ctx)
	}
	if !j.plan.ChecksRows && !j.plan.main().Keeps {
		return nil
	}
	// A gateway that has missed the hold may have begun a transaction since the last probe. The
	// check, or the copy in the trash, must see its rows.
	return j.probe(ctx, j.targets[0])
}

// tryLocks returns nil if the targets are reachable and no transaction uses their tables. None can
// begin to use them until release, or for maxHoldTime; but see letsReadsPass. An attempt stalls the
// tables for about a second.
func (j *job) tryLocks(ctx context.Context, targets []*target) error {
	j.release(ctx)
	if len(j.plan.Buffered) == 0 {
		return j.probe(ctx, targets)
	}
	// Connecting to a shard that is down takes long, and the tables must be usable meanwhile.
	if err := eachTarget(targets, func(t *target) error {
		return j.withSystem(ctx, t.Database, t.shard, func(c *Conn) error { return c.Ping(ctx) })
	}); err != nil {
		return err
	}
	// From this phase on, gateways note which transactions use the tables. A write in any other can
	// wait for the statement, and need not be rolled back.
	if j.plan.letsReadsPass() {
		j.announcePhase(ctx, bus.BufferWrites)
	}
	// Open transactions must be able to finish first. One that reaches a table between the two
	// phases is found by the second probe.
	for _, phase := range []bus.Phase{bus.Buffer, bus.Hold} {
		j.announcePhase(ctx, phase)
		if err := j.probe(ctx, targets); err != nil {
			j.announcePhase(ctx, bus.Resume)
			return err
		}
	}
	if j.plan.letsReadsPass() {
		j.announcePhase(ctx, bus.HoldWrites)
	}
	j.keepHold(ctx)
	return nil
}

// letsReadsPass reports whether reads go on while a large table is altered. They find the same
// columns on all shards throughout.
func (p *plan) letsReadsPass() bool {
	return p.Cost == costBlocking && len(p.Marked) == 0 && !p.ChangesColumns
}

// keepHold renews or ends the announced hold after each maxHoldTime, until release.
func (j *job) keepHold(ctx context.Context) {
	// The hold spans several steps.
	holding, cancel := context.WithCancel(context.WithoutCancel(ctx))
	h := &hold{cancel: cancel}
	j.hold = h
	// A write could add a row that does not fit to a shard that has yet to run the statement. A
	// single server blocks writes while it copies a table too. A row in the empty table that the
	// trash has left would be lost.
	holdsWrites := j.plan.ReadsRows || j.plan.main().Keeps || j.plan.Cost == costBlocking
	// A merged binlog cannot have rows of the old format after those of the new one.
	holdsWrites = holdsWrites || j.plan.Log != nil && j.plan.Log.ChangesFormat
	renewed := bus.HoldWrites
	if j.plan.MayRename { // a reader must not see the empty table of a statement that then fails
		renewed = bus.Hold
	}
	// A gateway's catalog learns of the first shard's change only afterward. A read would fail on
	// columns of different types, or merge strings of different collations.
	if j.plan.Cost == costBlocking && j.plan.ChangesColumns {
		renewed = bus.Hold
	}
	h.wg.Go(func() {
		for retry.Sleep(holding, maxHoldTime) == nil {
			if !holdsWrites {
				j.announcePhase(holding, bus.Resume)
				h.hasEnded = true
				return
			}
			j.announcePhase(holding, renewed)
		}
	})
}

// release lets the gateways go on, if they buffer statements.
func (j *job) release(ctx context.Context) {
	if j.hold == nil {
		return
	}
	j.hold.stop()
	if !j.hold.hasEnded {
		j.announcePhase(ctx, bus.Resume)
	}
	j.hold = nil
}

// abandonHold ends the hold when the statement may have reached only some shards. If a write could
// keep the others from following, gateways are left to end it by themselves. Another attempt, or a
// control node, can usually go on before they do.
func (j *job) abandonHold(ctx context.Context) {
	j.resumeWrites(ctx)
	if j.hold == nil || !j.plan.ReadsRows {
		j.release(ctx)
		return
	}
	j.hold.stop()
	j.announcePhase(ctx, bus.HoldWrites)
	j.hold = nil
	j.leftHold = true
}

// announcePhase tells the gateways about a phase, even if ctx is done. One that misses it can see
// the shards differ, and then applies its rules for drift.
func (j *job) announcePhase(ctx context.Context, phase bus.Phase) {
	ctx, cancel := j.topo.WithTimeout(context.WithoutCancel(ctx), announceTimeout, 5)
	defer cancel()
	for database, tables := range byDatabase(j.plan.Buffered) {
		_ = j.cluster.Announce(ctx, bus.SchemaChange{Database: database, Object: "TABLE", Names: tables, Phase: phase})
	}
}

// probe takes the metadata locks that the statement needs on each target, and releases them at
// once. Keeping them would deadlock with transactions that span shards.
func (j *job) probe(ctx context.Context, targets []*target) error {
	return eachTarget(targets, func(t *target) error {
		return j.withSystem(ctx, t.Database, t.shard, func(c *Conn) error {
			var locks []string
			for _, o := range t.Objects {
				// MySQL locks the parent of a new foreign key, and MariaDB does not.
				isLocked := o.IsTarget || o.IsParent && !c.IsMariaDB()
				if o.IsTable && isLocked {
					locks = append(locks, o.sql()+" WRITE")
				}
			}
			// It also does when the trash drops and adds a key.
			for _, parent := range j.plan.LocalParents {
				if parent.Database == t.Database && !c.IsMariaDB() {
					locks = append(locks, value.Ident(parent.Table)+" WRITE")
				}
			}
			// The session's own locks would be in the way. It can alter only the locked tables.
			if len(locks) == 0 || j.holdsLocks() {
				return c.Ping(ctx)
			}
			// If this process hangs while it has the locks, the server frees the tables by ending
			// the idle connection.
			c.Prepend("SET SESSION wait_timeout = 2")
			err := c.ExecAll(ctx, append(j.plan.drainSQL(t.Database), "LOCK TABLES "+strings.Join(locks, ", "))...)
			c.Prepend("UNLOCK TABLES")
			if c.ExecAll(ctx, "SET SESSION wait_timeout = DEFAULT") != nil {
				_ = c.Close() // this releases the locks too, and the pool discards a closed connection
			}
			// The statement itself reports a table that is missing or damaged.
			if isRefusal(err) {
				return nil
			}
			return err
		})
	})
}
