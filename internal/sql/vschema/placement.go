package vschema

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// Placement says where the rows of a table are.
type Placement uint8

// The placements. Every table of a compact database is Unsharded.
const (
	Unsharded Placement = iota // all rows are on one shard
	Sharded                    // the primary vindex selects each row's shard
	Reference                  // every shard has all rows
)

// String returns "unsharded", "sharded" or "reference".
func (p Placement) String() string { return [...]string{"unsharded", "sharded", "reference"}[p] }

// DefaultHome returns the home of a keyspace's first database, unless that has been moved.
func DefaultHome() []byte { return []byte{0} }

// IsFirst reports whether db is the first database of its keyspace.
func (db *Database) IsFirst() bool { return db.Keyspace == "" || db.Keyspace == db.Name }

// Resolve returns the named table, whether the vschema declares it or not, and ignores routing
// rules. The table need not exist, and may have an Err. Two results for an undeclared table are
// different pointers. The result is nil if nothing says where the rows are: for an index table, and
// in an invalid vschema.
func (db *Database) Resolve(name string) *Table {
	if t := db.tables[name]; t != nil {
		return t
	}
	switch {
	// An index table can be left in a database that is no longer sharded.
	case db.broken != nil, reserved.IsIndexTable(name):
		return nil
	case !db.Sharded:
		return &Table{Database: db, Name: name}
	}
	return &Table{Database: db, Name: name, Pinned: db.Home}
}

// Placement returns where the table's rows are. It is meaningless for a view.
func (t *Table) Placement() Placement {
	switch {
	case !t.Database.Sharded:
		return Unsharded
	case t.Reference:
		return Reference
	case t.Pinned != nil:
		return Unsharded
	}
	// An invalid entry may have lost its vindexes, but its rows are still on all shards.
	return Sharded
}

// AtHome reports whether all rows of t are on the home shard of its database, and only there.
func (t *Table) AtHome() bool { return bytes.Equal(t.KeyspaceID(), t.Database.Home) }

// ShareShard reports whether the keyspace ID x of database a and y of b are on the same shard. For
// different IDs, that holds only until the next reshard. Like a move of a database, a reshard
// replaces the Cluster, and thereby all plans.
func ShareShard(a *Database, x []byte, b *Database, y []byte) bool {
	if a.Keyspace != b.Keyspace {
		return false
	}
	if bytes.Equal(x, y) {
		return true
	}
	i, j := Locate(a.Shards, x), Locate(b.Shards, y)
	return i >= 0 && j >= 0 && a.Shards[i].Name == b.Shards[j].Name
}

// AllAtHome reports whether Table.AtHome is true for every table that db has or may get without a
// change to its vschema. The home shard can then run any statement that stays within db.
func (db *Database) AllAtHome() bool {
	if !db.Sharded {
		return true
	}
	return db.broken == nil && !db.leavesHome
}

// KeyspaceID returns the keyspace ID of all rows of an unsharded table, and nil for other tables.
// It is the database's home, unless the entry pins the table elsewhere.
func (t *Table) KeyspaceID() []byte {
	switch {
	case t.Placement() != Unsharded:
		return nil
	case t.Database.Sharded:
		return t.Pinned
	}
	return t.Database.Home
}

// Placement is like Table.Placement for a table that the document may or may not declare. An index
// table is sharded like its database.
//
// The first database of a keyspace with several shards is spread even without a document, and
// d.Sharded is then false. The result is still right, since all its tables are unsharded.
func (d *Document) Placement(table string) Placement {
	t := d.ForTable(table).Tables[table]
	switch {
	case !d.Sharded:
		return Unsharded
	case t.Type == TypeReference:
		return Reference
	case t.Pinned == "" && len(t.ColumnVindexes) > 0:
		return Sharded
	}
	return Unsharded
}

// KeyspaceID is like Table.KeyspaceID for a table of a database with the given home.
func (d *Document) KeyspaceID(table string, home []byte) []byte {
	if d.Placement(table) != Unsharded {
		return nil
	}
	if pinned := d.Tables[table].Pinned; d.Sharded && pinned != "" {
		id, _ := hex.DecodeString(pinned) // Parse has checked it
		return id
	}
	return home
}

// IsSharded returns the field "sharded" of a vschema in JSON form, without parsing a result of
// Document.Encode. An invalid text counts as sharded, because its rows may be on any shard.
func IsSharded(text string) bool {
	if rest, isCanonical := strings.CutPrefix(text, "{\n  \"sharded\": "); isCanonical {
		return !strings.HasPrefix(rest, "false")
	}
	doc, err := Parse(text)
	return err != nil || doc.Sharded
}

// HostsRowsOf reports whether every shard with rows of t also has db. t may be nil.
func (db *Database) HostsRowsOf(t *Table) bool {
	if t == nil || t.Database.Keyspace != db.Keyspace {
		return false
	}
	id := t.KeyspaceID()
	isAtHome := id != nil && (bytes.Equal(id, db.Home) || Locate(db.Shards, id) >= 0)
	return db.Sharded || t.Database == db || isAtHome
}

// Hosts reports whether every shard that has other also has db.
func (db *Database) Hosts(other *Database) bool {
	if other.Sharded {
		return db.Sharded && db.Keyspace == other.Keyspace
	}
	return db.HostsRowsOf(&Table{Database: other})
}

// LacksDatabases reports whether a shard that has the named database can lack another one. c may be
// nil.
func (c *Cluster) LacksDatabases(database string) bool {
	if c == nil || c.Database(database) == nil {
		return false
	}
	return slices.ContainsFunc(c.sorted, c.Database(database).MayLack)
}

// MayLack reports whether some shard that has db lacks other.
func (db *Database) MayLack(other *Database) bool {
	switch {
	case other.Keyspace != db.Keyspace:
		return true
	case other.Sharded:
		return false
	case db.Sharded:
		return len(db.Shards) > 1
	}
	return !ShareShard(db, db.Home, other, other.Home)
}
