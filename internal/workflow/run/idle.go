package run

import (
	"sync"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// idleTracker measures on the local clock how long each open workflow has been unchanged, because
// the writer's clock may be skewed. The zero value is ready to use. It is safe for concurrent use.
type idleTracker struct {
	mu sync.Mutex
	// lastPoll is when the last poll started, or zero before the first.
	lastPoll time.Time
	// writes covers the workflows of the last poll and those created locally since, by ID.
	writes map[string]observedWrite
}

// observedWrite is the latest known write of a record.
type observedWrite struct {
	// written is the record's own timestamp, which identifies the write.
	written time.Time
	// firstSeen is when this node first saw the write. known is true if the write was recent at
	// that time.
	firstSeen time.Time
	known     bool
}

// observePoll records the open workflows found by a poll that started at now, and drops all others.
func (s *idleTracker) observePoll(open []topo.WorkflowEntry, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	writes := make(map[string]observedWrite, len(open))
	for _, e := range open {
		id, written := e.Record.GetId(), e.Record.GetUpdatedAt().AsTime()
		prev, ok := s.writes[id]
		// A write that is first seen after a gap in the polls may be much older than it appears.
		if !ok || !prev.written.Equal(written) {
			prev = observedWrite{written: written, firstSeen: now, known: s.polledRecently(now)}
		}
		writes[id] = prev
	}
	s.writes, s.lastPoll = writes, now
}

// observeCreated records a workflow that this node created at now.
func (s *idleTracker) observeCreated(w *workflowv1.Workflow, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.writes == nil {
		s.writes = map[string]observedWrite{}
	}
	s.writes[w.GetId()] = observedWrite{written: w.GetUpdatedAt().AsTime(), firstSeen: now, known: true}
}

// idle returns a lower bound on how long w has been unchanged. known reports whether the bound is
// close to the true value. w must have been read after the last poll.
func (s *idleTracker) idle(w *workflowv1.Workflow, now time.Time) (d time.Duration, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if prev, ok := s.writes[w.GetId()]; ok && prev.written.Equal(w.GetUpdatedAt().AsTime()) {
		return now.Sub(prev.firstSeen), prev.known
	}
	return 0, s.polledRecently(now)
}

// polledRecently reports whether the last poll is so recent that any write it missed must be recent
// too.
func (s *idleTracker) polledRecently(now time.Time) bool {
	return !s.lastPoll.IsZero() && now.Sub(s.lastPoll) < workflow.ClockSlack
}
