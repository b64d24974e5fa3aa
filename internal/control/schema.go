package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	// maxStatements limits the number of statements in a schema change.
	maxStatements = 1000
	// maxParallelShards limits how many shards are changed concurrently.
	maxParallelShards = 32
	// agentTimeout is the timeout for short agent RPCs.
	agentTimeout = 5 * time.Second
)

// GetSchema implements the API.
func (s keyspaceService) GetSchema(
	ctx context.Context, req *connect.Request[controlv1.GetSchemaRequest],
) (*connect.Response[controlv1.GetSchemaResponse], error) {
	m := req.Msg
	if _, err := s.keyspace(ctx, m.GetKeyspace()); err != nil {
		return nil, err
	}
	var only []string
	if m.GetShard() != "" {
		only = []string{m.GetShard()}
	}
	primaries, err := s.primaries(ctx, m.GetKeyspace(), only)
	if err != nil {
		return nil, err
	}
	p := primaries[0]
	resp, err := s.Agents.Agent(p.tablet).GetSchema(ctx,
		connect.NewRequest(&tabletv1.GetSchemaRequest{Tables: m.GetTables()}))
	if err != nil {
		return nil, fmt.Errorf("schema of %s/%s from %s: %w", m.GetKeyspace(), p.shard, p.tablet.GetAlias(), err)
	}
	return connect.NewResponse(&controlv1.GetSchemaResponse{
		Keyspace: m.Keyspace, Shard: &p.shard, Tablet: p.tablet.Alias, Tables: resp.Msg.GetTables(),
	}), nil
}

// shardPrimary pairs a shard with its primary tablet.
type shardPrimary struct {
	shard  string
	tablet *topov1.Tablet
}

// primaries returns the primary of each shard, or of the shards in only. A shard without a primary
// is an error. Shards that are not serving are skipped unless named. They are empty, or a stream
// applies DDL to them in order with the row changes.
func (s *Server) primaries(ctx context.Context, keyspace string, only []string) ([]shardPrimary, error) {
	shards, err := s.Topo.Shards(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	var out []shardPrimary
	for _, rec := range shards {
		if !slices.Contains(only, rec.GetName()) &&
			(len(only) > 0 || !rec.GetServing()) {
			continue
		}
		if rec.GetPrimary() == "" {
			return nil, errcode.New(errcode.NoPrimary, keyspace+"/"+rec.GetName())
		}
		t, _, err := s.Topo.Tablet(ctx, keyspace, rec.GetName(), rec.GetPrimary())
		if err != nil {
			return nil, fmt.Errorf("primary of %s/%s: %w", keyspace, rec.GetName(), err)
		}
		out = append(out, shardPrimary{shard: rec.GetName(), tablet: t})
	}
	for _, name := range only {
		if !slices.ContainsFunc(out, func(p shardPrimary) bool { return p.shard == name }) {
			return nil, errcode.New(errcode.RecordMissing, "shard", keyspace+"/"+name)
		}
	}
	if len(out) == 0 {
		return nil, refused(fmt.Sprintf("keyspace %s has no serving shards", keyspace))
	}
	return out, nil
}

// ApplySchema implements the API.
func (s keyspaceService) ApplySchema(
	ctx context.Context, req *connect.Request[controlv1.ApplySchemaRequest],
) (*connect.Response[controlv1.ApplySchemaResponse], error) {
	m := req.Msg
	ks, err := s.keyspace(ctx, m.GetKeyspace())
	if err != nil {
		return nil, err
	}
	if m.GetReassignDefiners() {
		return s.reassignDefiners(ctx, m)
	}
	statements, err := splitStatements(m.GetSql())
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	primaries, err := s.primaries(ctx, m.GetKeyspace(), m.GetShards())
	if err != nil {
		return nil, err
	}
	if err := s.checkWritable(ctx, m.GetKeyspace(), primaries); err != nil {
		return nil, err
	}
	vschemas, err := CompileVSchemas(ctx, s.Topo)
	if err == nil && len(m.GetShards()) == 0 {
		err = s.checkDDL(ctx, vschemas, m.GetKeyspace(), statements)
	}
	for _, text := range statements { // MySQL would refuse the same statements
		err = cmp.Or(err, constraint.CheckReplicable([]byte(text), parse.Mode{MariaDB: true}))
	}
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ApplySchemaResponse{Statements: statements, Complete: proto.Bool(true)}
	if m.GetDryRun() {
		resp.Complete = proto.Bool(false)
		return connect.NewResponse(resp), nil
	}
	database := ks.GetDbName()
	if database == "" {
		database = ks.GetName()
	}
	resp.Results = make([]*controlv1.ShardSchemaResult, len(primaries))
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxParallelShards)
	for i, p := range primaries {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			resp.Results[i] = s.applyTo(ctx, p, database, statements)
		})
	}
	wg.Wait()
	s.resetCounters(ctx, vschemas.Keyspace(m.GetKeyspace()), database, primaries,
		statements[:resp.Results[0].GetStatementsDone()])
	s.announceSchemaChange(ctx, m.GetKeyspace())
	for _, r := range resp.Results {
		if r.Error != nil {
			resp.Complete = proto.Bool(false)
		}
	}
	return connect.NewResponse(resp), nil
}

