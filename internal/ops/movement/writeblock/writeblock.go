// Package writeblock hands the writes to some tables over from one serving shard to another. It
// blocks the tables of a movement with triggers, so that the server's other tables keep serving,
// and carries their AUTO_INCREMENT counters over.
package writeblock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// drainTimeout is how long an open transaction may run before its connection is killed.
	drainTimeout = blockers.MinAge
	// maxConcurrentTables is how many tables of a server are blocked or unblocked at once.
	// Concurrent DDL statements share disk flushes.
	maxConcurrentTables = 16
	// tablesPerDrain is about the number of tables that are blocked in drainTimeout.
	tablesPerDrain = 300
	// perTableTimeout is the time allowed for the three DDL statements that block or unblock a
	// table. resumeWritesTimeout limits the wait for unreachable sources, as in package movement.
	perTableTimeout, resumeWritesTimeout = 80 * time.Millisecond, time.Second
	// crossShardCommitTimeout limits the wait for cross-shard commits that are in flight when the
	// tables are blocked.
	crossShardCommitTimeout = 2 * time.Second
)

// Blocker manages the write blocks of one workflow.
type Blocker struct {
	*movement.Job
	// Trusted lists the accounts that are exempt from write blocks: the stream and agent accounts.
	Trusted []string
	// Databases are those through which clients reach the tables, by the names that clients use.
	Databases []string
	// SidesShareShards is true if the tables move between two databases, which one shard may have.
	SidesShareShards bool
	Fence            gatewayfence.Fence
}

// Block pauses new transactions at the gateways, blocks the tables on the sources, and records the
// final position of each. Resume or UnblockSources must follow.
func (b Blocker) Block(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	isPrepared := usesPass(m) && b.IsFirstStop
	// Without the locks, an agent may have begun to remove the triggers of prepareEarly.
	hasKeptLocks := b.PreparedFence != nil && slices.Equal(b.PreparedFence, w.StepFence())
	if w.Dry() {
		w.Note(b.ID, describePauses(m))
	} else if isPrepared && !hasKeptLocks {
		if err := b.prepare(ctx, w, m); err != nil {
			return err
		}
	}
	b.announce(ctx, w, bus.PauseTxns)
	return b.Each(ctx, w, m.GetSources(), "block writes to these tables",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			source := m.GetSources()[at]
			if err := movement.RecordScanStart(ctx, w, source, conn); err != nil {
				return err
			}
			// An earlier attempt may have left a pass, even if this one has not granted any.
			if err := b.revokePass(ctx, p, m, source); err != nil {
				return err
			}
			var blocked []string
			for database, tables := range move.TablesOn(m, source) {
				blocked = append(blocked, tables...)
				if isPrepared {
					// An event or a direct client may have recreated a table since its round.
					_, missing, err := splitByBlock(ctx, conn, database, tables)
					if err != nil {
						return err
					}
					tables = missing
				}
				if err := b.blockTables(ctx, w, p, source, batch{database, tables}); err != nil {
					return err
				}
			}
			// The replay of a cross-shard commit bypasses the block, so it must precede the final
			// position. An external server takes part in none.
			if !movement.IsExternal(source) {
				tables, timeout := footprint.Named(blocked...), w.Stretch(crossShardCommitTimeout)
				if err := applier.WaitForCrossShardCommits(ctx, conn, tables, timeout); err != nil {
					return err
				}
			}
			position, err := tailer.Position(ctx, conn)
			if err != nil {
				return err
			}
			return movement.RecordFinalPosition(w, p.Shard, position.String())
		})
}

// checkBlocked refuses the switch if a table has lost its write block since Block. A client that
// bypasses the gateways has then dropped or replaced it, and it may have taken further writes. It
// also refuses after other DDL, which leaves the triggers in place.
func (b Blocker) checkBlocked(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return b.Each(ctx, w, m.GetSources(), "check the write blocks",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			for database, tables := range move.TablesOn(m, m.GetSources()[at]) {
				_, missing, err := splitByBlock(ctx, conn, database, tables)
				if err != nil {
					return err
				}
				if len(missing) > 0 {
					return run.Refused("table %s of database %s has lost its write block during the switch; stop "+
						"the DDL that bypasses the gateways, and switch traffic again",
						prose.List(missing, maxListedTables), database)
				}
			}
			return b.CheckNoLateDDL(ctx, w, m, at, p)
		})
}

