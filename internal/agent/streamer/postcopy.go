package streamer

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// This file gives the targets their deferred indexes. See docs/design/large-copies.md.

// minTargetPoll and maxTargetPoll bound the time between checks of what other streams have done.
const minTargetPoll, maxTargetPoll = 50 * time.Millisecond, 2 * time.Second

// indexTarget is a target whose tables get indexes after the copy.
type indexTarget struct {
	*stream
	end *reshardv1.MovementEnd
	// at is the index in copier.Config.Targets. sources are all that stream into the target.
	at      int
	sources []int
	tables  []move.DeferredTable
	// isWriting is true if this stream replicates during the builds.
	isWriting bool
}

// configureIndexBuilds sets PostCopy and WhileFrozen. targets is the result of move.TargetsOf, and
// into that of move.StreamsInto.
func (s *stream) configureIndexBuilds(cfg *copier.Config, targets []int, into [][]int) {
	each := func(ctx context.Context, do func(indexTarget, context.Context) error) error {
		defer s.status.setWaitingFor("")
		parts := move.Parts(s.movement)
		return fanout.UntilError(ctx, len(targets), targets, func(ctx context.Context, at, i int) error {
			end := s.movement.GetTargets()[i]
			t := indexTarget{stream: s, end: end, at: at, sources: into[i], tables: move.DeferredTables(parts, end)}
			if len(t.tables) == 0 {
				return nil
			}
			if err := do(t, ctx); err != nil {
				return fmt.Errorf("target %s/%s: %w", end.GetKeyspace(), end.GetShard(), err)
			}
			return nil
		})
	}
	cfg.PostCopy = func(ctx context.Context) error {
		var mustFreeze atomic.Bool
		hasCopied := func(_ *client.Conn, p copier.Progress) (bool, error) { return p.Copied, nil }
		if err := each(ctx, func(t indexTarget, ctx context.Context) error {
			// An index that exists during a copy must be maintained for every row.
			if err := t.awaitSources(ctx, hasCopied); err != nil {
				return err
			}
			lacking, err := t.tablesIn(ctx, deferred.LacksUniqueKeys)
			mustFreeze.CompareAndSwap(false, len(lacking) > 0)
			return err
		}); err != nil {
			return err
		}
		if mustFreeze.Load() {
			return copier.ErrMustFreeze
		}
		err := each(ctx, func(t indexTarget, ctx context.Context) error {
			t.isWriting = true
			return t.addPlainIndexes(ctx)
		})
		if errno.Is(err, errno.OnlineLogTooBig) {
			return copier.ErrOutrunsBuilds
		}
		return err
	}
	// undoBuilds reports whether the stream may write again. It takes a table's unique keys from
	// one target, so all must lack the same ones.
	undoBuilds := func(ctx context.Context) bool {
		s.builds.abort(func(*indexBuild) bool { return true })
		lacking := make([][]string, len(targets))
		err := each(ctx, func(t indexTarget, ctx context.Context) (err error) {
			lacking[t.at], err = t.resetUniqueKeys(ctx)
			return err
		})
		return err == nil && len(slices.CompactFunc(lacking, slices.Equal)) == 1
	}
	cfg.WhileFrozen = func(ctx context.Context, p copier.Progress, write copier.WriteFunc) error {
		// The next run must see the unique keys, which decide how it writes rows.
		defer s.cache.parts.Clear()
		err := each(ctx, func(t indexTarget, ctx context.Context) error { return t.addUniqueKeys(ctx, p, write) })
		// The builds of other sources would rely on this stream to stay frozen.
		isOnlySource := !slices.ContainsFunc(targets, func(i int) bool { return len(into[i]) > 1 })
		hasDuplicate := errno.Is(err, errno.DuplicateEntry)
		switch {
		case hasDuplicate && isOnlySource && undoBuilds(ctx):
			return fmt.Errorf("%w; correct the row on the source; %w", err, copier.ErrBuildUndone)
		case hasDuplicate:
			return fmt.Errorf("%w; the stream applies no changes until the key is built, "+
				"so correct the row both on the source and on this target's primary", err)
		case err == nil && p.OutrunsBuilds:
			return each(ctx, indexTarget.addPlainIndexes)
		}
		return err
	}
}

