package arch

import (
	"go/ast"
	"maps"
	"slices"
	"testing"
)

// recordReaders maps the files that may list the records of other operations to what they need them
// for. Whether one operation may run beside another is decided by claims. The last group
// can refuse a request too; docs/design/claims.md says why a claim cannot do that for them.
var recordReaders = map[string]string{
	// These run the streams that the records describe.
	"agent/streamer/streamer.go":         "starts and stops the streams of its shard",
	"agent/streamer/schemachange.go":     "fills the shadow tables of its shard",
	"agent/streamer/throttle.go":         "orders copies by priority",
	"ops/movement/supervisor.go":         "supervises each movement",
	"ops/movement/imports/supervisor.go": "runs the streams of sources without an agent",
	"ops/onlineddl/service.go":           "supervises each migration",

	// These look for what no record accounts for.
	"agent/streamer/cleanup.go":       "removes what ended movements have left on its server",
	"agent/streamer/schemacleanup.go": "drops the helper tables of ended migrations",
	"ops/movement/orphans/orphans.go": "reports orphans on the shards",
	"ops/movement/orphans/imports.go": "reports orphans of imports",
	"ops/movement/reserved.go":        "tells helper tables in use from abandoned ones",

	// These report or follow operations.
	"control/streams.go":               "lists the streams for the API",
	"ops/condition/condition.go":       "reports whether a workflow has stalled",
	"ops/onlineddl/indexes.go":         "shows the index build that follows a migration",
	"deploy/reconcile/loop/observe.go": "follows the reshards and restores for which it provides tablets",
	"ops/schema/script.go":             "finds an earlier attempt of the same call",
	"ops/backups/idle.go":              "chooses how often to archive",
	"ops/changefeed/successor.go":      "finds the shard that continues a feed",
	"ops/verify/verify.go":             "tells a movement's copies from misplaced rows",

	// These check a request against the contents of a record.
	"ops/movement/create.go":              "an ended workflow's pending cleanup could drop the new tables",
	"schema/databases/uses.go":            "an ended workflow's pending cleanup still names the database",
	"ops/schema/running.go":               "finds the statements that define stored code, which no claim shows",
	"ops/movement/movedatabase/plan.go":   "finds the new tables whose entries are not in the vschema yet",
	"ops/binlogs/dumps.go":                "finds the tables that the log has and a dump would lack",
	"ops/indexes/survey.go":               "finds its own builds, and the tables that streams fill without entries",
	"ops/undo/service.go":                 "finds the tables whose row images may be incomplete",
	"ops/movement/materialize/reshard.go": "checks that its own streams can follow a reshard",
	"control/vschema.go":                  "compares edited routing rules with those that streams rely on",
	"gateway/vschema.go":                  "compares ALTER VSCHEMA with the placements that streams use",
	"ops/schema/check.go":                 "compares an applied vschema with the placements that streams use",
	"schema/ddljournal/plan.go":           "compares the placements after DDL with those that streams use",
}

func TestOnlyClaimsExclude(t *testing.T) {
	lists := []string{"Movements", "WatchMovements", "SchemaChanges", "WatchSchemaChanges", "OpenWorkflows", "OpenDDL"}
	unused := maps.Clone(recordReaders)
	tr := load(t)
	for _, f := range tr.files {
		isStorage := under(f.pkg, "internal/topo", "internal/workflow")
		if f.test || isStorage || !under(f.pkg, "internal") {
			continue
		}
		path := f.path[len("internal/"):]
		for n := range ast.Preorder(f.ast) {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				continue
			}
			method, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || !slices.Contains(lists, method.Sel.Name) {
				continue
			}
			delete(unused, path)
			if recordReaders[path] == "" {
				t.Errorf("%s: %s reads the records of other operations: to exclude them, take a claim; "+
					"otherwise add the file to recordReaders", tr.at(call.Pos()), method.Sel.Name)
			}
		}
	}
	for path := range unused {
		t.Errorf("%s no longer reads the records of other operations: remove it from recordReaders", path)
	}
}
