package mysqld

import (
	"errors"
	"testing"
	"time"
)

func TestRestartBackoff(t *testing.T) {
	var r RestartBackoff
	now := time.Unix(1000, 0)
	if !r.Due(now, false) {
		t.Fatal("the first start must not wait")
	}
	for _, want := range []time.Duration{1, 2, 4, 8, 16, 30, 30} {
		r.RecordAttempt(now)
		if r.Due(now.Add(want*time.Second-1), false) {
			t.Errorf("due before %ds", want)
		}
		now = now.Add(want * time.Second)
		if !r.Due(now, false) {
			t.Errorf("not due after %ds", want)
		}
	}
	now = now.Add(2 * backoffResetUptime)
	r.RecordAttempt(now)
	if !r.Due(now.Add(minRestartDelay), false) {
		t.Error("the backoff was not reset after the server stayed up")
	}
}

// TestRestartBackoffLastError verifies that the last error is kept until a start succeeds.
func TestRestartBackoffLastError(t *testing.T) {
	var r RestartBackoff
	r.RecordAttempt(time.Unix(1000, 0))
	r.RecordResult(errors.New("no room"))
	if r.LastError() != "no room" || r.Next() != time.Unix(1001, 0) {
		t.Errorf("%q, again at %v", r.LastError(), r.Next())
	}
	r.RecordResult(nil)
	if r.LastError() != "" {
		t.Errorf("after a start: %q", r.LastError())
	}
}

// TestFailoverGracePeriod verifies that the grace period applies once, and only to a replaceable
// server that crashed while the agent was watching it.
func TestFailoverGracePeriod(t *testing.T) {
	now := time.Unix(1000, 0)
	for _, c := range []struct {
		name            string
		up, replaceable bool
		want            time.Duration
	}{
		{"started with its agent", false, true, 0},
		{"crashed, no failover expected", true, false, 0},
		{"crashed, failover expected", true, true, failoverGracePeriod},
	} {
		r := RestartBackoff{up: c.up}
		if r.Due(now, c.replaceable) != (c.want == 0) || !r.Due(now.Add(c.want), c.replaceable) {
			t.Errorf("%s: due at %v, want %v later", c.name, r.Next(), c.want)
		}
	}
}
