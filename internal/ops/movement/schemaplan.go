package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Planned is like TrafficSwitcher.Plan. The steps of a dry run share one result.
func (j *Job) Planned(ctx context.Context, w *run.Work) (m *reshardv1.Movement, err error) {
	if !w.Dry() {
		return j.Switcher.Plan(shards.WithProgress(ctx, w.Progress))
	}
	if j.dryPlan == nil {
		if j.dryPlan, err = j.Switcher.Plan(ctx); err != nil {
			j.dryPlan = nil
		}
	}
	return proto.CloneOf(j.dryPlan), err
}

// PlanSchema completes a movement that has its tables. It puts them in the order of their foreign
// keys, and adds the views, routines, triggers and events. Pass the result to Report.
func (j *Job) PlanSchema(ctx context.Context, m *reshardv1.Movement) error {
	r := j.newReview(ctx, m)
	_, errs, err := r.all(ctx, move.Parts(m), func(part *reshardv1.Movement, plan *objectPlan) error {
		cascades, err := j.sortTables(ctx, part)
		if err != nil {
			return err
		}
		// All rows of a compact database stay together, so its cascades work on any shard.
		hasSpreadCascades := cascades && !isCompact(m, part)
		if len(plan.Objects) > 0 || plan.sourceHasSequences() || hasSpreadCascades {
			return r.checkOnTargets(ctx, part)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return errors.Join(append(errs, checkTriggerCount(m), j.checkConnections(ctx, m), j.checkRowsAtHome(ctx, m))...)
}

// sortTables puts the parents of cascades before their children, and reports whether there are any.
// Streams copy in this order, and a cascade finds children only through parents that are copied.
func (j *Job) sortTables(ctx context.Context, part *reshardv1.Movement) (cascades bool, _ error) {
	source := part.GetSources()[0]
	err := j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
		keys, err := tabledef.CascadingKeys(ctx, conn, source.GetDatabase())
		if err != nil {
			return err
		}
		cascades = len(keys) > 0
		specs := tablesByName(part)
		for i, name := range move.ParentsFirst(TableNames(part), keys) {
			part.Tables[i] = specs[name]
		}
		return nil
	})
	return cascades, err
}

// targetSchema returns the moved part of a source's schema under the vschemas of the targets.
func (r *review) targetSchema(
	ctx context.Context, part *reshardv1.Movement,
) (constraint.Schema, *catalog.Shard, error) {
	vschemas, err := r.compile()
	if err != nil {
		return constraint.Schema{}, nil, err
	}
	at, err := r.objectSource(ctx, part)
	if err != nil {
		return constraint.Schema{}, nil, err
	}
	source, err := r.Primary(ctx, part.GetSources()[at].GetKeyspace(), part.GetSources()[at].GetShard())
	if err != nil {
		return constraint.Schema{}, nil, err
	}
	shard, err := r.movedSchema(ctx, part, source)
	if err != nil {
		return constraint.Schema{}, nil, err
	}
	database := move.TargetDatabase(part)
	schema := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, catalog.Merge(database, shard))}
	if convertsTriggers(r.whole) && hasTrigger(part.GetObjects()) {
		schema = schema.AsCreated(database)
	}
	return schema, shard, nil
}

// checkOnTargets reports invalid views, which cannot be created. It also reports the cascades and
// stored code that would not work under the vschema of the targets, and that gateways would refuse.
func (r *review) checkOnTargets(ctx context.Context, m *reshardv1.Movement) error {
	if r.compile == nil {
		return nil
	}
	database := move.TargetDatabase(m)
	schema, shard, err := r.targetSchema(ctx, m)
	if err != nil {
		return err
	}
	// MariaDB shows an account without EXECUTE no columns for a view that calls a function. The
	// targets reject such a source's invalid views instead.
	hidesColumns := false
	if from := m.GetSources()[0]; IsExternal(from) {
		source, err := r.Primary(ctx, from.GetKeyspace(), from.GetShard())
		if err != nil {
			return err
		}
		hidesColumns = source.Tablet.GetSourceOf().GetImport().GetSource().GetFlavor() == "mariadb"
	}
	var errs []error
	for _, t := range shard.Tables {
		if t.View != nil && len(t.Columns) == 0 && !hidesColumns {
			errs = append(errs,
				preflight.Obstacle("view "+t.Name, "it uses something that does not exist", "repair or drop it"))
		}
	}
	// A database that is still being created has no compiled vschema.
	if schema.VSchema.Database(database) == nil {
		return errors.Join(errs...)
	}
	errs = append(errs, checkSequences(m, schema.VSchema, shard))
	for _, f := range schema.Faults(database) {
		// Other checks report missing vschema entries, and keys that link different shards.
		lacksEntry := f.Deferred && !strings.Contains(f.Reason, "may need")
		linksShards := strings.HasPrefix(f.Object, "foreign key") && !strings.HasPrefix(f.Reason, "with ON")
		if lacksEntry || linksShards {
			continue
		}
		fix := f.Fix
		if f.OptOut != "" {
			fix += ", or accept that with " + f.OptOut
			if strings.Contains(f.OptOut, string(vschema.AutoIncrement)) {
				fix += " and add the sharding column to its primary key"
			}
		}
		errs = append(errs, preflight.Obstacle(strings.Replace(f.Object, " "+database+".", " ", 1),
			"it cannot work on the shards of "+database+": "+f.Reason, fix))
	}
	return errors.Join(errs...)
}

