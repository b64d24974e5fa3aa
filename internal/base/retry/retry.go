// Package retry provides the waits of retry and polling loops: a cancellable sleep, an exponential
// backoff and a fixed-rate poll. Callers decide which errors to retry.
package retry

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v7"
)

// Sleep waits for d. It returns ctx.Err() if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Poll calls cond until it returns true or an error, and returns that error. It returns ctx.Err()
// if ctx is done while it waits. The first call is immediate, even if ctx is already done. Later
// calls start at a fixed rate, so the time spent in cond counts towards the interval.
func Poll(ctx context.Context, interval time.Duration, cond func() (done bool, err error)) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		if done, err := cond(); done || err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Backoff is a sequence of delays that doubles from Min up to Max, without jitter. It requires
// 0 < Min <= Max. It has no state: the caller counts attempts and decides when to start over.
type Backoff struct {
	Min, Max time.Duration
}

// Delay returns the time to wait after the given attempt. Attempts are numbered from 1.
func (b Backoff) Delay(attempt int) time.Duration {
	delays := backoff.ExponentialBackOff{InitialInterval: b.Min, MaxInterval: b.Max, Multiplier: 2}
	delays.Reset()
	for n := 1; ; n++ {
		if d := delays.NextBackOff(); n >= attempt || d >= b.Max {
			return d
		}
	}
}
