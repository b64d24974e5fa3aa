package ddljournal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxEditAttempts limits the attempts to write vschemas that other statements write too.
const maxEditAttempts = 50

// edit is a change of one vschema. It is no whole document, because statements on other tables
// change the same one meanwhile. Applying it twice does no harm.
type edit struct {
	Database string
	// Spreads sets the field sharded, in a keyspace with one shard.
	Spreads bool
	// Tables has the new entries. Nil removes one.
	Tables map[string]*vschema.TableDoc
	// Redefined has the existing vindexes that change, and Used those that Tables name.
	Redefined, Used map[string]vschema.VindexDoc
	// Former has the new former placements, by table. Nil removes one.
	Former map[string]*vschema.FormerDoc `json:",omitempty"`
}

// edits returns the changes of the vschemas. One that is empty still gives its database a new
// generation, without which no gateway could be fenced there.
func (d *decision) edits() (edits []edit) {
	for _, change := range d.fences() {
		before := d.before.VSchema.Database(change.Database)
		after := d.After.VSchema.Database(change.Database)
		e := difference(change.Database, before.Document(), after.Document())
		e.Spreads = after.Sharded && !before.Sharded
		edits = append(edits, e)
	}
	return edits
}

// reverts returns the edits that follow if the new table of the statement is dropped again.
func (d *decision) reverts() []edit {
	if d.Documents[d.x.database] == "" {
		return nil
	}
	table := d.nameOf(d.x.objects[0]).Table
	e := edit{Database: d.x.database, Tables: map[string]*vschema.TableDoc{table: nil}}
	e.Former = map[string]*vschema.FormerDoc{table: d.db.Document().FormerOf(table)}
	// An entry from a vschema file outlives its table.
	if entry, isDeclared := d.db.Document().Tables[table]; isDeclared && !entry.FromDDL {
		entry.ForeignKeys = nil
		entry.GeneratedIndexes = nil
		e.Tables[table] = &entry
	}
	return []edit{e}
}

func difference(database string, before, after *vschema.Document) edit {
	e := edit{
		Database: database, Tables: map[string]*vschema.TableDoc{},
		Redefined: map[string]vschema.VindexDoc{}, Used: map[string]vschema.VindexDoc{},
		Former: map[string]*vschema.FormerDoc{},
	}
	for _, f := range slices.Concat(before.Former, after.Former) {
		if next := after.FormerOf(f.Table); !sameJSON(before.FormerOf(f.Table), next) {
			e.Former[f.Table] = next
		}
	}
	for table := range before.Tables {
		if _, stays := after.Tables[table]; !stays {
			e.Tables[table] = nil
		}
	}
	for table, entry := range after.Tables {
		if old, existed := before.Tables[table]; existed && sameJSON(old, entry) {
			continue
		}
		e.Tables[table] = &entry
		for _, cv := range entry.ColumnVindexes {
			e.Used[cv.Name] = after.Vindexes[cv.Name]
		}
	}
	for vindex, old := range before.Vindexes {
		if next, stays := after.Vindexes[vindex]; stays && !sameJSON(old, next) {
			e.Redefined[vindex] = next
		}
	}
	return e
}

// sameJSON is like reflect.DeepEqual, but takes an empty list for a missing one.
func sameJSON[T vschema.TableDoc | vschema.VindexDoc | *vschema.FormerDoc](a, b T) bool {
	first, _ := json.Marshal(a) // strings, numbers and maps of them always encode
	second, _ := json.Marshal(b)
	return string(first) == string(second)
}

// apply changes a document, whose maps must not be nil.
func (e edit) apply(doc *vschema.Document) {
	doc.Sharded = doc.Sharded || e.Spreads
	maps.Copy(doc.Vindexes, e.Redefined)
	// Removals come first, because an addition to a full list displaces another element.
	for table := range e.Former {
		doc.SetFormer(table, nil)
	}
	for _, table := range slices.Sorted(maps.Keys(e.Former)) {
		doc.SetFormer(table, e.Former[table])
	}
	// A concurrent statement may have given the name of a new vindex to a different one.
	names := map[string]string{}
	for wanted, v := range e.Used {
		names[wanted] = wanted
		for i := 2; doc.Vindexes[names[wanted]].Type != "" && !sameJSON(doc.Vindexes[names[wanted]], v); i++ {
			names[wanted] = wanted + "_" + strconv.Itoa(i)
		}
		doc.Vindexes[names[wanted]] = v
	}
	for table, entry := range e.Tables {
		if entry == nil {
			delete(doc.Tables, table)
			continue
		}
		own := *entry
		own.ColumnVindexes = slices.Clone(own.ColumnVindexes)
		for i, cv := range own.ColumnVindexes {
			if vindex, isUsed := names[cv.Name]; isUsed {
				own.ColumnVindexes[i].Name = vindex
			}
		}
		doc.Tables[table] = own
	}
}

