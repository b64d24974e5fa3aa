// Package placement decides where the rows of tables are, and who enforces their foreign keys. See
// docs/design/placement.md.
//
//   - Plan turns any DDL statement into a Change: a statement for the servers, and new vschemas.
//   - PlanMove and PlanHome do the same for moving tables or a database.
//   - Clause prints a table's placement as SHARD BY.
//
// A foreign key is local if the servers have it. It is remote if it is in the vschema instead, and
// gateways enforce it.
package placement

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Statement is a DDL statement with the state of its session. It must not be about an existing
// temporary table, which Plan would take for the table that it hides.
type Statement struct {
	SQL      []byte         // with the names of databases that clients use
	Tree     *parse.DDLStmt // parsed from SQL; see ddl.Of
	Database string         // of unqualified names
	Mode     parse.Mode     // in which SQL was parsed

	NoKeyChecks     bool // foreign_key_checks is off
	NonStandardKeys bool // MySQL's restrict_fk_on_non_standard_key is off

	// ShowCreate returns a server's output of SHOW CREATE TABLE. Plan calls it only for CREATE
	// TABLE ... LIKE of a table that is on other servers. If it is nil, Plan refuses that.
	ShowCreate func(database, table string) (string, error)
}

// Change is all that a statement or a move does. Apply it in this order:
//
//  1. If Spread is not empty, spread those databases and plan again.
//  2. If Inert is not empty, make the triggers of those tables inert and plan again. Call Check.
//  3. Run SQL on the servers. For Moves, move the rows instead.
//  4. Run the Conversions to local keys, store the Documents, and run the Conversions to remote
//     keys. Each key is then enforced at all times.
//  5. Check the rows against the keys in Validate, once all gateways enforce those.
//  6. Run the Followups.
type Change struct {
	// SQL is the statement for the servers, without remote keys and the clauses that only Pelorus
	// knows. It is nil for PlanMove and PlanHome, and if ALTER DATABASE changes only SHARDING. Its
	// tree may differ from the client's: it can be an ALTER TABLE without clauses, and CREATE INDEX
	// can become ALTER TABLE.
	SQL []byte
	// Documents has the vschemas that change, as JSON by database.
	Documents map[string]string
	// Conversions has the existing foreign keys that become remote or local.
	Conversions []Conversion
	// Validate has the new remote keys that existing rows may violate. They belong to After.
	Validate []*vschema.ForeignKey
	// Spread names the compact databases that become spread. If their keyspace has one shard,
	// storing the Documents is enough for that.
	Spread []string
	// Inert names the tables of the changed database whose existing triggers gateways must fire
	// from now on. After has them as inert.
	Inert []string
	// Moves has the existing tables whose placement changes. It is nil if there are none.
	Moves []*Move
	// Detour is set if the statement converts a sharding key. Take it if Check then fails with
	// errcode.PlacementChange.
	Detour *Detour
	// Followups has the moves that give tables a former placement, or a vindex for their new key.
	// The statement is correct without them.
	Followups []Step
	// Obstacles lists all that prevents the Moves, or the move of PlanHome.
	Obstacles []*constraint.Fault
	// Rows selects the shards with rows on which SQL can fail; see vschema.ShardsFor. It is
	// DestNone if the outcome is the same for any rows, DestID if one shard has all of them, and an
	// unbounded DestRange for a sharded table.
	Rows vindex.Dest
	// Warnings are for the client. They are errors of package errcode.
	Warnings []error
	// After has the new vschemas and the predicted catalog. If Databases is empty, it is the
	// argument of Plan.
	After constraint.Schema

	before    constraint.Schema
	statement Statement
	databases []string // whose objects Check examines
	origins   map[string]*ddl.Origin
	database  string // of origins
	// inertCause is the fault that Inert avoids.
	inertCause *constraint.Fault
}

// Conversion moves a foreign key between the servers and the vschema.
type Conversion struct {
	Database, Table, Key string // of the child, as named after the statement
	ToRemote             bool
	// SQL drops or adds the key. Run it on all shards of Database with foreign_key_checks off, so
	// that it reads no rows. It is in UTF-8, and has the servers' names of the databases.
	SQL string
}

// Move is the change of one table's placement.
type Move struct {
	From, To *vschema.Table // To belongs to Change.After
	Target   Target
	// Followed names the table's cascading keys that stay on the servers, because the streams
	// repeat their cascades. Only PlanHold sets it.
	Followed []string
}

