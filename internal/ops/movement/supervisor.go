package movement

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// superviseInterval is how often a movement is checked. After an error or an obstacle, the next
	// check follows after blockedInterval.
	superviseInterval, blockedInterval = time.Second, 4 * time.Second
	// adaptTimeout limits one pass, during which operations of the workflow wait for its lock.
	adaptTimeout, adaptLockTTL = time.Minute, 10 * time.Second
)

// Adapter keeps a movement in line with its sources. See docs/design/recopy.md.
type Adapter interface {
	// Outdated cheaply reports whether Adapt may have work other than suspended tables.
	Outdated(ctx context.Context, m *reshardv1.Movement) (bool, error)
	// Adapt changes the movement and its targets, and requests recopies. The caller holds the
	// workflow's lock, and fence holds while it does. Adapt continues what an interrupted call
	// began.
	Adapt(ctx context.Context, fence []topo.Cmp) error
}

// AdaptingKind is a kind of workflow whose movements adapt.
type AdaptingKind interface {
	run.Kind
	// Job returns a job for the workflow, outside any operation.
	Job(w *workflowv1.Workflow) (*Job, error)
}

// Supervisor adapts the movements of idle workflows. An operation that depends on the streams does
// this itself.
type Supervisor struct {
	Deps
	// Kinds may include kinds that do not implement AdaptingKind.
	Kinds []run.Kind
	// Name identifies this node, and Owns reports whether it is responsible for a workflow.
	Name string
	Owns func(workflow string) bool
	Log  *slog.Logger
	// Workflows starts the operations of an Advancer.
	Workflows *run.Runner
}

// Run supervises the movements until ctx is done.
func (s Supervisor) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	stops := map[string]context.CancelFunc{}
	for list := range s.Topo.WatchMovements(ctx) {
		for id, stop := range stops {
			if !slices.ContainsFunc(list, func(m *reshardv1.Movement) bool { return m.GetWorkflow() == id }) {
				stop()
				delete(stops, id)
			}
		}
		for _, m := range list {
			if id := m.GetWorkflow(); stops[id] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[id] = stop
				wg.Go(func() { s.supervise(ctx, id, sizeAllowance(m)) })
			}
		}
	}
}

// sizeAllowance returns the time that a check may need because it asks every source of a movement
// and lists all tables.
func sizeAllowance(m *reshardv1.Movement) time.Duration {
	return shards.FanOutTime(shardCount(m)) + time.Duration(move.CountTables(m))*100*time.Microsecond
}

// supervise checks one workflow until ctx is done. allowance is the result of sizeAllowance.
func (s Supervisor) supervise(ctx context.Context, id string, allowance time.Duration) {
	for delay, last := superviseInterval, ""; retry.Sleep(ctx, delay+allowance) == nil; {
		delay = superviseInterval
		if !s.Owns(id) {
			continue
		}
		blocked, err := s.check(ctx, id, allowance)
		if blocked || err != nil {
			delay = blockedInterval
		}
		// An error that persists is logged once.
		if err != nil && ctx.Err() == nil && err.Error() != last {
			last = err.Error()
			s.Log.LogAttrs(ctx, slog.LevelWarn, "movement_check_failed", slog.String("workflow", id), obs.Err(err))
		}
	}
}

// check adapts a workflow's movement if necessary. blocked is true if it had obstacles.
func (s Supervisor) check(ctx context.Context, id string, allowance time.Duration) (blocked bool, err error) {
	// Adapting a table takes several statements on every shard.
	ctx, cancel := s.Topo.WithTimeout(ctx, adaptTimeout+20*allowance, 60)
	defer cancel()
	j, err := s.idleJob(ctx, id)
	if j == nil || err != nil {
		return false, err
	}
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return false, err
	}
	if started, err := s.advance(ctx, j, m); started || err != nil {
		return false, err
	}
	// Operations wait for the lock, so take it only if there is work.
	if len(m.GetObstacles()) == 0 && !j.hasSuspendedTables(ctx, m) {
		if outdated, err := j.Adapter.Outdated(ctx, m); err != nil || !outdated {
			return false, err
		}
	}
	lock, err := s.Topo.Lock(ctx, run.WorkflowLock(id), s.Name, adaptLockTTL)
	if err != nil {
		return false, err
	}
	defer lock.Unlock()
	ctx, done := lock.Context(ctx)
	defer done()
	// An operation may have started before the lock was granted.
	if j, err = s.idleJob(ctx, id); j == nil || err != nil {
		return false, err
	}
	return len(m.GetObstacles()) > 0, j.Adapter.Adapt(ctx, []topo.Cmp{lock.Cmp()})
}

// Advancer is a TrafficSwitcher whose workflow goes on without an operator.
type Advancer interface {
	// NextOperation returns the operation that is due in an idle workflow, or "".
	NextOperation(m *reshardv1.Movement) (name string, args proto.Message)
}

// advance starts the next operation of an Advancer.
func (s Supervisor) advance(ctx context.Context, j *Job, m *reshardv1.Movement) (started bool, _ error) {
	advancer, ok := j.Switcher.(Advancer)
	if !ok {
		return false, nil
	}
	name, args := advancer.NextOperation(m)
	if name == "" || name == Switch && j.isCopying(ctx, m) {
		return false, nil
	}
	_, err := s.Workflows.Operate(ctx, j.ID, name, args, s.Name, 0)
	return err == nil, err
}

// isCopying reports whether a stream may still have rows to copy.
func (j *Job) isCopying(ctx context.Context, m *reshardv1.Movement) bool {
	statuses, _ := j.streamStatuses(ctx, m) // the errors are reported as the workflow's condition
	// A suspended table may wait for an operator. The switch then fails, and says why.
	isRunning := func(r *tabletv1.TableRecopy) bool { return !r.GetSuspended() }
	return slices.ContainsFunc(statuses, func(s *tabletv1.StreamStatus) bool {
		return !s.GetCopied() || s.GetError() != "" || slices.ContainsFunc(s.GetRecopies().GetList(), isRunning)
	})
}

// idleJob returns a job for a workflow, or nil if it is not idle or its kind does not adapt.
func (s Supervisor) idleJob(ctx context.Context, id string) (*Job, error) {
	w, _, err := s.Topo.Workflow(ctx, id)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	if err != nil || w.GetState() != workflowv1.State_STATE_IDLE || w.GetCancelling() != nil {
		return nil, err
	}
	for _, k := range s.Kinds {
		if k, ok := k.(AdaptingKind); ok && k.Name() == w.GetKind() {
			return k.Job(w)
		}
	}
	return nil, nil
}

// hasSuspendedTables reports whether a source's agent is known to wait for a request to copy a
// table again.
func (j *Job) hasSuspendedTables(ctx context.Context, m *reshardv1.Movement) bool {
	statuses, _ := j.streamStatuses(ctx, m) // the errors are reported as the workflow's condition
	return slices.ContainsFunc(statuses, func(s *tabletv1.StreamStatus) bool {
		return slices.ContainsFunc(s.GetRecopies().GetList(), (*tabletv1.TableRecopy).GetSuspended)
	})
}
