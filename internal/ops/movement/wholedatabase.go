package movement

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has what a workflow needs to move the tables of a database between its own shards.

// movesWholeDatabases reports whether the tables and objects of a movement keep their database. No
// client then uses a copy on the targets, in either direction.
func movesWholeDatabases(m *reshardv1.Movement) bool {
	return move.Reshards(m) || move.KindOf(m) == move.KindDatabase || move.Imports(m)
}

// ObjectFilter is a TrafficSwitcher that hides some objects from the common steps.
type ObjectFilter interface {
	// Objects returns the objects that count on a source or target. read asks its agent for all.
	Objects(
		ctx context.Context, e *reshardv1.MovementEnd, read func() (*tabletv1.ReadObjectsResponse, error),
	) (*tabletv1.ReadObjectsResponse, error)
}

func (j *Job) readObjects(
	ctx context.Context, find shards.PrimaryFinder, e *reshardv1.MovementEnd,
) (*tabletv1.ReadObjectsResponse, error) {
	read := func() (*tabletv1.ReadObjectsResponse, error) { return j.readAllObjects(ctx, find, e) }
	if filter, ok := j.Switcher.(ObjectFilter); ok {
		return filter.Objects(ctx, e, read)
	}
	return read()
}

// AdaptNow lets new tables join the movement, and waits until all tables are current.
func (j *Job) AdaptNow(ctx context.Context, w *run.Work) error {
	return j.whileStreaming(j.awaitRecopies)(ctx, w)
}

// RestoreTargetObjects drops the moved views, routines and events on the targets, and gives the
// tables there their triggers back. The streams must be stopped.
func (j *Job) RestoreTargetObjects(ctx context.Context, w *run.Work) error {
	if err := j.dropObjects(ctx, w, createdByWorkflow); err != nil {
		return err
	}
	return j.restoreTriggers(ctx, w)
}

// ObjectsNaming returns the views, routines, events and triggers of a server that are in a database
// or contain its name. Each row has the kind in lower case, the database, the name and the text.
func (j *Job) ObjectsNaming(ctx context.Context, p *shards.Primary, dbName string) ([][]string, error) {
	all := "SELECT 'view' AS kind, table_schema AS home, table_name AS name, view_definition AS text FROM " +
		"information_schema.views" +
		" UNION ALL SELECT LOWER(routine_type), routine_schema, routine_name, COALESCE(routine_definition, '') FROM " +
		"information_schema.routines" +
		" UNION ALL SELECT 'event', event_schema, event_name, event_definition FROM information_schema.events" +
		" UNION ALL SELECT 'trigger', trigger_schema, trigger_name, action_statement FROM " +
		"information_schema.triggers WHERE NOT " + flavor.HasPrefixSQL("trigger_name", reserved.WriteBlockPrefix)
	name := value.String(dbName)
	return j.PagedAdminQuery(ctx, p)("SELECT * FROM (" + all +
		") o WHERE home NOT IN ('sys', 'mysql', 'information_schema', 'performance_schema') AND (home = " + name +
		" OR LOCATE(LOWER(" + name + "), LOWER(text)) > 0) ORDER BY 1, 2, 3")
}