// addPlainIndexes completes the tables that lack no unique key, while the streams write to them.
func (t indexTarget) addPlainIndexes(ctx context.Context) error {
	return t.complete(ctx, deferred.LacksPlainIndexes, func(table move.DeferredTable) error {
		return t.runBuild(ctx, t.end, table)
	})
}

// addUniqueKeys completes the tables that lack a unique key. This stream is frozen at p.
func (t indexTarget) addUniqueKeys(ctx context.Context, p copier.Progress, write copier.WriteFunc) error {
	return t.complete(ctx, deferred.LacksUniqueKeys, func(table move.DeferredTable) error {
		// No stream goes on while the table lacks a key, so each stays frozen once it is. But the
		// former primary of this source may still complete the table.
		isReady := func(conn *client.Conn, other copier.Progress) (bool, error) {
			state, err := deferred.TableOf(table).State(ctx, conn)
			return other.Frozen || state == deferred.Complete, err
		}
		if err := t.awaitSources(ctx, isReady); err != nil {
			return err
		}
		err := t.runBuild(ctx, t.end, table)
		// The rows of one source are as they were there at some time. Their duplicates mean that
		// the target compares values differently, which an operator must see.
		isSuspended := p.Suspension(table.ID(), table.Spec.GetRecopy().GetNumber()) != ""
		mayHaveDuplicates := t.merges(table) || isSuspended
		if !errno.Is(err, errno.DuplicateEntry) || !mayHaveDuplicates {
			return err
		}
		if err := t.removeDuplicates(ctx, table, write); err != nil {
			return err
		}
		return t.runBuild(ctx, t.end, table)
	})
}

// resetUniqueKeys removes the unique keys that only some of the target's servers have built. It
// returns the IDs of the tables that lack one.
func (t indexTarget) resetUniqueKeys(ctx context.Context) (lacking []string, _ error) {
	conn, err := t.dial(ctx, t.end)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for _, table := range t.tables {
		if err := deferred.TableOf(table).Reset(ctx, conn); err != nil {
			return nil, err
		}
	}
	tables, err := t.tablesIn(ctx, deferred.LacksUniqueKeys)
	for _, table := range tables {
		lacking = append(lacking, table.ID())
	}
	return lacking, err
}

// merges reports whether the target gets rows of a table from several sources.
func (t indexTarget) merges(table move.DeferredTable) bool {
	return len(t.sources) > 1 && len(table.Part.GetSources()) > 1 && table.Spec.GetOnSources() != nil
}

// removeDuplicates deletes the rows that the unique keys would have rejected during the copy, and
// records them as conflict keys. The verification and the cutover read those from the sources
// again, and fail if two rows really have the same value.
func (t indexTarget) removeDuplicates(ctx context.Context, table move.DeferredTable, write copier.WriteFunc) error {
	const statementBytes = 64 << 10
	conn, err := t.dial(ctx, t.end)
	if err != nil {
		return err
	}
	defer conn.Close()
	return deferred.TableOf(table).Duplicates(ctx, conn, func(loaded *move.Table, keys []move.Key) error {
		var conflicts []move.ConflictKey
		if t.merges(table) { // otherwise the whole table is copied again
			for _, key := range keys {
				conflicts = append(conflicts, move.ConflictKey{Table: move.TableID(table.Part, table.Name), Key: key})
			}
		}
		records, err := move.AddConflictsSQL(move.StreamID(t.movement, t.source), conflicts, statementBytes)
		if err != nil {
			return err
		}
		statements := slices.AppendSeq(slices.Collect(records), loaded.RecopySQL("INSERT", keys, nil, statementBytes))
		return write(ctx, t.at, loaded.NewTask(func(session move.Session) error {
			for _, statement := range statements {
				if _, err := session.Exec(statement); err != nil {
					return err
				}
			}
			return nil
		}))
	})
}

