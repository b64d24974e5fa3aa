package onlineddl

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// OtherSide returns what the cutover of a SHARD BY would make of its tables, for a rehearsal. m is
// the migration's movement. It refuses unless the cutover is postponed and the copy is ready.
func (d Deps) OtherSide(
	ctx context.Context, w *workflowv1.Workflow, m *reshardv1.Movement,
) (*rehearsalv1.Placement, error) {
	if w.GetStage() != Ready || !isIdle(w) {
		return nil, errcode.Refused("migration %s is not waiting for its cutover; start it with --postpone, and "+
			"wait until \"pelorus workflow show\" says ready", w.GetId())
	}
	all, err := routesIn(w.GetFacts())
	if err != nil {
		return nil, err
	}
	database := move.SourceDatabase(m)
	s, err := d.Schemas.ReadRelated(ctx, database)
	if err != nil {
		return nil, err
	}
	change, err := placement.PlanMove(s, database, all.goals()...)
	if err != nil {
		return nil, err
	}
	side := &rehearsalv1.Placement{
		Database: &database, Shadows: map[string]string{}, Vschemas: change.Documents,
		Generations: map[string]uint64{},
	}
	for _, t := range m.GetTables() {
		side.Shadows[t.GetName()] = t.GetInto()
	}
	for name := range change.Documents {
		side.Generations[name] = s.VSchema.Database(name).Generation
	}
	return side, nil
}