// MovedTables returns the tables of the Moves, as the servers spell them.
func (c *Change) MovedTables() (names []string) {
	for _, m := range c.Moves {
		names = append(names, m.From.Name)
	}
	return names
}

// Databases returns the sorted names of the databases whose current catalogs Plan needs. If there
// are none, the statement affects neither vschemas nor remote keys. It reads only the vschemas.
func Databases(c *vschema.Cluster, st Statement) []string {
	x := st.Tree
	named := st.databases()
	// Temporary tables have neither entries nor foreign keys.
	if x.Temporary || len(named) == 0 || !affectsPlacement(x) {
		return nil
	}
	db := c.Database(named[0])
	if db == nil {
		return nil
	}
	scope := related(c, named)
	hasRules := slices.ContainsFunc(scope, func(name string) bool { return c.Database(name).HasForeignKeys })
	isPlain := !db.Sharded && !db.AutoShard && len(db.Document().Tables) == 0
	isSimple := len(named) == 1 && x.ShardBy == nil && !st.asksForUser()
	if x.Object == "DATABASE" { // the databases beside it may have local keys that refer to it
		isSimple = len(scope) == 1
	}
	if hasRules || !isPlain || !isSimple {
		return scope
	}
	// Other vschemas can name an undeclared table as their lookup table or sequence.
	isLinked := func(t parse.TableName) bool { return len(linksTo(c, tableName{db.Name, t.Name.Name})) > 0 }
	if renames(x) && slices.ContainsFunc(x.Tables, isLinked) {
		return scope
	}
	return nil
}

// asksForUser reports whether the statement defines stored code that calls a function such as
// USER(). Only gateways know that name, and they run triggers and events only in a spread database.
func (st Statement) asksForUser() bool {
	x := st.Tree
	if x.Stored == nil || !slices.Contains([]string{"TRIGGER", "PROCEDURE", "FUNCTION", "EVENT"}, x.Object) {
		return false
	}
	return props.ClientFunction(x.Stored.Body.Text(parse.WithoutCommentMarkers(st.SQL, st.Mode)), st.Mode) != ""
}

// affectsPlacement reports whether a statement is of a kind that can change a vschema or conflict
// with one.
func affectsPlacement(x *parse.DDLStmt) bool {
	switch x.Object {
	case "TABLE":
		return slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb)
	case "INDEX":
		return true
	case "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT":
		return x.Verb != "DROP"
	case "VIEW": // stored code may use it
		return x.Verb == "CREATE" || x.Verb == "ALTER"
	case "DATABASE":
		return x.Verb == "DROP" || x.OrReplace
	}
	return false
}

// databases returns the distinct databases that the statement names, starting with the one that it
// changes.
func (st Statement) databases() (names []string) {
	x := st.Tree
	add := func(t parse.TableName, unqualified string) {
		name := cmp.Or(t.Schema.Name, unqualified)
		if t.Name.Name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if x.Object == "DATABASE" && len(x.Tables) > 0 {
		return []string{x.Tables[0].Name.Name}
	}
	for _, t := range x.Tables {
		// The table of a trigger is in the trigger's database.
		add(t, cmp.Or(x.Name.Schema.Name, st.Database))
	}
	add(x.Name, st.Database)
	add(x.Like, st.Database)
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		add(key.Parent, names[0])
	}
	return names
}

// related returns those of the named databases that exist, and all that foreign keys or stored code
// can connect with them.
func related(c *vschema.Cluster, named []string) []string {
	found := map[string]bool{}
	var visit func(db *vschema.Database)
	visit = func(db *vschema.Database) {
		if db == nil || found[db.Name] || c.Database(db.Name) == nil {
			return
		}
		found[db.Name] = true
		for _, other := range c.Databases() {
			if isBeside(db, other) {
				visit(other)
			}
		}
		for _, t := range db.Tables() {
			for _, key := range slices.Concat(t.ForeignKeys, t.Children) {
				visit(key.Child.Database)
				visit(key.Parent.Database)
			}
		}
	}
	for _, name := range named {
		visit(c.Database(name))
	}
	return slices.Sorted(maps.Keys(found))
}

// isBeside reports whether the unsharded tables of two databases are always on one shard.
func isBeside(a, b *vschema.Database) bool {
	return a.Keyspace == b.Keyspace && bytes.Equal(a.Home, b.Home)
}