// complete returns when no table is in a state. It calls build for those that this stream builds.
func (t indexTarget) complete(ctx context.Context, state deferred.State, build func(move.DeferredTable) error) error {
	// If the build of an earlier run fails, its table is still in that state.
	if err := t.builds.awaitIdle(ctx, t.end.GetShard()); err != nil {
		return err
	}
	tables, err := t.tablesIn(ctx, state)
	if err != nil {
		return err
	}
	for _, table := range tables {
		// A control node may be about to drop the table. The stream restarts when it has finished.
		if !t.isBuilder(table) || table.Spec.GetRecopy().GetPreparing() {
			continue
		}
		if err := build(table); err != nil {
			return err
		}
	}
	return t.awaitAll(ctx, len(tables), func(conn *client.Conn, i int) (bool, error) {
		current, err := deferred.TableOf(tables[i]).State(ctx, conn)
		if err == nil && current == state && t.isWriting {
			err = t.checkBuildersKeepUp(ctx, conn)
		}
		return current != state, err
	})
}

// checkBuildersKeepUp returns copier.ErrOutrunsBuilds if a stream into the target has frozen for
// that reason. Only the builder sees its build fail, but all streams fill the server's online log.
func (t indexTarget) checkBuildersKeepUp(ctx context.Context, conn *client.Conn) error {
	for _, source := range t.sources {
		p, err := copier.ReadProgress(ctx, conn, move.StreamID(t.movement, source))
		if err != nil {
			return err
		}
		if p.OutrunsBuilds {
			return copier.ErrOutrunsBuilds
		}
	}
	return nil
}

// isBuilder reports whether this is the first of the target's sources that has a table's database.
func (t indexTarget) isBuilder(table move.DeferredTable) bool {
	if sources := table.Part.GetSources(); len(sources) == 1 {
		return t.isLocalShard(sources[0])
	}
	return t.sources[0] == t.source
}

// tablesIn returns the tables that are in a state on the target's primary.
func (t indexTarget) tablesIn(ctx context.Context, state deferred.State) (found []move.DeferredTable, _ error) {
	conn, err := t.dial(ctx, t.end)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for _, table := range t.tables {
		current, err := deferred.TableOf(table).State(ctx, conn)
		if err != nil {
			return nil, err
		}
		if current == state {
			found = append(found, table)
		}
	}
	return found, nil
}

// awaitSources waits until each stream into the target has saved a progress that isReady accepts.
func (t indexTarget) awaitSources(
	ctx context.Context, isReady func(*client.Conn, copier.Progress) (bool, error),
) error {
	defer t.status.setWaitingFor("")
	return t.awaitAll(ctx, len(t.sources), func(conn *client.Conn, i int) (bool, error) {
		source := t.sources[i]
		if source != t.source {
			t.status.setWaitingFor("the copy from shard " + t.movement.GetSources()[source].GetShard())
		}
		p, err := copier.ReadProgress(ctx, conn, move.StreamID(t.movement, source))
		if err != nil {
			return false, err
		}
		return isReady(conn, p)
	})
}

// awaitAll polls the target until each of n conditions has been met.
func (t indexTarget) awaitAll(ctx context.Context, n int, isMet func(conn *client.Conn, i int) (bool, error)) error {
	conn, err := t.dial(ctx, t.end)
	if err != nil {
		return err
	}
	defer conn.Close()
	for i, began := 0, time.Now(); i < n; {
		met, err := isMet(conn, i)
		if err != nil {
			return err
		}
		if met {
			i++
			continue
		}
		if err := retry.Sleep(ctx, min(max(time.Since(began)/32, minTargetPoll), maxTargetPoll)); err != nil {
			return err
		}
	}
	return nil
}
