package reparent

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestPlannedQueue(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		queue := newPlannedQueue()
		begin := time.Now()
		waited := func(what string, want time.Duration) {
			t.Helper()
			if got := time.Since(begin); got != want {
				t.Errorf("%s after %v, want %v", what, got, want)
			}
			begin = time.Now()
		}
		first := queue.acquire(t.Context())
		waited("the first", 0)
		time.AfterFunc(100*time.Millisecond, first)
		second := queue.acquire(t.Context())
		waited("the second, when the first has ended", 100*time.Millisecond)
		first() // a second release has no effect
		third := queue.acquire(t.Context())
		waited("the third, when the second's slot has expired", maxSlotTime)
		second()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		queue.acquire(ctx)()
		waited("a canceled waiter", time.Millisecond)
		third()
		queue.acquire(t.Context())()
		waited("an uncontended waiter", 0)

		queue.slot <- struct{}{} // a holder that never releases
		queue.acquire(t.Context())()
		waited("a waiter that timed out", maxSlotWait)
	})
}
