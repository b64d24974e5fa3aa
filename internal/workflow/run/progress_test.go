package run_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// A step may run for any time while it reports progress. Without progress it times out, is
// reported, and finally fails.
func TestProgressTimeout(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		slow, hung := d.step("slow"), d.blocked("hung", make(chan struct{}, 2), nil)
		slow.Do = func(ctx context.Context, w *run.Work) error {
			for range 5 {
				if err := retry.Sleep(ctx, 20*time.Second); err != nil {
					return err
				}
				w.Progress()
			}
			return nil
		}
		slow.ProgressTimeout, hung.ProgressTimeout, hung.Tries = 30*time.Second, 30*time.Second, 2
		r, stop := node(t, tp, "n1", singleOp(slow, hung))
		defer stop()
		begin(t, r)
		for _, want := range []string{"", workflow.Stalled} {
			settle(70 * time.Second)
			if c := workflow.StepCondition(awaitState(t, r, running), true, time.Now()); c.GetState() != want {
				t.Errorf("condition is %v, want %q", c, want)
			}
		}
		op := awaitState(t, r, failed).GetOperation()
		if steps := op.GetSteps(); steps[0].GetFailed() || !steps[1].GetFailed() ||
			steps[1].GetForwardAttempts() != 2 ||
			!strings.Contains(op.GetError(), "without progress after 1m0s") {
			t.Errorf("the operation ended as %v", op)
		}
	})
}

// A step that fails until a failover has happened must not keep the failover from taking its lock.
func TestStepLocksAreReleasedBetweenAttempts(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		s := (&stepLog{}).step("cutover")
		s.Locks, s.Tries = []string{topo.ShardLock("shop", "0")}, workflow.MaxTries
		s.Do = func(context.Context, *run.Work) error { return errors.New("the primary is dead") }
		r, stop := node(t, tp, "n1", singleOp(s))
		defer stop()
		begin(t, r)
		settle(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		l, err := tp.Lock(ctx, s.Locks[0], "failover", time.Minute)
		must(t, err)
		l.Unlock()
	})
}
