package movement

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// checkFunctions returns an obstacle for each function that the targets' agents would refuse to
// create; see routineddl.Check.
func checkFunctions(ctx context.Context, find PrimaryFinder, part *reshardv1.Movement, plan *objectPlan) error {
	var obstacles []error
	for _, o := range plan.Objects {
		mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}.WithSQLMode(o.GetSqlMode())
		if routineddl.Check(o.GetSql(), mode) != nil {
			obstacles = append(obstacles, preflight.Obstacle(stored.Describe(o),
				"it is DETERMINISTIC and has SQL SECURITY INVOKER, so MariaDB would call it for Pelorus' own accounts",
				"run ALTER FUNCTION with SQL SECURITY DEFINER, or create it again as NOT DETERMINISTIC"))
		}
	}
	if len(obstacles) == 0 {
		return nil
	}
	target := part.GetTargets()[0]
	primary, err := find(ctx, target.GetKeyspace(), target.GetShard())
	if err != nil || primary.Tablet.GetFlavor() == "mysql" {
		return err
	}
	return errors.Join(obstacles...)
}
