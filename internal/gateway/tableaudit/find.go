package tableaudit

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

const (
	readsAndWrites = plan.Reads | plan.Writes
	// maxGuesses limits the entries of a statement that may use any table. Beyond it, one entry
	// stands for all.
	maxGuesses = 16
	// anyTable is the object of that entry.
	anyTable = "*.*"
)

// Statement is the input of Choice.Find.
type Statement struct {
	Tree parse.Statement // nil if the gateway cannot parse the statement
	Env  plan.Env
	// RunsIn is the database of the shard that gets the whole statement, or "".
	RunsIn string
	// IsTemporary reports whether the session has created a temporary table with a name.
	IsTemporary func(database, table string) bool
}

// Result is the output of Choice.Find.
type Result struct {
	Tables []plan.TableAccess
	// Databases are those whose schemas the result depends on. If the catalog lacks one of them,
	// the result is a guess.
	Databases []string
	// Absent has the audited databases that do not exist, if they could change the result.
	Absent []string
	// IsReusable is true if the result holds for other sessions and later executions.
	IsReusable bool
}

// Named returns the audited tables that a statement names. It needs no catalog.
func (c *Choice) Named(tree parse.Statement, env plan.Env) []plan.TableAccess {
	f := finder{choice: c, Statement: Statement{Tree: tree, Env: env}}
	for _, need := range planner.NeedsOf(tree, env) {
		f.addNamed(need)
	}
	return f.result.Tables
}

// Find returns the audited tables that a statement names, and those that it may reach through
// views, triggers, routines and foreign keys.
func (c *Choice) Find(st Statement) Result {
	f := finder{choice: c, Statement: st, cascaded: map[*catalog.Table]bool{}}
	f.keysByKeyspace = map[string][]catalog.Reference{}
	f.result.IsReusable = true
	f.addStatement()
	if f.unknown != 0 {
		f.addGuesses()
	}
	return f.result
}

// finder collects the Result of one statement.
type finder struct {
	choice *Choice
	Statement
	result Result
	// unknown is the access that the statement may have to any table of its servers.
	unknown  plan.Access
	cascaded map[*catalog.Table]bool // the parents that followKeys has seen
	// keysByKeyspace has the results of keysAcrossDatabases.
	keysByKeyspace map[string][]catalog.Reference
}

func (f *finder) addStatement() {
	if f.Tree == nil {
		f.unknown = readsAndWrites
		return
	}
	ddl, isDDL := props.Body(f.Tree).(*parse.DDLStmt)
	for _, need := range planner.NeedsOf(f.Tree, f.Env) {
		access := f.addNamed(need)
		// The target of DDL need not exist, and its triggers do not fire.
		isTarget := isDDL && need.AnyOf != grant.Select
		if access != 0 && !isTarget {
			f.followNamed(need, access)
		}
	}
	parse.Walk(f.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			f.followRoutine(x.Name.Schema.Name, x.Name.Name.Name, (*catalog.Database).Procedure)
		case *parse.FuncCall:
			if props.IsStored(x, f.Env.Mode) {
				f.followRoutine(x.Schema.Name, x.Name, (*catalog.Database).Function)
			}
		case *parse.OtherStmt:
			f.unknown |= hiddenAccess(x)
		}
		return true
	})
	if isDDL {
		f.addDDL(ddl)
	}
}

// hiddenAccess returns the access to tables that a statement without a complete tree may have.
func hiddenAccess(x *parse.OtherStmt) plan.Access {
	if len(x.Words) == 0 {
		return readsAndWrites
	}
	switch x.Words[0] {
	case "FLUSH", "GET", "GRANT", "HELP", "RESET", "RESIGNAL", "REVOKE", "SHUTDOWN", "SIGNAL", "XA":
		return 0
	case "HANDLER": // the name may be an alias that an earlier HANDLER has given to any table
		return plan.Reads
	}
	return readsAndWrites
}

func (f *finder) addDDL(x *parse.DDLStmt) {
	// No gateway sees the executions of an event that a server runs.
	definesEvent := x.Object == "EVENT" && x.Verb != "DROP"
	if definesEvent || len(x.Opaque) > 0 {
		f.consult(cmp.Or(x.Name.Schema.Name, f.Env.Database))
		f.unknown = readsAndWrites
	}
	dropsDatabase := x.Object == "DATABASE" && (x.Verb == "DROP" || x.OrReplace)
	if !dropsDatabase {
		return
	}
	for _, dropped := range x.Tables {
		prefix := strings.ToLower(dropped.Name.Name) + "."
		for _, name := range f.choice.names {
			if strings.HasPrefix(strings.ToLower(name), prefix) && f.choice.settingOf(name)&plan.Writes != 0 {
				f.result.Tables = Merge(f.result.Tables, plan.TableAccess{Table: name, Named: plan.Writes})
			}
		}
	}
}

