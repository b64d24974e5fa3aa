package hostpause

import (
	"sync"
	"time"
)

const (
	// minStep is above the skew between two clock reads on a busy host.
	minStep = time.Second
	// maxSteps limits the memory of a host whose clock keeps jumping.
	maxSteps = 64
	// maxDoubt limits the effect of Doubt. Data with a longer period would otherwise never expire
	// in a cluster that restarts its processes more often than that.
	maxDoubt = 24 * time.Hour
)

// Unbounded stands for a lead of the clock whose size is unknown. It exceeds every age, and sums of
// a few such values do not overflow.
const Unbounded = 50 * 365 * 24 * time.Hour

// Steps remembers how far the wall clock has jumped forward while this process ran, so that a jump
// does not make stored data expire early. A suspension of the host counts as a step.
//
// Data that is kept for a period needs the steps of only that last period. Whatever is from before
// an earlier step has really reached its age by now. Whatever is from after a step is not due until
// the step is forgotten. A step therefore delays no expiry for longer than one period.
//
// The zero value begins to watch at its first use. A nil Steps knows no steps. It is safe for
// concurrent use.
type Steps struct {
	mu    sync.Mutex
	last  Reading
	steps []step // oldest first
	// doubted is the time of the last Doubt, with a monotonic reading, or zero.
	doubted time.Time
}

type step struct {
	// noticed has a monotonic reading.
	noticed time.Time
	size    time.Duration
}

// Observe records a step since the previous reading. Call it often, because a backward and a
// forward step between two readings cancel out.
func (s *Steps) Observe(r Reading) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if size := r.PausedSince(s.last); size >= minStep {
		s.steps = append(s.steps, step{r.Now, size})
	}
	s.last = r
	// Merging into the later step can only keep data for longer.
	if len(s.steps) > maxSteps {
		s.steps[1].size += s.steps[0].size
		s.steps = s.steps[1:]
	}
}

// Doubt records a step of Unbounded size. Call it when the process takes over data whose times come
// from another host or from before its start, because its own clock may be ahead of those by any
// amount. Nothing then expires until its period, or at most a day, has really passed.
func (s *Steps) Doubt() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.doubted = time.Now()
}

// Within returns the sum of the steps during the last period. An age that is computed from the wall
// clock, before this call, is too high by at most that much.
func (s *Steps) Within(period time.Duration) time.Duration { return s.within(Read(), period) }

// Now returns the time by which to judge the expiry of data that is kept for period. It is the wall
// clock without the steps of the last period.
func (s *Steps) Now(period time.Duration) time.Time {
	r := Read()
	return r.Now.Round(0).Add(-s.within(r, period))
}

func (s *Steps) within(r Reading, period time.Duration) (sum time.Duration) {
	if s == nil {
		return 0
	}
	s.Observe(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.doubted.IsZero() && r.Now.Sub(s.doubted) <= min(period, maxDoubt) {
		return Unbounded
	}
	for _, step := range s.steps {
		if r.Now.Sub(step.noticed) <= period {
			sum += step.size
		}
	}
	return sum
}
