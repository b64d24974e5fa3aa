// Package repair implements the recovery actions that need neither a new primary nor a clone. Each
// action is a workflow kind. A repair rereads the servers, confirms the finding with package
// analysis, acts through the tablet's agent, and completes when the finding has cleared.
//
// A repair never restarts a receiver that a reparent has stopped. It fails if it does not succeed
// quickly. It fails immediately if the primary goes down, so that it does not delay the failover.
package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// statusTimeout limits a status request, which normally takes milliseconds. It is below the age
	// at which a report becomes stale.
	statusTimeout = time.Second
	// pollInterval is the time between two checks of an action's effect.
	pollInterval = 100 * time.Millisecond
	// lockTTL is how long the shard stays locked if the control node dies.
	lockTTL = 2 * time.Second
	// maxAttempts is the number of attempts per step. One retry is enough for transient errors.
	maxAttempts = 2
)

// Deps holds the dependencies of the repairs.
type Deps struct {
	Topo   *topo.Topo
	Agents discovery.Agents
	// Name is the name of this node. Release is the version of its binary.
	Name, Release string
	// Fence makes a tablet's server read-only over SQL and reports whether it was writable. It is
	// used when the agent does not respond, and is nil if this node has no suitable account.
	Fence func(ctx context.Context, t *topov1.Tablet) (wasOpen bool, err error)
	// LastWrite, if not nil, returns when the primary of a term last acknowledged a write, or zero
	// if that is unknown.
	LastWrite func(alias string, term uint64) time.Time
}

// Kinds returns a workflow kind for each repair.
func Kinds(d Deps) []run.Kind {
	actions := []action{
		{
			name: analysis.FenceTablet, step: "fence", act: fence, timeout: 10 * time.Second, ignoresPrimary: true,
			changes:    "the server stops accepting writes",
			noRollback: "a server that is not the primary must stay read-only",
		},
		{
			name: analysis.SetWritable, step: "open", act: setWritable, timeout: 10 * time.Second,
			changes:    "the primary accepts writes again",
			noRollback: "making the primary read-only again would cause an outage",
		},
		{
			name: analysis.DetachPrimary, step: "detach", act: promote, timeout: 10 * time.Second,
			changes: "the primary's replication source is removed", noRollback: "a primary must not have a source",
		},
		{
			name: analysis.SetSemiSync, step: "set semi-sync", act: setSemiSync, timeout: 10 * time.Second,
			changes:    "the server's semi-sync setting matches the durability policy",
			noRollback: "the previous setting violates the durability policy",
		},
		{
			name: analysis.SetSource, step: "set source", act: setSource, timeout: 20 * time.Second,
			changes: "the server replicates from the primary", noRollback: "a replica must replicate from the primary",
		},
		{
			name: analysis.StartReplication, step: "start replication", act: setSource, timeout: 10 * time.Second,
			changes: "the replication threads are running", noRollback: "a replica must keep replicating",
		},
		{
			name: analysis.SetType, step: "set type", act: setType, undo: resetType, timeout: 10 * time.Second,
			changes: "the tablet's type in the topology",
		},
		{
			name: analysis.RestoreRecord, step: "restore record", act: restoreRecord, timeout: 10 * time.Second,
			restoresRecord: true,
			changes:        "the shard record has the latest term and primary that the tablets have stored",
			noRollback:     "the previous record named a term that has ended",
		},
	}
	out := make([]run.Kind, len(actions))
	for i, c := range actions {
		out[i] = kind{action: c, deps: d}
	}
	return out
}

// action defines one kind of repair, which runs as a single step.
type action struct {
	name          analysis.Recovery
	step, changes string
	// noRollback explains why the step cannot be rolled back. It is empty if undo is set.
	noRollback string
	act        func(ctx context.Context, r *attempt) error
	undo       func(ctx context.Context, r *attempt) error
	// timeout limits one attempt.
	timeout time.Duration
	// ignoresPrimary is true if the action remains valid when the primary fails.
	ignoresPrimary bool
	// restoresRecord is true if the action corrects the term in the shard record. All tablets are
	// then polled, and a newer term counts as success.
	restoresRecord bool
}

// kind adapts an action to run.Kind.
type kind struct {
	action
	deps Deps
}

