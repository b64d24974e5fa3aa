package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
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
func (d Deps) Primaries(ctx context.Context, keyspace string, names []string, serving bool) ([]*Primary, error) {
	out := make([]*Primary, len(names))
	find := NewPrimaryFinder(d.Topo, len(names))
	errs := ForEach(ctx, len(names), func(i int) (err error) {
		out[i], err = find(ctx, keyspace, names[i])
		return err
	})
	for i, p := range out {
		if errs[i] != nil {
			return nil, errs[i]
		}
		if p.Shard.GetServing() != serving {
			problem := "is not serving"
			if !serving {
				problem = "is already serving"
			}
			return nil, run.Permanent(errcode.New(errcode.RefusedByState, p.Path()+" "+problem))
		}
	}
	return out, nil
}

// Database returns the name of a keyspace's database on its servers.
func (d Deps) Database(ctx context.Context, keyspace string) (string, error) {
	rec, _, err := d.Topo.Keyspace(ctx, keyspace)
	return cmp.Or(rec.GetDbName(), keyspace), err
}

// MovementEnds converts the shards of one keyspace into sources or targets of a movement.
func (d Deps) MovementEnds(ctx context.Context, primaries []*Primary) ([]*reshardv1.MovementEnd, error) {
	database, err := d.Database(ctx, primaries[0].Shard.GetKeyspace())
	return movementEnds(primaries, database), err
}

func movementEnds(primaries []*Primary, database string) []*reshardv1.MovementEnd {
	out := make([]*reshardv1.MovementEnd, len(primaries))
	for i, p := range primaries {
		out[i] = &reshardv1.MovementEnd{Keyspace: p.Shard.Keyspace, Shard: p.Shard.Name, Database: &database}
	}
	return out
}