// Protect implements movement.TableRules. After the first cutover, the tables that are not serving
// have write blocks.
func (b Blocker) Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error {
	if m.GetGeneration() == 1 {
		return nil
	}
	e := m.GetTargets()[target]
	return b.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) error {
		return b.blockTable(ctx, p, conn, b.passOn(e), e.GetDatabase(), table)
	})
}

// UnblockTargets removes the write blocks and the pass from the side that does not serve.
func (b Blocker) UnblockTargets(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return b.Cleanup(ctx, w, m.GetTargets(), "remove the remaining write blocks",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			for database, tables := range move.TablesOn(m, m.GetTargets()[at]) {
				if err := b.unblockTables(ctx, w, p, conn, database, tables, false); err != nil {
					return err
				}
			}
			return b.deleteUnusedPass(ctx, conn, m.GetTargets()[at])
		})
}

// splitByBlock divides tables into those that have a write block and those that have none.
func splitByBlock(
	ctx context.Context, conn *client.Conn, database string, tables []string,
) (with, without []string, _ error) {
	_, rows, err := conn.QueryAll(ctx, move.ListWriteBlocksInSQL(database))
	if err != nil {
		return nil, nil, fmt.Errorf("list the write blocks in database %s: %w", database, err)
	}
	hasBlock := map[string]bool{}
	for _, r := range rows {
		if r[0].String() == database {
			hasBlock[r[1].String()] = true
		}
	}
	for _, name := range tables {
		if hasBlock[name] {
			with = append(with, name)
		} else {
			without = append(without, name)
		}
	}
	return with, without, nil
}

// blockTables blocks writes to tables on one server.
func (b Blocker) blockTables(
	ctx context.Context, w *run.Work, p *shards.Primary, e *reshardv1.MovementEnd, all batch,
) error {
	// On an overloaded server the sessions slow each other down, and those of tables with a foreign
	// key time out on each other's locks. Each further attempt therefore uses a quarter of them.
	concurrency := max(1, maxConcurrentTables>>(2*(w.Attempt()-1)))
	block := func(ctx context.Context, conn *client.Conn, name string) error {
		defer w.Progress()
		return b.blockTable(ctx, p, conn, b.passOn(e), all.database, name)
	}
	// A drain ends old transactions only once, so later tables need a drain of their own.
	for tables := range slices.Chunk(all.tables, tablesPerDrain) {
		d := &drain{Blocker: b, primary: p, database: all.database, tables: tables, concurrency: concurrency}
		if err := d.explain(ctx, d.run(ctx, block)); err != nil {
			return err
		}
	}
	return nil
}

// eachTable calls fn for tables of a server concurrently, each in its own session.
func (b Blocker) eachTable(
	ctx context.Context, p *shards.Primary, names []string, concurrency int,
	fn func(ctx context.Context, conn *client.Conn, name string) error,
) error {
	return fanout.UntilError(ctx, concurrency, names, func(ctx context.Context, _ int, name string) error {
		conn, err := shards.Dial(ctx, p.Tablet, b.Login)
		if err != nil {
			return err
		}
		defer conn.Close()
		return fn(ctx, conn, name)
	})
}

// lockTable locks a table exclusively until the session ends.
func (b Blocker) lockTable(ctx context.Context, conn *client.Conn, database, name string) error {
	lock := "LOCK TABLES " + value.Ident(database) + "." + value.Ident(name) + " WRITE"
	if err := b.execWithLocks(ctx, conn, lock); err != nil {
		return fmt.Errorf("lock table %s: %w", name, err)
	}
	return nil
}

