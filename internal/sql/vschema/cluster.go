// Package vschema models how databases and tables are sharded. It parses and validates vschemas and
// routing rules, and compiles them into an immutable, indexed Cluster for the planner.
//
// An invalid or conflicting entry is reported as a Problem with its path and cause. Lookups of the
// affected table return that error, and other tables continue to work. The package performs no I/O,
// so it knows only the columns that the vschema lists.
package vschema

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Types of tables, as in TableDoc.Type. An ordinary table's type is empty.
const (
	TypeSequence  = "sequence"
	TypeReference = "reference"
)

// Cluster is the compiled vschema of all databases. It is immutable. The values that it returns are
// shared, and callers must not modify them.
type Cluster struct {
	version   uint64
	databases map[string]*Database
	sorted    []*Database // by name
	rules     routes

	// Recompile needs these.
	rulesText string
	opts      vindex.Options
}

// Database is a name under which clients use a set of tables. See docs/design/databases.md.
type Database struct {
	Name     string
	Keyspace string // whose shards hold it
	Home     []byte // the keyspace ID of its unsharded tables
	// Sharded is true for a spread database, whose objects are defined on every shard of the
	// keyspace. A compact database has only unsharded tables, and exists only on its home shard.
	Sharded bool
	// Shards are the serving shards that had the database when the Cluster was built, sorted by
	// range.
	Shards []ShardInfo
	// These two are copied from Input.
	AutoShard  bool
	Generation uint64

	RequireExplicitRouting bool   // see preferFirst
	ForeignKeyMode         string // "" or unspecified, disallow, unmanaged, managed
	OwnNamedLocks          bool   // its sessions take named locks on its home shard

	ReadAtomicity ReadAtomicity

	HasCopies      bool // one of its tables is a copy or the source of a reference table
	HasForeignKeys bool // one of its tables is the child or the parent of a remote foreign key

	sharesForeignKeys bool // with another database
	local             []Feature
	tables            map[string]*Table
	vindexes          map[string]vindex.Vindex
	broken            error // set if the whole vschema is invalid
	source            *source
	// hasProblems is set if the database or any of its entries is invalid.
	hasProblems bool
	// leavesHome is set if a table is sharded, is a reference table, or is pinned elsewhere.
	leavesHome bool
}

// ShardInfo is a shard's name and range.
type ShardInfo struct {
	Name  string
	Range vindex.KeyRange
}

// Table is a table as the planner sees it.
type Table struct {
	Database       *Database
	Name           string
	Type           string         // "", TypeSequence or TypeReference
	ColumnVindexes []ColumnVindex // primary first; empty for unsharded, reference and pinned tables
	AutoIncrement  *AutoInc       // nil if no sequence is used
	Pinned         []byte         // in a spread database, the keyspace ID of an unsharded table
	Reference      bool           // every shard has all rows
	Source         *Table         // source of a reference table, which is written first; may be nil
	ReferencedBy   []*Table       // the reference tables whose Source this is, sorted by database
	Columns        []Column       // the columns listed in the vschema
	Authoritative  bool           // Columns is complete and in table order
	// ForeignKeys has the table's remote foreign keys, and Children those that refer to it, from
	// any database. The catalog has the other keys.
	ForeignKeys, Children []*ForeignKey

	local  []Feature
	broken error // set if the table's definition is invalid
}

// Column is a column that the vschema names. Names are compared without regard to case.
type Column struct {
	Name      string
	Type      string // INT64, VARCHAR, ...; may be empty
	Collation string // may be empty
	Invisible bool
}

// ColumnVindex ties columns of a table to a vindex.
type ColumnVindex struct {
	Name    string // vindex name
	Columns []string
	Vindex  vindex.Vindex
	Mapping string // equal for vindexes that map values alike, also across Clusters
	Owned   bool   // writes of this table maintain the lookup table
	Lookup  *Table // the lookup table; nil for functional vindexes
}

// AutoInc specifies the sequence that fills a column when an INSERT omits it.
type AutoInc struct {
	Column   string
	Sequence *Table
}

// Version returns the version passed to NewCluster. A plan is valid only for the Cluster that it
// was built with.
func (c *Cluster) Version() uint64 { return c.version }

// Database returns the named database, or nil.
func (c *Cluster) Database(name string) *Database { return c.databases[name] }

// Databases returns all databases, sorted by name.
func (c *Cluster) Databases() []*Database { return slices.Clone(c.sorted) }

// Table returns the named table if the vschema declares it, and nil otherwise. An undeclared table
// is an ordinary unsharded one, so most callers need Resolve instead.
func (db *Database) Table(name string) *Table { return db.tables[name] }

// Tables returns the tables that the vschema declares, sorted by name. Only the catalog has a
// complete list.
func (db *Database) Tables() []*Table { return sortedByName(db.tables) }

// Vindex returns the named vindex, or nil if it is missing or invalid.
func (db *Database) Vindex(name string) vindex.Vindex { return db.vindexes[name] }

// Err returns the error that makes the whole database unusable, or nil.
func (db *Database) Err() error { return db.broken }

// Err returns the error that makes the table unusable, or nil.
func (t *Table) Err() error { return t.broken }

// Primary returns the table's primary vindex, or nil if it has none.
func (t *Table) Primary() *ColumnVindex {
	if len(t.ColumnVindexes) == 0 {
		return nil
	}
	return &t.ColumnVindexes[0]
}

// Owned returns the lookup vindexes that writes to this table maintain.
func (t *Table) Owned() []*ColumnVindex {
	var owned []*ColumnVindex
	for i := range t.ColumnVindexes {
		if t.ColumnVindexes[i].Owned {
			owned = append(owned, &t.ColumnVindexes[i])
		}
	}
	return owned
}

// Column returns the named column, ignoring case, or nil if the vschema does not list it.
func (t *Table) Column(name string) *Column {
	for i := range t.Columns {
		if strings.EqualFold(t.Columns[i].Name, name) {
			return &t.Columns[i]
		}
	}
	return nil
}

// String returns database.table.
func (t *Table) String() string { return t.Database.Name + "." + t.Name }

// Index returns the position of column among the vindex's columns, ignoring case, or -1.
func (cv *ColumnVindex) Index(column string) int {
	return slices.IndexFunc(cv.Columns, func(c string) bool { return strings.EqualFold(c, column) })
}

// Locate returns the index of the shard that contains the keyspace ID, or -1. shards must be sorted
// by range. Locate does not allocate.
func Locate(shards []ShardInfo, id []byte) int {
	lo, hi := 0, len(shards)
	for lo < hi { // the first shard that starts above id
		if mid := (lo + hi) / 2; string(shards[mid].Range.Start) <= string(id) {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if lo > 0 && shards[lo-1].Range.Contains(id) {
		return lo - 1
	}
	return -1
}

// ShardsFor returns the shards that contain or overlap the destination, in their original order.
func ShardsFor(shards []ShardInfo, d vindex.Dest) []ShardInfo {
	switch d.Kind {
	case vindex.DestID:
		if i := Locate(shards, d.ID); i >= 0 {
			return shards[i : i+1]
		}
	case vindex.DestRange:
		var in []ShardInfo
		for _, s := range shards {
			if s.Range.Intersects(d.KeyRange()) {
				in = append(in, s)
			}
		}
		return in
	}
	return nil
}

func sortedByName[T any](m map[string]T) []T {
	out := make([]T, 0, len(m))
	for _, name := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[name])
	}
	return out
}
