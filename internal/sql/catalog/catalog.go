// Package catalog describes the schema objects that exist on the servers: tables, views, triggers
// and routines, and the differences between the shards of a keyspace.
//
// All values are immutable once published and are shared between sessions. Lookup methods accept a
// nil receiver and then find nothing. Package gateway/schematrack loads a catalog from the servers,
// and package catalogtest builds one for unit tests.
package catalog

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Catalog is the schema of all keyspaces at one moment.
type Catalog struct {
	version   uint64
	keyspaces map[string]*Keyspace
}

// New returns a catalog of the given keyspaces.
func New(version uint64, keyspaces ...*Keyspace) *Catalog {
	c := &Catalog{version: version, keyspaces: make(map[string]*Keyspace, len(keyspaces))}
	for _, k := range keyspaces {
		c.keyspaces[k.Name] = k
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

// Keyspace returns the named keyspace, or nil if none of its servers has been read yet.
func (c *Catalog) Keyspace(name string) *Keyspace {
	if c == nil {
		return nil
	}
	return c.keyspaces[name]
}

// Keyspaces returns the loaded keyspaces, sorted by name.
func (c *Catalog) Keyspaces() []*Keyspace {
	if c == nil {
		return nil
	}
	return sortedValues(c.keyspaces)
}

// Table returns a table or view, or nil. Temporary tables and system schemas are not in the
// catalog.
func (c *Catalog) Table(keyspace, name string) *Table { return c.Keyspace(keyspace).Table(name) }

// Database holds the properties of a keyspace's database on a server.
type Database struct {
	Flavor    *flavor.Flavor
	DBName    string // name on the servers; view definitions and routine bodies use it as a qualifier
	Charset   string // default for new tables
	Collation string
	UTC       bool // the default time zone is UTC
	FoldNames bool // table names are case-insensitive (lower_case_table_names is not 0)
	// Isolation is the default isolation level, such as "REPEATABLE-READ". It may be empty.
	Isolation string
}

// Shard is the schema of one shard.
type Shard struct {
	Name string
	Database
	Tables   map[string]*Table // tables, views and index tables by name
	Routines []*Routine
}

// Keyspace is the combined schema of a keyspace's shards. If the shards define an object
// differently, it holds one of the definitions, with Drift set.
type Keyspace struct {
	Name string
	Database

	tables   map[string]*Table
	routines map[string]*Routine
	drifts   []*Drift
	children map[string][]Child

	indexTables   []*IndexTable
	indexTablesOf map[string][]*IndexTable // by indexed table
}

// Table returns the named table or view, or nil.
func (k *Keyspace) Table(name string) *Table {
	if k == nil {
		return nil
	}
	return k.tables[k.fold(name)]
}

func (d *Database) fold(name string) string {
	if d.FoldNames {
		return strings.ToLower(name)
	}
	return name
}

// Tables returns the tables and views, sorted by name.
func (k *Keyspace) Tables() []*Table {
	if k == nil {
		return nil
	}
	return sortedValues(k.tables)
}

// Function returns the named stored function, ignoring case, or nil.
func (k *Keyspace) Function(name string) *Routine { return k.routine(Function, name) }

// Procedure returns the named stored procedure, ignoring case, or nil.
func (k *Keyspace) Procedure(name string) *Routine { return k.routine(Procedure, name) }

func (k *Keyspace) routine(kind, name string) *Routine {
	if k == nil {
		return nil
	}
	return k.routines[routineKey(kind, name)]
}

func routineKey(kind, name string) string { return kind + " " + strings.ToLower(name) }

// Routines returns the stored routines, sorted by kind and name.
func (k *Keyspace) Routines() []*Routine {
	if k == nil {
		return nil
	}
	return sortedValues(k.routines)
}

// Drifts returns the objects that differ between shards, sorted by kind and name.
func (k *Keyspace) Drifts() []*Drift {
	if k == nil {
		return nil
	}
	return k.drifts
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
func (k *Keyspace) Children(parent string) []Child {
	if k == nil {
		return nil
	}
	return k.children[k.fold(parent)]
}

func (k *Keyspace) indexChildren() {
	k.children = map[string][]Child{}
	for _, table := range k.Tables() {
		for _, t := range table.Versions() {
			for i, key := range t.ForeignKeys {
				parent := k.fold(key.ParentTable)
				if key.ParentDatabase == "" {
					k.children[parent] = append(k.children[parent], Child{t.Name, &t.ForeignKeys[i]})
				}
			}
		}
	}
}
