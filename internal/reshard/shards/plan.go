package shards

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/reshard/movable"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
)

// Plan implements moves.Front. What it refuses never heals by itself, unless somebody was not reached.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	if err := Check(j.spec); err != nil {
		return nil, err
	}
	sources, err := j.Side(ctx, j.spec.GetKeyspace(), j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Side(ctx, j.spec.GetKeyspace(), j.spec.GetTargetShards(), false)
	if err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{Workflow: &j.ID, Leg: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(), FullSpeed: j.spec.FullSpeed}
	m.OnDdl, m.Priority = j.spec.OnDdl, j.spec.Priority
	if m.Sources, err = j.Ends(ctx, sources); err != nil {
		return nil, err
	}
	if m.Targets, err = j.Ends(ctx, targets); err != nil {
		return nil, err
	}
	if err := j.Able(ctx, sources, targets, nil); err != nil {
		return nil, err
	}
	doc, err := j.Document(ctx, j.spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	if !doc.Sharded {
		return nil, run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"the vschema of %s does not say how its rows are spread: give it `sharded` and a vindex for each table with `pelorus vschema apply`", j.spec.GetKeyspace())))
	}
	for i, p := range sources {
		tables, err := j.tables(ctx, p, m.GetSources()[i].GetDatabase(), doc)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			m.Tables = tables
		} else if !slices.EqualFunc(m.Tables, tables, func(a, b *reshardv1.MovedTable) bool { return a.GetName() == b.GetName() }) {
			return nil, run.NeverHeals(fmt.Errorf("%s has other tables than %s: apply the schema to all shards first", p.Path(), sources[0].Path()))
		}
	}
	return m, nil
}

// Check checks that both sides have the same keys, each once.
func Check(spec *reshardv1.ReshardSpec) error {
	source, err := span(spec.GetSourceShards())
	if err != nil {
		return err
	}
	target, err := span(spec.GetTargetShards())
	if err != nil {
		return err
	}
	if !source.Equal(target) {
		return run.NeverHeals(errcode.New(errcode.WorkflowInvalid,
			fmt.Sprintf("the source shards have the keys %s, and the target shards %s: both must have the same", source.Name(), target.Name())))
	}
	for _, s := range spec.GetSourceShards() {
		if slices.Contains(spec.GetTargetShards(), s) {
			return run.NeverHeals(errcode.New(errcode.WorkflowInvalid, "shard "+s+" is named on both sides"))
		}
	}
	return nil
}

// span is the range that shards have together, without a gap or an overlap.
func span(names []string) (vindex.KeyRange, error) {
	if len(names) == 0 {
		return vindex.KeyRange{}, run.NeverHeals(errcode.New(errcode.WorkflowInvalid, "both source and target shards must be named"))
	}
	var list []vindex.KeyRange
	for _, n := range names {
		r, err := vindex.ParseShardName(n)
		if err != nil {
			return r, run.NeverHeals(errcode.Wrap(errcode.WorkflowInvalid, err, "shard "+n))
		}
		list = append(list, r)
	}
	slices.SortFunc(list, vindex.CompareRanges)
	for i := range list[1:] {
		if len(list[i].End) == 0 || !bytes.Equal(list[i].End, list[i+1].Start) {
			return vindex.KeyRange{}, run.NeverHeals(errcode.New(errcode.WorkflowInvalid,
				fmt.Sprintf("shards %s and %s leave a gap or overlap", list[i].Name(), list[i+1].Name())))
		}
	}
	return vindex.KeyRange{Start: list[0].Start, End: list[len(list)-1].End}, nil
}

// tables are those of a source, with what places their rows.
func (j *job) tables(ctx context.Context, p *servers.Primary, database string, doc *vschema.Document) ([]*reshardv1.MovedTable, error) {
	conn, err := servers.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := diff.Tables(ctx, conn, database, nil)
	if err != nil {
		return nil, err
	}
	if err := movable.Followable(ctx, conn, database, nil); err != nil {
		return nil, err
	}
	if err := j.unmoved(ctx, p, database); err != nil {
		return nil, err
	}
	var out []*reshardv1.MovedTable
	var errs []error
	for _, t := range list {
		place, err := moves.Placement(t, j.spec.GetKeyspace(), doc)
		out, errs = append(out, &reshardv1.MovedTable{Name: &t.Name, OnSources: place, OnTargets: place}), append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, run.NeverHeals(fmt.Errorf("%s: %w", p.Path(), err))
	}
	if err := movable.Bound(j.AskForAll(ctx, p), database, out, len(j.spec.GetTargetShards()) > 1); err != nil {
		return nil, err
	}
	return out, j.counted(ctx, conn, p, database, out, doc)
}

// counted refuses tables to whose rows several shards give the same numbers: one shard could not hold them. A number that places the row is known before a shard gets it.
func (j *job) counted(ctx context.Context, conn *client.Conn, p *servers.Primary, database string, list []*reshardv1.MovedTable, doc *vschema.Document) error {
	if len(j.spec.GetSourceShards()) == 1 && len(j.spec.GetTargetShards()) == 1 {
		return nil
	}
	counting, err := moves.Counting(ctx, conn, database)
	if err != nil {
		return err
	}
	for _, t := range list {
		column, counts := counting[t.GetName()]
		if counts && t.GetOnSources() == nil && len(j.spec.GetSourceShards()) == 1 {
			return moves.EachCounts(t.GetName(), column)
		}
		places := slices.ContainsFunc(t.GetOnSources().GetColumns(), func(c string) bool { return strings.EqualFold(c, column) })
		if counts && !places && t.GetOnSources() != nil && doc.Tables[t.GetName()].AutoIncrement == nil {
			return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
				"column %s of table %s counts up, and each shard of %s would count by itself: give the table an `auto_increment` with a sequence in the vschema", column, t.GetName(), p.Shard.GetKeyspace())))
		}
	}
	return nil
}

// unmoved refuses what a database has besides tables, and would be missing on the other shards.
func (j *job) unmoved(ctx context.Context, p *servers.Primary, database string) error {
	in := value.String(database)
	rows, err := j.AskAdministrator(ctx, p, "SELECT 'view', table_name FROM information_schema.views WHERE table_schema = "+in+
		" UNION ALL SELECT LOWER(routine_type), routine_name FROM information_schema.routines WHERE routine_schema = "+in+
		" UNION ALL SELECT 'sequence', table_name FROM information_schema.tables WHERE table_type = 'SEQUENCE' AND table_schema = "+in+
		" UNION ALL SELECT 'event', event_name FROM information_schema.events WHERE event_schema = "+in)
	if err != nil || len(rows) == 0 {
		return err
	}
	names := make([]string, len(rows))
	for i, r := range rows {
		names[i] = r[0] + " " + r[1]
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"%s has more than tables, and the target shards would lack it: %s. Drop that, and make it again when the target shards serve", p.Path(), strings.Join(names, ", "))))
}
