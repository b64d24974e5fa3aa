package arch

import (
	"go/ast"
	"slices"
	"testing"
)

// recordReaders maps the files that may list the records of other operations to what they need them
// for. Whether one operation may run beside another is decided by claims alone.
var recordReaders = map[string]string{
	"agent/streamer/cleanup.go":           "removes what no record accounts for",
	"agent/streamer/schemacleanup.go":     "removes what no record accounts for",
	"ops/movement/orphans/orphans.go":     "reports what no record accounts for",
	"ops/movement/orphans/imports.go":     "reports what no record accounts for",
	"ops/movement/reserved.go":            "reports what no record accounts for",
	"ops/movement/create.go":              "finds the cleanups of ended workflows, which hold no claims",
	"schema/databases/uses.go":            "finds the cleanups of ended workflows, which hold no claims",
	"control/streams.go":                  "reports status",
	"ops/condition/condition.go":          "reports status",
	"ops/onlineddl/indexes.go":            "reports status",
	"deploy/reconcile/loop/observe.go":    "follows its own reshards, and keeps restarts from backups",
	"ops/schema/script.go":                "finds an earlier attempt of the same call",
	"agent/streamer/throttle.go":          "orders copies by priority",
	"ops/binlogs/dumps.go":                "finds the tables that the log has and a dump would lack",
	"ops/backups/idle.go":                 "chooses how often to archive",
	"ops/changefeed/successor.go":         "finds the shard that continues a feed",
	"ops/indexes/survey.go":               "finds its own builds, and the tables that streams fill without entries",
	"ops/verify/verify.go":                "finds the copies that are no misplaced rows",
	"ops/undo/service.go":                 "finds the tables whose row images may be incomplete",
	"ops/movement/materialize/reshard.go": "checks that its own streams can follow a reshard",
	"control/vschema.go":                  "compares edited routing rules with those that streams rely on",
	"gateway/vschema.go":                  "compares an edited vschema with the placements that streams use",
	"ops/schema/check.go":                 "compares an edited vschema with the placements that streams use",
	"schema/ddljournal/plan.go":           "compares an edited vschema with the placements that streams use",
}

func TestOnlyClaimsExclude(t *testing.T) {
	lists := []string{"Movements", "SchemaChanges", "OpenWorkflows", "OpenDDL"}
	tr := load(t)
	for _, f := range tr.files {
		isStorage := under(f.pkg, "internal/topo", "internal/workflow")
		if f.test || isStorage || !under(f.pkg, "internal") || recordReaders[f.path[len("internal/"):]] != "" {
			continue
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				if method, ok := call.Fun.(*ast.SelectorExpr); ok && slices.Contains(lists, method.Sel.Name) {
					t.Errorf("%s: %s reads the records of other operations: to exclude them, take a claim; "+
						"otherwise add the file to recordReaders", tr.at(call.Pos()), method.Sel.Name)
				}
			}
			return true
		})
	}
}
