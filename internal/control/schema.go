package control

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// agentTimeout is the timeout for short agent RPCs.
const agentTimeout = 5 * time.Second

// GetSchema implements the API.
func (s keyspaceService) GetSchema(
	ctx context.Context, req *connect.Request[controlv1.GetSchemaRequest],
) (*connect.Response[controlv1.GetSchemaResponse], error) {
	m := req.Msg
	d, err := s.database(ctx, m.GetDatabase())
	if err != nil {
		return nil, err
	}
	var only []string
	if m.GetShard() != "" {
		only = []string{m.GetShard()}
	}
	primaries, err := shards.Primaries(ctx, s.Topo, m.GetDatabase(), only)
	if err != nil {
		return nil, err
	}
	// Stored code may have changed the definition of an unsharded table on its home alone.
	p := primaries[max(0, slices.IndexFunc(primaries, func(p shards.Primary) bool { return d.IsHome(p.Shard) }))]
	tables, err := s.schemas().Describe(ctx, p, d.DBName, m.GetTables())
	if err != nil {
		return nil, fmt.Errorf("schema of %s/%s from %s: %w", m.GetDatabase(), p.Shard, p.Tablet.GetAlias(), err)
	}
	tables = slices.DeleteFunc(tables, func(t *tabletv1.TableSchema) bool { return reserved.IsIndexTable(t.GetName()) })
	// As after USE KEYSPACE:SHARD, a named shard is shown as it is.
	if m.GetShard() == "" {
		if err := s.schemas().Supplement(ctx, d.Name, p.Shard, tables); err != nil {
			return nil, err
		}
	}
	return connect.NewResponse(&controlv1.GetSchemaResponse{
		Keyspace: m.Database, Shard: &p.Shard, Tablet: p.Tablet.Alias, Tables: tables,
	}), nil
}

// ApplySchema implements the API.
func (s keyspaceService) ApplySchema(
	ctx context.Context, req *connect.Request[controlv1.ApplySchemaRequest],
) (*connect.Response[controlv1.ApplySchemaResponse], error) {
	m := req.Msg
	if m.GetAcceptCode() != "" { // the database may be in the trash or in a backup
		return respond(s.schemas().AcceptCode(ctx, m))
	}
	d, err := s.database(ctx, m.GetDatabase())
	if err != nil {
		return nil, err
	}
	if m.GetReassignDefiners() {
		return respond(s.schemas().ReassignDefiners(ctx, m))
	}
	res, err := s.schemas().Apply(ctx, d, m)
	if err == nil && m.GetDryRun() && len(m.GetShards()) == 0 {
		estimates, warnings := s.Migrations().Preview(ctx, m.GetDatabase(), res.GetStatements())
		res.Estimates = estimates
		res.Warnings = append(res.Warnings, warnings...)
	}
	return respond(res, err)
}

func (s *Server) schemas() schema.Client {
	return schema.Client{
		Topo: s.Topo, Agents: s.Agents, Streams: s.Streams, DBA: s.DBA, App: s.App, Log: s.Log,
		DDL: s.ddl, CreateMigration: s.createMigration,
	}
}

// PruneCode runs schema.Client.PruneCode.
func (s *Server) PruneCode(ctx context.Context, isResponsible func() bool) {
	s.schemas().PruneCode(ctx, isResponsible)
}

func (s *Server) createMigration(ctx context.Context, req *controlv1.CreateMigrationRequest) (id string, _ error) {
	resp, err := s.Migrations().CreateMigration(ctx, connect.NewRequest(req))
	if err != nil {
		return "", err
	}
	return resp.Msg.GetWorkflow().GetId(), nil
}
