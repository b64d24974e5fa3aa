package movement

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// agentCallTimeout limits one RPC to an agent. pollInterval is the base interval for polling.
	agentCallTimeout, pollInterval = 2 * time.Second, 5 * time.Millisecond
	// maxLagRounds limits how often a cutover starts over because another table was replaced.
	maxLagRounds = 4
)

func (j *Job) maxLag() time.Duration {
	if d := j.Switching.GetMaxLag(); d != nil {
		return d.AsDuration()
	}
	return DefaultLag
}

// precheck rejects a cutover while the copy is incomplete or a stream is stalled.
func (j *Job) precheck(ctx context.Context, w *run.Work) error {
	if err := j.awaitRecopies(ctx, w); err != nil {
		return err
	}
	// DDL or a vschema can give an empty table a readable index while the streams exist. After the
	// cutover, nothing would show that they have written to the table.
	if err := j.dropTargetIndexes(ctx, w); err != nil {
		return err
	}
	m, err := j.movementOrPlan(ctx, w)
	if err != nil {
		return err
	}
	// After a crash, writesSwitched compares with this value to learn whether the cutover
	// committed.
	if err := w.Set(factGeneration, workflow.Number(int64(m.GetGeneration()))); err != nil {
		return err
	}
	if err := j.Switcher.Precheck(ctx, w, m); err != nil {
		return err
	}
	// ALTER DATABASE may have run since the copy began.
	if err := j.copyDefaultEncryption(ctx, w, m); err != nil {
		return err
	}
	// The sources of a reshard stop their events together with their writes.
	if slices.Contains(j.types, primaryType) && !move.Reshards(m) {
		if err := j.CheckEvents(ctx, w); err != nil {
			return err
		}
	}
	if j.Switching.GetRequireRehearsal() {
		if err := rehearsal.RequireClean(ctx, j.Topo, j.ID, m.GetGeneration()); err != nil {
			return run.Permanent(err)
		}
	}
	if err := j.checkPlacementsUnchanged(ctx, m); err != nil {
		return err
	}
	if err := j.checkStreams(ctx, m); err != nil {
		return err
	}
	if err := j.checkCopyComplete(ctx, w, m); err != nil {
		return err
	}
	if err := j.checkMergeVerified(w, m); err != nil {
		return err
	}
	if err := j.checkNewObjects(ctx, m); err != nil {
		return err
	}
	if err := preflight.Report(j.checkRowsAtHome(shards.WithProgress(ctx, w.Progress), m)); err != nil {
		return err
	}
	// This finds the obstacles of further databases before the verification takes its time.
	if err := j.awaitDatabases(ctx, w, nil, j.whileServing()); err != nil {
		return err
	}
	return j.waitCaughtUp(ctx, w, j.maxLag())
}

// reduceLag resolves conflict keys and lets the streams catch up, so that the cutover blocks writes
// only briefly. If a table is replaced meanwhile, it waits for the new copy and compares that.
func (j *Job) reduceLag(ctx context.Context, w *run.Work) error {
	for round := 1; ; round++ {
		if err := j.reduceLagOnce(ctx, w); err != nil {
			return err
		}
		// Catching up may have suspended a table. That must be known before writes are stopped.
		var unfinished error
		err := j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
			stale, err := s.pressingStaleness(ctx)
			unfinished = stale.err(s.Movement)
			return err
		})
		if err != nil || unfinished == nil {
			return err
		}
		if round == maxLagRounds {
			return run.Permanent(unfinished)
		}
		if err := j.awaitRecopies(ctx, w); err != nil {
			return err
		}
		m, err := j.movementOrPlan(ctx, w)
		if err != nil {
			return err
		}
		if err := j.checkMergeVerified(w, m); err != nil {
			return err
		}
	}
}

func (j *Job) reduceLagOnce(ctx context.Context, w *run.Work) error {
	if err := j.compareLateTables(ctx, w, false); err != nil {
		return err
	}
	// Objects that are copied now need no DDL while writes are stopped.
	if err := j.refreshTargets(ctx, w); err != nil {
		return err
	}
	if err := j.withSessions(ctx, w, (*Sessions).ReduceConflicts); err != nil {
		return err
	}
	return j.waitCaughtUp(ctx, w, j.maxLag())
}

