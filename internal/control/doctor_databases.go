package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// tablesPerProbe limits the tables that one query tests for rows.
const tablesPerProbe = 200

// reachablePrimaries returns those of a keyspace's serving shards that are not known to be down.
func reachablePrimaries(ks *controlv1.KeyspaceStatus) (primaries []shards.Primary) {
	for _, shard := range ks.GetShards() {
		isDown := shard.GetHealth() == controlv1.Health_HEALTH_DOWN ||
			shard.GetHealth() == controlv1.Health_HEALTH_UNKNOWN
		if !shard.GetShard().GetServing() || isDown {
			continue
		}
		for _, t := range shard.GetTablets() {
			if t.GetTablet().GetAlias() == shard.GetShard().GetPrimary() {
				primaries = append(primaries, *shards.NewPrimary(shard.GetShard(), t.GetTablet(), 0))
			}
		}
	}
	return primaries
}

// checkDatabases compares the records of the databases with the primaries. Other checks report the
// topology and the primaries that do not respond.
func (s *Server) checkDatabases(ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse) {
	if status.Topology != nil {
		return
	}
	ctx, cancel := s.Topo.WithTimeout(ctx, schema.ReadTimeout, 8)
	defer cancel()
	for _, ks := range status.GetKeyspaces() {
		before, err := s.Topo.Databases(ctx, ks.GetName())
		if err != nil {
			continue
		}
		primaries := reachablePrimaries(ks)
		onServers := make([][]string, len(primaries))
		errs := fanout.Errors(fanout.Shards, primaries, func(i int, _ shards.Primary) error {
			ctx, cancel := context.WithTimeout(ctx, agentTimeout)
			defer cancel()
			return s.schemas().QueryPages(ctx, primaries[i],
				"SELECT schema_name FROM information_schema.schemata ORDER BY 1",
				func(row []string) { onServers[i] = append(onServers[i], row[0]) })
		})
		after, err := s.Topo.Databases(ctx, ks.GetName())
		for i, p := range primaries {
			if err == nil && errs[i] == nil {
				f.CheckDatabases(ks.GetName(), p.Shard, onServers[i], before, after)
			}
		}
	}
}

// checkSchemas compares the schemas of the reachable shards of each spread database.
func (s *Server) checkSchemas(ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse) {
	ctx, cancel := s.Topo.WithTimeout(ctx, schema.ReadTimeout, 8)
	defer cancel()
	vschemas, err := s.Topo.CompileVSchemas(ctx)
	if err != nil || status.Topology != nil {
		return // other findings report the topology
	}
	var loaded []*catalog.Database
	for _, ks := range status.GetKeyspaces() {
		primaries := reachablePrimaries(ks)
		var shards []string
		for _, p := range primaries {
			shards = append(shards, p.Shard)
		}
		all, err := s.Topo.Databases(ctx, ks.GetName())
		if err != nil {
			f.Add(doctor.Info, "schema_unchecked", ks.GetName(), err.Error(), "run SHOW PELORUS DRIFT on a gateway")
		}
		for _, d := range all {
			db := vschemas.Database(d.Name)
			// Thousands of compact tenants may have a remote key each, and none can drift.
			isChecked := constraint.Applies(db) && d.IsOnEveryShard()
			// During a move, one shard has a copy of the unsharded rows and lacks their triggers.
			if !isChecked || shards == nil || databases.IsMoving(ctx, s.Topo, d.Record) {
				continue
			}
			definitions, err := s.schemas().ReadCatalog(ctx, d.Name, shards...)
			if err == nil {
				loaded = append(loaded, definitions)
				err = s.checkRowsOffHome(ctx, f, d, db, definitions, primaries)
			}
			if err != nil {
				f.Add(doctor.Info, "schema_unchecked", d.Name, err.Error(), "run SHOW PELORUS DRIFT on a gateway")
			}
			if ctx.Err() != nil {
				break // all others would have the same finding
			}
		}
	}
	f.CheckSchemas(catalog.New(0, loaded...), vschemas)
}

// checkRowsOffHome looks for a row in each copy of an unsharded table that must be empty.
func (s *Server) checkRowsOffHome(
	ctx context.Context, f *doctor.Findings, d *topo.Database, db *vschema.Database, definitions *catalog.Database,
	primaries []shards.Primary,
) error {
	if !db.Sharded {
		return nil
	}
	var unsharded []*vschema.Table
	for _, def := range definitions.Tables() {
		isInternal := reserved.IsInternalTable(def.Name)
		isEverywhere := def.Drift == nil || !def.Drift.Whole
		if def.View != nil || isInternal || !isEverywhere {
			continue
		}
		if t := db.Resolve(def.Name); t != nil && t.Err() == nil && t.Placement() == vschema.Unsharded {
			unsharded = append(unsharded, t)
		}
	}
	found := make([][]string, len(primaries))
	errs := fanout.Errors(fanout.Shards, primaries, func(i int, _ shards.Primary) error {
		keys, err := vindex.ParseShardName(primaries[i].Shard)
		if err != nil {
			return err
		}
		isHere := func(t *vschema.Table) bool { return keys.Contains(t.KeyspaceID()) }
		for batch := range slices.Chunk(slices.DeleteFunc(slices.Clone(unsharded), isHere), tablesPerProbe) {
			probes := make([]string, len(batch))
			for at, t := range batch {
				probes[at] = fmt.Sprintf("(SELECT %d AS n FROM %s.%s LIMIT 1)", at, value.Ident(d.DBName),
					value.Ident(t.Name)+move.NoView)
			}
			query := "SELECT n FROM (" + strings.Join(probes, " UNION ALL ") + ") AS probes ORDER BY n"
			err := s.schemas().QueryPages(ctx, primaries[i], query, func(row []string) {
				if at, err := strconv.Atoi(row[0]); err == nil && at < len(batch) {
					found[i] = append(found[i], batch[at].Name)
				}
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	for i, p := range primaries {
		f.CheckRowsOffHome(d.Name, p.Shard, found[i])
	}
	return cmp.Or(errs...)
}
