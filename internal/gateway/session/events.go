package session

import (
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// placeEvent sends CREATE, ALTER or DROP EVENT to the home shard alone, unless the event uses
// sharded tables. It changes the plan of q, which DDL never shares. See
// docs/design/unsharded-tables.md.
func (s *Session) placeEvent(q *query) error {
	x := ddl.Of(q.tree)
	if x == nil || x.Object != "EVENT" {
		return nil
	}
	if q.plan.Fast != nil || s.shared.Schemas == nil {
		return nil
	}
	name := s.databaseOfDDL(x)
	db, serving := q.snap.VSchema.Database(name), q.snap.Databases[name]
	if db == nil || serving == nil {
		return nil
	}
	home := serving.HomeShard()
	if home == nil || len(serving.Shards) == 1 {
		return nil
	}
	if err := s.loadDatabase(name, true); err != nil {
		return err
	}

	// The catalog has no events, and the tables of an existing one may have changed their
	// placement. So the shards are asked. The LIMIT overrides the session's sql_select_limit.
	found, err := s.queryShards(name, "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = "+
		rewrite.String(name)+" AND EVENT_NAME = "+rewrite.String(x.Name.Name.Name)+" LIMIT 1")
	if err != nil {
		return s.back.HandleError(err)
	}
	exists, existsElsewhere := false, false
	for shard, rows := range found {
		exists = exists || len(rows) > 0
		existsElsewhere = existsElsewhere || len(rows) > 0 && shard != home.Name
	}

	// If the event is missing, the home reports that.
	atHome := !existsElsewhere
	schema := s.env(s.withLoadedCatalog(q.snap)).Schema()
	// The draft has the event only if the statement has a body.
	for _, event := range s.draftOf(schema.Catalog.Database(name), q.sql, x).Routines {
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
		q.plan.Root = nil
		q.plan.Fast = &plan.Fast{Database: name, Kind: plan.Pinned, ID: db.Home}
	}
	return nil
}
