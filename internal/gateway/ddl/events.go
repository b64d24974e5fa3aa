package ddl

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// PlaceEvent sends CREATE, ALTER or DROP EVENT to the home shard alone, unless the event uses
// sharded tables. It changes the plan of q, which DDL never shares. See
// docs/design/unsharded-tables.md.
func (r *Runner) PlaceEvent(q Statement) error {
	x := sqlddl.Of(q.Tree)
	if x == nil || x.Object != "EVENT" {
		return nil
	}
	if r.meta.Schemas == nil {
		return nil
	}
	if q.Plan.Fast != nil {
		return r.checkForeignCalls(q, x)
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

// checkForeignCalls refuses an event of a compact database that reaches a routine of a spread one,
// directly or through other code. That routine may need a gateway, now or after any later DDL.
func (r *Runner) checkForeignCalls(q Statement, x *parse.DDLStmt) error {
	vschemas := q.Snapshot.VSchema
	own := vschemas.Database(r.databaseOfDDL(x))
	if x.Stored == nil || own == nil || own.Sharded {
		return nil
	}
	isSpreadBeside := func(db *vschema.Database) bool { return db != nil && db.Sharded && db.Keyspace == own.Keyspace }
	if own.ShardLocal(vschema.Routines) || !slices.ContainsFunc(vschemas.Databases(), isSpreadBeside) {
		return nil
	}
	foreign, err := r.foreignCode(q, own, x.Stored.Body.Text(q.SQL))
	if err != nil {
		return err
	}
	for _, routine := range foreign.Routines {
		if isSpreadBeside(vschemas.Database(routine.Database)) {
			// The error names no object, because the user may have no right to know of it.
			return errcode.New(errcode.NotBeside, "event "+x.Name.Name.Name, "a routine of a spread database",
				"create the event in that database instead")
		}
	}
	return nil
}

// foreignCode returns what a body of stored code reaches outside its database. It loads each
// catalog that the code leads to.
func (r *Runner) foreignCode(q Statement, own *vschema.Database, body []byte) (props.Foreign, error) {
	code := props.Statement{Src: body, Class: props.Other, Database: own.Name}
	// The first database of a keyspace can have another name on the servers.
	pending := []string{own.Name, own.Keyspace}
	var loaded []string
	for {
		for _, name := range pending {
			if db := q.Snapshot.VSchema.Database(name); db != nil && db.Keyspace == own.Keyspace {
				if err := r.meta.LoadDatabase(name, true); err != nil {
					return props.Foreign{}, err
				}
			}
		}
		loaded, pending = append(loaded, pending...), nil
		env := r.session.Env(r.meta.WithLoadedCatalog(q.Snapshot))
		for name := range env.Props().Derive(code).Elsewhere {
			if !slices.Contains(loaded, name.Database) {
				pending = append(pending, name.Database)
			}
		}
		if len(pending) == 0 {
			return env.Props().ForeignOf(code), nil
		}
	}
}
