package control

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// CloneTablet implements the API.
func (s fleetService) CloneTablet(
	ctx context.Context, req *connect.Request[controlv1.CloneTabletRequest],
) (*connect.Response[controlv1.CloneTabletResponse], error) {
	m := req.Msg
	rec, shard, err := s.tablet(ctx, m.GetAlias())
	if err != nil {
		return nil, err
	}
	if shard.GetTerm() == 0 {
		return nil, errcode.Refused("%s/%s has no primary yet", rec.GetKeyspace(), rec.GetShard())
	}
	seen, err := discovery.Refresher{Topo: s.Topo, Agents: s.Agents}.Refresh(ctx, rec.GetKeyspace(), rec.GetShard())
	if err != nil {
		return nil, err
	}
	// Check for a donor now so that the caller gets the error immediately. The workflow repeats the
	// check.
	if _, err := recovery.ChooseDonor(seen.Shard, m.GetAlias(), m.GetDonor()); err != nil {
		return nil, err
	}
	if m.GetDonor() == recovery.FromBackup && s.Backups != nil {
		if err := s.Backups.CheckClone(ctx, shard); err != nil {
			return nil, err
		}
	}
	title := "clone " + m.GetAlias()
	if m.GetDonor() != "" {
		title += " from " + m.GetDonor()
	}
	w, err := s.Workflows.Begin(ctx, run.Request{
		ID:   run.NewID(rec.GetKeyspace(), string(analysis.Clone), time.Now()),
		Kind: string(analysis.Clone), Title: title,
		Spec: &orchv1.RecoverySpec{
			Keyspace: rec.Keyspace, Shard: rec.Shard, Term: shard.Term, Tablet: m.Alias, Source: m.Donor,
			Force: m.Force,
		},
		Reservations: policy.RecoveryReservations(analysis.Clone, rec.GetKeyspace(), rec.GetShard(), m.GetAlias()),
		By:           m.GetBy(),
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CloneTabletResponse{Workflow: w}), nil
}

// ListErrant implements the API.
func (s fleetService) ListErrant(
	ctx context.Context, req *connect.Request[controlv1.ListErrantRequest],
) (*connect.Response[controlv1.ListErrantResponse], error) {
	rec, _, err := s.tablet(ctx, req.Msg.GetAlias())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	resp, err := s.Agents.Agent(rec).ListErrant(ctx, connect.NewRequest(&tabletv1.ListErrantRequest{}))
	if err != nil {
		return nil, agentError(rec, err)
	}
	return connect.NewResponse(&controlv1.ListErrantResponse{Files: resp.Msg.GetFiles()}), nil
}

// ReadErrant implements the API.
func (s fleetService) ReadErrant(
	ctx context.Context, req *connect.Request[controlv1.ReadErrantRequest],
) (*connect.Response[controlv1.ReadErrantResponse], error) {
	rec, _, err := s.tablet(ctx, req.Msg.GetAlias())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	resp, err := s.Agents.Agent(rec).ReadErrant(ctx,
		connect.NewRequest(&tabletv1.ReadErrantRequest{Name: req.Msg.Name, Offset: req.Msg.Offset}))
	if err != nil {
		return nil, agentError(rec, err)
	}
	return connect.NewResponse(&controlv1.ReadErrantResponse{Data: resp.Msg.GetData()}), nil
}
