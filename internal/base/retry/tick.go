package retry

import (
	"context"
	"time"
)

// epoch is the phase of all ticks in this process. It differs between processes, so that their
// periodic requests do not reach a control node or etcd at the same instant.
var epoch = time.Now()

// UntilTick returns the time until the next multiple of interval since the process started. It is
// positive and at most interval.
//
// Waking an idle Go process costs more than most periodic checks do. Loops that wait for ticks wake
// it together, as long as their intervals are multiples of each other.
func UntilTick(interval time.Duration) time.Duration {
	elapsed := time.Since(epoch) % interval
	if elapsed < 0 { // a test's fake clock starts before the epoch
		elapsed += interval
	}
	return interval - elapsed
}

// NextTick returns a channel that receives at the next tick. See UntilTick.
func NextTick(interval time.Duration) <-chan time.Time { return time.After(UntilTick(interval)) }

// Tick waits for the next tick. It returns ctx.Err() if ctx is done first. See UntilTick.
func Tick(ctx context.Context, interval time.Duration) error { return Sleep(ctx, UntilTick(interval)) }

// Settler lets a periodic check rest while its inputs do not change. It is not safe for concurrent
// use.
type Settler[K comparable] struct {
	// Settle is how long the check keeps running at every tick after a change. Rest is the longest
	// time without a check after that, which bounds the delay for a change that K does not show.
	Settle, Rest time.Duration

	inputs               K
	changedAt, checkedAt time.Time
}

// Due reports whether the check must run now, given its current inputs.
func (s *Settler[K]) Due(inputs K, now time.Time) bool {
	if inputs != s.inputs || s.changedAt.IsZero() {
		s.inputs = inputs
		s.changedAt = now
	}
	if now.Sub(s.changedAt) > s.Settle && now.Sub(s.checkedAt) < s.Rest {
		return false
	}
	s.checkedAt = now
	return true
}

// Disturb makes the next call to Due act as if the inputs had changed. Call it after a check that
// has failed or has left work undone.
func (s *Settler[K]) Disturb() { s.changedAt = time.Time{} }
