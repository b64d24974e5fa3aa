package control

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// maxLongPoll limits how long GetWorkflow waits for a change, because proxies drop calls that are
// idle for a minute.
const maxLongPoll = 30 * time.Second

// workflowService implements WorkflowService.
type workflowService struct{ *Server }

// ListWorkflows implements the API.
func (s workflowService) ListWorkflows(
	ctx context.Context, req *connect.Request[controlv1.ListWorkflowsRequest],
) (*connect.Response[controlv1.ListWorkflowsResponse], error) {
	m := req.Msg
	list, err := s.listWorkflows(ctx, run.Filter{
		Keyspace: m.GetKeyspace(), Kind: m.GetKind(), Finished: m.GetFinished(),
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ListWorkflowsResponse{Workflows: list}), nil
}

// trimForList clears the fields that a listing does not show. A thousand full records could take
// many megabytes.
func trimForList(w *workflowv1.Workflow) {
	w.Spec, w.Facts, w.Evidence, w.Cancelling = nil, nil, nil, nil
	if op := w.GetOperation(); op != nil {
		op.Args, op.Steps = nil, nil
	}
}

// GetWorkflow implements the API.
func (s workflowService) GetWorkflow(
	ctx context.Context, req *connect.Request[controlv1.GetWorkflowRequest],
) (*connect.Response[controlv1.GetWorkflowResponse], error) {
	m := req.Msg
	if m.GetChangedSince() == nil {
		w, err := s.Workflows.Journal().Get(ctx, m.GetId())
		if err != nil {
			return nil, err
		}
		return respond(&controlv1.GetWorkflowResponse{Workflow: w}, setConditions(ctx, s.migrateDeps(), w))
	}
	waitCtx, cancel := context.WithTimeout(ctx, min(m.GetWait().AsDuration(), maxLongPoll))
	defer cancel()
	since := m.GetChangedSince().AsTime()
	w, err := s.Workflows.Journal().Follow(waitCtx, m.GetId(), func(w *workflowv1.Workflow) bool {
		return w.GetUpdatedAt().AsTime().After(since)
	})
	if err != nil && (w == nil || ctx.Err() != nil || waitCtx.Err() == nil) {
		return nil, err
	}
	if workflow.Next(w).Type == workflow.Nothing { // the caller's last poll
		w = proto.CloneOf(w) // the watch owns the record
		if err := setConditions(ctx, s.migrateDeps(), w); err != nil {
			return nil, err
		}
	}
	return connect.NewResponse(&controlv1.GetWorkflowResponse{Workflow: w}), nil
}

// PauseWorkflow implements the API.
func (s workflowService) PauseWorkflow(
	ctx context.Context, req *connect.Request[controlv1.PauseWorkflowRequest],
) (*connect.Response[controlv1.PauseWorkflowResponse], error) {
	w, err := s.Workflows.Pause(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.PauseWorkflowResponse{Workflow: w}), nil
}

// ResumeWorkflow implements the API.
func (s workflowService) ResumeWorkflow(
	ctx context.Context, req *connect.Request[controlv1.ResumeWorkflowRequest],
) (*connect.Response[controlv1.ResumeWorkflowResponse], error) {
	w, err := s.Workflows.Resume(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ResumeWorkflowResponse{Workflow: w}), nil
}

// CancelWorkflow implements the API.
func (s workflowService) CancelWorkflow(
	ctx context.Context, req *connect.Request[controlv1.CancelWorkflowRequest],
) (*connect.Response[controlv1.CancelWorkflowResponse], error) {
	w, err := s.Workflows.Cancel(ctx, req.Msg.GetId(), nil, req.Msg.GetBy())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CancelWorkflowResponse{Workflow: w}), nil
}
