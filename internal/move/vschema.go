package move

import (
	"reflect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckVSchemaChange refuses to change the declared placement of a table that is being moved, even
// an empty one. Streams keep the placement with which they were created. A table may get its first
// entry, because that often follows its creation; the workflow then copies it again.
func CheckVSchemaChange(movements []*reshardv1.Movement, before, after *vschema.Database) error {
	if err := checkMoveMarks(movements, before, after); err != nil {
		return err
	}
	for _, m := range movements {
		if before == nil || !UsesDatabase(m, before.Name) {
			continue
		}
		if Materializes(m) {
			continue // it is copied again with the new placement
		}
		tables := m.GetTables()
		if d := FindDatabase(m, before.Name); d != nil {
			tables = d.GetTables()
		}
		for _, t := range tables {
			old, next := before.Table(t.GetName()), after.Table(t.GetName())
			// A stream writes no lookup entries for the rows that it has yet to copy.
			isFilledByStream := AcrossDatabases(m) && TargetDatabase(m) == before.Name
			if isFilledByStream && next != nil && constraint.GainsLookup(old, next) {
				return errcode.Refused("cannot give table %s a lookup vindex while a workflow copies rows into it; "+
					"create a global index after the workflow has completed", next)
			}
			if old != nil && next != nil && !constraint.SamePlacement(old, next) {
				return errcode.New(errcode.RefusedByState, "cannot change the placement of table "+old.String()+
					" while a workflow moves it; complete or cancel the workflow first (see `pelorus workflow list`)")
			}
		}
	}
	return nil
}

// checkMoveMarks refuses a vschema that has another state of a change of placement than the stored
// one, as a file from another time would. It may drop the state of a workflow that is gone.
func checkMoveMarks(movements []*reshardv1.Movement, before, after *vschema.Database) error {
	if before == nil || after == nil {
		return nil
	}
	old, next := before.Document(), after.Document()
	for _, m := range movements {
		if KindOf(m) != KindPlacement || SourceDatabase(m) != before.Name {
			continue
		}
		for _, t := range m.GetTables() {
			table := t.GetName()
			sameEntry := reflect.DeepEqual(old.Tables[table], next.Tables[table])
			if !sameEntry || old.Moving[table] != next.Moving[table] {
				return errcode.Refused("migration %s is changing the placement of table %s.%s; wait for it, or edit "+
					"the current vschema and keep all that it says about that table",
					m.GetWorkflow(), before.Name, table)
			}
		}
	}
	isNew := false
	for table, m := range next.Moving {
		isNew = isNew || m != old.Moving[table]
	}
	if isNew {
		return errcode.Refused(`the vschema is from the time of an earlier migration; remove "moving"`)
	}
	return nil
}
