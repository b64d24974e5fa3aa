package reshard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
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
	db, err := j.Resolve(ctx, j.spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	m.Sources = db.Ends(j.spec.GetSourceShards())
	m.Targets = db.Ends(j.spec.GetTargetShards())
	// Obstacles are collected and not returned, so that the operator sees all of them in one
	// report.
	found := []error{j.CheckTablets(ctx, sources, targets, db.DBName, nil)}
	if !db.Doc.Sharded {
		found = append(found, preflight.Obstacle("the vschema of "+j.spec.GetKeyspace(), "it is not sharded",
			"set `sharded` and a vindex for each table with `pelorus vschema apply`"))
	}
	found = append(found, materialize.CheckReshard(ctx, j.Deps, j.spec.GetKeyspace()))
	m.Tables, err = movement.SourceTables(ctx, sources, func(at int) ([]*reshardv1.MovedTable, error) {
		return j.tables(ctx, sources[at], m.GetSources()[at].GetDatabase(), db)
	})
	found = append(found, err)
	return m, preflight.Report(append(found, j.PlanSchema(ctx, m))...)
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

// tables returns the tables of a source with their primary vindexes.
func (j *job) tables(
	ctx context.Context, p *movement.Primary, database string, db *movement.Database,
) ([]*reshardv1.MovedTable, error) {
	doc := db.Doc
	conn, err := movement.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := tabledef.Load(ctx, conn, database, nil)
	if err != nil {
		return nil, err
	}
	var out []*reshardv1.MovedTable
	errs := []error{preflight.CheckTables(ctx, conn, database, nil)}
	for _, t := range list {
		if move.IsHelperTable(t.Name) {
			continue
		}
		placement, err := db.Placement(t)
		out = append(out, &reshardv1.MovedTable{Name: &t.Name, OnSources: placement, OnTargets: placement})
		errs = append(errs, err)
	}
	targetVSchema := doc
	if len(j.spec.GetTargetShards()) == 1 {
		targetVSchema = nil
	}
	return out, errors.Join(append(errs,
		preflight.CheckForeignKeys(j.AdminSchema(ctx, p, database), out, targetVSchema),
		j.checkAutoIncrement(ctx, conn, database, out, doc))...)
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
	definitions, err := movement.AutoIncrementTables(ctx, conn, database, list)
	if err != nil {
		return err
	}
	var errs []error
	for _, t := range list {
		definition := definitions[t.GetName()]
		onSeveralShards := t.GetOnSources() != nil && !move.IsPinned(t.GetOnSources())
		if definition == nil || !onSeveralShards {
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