// addNamed adds a table that the statement names, and returns how the statement uses it.
func (f *finder) addNamed(need plan.Need) plan.Access {
	access := f.accessFor(need)
	f.add(need.Database, need.Table, access, 0)
	f.add(need.Alias.Database, need.Alias.Table, access, 0)
	return access
}

// accessFor derives the use of a table from the privilege that the statement needs on it.
func (f *finder) accessFor(need plan.Need) plan.Access {
	onlyRefersOrLocks := need.AnyOf&(grant.References|grant.LockTables|grant.ShowView) != 0
	if need.Table == "" || need.AnyOf == 0 || onlyRefersOrLocks {
		return 0
	}
	switch x := props.Body(f.Tree).(type) {
	case *parse.LockTablesStmt:
		return 0
	case *parse.OtherStmt: // GRANT and FLUSH also name tables
		return hiddenAccess(x)
	case *parse.ExplainStmt: // a server can read rows to make a plan
		if !x.Analyze {
			return plan.Reads
		}
	case *parse.DDLStmt: // these can move rows to another table
		isTarget := need.AnyOf != grant.Select // ALTER VIEW only reads the tables of its query
		if isTarget && (x.Verb == "ALTER" || x.Verb == "RENAME") {
			return readsAndWrites
		}
	}
	if need.AnyOf == grant.Select {
		return plan.Reads
	}
	return plan.Writes
}

// add adds the audited part of an access.
func (f *finder) add(database, table string, named, possible plan.Access) {
	if table == "" {
		return
	}
	audited := f.choice.accessOf(database, table)
	if (named|possible)&audited != 0 {
		f.result.Tables = Merge(f.result.Tables,
			plan.TableAccess{Table: database + "." + table, Named: named & audited, Possible: possible & audited})
	}
}

// consult returns the schema of a database, or nil, and records that the result depends on it.
func (f *finder) consult(database string) *catalog.Database {
	if f.Env.VSchema.Database(database) == nil {
		return nil
	}
	if !slices.Contains(f.result.Databases, database) {
		// A plan outlives the statement's text.
		f.result.Databases = append(f.result.Databases, strings.Clone(database))
	}
	db := f.Env.Catalog.Database(database)
	if db == nil {
		f.unknown = readsAndWrites
	}
	return db
}

// consultBeside is consult for the name that the servers of own use for a database.
func (f *finder) consultBeside(own *catalog.Database, name string) *catalog.Database {
	if semantics.IsSystemSchema(name) {
		return nil
	}
	keyspace := f.keyspaceOf(own.Name)
	for _, candidate := range []string{name, strings.ToLower(name)} {
		if f.keyspaceOf(candidate) == keyspace {
			return f.consult(candidate)
		}
	}
	// Only the database that is named after its keyspace can have another name on the servers.
	return f.consult(keyspace)
}

// keyspaceOf returns "" for a database that does not exist.
func (f *finder) keyspaceOf(database string) string {
	if db := f.Env.VSchema.Database(database); db != nil {
		return db.Keyspace
	}
	return ""
}

func (f *finder) followNamed(need plan.Need, access plan.Access) {
	db := f.consult(need.Database)
	t := db.Table(need.Table)
	switch {
	case semantics.IsSystemSchema(need.Database):
	case t == nil && f.IsTemporary(need.Database, need.Table):
		f.result.IsReusable = false
	// A missing name may be a view that is newer than the catalog. A helper table has the rows of
	// another table.
	case t == nil, reserved.IsHelperTable(need.Table):
		f.unknown |= plan.Reads | access
	default:
		f.addLinked(db.Name, t.Name, access)
		f.addReach(db, f.Env.Props().ReachOfTable(db, t, access&plan.Writes != 0))
		if need.AnyOf&(grant.Update|grant.Delete) != 0 && access&plan.Writes != 0 {
			f.followKeys(db, t)
		}
	}
}

// followRoutine adds what a routine may use. find is the lookup for its kind.
func (f *finder) followRoutine(qualifier, name string, find func(*catalog.Database, string) *catalog.Routine) {
	databases := []string{qualifier}
	if qualifier == "" { // a routing rule can send the call to another database
		databases = []string{f.Env.Database, f.RunsIn}
	}
	exists := false
	for _, database := range slices.Compact(databases) {
		db := f.consult(database)
		if r := find(db, name); r != nil {
			exists = true
			f.addReach(db, f.Env.Props().ReachOfRoutine(db, r))
		}
	}
	if !exists {
		f.unknown = readsAndWrites
	}
}

