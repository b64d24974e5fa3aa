package materialize

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// CheckReshard returns a permanent error if a materialization into a keyspace could not follow a
// reshard of it, because the vschema does not shard the result by a column of the source table.
func CheckReshard(ctx context.Context, d movement.Deps, keyspace string) error {
	all, err := d.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if !writesTo(m, keyspace) {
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
		source, err := shards.FindPrimary(ctx, d.Topo, sources[0].GetKeyspace(), sources[0].GetShard())
		if err != nil {
			return err
		}
		if _, err := j.movedTable(ctx, source, m); run.IsPermanent(err) {
			return preflight.Obstacle("materialization "+j.ID, "it could not follow the reshard: "+movement.Cause(err),
				"cancel it, or change the vschema")
		} else if err != nil {
			return fmt.Errorf("check materialization %s: %w", j.ID, err)
		}
	}
	return nil
}

// followTimeout limits the wait in AwaitFollowers.
const followTimeout = 20 * time.Second

// AwaitFollowers waits until no materialization writes to the given shards, which are about to
// serve again. One that has missed their previous cutover would never learn that it must rebuild
// its result.
func AwaitFollowers(ctx context.Context, d movement.Deps, shards []*reshardv1.MovementEnd) error {
	ctx, cancel := context.WithTimeout(ctx, followTimeout)
	defer cancel()
	return movement.Await(ctx, func() error {
		all, err := d.Topo.Movements(ctx)
		for _, m := range all {
			if writesTo(m, shards[0].GetKeyspace()) &&
				slices.ContainsFunc(m.GetTargets(), func(e *reshardv1.MovementEnd) bool {
					return slices.Contains(movement.ShardNames(shards), e.GetShard())
				}) {
				return fmt.Errorf("materialization %s has not followed the previous cutover yet; retry when it is idle",
					m.GetWorkflow())
			}
		}
		return err
	})
}

// writesTo reports whether a movement is an active materialization into a keyspace.
func writesTo(m *reshardv1.Movement, keyspace string) bool {
	return move.Materializes(m) && m.GetTargets()[0].GetKeyspace() == keyspace &&
		m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING
}
