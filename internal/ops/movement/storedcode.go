package movement

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// checkStoredCode returns an obstacle for all stored code that would not work on managed MariaDB
// servers: a function that routineddl.Check refuses, and imported code that needs another engine.
// On any flavor, it refuses imported code that a gateway would refuse for a reserved name.
func checkStoredCode(
	ctx context.Context, find shards.PrimaryFinder, part *reshardv1.Movement, plan *objectPlan, isImport bool,
) error {
	var obstacles []error
	for _, o := range plan.Objects {
		mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}.WithSQLMode(o.GetSqlMode())
		if name := reserved.NameIn(o.GetSql(), mode); isImport && name != "" {
			return preflight.Obstacle(stored.Describe(o), "it uses the name "+name+", which is reserved for Pelorus",
				"create it again with another name in that place")
		}
		if routineddl.Check(o.GetSql(), mode) != nil {
			obstacles = append(obstacles, preflight.Obstacle(stored.Describe(o),
				"it has SQL SECURITY INVOKER, so MariaDB could call it with the privileges of Pelorus' own accounts",
				"create it again with SQL SECURITY DEFINER, and without the word INVOKER"))
		}
		if isImport && insistsOnOtherEngine(o, mode) {
			obstacles = append(obstacles, preflight.Obstacle(stored.Describe(o),
				"it names a storage engine other than InnoDB, and has the sql_mode NO_ENGINE_SUBSTITUTION",
				"create it again without the ENGINE clause, or without that mode"))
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

// insistsOnOtherEngine reports whether a call of the code would fail on a server that enforces
// InnoDB.
func insistsOnOtherEngine(o *stored.Object, mode parse.Mode) bool {
	if !slices.Contains(strings.Split(o.GetSqlMode(), ","), "NO_ENGINE_SUBSTITUTION") {
		return false
	}
	tree, err := parse.Parse(o.GetSql(), mode)
	x := ddl.Of(tree)
	if err != nil || x == nil || x.Stored == nil {
		return false
	}
	substitution, err := ddl.WithInnoDB(o.GetSql(), x, mode)
	return substitution != nil || err != nil
}
