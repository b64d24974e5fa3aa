package semantics

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// FindTable resolves a name to one of the session's temporary tables, or else through the routing
// rules and the vschema. An empty database is an error. A view needs no vschema entry.
func (e Env) FindTable(database, name string) (*vschema.Table, error) {
	if e.VSchema == nil || !e.Catalog.Database(database).IsTemporary(name) {
		return e.findPermanent(database, name)
	}
	db := e.VSchema.Database(database)
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	// It is on the session's connection to the home, and has nothing of the entry that it may hide.
	t := &vschema.Table{Database: db, Name: name}
	if db.Sharded {
		t.Pinned = db.Home
	}
	return t, nil
}

// findPermanent is like FindTable, but ignores temporary tables, as the query of a view does.
func (e Env) findPermanent(database, name string) (*vschema.Table, error) {
	if e.VSchema == nil {
		return nil, errcode.New(errcode.NoDatabase)
	}
	tabletType := cmp.Or(e.TabletType, vschema.Primary)
	if e.VSchema.HasTableRules() { // a view that has moved with its tables has a rule of its own
		if db := e.VSchema.RoutedObject(tabletType, database, vschema.ViewPrefix+name); db != nil {
			return &vschema.Table{Database: db, Name: name}, nil
		}
	}
	isView := func(database, name string) bool {
		def := e.Catalog.Table(database, name)
		return def != nil && def.View != nil
	}
	t, err := e.VSchema.FindTableOn(tabletType, database, "", name)
	if err != nil {
		return nil, err
	}
	db := t.Database
	if declared := db.Table(DeclaredName(e.Catalog, db, t.Name)); declared != nil && declared.Name != t.Name {
		return declared, declared.Err()
	}
	if t.Pinned == nil || db.Table(t.Name) != nil {
		return t, t.Err()
	}
	// The vschema takes an undeclared name for a table at the home, but the rows of a view are
	// wherever those of its tables are.
	if isView(db.Name, t.Name) {
		return &vschema.Table{Database: db, Name: t.Name}, nil
	}
	return t, nil
}

// DeclaredName returns the spelling that the vschema of db has for a table, or name if it has no
// entry. The two differ only on servers with lower_case_table_names. Without it, ORDERS would count
// as an undeclared table, and the home would answer with its part of orders.
func DeclaredName(c *catalog.Catalog, db *vschema.Database, name string) string {
	if known := c.Database(db.Name); known == nil || !known.FoldNames || db.Table(name) != nil {
		return name
	}
	for _, declared := range db.Tables() {
		if strings.EqualFold(declared.Name, name) {
			return declared.Name
		}
	}
	return name
}

// viewStaysAtHome reports whether the home shard has all rows of a view whose query cannot be
// bound. Any name in the query counts as a table or function.
func (e Env) viewStaysAtHome(view *vschema.Table, def *catalog.View) bool {
	db := view.Database
	if db.Table(view.Name) != nil {
		return false
	}
	known := e.Catalog.Database(db.Name)
	words := parse.Lexemes([]byte(def.Definition), parse.Mode{MariaDB: e.Mode.MariaDB, Version: e.Mode.Version})
	return !slices.ContainsFunc(words, func(word parse.Lexeme) bool {
		if other := e.VSchema.Database(word.Name); other != nil && other != db || db.Table(word.Name) != nil {
			return true
		}
		nested := known.Table(word.Name)
		hidesTables := nested != nil && nested.View != nil || known.Function(word.Name) != nil
		return hidesTables && !db.AllAtHome()
	})
}

// checkViewStays refuses a table of a view if it has rows on shards that do not define the view.
// The view's own server could otherwise make up a query that sends it those rows. The same applies
// to the views around it. See docs/design/tablet-hosts.md.
func (e Env) checkViewStays(view *Source, database, table string) error {
	named := e.VSchema.Database(database)
	if named == nil {
		return nil // the caller reports that
	}
	// A view in another keyspace has reached this one through an operator's routing rule.
	keyspace := view.Table.Database.Keyspace
	for ; view != nil && view.Table.Database.Keyspace == keyspace; view = view.Block.View {
		own := view.Table.Database
		if own.Name != database && !own.HostsRowsOf(named.Resolve(table)) {
			return errcode.New(errcode.CodeLeavesShards, "view "+view.Table.String(), "table "+database+"."+table)
		}
	}
	return nil
}

// checkCallsStay is checkViewStays for the functions in the query of a view. Once that query is a
// part of the statement, any shard may run them, and with the reader's privileges.
func (e Env) checkCallsStay(view *Source, query parse.Query) (err error) {
	own := view.Table.Database
	parse.Walk(query, func(n parse.Node) bool {
		f, isCall := n.(*parse.FuncCall)
		if !isCall || f.Schema.Name == "" || f.Schema.Name == e.Catalog.Database(own.Name).DBName {
			return err == nil
		}
		if other := e.VSchema.Database(f.Schema.Name); other != nil && !own.Hosts(other) {
			err = errcode.New(errcode.CodeLeavesShards, "view "+view.Table.String(), "a function of "+other.Name)
		}
		return err == nil
	})
	return err
}
