package throttle

import (
	"testing"
	"time"
)

// TestBacklog simulates a stream that lags by a minute and waits as long as allowed before each
// write job. The waits must not let its lag grow, however little source time a job covers.
func TestBacklog(t *testing.T) {
	const work = 300 * time.Millisecond
	for _, covers := range []time.Duration{work, time.Second, maxBacklogDelay, 2 * maxBacklogDelay} {
		var b Backlog
		now := time.Unix(1e9, 0)
		for logged, job := now.Add(-time.Minute),
			0; job < 1000 && now.Sub(logged) > minBacklogAge; logged, job = logged.Add(covers), job+1 {
			wait := max(0, b.Until(now, logged).Sub(now))
			if now = now.Add(wait); wait > maxBacklogDelay || now.Sub(logged) > time.Minute+maxBacklogDelay ||
				wait == 0 && covers > work {
				t.Fatalf("jobs covering %v: job %d waits %v and is then %v old", covers, job, wait, now.Sub(logged))
			}
			now = now.Add(work)
		}
	}
}

func TestBacklogDetection(t *testing.T) {
	var b Backlog
	now := time.Unix(1e9, 0)
	for _, step := range []struct {
		what             string
		after, age, want time.Duration
	}{
		{"a stream that keeps up", 0, time.Second, 0},
		{"the source's clock is fast", 0, -time.Minute, 0},
		{"a backlog", 0, time.Minute, maxBacklogDelay},
		{"a backlog that has grown", maxBacklogDelay, 2 * time.Minute, 0},
		{"a new backlog much later", time.Hour, 2 * time.Minute, maxBacklogDelay},
	} {
		now = now.Add(step.after)
		if got := max(0, b.Until(now, now.Add(-step.age)).Sub(now)); got != step.want {
			t.Errorf("%s waits %v, want %v", step.what, got, step.want)
		}
	}
}
