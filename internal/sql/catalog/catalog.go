// Package catalog describes the schema objects that exist on the servers: tables, views, triggers
// and routines, and the differences between the shards of a database.
//
// All values are immutable once published and are shared between sessions. Lookup methods accept a
// nil receiver and then find nothing. Package gateway/schematrack loads a catalog from the servers,
// and package catalogtest builds one for unit tests.
package catalog

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Catalog is the schema of all databases at one moment.
type Catalog struct {
	version   uint64
	databases map[string]*Database
	session   map[string]*Database // those with temporary tables; see WithTemporary
}

// New returns a catalog of the given databases.
func New(version uint64, databases ...*Database) *Catalog {
	c := &Catalog{version: version, databases: make(map[string]*Database, len(databases))}
	for _, db := range databases {
		c.databases[db.Name] = db
	}
	return c
}

// Version returns the version passed to New. A plan is valid only for the version it was built
// with.
func (c *Catalog) Version() uint64 {
	if c == nil {
		return 0
	}
	return c.version
}

// Database returns the named database, or nil if none of its servers has been read yet.
func (c *Catalog) Database(name string) *Database {
	if c == nil {
		return nil
	}
	if db := c.session[name]; db != nil {
		return db
	}
	return c.databases[name]
}

// Databases returns the loaded databases, sorted by name.
func (c *Catalog) Databases() []*Database {
	if c == nil {
		return nil
	}
	return sortedValues(c.databases)
}

// All returns the loaded databases in no particular order, without the cost of sorting thousands.
func (c *Catalog) All() iter.Seq[*Database] {
	if c == nil {
		return func(func(*Database) bool) {}
	}
	return maps.Values(c.databases)
}

// Every reports whether match is true for all loaded databases.
func (c *Catalog) Every(match func(*Database) bool) bool {
	for db := range c.All() {
		if !match(db) {
			return false
		}
	}
	return true
}

// Table returns a table or view, or nil. System schemas are not in the catalog, and temporary
// tables only after WithTemporary.
func (c *Catalog) Table(database, name string) *Table { return c.Database(database).Table(name) }

// Properties holds the settings of a database on a server.
type Properties struct {
	Flavor    *flavor.Flavor
	DBName    string // name on the servers; view definitions and routine bodies use it as a qualifier
	Charset   string // default for new tables
	Collation string
	UTC       bool // the default time zone is UTC
	FoldNames bool // table names are case-insensitive (lower_case_table_names is not 0)
	// KeysInSQL is true if the SQL layer enforces foreign keys, and not InnoDB. MySQL 9.6 and later
	// do that unless innodb_native_foreign_keys is on.
	KeysInSQL bool
	// Isolation is the default isolation level, such as "REPEATABLE-READ". It may be empty.
	Isolation string
}

// Shard is the schema of one shard.
type Shard struct {
	Name string
	Properties
	Tables   map[string]*Table // tables, views and index tables by name
	Routines []*Routine
}

// Database is the combined schema of a database's shards. If the shards define an object
// differently, it holds one of the definitions, with Drift set.
type Database struct {
	Name string
	Properties

	tables   map[string]*Table
	routines map[string]*Routine
	drifts   []*Drift
	children map[string][]Child
	// temporary has a session's temporary tables. The value is nil if the definition is unknown.
	temporary map[string]*Table

	indexTables   []*IndexTable
	indexTablesOf map[string][]*IndexTable // by indexed table
}

// Table returns the named table or view, or nil.
func (db *Database) Table(name string) *Table {
	if db == nil {
		return nil
	}
	name = db.fold(name)
	if t, isTemporary := db.temporary[name]; isTemporary {
		return t
	}
	return db.tables[name]
}

func (d *Properties) fold(name string) string {
	if d.FoldNames {
		return strings.ToLower(name)
	}
	return name
}

// Tables returns the tables and views, sorted by name.
func (db *Database) Tables() []*Table {
	if db == nil {
		return nil
	}
	return sortedValues(db.tables)
}

// Function returns the named stored function, ignoring case, or nil.
func (db *Database) Function(name string) *Routine { return db.routine(Function, name) }

// Procedure returns the named stored procedure, ignoring case, or nil.
func (db *Database) Procedure(name string) *Routine { return db.routine(Procedure, name) }

// Event is like Function for a scheduled event.
func (db *Database) Event(name string) *Routine { return db.routine(Event, name) }

func (db *Database) routine(kind, name string) *Routine {
	if db == nil {
		return nil
	}
	return db.routines[routineKey(kind, name)]
}

func routineKey(kind, name string) string { return kind + " " + strings.ToLower(name) }

// Routines returns the stored routines, sorted by kind and name.
func (db *Database) Routines() []*Routine {
	if db == nil {
		return nil
	}
	return sortedValues(db.routines)
}

// Drifts returns the objects that differ between shards, sorted by kind and name.
func (db *Database) Drifts() []*Drift {
	if db == nil {
		return nil
	}
	return db.drifts
}

func sortedValues[T any](m map[string]T) []T {
	out := make([]T, 0, len(m))
	for _, name := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[name])
	}
	return out
}

// Child is a foreign key as seen from its parent.
type Child struct {
	Table string
	Key   *ForeignKey
}

// Children returns the foreign keys that refer to a table on any shard.
func (db *Database) Children(parent string) []Child {
	if db == nil || db.IsTemporary(parent) {
		return nil
	}
	return db.children[db.fold(parent)]
}

func (db *Database) indexChildren() {
	db.children = map[string][]Child{}
	for _, table := range db.Tables() {
		for _, t := range table.Versions() {
			for i, key := range t.ForeignKeys {
				parent := db.fold(key.ParentTable)
				if key.ParentDatabase == "" {
					db.children[parent] = append(db.children[parent], Child{t.Name, &t.ForeignKeys[i]})
				}
			}
		}
	}
}
