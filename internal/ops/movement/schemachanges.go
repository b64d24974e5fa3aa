package movement

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// checkSchemaChanges refuses to move a table that is being altered online.
func (j *Job) checkSchemaChanges(ctx context.Context, m *reshardv1.Movement) error {
	changes, err := j.Topo.SchemaChanges(ctx)
	return cmp.Or(err, checkNotAltered(m, changes))
}

// checkNotAltered is checkSchemaChanges for the given changes.
func checkNotAltered(m *reshardv1.Movement, changes []*migrationv1.SchemaChange) error {
	for _, c := range changes {
		if move.WritesTable(m, cmp.Or(c.GetDatabaseName(), c.GetKeyspace()), c.GetTable()) {
			return run.Refused("migration %s is altering table %s; "+
				"end it with `pelorus workflow complete %[1]s` after its cutover, or cancel it", c.GetWorkflow(),
				c.GetTable())
		}
	}
	return nil
}
