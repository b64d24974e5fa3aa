package ddldriver

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A scheduled event that uses no sharded table exists on the home shard alone. See
// docs/design/unsharded-tables.md.

// HomeOfEvents returns the name of the home shard, or "" if all events of db, which may be nil,
// belong on all of its shards.
func HomeOfEvents(db *vschema.Database) string {
	if db == nil || !db.Sharded {
		return ""
	}
	home := vschema.Locate(db.Shards, db.Home)
	if home < 0 || len(db.Shards) == 1 {
		return ""
	}
	return db.Shards[home].Name
}

// Event is a CREATE, ALTER or DROP EVENT in a database for which HomeOfEvents names a shard.
type Event struct {
	SQL      []byte
	Tree     *parse.DDLStmt
	Database string
	// Found has the rows of FindEventSQL by shard. The tables of an existing event may have changed
	// their placement, so its body does not show where it is.
	Found map[string][]string
	// MayBeRepeated is true in the first attempt of schema apply, and IsRetry in a later one. Some
	// shards may then have run the statement.
	MayBeRepeated, IsRetry bool
}

// FindEventSQL returns a query that has a row if a server has an event. Both arguments are quoted
// string literals.
func FindEventSQL(database, event string) string {
	// The LIMIT overrides a session's sql_select_limit.
	return "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = " + database +
		" AND EVENT_NAME = " + event + " LIMIT 1"
}

// PlaceEvent reports whether only the home shard must run a statement. It refuses a new body that
// belongs on other shards than the event. schema must have the database's catalog.
func PlaceEvent(schema constraint.Schema, e Event) (atHome bool, _ error) {
	db, x := schema.VSchema.Database(e.Database), e.Tree
	exists, existsElsewhere := false, false
	for shard, rows := range e.Found {
		exists = exists || len(rows) > 0
		existsElsewhere = existsElsewhere || len(rows) > 0 && shard != HomeOfEvents(db)
	}

	// If the event is missing, the home reports that.
	atHome = !existsElsewhere
	// The next statement may create it everywhere. All agents must then remember that they have run
	// the DROP EVENT IF EXISTS before it.
	if !exists && e.MayBeRepeated {
		atHome = false
	}
	// The draft has the event only if the statement has a body.
	for _, event := range DraftOf(schema.Catalog.Database(e.Database), e.SQL, x, schema.Mode).Routines {
		belongsAtHome := schema.EventAtHome(db, event)
		replacesBody := x.Verb == "ALTER" || x.OrReplace
		switch {
		// The first attempt may have created the event on some of the shards that need it.
		case !exists, e.IsRetry && x.Verb == "CREATE":
			atHome = belongsAtHome
		case replacesBody && belongsAtHome != atHome:
			return false, constraint.EventChangesShard(x.Name.Name.Name, belongsAtHome)
		}
	}
	return atHome, nil
}

// DraftOf returns what a statement would create in an empty database with the settings of db.
func DraftOf(db *catalog.Database, sql []byte, x *parse.DDLStmt, mode parse.Mode) *ddl.Draft {
	draft := ddl.NewDraft(catalog.Merge(db.Name, &catalog.Shard{Properties: db.Properties}), mode)
	draft.Apply(sql, x)
	return draft
}
