package run

import (
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Idle time is measured on the local clock, regardless of the record's timestamps.
func TestIdleTracker(t *testing.T) {
	start := time.Unix(1_700_000_000, 0)
	for _, skew := range []time.Duration{0, 10 * time.Minute, -10 * time.Minute} {
		record := func(id string, written time.Duration) *workflowv1.Workflow {
			return &workflowv1.Workflow{Id: new(id), UpdatedAt: timestamppb.New(start.Add(written + skew))}
		}
		entries := func(ws ...*workflowv1.Workflow) (out []topo.WorkflowEntry) {
			for _, w := range ws {
				out = append(out, topo.WorkflowEntry{Record: w})
			}
			return out
		}
		var s idleTracker
		want := func(w *workflowv1.Workflow, at, idle time.Duration, known bool) {
			t.Helper()
			if d, k := s.idle(w, start.Add(at)); d != idle || k != known {
				t.Errorf("skew %s, %s at %s: idle for %s (known: %t), want %s (%t)",
					skew, w.GetId(), at, d, k, idle, known)
			}
		}
		old := record("old", -time.Hour)
		want(old, 0, 0, false)
		s.observePoll(entries(old), start)
		want(old, time.Second, time.Second, false) // may have been unchanged for an hour
		own, another := record("own", time.Second), record("another", time.Second)
		s.observeCreated(own, start.Add(time.Second))
		want(own, 3*time.Second, 2*time.Second, true)
		want(another, 3*time.Second, 0, true) // did not exist 3s ago
		want(another, time.Minute, 0, false)
		s.observePoll(entries(old, own, another), start.Add(2*time.Second))
		want(old, time.Minute, time.Minute, false)
		want(own, time.Minute, time.Minute-time.Second, true)
		want(another, time.Minute, time.Minute-2*time.Second, true)
		again := record("another", 30*time.Second)
		want(again, 3*time.Second, 0, true)
		s.observePoll(entries(again), start.Add(time.Minute)) // after a long gap between polls
		want(again, 2*time.Minute, time.Minute, false)
	}
}
