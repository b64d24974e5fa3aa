package sim

import (
	"errors"
	"fmt"
	"strings"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

const (
	lockTTL              = 2 * time.Second
	lockKey              = "locks/shards/" + keyspaceName + "/" + shardName
	retryDelay           = 100 * time.Millisecond
	workflowPollInterval = 500 * time.Millisecond
	workflowTimeout      = 30 * time.Second
	operation            = "run"
)

var (
	errLockLost         = errors.New("the lock was lost")
	errWorkflowFinished = errors.New("the workflow has finished")
)

// permanentError marks an error that a retry cannot resolve.
type permanentError struct{ error }

func specOf(w *workflowv1.Workflow) *orchv1.RecoverySpec {
	spec := new(orchv1.RecoverySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		panic(err) // only the simulator writes specs
	}
	return spec
}

// begin creates the workflow record for a recovery.
func (n *node) begin(p *engine.Proc, b *decision.StartRequest) {
	n.w.checker.checkRecoveryStart(n, b.Decided)
	spec := &orchv1.RecoverySpec{
		Keyspace: new(keyspaceName), Shard: new(shardName), Term: n.view.shard.Term,
		Cause: new(string(b.Code)), Statements: b.Statements,
	}
	if b.Scope == analysis.TabletScope {
		spec.Tablet = new(b.Tablet)
	}
	packed, err := anypb.New(spec)
	if err != nil {
		panic(err)
	}
	var steps []workflow.Step
	for _, s := range n.w.steps(b.Action) {
		steps = append(steps, s.Step)
	}
	op := workflow.Operation{Name: operation, Steps: steps, By: n.Name}
	if b.Action.MayClone() {
		n.w.cloned = b.Tablet
	} else {
		op.Deadline = n.wall().Add(workflowTimeout)
	}
	n.w.recoveries++
	rec, err := workflow.New(workflow.Plan{
		ID:   fmt.Sprintf("%s.%s-%d", keyspaceName, strings.ReplaceAll(string(b.Action), "_", "-"), n.w.recoveries),
		Kind: string(b.Action), Title: string(b.Code), Spec: packed,
		Reservations: n.w.reservations(b.Action, b.Tablet), Operation: op,
	}, n.wall())
	if err != nil {
		panic(err)
	}
	n.w.log("%s starts %s for %s of %s: %s", n.Name, rec.GetId(), b.Code, b.Tablet, b.Decision.Reason)
	n.own[rec.GetId()] = true
	_, err = n.w.topology(p).CreateWorkflow(ctx, rec)
	if err != nil {
		n.w.log("%s: %v", n.Name, err)
	}
}

// lockOf returns the key of the lock that a node holds while it runs a workflow.
func (w *world) lockOf(rec *workflowv1.Workflow) string {
	if analysis.Recovery(rec.GetKind()).MayClone() {
		return "locks/tablets/" + specOf(rec).GetTablet()
	}
	if w.bug(bugPerRecoveryLock) {
		return lockKey + "/" + rec.GetId()
	}
	return lockKey
}

// reservations returns the reservations that limit a shard to one recovery at a time.
func (w *world) reservations(action analysis.Recovery, tablet string) []string {
	if w.bug(bugPerRecoveryLock) {
		return nil
	}
	return policy.RecoveryReservations(action, keyspaceName, shardName, tablet)
}

// run polls for open workflows that need a driver.
func (n *node) run(*engine.Proc) {
	n.Spawn(func(p *engine.Proc) {
		for {
			if n.view != nil {
				for _, e := range n.view.open {
					id := e.Record.GetId()
					if n.shouldRun(e) {
						n.busy[id] = true
						n.Spawn(func(p *engine.Proc) { n.drive(p, id, n.w.lockOf(e.Record)); delete(n.busy, id) })
					}
				}
			}
			p.Wait(&n.work, workflowPollInterval)
			p.Sleep(time.Millisecond)
		}
	})
}

// driver runs one workflow while holding its lock.
type driver struct {
	n     *node
	p     *engine.Proc
	topo  *topo.Topo
	held  []topo.Cmp
	token int64
	rec   *workflowv1.Workflow
	rev   int64
	spec  *orchv1.RecoverySpec
	facts workflow.Facts
	steps []step
	// records is the result of the last readRecords.
	records *snapshot
	// attempt is the attempt number of the current step.
	attempt uint32
}

// tryLock makes one attempt to acquire a lock, and returns its lease and fencing token.
func (n *node) tryLock(t *topo.Topo, key string) (topo.LeaseID, int64, error) {
	lease, err := t.Grant(ctx, lockTTL)
	if err != nil {
		return 0, 0, err
	}
	token, err := t.Txn(ctx, []topo.Cmp{{Key: key}}, []topo.Op{{Key: key, Value: []byte(n.Name), Lease: lease}})
	if err != nil {
		_ = t.Revoke(ctx, lease) // on failure the lease expires
	}
	return lease, token, err
}

// drive acquires the lock and runs the workflow until it has no more work or the lock is lost.
func (n *node) drive(p *engine.Proc, id, lock string) {
	t, sent := n.w.topology(p), n.wall()
	lease, token, err := n.tryLock(t, lock)
	if err != nil {
		return
	}
	d := &driver{n: n, token: token, held: []topo.Cmp{{Key: lock, Revision: token}}}
	done := false
	var ended engine.Signal
	worker := n.Spawn(func(q *engine.Proc) {
		d.p, d.topo = q, n.w.topology(q)
		if err := d.work(id); err != nil {
			n.w.log("%s stops running %s: %v", n.Name, id, err)
		}
		done = true
		ended.Fire()
	})
	end := sent.Add(lockTTL - lockTTL/6)
	for !done && n.wall().Before(end) {
		p.Wait(&ended, lockTTL/3)
		if done {
			break
		}
		renewedAt := n.wall()
		switch _, err := t.KeepAlive(ctx, lease); {
		case err == nil:
			end = renewedAt.Add(lockTTL - lockTTL/6)
		case errors.Is(err, topo.ErrNotFound):
			end = renewedAt
		}
	}
	worker.End()
	_ = t.Revoke(ctx, lease) // on failure the lease expires
}

func (d *driver) work(id string) error {
	var err error
	if d.rec, d.rev, err = d.topo.Workflow(ctx, id); err != nil {
		return err
	}
	d.spec = specOf(d.rec)
	d.steps = d.n.w.steps(analysis.Recovery(d.rec.GetKind()))
	if err := d.write(workflow.TakeOver{Owner: d.n.Name, Token: d.token}); err != nil {
		return err
	}
	for {
		switch next := workflow.Next(d.rec); next.Type {
		case workflow.ToBegin:
			if !next.At.IsZero() {
				d.p.Sleep(next.At.Sub(d.n.wall()) + time.Millisecond)
			}
			if err := d.write(workflow.Begin{Token: d.token}); err != nil {
				return err
			}
		case workflow.ToPerform:
			if err := d.write(d.perform(next.Run)); err != nil {
				return err
			}
		default:
			return nil
		}
	}
}

// perform runs or rolls back one step.
func (d *driver) perform(run workflow.Run) workflow.Outcome {
	s := d.steps[run.Step]
	d.n.w.acting = d.n.Name
	d.n.w.trigger(stepStart(s.Name))
	out := workflow.Outcome{Run: run}
	d.facts, d.attempt = workflow.Facts{}, run.Attempt
	fn, verb := s.do, "runs"
	if run.Rollback {
		fn, verb = s.undo, "rolls back"
	}
	var err error
	if s.done != nil && !run.Rollback && run.Attempt > 1 && s.done(d) == fact.True {
		fn = nil
	}
	if fn != nil {
		err = fn(d)
	}
	d.n.w.trigger(stepEnd(s.Name))
	d.n.w.log("%s %s %s of %s: %v", d.n.Name, verb, s.Name, d.rec.GetId(), err)
	if err != nil {
		out.Err, out.Class = err.Error(), workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE
		if _, ok := errors.AsType[permanentError](err); ok {
			out.Class = workflowv1.ErrorClass_ERROR_CLASS_PERMANENT
		}
		if s.NoReturn != "" && s.done != nil {
			out.Happened = s.done(d)
		}
	}
	out.Facts = d.facts
	return out
}

// factsFor returns the current step's facts if they include name, and otherwise the facts in the
// record.
func (d *driver) factsFor(name string) workflow.Facts {
	if _, found := d.facts[name]; found {
		return d.facts
	}
	return d.rec.GetFacts()
}

func (d *driver) text(name string) (string, bool) { return d.factsFor(name).Text(name) }

func (d *driver) number(name string) (int64, bool) { return d.factsFor(name).Number(name) }

// write applies an event and stores the resulting record, retrying until the outcome of the write
// is known.
func (d *driver) write(ev workflow.Event) error {
	for {
		next, err := workflow.Apply(d.rec, ev, d.n.wall())
		if err != nil {
			return err
		}
		put := d.topo.PutWorkflow
		if workflow.Final(next.GetState()) {
			put = d.topo.FinishWorkflow
		}
		rev, err := put(ctx, next, d.rev, d.held...)
		if err == nil {
			d.rec, d.rev = next, rev
			return nil
		}
		conflict := errors.Is(err, topo.ErrConflict)
		for {
			rec, rev, err := d.topo.Workflow(ctx, d.rec.GetId())
			switch {
			case errors.Is(err, topo.ErrNotFound):
				return errWorkflowFinished
			case err != nil:
				d.p.Sleep(retryDelay)
				continue
			case rev == d.rev && conflict:
				return errLockLost
			case rev != d.rev && proto.Equal(rec, next):
				d.rec, d.rev = rec, rev
				return nil
			case rec.GetOwner().GetToken() > d.token:
				return errLockLost
			}
			d.rec, d.rev = rec, rev
			break
		}
	}
}
