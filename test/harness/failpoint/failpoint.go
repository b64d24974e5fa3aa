// Package failpoint specifies the workflow point at which a test's control node crashes. A trigger
// is stored in a file that all nodes read. The first node to reach the point removes the file.
//
// The command in the control subdirectory performs the actual kill.
package failpoint

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Trigger identifies a point before or after a workflow step.
type Trigger struct {
	// Workflow is a substring of the workflow ID, such as the first word of its kind.
	Workflow string
	Step     string
	At       run.At
	// Name, if set, selects one of the points inside the step.
	Name string
	// Victim is the PID of a process to kill instead of the control node, or 0.
	Victim int
}

// Arm writes the trigger to file, replacing any trigger that has not fired.
func (t Trigger) Arm(file string) error {
	b, err := json.Marshal(t)
	if err == nil {
		err = os.WriteFile(file+".new", b, 0o600)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	if err != nil {
		return fmt.Errorf("arm failpoint: %w", err)
	}
	return nil
}

// Consume removes the trigger in file if it matches p. It reports whether this call removed it.
func Consume(file string, p run.Point) (t Trigger, fired bool) {
	b, err := os.ReadFile(file)
	if err != nil {
		return t, false // no trigger is armed
	}
	if err := json.Unmarshal(b, &t); err != nil {
		return t, false
	}
	return t, strings.Contains(p.Workflow, t.Workflow) && p.Step == t.Step && p.At == t.At && !p.Rollback &&
		(t.Name == "" || t.Name == p.Name) && os.Remove(file) == nil
}
