package movetables

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// checkShards rejects a cutover if a compact database has been spread. Its other shards would lack
// the tables.
func (j *job) checkShards(ctx context.Context, m *reshardv1.Movement) error {
	var errs []error
	for _, ends := range [][]*reshardv1.MovementEnd{m.GetSources(), m.GetTargets()} {
		db, err := j.Resolve(ctx, move.DatabaseOf(ends[0]))
		if err != nil {
			return err
		}
		known := move.NameSet(movement.ShardNames(ends))
		if slices.ContainsFunc(db.Shards, func(shard string) bool { return !known[shard] }) {
			errs = append(errs, preflight.Obstacle("database "+db.Name,
				"it has other shards than when the workflow started",
				"cancel the workflow and create it again"))
		}
	}
	return errors.Join(errs...)
}

// removeSourceEntries removes the moved tables from the vschema of the source, at the end of a
// complete. A table that keeps its rows and its name keeps its entry, which says where they are.
func (j *job) removeSourceEntries(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	keepsTables := j.Completing.GetKeepData() && !j.Completing.GetRenameTables()
	if j.Completing == nil || keepsTables {
		return nil
	}
	source, err := j.Resolve(ctx, j.spec.GetSource())
	if err != nil {
		return err
	}
	if !removeEntries(source.Doc, movement.TableNames(m)) {
		return nil
	}
	change, _, err := source.Change(topo.DatabaseEdit{VSchema: new(source.Doc.Encode())})
	if err != nil {
		return err
	}
	return w.Act(ctx, source.Name, "remove the moved tables from the vschema", func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}

// removeEntries removes tables from a vschema, with the vindexes that they own and no other table
// uses. It reports whether it found any.
func removeEntries(doc *vschema.Document, tables []string) (changed bool) {
	removed := move.NameSet(tables)
	before := len(doc.Tables)
	maps.DeleteFunc(doc.Tables, func(name string, _ vschema.TableDoc) bool { return removed[name] })
	used := map[string]bool{}
	for _, t := range doc.Tables {
		for _, cv := range t.ColumnVindexes {
			used[cv.Name] = true
		}
	}
	for name, v := range doc.Vindexes {
		switch {
		case !removed[v.Owner]:
		case used[name]: // an owner must have an entry
			v.Owner = ""
			doc.Vindexes[name] = v
		default:
			delete(doc.Vindexes, name)
		}
	}
	return len(doc.Tables) != before
}
