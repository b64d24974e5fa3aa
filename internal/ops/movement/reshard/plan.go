package reshard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Plan implements movement.TrafficSwitcher. Its errors are permanent, except those caused by an
// unreachable component.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	if err := Check(j.spec); err != nil {
		return nil, err
	}
	sources, err := j.Primaries(ctx, j.spec.GetKeyspace(), j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Primaries(ctx, j.spec.GetKeyspace(), j.spec.GetTargetShards(), false)
	if err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{
		Workflow: &j.ID, Generation: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		NoThrottle: j.spec.NoThrottle, CopyFrom: j.spec.GetCopyFrom(),
	}
	m.OnDdl, m.Priority = j.spec.OnDdl, j.spec.Priority
	first, err := j.ResolveForReshard(ctx, j.spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	m.Sources = first.Ends(j.spec.GetSourceShards())
	m.Targets = first.Ends(j.spec.GetTargetShards())
	if !bytes.Equal(first.Home(), vschema.DefaultHome()) {
		m.Home = first.Home()
	}
	// Obstacles are collected and not returned, so that the operator sees all of them in one
	// report.
	_, err = j.spreadVSchema(ctx, first)
	found := []error{err, materialize.CheckReshard(ctx, j.Deps, j.spec.GetKeyspace())}
	wanted, err := j.FurtherDatabases(ctx, m)
	if err != nil {
		return nil, err
	}
	var obstacles map[string]error
	if m.Databases, obstacles, err = j.NewDatabases(ctx, m, wanted); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(obstacles)) {
		found = append(found, obstacles[name])
	}
	found = append(found, j.CheckTablets(ctx, sources, targets))

	byShard := map[string]*shards.Primary{}
	for _, p := range sources {
		byShard[p.Shard] = p
	}
	parts := move.Parts(m)
	found = append(found, movement.ForEachPart(ctx, parts, func(i int) (err error) {
		part, db := parts[i], first
		if i > 0 {
			if db, err = movement.NewDatabase(wanted[move.SourceDatabase(part)]); err != nil {
				return err
			}
		}
		var holders []*shards.Primary
		for _, e := range part.GetSources() {
			holders = append(holders, byShard[e.GetShard()])
		}
		part.Tables, err = movement.SourceTables(ctx, holders, func(at int) ([]*reshardv1.MovedTable, error) {
			return j.tables(ctx, holders[at], db)
		})
		return err
	})...)
	for _, part := range parts {
		move.StorePart(m, part)
	}
	return m, preflight.Report(append(found, j.checkKeysAcrossDatabases(ctx, m), j.PlanSchema(ctx, m))...)
}

// CheckSources makes the checks of the tables that need no target, so that no servers are started
// for a reshard that cannot run. A *preflight.ReportError lists the obstacles. Any other error
// means that the checks could not be made.
func CheckSources(ctx context.Context, d movement.Deps, spec *reshardv1.ReshardSpec) error {
	j := kind{d}.newJob(nil, spec)
	sources, err := j.Primaries(ctx, spec.GetKeyspace(), spec.GetSourceShards(), true)
	if err != nil {
		return err
	}
	databases, err := j.movedDatabases(ctx)
	if err != nil {
		return err
	}
	var found []error
	for _, db := range databases {
		holders := sources // a compact database has no tables on the other shards
		if db.Spread {
			holders = sources[:1]
		}
		for _, p := range holders {
			_, err := j.tables(ctx, p, db)
			found = append(found, preflight.In(db.Name, err))
		}
	}
	return preflight.Report(found...)
}

