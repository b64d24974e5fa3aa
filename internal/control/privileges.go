package control

import (
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
)

// reassignDefiners implements ApplySchema with reassign_definers, one shard after the other.
func (s keyspaceService) reassignDefiners(
	ctx context.Context, m *controlv1.ApplySchemaRequest,
) (*connect.Response[controlv1.ApplySchemaResponse], error) {
	primaries, err := s.primaries(ctx, m.GetKeyspace(), m.GetShards())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ApplySchemaResponse{Complete: new(!m.GetDryRun())}
	for _, p := range primaries {
		began := time.Now()
		result := &controlv1.ShardSchemaResult{Shard: &p.shard, Tablet: p.tablet.Alias}
		r, err := s.Agents.Agent(p.tablet).ReassignDefiners(ctx,
			connect.NewRequest(&tabletv1.ReassignDefinersRequest{DryRun: m.DryRun}))
		if err != nil {
			result.Error, resp.Complete = new(err.Error()), new(false)
		} else {
			resp.Statements = append(resp.Statements, r.Msg.GetObjects()...)
			if !m.GetDryRun() {
				result.StatementsDone = new(uint32(len(r.Msg.GetObjects())))
			}
		}
		result.Duration, resp.Results = durationpb.New(time.Since(began)), append(resp.Results, result)
	}
	slices.Sort(resp.Statements)
	resp.Statements = slices.Compact(resp.Statements)
	if !m.GetDryRun() {
		s.announceSchemaChange(ctx, m.GetKeyspace())
	}
	return connect.NewResponse(resp), nil
}

// checkPrivileges reports where the servers do not confine users yet, or cannot. Other checks
// report a primary that does not respond.
func (s *Server) checkPrivileges(ctx context.Context, f *doctor.Findings, keyspaces []*controlv1.KeyspaceStatus) {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	primaries := f.CheckAccounts(keyspaces)
	objects, prepared := make([][]string, len(primaries)), make([]int, len(primaries))
	var group errgroup.Group
	group.SetLimit(maxParallelShards)
	for i, t := range primaries {
		group.Go(func() error {
			r, err := s.Agents.Agent(t).ReassignDefiners(ctx,
				connect.NewRequest(&tabletv1.ReassignDefinersRequest{DryRun: new(true)}))
			if err == nil {
				objects[i] = r.Msg.GetObjects()
			}
			if xa, err := s.Agents.Agent(t).ExecuteSql(ctx,
				connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: new("XA RECOVER")})); err == nil {
				prepared[i] = len(xa.Msg.GetRows())
			}
			return nil
		})
	}
	_ = group.Wait() // the functions return nil
	for i, t := range primaries {
		f.CheckDefiners(t, objects[i])
		f.CheckPreparedXA(t, prepared[i])
	}
}
