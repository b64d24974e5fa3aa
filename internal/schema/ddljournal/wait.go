package ddljournal

import (
	"context"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has a statement's waits for other workflows. Like a wait for a metadata lock, each is
// limited by the session's lock_wait_timeout, and ends with KILL QUERY.

const (
	// orphanTimeout is how long a statement waits before it looks whether a control node can finish
	// the workflow in its way.
	orphanTimeout = 5 * time.Second
	// fallbackLockWait replaces a lock_wait_timeout that cannot be read.
	fallbackLockWait = time.Minute
)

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

// conflicts returns the workflows that exclude some claims now.
func (x *execution) conflicts(ctx context.Context, wanted ...*claim.Claim) (claim.Conflicts, error) {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 2)
	defer cancel()
	conflicts, err := run.Conflicts(ctx, x.runner.Topo, "", wanted...)
	if err != nil {
		return nil, x.withoutEtcd(err)
	}
	return conflicts, nil
}

// awaitClaims returns nil if a statement could take the claims now, and is otherwise like await.
func (x *execution) awaitClaims(ctx context.Context, wanted ...*claim.Claim) error {
	conflicts, err := x.conflicts(ctx, wanted...)
	if len(conflicts) == 0 {
		return err
	}
	return x.await(ctx, conflicts)
}

// awaitDatabase is awaitClaims for the claim that each journaled statement has on its database.
// The journal checks that claim itself, so only work that precedes or replaces it needs this call.
func (x *execution) awaitDatabase(ctx context.Context, d *decision) error {
	if !d.needsJournal {
		return nil
	}
	return x.awaitClaims(ctx, claim.RunsDDL.On(d.pathOf(x.database)))
}

// await waits while the first of some workflows is in the way, and then returns ErrRestart.
func (x *execution) await(ctx context.Context, conflicts claim.Conflicts) error {
	conflict := conflicts.Err()
	if conflicts.Answer() == claim.Refuse {
		return conflict
	}
	id := conflicts[0].Holder.GetId()
	isInTheWay := func(w *workflowv1.Workflow) bool { return run.Excludes(w, conflicts[0].Wanted) }
	journal := run.NewJournal(x.runner.Topo, x.runner.Log)
	deadline := x.lockDeadline(ctx)
	for time.Now().Before(deadline) {
		waiting, cancel := context.WithTimeout(x.Interrupt, min(orphanTimeout, time.Until(deadline)))
		last, err := journal.Follow(waiting, id, func(w *workflowv1.Workflow) bool {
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
		case x.isOrphan(ctx, id):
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
