package indexes

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// The values of controlv1.GlobalIndex.State.
const (
	Readable = string(catalog.Readable)
	Building = string(catalog.Building)
	Pending  = "pending"
	Refused  = "refused"
)

// List describes the global indexes of a database, sorted by table and name.
func (d Deps) List(ctx context.Context, database string) (list []*controlv1.GlobalIndex, _ error) {
	s, err := d.survey(ctx, database)
	if err != nil {
		return nil, err
	}
	o, err := d.readOthers(ctx, database, true, "")
	if err != nil {
		return nil, err
	}
	obstacle := o.keyspaceObstacle()
	if !s.allowsBuilds() {
		obstacle = "it is built once the keyspace has several shards"
	}

	for _, x := range s.Wanted {
		item := &controlv1.GlobalIndex{Table: &x.Table.Name, Name: &x.Names[0], Unique: &x.Unique}
		building := unfinished(x)
		switch readable := x.Readable(); {
		case readable != nil:
			item.State = new(Readable)
			item.IndexTable = &readable.Name
		case building != nil:
			item.State = new(Building)
			item.IndexTable = &building.Name
		default:
			item.State = new(Pending)
		}
		w := o.holder(reservation(database, x.Table.Name))
		isComplete := x.Readable() != nil && building == nil
		switch {
		case isComplete:
		case w != nil:
			describeBuild(item, w)
		default:
			item.Detail = new(cmp.Or(obstacle, o.tableObstacle(x.Table.Name), "no build has started yet"))
		}
		list = append(list, item)
	}
	for _, r := range s.Refused {
		list = append(list, &controlv1.GlobalIndex{
			Table: &r.Table.Name, Name: &r.Name, Unique: new(!r.Declared), State: new(Refused), Detail: &r.Reason,
		})
	}
	slices.SortFunc(list, func(a, b *controlv1.GlobalIndex) int {
		return cmp.Or(cmp.Compare(a.GetTable(), b.GetTable()), cmp.Compare(a.GetName(), b.GetName()))
	})
	return list, nil
}

func describeBuild(item *controlv1.GlobalIndex, w *workflowv1.Workflow) {
	item.Workflow = w.Id
	facts := workflow.Facts(w.GetFacts())
	spec := new(reshardv1.IndexSpec)
	if w.GetSpec().UnmarshalTo(spec) == nil {
		at := slices.Index(spec.GetTables(), item.GetTable())
		if rows, known := facts.Number(factRows + strconv.Itoa(at)); known {
			item.RowsScanned = &rows
		}
	}
	waiting, _ := facts.Text(indexbuild.FactWaiting)
	paused, _ := facts.Text(FactPause)
	item.Detail = new(cmp.Or(waiting, paused, "step "+workflow.CurrentStep(w).GetName()))
}

// NeedsBuild reports whether a table lacks an index that a build would give it. It reads the schema
// of one shard.
func (d Deps) NeedsBuild(ctx context.Context, database, shard, table string) (bool, error) {
	s, err := d.survey(ctx, database, shard)
	if err != nil {
		return false, err
	}
	isUnbuilt := func(x *globalindex.Index) bool { return x.Readable() == nil }
	return s.allowsBuilds() && slices.ContainsFunc(s.wantedOf(table), isUnbuilt), nil
}
