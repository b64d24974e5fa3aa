package vschema

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Tablet types, as routing rules name them after "@".
const (
	Primary  = "primary"
	Replica  = "replica"
	ReadOnly = "rdonly"
)

// FindTable is FindTableOn for the primary tablet type.
func (c *Cluster) FindTable(defaultDatabase, schema, table string) (*Table, error) {
	return c.FindTableOn(Primary, defaultDatabase, schema, table)
}

// FindTableOn resolves a table name for the given tablet type. schema is the qualifier in the
// statement and defaultKS is the session's database; either may be empty. Routing rules take
// precedence. An undeclared table is unsharded; see Database.Resolve. If no database is given,
// exactly one first database must declare the table, unless the cluster has only one keyspace.
//
// Errors have the errcode codes NoSuchDatabase, NoSuchTable, AmbiguousTable, NoDatabase,
// TableDisabled (by a routing rule) and InvalidVSchema (the table's declaration or rule is
// invalid).
func (c *Cluster) FindTableOn(tabletType, defaultDatabase, schema, table string) (*Table, error) {
	db := schema
	if db == "" {
		db = defaultDatabase
	}
	if r, ok := c.rules.table(tabletType, db, table); ok {
		if r.err != nil {
			return nil, r.err
		}
		return r.to, nil
	}
	if db == "" {
		return c.findGlobal(table)
	}
	return c.findIn(c.rules.database(tabletType, db), table)
}

// RoutedTo returns the table in another database to which a routing rule redirects writes, or "" if
// there is none.
func (c *Cluster) RoutedTo(database, table string) string {
	if r, ok := c.rules.table(Primary, database, table); ok && r.to != nil && r.to.Database.Name != database {
		return r.to.String()
	}
	if db := c.RoutedObject(Primary, database, ViewPrefix+table); db != nil && db.Name != database {
		return db.Name + "." + table
	}
	return ""
}

func (c *Cluster) findIn(database, table string) (*Table, error) {
	db, ok := c.databases[database]
	if !ok {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	if db.broken != nil {
		return nil, db.broken
	}
	t := db.Resolve(table)
	if t == nil {
		return nil, errcode.New(errcode.NoSuchTable, database, table)
	}
	if t.broken != nil {
		return nil, t.broken
	}
	return t, nil
}

// routesGlobally reports whether a name without a database can refer to db's tables. Only a first
// database qualifies. Otherwise creating a tenant or a test database with the same tables would
// make the names of a running application ambiguous.
func (db *Database) routesGlobally() bool { return db.IsFirst() && !db.RequireExplicitRouting }

func (c *Cluster) findGlobal(table string) (*Table, error) {
	if c.only != nil { // the index of names lacks the undeclared tables
		return c.findIn(c.only.Name, table)
	}
	switch found := c.global[table]; len(found) {
	case 0:
		return nil, errcode.New(errcode.NoDatabase)
	case 1:
		return c.findIn(found[0].Database.Name, table)
	default:
		if t := commonSource(found); t != nil {
			return c.findIn(t.Database.Name, table)
		}
		names := make([]string, len(found))
		for i, t := range found {
			names[i] = t.Database.Name
		}
		return nil, errcode.New(errcode.AmbiguousTable, table, strings.Join(names, ", "))
	}
}

// commonSource returns the table that is the source of all the other tables in found. It returns
// nil if there is none, in which case the name is ambiguous.
func commonSource(found []*Table) *Table {
	for _, t := range found {
		others := 0
		for _, o := range found {
			if o == t || o.Source == t {
				others++
			}
		}
		if others == len(found) {
			return t
		}
	}
	return nil
}