// movedDatabases returns the keyspace's first database, and the others that the sources have.
func (j *job) movedDatabases(ctx context.Context) ([]*movement.Database, error) {
	first, err := j.ResolveForReshard(ctx, j.spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	further, err := j.FurtherDatabases(ctx, &reshardv1.Movement{
		Sources: first.Ends(j.spec.GetSourceShards()), Targets: first.Ends(j.spec.GetTargetShards()),
	})
	if err != nil {
		return nil, err
	}
	databases := []*movement.Database{first}
	for _, name := range slices.Sorted(maps.Keys(further)) {
		db, err := movement.NewDatabase(further[name])
		if err != nil {
			return nil, err
		}
		databases = append(databases, db)
	}
	return databases, nil
}

// Estimate predicts a reshard whose targets need not exist yet. Each will have that many tablets.
func Estimate(
	ctx context.Context, d movement.Deps, spec *reshardv1.ReshardSpec, tablets int,
) (*estimate.Estimate, error) {
	j := kind{d}.newJob(nil, spec)
	databases, err := j.movedDatabases(ctx)
	if err != nil {
		return nil, err
	}
	first := databases[0]
	m := &reshardv1.Movement{Sources: first.Ends(spec.GetSourceShards()), Targets: first.Ends(spec.GetTargetShards())}
	var parts []*reshardv1.Movement
	for _, db := range databases {
		part := move.PartOf(m,
			&reshardv1.MovedDatabase{Name: &db.Name, DbName: &db.DBName, Home: db.Home(), Spread: &db.Spread})
		if len(part.GetSources()) == 0 {
			continue
		}
		p, err := j.Primary(ctx, spec.GetKeyspace(), part.GetSources()[0].GetShard())
		if err != nil {
			return nil, err
		}
		if part.Tables, err = j.tables(ctx, p, db); err != nil {
			return nil, err
		}
		parts = append(parts, part)
	}
	work, err := j.WorkOf(ctx, parts, true)
	if err != nil {
		return nil, err
	}
	work.NewTablets = tablets
	return d.Sizer().Estimate(ctx, work)
}

// Check verifies that the source and target shards cover the same key range without gaps or
// overlaps.
func Check(spec *reshardv1.ReshardSpec) error {
	source, err := combinedRange(spec.GetSourceShards())
	if err != nil {
		return err
	}
	target, err := combinedRange(spec.GetTargetShards())
	if err != nil {
		return err
	}
	if !source.Equal(target) {
		return run.Permanent(errcode.New(errcode.WorkflowInvalid,
			fmt.Sprintf("the source shards cover %s and the target shards %s; both must have the same key range",
				source.Name(), target.Name())))
	}
	for _, s := range spec.GetSourceShards() {
		if slices.Contains(spec.GetTargetShards(), s) {
			return run.Permanent(errcode.New(errcode.WorkflowInvalid, "shard "+s+" is both a source and a target"))
		}
	}
	return nil
}

// combinedRange returns the key range that the shards cover. It fails if they have a gap or
// overlap.
func combinedRange(names []string) (vindex.KeyRange, error) {
	if len(names) == 0 {
		return vindex.KeyRange{},
			run.Permanent(errcode.New(errcode.WorkflowInvalid, "both source and target shards must be named"))
	}
	var list []vindex.KeyRange
	for _, n := range names {
		r, err := vindex.ParseShardName(n)
		if err != nil {
			return r, run.Permanent(errcode.Wrap(errcode.WorkflowInvalid, err, "shard "+n))
		}
		list = append(list, r)
	}
	slices.SortFunc(list, vindex.CompareRanges)
	for i := range list[1:] {
		if len(list[i].End) == 0 || !bytes.Equal(list[i].End, list[i+1].Start) {
			return vindex.KeyRange{}, run.Permanent(errcode.New(errcode.WorkflowInvalid,
				fmt.Sprintf("shards %s and %s leave a gap or overlap", list[i].Name(), list[i+1].Name())))
		}
	}
	return vindex.KeyRange{Start: list[0].Start, End: list[len(list)-1].End}, nil
}

// tables returns the tables that a database has on a source, with their placements.
func (j *job) tables(ctx context.Context, p *shards.Primary, db *movement.Database) ([]*reshardv1.MovedTable, error) {
	conn, err := shards.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := tabledef.Load(ctx, conn, db.DBName, nil)
	if err != nil {
		return nil, err
	}
	var out []*reshardv1.MovedTable
	errs := []error{
		preflight.CheckGTIDs(ctx, conn), preflight.CheckTables(ctx, conn, db.DBName, nil),
		j.CheckStrayTables(ctx, conn, db.DBName),
	}
	for _, t := range list {
		if reserved.IsHelperTable(t.Name) {
			continue
		}
		placement, err := db.Placement(t)
		out = append(out, &reshardv1.MovedTable{Name: &t.Name, OnSources: placement, OnTargets: placement})
		errs = append(errs, err)
	}
	// All rows of a compact database stay together.
	if db.Spread {
		errs = append(errs, checkOwnKeys(ctx, conn, db, "", out, len(j.spec.GetTargetShards())),
			j.checkAutoIncrement(ctx, conn, db.DBName, out, db.Doc))
	}
	return out, errors.Join(errs...)
}

// checkAutoIncrement rejects tables for which several shards would generate the same keys, because
// those rows could not be merged. Sharding columns are exempt, since their values are known before
// the row reaches a shard.
func (j *job) checkAutoIncrement(
	ctx context.Context, conn *client.Conn, database string, list []*reshardv1.MovedTable,
	doc *vschema.Document,
) error {
	if len(j.spec.GetSourceShards()) == 1 && len(j.spec.GetTargetShards()) == 1 {
		return nil
	}
	// Only one shard generates the keys of any other table.
	list = slices.DeleteFunc(slices.Clone(list), func(t *reshardv1.MovedTable) bool {
		return t.GetOnSources() == nil || move.IsPinned(t.GetOnSources())
	})
	if len(list) == 0 {
		return nil
	}
	definitions, err := movement.AutoIncrementTables(ctx, conn, database, list)
	if err != nil {
		return err
	}
	var errs []error
	for _, t := range list {
		definition := definitions[t.GetName()]
		if definition == nil {
			continue
		}
		sharding := t.GetOnSources().GetColumns()
		isShardingColumn := slices.ContainsFunc(sharding, func(c string) bool {
			return strings.EqualFold(c, definition.AutoIncrement().Name)
		})
		localCounter := doc.Tables[t.GetName()].AutoIncrement == nil &&
			doc.IsShardLocal(t.GetName(), vschema.AutoIncrement)
		if localCounter && !isShardingColumn {
			errs = append(errs, preflight.CheckLocalCounter(definition, sharding))
		}
	}
	return errors.Join(errs...)
}
