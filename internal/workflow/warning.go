package workflow

import "github.com/pelorusdb/pelorus/internal/api/workflowv1"

// WarningTarget is the target of a step's part whose detail is a warning for the operator.
const WarningTarget = "warning"

// Warnings returns the warnings of a workflow's latest operation, in the order of its steps.
func Warnings(w *workflowv1.Workflow) (warnings []string) {
	for _, s := range w.GetOperation().GetSteps() {
		for _, p := range s.GetParts() {
			if p.GetTarget() == WarningTarget {
				warnings = append(warnings, p.GetDetail())
			}
		}
	}
	return warnings
}
