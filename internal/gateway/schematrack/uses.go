package schematrack

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Name identifies a table, view or routine. An empty Database stands for any.
type Name struct{ Database, Name string }

// Uses lists the objects that a statement or a stored program uses directly.
type Uses struct {
	Tables   []Name // tables and views
	Written  []Name // those of Tables that it may change, which runs their triggers
	Routines []Name
	// DynamicIn is the database in which it runs SQL that cannot be known in advance, or "".
	DynamicIn string
	// DDLIn is the database in which it runs DDL on anything but temporary tables, or "".
	DDLIn string
	// IsPlainWrite is true if it is known to be an INSERT, UPDATE or DELETE without a query in it.
	IsPlainWrite bool
}

// AddTable adds a table or view.
func (u *Uses) AddTable(name Name, written bool) {
	u.Tables = append(u.Tables, name)
	if written {
		u.Written = append(u.Written, name)
	}
}

// UsesOfTree returns the tables that a statement reads and the routines that it calls. Unqualified
// names belong to database.
func UsesOfTree(database string, tree parse.Statement) (u Uses) {
	addRoutine := func(qualifier, name string) {
		u.Routines = append(u.Routines, Name{cmp.Or(qualifier, database), name})
		if qualifier != "" { // in MariaDB it can be a package, which the catalog lists as a routine
			u.Routines = append(u.Routines, Name{database, qualifier})
		}
	}
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			u.AddTable(Name{cmp.Or(x.Table.Schema.Name, database), x.Table.Name.Name}, false)
		case *parse.TableStmt:
			u.AddTable(Name{cmp.Or(x.Table.Schema.Name, database), x.Table.Name.Name}, false)
		case *parse.FuncCall:
			addRoutine(x.Schema.Name, x.Name)
		case *parse.CallStmt:
			addRoutine(x.Name.Schema.Name, x.Name.Name.Name)
		}
		return true
	})
	return u
}

// UsesOfCode is UsesOfTree for text that has no syntax tree, such as the body of a trigger. Any
// identifier may name a table or routine. Strings and comments do not count.
func UsesOfCode(database string, tokens parse.Cursor) (u Uses) {
	for i, token := range tokens {
		if token.Word == "EXECUTE" {
			u.DynamicIn = database
		}
		if parse.BeginsDDL(token.Word, tokens.At(i+1).Word) {
			u.DDLIn = database
		}
		if token.Name == "" {
			continue
		}
		// A column such as NEW.orders gets a qualifier that matches no database.
		name := Name{database, token.Name}
		if tokens.At(i-1).Word == "." {
			name.Database = cmp.Or(tokens.At(i-2).Name, database)
		}
		u.AddTable(name, true)
		u.Routines = append(u.Routines, name)
	}
	return u
}

// anyDDL stands for a table that all DDL reaches. No real table has this name.
const anyDDL = "\x00"

// HasDDLRoutine reports whether a routine of db, which may be nil, may run DDL.
func HasDDLRoutine(db *catalog.Database) bool { return len(dependentsOf(db, anyDDL).routines) > 0 }

// dependents is a set of tables of one database, and the objects through which statements reach
// them. It is immutable once built.
type dependents struct {
	foldNames bool            // table names are case-insensitive
	onAccess  map[string]bool // tables and views
	onWrite   map[string]bool // tables with a trigger that reaches the set, and views of them
	routines  map[string]bool // in lower case
}

// dependentsOf returns the given tables of k with the views, triggers and routines that use them,
// directly or through each other. k may be nil.
func dependentsOf(db *catalog.Database, tables ...string) *dependents {
	d := &dependents{
		foldNames: db == nil || db.FoldNames,
		onAccess:  map[string]bool{}, onWrite: map[string]bool{}, routines: map[string]bool{},
	}
	for _, name := range tables {
		d.onAccess[d.fold(name)] = true
	}
	if db == nil {
		return d
	}

	// A rule adds name to a set if its code reaches what d has so far.
	type rule struct {
		code Uses
		set  map[string]bool
		name string
	}
	var rules []rule
	database := cmp.Or(db.DBName, db.Name) // stored code uses the servers' name
	for _, t := range db.Tables() {
		name := d.fold(t.Name)
		if t.View != nil {
			read := usesOfView(database, t.View.Definition)
			written := Uses{Written: read.Tables} // a write to a view is a write to its tables
			rules = append(rules, rule{read, d.onAccess, name}, rule{written, d.onWrite, name})
		}
		for _, trigger := range t.AllTriggers() {
			rules = append(rules, rule{usesOfBody(database, trigger.Body, trigger.SQLMode), d.onWrite, name})
		}
	}
	for _, r := range db.Routines() {
		rules = append(rules, rule{usesOfBody(database, r.Body, r.SQLMode), d.routines, strings.ToLower(r.Name)})
	}
	for grew := true; grew; {
		grew = false
		for _, r := range rules {
			if !r.set[r.name] && d.reachedBy(r.code, database) {
				r.set[r.name] = true
				grew = true
			}
		}
	}
	return d
}

func usesOfView(database, definition string) Uses {
	tree, err := parse.Parse([]byte(definition), parse.Mode{})
	if _, isQuery := tree.(parse.Query); err != nil || !isQuery {
		return usesOfBody(database, definition, "")
	}
	return UsesOfTree(database, tree)
}

func usesOfBody(database, body, sqlMode string) Uses {
	if body == "" { // the server hides it
		return Uses{DynamicIn: database}
	}
	return UsesOfCode(database, tokensOfBody(body, sqlMode))
}

func (d *dependents) fold(table string) string {
	if d.foldNames {
		return strings.ToLower(table)
	}
	return table
}

// reachedBy reports whether u includes one of the objects. database is the name by which u refers
// to their database.
func (d *dependents) reachedBy(u Uses, database string) bool {
	includes := func(names []Name, set map[string]bool, fold func(string) string) bool {
		return slices.ContainsFunc(names, func(n Name) bool {
			return (n.Database == database || n.Database == "") && set[fold(n.Name)]
		})
	}
	if u.DDLIn == database && d.onAccess[anyDDL] {
		return true
	}
	usesTable := includes(u.Tables, d.onAccess, d.fold) || includes(u.Written, d.onWrite, d.fold)
	return usesTable || includes(u.Routines, d.routines, strings.ToLower) || u.DynamicIn == database
}

// UsersOf returns the given tables of db, which may be nil, with the views and tables through which
// a statement can reach them. viaRoutine is true if a routine reaches them too.
func UsersOf(db *catalog.Database, tables []string) (names []string, viaRoutine bool) {
	d := dependentsOf(db, tables...)
	names = slices.AppendSeq(slices.Collect(maps.Keys(d.onAccess)), maps.Keys(d.onWrite))
	return names, len(d.routines) > 0
}
