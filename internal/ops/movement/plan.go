package movement

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// diskSpaceFactor is the free space that the targets need, relative to the data size on the
// sources. It allows for indexes that grow in a different order, and for logs.
const diskSpaceFactor = 1.3

// mergeDiskSpaceFactor applies if rows from several sources are interleaved, which leaves pages
// two-thirds full.
const mergeDiskSpaceFactor = 2

// Primaries returns the primaries of the named shards. It fails unless every shard has the given
// serving state.
func (d Deps) Primaries(ctx context.Context, keyspace string, names []string, serving bool) ([]*shards.Primary, error) {
	out := make([]*shards.Primary, len(names))
	find := shards.NewPrimaryFinder(d.Topo, len(names))
	errs := shards.ForEach(ctx, len(names), func(i int) (err error) {
		out[i], err = find(ctx, keyspace, names[i])
		return err
	})
	for i, p := range out {
		if errs[i] != nil {
			return nil, errs[i]
		}
		if p.Record.GetServing() != serving {
			problem := "is not serving"
			if !serving {
				problem = "is already serving"
			}
			return nil, run.Permanent(errcode.New(errcode.RefusedByState, p.Path()+" "+problem))
		}
	}
	return out, nil
}

func movementEnds(primaries []*shards.Primary, dbName string) []*reshardv1.MovementEnd {
	out := make([]*reshardv1.MovementEnd, len(primaries))
	for i, p := range primaries {
		out[i] = &reshardv1.MovementEnd{Keyspace: p.Record.Keyspace, Shard: p.Record.Name, Database: &dbName}
	}
	return out
}

// CheckTablets checks that the primaries respond and that the targets have disk space for the
// tables (all tables if the list is empty) of the database that has the name dbName on the sources.
func (d Deps) CheckTablets(
	ctx context.Context, sources, targets []*shards.Primary, dbName string, tables []string,
) error {
	return d.checkTablets(ctx, sources, targets, tables, func(int) []string { return []string{dbName} })
}

// CheckPartTablets is CheckTablets for all databases of a movement.
func (d Deps) CheckPartTablets(ctx context.Context, m *reshardv1.Movement, sources, targets []*shards.Primary) error {
	dbNames := map[string][]string{}
	for _, part := range move.Parts(m) {
		for _, e := range part.GetSources() {
			dbNames[e.GetShard()] = append(dbNames[e.GetShard()], e.GetDatabase())
		}
	}
	return d.checkTablets(ctx, sources, targets, nil,
		func(at int) []string { return dbNames[sources[at].Shard] })
}

// checkTablets is CheckTablets for the databases that dbNames returns for each source.
func (d Deps) checkTablets(
	ctx context.Context, sources, targets []*shards.Primary, tables []string, dbNames func(source int) []string,
) error {
	var used atomic.Uint64
	free := make([]*uint64, len(targets))
	all := slices.Concat(sources, targets)
	if err := cmp.Or(shards.ForEach(ctx, len(all), func(i int) error {
		p := all[i]
		resp, err := d.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return fmt.Errorf("read status of %s, the primary of %s: %w", p.Tablet.GetAlias(), p.Path(), err)
		}
		if isTarget := i >= len(sources); isTarget {
			free[i-len(sources)] = freeBytes(resp.Msg.GetStatus())
			return nil
		}
		for _, dbName := range dbNames(i) {
			schema, err := d.Agents.Agent(p.Tablet).GetSchema(ctx,
				connect.NewRequest(&tabletv1.GetSchemaRequest{Database: &dbName, Tables: tables, SizesOnly: new(true)}))
			if err != nil {
				return fmt.Errorf("read schema of %s: %w", p.Path(), err)
			}
			for _, t := range schema.Msg.GetTables() {
				used.Add(t.GetDataBytes())
			}
			shards.ReportProgress(ctx)
		}
		return nil
	})...); err != nil {
		return err
	}
	factor, err := diskFactorFor(sources, targets)
	if err != nil {
		return err
	}
	return checkDiskSpace(used.Load(), factor, free)
}

// diskFactorFor returns mergeDiskSpaceFactor if any target has several sources, and diskSpaceFactor
// otherwise.
func diskFactorFor(sources, targets []*shards.Primary) (float64, error) {
	into, err := move.StreamsInto(&reshardv1.Movement{
		Sources: movementEnds(sources, ""), Targets: movementEnds(targets, ""),
	})
	if slices.ContainsFunc(into, func(from []int) bool { return len(from) > 1 }) {
		return mergeDiskSpaceFactor, err
	}
	return diskSpaceFactor, err
}

func freeBytes(s *tabletv1.FullStatus) *uint64 {
	if s.GetServer() == nil {
		return nil
	}
	return s.Server.DiskFreeBytes
}

// checkDiskSpace fails if the targets together have less than factor times used bytes free. It
// passes if the free space of any target is unknown (nil).
func checkDiskSpace(used uint64, factor float64, free []*uint64) error {
	var sum uint64
	for _, f := range free {
		if f == nil {
			return nil
		}
		sum += *f
	}
	needed := uint64(factor * float64(used))
	if sum >= needed {
		return nil
	}
	return preflight.Obstacle("the target shards",
		fmt.Sprintf("not enough disk space: the rows use %s on the source shards, so "+
			"the target shards need %s, but they have %s free",
			humanize.IBytes(used), humanize.IBytes(needed), humanize.IBytes(sum)),
		"free or add disk space")
}

// AutoIncrementTables returns the definitions of those tables that have an AUTO_INCREMENT column,
// by name.
func AutoIncrementTables(
	ctx context.Context, conn *client.Conn, database string, tables []*reshardv1.MovedTable,
) (map[string]*catalog.Table, error) {
	definitions, err := tabledef.Definitions(ctx, conn, database, TableNames(&reshardv1.Movement{Tables: tables}))
	out := map[string]*catalog.Table{}
	for _, t := range definitions {
		if t.AutoIncrement() != nil {
			out[t.Name] = t
		}
	}
	return out, err
}

// UnmovedTables returns the tables of a database that are not part of a movement, such as those
// created after it started.
func UnmovedTables(ctx context.Context, conn *client.Conn, database string, m *reshardv1.Movement) ([]string, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(database)+" AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')")
	if err != nil {
		return nil, err
	}
	known := move.NameSet(TableNames(m))
	var out []string
	for _, r := range rows {
		if !known[r[0].String()] && !staysBehind(m, r[0].String()) {
			out = append(out, r[0].String())
		}
	}
	return out, nil
}

// staysBehind reports whether a movement never moves a table. Another database builds its own
// global indexes, and an external server needs none.
func staysBehind(m *reshardv1.Movement, table string) bool {
	leavesIndexes := move.AcrossDatabases(m) || move.Imports(m)
	return reserved.IsHelperTable(table) || leavesIndexes && reserved.IsIndexTable(table)
}
