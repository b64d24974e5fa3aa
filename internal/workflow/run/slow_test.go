package run_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// slowLink returns another node's connection to the store of tp.
func slowLink(tp *topo.Topo) (*topo.Topo, *mem.Slow) {
	link := &mem.Slow{Store: tp.Store}
	return topo.New(link).WithLogger(quiet), link
}

// stall keeps a link from responding for long enough that a lock expires.
func stall(link *mem.Slow, d time.Duration) {
	link.SetDelay(30 * time.Second)
	settle(d)
	link.SetDelay(0)
}

// The timeouts and the deadline suit a healthy etcd, and would each end the operation otherwise.
func TestSlowTopologyNeedsNoSecondAttempt(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		slow, link := slowLink(tp)
		link.SetDelay(2 * time.Second)
		d := &stepLog{}
		var steps []run.Step
		for _, name := range []string{"a", "b", "c"} {
			s := d.step(name)
			s.Timeout = 3 * time.Second
			s.ProgressTimeout = time.Second
			s.Locks = []string{"shard"}
			s.Do = func(ctx context.Context, w *run.Work) error {
				for range 3 {
					if err := slow.CheckLocksHeld(ctx, w.Fence()); err != nil {
						return err
					}
				}
				d.add(name)
				return nil
			}
			steps = append(steps, s)
		}
		k := script{run.FirstOperation: {Steps: steps, Timeout: 5 * time.Second}}
		r, stop := nodeWithTTL(t, slow, "n1", k, topo.MinLockTTL)
		defer stop()
		begin(t, r)
		w := awaitState(t, r, done)
		wantSteps(t, d, "[a b c]")
		if n := w.GetOwner().GetTakeovers(); n != 1 {
			t.Errorf("%d takeovers", n)
		}
	})
}

func TestUncontestedLockIsReclaimed(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		slow, link := slowLink(tp)
		d := &stepLog{}
		begun, release := make(chan struct{}, 1), make(chan struct{})
		check := d.blocked("check", begun, release)
		check.Observes = true
		fenced := d.step("fenced")
		fenced.Do = func(ctx context.Context, w *run.Work) error { return slow.CheckLocksHeld(ctx, w.Fence()) }
		r, stop := nodeWithTTL(t, slow, "n1", singleOp(check, fenced), run.DefaultLockTTL)
		defer stop()
		begin(t, r)
		<-begun
		stall(link, 8*time.Second)
		if held, err := tp.HeldLocks(t.Context()); err != nil || len(held) > 0 {
			t.Fatalf("the lock has not expired: %v, %v", held, err)
		}
		close(release) // the result waits for the lock
		w := awaitState(t, r, done)
		wantSteps(t, d, "[check]")
		if s := w.GetOperation().GetSteps()[0]; s.GetAttempts() != 1 {
			t.Errorf("the step was repeated: %v", s)
		}
	})
}

// A node that was cut off finds the lock free again, but another node has used it in between.
func TestLockIsNotReclaimedAfterTakeover(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		slow, link := slowLink(tp)
		first, second := &stepLog{}, &stepLog{}
		begun := make(chan struct{}, 2)
		check := first.blocked("check", begun, nil)
		check.Observes = true
		r, stop := nodeWithTTL(t, slow, "n1", singleOp(check, first.step("write")), run.DefaultLockTTL)
		defer stop()
		begin(t, r)
		<-begun
		link.SetDelay(time.Hour)
		cutOff := time.Now()
		_, stopOther := node(t, tp, "n2", singleOp(second.blocked("check", begun, nil), second.step("write")))
		<-begun
		if took := time.Since(cutOff); took > run.DefaultLockTTL {
			t.Errorf("the takeover took %s", took)
		}
		stopOther()
		link.SetDelay(0)
		settle(time.Minute)
		wantSteps(t, first, "[check stopped]")
		w, _, err := tp.Workflow(t.Context(), id)
		must(t, err)
		if why := workflow.RetryReason(workflow.CurrentStep(w)); !strings.Contains(why, "interrupted: control node n") {
			t.Errorf("the reason is %q", why)
		}
	})
}

// A step that changes servers stops before its lock expires, and the record says why.
func TestInterruptedStepSaysWhy(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		slow, link := slowLink(tp)
		d := &stepLog{}
		begun := make(chan struct{}, 1)
		r, stop := nodeWithTTL(t, slow, "n1", singleOp(d.blocked("write", begun, nil)), run.DefaultLockTTL)
		defer stop()
		begin(t, r)
		<-begun
		for _, ttl := range []time.Duration{3 * time.Second, 6 * time.Second} {
			before := d.String()
			stall(link, ttl-time.Millisecond)
			if d.String() == before {
				t.Errorf("the step still runs when its lock of %s expires", ttl)
			}
			<-begun
		}
		w, _, err := tp.Workflow(t.Context(), id)
		must(t, err)
		const want = `step "write" keeps restarting (interruptions: 2): on n1, the lock locks/workflows/shop.w was ` +
			"lost: it was not renewed within 6s"
		if c := workflow.StepCondition(w, true, time.Now()); !strings.HasPrefix(c.GetCause(), want) {
			t.Errorf("the condition is %v", c)
		}
		if s := workflow.CurrentStep(w); s.GetFailures() != 0 {
			t.Errorf("an interruption counts as a failure: %v", s)
		}
	})
}

func TestStepOutlastsDeadline(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		long := d.step("long")
		long.OutlastsDeadline = true
		long.Timeout = time.Hour
		long.Do = func(ctx context.Context, _ *run.Work) error {
			d.add("long")
			select {
			case <-time.After(time.Minute):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		k := script{run.FirstOperation: {Steps: []run.Step{long, d.step("next")}, Timeout: 5 * time.Second}}
		r, stop := nodeWithTTL(t, tp, "n1", k, topo.MinLockTTL)
		defer stop()
		begin(t, r)
		awaitState(t, r, done)
		wantSteps(t, d, "[long next]")
	})
}
