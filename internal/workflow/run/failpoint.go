package run

import (
	"errors"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// At is the position of a failpoint relative to a step or a journal write.
type At string

// Failpoint positions.
const (
	BeforeWrite At = "before write"
	AfterWrite  At = "after write"
	BeforeDo    At = "before"
	AfterDo     At = "after"
	// Inside is a point that a step declares with Work.Point.
	Inside At = "inside"
)

// Point is a location at which a test can crash a node. Every step gets its points automatically.
type Point struct {
	// Workflow is an ID. Kind and Operation are the names of its kind and of its current operation.
	Workflow, Kind, Operation string
	At                        At
	// Step is the name of the running step, if any.
	Step     string
	Rollback bool
	// Name is the type of the event being written, or the name passed to Work.Point.
	Name string
}

// Failpoint is called at each Point. Returning an error simulates a crash: the node runs and writes
// nothing more, and its locks are released as if their leases had expired. It must be safe for
// concurrent use.
type Failpoint func(Point) error

// ErrCrashed is returned after a Failpoint has fired.
var ErrCrashed = errors.New("simulated crash at a failpoint")

// failpointState wraps the Failpoint for one driver. Once it has fired, every later point fails
// too, even if the step ignores the error.
type failpointState struct {
	fn     Failpoint
	record *workflowv1.Workflow // as the driver has found it
	mu     sync.Mutex
	dead   bool
}

func (s *failpointState) hit(p Point) error {
	if s.fn == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p.Workflow = s.record.GetId()
	p.Kind = s.record.GetKind()
	p.Operation = s.record.GetOperation().GetName()
	if !s.dead && s.fn(p) != nil {
		s.dead = true
	}
	if s.dead {
		return ErrCrashed
	}
	return nil
}
