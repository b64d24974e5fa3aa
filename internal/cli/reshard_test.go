package cli

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// fakeReshards responds to every operation with the same workflow record.
type fakeReshards struct {
	controlv1connect.UnimplementedReshardServiceHandler
	record *workflowv1.Workflow
	// states are the workflow states returned by successive polls. verified counts the
	// VerifyReshard calls.
	states   []workflowv1.State
	verified int
}

func (f *fakeReshards) GetReshard(
	context.Context, *connect.Request[controlv1.GetReshardRequest],
) (*connect.Response[controlv1.GetReshardResponse], error) {
	now := sampleWorkflow(f.states[0], workflowv1.StepState_STEP_STATE_DONE)
	f.states = f.states[1:]
	return connect.NewResponse(&controlv1.GetReshardResponse{Workflow: now}), nil
}

func (f *fakeReshards) PauseReshard(
	context.Context, *connect.Request[controlv1.PauseReshardRequest],
) (*connect.Response[controlv1.PauseReshardResponse], error) {
	return connect.NewResponse(&controlv1.PauseReshardResponse{Workflow: f.record}), nil
}

func (f *fakeReshards) ResumeReshard(
	context.Context, *connect.Request[controlv1.ResumeReshardRequest],
) (*connect.Response[controlv1.ResumeReshardResponse], error) {
	return connect.NewResponse(&controlv1.ResumeReshardResponse{Workflow: f.record}), nil
}

func (f *fakeReshards) VerifyReshard(
	context.Context, *connect.Request[controlv1.VerifyReshardRequest],
) (*connect.Response[controlv1.VerifyReshardResponse], error) {
	f.verified++
	return connect.NewResponse(&controlv1.VerifyReshardResponse{Workflow: f.record}), nil
}

// TestWaitExitCodes checks that with --wait the exit code reflects whether the operation succeeded.
func TestWaitExitCodes(t *testing.T) {
	running := sampleWorkflow(workflowv1.State_STATE_RUNNING, workflowv1.StepState_STEP_STATE_BEGUN)
	paused := sampleWorkflow(workflowv1.State_STATE_PAUSED, workflowv1.StepState_STEP_STATE_BEGUN)
	undoing := sampleWorkflow(workflowv1.State_STATE_PAUSED, workflowv1.StepState_STEP_STATE_UNDOING)
	undoing.Operation.Rollback = new(true)
	idle := sampleWorkflow(workflowv1.State_STATE_IDLE, workflowv1.StepState_STEP_STATE_DONE)
	differs := sampleWorkflow(workflowv1.State_STATE_IDLE, workflowv1.StepState_STEP_STATE_PENDING)
	differs.Operation.Rollback, differs.Operation.Error = new(true), new("7 of 9 rows differ")
	for _, tt := range []struct {
		verb string
		then *workflowv1.Workflow
		code int
	}{
		{"pause", paused, 0}, {"pause", undoing, 0}, {"pause", idle, 0}, {"pause", differs, exitFailed},
		{"resume", idle, 0}, {"resume", differs, exitFailed}, {"resume", paused, exitRefused},
		{"verify", idle, 0}, {"verify", differs, exitFailed}, {"verify", paused, exitRefused},
	} {
		mux := http.NewServeMux()
		mux.Handle(controlv1connect.NewReshardServiceHandler(&fakeReshards{record: running}))
		mux.Handle(controlv1connect.NewWorkflowServiceHandler(&fakeWorkflows{records: []*workflowv1.Workflow{tt.then}}))
		srv := httptest.NewServer(mux)
		code, out, errOut := runAgainst(t.Context(), t, strings.TrimPrefix(srv.URL, "http://"), "reshard", tt.verb,
			"shop.move", "--wait")
		srv.Close()
		if code != tt.code || !strings.Contains(out, "shop.move") {
			t.Errorf("%s, then %s: exit code %d, want %d\n%s%s",
				tt.verb, tt.then.GetState(), code, tt.code, out, errOut)
		}
	}
}

// A refusal has the same exit code with and without --wait.
func TestRefusalExitCode(t *testing.T) {
	running := sampleWorkflow(workflowv1.State_STATE_RUNNING, workflowv1.StepState_STEP_STATE_BEGUN)
	refused := sampleWorkflow(workflowv1.State_STATE_IDLE, workflowv1.StepState_STEP_STATE_PENDING)
	refused.Operation.Rollback, refused.Operation.Error = new(true), new("PLR1716: refused: not now")
	refused.Operation.ErrorDetail = apierr.Detail(errcode.New(errcode.RefusedByState, "not now"))
	for _, verb := range []string{"pause", "resume", "verify"} {
		for _, wait := range []string{"--wait=true", "--wait=false"} {
			mux := http.NewServeMux()
			mux.Handle(controlv1connect.NewReshardServiceHandler(&fakeReshards{record: running}))
			mux.Handle(controlv1connect.NewWorkflowServiceHandler(&fakeWorkflows{
				records: []*workflowv1.Workflow{running, refused},
			}))
			srv := httptest.NewServer(mux)
			code, _, errOut := runAgainst(t.Context(), t, strings.TrimPrefix(srv.URL, "http://"), "reshard", verb,
				"shop.move", wait)
			srv.Close()
			if code != exitRefused || !strings.Contains(errOut, "not now") {
				t.Errorf("%s %s: exit code %d: %s", verb, wait, code, errOut)
			}
		}
	}
}

