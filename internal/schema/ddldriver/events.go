package ddldriver

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// HomeOfEvents returns the name of the home shard, which alone has the events of db. It returns ""
// if db, which may be nil, has no other shards.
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

// Event is a CREATE EVENT or ALTER EVENT statement.
type Event struct {
	SQL      []byte
	Tree     *parse.DDLStmt
	Database string
	// ID is used if the event becomes inert.
	ID catalog.EventID
}

// CheckEventRename refuses to move an event into another database in which it may need other
// shards. The event would stay on its server, and keep its form. x may be any DDL, whose
// unqualified names are in defaultDatabase.
func CheckEventRename(c *vschema.Cluster, x *parse.DDLStmt, defaultDatabase string) error {
	if x.Object != catalog.Event || x.Stored == nil || x.Stored.RenameTo.Name.Name == "" {
		return nil
	}
	from := cmp.Or(x.Name.Schema.Name, defaultDatabase)
	to := cmp.Or(x.Stored.RenameTo.Schema.Name, defaultDatabase)
	mayNeedGateway := constraint.EventsMayNeedGateway(c, c.Database(from)) || constraint.Applies(c.Database(to))
	if from == to || !mayNeedGateway {
		return nil
	}
	return errcode.New(errcode.Unsupported, "moving an event to another database",
		"create it there, and drop this one")
}

// InertEvent returns the statement with an inert body if gateways must run the event, and otherwise
// nil. It fails if neither they nor the home shard can. schema must have the database's catalog.
func InertEvent(schema constraint.Schema, e Event) ([]byte, error) {
	if e.Tree.Stored != nil && len(e.Tree.Opaque) > 0 {
		return nil, errcode.New(errcode.SyntaxError, "the clauses before the event's DO are not recognized")
	}
	db := schema.Catalog.Database(e.Database)
	// The draft has the event only if the statement has a body.
	for _, event := range DraftOf(db, e.SQL, e.Tree, schema.Mode).Routines {
		needsGateway, err := schema.GatewaysRunEvent(e.Database, event)
		if err != nil {
			return nil, err
		}
		// The move of a table has already taken over the events that it affects, and can still be
		// reverted. A gateway runs the event correctly under either placement.
		if len(schema.VSchema.Database(e.Database).Document().Moving) > 0 {
			if _, err := program.OfRoutine(db, event); err != nil {
				return nil, errcode.Refused("cannot define event %s while a table of its database is moving, "+
					"because %v; repeat the statement when that migration is complete", event.Name, err)
			}
			needsGateway = true
		}
		if needsGateway {
			return ddl.WithInertEvent(e.SQL, e.Tree.Stored.Body, schema.Mode, e.ID), nil
		}
	}
	return nil, nil
}

// DraftOf returns what a statement would create in an empty database with the settings of db.
func DraftOf(db *catalog.Database, sql []byte, x *parse.DDLStmt, mode parse.Mode) *ddl.Draft {
	draft := ddl.NewDraft(catalog.Merge(db.Name, &catalog.Shard{Properties: db.Properties}), mode)
	draft.Apply(sql, x)
	return draft
}