// editVSchemas calls change for the vschema and the barriers of each database in the workflow's
// spec, and stores those that it has changed or for which it returns true, in one transaction.
func (j *job) editVSchemas(
	ctx context.Context, w *run.Work,
	change func(database string, doc *vschema.Document, barriers *vschema.Barriers) (mustStore bool),
) error {
	for attempt := 1; ; attempt++ {
		changes := []topo.Change{{If: w.Fence()}}
		for _, database := range j.spec.GetVschemas() {
			d, err := j.topo.ResolveDatabase(ctx, database)
			if errors.Is(err, topo.ErrNotFound) { // its vschema went with it
				continue
			}
			if err != nil {
				return err
			}
			doc, err := vschema.Parse(d.VSchema)
			if err != nil {
				return errcode.Wrap(errcode.InvalidVSchema, err, database)
			}
			if d.VSchema == "" { // a keyspace can have several shards and no document
				doc.Sharded = d.Spread
			}
			doc.Tables = orEmpty(doc.Tables)
			doc.Vindexes = orEmpty(doc.Vindexes)
			barriers := d.Barriers
			before := doc.Encode()
			mustStore := change(database, doc, &barriers)
			text := doc.Encode()
			if text == before && slices.Equal(barriers, d.Barriers) && !mustStore {
				continue
			}
			c, _, err := d.Change(topo.DatabaseEdit{VSchema: &text, Barriers: &barriers})
			if err != nil {
				return err
			}
			changes = append(changes, c)
		}
		if len(changes) == 1 {
			return nil
		}
		err := j.topo.Commit(ctx, changes...)
		if !errors.Is(err, topo.ErrConflict) || attempt == maxEditAttempts {
			return err
		}
	}
}

func orEmpty[T any](m map[string]T) map[string]T {
	if m == nil {
		return map[string]T{}
	}
	return m
}

// mark makes gateways refuse statements on the marked tables, even gateways that are paused or cut
// off from etcd, and even after this process has died.
func (j *job) mark(ctx context.Context, w *run.Work) error {
	marked := map[string]vschema.Barriers{}
	for database, tables := range byDatabase(j.plan.Marked) {
		for _, table := range tables {
			b := vschema.Barrier{Workflow: w.ID(), Class: vschema.NameBarrier, Table: table}
			marked[database] = append(marked[database], b)
		}
	}
	if len(marked) == 0 {
		return nil
	}
	if err := j.editVSchemas(ctx, w, func(database string, _ *vschema.Document, barriers *vschema.Barriers) bool {
		*barriers = barriers.With(marked[database]...)
		return false
	}); err != nil {
		return fmt.Errorf("raise the barriers of the tables: %w", err)
	}
	var changes []gatewayfence.Change
	for database, barriers := range marked {
		changes = append(changes, gatewayfence.Raised(database, barriers...))
	}
	return j.fence(ctx, changes)
}

// store applies edits. Unless keepsMarks is set, it lowers the workflow's barriers in the same
// transaction.
func (j *job) store(ctx context.Context, w *run.Work, edits []edit, keepsMarks bool) error {
	err := j.editVSchemas(ctx, w, func(database string, doc *vschema.Document, barriers *vschema.Barriers) bool {
		if !keepsMarks {
			*barriers = barriers.Without(w.ID(), vschema.NameBarrier)
		}
		i := slices.IndexFunc(edits, func(e edit) bool { return e.Database == database })
		if i >= 0 {
			edits[i].apply(doc)
		}
		return i >= 0
	})
	if err != nil {
		return fmt.Errorf("store the vschema: %w", err)
	}
	return nil
}

func (j *job) fence(ctx context.Context, changes []gatewayfence.Change) error {
	if len(changes) == 0 {
		return nil
	}
	// The fence would take a control node's connections for those of a silent gateway.
	j.disconnect()
	ctx, cancel := context.WithTimeout(ctx, gatewayfence.ApplyTimeout)
	defer cancel()
	return j.cluster.Fence(ctx, changes...)
}
