package writeblock

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Creating or dropping a trigger needs an exclusive lock, and a transaction that has read the table
// and then writes it deadlocks with that request. The gateways must therefore pause transactions
// whenever triggers change. With many tables, the triggers change in rounds of a fixed size before
// and after the cutover, and the cutover itself only moves a pass. See docs/design/barriers.md.

// roundRest is the time between two rounds, in which the transactions that have waited can run.
const roundRest = 250 * time.Millisecond

// usesPass reports whether the tables of a movement are too many for one round.
func usesPass(m *reshardv1.Movement) bool { return move.CountTables(m) > maxConcurrentTables }

// passOn returns the pass of a source or a target.
func (b Blocker) passOn(e *reshardv1.MovementEnd) string {
	side := e.GetKeyspace() + "/" + e.GetShard()
	if b.SidesShareShards {
		side += "/" + e.GetDatabase()
	}
	return move.WritePass(b.ID, side)
}

// batch has some tables of one database on a server.
type batch struct {
	database string
	tables   []string
}

// prepareEarly calls prepare if the movement uses a pass.
func (b Blocker) prepareEarly(ctx context.Context, w *run.Work) error {
	m, _, err := b.Movement(ctx)
	if m == nil || err != nil || !usesPass(m) {
		return err
	}
	// The next step would fail because of it, after all the pauses of this one.
	if err := b.AwaitOpenDDL(ctx, w, m); err != nil {
		return err
	}
	w.Progress()
	if err := b.prepare(ctx, w, m); err != nil || w.Dry() {
		return err
	}
	b.Job.PreparedFence = w.StepFence()
	return nil
}

// prepare creates the write blocks on the sources, with a pass that lets writes go on.
func (b Blocker) prepare(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if err := b.grantPasses(ctx, w, m, false); err != nil {
		return err
	}
	detail := fmt.Sprintf("create inactive write blocks on %d tables, with a short pause for every %d",
		move.CountTables(m), maxConcurrentTables)
	return w.Act(ctx, b.ID, detail, func(ctx context.Context) error {
		block := func(e *reshardv1.MovementEnd, p *shards.Primary, _ *client.Conn, x batch) error {
			return b.blockTables(ctx, w, p, e, x)
		}
		if err := b.inRounds(ctx, w, m, block); err != nil {
			return err
		}
		// Only the counters that get ahead again from now on cost a statement during the pause.
		for _, part := range move.Parts(m) {
			if err := b.AdvanceAutoIncrements(ctx, w, part, nil); err != nil {
				return err
			}
		}
		return nil
	})
}

// removeTriggers drops the write blocks that a pass has switched off on the serving side, and then
// the pass. If it fails, writes go on, and the agents drop the triggers.
func (b Blocker) removeTriggers(ctx context.Context, w *run.Work) error {
	m, _, err := b.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if w.Dry() || !usesPass(m) {
		return nil
	}
	var hasBlocks atomic.Bool
	err = b.Each(ctx, w, m.GetSources(), "look for inactive write blocks",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			for database := range move.TablesOn(m, m.GetSources()[at]) {
				_, rows, err := conn.QueryAll(ctx, move.ListWriteBlocksInSQL(database))
				if err != nil || len(rows) > 0 {
					hasBlocks.Store(true)
					return err
				}
			}
			return nil
		})
	if err == nil && hasBlocks.Load() {
		err = b.inRounds(ctx, w, m, func(_ *reshardv1.MovementEnd, p *shards.Primary, c *client.Conn, x batch) error {
			return b.unblockTables(ctx, w, p, c, x.database, x.tables, true)
		})
	}
	if err == nil {
		err = b.Each(ctx, w, m.GetSources(), "remove the write pass",
			func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
				return b.deleteUnusedPass(ctx, conn, m.GetSources()[at])
			})
	}
	if err != nil {
		w.Note(b.ID, "the agents will remove the remaining write blocks: "+err.Error())
	}
	return context.Cause(ctx)
}

