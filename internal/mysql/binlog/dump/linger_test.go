package dump

import (
	"testing"
	"time"
)

func TestLinger(t *testing.T) {
	const ms = time.Millisecond
	l := linger{period: 20 * ms}
	now := time.Unix(1, 0)
	for _, step := range []struct {
		name        string
		after, want time.Duration
		bytes       int
	}{
		{name: "first read", bytes: 500},
		{name: "next commit", after: ms, bytes: 500, want: 19 * ms},
		{name: "commits of the pause", after: 2 * ms, bytes: 9000, want: 18 * ms},
		{name: "full socket", after: ms, bytes: backlogBytes},
		{name: "rest of the backlog", after: ms, bytes: 500},
		{name: "end of the period", after: 20 * ms, bytes: 500},
		{name: "start of the next period", after: ms, bytes: 500},
		{name: "commit on an idle server", after: time.Second, bytes: 500},
		{name: "backlog is forgotten", after: ms, bytes: 500, want: 19 * ms},
	} {
		now = now.Add(step.after)
		l.bytes += step.bytes
		if got := l.pause(now); got != step.want {
			t.Fatalf("%s: got a pause of %v, want %v", step.name, got, step.want)
		}
		now = now.Add(step.want)
	}
}
