package hooks

import (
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

// Event is what hooks are told: one JSON document. What is not known is left out.
type Event struct {
	// ID is the same for all attempts to deliver an event, and for all hooks.
	ID     string    `json:"id"`
	Moment Moment    `json:"moment"`
	At     time.Time `json:"at"`
	// Node is the control node that tells it.
	Node     string `json:"node"`
	Keyspace string `json:"keyspace"`
	Shard    string `json:"shard"`
	// Term is the shard's at that time.
	Term uint64 `json:"term,omitempty"`
	// Tablet is whom it is about; empty if it is the shard.
	Tablet string `json:"tablet,omitempty"`
	// Finding is the code in docs/findings.md, Says what it means, Verdict and Why what is thought of it. Empty if a person asked.
	Finding string `json:"finding,omitempty"`
	Says    string `json:"says,omitempty"`
	Verdict string `json:"verdict,omitempty"`
	Why     string `json:"why,omitempty"`
	// Cure is the recovery, the workflow's kind. Will says of a detected finding whether it is begun now.
	Cure string `json:"cure,omitempty"`
	Will *bool  `json:"will,omitempty"`
	// Workflow is the id, as in `pelorus recovery show`; State and Error how it ended.
	Workflow string `json:"workflow,omitempty"`
	Title    string `json:"title,omitempty"`
	State    string `json:"state,omitempty"`
	Error    string `json:"error,omitempty"`
	By       string `json:"by,omitempty"`
	// Seconds is how long the recovery took.
	Seconds float64 `json:"seconds,omitempty"`
	// Evidence has the names of workflow.v1.Evidence.
	Evidence json.RawMessage `json:"evidence,omitempty"`
}

// requested is the event of a recovery that is about to be begun; false if the workflow is none.
func requested(req run.Request) (Event, bool) {
	spec, ok := req.Spec.(*orchv1.RecoverySpec)
	if !ok {
		return Event{}, false
	}
	e := about(spec, req.Evidence)
	e.Moment, e.Workflow, e.Cure, e.Title, e.By = Before, req.ID, req.Kind, req.Title, req.By
	return e, true
}

// ended is the event of a recovery that has come to rest; false if the workflow is none, or if there is nothing to tell.
func ended(w *workflowv1.Workflow) (Event, bool) {
	spec, ok := specOf(w.GetSpec())
	if !ok {
		return Event{}, false
	}
	e := about(spec, w.GetEvidence())
	switch w.GetState() {
	case workflowv1.State_STATE_DONE:
		e.Moment = After
	case workflowv1.State_STATE_FAILED, workflowv1.State_STATE_CANCELLED, workflowv1.State_STATE_WAITING:
		e.Moment = Failed
	default:
		return Event{}, false
	}
	e.Workflow, e.Cure, e.Title, e.By = w.GetId(), w.GetKind(), w.GetTitle(), w.GetCreatedBy()
	e.State, e.Error = workflow.StateWord(w.GetState()), w.GetOperation().GetError()
	if why, unopened := workflow.Facts(w.GetFacts()).Text(recovery.Unopened); unopened && e.Error == "" {
		e.Error = why
	}
	if w.GetWaitingFor() != "" {
		e.Error = w.GetWaitingFor()
	}
	e.Seconds = w.GetUpdatedAt().AsTime().Sub(w.GetCreatedAt().AsTime()).Seconds()
	return e, true
}

// specOf is what a workflow's spec says if it is that of a recovery.
func specOf(packed *anypb.Any) (*orchv1.RecoverySpec, bool) {
	spec := new(orchv1.RecoverySpec)
	if packed == nil || packed.UnmarshalTo(spec) != nil {
		return nil, false
	}
	return spec, true
}

func about(spec *orchv1.RecoverySpec, evidence *workflowv1.Evidence) Event {
	return Event{
		Keyspace: spec.GetKeyspace(), Shard: spec.GetShard(), Term: spec.GetTerm(), Tablet: spec.GetTablet(), Finding: spec.GetCause(),
		Why: evidence.GetDecision(), Evidence: Evidence(evidence),
	}
}

// Evidence is the JSON of what a recovery is decided by; nil of nil.
func Evidence(e *workflowv1.Evidence) json.RawMessage {
	if e == nil || proto.Size(e) == 0 {
		return nil
	}
	b, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(e)
	if err != nil {
		return nil // text that is no UTF-8: the rest of the event is told without it
	}
	return b
}

// maxVariable bounds a variable of a program's environment: what is longer is in the document on its standard input.
const maxVariable = 1024

// environment is the event for programs that read no JSON. Each variable stands there, an unknown one with an empty value.
func (e Event) environment() []string {
	var out []string
	for _, v := range []struct{ name, value string }{
		{"ID", e.ID}, {"MOMENT", string(e.Moment)}, {"NODE", e.Node}, {"KEYSPACE", e.Keyspace}, {"SHARD", e.Shard}, {"TABLET", e.Tablet},
		{"TERM", fmt.Sprint(e.Term)}, {"FINDING", e.Finding}, {"VERDICT", e.Verdict}, {"WHY", e.Why}, {"CURE", e.Cure}, {"WORKFLOW", e.Workflow},
		{"STATE", e.State}, {"ERROR", e.Error}, {"BY", e.By},
	} {
		value := strings.ToValidUTF8(strings.ReplaceAll(v.value, "\x00", ""), "")
		if len(value) > maxVariable {
			value = strings.ToValidUTF8(value[:maxVariable], "")
		}
		out = append(out, "PELORUS_"+v.name+"="+value)
	}
	return out
}