// Name implements run.Kind.
func (k kind) Name() string { return string(k.name) }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"a repair has no operation "+name)
	}
	spec := new(orchv1.RecoverySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, fmt.Errorf("workflow %s: cannot decode the spec: %w", w.GetId(), err)
	}
	if spec.GetKeyspace() == "" || spec.GetShard() == "" || spec.GetTerm() == 0 {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"the spec of a repair must name a keyspace, shard and term")
	}
	step := run.Step{
		Step:    workflow.Step{Name: k.step, Changes: k.changes, NoReturn: k.noRollback, Tries: maxAttempts},
		Timeout: k.timeout,
		Do:      func(ctx context.Context, w *run.Work) error { return k.do(ctx, w) },
		Done:    k.done,
	}
	if k.undo != nil {
		step.Undo = func(ctx context.Context, w *run.Work) error {
			return k.undo(ctx, &attempt{kind: k, work: w, spec: spec})
		}
	}
	return run.Operation{
		Steps: []run.Step{step}, Locks: []string{topo.ShardLock(spec.GetKeyspace(), spec.GetShard())}, LockTTL: lockTTL,
		CancelHint: "wait for the repair to finish; it times out if it does not succeed quickly",
	}, nil
}

// do performs the repair if a fresh analysis confirms the finding.
func (k kind) do(ctx context.Context, w *run.Work) error {
	r, err := k.newAttempt(w)
	if err != nil {
		return err
	}
	f, err := r.refresh(ctx)
	switch {
	case err != nil:
		return err
	case f == nil:
		w.Note(r.tablet, "the finding has cleared; nothing to do")
		return nil
	case f.Status == analysis.Unknown && k.ignoresPrimary && r.agentUnreachable():
	// Without the agent the finding stays unknown, but the server can be fenced remotely.
	case f.Status != analysis.Repair:
		return fmt.Errorf("%s: %s: %s", f.Code, f.Status, f.Reason)
	}
	// From here on, only this finding must clear, even if the spec named none.
	r.code = f.Code
	w.Note(r.tablet, fmt.Sprintf("%s: %s", f.Code, f.Description))
	if w.Dry() {
		return k.act(ctx, r)
	}
	return r.applyAndVerify(ctx)
}

// applyAndVerify runs the action and waits for the finding to clear. It keeps waiting after a
// retryable error, because a restarted replication thread briefly still reports its previous error.
func (r *attempt) applyAndVerify(ctx context.Context) error {
	// A failed primary must not interrupt fencing. While the record is being restored, it may name
	// a primary that no longer exists.
	if !r.ignoresPrimary && !r.restoresRecord {
		var release func()
		ctx, release = r.whilePrimaryAlive(ctx)
		defer release()
	}
	actErr := r.act(ctx, r)
	if actErr != nil && (ctx.Err() != nil || isPermanent(actErr)) {
		return errors.Join(cause(ctx), actErr)
	}
	var last error
	ctxErr := retry.Poll(ctx, pollInterval, func() (bool, error) {
		last = r.checkCleared(ctx)
		return last == nil || run.IsPermanent(last), nil
	})
	if ctxErr != nil {
		return errors.Join(cause(ctx), actErr, last)
	}
	return last
}

// isPermanent reports whether err means that the action was rejected and will have no effect.
func isPermanent(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeFailedPrecondition, connect.CodeInvalidArgument, connect.CodeUnimplemented:
		return true
	}
	return run.IsPermanent(err) || errors.Is(err, errFenceFailed)
}

// checkCleared returns nil if the finding is known to have cleared.
func (r *attempt) checkCleared(ctx context.Context) error {
	f, err := r.refresh(ctx)
	switch {
	case err != nil:
		return err
	// Without its agent, the finding for a remotely fenced server stays unknown and would never
	// clear.
	case f == nil, r.remotelyFenced && r.agentUnreachable():
		return nil
	}
	return fmt.Errorf("the finding persists: %s: %s: %s", f.Code, f.Description, f.Reason)
}

// done reports whether the finding has cleared. An unreachable tablet counts as not repaired.
// Reporting a successful repair as failed is harmless, whereas waiting for certainty would block
// all other recoveries on the shard.
func (k kind) done(ctx context.Context, w *run.Work) fact.Truth {
	r, err := k.newAttempt(w)
	if err != nil {
		return fact.False
	}
	r.remotelyFenced, _ = w.Facts().Flag(factRemotelyFenced)
	cleared := r.checkCleared(ctx) == nil
	if !cleared && errors.Is(ctx.Err(), context.Canceled) {
		return fact.Unknown // this node is shutting down, so the check is inconclusive
	}
	return fact.Of(cleared)
}

// cause returns the explicit cancellation cause of ctx, or nil if there is none.
func cause(ctx context.Context) error {
	if err := context.Cause(ctx); err != nil && !errors.Is(err, ctx.Err()) {
		return err
	}
	return nil
}
