package directwrites

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

// A frequent event must not hide short-lived clients that write its table.
func TestEventHasOneThreadPerRun(t *testing.T) {
	start := time.Unix(1000, 0)
	s := &server{guesses: map[guessKey]string{}, runs: map[string]eventRun{}}
	for _, c := range []struct {
		startedAt time.Time
		thread    uint32
		isEvent   bool
	}{
		{start, 7, true},
		{start, 8, false},
		{start, 7, true},
		{start.Add(time.Second), 9, true},
		{start.Add(time.Second), 10, false},
	} {
		s.events = []scheduledEvent{{"shop", "tick", c.startedAt, "INSERT INTO audit VALUES (1)"}}
		w, _ := s.attribute(tailer.Origin{Thread: c.thread}, c.startedAt, changes{tables: []string{"shop.audit"}})
		if w.isEvent != c.isEvent {
			t.Errorf("the write of thread %d is attributed to %s", c.thread, w.client)
		}
	}
}