// inRounds calls change for all tables on the sources. Each round has one batch of each source, and
// pauses the gateways' transactions.
func (b Blocker) inRounds(
	ctx context.Context, w *run.Work, m *reshardv1.Movement,
	change func(*reshardv1.MovementEnd, *shards.Primary, *client.Conn, batch) error,
) error {
	// The targets have no batches, but each round connects to them. The caller's shard locks would
	// otherwise delay the failover of one until the last round.
	ends := slices.Concat(m.GetSources(), m.GetTargets())
	batches := make([][]batch, len(ends))
	rounds := 0
	for at, e := range m.GetSources() {
		for database, all := range move.TablesOn(m, e) {
			for tables := range slices.Chunk(all, maxConcurrentTables) {
				batches[at] = append(batches[at], batch{database, tables})
			}
		}
		rounds = max(rounds, len(batches[at]))
	}
	for round := range rounds {
		b.announce(ctx, w, bus.PauseTxns)
		err := fanout.All(len(ends), ends, func(at int, e *reshardv1.MovementEnd) error {
			return b.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) error {
				if round >= len(batches[at]) {
					return nil
				}
				return change(e, p, conn, batches[at][round])
			})
		})
		b.announce(context.WithoutCancel(ctx), w, bus.ResumeTxns)
		if err != nil {
			return err
		}
		if err := retry.Sleep(ctx, roundRest); err != nil {
			return err
		}
	}
	return nil
}

// grantPasses switches the write blocks of the sources off. urgent is true if writes are stopped
// until then.
func (b Blocker) grantPasses(ctx context.Context, w *run.Work, m *reshardv1.Movement, urgent bool) error {
	return b.Each(ctx, w, m.GetSources(), "let writes pass",
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			source := m.GetSources()[at]
			grant := func(ctx context.Context, conn *client.Conn, _ string) error {
				if err := b.execWithLocks(ctx, conn, "BEGIN", move.GrantWritePassSQL(b.passOn(source))); err != nil {
					return fmt.Errorf("grant the write pass: %w", err)
				}
				// A later owner of the workflow must wait for this row lock to revoke the pass.
				if err := b.CheckOwnership(ctx, w); err != nil {
					return err
				}
				return conn.ExecAll(ctx, "COMMIT")
			}
			// A transaction whose write was rejected still locks the gap where the pass belongs.
			d := b.passDrain(p, move.TablesOn(m, source))
			d.killSuspects = urgent
			err := d.run(ctx, grant)
			if urgent && errno.Is(err, errno.LockWaitTimeout) {
				// The missing pass of another movement can belong in the same gap.
				return b.passDrain(p, nil).run(ctx, grant)
			}
			return err // not permanent as that of drain.explain is, since a grant must be repeated
		})
}

// revokePass returns when no transaction that has written with the pass of e is open.
func (b Blocker) revokePass(
	ctx context.Context, p *shards.Primary, m *reshardv1.Movement, e *reshardv1.MovementEnd,
) error {
	return b.passDrain(p, move.TablesOn(m, e)).run(ctx, func(ctx context.Context, conn *client.Conn, _ string) error {
		if err := b.execWithLocks(ctx, conn, move.RevokeWritePassSQL(b.passOn(e))); err != nil {
			return fmt.Errorf("revoke the write pass: %w", err)
		}
		return nil
	})
}

// deleteUnusedPass deletes the pass of e, if it has one. The triggers of e must have been dropped.
func (b Blocker) deleteUnusedPass(ctx context.Context, conn *client.Conn, e *reshardv1.MovementEnd) error {
	_, passes, err := conn.QueryAll(ctx, move.ListWritePassesSQL)
	if errno.IsMissingTable(err) { // a rollback drops the table on the source of an import
		return nil
	}
	isOwn := func(row []client.Value) bool { return row[0].String() == b.passOn(e) }
	if err != nil || !slices.ContainsFunc(passes, isOwn) {
		return err
	}
	return b.execWithLocks(ctx, conn, move.RevokeWritePassSQL(b.passOn(e)))
}

// passDrain returns a drain for one change of a pass. If holdersOf is nil, it kills the old
// transactions that have read any pass, including those of other movements on the server.
func (b Blocker) passDrain(p *shards.Primary, holdersOf iter.Seq2[string, []string]) *drain {
	database, table, _ := strings.Cut(move.WritePassTable, ".")
	return &drain{
		Blocker: b, primary: p, database: database, tables: []string{table}, concurrency: 1, holdersOf: holdersOf,
	}
}
