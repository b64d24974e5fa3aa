package ddl

import (
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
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
	db, serving := q.Snapshot.VSchema.Database(name), q.Snapshot.Databases[name]
	if db == nil || serving == nil {
		return nil
	}
	home := serving.HomeShard()
	if home == nil || len(serving.Shards) == 1 {
		return nil
	}
	if err := r.meta.LoadDatabase(name, true); err != nil {
		return err
	}

	// The catalog has no events, and the tables of an existing one may have changed their
	// placement. So the shards are asked. The LIMIT overrides the session's sql_select_limit.
	found, err := r.queryShards(name, "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = "+
		rewrite.String(name)+" AND EVENT_NAME = "+rewrite.String(x.Name.Name.Name)+" LIMIT 1")
	if err != nil {
		return r.back.HandleError(err)
	}
	exists, existsElsewhere := false, false
	for shard, rows := range found {
		exists = exists || len(rows) > 0
		existsElsewhere = existsElsewhere || len(rows) > 0 && shard != home.Name
	}

	// If the event is missing, the home reports that.
	atHome := !existsElsewhere
	schema := r.session.Env(r.meta.WithLoadedCatalog(q.Snapshot)).Schema()
	// The draft has the event only if the statement has a body.
	for _, event := range DraftOf(schema.Catalog.Database(name), q.SQL, x, r.back.Mode).Routines {
		belongsAtHome := schema.EventAtHome(db, event)
		replacesBody := x.Verb == "ALTER" || x.OrReplace
		switch {
		case !exists:
			atHome = belongsAtHome
		case replacesBody && belongsAtHome != atHome:
			return constraint.EventChangesShard(x.Name.Name.Name, belongsAtHome)
		}
	}
	if atHome {
		q.Plan.Root = nil
		q.Plan.Fast = &plan.Fast{Database: name, Kind: plan.Pinned, ID: db.Home}
	}
	return nil
}
