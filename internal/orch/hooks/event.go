package hooks

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Event is the JSON document that hooks receive. Unknown fields are omitted.
type Event struct {
	// ID is the same for all attempts to deliver an event, and for all hooks.
	ID     string    `json:"id"`
	Moment Moment    `json:"moment"`
	At     time.Time `json:"at"`
	// Node is the control node that sends the event.
	Node     string `json:"node"`
	Keyspace string `json:"keyspace"`
	Shard    string `json:"shard"`
	// Term is the shard's term at the time of the event.
	Term uint64 `json:"term,omitempty"`
	// Tablet is the affected tablet. It is empty if the event concerns the whole shard.
	Tablet string `json:"tablet,omitempty"`
	// Finding is a code from docs/reference/findings.md. Description explains it, and Status and
	// Reason give the result of the analysis. They are empty if an operator requested the recovery.
	Finding     string `json:"finding,omitempty"`
	Description string `json:"description,omitempty"`
	Status      string `json:"status,omitempty"`
	Reason      string `json:"reason,omitempty"`
	// Action is the recovery action, which is also the workflow kind. For a Detected event, WillRun
	// is true if the recovery starts now.
	Action  string `json:"action,omitempty"`
	WillRun *bool  `json:"will_run,omitempty"`
	// Workflow is the ID accepted by `pelorus orchestrator recovery show`. State and Error describe
	// the outcome.
	Workflow string `json:"workflow,omitempty"`
	Title    string `json:"title,omitempty"`
	State    string `json:"state,omitempty"`
	Error    string `json:"error,omitempty"`
	By       string `json:"by,omitempty"`
	// Seconds is how long the recovery took.
	Seconds float64 `json:"seconds,omitempty"`
	// OutageSeconds is how long the shard acknowledged no write. It is set only for a recovery that
	// has restored writes.
	OutageSeconds *float64 `json:"outage_seconds,omitempty"`
	// Evidence uses the field names of workflow.v1.Evidence.
	Evidence json.RawMessage `json:"evidence,omitempty"`
}

// beforeEvent returns the event for a recovery that is about to start. It returns false if the
// workflow is not a recovery.
func beforeEvent(req run.Request) (Event, bool) {
	spec, ok := req.Spec.(*orchv1.RecoverySpec)
	if !ok {
		return Event{}, false
	}
	e := newEvent(spec, req.Evidence)
	e.Moment, e.Workflow, e.Action, e.Title, e.By = Before, req.ID, req.Kind, req.Title, req.By
	return e, true
}

// OutcomeEvent returns the event for a recovery that has finished or needs an operator. It returns
// false for other states and other workflows.
func OutcomeEvent(w *workflowv1.Workflow) (Event, bool) {
	spec, ok := specOf(w.GetSpec())
	if !ok {
		return Event{}, false
	}
	e := newEvent(spec, w.GetEvidence())
	result := recovery.ResultOf(w)
	switch result.State {
	case workflowv1.State_STATE_DONE:
		e.Moment = After
	case workflowv1.State_STATE_FAILED, workflowv1.State_STATE_CANCELLED, workflowv1.State_STATE_WAITING:
		e.Moment = Failed
	default:
		return Event{}, false
	}
	e.Workflow, e.Action, e.Title, e.By = w.GetId(), w.GetKind(), w.GetTitle(), w.GetCreatedBy()
	e.State = workflow.StateName(result.State)
	e.Error = cmp.Or(w.GetWaitingFor(), w.GetOperation().GetError(), result.Reason)
	ended := result.EndedAt
	if ended.IsZero() { // it waits for an operator
		ended = w.GetUpdatedAt().AsTime()
	}
	e.Seconds = ended.Sub(w.GetCreatedAt().AsTime()).Seconds()
	if result.Outage != nil {
		e.OutageSeconds = new(result.Outage.Seconds())
	}
	return e, true
}

// specOf decodes a workflow spec. It returns false if the spec is not a RecoverySpec.
func specOf(packed *anypb.Any) (*orchv1.RecoverySpec, bool) {
	spec := new(orchv1.RecoverySpec)
	if packed == nil || packed.UnmarshalTo(spec) != nil {
		return nil, false
	}
	return spec, true
}

func newEvent(spec *orchv1.RecoverySpec, evidence *workflowv1.Evidence) Event {
	return Event{
		Keyspace: spec.GetKeyspace(), Shard: spec.GetShard(), Term: spec.GetTerm(), Tablet: spec.GetTablet(),
		Finding: spec.GetCause(),
		Reason:  evidence.GetDecision(), Evidence: Evidence(evidence),
	}
}

// Evidence encodes the evidence for a recovery as JSON. It returns nil if e is nil or empty.
func Evidence(e *workflowv1.Evidence) json.RawMessage {
	if e == nil || proto.Size(e) == 0 {
		return nil
	}
	b, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(e)
	if err != nil {
		return nil // invalid UTF-8; send the event without evidence
	}
	return b
}

// maxEnvValueBytes limits the value of an environment variable. The JSON on standard input has the
// full value.
const maxEnvValueBytes = 1024

// environment returns the event as environment variables, for commands that do not parse JSON.
// Every variable is set, and unknown values are empty.
func (e Event) environment() []string {
	outage := ""
	if e.OutageSeconds != nil {
		outage = fmt.Sprintf("%.3f", *e.OutageSeconds)
	}
	var out []string
	for _, v := range []struct{ name, value string }{
		{"ID", e.ID}, {"MOMENT", string(e.Moment)}, {"NODE", e.Node}, {"KEYSPACE", e.Keyspace}, {"SHARD", e.Shard},
		{"TABLET", e.Tablet},
		{"TERM", fmt.Sprint(e.Term)}, {"FINDING", e.Finding}, {"STATUS", e.Status}, {"REASON", e.Reason},
		{"ACTION", e.Action}, {"WORKFLOW", e.Workflow},
		{"STATE", e.State}, {"ERROR", e.Error}, {"BY", e.By}, {"OUTAGE_SECONDS", outage},
	} {
		value := strings.ToValidUTF8(strings.ReplaceAll(v.value, "\x00", ""), "")
		if len(value) > maxEnvValueBytes {
			value = strings.ToValidUTF8(value[:maxEnvValueBytes], "")
		}
		out = append(out, "PELORUS_"+v.name+"="+value)
	}
	return out
}
