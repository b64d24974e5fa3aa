package run

import (
	"bytes"
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// Requested returns the workflow that an earlier attempt of the API call in ctx has started or
// changed. It returns nil if there is none, or if the call has no ID. An empty keyspace searches
// all.
func (j *Journal) Requested(ctx context.Context, keyspace string) (*workflowv1.Workflow, error) {
	if request.From(ctx).ID == "" {
		return nil, nil
	}
	// Entries reads the open workflows first, so it cannot miss one that finishes meanwhile.
	entries, err := j.Entries(ctx, Filter{Keyspace: keyspace, Finished: true})
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if workflow.FindRequest(e.Record, request.From(ctx).ID) == nil {
			continue
		}
		if !recordsCall(ctx, e.Record) {
			return nil, fmt.Errorf("%w, on workflow %s: %w", request.ErrReused, e.Record.GetId(), topo.ErrInvalid)
		}
		return e.Record, nil
	}
	return nil, nil
}

// recordsCall reports whether the API call in ctx has taken effect on w.
func recordsCall(ctx context.Context, w *workflowv1.Workflow) bool {
	call := request.From(ctx)
	recorded := workflow.FindRequest(w, call.ID)
	return recorded != nil && bytes.Equal(recorded.GetDigest(), call.Digest)
}

// recordCall adds the API call in ctx, if it has an ID, to a workflow that is about to be created.
func recordCall(ctx context.Context, w *workflowv1.Workflow) {
	call := request.From(ctx)
	if call.ID == "" {
		return
	}
	w.Requests = []*workflowv1.Request{{Id: &call.ID, Digest: call.Digest}}
	// Two attempts of a call can overlap, and then both find no earlier workflow. Any reservation
	// lets only one of them succeed.
	if len(w.Reservations) == 0 {
		w.Reservations = []string{"request " + call.ID}
	}
}

// oncePerCall makes an operator's event record the API call in ctx, and fail if that is recorded.
func oncePerCall(
	ctx context.Context, event func(*workflowv1.Workflow) (workflow.Event, error),
) func(*workflowv1.Workflow) (workflow.Event, error) {
	call := request.From(ctx)
	if call.ID == "" {
		return event
	}
	return func(w *workflowv1.Workflow) (workflow.Event, error) {
		if workflow.FindRequest(w, call.ID) != nil {
			return nil, fmt.Errorf("%w, on workflow %s: %w", request.ErrReused, w.GetId(), topo.ErrInvalid)
		}
		ev, err := event(w)
		return workflow.Requested{Event: ev, Request: &workflowv1.Request{Id: &call.ID, Digest: call.Digest}}, err
	}
}
