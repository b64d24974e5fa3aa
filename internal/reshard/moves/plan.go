package moves

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// capability is what agents of both sides must know: that a shard may not serve, and streams.
const capability = "streams_1"

// room is how much more space the targets must have than the rows take on the sources: indexes that grow in another order, and logs.
const room = 1.3

// mingledRoom is that where the rows of several sources come to lie between each other, which leaves pages two thirds full.
const mingledRoom = 2

// Side reads who reigns over shards, which must all serve, or all not.
func (d Deps) Side(ctx context.Context, keyspace string, names []string, serving bool) ([]*servers.Primary, error) {
	var out []*servers.Primary
	for _, n := range names {
		p, err := servers.Find(ctx, d.Topo, keyspace, n)
		if err != nil {
			return nil, err
		}
		if p.Shard.GetServing() != serving {
			what := "does not serve"
			if !serving {
				what = "serves already"
			}
			return nil, run.NeverHeals(errcode.New(errcode.RefusedByState, p.Path()+" "+what))
		}
		out = append(out, p)
	}
	return out, nil
}

// Database is the name of a keyspace's database on its servers.
func (d Deps) Database(ctx context.Context, keyspace string) (string, error) {
	rec, _, err := d.Topo.Keyspace(ctx, keyspace)
	return cmp.Or(rec.GetDbName(), keyspace), err
}

// Ends are the shards of one keyspace as a movement has them.
func (d Deps) Ends(ctx context.Context, side []*servers.Primary) ([]*reshardv1.MovementEnd, error) {
	database, err := d.Database(ctx, side[0].Shard.GetKeyspace())
	return ends(side, database), err
}

func ends(side []*servers.Primary, database string) []*reshardv1.MovementEnd {
	out := make([]*reshardv1.MovementEnd, len(side))
	for i, p := range side {
		out[i] = &reshardv1.MovementEnd{Keyspace: p.Shard.Keyspace, Shard: p.Shard.Name, Database: &database}
	}
	return out
}

// Able asks the agents of all tablets whether they know what is expected of them, and whether the targets have room for tables; all if none are named. A replica that doesn't
// answer is left out; a primary must.
func (d Deps) Able(ctx context.Context, sources, targets []*servers.Primary, tables []string) error {
	var used uint64
	var free []*uint64 // of the targets' primaries
	for i, p := range slices.Concat(sources, targets) {
		tablets, err := d.Topo.Tablets(ctx, p.Shard.GetKeyspace(), p.Shard.GetName())
		if err != nil {
			return err
		}
		for _, t := range tablets {
			reigns := t.GetAlias() == p.Tablet.GetAlias()
			resp, err := d.Agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
			if err != nil {
				if reigns {
					return fmt.Errorf("the agent of %s, the primary of %s: %w", t.GetAlias(), p.Path(), err)
				}
				continue
			}
			status := resp.Msg.GetStatus()
			if !slices.Contains(status.GetCapabilities().GetNames(), capability) {
				return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("the agent of %s is of release %s, which does not know streams: upgrade it first", t.GetAlias(), status.GetAgentVersion())))
			}
			if reigns && i >= len(sources) {
				free = append(free, freeBytes(status))
			}
		}
		if i >= len(sources) {
			continue
		}
		schema, err := d.Agents.Agent(p.Tablet).GetSchema(ctx, connect.NewRequest(&tabletv1.GetSchemaRequest{Tables: tables}))
		if err != nil {
			return fmt.Errorf("the tables of %s: %w", p.Path(), err)
		}
		for _, t := range schema.Msg.GetTables() {
			used += t.GetDataBytes()
		}
	}
	factor, err := roomFor(sources, targets)
	if err != nil {
		return err
	}
	return fits(used, factor, free)
}

// roomFor is room or mingledRoom.
func roomFor(sources, targets []*servers.Primary) (float64, error) {
	into, err := move.StreamsInto(&reshardv1.Movement{Sources: ends(sources, ""), Targets: ends(targets, "")})
	if slices.ContainsFunc(into, func(from []int) bool { return len(from) > 1 }) {
		return mingledRoom, err
	}
	return room, err
}

func freeBytes(s *tabletv1.FullStatus) *uint64 {
	if s.GetServer() == nil {
		return nil
	}
	return s.Server.DiskFreeBytes
}

// fits refuses rows that take used bytes if the disks of the targets have no room for factor times as many. One whose free bytes are nil is not known, and may have it.
func fits(used uint64, factor float64, free []*uint64) error {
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
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("the rows take %d MB on the source shards, for which the target shards need %d MB; they have %d MB free", used>>20, needed>>20, sum>>20)))
}

// Document is a keyspace's vschema as it is written; an empty one if there is none.
func (d Deps) Document(ctx context.Context, keyspace string) (*vschema.Document, error) {
	rec, _, err := d.Topo.VSchema(ctx, keyspace)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	doc, err := vschema.Parse(rec.GetJson())
	if err != nil {
		return nil, run.NeverHeals(fmt.Errorf("the vschema of %s: %w", keyspace, err))
	}
	return doc, nil
}

