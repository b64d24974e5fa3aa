package materialize

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/migrate"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// CheckReshard returns a permanent error if a materialization into a keyspace could not follow a
// reshard of it, because the vschema does not shard the result by a column of the source table.
func CheckReshard(ctx context.Context, d migrate.Deps, keyspace string) error {
	all, err := d.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if !move.Materializes(m) || m.GetTargets()[0].GetKeyspace() != keyspace ||
			m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			continue
		}
		w, _, err := d.Topo.Workflow(ctx, m.GetWorkflow())
		if err != nil {
			return err
		}
		base, err := kind{d}.Job(w)
		if err != nil {
			return err
		}
		j := base.Switcher.(*job)
		sources, err := j.servingEnds(ctx, m.GetSources()[0])
		if err != nil {
			return err
		}
		source, err := migrate.FindPrimary(ctx, d.Topo, j.spec.GetSource(), sources[0].GetShard())
		if err != nil {
			return err
		}
		if _, err := j.movedTable(ctx, source, m); run.IsPermanent(err) {
			return refused("materialization %s could not follow the reshard: %s", j.ID, migrate.Cause(err))
		} else if err != nil {
			return fmt.Errorf("check materialization %s: %w", j.ID, err)
		}
	}
	return nil
}
