package run

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// maxProgressDoublings limits how often a step's ProgressTimeout is doubled.
const maxProgressDoublings = 6

// errNoProgress is the cause with which Step.ProgressTimeout cancels a step's context.
var errNoProgress = errors.New("timed out without progress")

// Progress tells the engine that the step is advancing, which restarts its ProgressTimeout. Save
// and a successful Act do this too.
func (w *Work) Progress() {
	if w.progress != nil {
		w.progress()
	}
}

// watchProgress calls cancel if the step reports no progress in time. The timeout doubles with each
// earlier failure, so that work that is merely slow eventually completes. It must be called before
// the step starts. The returned function ends the watch.
func (w *Work) watchProgress(t *topo.Topo, step Step, cancel context.CancelCauseFunc) func() {
	timeout := step.ProgressTimeout
	if timeout <= 0 {
		return func() {}
	}
	// An urgent step blocks writes for as long as it hangs.
	if !step.Urgent {
		timeout <<= min(workflow.CurrentStep(w.record).GetFailures(), maxProgressDoublings)
	}
	timer := time.AfterFunc(t.Allow(timeout, requestsPerStep), func() {
		cancel(fmt.Errorf("%w after %s", errNoProgress, timeout))
	})
	w.progress = func() { timer.Reset(t.Allow(timeout, requestsPerStep)) }
	return func() { timer.Stop() }
}
