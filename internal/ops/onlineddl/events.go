package onlineddl

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file hands scheduled events over to the gateways. They stay there if a later step fails,
// because gateways can run them under any placement. See docs/design/scheduled-events.md.

// eventsStep returns the only step for a spec with inert_events.
func (j *job) eventsStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "hand events to the gateways", Tries: 2,
			Changes: "lets the gateways run the events that the servers could no longer run",
		},
		Do: func(ctx context.Context, w *run.Work) error {
			vschemas, err := j.Topo.CompileVSchemas(ctx)
			if err != nil || w.Dry() {
				return err
			}
			db := vschemas.Database(j.spec.GetKeyspace())
			if db == nil {
				return run.Permanent(errcode.New(errcode.NoSuchDatabase, j.spec.GetKeyspace()))
			}
			return permanentIfRefusal(j.deps.Schemas.MakeEventsInert(ctx, db, j.spec.GetInertEvents()))
		},
		Undo: func(context.Context, *run.Work) error { return nil },
	}
}

// handEventsOverToSpread covers the events that need gateways merely because a database is spread.
// before has the vschemas in which it is still compact.
func (j *job) handEventsOverToSpread(ctx context.Context, before *vschema.Cluster, database string) error {
	text, err := placement.SpreadDocument(before, database)
	if err != nil {
		return run.Permanent(err)
	}
	after, _ := before.With(map[string]string{database: text}) // storing it reports any problems
	err = j.deps.Schemas.HandEventsOver(ctx, constraint.Schema{VSchema: before}, constraint.Schema{VSchema: after},
		database)
	if err == nil {
		err = j.deps.Schemas.HandNeighborsOver(ctx, before, after, database)
	}
	return permanentIfRefusal(err)
}

// handEventsOver covers the events that need gateways while the tables move, or afterward. before
// is the present schema, and held the one that placement.PlanHold leads to.
func (m *mover) handEventsOver(ctx context.Context, before, held constraint.Schema, goals []placement.Goal) error {
	moved, err := placement.PlanMove(held, m.database, goals...)
	if err != nil {
		return run.Permanent(err)
	}
	for _, database := range placement.Related(before.VSchema, m.database) {
		if !constraint.Applies(moved.After.VSchema.Database(database)) {
			continue
		}
		if err := m.deps.Schemas.HandEventsOver(ctx, before, moved.After, database); err != nil {
			return permanentIfRefusal(err)
		}
	}
	return nil
}
