package control

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement/backfill"
	"github.com/pelorusdb/pelorus/internal/ops/movement/verify"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
)

// startVerify starts a workflow that compares the tables of a keyspace's replicas with their
// primaries.
func startVerify(
	ctx context.Context, t *topo.Topo, workflows *run.Runner, m *controlv1.VerifyRequest,
) (*controlv1.VerifyResponse, error) {
	spec := &reshardv1.VerifySpec{Keyspace: m.Keyspace, Tables: m.GetTables(), Every: m.GetEvery()}
	path := m.GetKeyspace()
	if m.GetShard() != "" {
		if _, _, err := t.Shard(ctx, m.GetKeyspace(), m.GetShard()); err != nil {
			return nil, fmt.Errorf("shard %s/%s: %w", m.GetKeyspace(), m.GetShard(), err)
		}
		spec.Shards = []string{m.GetShard()}
		path += "/" + m.GetShard()
	}
	w, err := workflows.Begin(ctx, run.Request{
		ID: run.NewID(m.GetKeyspace(), verify.Kind, time.Now()), Kind: verify.Kind, Title: "verify " + path, Spec: spec,
		Claims: []string{"comparison of " + path}, By: m.GetBy(),
	})
	if err != nil {
		return nil, err
	}
	return &controlv1.VerifyResponse{Workflow: w}, nil
}

// BackfillLookup implements the API.
func (s ReshardService) BackfillLookup(
	ctx context.Context, req *connect.Request[controlv1.BackfillLookupRequest],
) (*connect.Response[controlv1.BackfillLookupResponse], error) {
	m := req.Msg
	request := run.Request{
		ID: run.NewID(m.GetKeyspace(), backfill.Kind, time.Now()), Kind: backfill.Kind,
		Title:  "backfill the " + m.GetVindex() + " lookup vindex",
		Spec:   &reshardv1.BackfillSpec{Keyspace: m.Keyspace, Vindex: m.Vindex},
		Claims: []string{"vindex " + m.GetKeyspace() + "." + m.GetVindex()}, By: m.GetBy(),
	}
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, request)
		return respond(&controlv1.BackfillLookupResponse{Steps: s.Steps(list)}, err)
	}
	// Claim the shards' rows to exclude migrations: rows that arrive through a stream get no lookup
	// rows.
	doc, err := s.Migrate.VSchemaDocument(ctx, m.GetKeyspace())
	if err != nil {
		return nil, err
	}
	lookupKeyspace, _, ok := strings.Cut(strings.Trim(doc.Vindexes[m.GetVindex()].Params["table"], "`"), ".")
	if !ok {
		lookupKeyspace = m.GetKeyspace()
	}
	_, _, rowClaims, err := s.servingShards(ctx, m.GetKeyspace(), strings.Trim(lookupKeyspace, "`"))
	if err != nil {
		return nil, err
	}
	request.Claims = append(request.Claims, slices.Compact(slices.Sorted(slices.Values(rowClaims)))...)
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.BackfillLookupResponse{Workflow: w}, err)
}
