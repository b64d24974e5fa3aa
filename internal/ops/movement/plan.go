package movement

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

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

// CheckTablets checks that the agents of the primaries respond.
func (d Deps) CheckTablets(ctx context.Context, sources, targets []*shards.Primary) error {
	all := slices.Concat(sources, targets)
	return cmp.Or(shards.ForEach(ctx, len(all), func(i int) error {
		p := all[i]
		_, err := d.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return fmt.Errorf("read status of %s, the primary of %s: %w", p.Tablet.GetAlias(), p.Path(), err)
		}
		return nil
	})...)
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