// CheckTablets checks that the primaries respond and that the targets have disk space for the
// tables (all tables if the list is empty).
func (d Deps) CheckTablets(ctx context.Context, sources, targets []*Primary, tables []string) error {
	var used atomic.Uint64
	free := make([]*uint64, len(targets))
	all := slices.Concat(sources, targets)
	if err := cmp.Or(ForEach(ctx, len(all), func(i int) error {
		p := all[i]
		resp, err := d.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return fmt.Errorf("read status of %s, the primary of %s: %w", p.Tablet.GetAlias(), p.Path(), err)
		}
		if isTarget := i >= len(sources); isTarget {
			free[i-len(sources)] = freeBytes(resp.Msg.GetStatus())
			return nil
		}
		schema, err := d.Agents.Agent(p.Tablet).GetSchema(ctx,
			connect.NewRequest(&tabletv1.GetSchemaRequest{Tables: tables, SizesOnly: new(true)}))
		if err != nil {
			return fmt.Errorf("read schema of %s: %w", p.Path(), err)
		}
		for _, t := range schema.Msg.GetTables() {
			used.Add(t.GetDataBytes())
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
func diskFactorFor(sources, targets []*Primary) (float64, error) {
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

// VSchemaDocument returns the uncompiled vschema of a keyspace, or an empty one if it has none.
func (d Deps) VSchemaDocument(ctx context.Context, keyspace string) (*vschema.Document, error) {
	rec, _, err := d.Topo.VSchema(ctx, keyspace)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	doc, err := vschema.Parse(rec.GetJson())
	if err != nil {
		return nil, run.Permanent(fmt.Errorf("parse vschema of %s: %w", keyspace, err))
	}
	return doc, nil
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

// Placement returns the vindex and columns that shard a table in a keyspace, or an error if the
// table cannot be moved. It returns nil if every shard holds all rows.
func Placement(t *move.Table, keyspace string, doc *vschema.Document) (*reshardv1.Placement, error) {
	return PlacementAs(t, t.Name, func(column string) string { return column }, keyspace, doc)
}

// PlacementAs is like Placement for rows that go into a table named as. from maps a column of that
// table to a column of t, or to "" if there is none.
func PlacementAs(
	t *move.Table, as string, from func(column string) string, keyspace string, doc *vschema.Document,
) (*reshardv1.Placement, error) {
	refuse := func(problem, fix string) (*reshardv1.Placement, error) {
		return nil, preflight.Obstacle("table "+as, problem, fix)
	}
	if !t.Streamable() {
		return refuse("its key has a generated column, so it cannot be copied online",
			"add a unique key on NOT NULL columns that are not generated")
	}
	if !doc.Sharded {
		return nil, nil
	}
	doc = doc.ForTable(as)
	known, listed := doc.Tables[as]
	if !listed {
		for name := range doc.Tables {
			if strings.EqualFold(name, as) {
				return refuse("it is spelled "+name+" in the vschema of "+keyspace,
					"use the same case so that gateways can find it")
			}
		}
	}
	switch {
	case !listed:
		return refuse("it is not in the vschema of "+keyspace+", so its rows cannot be routed",
			"add it with `pelorus vschema apply`; `pelorus vschema suggest` proposes an entry")
	case known.Type == vschema.TypeReference:
		return nil, nil
	case known.Pinned != "":
		return move.Pinned(known.Pinned), nil
	case len(known.ColumnVindexes) == 0:
		return refuse("it has no primary vindex in the vschema of "+keyspace, "add one with `pelorus vschema apply`")
	}
	out := PrimaryVindex(doc, as)
	for i, c := range out.Columns {
		if out.Columns[i] = from(c); out.Columns[i] == "" {
			return refuse("its sharding column "+c+" in the vschema of "+keyspace+
				" must be an unmodified column of table "+t.Name, "choose another column")
		}
	}
	placement, err := t.PlacementFromProto(out)
	if err == nil {
		err = placement.CheckStreamable()
	}
	if err != nil {
		fix := ""
		if e, ok := errors.AsType[*move.PlacementError](err); ok {
			err, fix = e.Problem, e.Fix // the refusal names the table itself
		}
		return refuse(err.Error(), cmp.Or(fix, "correct its primary vindex in the vschema of "+keyspace))
	}
	return out, nil
}

// PrimaryVindex returns the primary vindex of a table in a vschema, or nil if it has none.
func PrimaryVindex(doc *vschema.Document, table string) *reshardv1.Placement {
	doc = doc.ForTable(table)
	list := doc.Tables[table].ColumnVindexes
	if len(list) == 0 {
		return nil
	}
	v := doc.Vindexes[list[0].Name]
	out := &reshardv1.Placement{Vindex: &v.Type, Params: v.Params, Columns: slices.Clone(list[0].Columns)}
	if list[0].Column != "" {
		out.Columns = []string{list[0].Column}
	}
	return out
}

// checkVindexesUnchanged rejects a cutover if a primary vindex has changed, because the rows were
// distributed by the old one.
func (j *Job) checkVindexesUnchanged(ctx context.Context, m *reshardv1.Movement) error {
	from, to := m.GetSources()[0], m.GetTargets()[0]
	sourceDoc, err := j.VSchemaDocument(ctx, from.GetKeyspace())
	if err != nil {
		return err
	}
	targetDoc, err := j.VSchemaDocument(ctx, to.GetKeyspace())
	if err != nil || len(m.GetTables()) == 0 {
		return err
	}
	return j.OnPrimary(ctx, from, func(_ *Primary, conn *client.Conn) error {
		list, err := tabledef.Load(ctx, conn, from.GetDatabase(), TableNames(m))
		if err != nil {
			return err
		}
		specs := tablesByName(m)
		for _, t := range list {
			for _, side := range []struct {
				keyspace string
				doc      *vschema.Document
				planned  *reshardv1.Placement
			}{
				{from.GetKeyspace(), sourceDoc, specs[t.Name].GetOnSources()},
				{to.GetKeyspace(), targetDoc, specs[t.Name].GetOnTargets()},
			} {
				current, err := Placement(t, side.keyspace, side.doc)
				if err == nil && proto.Equal(current, side.planned) {
					continue
				}
				cause := ""
				if err != nil {
					cause = fmt.Sprintf(" (%v)", err)
				}
				return run.Refused(
					"the vschema of %s has changed since %s started, and rows of table %s now belong elsewhere%s; "+
						"restore the vindex, or cancel and recreate the workflow",
					side.keyspace, j.ID, t.Name, cause)
			}
		}
		return nil
	})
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

// staysBehind reports whether a movement never moves a table. Another keyspace builds its own
// global indexes.
func staysBehind(m *reshardv1.Movement, table string) bool {
	return move.IsHelperTable(table) || move.AcrossKeyspaces(m) && catalog.IsIndexTable(table)
}
