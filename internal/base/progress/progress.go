// Package progress bounds a wait by the progress of the awaited work instead of by its duration.
// Crash recovery, a shutdown that flushes a buffer pool, or any start on a starved machine can take
// many times its usual time, and giving up on it, or killing it, only makes it begin again.
package progress

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// ErrTimeout is wrapped by the error of a wait that has reached its deadline or has seen no
// progress. The awaited work has not failed, and may still finish.
var ErrTimeout = errors.New("timed out")

const (
	// ReportInterval is how often a Wait says what it is waiting for.
	ReportInterval = 10 * time.Second
	// samplesPerLimit is how often a Sensor is read within one stall limit.
	samplesPerLimit = 10
	// A Wait checks often at first, because most waits are short. Later it leaves the CPU to the
	// work: the pause is a twentieth of the time waited so far, within these bounds.
	minPause, maxPause, pauseDivisor = 50 * time.Millisecond, time.Second, 20
)

// Sensor reports whether some work has advanced since the previous call. One goroutine calls it.
type Sensor func(context.Context) (advanced bool)

// WithStallLimit returns a context that ends when the sensor has reported no progress for limit.
// Its cause then wraps ErrTimeout. A nil sensor reports none. The caller must call cancel.
func WithStallLimit(ctx context.Context, limit time.Duration, sensor Sensor) (_ context.Context, cancel func()) {
	ctx, stop := context.WithCancelCause(ctx)
	// A timer of its own ends the context even while the sensor is blocked.
	stalled := time.AfterFunc(limit, func() { stop(fmt.Errorf("%w after %s without progress", ErrTimeout, limit)) })
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for sensor != nil && retry.Sleep(ctx, limit/samplesPerLimit) == nil {
			if sensor(ctx) {
				stalled.Reset(limit)
			}
		}
	})
	return ctx, func() {
		stop(nil)
		sampler.Wait()
		stalled.Stop()
	}
}

// WithTimeout returns a context whose cause wraps ErrTimeout once timeout has passed, whatever the
// progress. It is for a limit that a user has set; zero means none.
func WithTimeout(ctx context.Context, timeout time.Duration) (_ context.Context, cancel func()) {
	if timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w after %s", ErrTimeout, timeout))
}

// Wait describes a wait for a condition.
type Wait struct {
	// What completes the phrase "waiting until".
	What string
	// StallLimit ends the wait if Sensor reports no progress for that long. Zero means never.
	StallLimit time.Duration
	Sensor     Sensor
	// Report, if not nil, receives a line every ReportInterval, also while a check is blocked.
	Report func(line string)
}

type fatalError struct{ error }

// Fatal marks the error of a check as final, so that Until returns it. Fatal(nil) is nil.
func Fatal(err error) error {
	if err == nil {
		return nil
	}
	return fatalError{err}
}

// Until calls check until it returns nil or a Fatal error. Any other error is the reason why the
// condition does not hold yet. If ctx ends or the work stalls, the error wraps that cause and
// quotes the last reason.
func (w Wait) Until(ctx context.Context, check func(context.Context) error) error {
	if w.StallLimit > 0 {
		var cancel func()
		ctx, cancel = WithStallLimit(ctx, w.StallLimit, w.Sensor)
		defer cancel()
	}
	began := time.Now()
	var reason atomic.Pointer[error]
	describe := func() string {
		if last := reason.Load(); last != nil {
			return fmt.Sprintf("waiting until %s (last check: %v)", w.What, *last)
		}
		return "waiting until " + w.What
	}
	if w.Report != nil {
		reporting, stop := context.WithCancel(ctx)
		var reporter sync.WaitGroup
		defer reporter.Wait()
		defer stop()
		reporter.Go(func() {
			for retry.Sleep(reporting, ReportInterval) == nil {
				w.Report(fmt.Sprintf("for %s, %s", time.Since(began).Round(time.Second), describe()))
			}
		})
	}
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		// A check that was cut short has failed for that reason alone. The peer, which received
		// the deadline with the request, can notice it just before the context does.
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < minPause {
			<-ctx.Done()
		}
		if ctx.Err() == nil {
			if fatal, ok := errors.AsType[fatalError](err); ok {
				return fatal.error
			}
			// A probe without an answer says less than any earlier answer.
			if !errors.Is(err, context.DeadlineExceeded) {
				reason.Store(&err)
			}
		}
		if retry.Sleep(ctx, min(max(time.Since(began)/pauseDivisor, minPause), maxPause)) != nil {
			return fmt.Errorf("%w %s", context.Cause(ctx), describe())
		}
	}
}
