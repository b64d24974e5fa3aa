package repl

import (
	"testing"
	"time"
)

// TestIdleBackoff verifies that the reconnect delay grows while the receiver makes no progress.
func TestIdleBackoff(t *testing.T) {
	var p idleBackoff
	now := time.Now()
	for _, step := range []struct {
		received string
		pause    time.Duration
	}{
		{"0-1-1", minIdleBackoff}, {"0-1-1", 2 * minIdleBackoff}, {"0-1-1", 4 * minIdleBackoff},
		{"0-1-2", minIdleBackoff}, {"0-1-2", 2 * minIdleBackoff},
	} {
		p.record(step.received, now)
		if p.next.Sub(now) != step.pause {
			t.Errorf("with %s: again after %v, want %v", step.received, p.next.Sub(now), step.pause)
		}
	}
	for range 20 {
		p.record("0-1-2", now)
	}
	if p.next.Sub(now) != maxIdleBackoff {
		t.Errorf("final delay is %v, want %v", p.next.Sub(now), maxIdleBackoff)
	}
}
