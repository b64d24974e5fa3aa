package health

import (
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// AcknowledgedWrites remembers when a primary's heartbeats committed. Control nodes use it to tell
// when a recovery is done and how long writes were interrupted. The zero value is ready for
// concurrent use.
type AcknowledgedWrites struct {
	mu          sync.Mutex
	term        uint64
	first, last time.Time
}

// Record notes a heartbeat that committed at now, and reports whether it is the first of its term.
func (w *AcknowledgedWrites) Record(term uint64, now time.Time) (first bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	first = term != w.term
	if first {
		w.term = term
		w.first = now
	}
	w.last = now
	return first
}

// Report returns the status field, with ages as of now.
func (w *AcknowledgedWrites) Report(now time.Time) *tabletv1.AcknowledgedWrites {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.term == 0 {
		return &tabletv1.AcknowledgedWrites{}
	}
	return &tabletv1.AcknowledgedWrites{
		Term: new(w.term), FirstAgo: durationpb.New(now.Sub(w.first)), LastAgo: durationpb.New(now.Sub(w.last)),
	}
}