// addReach adds what the views or stored code of own may use.
func (f *finder) addReach(own *catalog.Database, reach props.Reach) {
	if reach.IsIncomplete {
		f.unknown = readsAndWrites
	}
	for _, qualifier := range reach.Qualifiers {
		f.consultBeside(own, qualifier)
	}
	for _, t := range reach.Tables {
		access := plan.Reads
		if t.MayWrite {
			access = readsAndWrites
			db := f.consult(t.Database)
			f.followKeys(db, db.Table(t.Name))
		}
		f.add(t.Database, t.Name, 0, access)
		f.addLinked(t.Database, t.Name, access)
	}
}

// addLinked adds the copies of a reference table and the lookup tables, which have a table's data.
func (f *finder) addLinked(database, table string, access plan.Access) {
	db := f.Env.VSchema.Database(database)
	if db == nil {
		return
	}
	for _, linked := range plan.Linked(db.Table(table)) {
		f.add(linked.Database.Name, linked.Name, 0, access)
	}
}

// followKeys adds the tables to which an update or a delete of parent may cascade.
func (f *finder) followKeys(db *catalog.Database, parent *catalog.Table) {
	if parent == nil || f.cascaded[parent] {
		return
	}
	f.cascaded[parent] = true
	for _, child := range db.Children(parent.Name) {
		if child.Key.Cascades() {
			f.addChild(db.Name, child.Table)
		}
	}
	if entry := f.Env.VSchema.Database(db.Name).Table(parent.Name); entry != nil {
		for _, key := range entry.Children {
			if key.Cascades() {
				f.addChild(key.Child.Database.Name, key.Child.Name)
			}
		}
	}
	for _, key := range f.keysAcrossDatabases(db) {
		isChild := strings.EqualFold(key.ParentDatabase, cmp.Or(db.DBName, db.Name)) &&
			strings.EqualFold(key.ParentTable, parent.Name)
		if isChild {
			f.addChild(key.ChildDatabase, key.ChildTable)
		}
	}
}

func (f *finder) addChild(database, table string) {
	f.add(database, table, 0, plan.Writes)
	f.addLinked(database, table, plan.Writes)
	db := f.consult(database)
	if t := db.Table(table); t != nil && !f.cascaded[t] {
		f.followKeys(db, t)
		// A cascade that the gateway runs consists of ordinary writes, which fire triggers.
		f.addReach(db, f.Env.Props().ReachOfTable(db, t, true))
	}
}

// keysAcrossDatabases returns the cascading foreign keys between databases on the servers of own
// that can lead to an audited table. Only the schema of the child shows such a key, so the search
// starts at the audited databases and goes on to their parents.
func (f *finder) keysAcrossDatabases(own *catalog.Database) []catalog.Reference {
	keyspace := f.keyspaceOf(own.Name)
	if keys, ok := f.keysByKeyspace[keyspace]; ok {
		return keys
	}
	var databases []*catalog.Database
	visit := func(db *catalog.Database) {
		if db != nil && !slices.Contains(databases, db) {
			databases = append(databases, db)
		}
	}
	for _, name := range f.choice.names {
		if f.choice.settingOf(name)&plan.Writes == 0 {
			continue
		}
		database, _, _ := strings.Cut(name, ".")
		switch f.keyspaceOf(database) {
		case keyspace:
			visit(f.consult(database))
		case "":
			f.result.Absent = append(f.result.Absent, database)
		}
	}
	var keys []catalog.Reference
	for i := 0; i < len(databases); i++ { // visit appends more
		db := databases[i]
		for _, t := range db.Tables() {
			for _, key := range t.ForeignKeys {
				if key.ParentDatabase != "" && key.Cascades() {
					keys = append(keys, catalog.Reference{ForeignKey: key, ChildDatabase: db.Name, ChildTable: t.Name})
					visit(f.consultBeside(db, key.ParentDatabase))
				}
			}
		}
	}
	f.keysByKeyspace[keyspace] = keys
	return keys
}

// addGuesses adds the audited tables that are on the statement's servers.
func (f *finder) addGuesses() {
	f.result.IsReusable = false
	keyspaces := map[string]bool{}
	for _, database := range append([]string{f.RunsIn, f.Env.Database}, f.result.Databases...) {
		keyspaces[f.keyspaceOf(database)] = true
	}
	delete(keyspaces, "")
	var guesses []plan.TableAccess
	var all plan.Access
	for _, name := range f.choice.names {
		database, _, _ := strings.Cut(name, ".")
		keyspace := f.keyspaceOf(database)
		isElsewhere := keyspace != "" && len(keyspaces) > 0 && !keyspaces[keyspace]
		if access := f.choice.settingOf(name) & f.unknown; access != 0 && !isElsewhere {
			guesses = append(guesses, plan.TableAccess{Table: name, Possible: access})
			all |= access
		}
	}
	if len(guesses) > maxGuesses {
		guesses = []plan.TableAccess{{Table: anyTable, Possible: all}}
	}
	f.result.Tables = Merge(f.result.Tables, guesses...)
}
