// Package order says at which point of a workflow a control node of a test is to die (command mortal). An order is a file, which all nodes look
// at and the first to come to its point removes.
//
// It kills nobody.
package order

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Order is a point.
type Order struct {
	// Workflow is a part of the workflow's id, such as the first word of its kind.
	Workflow string
	Step     string
	At       run.At
	// Victim is the pid of another process that is to die there in the node's place; 0 for none.
	Victim int
}

// Give writes an order. It replaces one that was not taken.
func (o Order) Give(file string) error {
	b, err := json.Marshal(o)
	if err == nil {
		err = os.WriteFile(file+".new", b, 0o600)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	if err != nil {
		return fmt.Errorf("give an order: %w", err)
	}
	return nil
}

// Take says whether a point is that of the order, and nobody else has taken it.
func Take(file string, p run.Point) (o Order, due bool) {
	b, err := os.ReadFile(file)
	if err != nil {
		return o, false // there is no order
	}
	if err := json.Unmarshal(b, &o); err != nil {
		return o, false
	}
	return o, strings.Contains(p.Workflow, o.Workflow) && p.Step == o.Step && p.At == o.At && !p.Back && os.Remove(file) == nil
}