// Plan returns the Change for a statement. s must have the current catalogs of all Databases.
//
// If a server will refuse the statement, as for a missing table, the Change leaves that to the
// server. Where only Pelorus knows the cause, Plan returns the server's error as a
// *wire.MySQLError. All other errors are from package errcode.
func Plan(s constraint.Schema, st Statement) (*Change, error) {
	x := st.Tree
	if err := cmp.Or(refuseClause(st), CheckNotInert(st.SQL, x, s.Mode)); err != nil {
		return nil, err
	}
	scope := Databases(s.VSchema, st)
	if len(scope) == 0 {
		c := &Change{SQL: st.SQL, After: s, before: s, statement: st}
		if len(x.PlacementSpans) > 0 {
			c.SQL = newEditor(st, s.Mode).result()
		}
		// A server refuses ALTER DATABASE without an option.
		if x.Verb == "ALTER" && x.Sharding != "" && len(x.Options) == 0 {
			c.SQL = nil
		}
		c.Rows = rowsAtRisk(s, st, c.SQL)
		return c, nil
	}
	p, err := newPlanner(s, scope)
	if err != nil {
		return nil, err
	}
	change, err := p.plan(st)
	if !p.usesFormer {
		return change, err
	}
	// The client has not asked for that placement, so it must not make the statement fail.
	if err == nil {
		err = change.CheckOnceInert(func(string, string) (map[string][]string, error) { return nil, nil })
	}
	if err == nil {
		return change, nil
	}
	obstacle := err.Error()
	if p, err = newPlanner(s, scope); err != nil {
		return nil, err
	}
	p.formerObstacle = obstacle
	return p.plan(st)
}

func (p *planner) plan(st Statement) (*Change, error) {
	s := p.before
	p.Statement = st
	p.text = newEditor(st, s.Mode)
	if err := p.apply(); err != nil {
		return nil, err
	}
	if err := p.finish(); err != nil {
		return nil, err
	}
	p.change.SQL = p.text.result()
	p.change.statement = st
	p.change.Rows = rowsAtRisk(s, st, p.change.SQL)
	return p.change, nil
}

// refuseClause refuses SHARD BY in the statements that Databases leaves out.
func refuseClause(st Statement) error {
	x := st.Tree
	if x.ShardBy == nil || isNone(x.ShardBy[0]) {
		return nil
	}
	if x.Temporary {
		return errcode.New(errcode.PlacementRefused, "shard temporary table "+x.Tables[0].Name.Name,
			"it exists on one connection only", "leave out SHARD BY")
	}
	return nil
}

func isNone(by *parse.ShardBy) bool { return !by.Reference && len(by.Columns) == 0 }

// ChecksRows reports whether Check reads the rows of a table, as it does for a unique key that the
// change adds or makes stricter. Its result then holds only until the next write.
func (c *Change) ChecksRows() bool {
	errQueried := errors.New("the check needs rows")
	err := c.CheckOnceInert(func(string, string) (map[string][]string, error) { return nil, errQueried })
	return errors.Is(err, errQueried)
}

// Check returns an error if the change has Obstacles, would create a constraint.Fault, or would
// hide or misplace rows. It replaces constraint.Schema.CheckDDL, and may read rows.
func (c *Change) Check(query constraint.Query) error {
	if err := c.CheckOnceInert(query); err != nil || len(c.Inert) == 0 {
		return err
	}
	return c.inertCause.Err()
}

// CheckOnceInert is Check for a caller that goes on to make the triggers of Inert inert.
func (c *Change) CheckOnceInert(query constraint.Query) error {
	if len(c.Obstacles) > 0 {
		var list []string
		for _, f := range c.Obstacles {
			list = append(list, f.Object+": "+f.Reason+" ("+f.Fix+")")
		}
		return errcode.New(errcode.PlacementObstacles, strings.Join(list, "; "))
	}
	x := c.statement.Tree
	if x == nil || !isChecked(x) {
		return nil
	}
	named := c.statement.databases()
	switch {
	case len(named) == 0:
		return nil
	case len(c.databases) == 0:
		return c.before.CheckDDL(named[0], []string{string(c.SQL)}, query)
	}
	before := c.before
	// ALTER IGNORE truncates values even under a strict sql_mode.
	before.Session.Lenient = before.Session.Lenient || x.Ignore
	for _, name := range c.databases {
		if faults := before.NewFaults(c.After, name); len(faults) > 0 {
			return faults[0].Err()
		}
	}
	return before.CheckRows(c.After, c.database, c.origins, query)
}

// isChecked reports whether a new fault prevents a statement. As on a server, DROP may leave stored
// code without its table.
func isChecked(x *parse.DDLStmt) bool {
	return slices.Contains([]string{"CREATE", "ALTER", "RENAME"}, x.Verb)
}