// execWithLocks runs statements for whose locks applications wait, so it limits the session's
// waits. It repeats them after a deadlock, which the locks of tables with foreign keys can cause.
func (b Blocker) execWithLocks(ctx context.Context, conn *client.Conn, statements ...string) error {
	// If this host disappears, the server holds the locks until wait_timeout expires. The session
	// is idle while its owner checks the workflow's lock.
	idleSeconds := int(b.Topo.Allow(5*time.Second, 2).Seconds())
	limits := fmt.Sprint("SET SESSION lock_wait_timeout = 2, innodb_lock_wait_timeout = 2, wait_timeout = ",
		idleSeconds)
	for attempt := 1; ; attempt++ {
		err := conn.ExecAll(ctx, append([]string{limits}, statements...)...)
		if !errno.Is(err, errno.Deadlock) || attempt == maxConcurrentTables {
			return err
		}
	}
}

// blockTable blocks writes to one table. It takes the table lock once for all triggers.
func (b Blocker) blockTable(
	ctx context.Context, p *shards.Primary, conn *client.Conn, pass, database, name string,
) error {
	if err := b.lockTable(ctx, conn, database, name); err != nil {
		return err
	}
	unblockSQL := move.UnblockWritesSQL(database, name)
	blockSQL := move.BlockWritesSQL(database, name, pass, b.Trusted...)
	if source := p.Tablet.GetSourceOf().GetImport().GetSource(); source != nil {
		blockSQL = move.BlockSourceWritesSQL(database, name, pass, external.SessionUser(source))
	}
	for i, sql := range blockSQL {
		_, err := conn.Exec(ctx, sql)
		if errno.Is(err, errno.TriggerExists) {
			// Recreate the trigger to reset its age, because agents remove old write blocks.
			if _, err = conn.Exec(ctx, unblockSQL[i]); err == nil {
				_, err = conn.Exec(ctx, sql)
			}
		}
		if err != nil {
			return fmt.Errorf("block writes to table %s: %w", name, err)
		}
	}
	return nil
}

// Resume undoes Block, as movement.TrafficSwitcher.ResumeWrites must. Its timeout grows with the
// shards.
func (b Blocker) Resume(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	timeout := resumeWritesTimeout + shards.FanOutTime(len(m.GetSources())) + perTableTimeout
	if usesPass(m) { // a client whose write was rejected can be in the way
		timeout += drainTimeout
	}
	ctx, cancel := b.Topo.WithTimeout(context.WithoutCancel(ctx), timeout, movement.ResumeRequests+1)
	defer cancel()
	return b.UnblockSources(ctx, w, m)
}

// UnblockSources lets the side that serves take writes, and ends the pause of the gateways. With
// many tables, it leaves the triggers to removeTriggers.
func (b Blocker) UnblockSources(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	defer b.announce(context.WithoutCancel(ctx), w, bus.ResumeTxns)
	if usesPass(m) {
		return b.grantPasses(ctx, w, m, true)
	}
	return b.Each(ctx, w, m.GetSources(), "unblock writes to these tables",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			return movement.Await(ctx, func() error {
				var errs []error
				for database, tables := range move.TablesOn(m, m.GetSources()[at]) {
					errs = append(errs, b.unblockTables(ctx, w, p, conn, database, tables, true))
				}
				return errors.Join(errs...)
			})
		})
}

// unblockTables removes the write blocks of the given tables. If urgent is true, it kills sessions
// that delay it.
func (b Blocker) unblockTables(
	ctx context.Context, w *run.Work, p *shards.Primary, conn *client.Conn, database string,
	names []string, urgent bool,
) error {
	blocked, _, err := splitByBlock(ctx, conn, database, names)
	if err != nil {
		return err
	}
	unblock := func(ctx context.Context, conn *client.Conn, name string) error {
		defer w.Progress()
		if err := b.lockTable(ctx, conn, database, name); err != nil {
			return err
		}
		if err := b.CheckOwnership(ctx, w); err != nil { // a later owner must wait for this lock to block the table
			return err
		}
		return applier.UnblockWrites(ctx, conn, database, name)
	}
	if !urgent {
		return b.eachTable(ctx, p, blocked, maxConcurrentTables, unblock)
	}
	for tables := range slices.Chunk(blocked, tablesPerDrain) {
		d := &drain{
			Blocker: b, primary: p, database: database, tables: tables, concurrency: maxConcurrentTables,
			killSuspects: true,
		}
		if err := d.run(ctx, unblock); err != nil {
			return err
		}
	}
	return nil
}
