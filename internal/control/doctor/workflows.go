package doctor

import (
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// CheckWorkflows adds a finding for each workflow that has failed, is stalled or cannot be checked.
// listErr is the error from reading the list.
func (f *Findings) CheckWorkflows(list []*workflowv1.Workflow, listErr error) {
	if listErr != nil {
		f.Add(Warning, "workflow_unknown", "cluster", "cannot read the workflows: "+listErr.Error(), "check etcd")
	}
	for _, w := range list {
		c := w.GetCondition()
		severity := Warning
		if c == nil || c.GetState() == workflow.Paused {
			continue
		}
		if c.GetCritical() {
			severity = Failure
		}
		f.Add(severity, "workflow_"+c.GetState(), w.GetId(), c.GetCause(), c.GetHint())
	}
}
