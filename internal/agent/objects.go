package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/stored"
)

// storedObjects returns the database with the given name on the server, or the first for "".
func (a *Agent) storedObjects(name string) objects.Database {
	return objects.Database{DB: cmp.Or(a.rootDB(), a.db), Name: cmp.Or(name, a.database())}
}

// ReadObjects describes the views, routines, triggers and events of the keyspace's database.
func (s *service) ReadObjects(
	ctx context.Context, req *connect.Request[tabletv1.ReadObjectsRequest],
) (*connect.Response[tabletv1.ReadObjectsResponse], error) {
	resp, err := s.agent.storedObjects(req.Msg.GetDatabase()).Read(ctx)
	if err != nil {
		return nil, executeError(err)
	}
	if s.agent.srv == nil && slices.ContainsFunc(resp.GetObjects(), (*stored.Object).GetEnabled) &&
		s.agent.events.Dormant(ctx) {
		for _, o := range resp.GetObjects() { // a move must not start them
			if o.GetEnabled() {
				o.Enabled = new(false)
			}
		}
	}
	return connect.NewResponse(resp), nil
}

// ApplyObjects creates and drops views, routines, triggers and events for a workflow.
func (s *service) ApplyObjects(
	ctx context.Context, req *connect.Request[tabletv1.ApplyObjectsRequest],
) (*connect.Response[tabletv1.ApplyObjectsResponse], error) {
	a := s.agent
	select {
	case a.applyingObjects <- struct{}{}:
		defer func() { <-a.applyingObjects }()
	case <-ctx.Done():
		return nil, toRPCError(ctx.Err())
	}
	if !a.isWritablePrimary() {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the server is not a writable primary"))
	}
	_, revision, err := a.topo.Movement(ctx, req.Msg.GetWorkflow())
	if err != nil {
		return nil, toRPCError(err)
	}
	if revision != req.Msg.GetRevision() {
		return nil, connect.NewError(connect.CodeAborted,
			fmt.Errorf("the movement of %s has changed since the request was made", req.Msg.GetWorkflow()))
	}
	if err := a.storedObjects(req.Msg.GetDatabase()).Apply(ctx, req.Msg, a.log); err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(&tabletv1.ApplyObjectsResponse{}), nil
}
