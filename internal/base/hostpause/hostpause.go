// Package hostpause measures pauses that Go's monotonic clock does not show. That clock stops while
// the host is suspended, so stale data appears fresh after a resume.
//
// A paused virtual machine is detected only after its wall clock is corrected. Any other forward
// step of the wall clock is also reported as a pause, which costs callers only a short delay.
package hostpause

import (
	"time"

	"golang.org/x/sys/unix"
)

// Reading is a snapshot of the clocks.
type Reading struct {
	// Now holds both the monotonic and the wall clock time.
	Now time.Time
	// Suspended is the total time that the host has been suspended since boot.
	Suspended time.Duration
}

// Read reads the clocks.
func Read() Reading {
	return Reading{Now: time.Now(), Suspended: clockTime(unix.CLOCK_BOOTTIME) - clockTime(unix.CLOCK_MONOTONIC)}
}

func clockTime(clock int32) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(clock, &ts); err != nil {
		panic("clock_gettime failed: " + err.Error()) // it cannot fail for a clock that exists
	}
	return time.Duration(ts.Nano())
}

// PausedSince returns how much more time has passed since an earlier reading than the monotonic
// clock shows. It returns 0 if earlier is the zero value.
func (r Reading) PausedSince(earlier Reading) time.Duration {
	if earlier.Now.IsZero() {
		return 0
	}
	byWall := r.Now.Round(0).Sub(earlier.Now.Round(0)) - r.Now.Sub(earlier.Now)
	return max(0, byWall, r.Suspended-earlier.Suspended)
}
