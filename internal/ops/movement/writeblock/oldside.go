package writeblock

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// checkAttempts allows for a reparent on the old side.
const checkAttempts = 6

// OldSideStep returns the step that must precede those that drop or overwrite the tables which an
// earlier cutover has blocked.
func (b Blocker) OldSideStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "check old tables", Changes: "checks that no change has bypassed the write blocks",
			ReadOnly: true, Tries: checkAttempts,
		},
		Do: b.checkOldSide,
	}
}

func (b Blocker) checkOldSide(ctx context.Context, w *run.Work) error {
	m, _, err := b.Movement(ctx)
	if err != nil || m.GetGeneration() <= 1 {
		return err
	}
	found := make([][]string, len(m.GetTargets()))
	err = b.Cleanup(ctx, w, m.GetTargets(), "look for changes since the switch",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) (err error) {
			if !movement.IsExternal(m.GetTargets()[at]) {
				found[at], err = describeUnblocked(ctx, m, m.GetTargets()[at], p, conn)
				return err
			}
			if b.DiscardsLateChanges() {
				return nil
			}
			if _, err := b.AwaitDirectWrites(ctx); err != nil {
				return fmt.Errorf("%w; --discard-late-changes skips this check", err)
			}
			return nil
		})
	if err != nil {
		return err
	}
	return b.CheckLateChanges(ctx, w, m, slices.Concat(found...))
}

// describeUnblocked lists the tables of a target that have lost their write blocks.
func describeUnblocked(
	ctx context.Context, m *reshardv1.Movement, target *reshardv1.MovementEnd, p *shards.Primary, conn *client.Conn,
) (found []string, _ error) {
	for _, part := range move.Parts(m) {
		e := move.EndOn(part.GetTargets(), target)
		if e == nil {
			continue
		}
		var tables []string
		for _, t := range part.GetTables() {
			if !t.GetRecopy().GetPreparing() { // such a table has yet to get its block from Protect
				tables = append(tables, t.GetName())
			}
		}
		_, unblocked, err := splitByBlock(ctx, conn, e.GetDatabase(), tables)
		if err != nil {
			return nil, err
		}
		for _, name := range unblocked {
			exists, err := applier.TableExists(ctx, conn, e.GetDatabase(), name)
			if err != nil {
				return nil, err
			}
			if exists {
				found = append(found, "any writes to the unblocked table "+e.GetDatabase()+"."+name+" of "+p.Path())
			}
		}
	}
	return found, nil
}
