package move

import (
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckVSchemaChange refuses to change the declared placement of a table that is being moved, even
// an empty one. Streams keep the placement with which they were created. A table may get its first
// entry, because that often follows its creation; the workflow then copies it again.
func CheckVSchemaChange(movements []*reshardv1.Movement, before, after *vschema.Database) error {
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
			if old != nil && next != nil && !constraint.SamePlacement(old, next) {
				return errcode.New(errcode.RefusedByState, "cannot change the placement of table "+old.String()+
					" while a workflow moves it; complete or cancel the workflow first (see `pelorus workflow list`)")
			}
		}
	}
	return nil
}
