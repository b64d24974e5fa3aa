package mysqld

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// minRestartDelay and maxRestartDelay bound the backoff for a server that keeps crashing.
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second
	// backoffResetUptime is how long a server must run for the backoff to be reset.
	backoffResetUptime = time.Minute
	// failoverGracePeriod delays the restart of a crashed primary while a replica takes over. The
	// failover takes half a second, and a starting server uses two CPUs for a second, which the
	// replica needs. A primary that returned during the failover would also accept writes that no
	// replica acknowledges, leaving clients with unknown commit outcomes a second time.
	failoverGracePeriod = time.Second
)

// RestartBackoff delays the restarts of a server that crashes repeatedly.
type RestartBackoff struct {
	attempts  int
	next      time.Time
	since     time.Time
	lastError string
	// up is true if the server has been seen running since the last call to Due.
	up bool
}

// Running reports whether the server is running. It returns true and an error if that cannot be
// determined.
func (r *RestartBackoff) Running(s *Server) (bool, error) {
	_, err := s.Find()
	if errors.Is(err, ErrNotRunning) {
		return false, nil
	}
	r.up = r.up || err == nil
	return true, err
}

// Due reports whether a start may be attempted now. replaceable means that a failover is faster
// than a restart. A server that has just crashed then waits for failoverGracePeriod first.
func (r *RestartBackoff) Due(now time.Time, replaceable bool) bool {
	// Only the first call after a crash sees r.up, so the delay applies once.
	if until := now.Add(failoverGracePeriod); r.up && replaceable && r.next.Before(until) {
		r.next = until
	}
	r.up = false
	return !now.Before(r.next)
}

// RecordAttempt records a start attempt and schedules the next one.
func (r *RestartBackoff) RecordAttempt(now time.Time) {
	if !r.since.IsZero() && now.Sub(r.since) > backoffResetUptime {
		r.attempts = 0
	}
	r.attempts++
	backoff := retry.Backoff{Min: minRestartDelay, Max: maxRestartDelay}
	r.next, r.since = now.Add(backoff.Delay(r.attempts)), now
}

// Postpone delays the next attempt by the longest backoff.
func (r *RestartBackoff) Postpone(now time.Time) { r.next = now.Add(maxRestartDelay) }

// RecordResult records the result of the last attempt. err is nil if the server started.
func (r *RestartBackoff) RecordResult(err error) {
	r.lastError = ""
	if err != nil {
		r.lastError = err.Error()
	}
}

// LastError returns the error of the last attempt, or "" if it succeeded.
func (r *RestartBackoff) LastError() string { return r.lastError }

// Next returns the earliest time of the next attempt.
func (r *RestartBackoff) Next() time.Time { return r.next }