// checkWritable checks before the first statement that every primary accepts writes. This avoids
// partial schema changes with a foreseeable cause.
func (s *Server) checkWritable(ctx context.Context, keyspace string, primaries []shardPrimary) error {
	errs := make([]error, len(primaries))
	var wg sync.WaitGroup
	for i, p := range primaries {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, agentTimeout)
			defer cancel()
			path := keyspace + "/" + p.shard
			resp, err := s.Agents.Agent(p.tablet).GetFullStatus(ctx,
				connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
			server := statusOrNil(resp).GetServer()
			switch {
			case err != nil:
				errs[i] = errcode.Wrap(errcode.EvidenceMissing, err, "whether the primary of "+path+" accepts writes")
			case server == nil || server.Responding == nil || server.ReadOnly == nil:
				errs[i] = errcode.New(errcode.EvidenceMissing, "whether the primary of "+path+" accepts writes")
			case !server.GetResponding() || server.GetReadOnly():
				errs[i] = refused(fmt.Sprintf("primary %s of %s does not accept writes", p.tablet.GetAlias(), path))
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// statusOrNil returns the status in resp, which may be nil.
func statusOrNil(resp *connect.Response[tabletv1.GetFullStatusResponse]) *tabletv1.FullStatus {
	if resp == nil {
		return nil
	}
	return resp.Msg.GetStatus()
}

// applyTo runs the statements on one primary and stops at the first error.
func (s *Server) applyTo(
	ctx context.Context, p shardPrimary, database string, statements []string,
) *controlv1.ShardSchemaResult {
	began := time.Now()
	out := &controlv1.ShardSchemaResult{Shard: &p.shard, Tablet: p.tablet.Alias, StatementsDone: proto.Uint32(0)}
	agent := s.Agents.Agent(p.tablet)
	for _, sql := range statements {
		if _, err := agent.ExecuteSql(ctx,
			connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: &sql, Database: &database,
				AsOwner: new(true)})); err != nil {
			out.Error = proto.String(err.Error())
			break
		}
		*out.StatementsDone++
	}
	out.Duration = durationpb.New(time.Since(began))
	return out
}

// splitStatements splits text into statements, dropping those that are empty or contain only
// comments.
func splitStatements(text string) ([]string, error) {
	out, err := parse.Statements(text)
	if err != nil {
		return nil, err
	}
	if len(out) == 0 {
		return nil, errors.New("no SQL statements given")
	}
	if len(out) > maxStatements {
		return nil, fmt.Errorf("%d statements exceed the limit of %d per request", len(out), maxStatements)
	}
	return out, nil
}
