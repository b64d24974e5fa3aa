package reshard

import (
	"context"
	"fmt"
	"slices"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// A cross-shard commit keeps a redo record on every participant but one until that participant
// commits. If a source were fenced in between, the record would remain there, and its changes would
// never reach the shard that now owns the rows. New cross-shard commits are therefore paused
// shortly before the sources are fenced.

const (
	// precheckCommitTimeout limits the wait for in-flight commits while no traffic is blocked. If a
	// gateway has crashed, the agents complete its commits within seconds.
	precheckCommitTimeout = 5 * time.Second
	// pausedCommitTimeout limits that wait while new commits are paused. The pause expires after
	// commitPauseDuration, which is longer than it takes to fence the sources.
	pausedCommitTimeout, commitPauseDuration = time.Second, 4 * time.Second
	// maxConcurrentShards limits how many shards are queried at once.
	maxConcurrentShards = 16
	// triggerLockTimeout limits how long creating the pause trigger waits for a committing
	// transaction. All other commits queue behind it.
	triggerLockTimeout = time.Second
)

// pauseCrossShardCommits blocks new cross-shard commits and waits for those in flight.
func (j *job) pauseCrossShardCommits(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	// A transaction can wait behind the trigger DDL on one shard while it blocks that DDL on
	// another.
	err := shards.Lock(len(m.GetSources()), func(i int) error {
		return j.Each(ctx, w, m.GetSources()[i:i+1], "pause cross-shard commits",
			func(ctx context.Context, _ int, p *shards.Primary, conn *client.Conn) error {
				return j.pauseRedoInserts(ctx, w, p, conn)
			})
	})
	if err != nil {
		return err
	}
	return j.waitForCommits(ctx, w, m, w.Stretch(pausedCommitTimeout))
}

// pauseRedoInserts blocks new redo records on a server. A read-only server needs no block.
func (j *job) pauseRedoInserts(ctx context.Context, w *run.Work, p *shards.Primary, conn *client.Conn) error {
	_, st, err := shards.ServerState(ctx, conn)
	if err != nil || st.ReadOnly != nil && *st.ReadOnly {
		return err
	}
	pause := w.Stretch(commitPauseDuration) + movement.StopAllowance(j.shardCount())
	// The trigger compares the deadline with the server's clock, so that clock must supply it.
	_, rows, err := conn.QueryAll(ctx, fmt.Sprintf("SELECT UTC_TIMESTAMP() + INTERVAL %d SECOND", int(pause.Seconds())))
	if err != nil {
		return err
	}
	return j.execAsAdmin(ctx, w, p, move.ResumeInsertsSQL(flavor.Sidecar, redo.Table),
		move.PauseInsertsSQL(flavor.Sidecar, redo.Table, rows[0][0].String()))
}

// execAsAdmin runs statements that the stream account is not allowed to run.
func (j *job) execAsAdmin(ctx context.Context, w *run.Work, p *shards.Primary, statements ...string) error {
	for _, sql := range statements {
		timeout := w.Stretch(triggerLockTimeout) + shards.FanOutTime(len(j.spec.GetSourceShards()))
		limited, cancel := context.WithTimeout(ctx, timeout)
		_, err := j.AdminQuery(limited, p, sql)
		timedOut := limited.Err() != nil
		cancel()
		if err != nil && timedOut {
			return fmt.Errorf("change the trigger that pauses cross-shard commits: no answer within %s: %w",
				timeout, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// resumeCrossShardCommits undoes pauseCrossShardCommits on the given shards.
func (j *job) resumeCrossShardCommits(ctx context.Context, w *run.Work, ends []*reshardv1.MovementEnd) error {
	return j.Each(ctx, w, ends, "resume cross-shard commits",
		func(ctx context.Context, _ int, p *shards.Primary, _ *client.Conn) error {
			return j.execAsAdmin(ctx, w, p, move.ResumeInsertsSQL(flavor.Sidecar, redo.Table))
		})
}

// waitForCommits waits until the current redo records on all sources are gone. A zero timeout
// checks without waiting.
func (j *job) waitForCommits(ctx context.Context, w *run.Work, m *reshardv1.Movement, timeout time.Duration) error {
	return j.Each(ctx, w, m.GetSources(), "wait for cross-shard commits",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return applier.WaitForCrossShardCommits(ctx, conn, footprint.Everything(), timeout)
		})
}

// checkNoDependentTransactions fails while a serving shard has a redo record whose commit decision
// is stored on a shard that is about to be removed.
func (j *job) checkNoDependentTransactions(ctx context.Context, w *run.Work) error {
	if force, err := j.Force(w); force || err != nil || w.Dry() {
		return err
	}
	removed := make([]string, 0, len(j.spec.GetSourceShards()))
	for _, s := range j.spec.GetSourceShards() {
		removed = append(removed, j.spec.GetKeyspace()+"/"+s)
	}
	keyspaces, err := j.Topo.Keyspaces(ctx)
	if err != nil {
		return err
	}
	var all []*topov1.Shard
	for _, k := range keyspaces {
		list, err := j.Topo.Shards(ctx, k)
		if err != nil {
			return err
		}
		all = append(all, list...)
	}
	return fanout.UntilError(ctx, maxConcurrentShards, all, func(ctx context.Context, _ int, s *topov1.Shard) error {
		path := s.GetKeyspace() + "/" + s.GetName()
		if slices.Contains(removed, path) || !s.GetServing() {
			return nil
		}
		p, err := shards.FindPrimary(ctx, j.Topo, s.GetKeyspace(), s.GetName())
		if err != nil {
			return err
		}
		conn, err := shards.Dial(ctx, p.Tablet, j.Login)
		if err != nil {
			return fmt.Errorf("check %s for unresolved cross-shard transactions: %w", path, err)
		}
		defer conn.Close()
		_, rows, err := conn.QueryAll(ctx, redo.CountByCoordinators(removed))
		if err == nil && rows[0][0].String() != "0" {
			err = fmt.Errorf("%s cross-shard transactions on %s need a commit decision from a shard that "+
				"would be removed; see `pelorus queries transaction list %s`", rows[0][0], path, path)
		}
		return err
	})
}
