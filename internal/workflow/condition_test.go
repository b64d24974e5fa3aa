package workflow_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func TestStepCondition(t *testing.T) {
	pending := func(s workflow.Step) *workflowv1.Workflow {
		s.Name, s.Changes = "a", "something"
		return created(t, workflow.Operation{Name: "run", Steps: []workflow.Step{s}})
	}
	running := func(s workflow.Step) *workflowv1.Workflow { return apply(t, pending(s), take(1)) }
	fail := func(w *workflowv1.Workflow) *workflowv1.Workflow { return apply(t, w, outcome(w, "no server")) }
	plain := running(workflow.Step{Tries: 9})
	retrying := apply(t, fail(plain), workflow.Resume{}, workflow.Begin{Token: 1})
	checkpointed := proto.CloneOf(retrying)
	checkpointed.UpdatedAt = timestamppb.New(retrying.GetUpdatedAt().AsTime().Add(time.Minute))
	for _, tt := range []struct {
		name     string
		w        *workflowv1.Workflow
		attended bool
		after    time.Duration
		want     string
		critical bool
	}{
		{"long step", plain, true, time.Hour, "", false},
		{"takeover", plain, false, time.Second, "", false},
		{"abandoned", plain, false, time.Hour, workflow.Stalled, true},
		{"never started", pending(workflow.Step{}), true, time.Minute, workflow.Stalled, false},
		{"first failure", fail(plain), true, 0, "", false},
		{"slow retry", retrying, true, time.Minute, workflow.Stalled, false},
		{"retry makes progress", checkpointed, true, time.Second, "", false},
		{"paused", apply(t, fail(plain), workflow.Pause{}), false, time.Hour, "", false},
		{"blocks writes", running(workflow.Step{Urgent: true}), true, time.Minute, workflow.Stalled, true},
		{"needs operator", fail(running(workflow.Step{WaitOnFailure: true})), false, 0, workflow.Failed, true},
	} {
		c := workflow.StepCondition(tt.w, tt.attended, tt.w.GetUpdatedAt().AsTime().Add(tt.after))
		if c.GetState() != tt.want || c.GetCritical() != tt.critical {
			t.Errorf("%s: got %v, want %q, critical %v", tt.name, c, tt.want, tt.critical)
		}
	}
}

func TestInterruptionLeavesTheStatus(t *testing.T) {
	steps := []workflow.Step{{Name: "a", Changes: "something", Tries: 9}}
	w := apply(t, created(t, workflow.Operation{Name: "run", Steps: steps}), take(1), take(2))
	takeover := w.GetOwner().GetSince().AsTime()
	if workflow.CurrentRetryReason(w, takeover) == "" {
		t.Error("a new interruption is not reported")
	}
	later := takeover.Add(time.Minute)
	if got := workflow.CurrentRetryReason(w, later); got != "" {
		t.Errorf("a minute after the takeover: got %q", got)
	}
	if got := workflow.CurrentRetryReason(apply(t, w, outcome(w, "no server")), later); got != "no server" {
		t.Errorf("after a failure: got %q", got)
	}
}
