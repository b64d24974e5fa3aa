package run

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// maxProgressDoublings limits how often a step's ProgressTimeout is doubled. maxUrgentDoublings is
// the limit for an urgent step, which blocks writes for as long as it hangs.
const maxProgressDoublings, maxUrgentDoublings = 6, 2

// errNoProgress is the cause with which Step.ProgressTimeout cancels a step's context.
var errNoProgress = errors.New("timed out without progress")

// Progress tells the engine that the step is advancing, which restarts its ProgressTimeout. Save
// and a successful Act do this too.
func (w *Work) Progress() {
	if w.progress != nil {
		w.progress()
	}
}

// Stretch returns the timeout for a wait during which writes are blocked. It doubles after each of
// the step's first failures, up to four times the original. The first attempt then gives up soon on
// a server that hangs, and a later one succeeds on a server that is only slow.
func (w *Work) Stretch(timeout time.Duration) time.Duration {
	return timeout << min(workflow.CurrentStep(w.record).GetFailures(), maxUrgentDoublings)
}

// watchProgress calls cancel if the step reports no progress in time. The timeout doubles with each
// earlier failure, so that work that is merely slow eventually completes. It must be called before
// the step starts. The returned function ends the watch.
func (w *Work) watchProgress(t *topo.Topo, step Step, cancel context.CancelCauseFunc) func() {
	timeout := step.ProgressTimeout
	if timeout <= 0 {
		return func() {}
	}
	if step.Urgent {
		timeout = w.Stretch(timeout)
	} else {
		timeout <<= min(workflow.CurrentStep(w.record).GetFailures(), maxProgressDoublings)
	}
	timer := time.AfterFunc(t.Allow(timeout, requestsPerStep), func() {
		cancel(fmt.Errorf("%w after %s", errNoProgress, timeout))
	})
	w.progress = func() { timer.Reset(t.Allow(timeout, requestsPerStep)) }
	return func() { timer.Stop() }
}
