package pace

import (
	"testing"
	"time"
)

// TestBacklog: a stream that is a minute behind waits as long as it may before each load. However few of the source's seconds a load has, it does not fall behind by that.
func TestBacklog(t *testing.T) {
	const work = 300 * time.Millisecond
	for _, covers := range []time.Duration{work, time.Second, slack, 2 * slack} {
		var b Backlog
		now := time.Unix(1e9, 0)
		for logged, load := now.Add(-time.Minute), 0; load < 1000 && now.Sub(logged) > late; logged, load = logged.Add(covers), load+1 {
			wait := max(0, b.Until(now, logged).Sub(now))
			if now = now.Add(wait); wait > slack || now.Sub(logged) > time.Minute+slack || wait == 0 && covers > work {
				t.Fatalf("loads of %v: number %d waits %v, and is %v old then", covers, load, wait, now.Sub(logged))
			}
			now = now.Add(work)
		}
	}
}

func TestBacklogBegins(t *testing.T) {
	var b Backlog
	now := time.Unix(1e9, 0)
	for _, step := range []struct {
		what             string
		after, age, want time.Duration
	}{
		{"a stream that keeps up", 0, time.Second, 0},
		{"the source's clock is fast", 0, -time.Minute, 0},
		{"a backlog", 0, time.Minute, slack},
		{"it has grown", slack, 2 * time.Minute, 0},
		{"another one, much later", time.Hour, 2 * time.Minute, slack},
	} {
		now = now.Add(step.after)
		if got := max(0, b.Until(now, now.Add(-step.age)).Sub(now)); got != step.want {
			t.Errorf("%s waits %v, want %v", step.what, got, step.want)
		}
	}
}