// TestVerifyEvery checks that --every compares whenever the workflow is idle, until it finishes or
// rows differ.
func TestVerifyEvery(t *testing.T) {
	const idle, runs = workflowv1.State_STATE_IDLE, workflowv1.State_STATE_RUNNING
	for found, want := range map[string][2]int{
		"": {0, 3}, movement.FactUnverified: {0, 3}, movement.FactWrong: {exitFailed, 1},
	} {
		then := sampleWorkflow(idle, workflowv1.StepState_STEP_STATE_DONE)
		if found != "" {
			then.Operation.Rollback, then.Operation.Error = new(true),
				new("7 of 9 rows are not known to be equal")
			then.Facts = workflow.Facts{found: workflow.Number(7)}
		}
		fake := &fakeReshards{
			record: sampleWorkflow(runs, workflowv1.StepState_STEP_STATE_BEGUN),
			states: []workflowv1.State{idle, idle, runs, idle, workflowv1.State_STATE_DONE},
		}
		mux := http.NewServeMux()
		mux.Handle(controlv1connect.NewReshardServiceHandler(fake))
		mux.Handle(controlv1connect.NewWorkflowServiceHandler(&fakeWorkflows{records: []*workflowv1.Workflow{then}}))
		srv := httptest.NewServer(mux)
		code, out, errOut := runAgainst(t.Context(), t, strings.TrimPrefix(srv.URL, "http://"), "reshard", "verify",
			"shop.move", "--every=1ms")
		srv.Close()
		if got := [2]int{code, fake.verified}; got != want {
			t.Errorf("with %q: exit code and comparisons %v, want %v\n%s%s", found, got, want, out, errOut)
		}
	}
}

// TestStreamLines checks the progress bars for a shard and for the table being copied.
func TestStreamLines(t *testing.T) {
	got := strings.Join(streamLines(nil, []*controlv1.ShardStream{
		{Shard: new("-80"), Status: &tabletv1.StreamStatus{
			Copied: new(false), Rows: proto.Uint64(500), TotalRows: proto.Uint64(1000),
			Bytes: proto.Uint64(2_500_000), RowsPerSecond: proto.Float64(50),
			Table: new("item"), TableRows: proto.Uint64(100), TableTotalRows: proto.Uint64(400),
		}},
		{
			Shard: new("80-"), Status: &tabletv1.StreamStatus{
				Copied: new(true), Changes: proto.Uint64(7),
			},
		},
	}), "\n")
	const want = `-80  [############............]  50 %  500 of about 1000 rows (2.4 MiB), 50/s, about 10s left
     [######..................]  25 %  100 of about 400 in table item
80-  replicating, 7 changes so far`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestFormatRowOrigin(t *testing.T) {
	fromReplica := &reshardv1.Movement{CopyFrom: []string{"rdonly", "replica"}}
	recopy := &tabletv1.TableRecopies{List: []*tabletv1.TableRecopy{{Table: new("item")}}}
	for _, test := range []struct {
		movement *reshardv1.Movement
		status   *tabletv1.StreamStatus
		want     string
	}{
		{nil, &tabletv1.StreamStatus{Copied: new(false), ReadsFrom: new("a-1")}, "reading from the primary a-1"},
		{nil, &tabletv1.StreamStatus{Copied: new(true), ReadsFrom: new("a-1"), ReplicaRows: new(uint64(0))}, ""},
		{fromReplica, nil, ""},
		{fromReplica, &tabletv1.StreamStatus{Copied: new(false), ReadsFrom: new("")}, ""},
		{
			fromReplica, &tabletv1.StreamStatus{Copied: new(true), ReadsFrom: new("a-2"), Recopies: recopy},
			"reading from the replica a-2",
		},
		{
			fromReplica, &tabletv1.StreamStatus{Copied: new(false), ReadsFrom: new("a-1"), NoReplicaReason: new("why")},
			"reading from the primary a-1; no replica is usable: why",
		},
		{
			fromReplica, &tabletv1.StreamStatus{Copied: new(true), ReadsFrom: new("a-2"), ReplicaRows: new(uint64(7))},
			"copied 7 rows from replicas",
		},
		{
			fromReplica, &tabletv1.StreamStatus{Copied: new(false)},
			"the agent of a-1 does not report which tablet it reads",
		},
	} {
		stream := &controlv1.ShardStream{Tablet: new("a-1"), Status: test.status}
		if got := formatRowOrigin(test.movement, stream); got != test.want {
			t.Errorf("%v: got %q, want %q", test.status, got, test.want)
		}
	}
}