// movedSchema reads the part of a source's schema that moves.
func (j *Job) movedSchema(ctx context.Context, m *reshardv1.Movement, source *shards.Primary) (*catalog.Shard, error) {
	r := j.AdminSchema(ctx, source, m.GetSources()[0].GetDatabase())
	shard, err := r.Shard(source.Shard)
	if err != nil {
		return nil, fmt.Errorf("read the schema of %s: %w", source.Path(), err)
	}
	events, err := r.Events()
	moved := stored.Index(m.GetObjects())
	shard.Routines = slices.DeleteFunc(append(shard.Routines, events...), func(r *catalog.Routine) bool {
		return moved[stored.ID{Kind: r.Kind, Name: strings.ToLower(r.Name)}] == nil
	})
	tables := tablesByName(m)
	for name := range shard.Tables {
		if tables[name] == nil && moved[stored.ID{Kind: stored.View, Name: name}] == nil {
			delete(shard.Tables, name)
		}
	}
	return shard, err
}

// checkNewObjects rejects a switch if the objects that were created or changed since the workflow
// started have obstacles. Reverse traffic is not checked against the vschema.
func (j *Job) checkNewObjects(ctx context.Context, m *reshardv1.Movement) error {
	if !move.MovesObjects(m) {
		return nil
	}
	// The review adds the objects to the movement, and a check must leave it unchanged.
	m = proto.CloneOf(m)
	r := j.newReview(ctx, m)
	// Objects in a compact database work on any shard. copyObjects finds their other obstacles, and
	// can tell those of a database that is changing.
	parts := slices.DeleteFunc(move.Parts(m), func(part *reshardv1.Movement) bool { return isCompact(m, part) })
	_, errs, err := r.all(ctx, parts, func(part *reshardv1.Movement, plan *objectPlan) error {
		if len(plan.Objects) == 0 || move.IsReverse(m) {
			return nil
		}
		return r.checkOnTargets(ctx, part)
	})
	return preflight.Report(append(errs, err)...)
}

// maxUncheckedStreams is the number of streams into one server for which any has room.
const maxUncheckedStreams = 80

// checkConnections returns an Obstacle for each server that has too few connections for its
// incoming streams, before or after a cutover. Between keyspaces, each shard gets a stream from
// every shard of the other side.
func (j *Job) checkConnections(ctx context.Context, m *reshardv1.Movement) error {
	reversed := proto.CloneOf(m)
	move.Reverse(reversed)
	var errs []error
	for _, direction := range []*reshardv1.Movement{m, reversed} {
		into, err := move.StreamsInto(direction)
		if err != nil {
			return err
		}
		errs = append(errs, shards.ForEach(ctx, len(into), func(at int) error {
			streams := len(into[at])
			if streams <= maxUncheckedStreams {
				return nil
			}
			return j.OnPrimary(ctx, direction.GetTargets()[at], func(p *shards.Primary, conn *client.Conn) error {
				// The other half remains for the gateways.
				needed := strconv.Itoa(2 * streams)
				_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.max_connections >= "+needed)
				if err != nil || rows[0][0].String() == "1" {
					return err
				}
				return preflight.Obstacle("the servers of keyspace "+p.Keyspace,
					fmt.Sprintf("%d streams would connect to one of them", streams),
					"raise their max_connections to "+needed)
			})
		})...)
	}
	return errors.Join(errs...)
}

// SourceTables calls read for each source and returns the tables of the first. It adds an Obstacle
// to the errors for each source that has other tables.
func SourceTables(
	ctx context.Context, sources []*shards.Primary, read func(at int) ([]*reshardv1.MovedTable, error),
) ([]*reshardv1.MovedTable, error) {
	first, err := read(0)
	others := shards.ForEach(ctx, len(sources)-1, func(i int) error {
		tables, err := read(i + 1)
		return errors.Join(err, checkSameTables(first, tables, sources[0], sources[i+1]))
	})
	return first, errors.Join(err, errors.Join(others...))
}

// checkSameTables returns an Obstacle if two sources have different tables.
func checkSameTables(a, b []*reshardv1.MovedTable, first, second *shards.Primary) error {
	if slices.EqualFunc(a, b, func(x, y *reshardv1.MovedTable) bool { return x.GetName() == y.GetName() }) {
		return nil
	}
	return preflight.Obstacle("shard "+second.Path(), "it and "+first.Path()+" have different tables",
		"apply the schema to all shards first")
}
