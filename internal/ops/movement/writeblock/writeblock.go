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

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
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
}

// Block blocks the tables on the sources, and records the final position of each.
func (b Blocker) Block(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return b.Each(ctx, w, m.GetSources(), "block writes to these tables",
		func(ctx context.Context, at int, p *movement.Primary, conn *client.Conn) error {
			source := m.GetSources()[at]
			var blocked []string
			for database, tables := range move.TablesOn(m, source) {
				names, err := idleFirst(ctx, conn, database, tables)
				blocked = append(blocked, names...)
				if err != nil {
					return err
				}
				if err := b.blockTables(ctx, w, p, database, names); err != nil {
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
			return movement.RecordFinalPosition(w, p.Shard.GetName(), position.String())
		})
}

// idleFirst sorts many tables by the time of their last write. Blocking thousands of tables takes
// seconds, and in this order the busy ones are blocked only at the end.
func idleFirst(ctx context.Context, conn *client.Conn, database string, names []string) ([]string, error) {
	if len(names) <= tablesPerDrain {
		return names, nil
	}
	if _, err := conn.Exec(ctx, currentStatisticsSQL); err != nil {
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(database)+" ORDER BY update_time")
	if err != nil {
		return nil, err
	}
	rank := make(map[string]int, len(rows))
	for i, r := range rows {
		rank[r[0].String()] = i
	}
	return slices.SortedFunc(slices.Values(names), func(x, y string) int { return rank[x] - rank[y] }), nil
}

// Protect implements movement.TableRules. After the first cutover, the tables that are not serving
// have write blocks.
func (b Blocker) Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error {
	if m.GetGeneration() == 1 {
		return nil
	}
	e := m.GetTargets()[target]
	return b.OnPrimary(ctx, e, func(p *movement.Primary, conn *client.Conn) error {
		return b.blockTable(ctx, p, conn, e.GetDatabase(), table)
	})
}

// UnblockTargets removes the write blocks from the side that does not serve.
func (b Blocker) UnblockTargets(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return b.Cleanup(ctx, w, m.GetTargets(), "remove the remaining write blocks",
		func(ctx context.Context, at int, p *movement.Primary, conn *client.Conn) error {
			for database, tables := range move.TablesOn(m, m.GetTargets()[at]) {
				if err := b.unblockTables(ctx, w, p, conn, database, tables, false); err != nil {
					return err
				}
			}
			return nil
		})
}

// blockTables blocks writes to tables on one server.
func (b Blocker) blockTables(
	ctx context.Context, w *run.Work, p *movement.Primary, database string, names []string,
) error {
	// On an overloaded server the sessions slow each other down, and those of tables with a foreign
	// key time out on each other's locks. Each further attempt therefore uses a quarter of them.
	concurrency := max(1, maxConcurrentTables>>(2*(w.Attempt()-1)))
	block := func(ctx context.Context, conn *client.Conn, name string) error {
		defer w.Progress()
		return b.blockTable(ctx, p, conn, database, name)
	}
	// A drain ends old transactions only once, so later tables need a drain of their own.
	for batch := range slices.Chunk(names, tablesPerDrain) {
		d := &drain{Blocker: b, primary: p, database: database, tables: batch, concurrency: concurrency}
		if err := d.explain(ctx, d.run(ctx, block)); err != nil {
			return err
		}
	}
	return nil
}

// eachTable calls fn for tables of a server concurrently, each in its own session.
func (b Blocker) eachTable(
	ctx context.Context, p *movement.Primary, names []string, concurrency int,
	fn func(ctx context.Context, conn *client.Conn, name string) error,
) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	for _, name := range names {
		g.Go(func() error {
			conn, err := movement.Dial(ctx, p.Tablet, b.Login)
			if err != nil {
				return err
			}
			defer conn.Close()
			return fn(ctx, conn, name)
		})
	}
	return g.Wait()
}

// lockTable locks a table exclusively until the session ends.
func (b Blocker) lockTable(ctx context.Context, conn *client.Conn, database, name string) error {
	// If this host disappears, the server holds the lock until wait_timeout expires. The session is
	// idle while its owner checks the workflow's lock.
	idleSeconds := int(b.Topo.Allow(5*time.Second, 2).Seconds())
	for _, sql := range []string{
		fmt.Sprintf("SET SESSION lock_wait_timeout = 2, wait_timeout = %d", idleSeconds),
		"LOCK TABLES " + value.Ident(database) + "." + value.Ident(name) + " WRITE",
	} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("lock table %s: %w", name, err)
		}
	}
	return nil
}

// blockTable blocks writes to one table. It takes the table lock once for all triggers.
func (b Blocker) blockTable(ctx context.Context, p *movement.Primary, conn *client.Conn, database, name string) error {
	if err := b.lockTable(ctx, conn, database, name); err != nil {
		return err
	}
	unblockSQL := move.UnblockWritesSQL(database, name)
	blockSQL := move.BlockWritesSQL(database, name, b.Trusted...)
	if source := p.Tablet.GetSourceOf().GetImport().GetSource(); source != nil {
		blockSQL = move.BlockSourceWritesSQL(database, name, external.SessionUser(source))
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
// shards and tables.
func (b Blocker) Resume(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	timeout := resumeWritesTimeout + movement.FanOutTime(len(m.GetSources())) +
		time.Duration(move.CountTables(m))*perTableTimeout/maxConcurrentTables
	ctx, cancel := b.Topo.WithTimeout(context.WithoutCancel(ctx), timeout,
		movement.ResumeRequests+move.CountTables(m)/maxConcurrentTables)
	defer cancel()
	return b.UnblockSources(ctx, w, m)
}

// UnblockSources removes the write blocks from the side that serves.
func (b Blocker) UnblockSources(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return b.Each(ctx, w, m.GetSources(), "unblock writes to these tables",
		func(ctx context.Context, at int, p *movement.Primary, conn *client.Conn) error {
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
	ctx context.Context, w *run.Work, p *movement.Primary, conn *client.Conn, database string,
	names []string, urgent bool,
) error {
	_, rows, err := conn.QueryAll(ctx, move.ListWriteBlocksInSQL(database))
	if err != nil {
		return err
	}
	var blocked []string
	isMoved := move.NameSet(names)
	for _, r := range rows {
		if r[0].String() == database && isMoved[r[1].String()] {
			blocked = append(blocked, r[1].String())
		}
	}
	unblock := func(ctx context.Context, conn *client.Conn, name string) error {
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
	if blocked, err = idleFirst(ctx, conn, database, blocked); err != nil {
		return err
	}
	slices.Reverse(blocked)
	for batch := range slices.Chunk(blocked, tablesPerDrain) {
		d := &drain{
			Blocker: b, primary: p, database: database, tables: batch, concurrency: maxConcurrentTables,
			killSuspects: true,
		}
		if err := d.run(ctx, unblock); err != nil {
			return err
		}
	}
	return nil
}
