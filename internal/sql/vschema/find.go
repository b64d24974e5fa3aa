package vschema

import (
	"cmp"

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
// statement and defaultDatabase is the session's database; one of them may be empty. Routing rules
// take precedence. An undeclared table is unsharded; see Database.Resolve.
//
// Errors have the errcode codes NoSuchDatabase, NoSuchTable, NoDatabase, TableDisabled (by a
// routing rule) and InvalidVSchema (the table's declaration or rule is invalid).
func (c *Cluster) FindTableOn(tabletType, defaultDatabase, schema, table string) (*Table, error) {
	db := cmp.Or(schema, defaultDatabase)
	if db == "" {
		return nil, errcode.New(errcode.NoDatabase)
	}
	if r, ok := c.rules.table(tabletType, db, table); ok {
		if r.err != nil {
			return nil, r.err
		}
		return r.to, nil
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
