package onlineddl

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// OtherSide returns what the cutover of a SHARD BY would make of its table, for a rehearsal. m is
// the migration's movement. It refuses unless the cutover is postponed and the copy is ready.
func (d Deps) OtherSide(
	ctx context.Context, w *workflowv1.Workflow, m *reshardv1.Movement,
) (*rehearsalv1.Placement, error) {
	if w.GetStage() != Ready || !isIdle(w) {
		return nil, errcode.Refused("migration %s is not waiting for its cutover; start it with --postpone, and "+
			"wait until \"pelorus workflow show\" says ready", w.GetId())
	}
	var to placement.Target
	data, _ := workflow.Facts(w.GetFacts()).Data(factNewPlacement)
	if err := json.Unmarshal(data, &to); err != nil {
		return nil, fmt.Errorf("read the placement of migration %s: %w", w.GetId(), err)
	}
	database, table := move.SourceDatabase(m), m.GetTables()[0]
	s, err := d.Schemas.ReadRelated(ctx, database)
	if err != nil {
		return nil, err
	}
	change, err := placement.PlanMove(s, database, placement.Goal{Table: table.GetName(), Target: to})
	if err != nil {
		return nil, err
	}
	side := &rehearsalv1.Placement{
		Database: &database, Shadows: map[string]string{table.GetName(): table.GetInto()}, Vschemas: change.Documents,
		Generations: map[string]uint64{},
	}
	for name := range change.Documents {
		side.Generations[name] = s.VSchema.Database(name).Generation
	}
	return side, nil
}