// Counting are the columns of a database that count up by themselves, by the names of their tables.
func Counting(ctx context.Context, conn *client.Conn, database string) (map[string]string, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = "+value.String(database)+" AND extra LIKE '%auto_increment%'")
	out := map[string]string{}
	for _, r := range rows {
		out[r[0].String()] = r[1].String()
	}
	return out, err
}

// EachCounts refuses a table whose column counts up on each of several shards that are to have all of its rows.
func EachCounts(table, column string) error {
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"column %s of table %s counts up, and each shard would give the rows of this reference table other numbers: let applications give them, and take AUTO_INCREMENT out of the column", column, table)))
}

// Placement says by what the rows of a table are placed in a keyspace, or why they can't be moved. It is nil where each shard has all of them.
func Placement(t *move.Table, keyspace string, doc *vschema.Document) (*reshardv1.Placement, error) {
	return PlacementAs(t, t.Name, func(column string) string { return column }, keyspace, doc)
}

// PlacementAs is Placement for rows that go into a table of another name, whose columns are known by from; "" if it is none of the table's.
func PlacementAs(t *move.Table, as string, from func(column string) string, keyspace string, doc *vschema.Document) (*reshardv1.Placement, error) {
	if !t.Copyable() {
		return nil, fmt.Errorf("table %s: %w", t.Name, copy.ErrNoKey)
	}
	if !doc.Sharded {
		return nil, nil
	}
	var known *vschema.TableDoc
	for name, d := range doc.Tables {
		if name == as {
			known = &d
		} else if strings.EqualFold(name, as) {
			return nil, fmt.Errorf("table %s is called %s in the vschema of %s, where gateways look for it: write it in the same way", as, name, keyspace)
		}
	}
	switch {
	case known == nil:
		return nil, fmt.Errorf("table %s is not in the vschema of %s, so nobody knows where its rows belong: add it with `pelorus vschema apply`", as, keyspace)
	case known.Type == vschema.TypeReference:
		return nil, nil
	case known.Pinned != "" || len(known.ColumnVindexes) == 0:
		return nil, fmt.Errorf("table %s has no vindex in the vschema of %s that places its rows", as, keyspace)
	}
	out := PlacedBy(doc, as)
	for i, c := range out.Columns {
		if out.Columns[i] = from(c); out.Columns[i] == "" {
			return nil, fmt.Errorf("column %s of table %s, by which the vschema of %s places its rows, is no column of table %s as it is", c, as, keyspace, t.Name)
		}
	}
	place, err := t.Placed(out)
	if err != nil {
		return nil, err
	}
	return out, place.Followable()
}

// PlacedBy is the vindex by which a vschema places the rows of a table; nil if it has none.
func PlacedBy(doc *vschema.Document, table string) *reshardv1.Placement {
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

// places refuses a switch after the vschema has changed where rows belong: they were copied to where they belonged before.
func (j *Job) places(ctx context.Context, m *reshardv1.Movement) error {
	from, to := m.GetSources()[0], m.GetTargets()[0]
	here, err := j.Document(ctx, from.GetKeyspace())
	if err != nil {
		return err
	}
	there, err := j.Document(ctx, to.GetKeyspace())
	if err != nil || len(m.GetTables()) == 0 {
		return err
	}
	return j.on(ctx, from, func(_ *servers.Primary, conn *client.Conn) error {
		list, err := diff.Tables(ctx, conn, from.GetDatabase(), TableNames(m))
		if err != nil {
			return err
		}
		for _, t := range list {
			at := tableOf(m, t)
			for _, side := range []struct {
				keyspace string
				doc      *vschema.Document
				was      *reshardv1.Placement
			}{{from.GetKeyspace(), here, m.GetTables()[at].GetOnSources()}, {to.GetKeyspace(), there, m.GetTables()[at].GetOnTargets()}} {
				now, err := Placement(t, side.keyspace, side.doc)
				if err == nil && proto.Equal(now, side.was) {
					continue
				}
				return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
					"the vschema of %s says since %s began that the rows of table %s belong elsewhere: put its vindex back as it was, or cancel and begin anew (%v)", side.keyspace, j.ID, t.Name, err)))
			}
		}
		return nil
	})
}

// Strangers are the tables of a database that a movement does not know: they were made after it began.
func Strangers(ctx context.Context, conn *client.Conn, database string, m *reshardv1.Movement) ([]string, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+value.String(database)+" AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')")
	if err != nil {
		return nil, err
	}
	known := TableNames(m)
	var out []string
	for _, r := range rows {
		if !slices.Contains(known, r[0].String()) {
			out = append(out, r[0].String())
		}
	}
	return out, nil
}
