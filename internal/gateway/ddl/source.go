package ddl

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// CheckForSource refuses DDL that only shards can run, if the source of an import would get it.
func (r *Runner) CheckForSource(q Statement) error {
	if q.Plan.Temporary {
		return nil
	}
	x := sqlddl.Of(q.Tree)
	db := r.changedOnSource(q)
	if db == nil {
		return nil
	}
	refuse := func(what string) error { return errcode.New(errcode.NotOnSource, what, db.Import.GetWorkflow()) }
	online, err := r.OnlineStatement(q.Tree, q.SQL)
	_, fillsInSteps := q.Plan.Root.(*plan.CreateSelect)
	switch {
	case x.ShardBy != nil:
		return refuse("SHARD BY")
	case online != nil || err != nil:
		return refuse("a schema change with ddl_strategy")
	case q.Plan.Fast == nil && !fillsInSteps:
		return refuse("DDL that also changes a database on shards")
	}
	return nil
}

// warnIfNotKept tells the client that the source of an import has no trash.
func (r *Runner) warnIfNotKept(q Statement) {
	if !q.Snapshot.HasSource || q.Plan.Class != plan.DDL || q.Plan.Temporary {
		return
	}
	x := sqlddl.Of(q.Tree)
	if x == nil || !ddljournal.RemovesRows(x.Verb, x.Object) {
		return
	}
	if db := r.changedOnSource(q); db != nil {
		reason := "the source of import " + db.Import.GetWorkflow() + " still serves the database"
		r.session.AddWarnings([]backend.Warning{backend.WarningOf(errcode.New(errcode.NotKept, reason))})
	}
}

// changedOnSource returns a database that q changes as DDL and the source of an import serves, or
// nil.
func (r *Runner) changedOnSource(q Statement) *discovery.Database {
	for _, name := range databases.ChangedBy(sqlddl.Of(q.Tree), r.back.Route.Scope.Database) {
		if db := q.Snapshot.SourceDatabase(name); db != nil {
			return db
		}
	}
	return nil
}
