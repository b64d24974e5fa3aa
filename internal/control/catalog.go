package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/topo/schemanotify"
)

// schemaCheckTimeout limits the time that doctor spends on reading schemas.
const schemaCheckTimeout = 15 * time.Second

// announceSchemaChange waits until the gateways have reloaded the schema of a keyspace.
func (s *Server) announceSchemaChange(ctx context.Context, keyspace string) {
	if err := schemanotify.Announce(ctx, s.Topo, schemanotify.Change{Keyspace: keyspace}); err != nil {
		s.Log.Warn("gateways will learn of a schema change by polling", "keyspace", keyspace, "error", err)
	}
}

// readCatalog reads the schema of a keyspace from the primaries of the given shards, or of all
// shards that are not being filled by a reshard. It has no row estimates.
func (s *Server) readCatalog(ctx context.Context, keyspace string, only ...string) (*catalog.Keyspace, error) {
	record, _, err := s.Topo.Keyspace(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	primaries, err := s.primaries(ctx, keyspace, only)
	if err != nil {
		return nil, err
	}
	shards := make([]*catalog.Shard, len(primaries))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxParallelShards)
	for i, p := range primaries {
		g.Go(func() (err error) {
			r := infoschema.Reader{DBName: cmp.Or(record.GetDbName(), keyspace)}
			r.Query = func(sql string, row func([]string)) error { return s.queryPages(ctx, p, sql, row) }
			if shards[i], err = r.Shard(p.shard); err != nil {
				return fmt.Errorf("schema of %s/%s: %w", keyspace, p.shard, err)
			}
			events, err := r.Events()
			shards[i].Routines = append(shards[i].Routines, events...)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return catalog.Merge(keyspace, shards...), nil
}

// queryPages runs a query through an agent, which returns a limited number of rows per request.
func (s *Server) queryPages(ctx context.Context, p shardPrimary, sql string, row func([]string)) error {
	const pageRows = 10_000
	for offset := 0; ; offset += pageRows {
		page := sql
		if strings.HasPrefix(sql, "SELECT") {
			page += fmt.Sprintf(" LIMIT %d, %d", offset, pageRows)
		}
		resp, err := s.Agents.Agent(p.tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: &page, MaxRows: new(uint32(pageRows)),
		}))
		if err != nil {
			return err
		}
		for _, r := range resp.Msg.GetRows() {
			fields := make([]string, len(r.GetValues()))
			for i, v := range r.GetValues() {
				fields[i] = string(v.GetText())
			}
			row(fields)
		}
		if resp.Msg.GetTruncated() {
			return errors.New("the agent truncated the result")
		}
		if len(resp.Msg.GetRows()) < pageRows || page == sql {
			return nil
		}
	}
}

// checkSchemas compares the schemas of the reachable shards of each sharded keyspace.
func (s *Server) checkSchemas(ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse) {
	ctx, cancel := context.WithTimeout(ctx, schemaCheckTimeout)
	defer cancel()
	vschemas, err := CompileVSchemas(ctx, s.Topo)
	if err != nil || status.Topology != nil {
		return // other findings report the topology
	}
	var loaded []*catalog.Keyspace
	for _, ks := range status.GetKeyspaces() {
		var shards []string
		for _, shard := range ks.GetShards() {
			if shard.GetShard().GetServing() && !slices.Contains(
				[]controlv1.Health{controlv1.Health_HEALTH_DOWN, controlv1.Health_HEALTH_UNKNOWN}, shard.GetHealth()) {
				shards = append(shards, shard.GetName())
			}
		}
		if !constraint.Applies(vschemas.Keyspace(ks.GetName())) || shards == nil {
			continue
		}
		k, err := s.readCatalog(ctx, ks.GetName(), shards...)
		if err != nil {
			f.Add(doctor.Info, "schema_unchecked", ks.GetName(), err.Error(), "run SHOW PELORUS DRIFT on a gateway")
			continue
		}
		loaded = append(loaded, k)
	}
	f.CheckSchemas(catalog.New(0, loaded...), vschemas)
}
