package plan

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// HasFixedZone reports whether the session's time zone is known to have no daylight saving time.
func (e Env) HasFixedZone() bool {
	if zone := e.Conversion.TimeZone; zone != "" {
		return zone == "utc" || zone[0] == '+' || zone[0] == '-'
	}
	// The session uses the servers' default.
	return e.Catalog.Every(func(db *catalog.Database) bool { return db.UTC })
}

// Counted returns the AUTO_INCREMENT column of t if gateways fill it from a counter, or nil.
func (e Env) Counted(t *vschema.Table) *catalog.Column { return constraint.Counted(e.Catalog, t) }

// AutoColumn returns the column of t that gateways fill from a sequence or a counter, or "".
func (e Env) AutoColumn(t *vschema.Table) string {
	// The copies of a reference table get the values of their source.
	if t.Source != nil {
		t = t.Source
	}
	if t.AutoIncrement != nil {
		return t.AutoIncrement.Column
	}
	if c := e.Counted(t); c != nil {
		return c.Name
	}
	return ""
}

// Env contains the planner's inputs other than the statement. Statements with the same fingerprint
// can share a plan only if their Envs are equal.
type Env struct {
	VSchema     *vschema.Cluster
	Catalog     *catalog.Catalog // table definitions; nil if unknown
	Conversion  shardkey.Session // settings that affect how key values are converted
	Database    string           // the session's default database; "" when none was chosen
	Mode        parse.Mode
	SelectLimit SelectLimit
	ForcedShard string // the shard from USE ks:shard; receives every statement
	Replica     bool   // reads go to replicas
	TabletType  string // selects the routing rules; empty means vschema.Primary
	Unbound     bool   // do not route by constants, because a vindex cannot map one of them
	Unindexed   bool   // do not route by global indexes, because some rows may lack their entries
	// Replayable asks that the shards get a write as keys and constants, even if one could run it
	// as it is. A replay then has the same effect; see docs/design/replay.md.
	Replayable bool
	// SkipsGatewayTriggers is true for a write whose triggers the gateway is firing.
	SkipsGatewayTriggers bool
	// LocksInFunctions is true for a query that stands for an expression of stored code or of a
	// write, or of SET or DO. The functions of such an expression read the latest rows, and lock
	// them. So do the views and recursive queries below a locking clause.
	LocksInFunctions bool
	// FillsNewTable is true for the INSERT that stands for the query of CREATE TABLE ... SELECT.
	FillsNewTable bool
	// Variables has the user variables as literals, by lower-case name. A plan that uses one is not
	// cached.
	Variables map[string]string

	// Account is charged for the planning, and can interrupt it. If it is nil, only the fixed
	// limits of package effort apply.
	Account effort.Account

	// Sizes answers the Plan.Sizes of an earlier plan for the same statement. It may be nil.
	Sizes TableSizes

	// Temporary lists the session's temporary tables. One that hides nothing changes no plan, so
	// the plan can still be shared.
	Temporary []catalog.Temporary

	// Visible reports whether information_schema may show a database to the user. Nil allows all.
	Visible func(database string) bool
	// Privileges returns those of the user on a table, which decide whether information_schema
	// shows its remote foreign keys. Nil allows all.
	Privileges func(database, table string) grant.Privilege
}

// Hides reports whether a temporary table has the name of a table or view, or of an entry in the
// vschema. It does not allocate.
func Hides(t catalog.Temporary, vschemas *vschema.Cluster, c *catalog.Catalog) bool {
	db := vschemas.Database(t.Database)
	return db != nil && (db.Table(t.Name) != nil || c.Table(t.Database, t.Name) != nil)
}

// Key returns one of t's column vindexes, bound to the types of its columns.
func (e Env) Key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key {
	return shardkey.New(e.Catalog, t, cv, e.Conversion)
}

// SelectLimit is the session's sql_select_limit. The zero value means no limit.
type SelectLimit struct {
	Set  bool
	Rows uint64
}

// Schema returns the inputs of package constraint.
func (e Env) Schema() constraint.Schema {
	return constraint.Schema{VSchema: e.VSchema, Catalog: e.Catalog, Mode: e.Mode, Session: e.Conversion}
}

// Props returns the inputs of package props.
func (e Env) Props() props.Env {
	vschemas := e.VSchema
	return props.Env{
		Catalog: e.Catalog, Database: e.Database, Mode: e.Mode, BoundToShard: e.ForcedShard != "",
		KeyspaceOf: func(database string) string {
			if db := vschemas.Database(database); db != nil {
				return db.Keyspace
			}
			return ""
		},
		LacksDatabases: vschemas.LacksDatabases,
		IsAtHomeOf: func(database, table, other string) bool {
			db, otherDB := vschemas.Database(database), vschemas.Database(other)
			if db == nil || otherDB == nil { // the server reports the unknown name
				return true
			}
			t := db.Resolve(table)
			isOnOneShard := t != nil && t.Placement() == vschema.Unsharded
			return isOnOneShard && vschema.ShareShard(db, t.KeyspaceID(), otherDB, otherDB.Home)
		},
	}
}

// Keyed returns the inputs of package keyed.
func (e Env) Keyed() keyed.Env {
	database := func(qualifier string) *catalog.Database { return e.Catalog.Database(cmp.Or(qualifier, e.Database)) }
	return keyed.Env{Database: database, Mode: e.Mode}
}
