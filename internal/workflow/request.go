package workflow

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// maxRequests limits the API calls that a record remembers.
const maxRequests = 16

// Requested is an operator's event with the API call that has caused it. Both are stored in one
// write, so a repeated call can tell whether the event has been applied.
type Requested struct {
	Event   Event
	Request *workflowv1.Request
}

func (e Requested) apply(m *machine) error {
	if len(m.w.Requests) >= maxRequests {
		// The first request may be the one that created the workflow. Forgetting it would let a
		// repeated call start a second workflow.
		m.w.Requests = slices.Delete(m.w.Requests, 1, 2)
	}
	m.w.Requests = append(m.w.Requests, e.Request)
	return e.Event.apply(m)
}

// FindRequest returns the recorded API call with the given ID, or nil.
func FindRequest(w *workflowv1.Workflow, id string) *workflowv1.Request {
	for _, r := range w.GetRequests() {
		if r.GetId() == id {
			return r
		}
	}
	return nil
}
