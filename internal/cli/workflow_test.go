package cli

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// fakeWorkflows returns its records one after another.
type fakeWorkflows struct {
	controlv1connect.UnimplementedWorkflowServiceHandler
	records []*workflowv1.Workflow
}

func (f *fakeWorkflows) next() (*workflowv1.Workflow, error) {
	w := f.records[0]
	if w == nil {
		f.records = f.records[1:]
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("gone for a moment"))
	}
	if len(f.records) > 1 {
		f.records = f.records[1:]
	}
	return w, nil
}

func (f *fakeWorkflows) GetWorkflow(
	context.Context, *connect.Request[controlv1.GetWorkflowRequest],
) (*connect.Response[controlv1.GetWorkflowResponse], error) {
	w, err := f.next()
	return connect.NewResponse(&controlv1.GetWorkflowResponse{Workflow: w}), err
}

func (f *fakeWorkflows) CancelWorkflow(
	context.Context, *connect.Request[controlv1.CancelWorkflowRequest],
) (*connect.Response[controlv1.CancelWorkflowResponse], error) {
	w, err := f.next()
	return connect.NewResponse(&controlv1.CancelWorkflowResponse{Workflow: w}), err
}

func (f *fakeWorkflows) ListWorkflows(
	context.Context, *connect.Request[controlv1.ListWorkflowsRequest],
) (*connect.Response[controlv1.ListWorkflowsResponse], error) {
	return connect.NewResponse(&controlv1.ListWorkflowsResponse{Workflows: f.records}), nil
}

func sampleWorkflow(state workflowv1.State, step workflowv1.StepState) *workflowv1.Workflow {
	at := timestamppb.New(time.Date(2026, 11, 21, 15, 0, 0, 0, time.UTC))
	return &workflowv1.Workflow{
		Id: new("shop.move"), Kind: new("restore"), State: state.Enum(), CreatedAt: at, UpdatedAt: at,
		CreatedBy: new("ann"),
		Owner:     &workflowv1.Owner{Name: new("n1"), Token: proto.Int64(7)},
		Operation: &workflowv1.Operation{
			Name: new("create"), Number: proto.Uint32(1), Steps: []*workflowv1.Step{{
				Name: new("copy"), Changes: new("tables on the targets"), State: step.Enum(),
				Attempts: proto.Uint32(1), Took: durationpb.New(1500 * time.Millisecond),
				Parts: []*workflowv1.Part{
					{
						Target: new("zone1-101"), Detail: new("create t"),
						Took: durationpb.New(time.Second),
					},
				},
			}},
		},
		Evidence: &workflowv1.Evidence{
			Problem: new("dead_primary"), Scope: new("shop/-80"), Decision: new("replaced"),
			Unknown: []string{"zone1-103: never reported"},
			Observations: []*workflowv1.Observation{
				{
					Fact: new("receiver"), Value: new("stopped"),
					Source: new("zone1-102"), At: at,
				},
			},
			Alternatives: []*workflowv1.Alternative{
				{What: new("waiting"), WhyNot: new("both replicas agree")},
			},
		},
	}
}

func TestWorkflowCommands(t *testing.T) {
	running := sampleWorkflow(workflowv1.State_STATE_RUNNING, workflowv1.StepState_STEP_STATE_BEGUN)
	done := sampleWorkflow(workflowv1.State_STATE_DONE, workflowv1.StepState_STEP_STATE_DONE)
	waiting := sampleWorkflow(workflowv1.State_STATE_WAITING, workflowv1.StepState_STEP_STATE_BEGUN)
	waiting.WaitingFor = new("the disk is full. Fix that, then resume")
	cancelled := sampleWorkflow(workflowv1.State_STATE_CANCELLED, workflowv1.StepState_STEP_STATE_PENDING)
	cancelled.Operation.Rollback = new(true)
	undoing := proto.CloneOf(running)
	undoing.Operation.Cancels = new(true)
	tests := []struct {
		args    string
		records []*workflowv1.Workflow
		code    int
		out     []string // each must be in the output
		err     string
	}{
		{"list", []*workflowv1.Workflow{running, waiting}, 0,
			[]string{"WORKFLOW", "shop.move  restore  running", "waiting for an operator", "the disk is full"}, ""},
		{"show shop.move", []*workflowv1.Workflow{done}, 0, []string{
			"state       done", "created     2026-11-21", "by ann",
			"copy         done   1         1.5s  tables on the targets", "  zone1-101  -      -         1s    create t",
			"shop/-80: replaced (dead_primary)", "receiver  zone1-102  15:00:00.000  stopped",
			"unknown: zone1-103: never reported", "rejected alternative: waiting: both replicas agree",
		}, ""},
		// Each verb first reads a record to learn the kind.
		{"show shop.move --wait --verbose", []*workflowv1.Workflow{running, running, nil, running, done}, 0,
			[]string{"state       done"},
			"shop.move: copy (step 1 of 1): tables on the targets\nshop.move: unknown; pelorus: gone for a moment\n"},
		{"show shop.move --json", []*workflowv1.Workflow{done}, 0,
			[]string{`"state": "STATE_DONE"`, `"created_by": "ann"`}, ""},
		{"cancel shop.move", []*workflowv1.Workflow{running, undoing, cancelled}, 0, []string{"is rolling back"}, ""},
		{"cancel shop.move", []*workflowv1.Workflow{cancelled}, 0, []string{"workflow shop.move is cancelled"}, ""},
		{"cancel shop.move --wait", []*workflowv1.Workflow{running, undoing, cancelled}, 0,
			[]string{"state       cancelled"}, ""},
		{"cancel shop.move --wait", []*workflowv1.Workflow{running, running, waiting}, exitRefused,
			[]string{"the disk is full"},
			"pelorus: workflow shop.move is waiting for an operator: the disk is full. Fix that, " +
				"then resume\n"},
		{"show", nil, exitUsage, nil,
			"pelorus: pelorus workflow show requires KEYSPACE.NAME; see `pelorus workflow show --help`\n"},
	}
	for _, tt := range tests {
		mux := http.NewServeMux()
		mux.Handle(controlv1connect.NewWorkflowServiceHandler(&fakeWorkflows{records: tt.records}))
		srv := httptest.NewServer(mux)
		code, out, errOut := runAgainst(t.Context(), t, strings.TrimPrefix(srv.URL, "http://"),
			append([]string{"workflow"}, strings.Fields(tt.args)...)...)
		srv.Close()
		if code != tt.code || errOut != tt.err {
			t.Errorf("%s: exit code %d, want %d; error output:\n%s", tt.args, code, tt.code, errOut)
		}
		for _, want := range tt.out {
			if !strings.Contains(out, want) {
				t.Errorf("%s: %q is not in\n%s", tt.args, want, out)
			}
		}
	}
}
