package control

import (
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/ops/verify"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Verify implements the API.
func (s keyspaceService) Verify(
	ctx context.Context, req *connect.Request[controlv1.VerifyRequest],
) (*connect.Response[controlv1.VerifyResponse], error) {
	db, err := s.database(ctx, req.Msg.GetKeyspace())
	if err != nil {
		return nil, err
	}
	res, err := startVerify(ctx, s.Topo, s.Workflows, db, req.Msg)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}

// startVerify starts a workflow that compares the tables of a keyspace's replicas with their
// primaries. A first database stands for the whole keyspace.
func startVerify(
	ctx context.Context, t *topo.Topo, workflows *run.Runner, db *topo.Database, m *controlv1.VerifyRequest,
) (*controlv1.VerifyResponse, error) {
	spec := &reshardv1.VerifySpec{Keyspace: new(db.Keyspace), Tables: m.GetTables(), Every: m.GetEvery(),
		Repair: m.Repair}
	if name := db.Qualifier(); name != "" {
		spec.Database = &name
	}
	path := m.GetKeyspace()
	if m.GetShard() != "" {
		if _, _, err := t.Shard(ctx, db.Keyspace, m.GetShard()); err != nil {
			return nil, fmt.Errorf("shard %s/%s: %w", db.Keyspace, m.GetShard(), err)
		}
		spec.Shards = []string{m.GetShard()}
		path += "/" + m.GetShard()
	}
	w, err := workflows.Begin(ctx, run.Request{
		ID: run.NewID(db.Keyspace, verify.Kind, time.Now()), Kind: verify.Kind, Title: "verify " + path, Spec: spec,
		Claims:       []*claim.Claim{claim.Uses.On(claim.Path{Keyspace: db.Keyspace, Database: db.Name})},
		Reservations: []string{"comparison of " + path}, By: m.GetBy(),
	})
	if err != nil {
		return nil, err
	}
	return &controlv1.VerifyResponse{Workflow: w}, nil
}