// StreamStatus returns the status of a movement's stream from the agent of a source primary. The
// status is empty if the stream has not started, or if the agent has yet to act on the latest
// resume.
func StreamStatus(ctx context.Context, agent interface {
	GetFullStatus(
		context.Context, *connect.Request[tabletv1.GetFullStatusRequest],
	) (*connect.Response[tabletv1.GetFullStatusResponse], error)
}, m *reshardv1.Movement) (*tabletv1.StreamStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()
	resp, err := agent.GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, err
	}
	for _, s := range resp.Msg.GetStatus().GetStreams().GetList() {
		sameStream := s.GetWorkflow() == m.GetWorkflow() && s.GetGeneration() == m.GetGeneration()
		predatesResume := s.Resumes != nil && s.GetResumes() < m.GetResumes()
		if sameStream && !predatesResume {
			return s, nil
		}
	}
	return &tabletv1.StreamStatus{}, nil
}

// checkCopyComplete returns an error until the copy phase has finished on all targets.
func (j *Job) checkCopyComplete(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	into, err := move.StreamsInto(m)
	if err != nil || w.Dry() {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "check that the copy is complete",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			for _, source := range into[at] {
				id := move.StreamID(m, source)
				_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
				if err != nil {
					return err
				}
				var p copier.Progress
				if len(rows) == 1 && rows[0][2].String() != "" {
					if err := json.Unmarshal([]byte(rows[0][2].String()), &p); err != nil {
						return run.Permanent(fmt.Errorf("parse progress of stream %s: %w", id, err))
					}
				}
				if !p.Done {
					return run.Refused(
						"not all rows of %s are copied yet; check the progress with \"pelorus workflow streams %s\"",
						m.GetSources()[source].GetShard(), j.ID)
				}
			}
			return nil
		})
}

// waitCaughtUp waits until the targets reach the current positions of the sources.
func (j *Job) waitCaughtUp(ctx context.Context, w *run.Work, timeout time.Duration) error {
	return j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
		return s.waitCaughtUpWithin(ctx, timeout)
	})
}

func (s *Sessions) waitCaughtUpWithin(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout+shards.FanOutTime(shardCount(s.Movement)))
	defer cancel()
	if err := s.WaitCaughtUp(ctx); err != nil {
		return errcode.Wrap(errcode.RefusedByState, err, fmt.Sprintf("the streams did not catch up within %s", timeout))
	}
	return nil
}

// withSessions calls do with sessions on all source and target primaries.
func (j *Job) withSessions(ctx context.Context, w *run.Work, do func(*Sessions, context.Context) error) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	s, err := j.openSessions(ctx, m, false)
	if err != nil {
		return err
	}
	defer s.Close()
	return do(s, ctx)
}

// Await polls ok until it returns nil or a permanent error. If ctx is done first, it returns the
// last error.
func Await(ctx context.Context, ok func() error) error {
	for {
		err := ok()
		if err == nil || run.IsPermanent(err) {
			return err
		}
		if retry.Sleep(ctx, 10*pollInterval) != nil {
			return errors.Join(err, ctx.Err())
		}
	}
}

// checkMergeVerified rejects the cutover of a merge unless the rows were verified earlier or will
// be verified now. A row that moved between source shards during the copy could otherwise be
// missing unnoticed.
func (j *Job) checkMergeVerified(w *run.Work, m *reshardv1.Movement) error {
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	merges := slices.ContainsFunc(into, func(sources []int) bool { return len(sources) > 1 })
	verifiesNow := slices.Contains(j.types, primaryType) && !j.Switching.GetUnverified()
	// Later generations only replicate changes, unless a table was copied again.
	hasCopied := m.GetGeneration() <= 1 || m.GetRecopies() > 0
	if !merges || verifiesNow || !hasCopied {
		return nil
	}
	generation, _ := w.Facts().Number(factEqual)
	equal, _ := readCheckpoint(w.Facts(), factEqualCheckpoint)
	// A switch of writes compares the tables that were copied again; see compareLateTables.
	coversRecopies := slices.Contains(j.types, primaryType) || equal.Recopies == m.GetRecopies()
	if generation == int64(m.GetGeneration()) && coversRecopies {
		return nil
	}
	return run.Permanent(errcode.New(errcode.RefusedByState,
		"a merge of several shards must be verified before switching traffic; run `verify` first"))
}
