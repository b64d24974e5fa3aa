package control

import (
	"context"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement/backfill"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// BackfillLookup implements the API.
func (s ReshardService) BackfillLookup(
	ctx context.Context, req *connect.Request[controlv1.BackfillLookupRequest],
) (*connect.Response[controlv1.BackfillLookupResponse], error) {
	m := req.Msg
	db, err := s.Movement.Resolve(ctx, m.GetKeyspace())
	if err != nil {
		return nil, err
	}
	request := run.Request{
		ID: backfill.WorkflowID(db.Keyspace, db.Name, m.GetVindex(), time.Now()), Kind: backfill.Kind,
		Title:  "backfill the " + m.GetVindex() + " lookup vindex",
		Spec:   &reshardv1.BackfillSpec{Keyspace: m.Keyspace, Vindex: m.Vindex},
		Claims: []string{"vindex " + m.GetKeyspace() + "." + m.GetVindex()}, By: m.GetBy(),
	}
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, request)
		return respond(&controlv1.BackfillLookupResponse{Steps: s.Steps(list)}, err)
	}
	// Claim the shards' rows to exclude movements: rows that arrive through a stream get no lookup
	// rows.
	holder := db
	if name, _, ok := strings.Cut(db.Doc.Vindexes[m.GetVindex()].Params["table"], "."); ok {
		if holder, err = s.Movement.Resolve(ctx, strings.Trim(name, "`")); err != nil {
			return nil, err
		}
	}
	request.Claims = append(request.Claims, rowsClaims(db, holder)...)
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.BackfillLookupResponse{Workflow: w}, err)
}
