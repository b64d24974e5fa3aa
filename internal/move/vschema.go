package move

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckVSchemaChange refuses to change the placement of a table that is being moved, even an empty
// one. Streams keep the placement with which they were created.
func CheckVSchemaChange(movements []*reshardv1.Movement, before, after *vschema.Database) error {
	for _, m := range movements {
		if before == nil || !slices.ContainsFunc(slices.Concat(m.GetSources(), m.GetTargets()),
			func(e *reshardv1.MovementEnd) bool { return e.GetKeyspace() == before.Name }) {
			continue
		}
		if Materializes(m) {
			continue // it is copied again with the new placement
		}
		for _, t := range m.GetTables() {
			old, next := before.Table(t.GetName()), after.Table(t.GetName())
			if old != nil && next != nil && !constraint.SamePlacement(old, next) {
				return errcode.New(errcode.RefusedByState, "cannot change the placement of table "+old.String()+
					" while a workflow moves it; complete or cancel the workflow first (see `pelorus workflow list`)")
			}
		}
	}
	return nil
}
