package control

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/batches"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// ServeCalls answers the requests that arrive through the bus until ctx is done.
func (s *Server) ServeCalls(ctx context.Context) {
	starter := indexes.Starter{Deps: s.indexes(), Workflows: s.Workflows}
	handlers := append(s.Migrations().Handlers(), bus.Handle(starter.Start))
	batched := batches.Starter{Workflows: s.Workflows}
	handlers = append(handlers, bus.Handle(batched.Start), bus.Handle(batched.Interrupt))
	bus.Serve(ctx, s.Topo, append(handlers, s.trash().Handlers()...)...)
}

func (s *Server) indexes() indexes.Deps { return indexes.Deps{Deps: s.movementDeps(), DBA: s.DBA} }

// ListIndexes implements the API.
func (s keyspaceService) ListIndexes(
	ctx context.Context, req *connect.Request[controlv1.ListIndexesRequest],
) (*connect.Response[controlv1.ListIndexesResponse], error) {
	if _, err := s.database(ctx, req.Msg.GetDatabase()); err != nil {
		return nil, err
	}
	list, err := s.indexes().List(ctx, req.Msg.GetDatabase())
	return respond(&controlv1.ListIndexesResponse{Indexes: list}, err)
}

// RebuildIndexes implements the API.
func (s keyspaceService) RebuildIndexes(
	ctx context.Context, req *connect.Request[controlv1.RebuildIndexesRequest],
) (*connect.Response[controlv1.RebuildIndexesResponse], error) {
	m := req.Msg
	d, err := s.database(ctx, m.GetDatabase())
	if err != nil {
		return nil, err
	}
	if m.GetTable() == "" {
		return nil, errcode.New(errcode.WorkflowInvalid, "the request names no table")
	}
	spec := &reshardv1.IndexSpec{Keyspace: m.Database, Tables: []string{m.GetTable()}, Rebuild: new(true)}
	request := indexes.Request(d.Keyspace, spec, m.GetBy())
	if m.GetDryRun() {
		steps, err := s.Workflows.DryRun(ctx, request)
		return respond(&controlv1.RebuildIndexesResponse{Steps: apiSteps(steps)}, err)
	}
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.RebuildIndexesResponse{Workflow: w}, err)
}
