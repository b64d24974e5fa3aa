package discovery

import (
	"maps"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// changes says in which versions of the snapshot the inputs of plans have last changed. With
// thousands of databases, some are always being loaded, altered or created, and that must not cost
// the others their cached plans. It is immutable.
type changes struct {
	// shared is the last version that may have changed anything.
	shared uint64
	// databases has later versions, which changed only the vschemas or catalogs of some databases
	// other than first ones.
	databases map[string]uint64
}

// Keeps reports whether a database, which need not exist, is the same to the planner as in an
// earlier version of the snapshot. It does not allocate.
func (s *Snapshot) Keeps(database string, since uint64) bool {
	return s.KeepsShared(since) && s.changes.databases[database] <= since
}

// KeepsShared reports whether Keeps can be true for any database.
func (s *Snapshot) KeepsShared(since uint64) bool {
	return s.changes.shared <= since && since <= s.Version
}

// changesOf returns the changes of a snapshot that differs from before only in the named databases.
func changesOf(before *Snapshot, version uint64, names []string) changes {
	if len(names) == 0 {
		return before.changes
	}
	next := changes{shared: before.changes.shared, databases: map[string]uint64{}}
	maps.Copy(next.databases, before.changes.databases)
	for _, name := range names {
		// A statement without a default database or tables can run in any first one.
		if db := before.Databases[name]; db != nil && db.IsFirst() {
			return changes{shared: version}
		}
		next.databases[name] = version
	}
	return next
}

// topologyChanges returns the changes of after, which follows before and has the same catalog.
func topologyChanges(before, after *Snapshot) changes {
	// A new keyspace, a dropped database and new routing rules all change the layout.
	// From the first merged binlog on, @@server_id and similar variables depend on the session.
	if after.Layout != before.Layout || len(after.Binlogs) > len(before.Binlogs) {
		return changes{shared: after.Version}
	}
	var names []string
	for name := range after.Databases {
		if after.VSchema.Database(name) != before.VSchema.Database(name) {
			names = append(names, name)
		}
	}
	return changesOf(before, after.Version, names)
}

// changedCatalogs returns the databases in which two catalogs differ.
func changedCatalogs(before, after *catalog.Catalog) (names []string) {
	for db := range after.All() {
		if before.Database(db.Name) != db {
			names = append(names, db.Name)
		}
	}
	for db := range before.All() {
		if after.Database(db.Name) == nil {
			names = append(names, db.Name)
		}
	}
	return names
}
