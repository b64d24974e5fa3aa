package ddljournal

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has a statement's waits for other workflows. Like a wait for a metadata lock, each is
// limited by the session's lock_wait_timeout, and ends with KILL QUERY.

const (
	// migrationKind is onlineddl.Kind, which is in a higher layer.
	migrationKind = "migration"
	// sharedSuffix turns the claim of a table into the one that statements use while a migration
	// holds the first.
	sharedSuffix = " beside its migration"
	// orphanTimeout is how long a statement waits before it looks whether a control node can finish
	// the workflow in its way.
	orphanTimeout = 5 * time.Second
	// fallbackLockWait replaces a lock_wait_timeout that cannot be read.
	fallbackLockWait = time.Minute
)

// errCutover means that the traffic of the statement's keyspace is being switched.
var errCutover = errors.New("a cutover is in progress")

// lockDeadline returns when the statement stops waiting for locks.
func (x *execution) lockDeadline(ctx context.Context) time.Time {
	p := x.Progress
	if p.lockWait == nil {
		p.lockWait = new(x.readLockWait(ctx))
	}
	return p.began.Add(*p.lockWait)
}

func (x *execution) readLockWait(ctx context.Context) time.Duration {
	if limit, isSet := ddl.LockWait(parse.NewSource(x.SQL, x.Mode), x.Tree); isSet {
		return limit
	}
	// Only a server knows the default.
	answers, _ := x.client.Query(ctx, x.database, "SELECT @@session.lock_wait_timeout LIMIT 1")
	for _, values := range answers {
		for _, text := range values {
			if seconds, err := strconv.ParseUint(text, 10, 32); err == nil {
				return time.Duration(seconds) * time.Second
			}
		}
	}
	return fallbackLockWait
}

// excludesDDL reports whether a statement must wait for a workflow that has claimed its table.
func excludesDDL(w *workflowv1.Workflow) bool {
	// An idle workflow waits for an operator, or for the end of a revert window.
	if w.GetState() == workflowv1.State_STATE_IDLE || workflow.Final(w.GetState()) {
		return false
	}
	// A migration that was asked for by its strategy can run for days. It follows TRUNCATE and
	// partition rotation, and fails by itself after other DDL.
	spec := new(migrationv1.Spec)
	if w.GetKind() != migrationKind || w.GetSpec().UnmarshalTo(spec) != nil {
		return true
	}
	stmt, _ := parse.Parse([]byte(spec.GetSql()), ddl.ModeOf(spec.GetSqlMode(), ""))
	movesRows := ddl.Of(stmt) != nil && ddl.Of(stmt).ShardBy != nil
	return spec.GetPlain() || spec.GetSpread() || movesRows
}

// awaitClaims returns the claims that a statement can take now. If it has to wait for one, it
// returns ErrRestart afterward.
func (x *execution) awaitClaims(ctx context.Context, claims []string) ([]string, error) {
	claims = slices.Clone(claims)
	for i, claim := range claims {
		holder, err := x.holderOf(ctx, claim)
		switch {
		case err != nil:
			return nil, x.withoutEtcd(err)
		case holder == nil:
		case excludesDDL(holder):
			return nil, x.await(ctx, holder, claim, excludesDDL)
		default:
			claims[i] += sharedSuffix
		}
	}
	return claims, nil
}

// holderOf returns the open workflow that has a claim, or nil.
func (x *execution) holderOf(ctx context.Context, claim string) (*workflowv1.Workflow, error) {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 2)
	defer cancel()
	id, err := x.runner.Topo.ReservedBy(ctx, claim)
	if err != nil || id == "" {
		return nil, err
	}
	w, _, err := x.runner.Topo.Workflow(ctx, id)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	return w, err
}

// await waits while a workflow is in the way, and then returns ErrRestart.
func (x *execution) await(
	ctx context.Context, w *workflowv1.Workflow, resource string, isInTheWay func(*workflowv1.Workflow) bool,
) error {
	conflict := errcode.New(errcode.WorkflowConflict, resource, w.GetId())
	journal := run.NewJournal(x.runner.Topo, x.runner.Log)
	deadline := x.lockDeadline(ctx)
	for time.Now().Before(deadline) {
		waiting, cancel := context.WithTimeout(x.Interrupt, min(orphanTimeout, time.Until(deadline)))
		last, err := journal.Follow(waiting, w.GetId(), func(w *workflowv1.Workflow) bool {
			return !isInTheWay(w) || IsSettled(w)
		})
		timedOut := waiting.Err() != nil
		cancel()
		switch {
		case x.Interrupt.Err() != nil:
			return context.Cause(x.Interrupt)
		case err == nil && isInTheWay(last): // it needs an operator
			return conflict
		case !timedOut: // an error means that the record is gone
			return ErrRestart
		case x.isOrphan(ctx, w.GetId()):
			return conflict
		}
	}
	return conflict
}

// isOrphan reports whether no process runs a workflow, and no control node can take it over.
func (x *execution) isOrphan(ctx context.Context, id string) bool {
	limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 1)
	defer cancel()
	locks, _ := x.runner.Topo.HeldLocks(limited) // without etcd, no process can run it
	_, isOwned := locks[run.WorkflowLock(id)]
	return !isOwned && !x.hasControlNode(ctx)
}

// awaitCutovers returns ErrRestart after it has waited for a cutover, and nil if there is none.
func (x *execution) awaitCutovers(ctx context.Context, d *decision) error {
	w, err := x.findCutover(ctx, d.keyspace)
	if err != nil || w == nil {
		return err
	}
	return x.await(ctx, w, "keyspace "+d.keyspace, isCuttingOver)
}

// findCutover returns a workflow that is switching the traffic of a keyspace, or nil. A cutover
// records its first urgent step before it looks for statements, and a statement is recorded before
// it calls this for the last time. So at least one of the two sees the other.
func (x *execution) findCutover(ctx context.Context, keyspace string) (*workflowv1.Workflow, error) {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 2)
	defer cancel()
	movements, err := x.runner.Topo.Movements(ctx)
	if err != nil {
		return nil, x.withoutEtcd(err)
	}
	isHere := func(end *reshardv1.MovementEnd) bool { return end.GetKeyspace() == keyspace }
	for _, m := range movements {
		if !slices.ContainsFunc(m.GetSources(), isHere) && !slices.ContainsFunc(m.GetTargets(), isHere) {
			continue
		}
		w, _, err := x.runner.Topo.Workflow(ctx, m.GetWorkflow())
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, x.withoutEtcd(err)
		}
		if isCuttingOver(w) {
			return w, nil
		}
	}
	return nil, nil
}

// isCuttingOver reports whether a workflow, which may be nil, is in a step that blocks writes.
func isCuttingOver(w *workflowv1.Workflow) bool {
	return slices.ContainsFunc(w.GetOperation().GetSteps(), func(s *workflowv1.Step) bool {
		state := s.GetState()
		isActive := state == workflowv1.StepState_STEP_STATE_BEGUN || state == workflowv1.StepState_STEP_STATE_UNDOING
		return s.GetUrgent() && isActive
	})
}
