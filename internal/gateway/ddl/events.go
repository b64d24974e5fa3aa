package ddl

import (
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// PlaceEvent sends CREATE, ALTER or DROP EVENT to the home shard alone, unless the event uses
// sharded tables. It changes the plan of q, which DDL never shares. See
// docs/design/unsharded-tables.md.
func (r *Runner) PlaceEvent(q Statement) error {
	x := sqlddl.Of(q.Tree)
	if x == nil || x.Object != "EVENT" {
		return nil
	}
	if q.Plan.Fast != nil || r.meta.Schemas == nil {
		return nil
	}
	name := r.databaseOfDDL(x)
	db := q.Snapshot.VSchema.Database(name)
	if ddldriver.HomeOfEvents(db) == "" {
		return nil
	}
	if err := r.meta.LoadDatabase(name, true); err != nil {
		return err
	}
	found, err := r.queryShards(name, ddldriver.FindEventSQL(rewrite.String(name), rewrite.String(x.Name.Name.Name)))
	if err != nil {
		return r.back.HandleError(err)
	}
	schema := r.session.Env(r.meta.WithLoadedCatalog(q.Snapshot)).Schema()
	atHome, err := ddldriver.PlaceEvent(schema, ddldriver.Event{SQL: q.SQL, Tree: x, Database: name, Found: found})
	if atHome {
		q.Plan.Root = nil
		q.Plan.Fast = &plan.Fast{Database: name, Kind: plan.Pinned, ID: db.Home}
	}
	return err
}
