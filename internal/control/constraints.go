package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func servingShardNames(k *vschema.Keyspace) (names []string) {
	for _, shard := range k.Shards {
		names = append(names, shard.Name)
	}
	return names
}

// checkVSchemaAgainstServers refuses a vschema that would break a constraint or hide rows. If the
// servers cannot be read, a vschema that changes no placement is accepted with a warning.
func (s *Server) checkVSchemaAgainstServers(
	ctx context.Context, keyspace string, from, to map[string]vschema.Input,
) (warnings []string, _ error) {
	before, _ := vschema.NewCluster(from, "", 0) // the caller has reported the problems
	after, _ := vschema.NewCluster(to, "", 0)
	old, next := before.Keyspace(keyspace), after.Keyspace(keyspace)
	movements, err := s.Topo.Movements(ctx)
	if err == nil {
		err = move.CheckVSchemaChange(movements, old, next)
	}
	if err != nil || old == nil || !constraint.Applies(next) {
		return nil, err
	}
	shards, err := s.Topo.Shards(ctx, keyspace)
	if err != nil || !slices.ContainsFunc(shards, func(shard *topov1.Shard) bool { return shard.GetTerm() > 0 }) {
		return nil, err // no shard has ever had a primary
	}
	replaces, related := false, map[*vschema.Keyspace]bool{next: true}
	for _, t := range next.Tables() {
		replaces = replaces || old.Sharded && old.Table(t.Name) != nil &&
			!constraint.SamePlacement(old.Table(t.Name), t)
		related[cmp.Or(t.Source, t).Keyspace] = true
		for _, cv := range t.ColumnVindexes {
			related[cmp.Or(cv.Lookup, t).Keyspace] = true
		}
	}
	var loaded []*catalog.Keyspace
	for k := range related {
		limited, cancel := context.WithTimeout(ctx, schemaCheckTimeout)
		schema, err := s.readCatalog(limited, k.Name, servingShardNames(k)...)
		cancel()
		switch {
		case err == nil:
			loaded = append(loaded, schema)
		case k == next && replaces:
			return nil, refused(fmt.Sprintf("cannot check that the tables whose placement changes are empty: %v; "+
				"repeat the command later, or use --force", err))
		default:
			warnings = append(warnings, fmt.Sprintf("the tables of %s were not checked: %v", k.Name, err))
		}
	}
	schema := constraint.Schema{VSchema: before, Catalog: catalog.New(0, loaded...)}
	return warnings, schema.CheckVSchema(after, s.shardQuery(ctx, after))
}

// checkDDL refuses statements that would break a constraint or hide rows.
func (s *Server) checkDDL(ctx context.Context, vschemas *vschema.Cluster, keyspace string, statements []string) error {
	k := vschemas.Keyspace(keyspace)
	if k == nil || (!constraint.Applies(k) || len(k.Tables()) == 0) && k.ForeignKeyMode != "disallow" {
		return nil
	}
	current, err := s.readCatalog(ctx, keyspace, servingShardNames(k)...)
	if err != nil {
		return err
	}
	schema := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, current), Mode: constraint.ModeOf(current)}
	return schema.CheckDDL(keyspace, statements, s.shardQuery(ctx, vschemas))
}

func (s *Server) shardQuery(ctx context.Context, vschemas *vschema.Cluster) constraint.Query {
	return func(keyspace, sql string) (map[string][]string, error) {
		record, _, err := s.Topo.Keyspace(ctx, keyspace)
		if err != nil {
			return nil, err
		}
		primaries, err := s.primaries(ctx, keyspace, servingShardNames(vschemas.Keyspace(keyspace)))
		out := map[string][]string{}
		for i := 0; err == nil && i < len(primaries); i++ {
			out[primaries[i].shard], err = s.readColumn(ctx, primaries[i], cmp.Or(record.GetDbName(), keyspace), sql,
				true)
		}
		return out, err
	}
}

// readColumn runs a statement and returns the first column of its rows. A statement on
// application tables must set asOwner, because a user may have replaced one with a view.
func (s *Server) readColumn(
	ctx context.Context, p shardPrimary, database, sql string, asOwner bool,
) (values []string, _ error) {
	resp, err := s.Agents.Agent(p.tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
		Sql: &sql, Database: &database, MaxRows: new(uint32(constraint.SampleRows)), AsOwner: &asOwner,
	}))
	if err != nil {
		return nil, fmt.Errorf("query shard %s: %w", p.shard, err)
	}
	for _, row := range resp.Msg.GetRows() {
		values = append(values, string(row.GetValues()[0].GetText()))
	}
	return values, nil
}

// resetCounters restarts the AUTO_INCREMENT counters after DDL. A failure only leaves a gap.
func (s *Server) resetCounters(
	ctx context.Context, k *vschema.Keyspace, database string, primaries []shardPrimary, statements []string,
) {
	at := slices.IndexFunc(primaries, func(p shardPrimary) bool {
		return constraint.Applies(k) && len(k.Shards) > 0 && p.shard == k.Shards[0].Name
	})
	first := func(ctx context.Context, sql string) (autoinc.Result, error) {
		values, err := s.readColumn(ctx, primaries[at], database, sql, false)
		return autoinc.Result{Value: strings.Join(values, "")}, err
	}
	for _, sql := range statements {
		stmt, _ := parse.Parse([]byte(sql), parse.Mode{})
		for _, table := range constraint.ResetTables([]byte(sql), stmt, parse.Mode{}) {
			if at < 0 || k.Table(table) == nil {
				continue
			}
			if err := autoinc.Reset(ctx, first, database, table); err != nil {
				s.Log.Info("cannot reset an AUTO_INCREMENT counter", "keyspace", k.Name, "table", table, "error", err)
			}
		}
	}
}
