package control

import (
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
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
		return respond(&controlv1.GetWorkflowResponse{Workflow: w}, condition.Set(ctx, s.movementDeps(), w))
	}
	waitCtx, cancel := context.WithTimeout(ctx, min(m.GetWait().AsDuration(), maxLongPoll))
	defer cancel()
	since := m.GetChangedSince().AsTime()
	w, err := s.Workflows.Journal().Follow(waitCtx, m.GetId(), func(w *workflowv1.Workflow) bool {
		return w.GetUpdatedAt().AsTime().After(since)
	})
	// A long poll that ends without a change is no failure: the caller gets the current record.
	waitElapsed := waitCtx.Err() != nil && ctx.Err() == nil
	if err != nil && (w == nil || !waitElapsed) {
		return nil, err
	}
	if workflow.Next(w).Type == workflow.Nothing { // the caller's last poll
		w = proto.CloneOf(w) // the watch owns the record
		if err := condition.Set(ctx, s.movementDeps(), w); err != nil {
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
	w, err := s.Workflows.Journal().Get(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	if err := s.reshards().checkTrashBeforeCancel(ctx, w, false); err != nil {
		return nil, err
	}
	w, err = s.Workflows.Cancel(ctx, req.Msg.GetId(), nil, req.Msg.GetBy())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CancelWorkflowResponse{Workflow: w}), nil
}

// openWorkflows is like listWorkflows for open workflows, but gives up quickly without etcd.
func (s *Server) openWorkflows(ctx context.Context, keyspace string) ([]*workflowv1.Workflow, error) {
	ctx, cancel := s.Topo.WithTimeout(ctx, workflowsTimeout, topoRequests)
	defer cancel()
	if err := s.ready(ctx); err != nil {
		return nil, err
	}
	return s.listWorkflows(ctx, run.Filter{Keyspace: keyspace})
}

// addWorkflowStatus adds the workflows that have a condition to a status response.
func (s *Server) addWorkflowStatus(ctx context.Context, keyspace string, resp *controlv1.GetStatusResponse) {
	list, err := s.openWorkflows(ctx, keyspace)
	if err != nil {
		resp.WorkflowsUnknown = new(err.Error())
	}
	resp.Workflows = slices.DeleteFunc(list, func(w *workflowv1.Workflow) bool { return w.GetCondition() == nil })
}

// listWorkflows returns the matching workflows with their conditions, newest first.
func (s *Server) listWorkflows(ctx context.Context, f run.Filter) ([]*workflowv1.Workflow, error) {
	list, err := s.Workflows.Journal().List(ctx, f)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(list, func(a, b *workflowv1.Workflow) int {
		return b.GetCreatedAt().AsTime().Compare(a.GetCreatedAt().AsTime())
	})
	if err := condition.Set(ctx, s.movementDeps(), list...); err != nil {
		return nil, err
	}
	for _, w := range list {
		trimForList(w)
	}
	return list, nil
}

// workflowsTimeout limits the listing of workflows in calls that must work without etcd.
const workflowsTimeout = 4 * time.Second
