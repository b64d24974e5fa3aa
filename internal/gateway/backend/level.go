package backend

import (
	"cmp"
	"slices"
	"sync"
)

// defaultLevels has the isolation levels that a session gets if it has chosen none. The servers'
// defaults can differ from each other and from the catalog, and can change at any time. The session
// therefore takes one level from the catalog for each keyspace, and has the pools set that on its
// connections. It keeps the level until a command ends without a transaction or a held connection.
type defaultLevels struct {
	mu   sync.Mutex // the queries of one statement connect concurrently
	list []keyspaceLevel
}

type keyspaceLevel struct{ keyspace, level string }

// has reports whether the session has taken level for any keyspace.
func (d *defaultLevels) has(level string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(d.list, func(k keyspaceLevel) bool { return k.level == level })
}

func (d *defaultLevels) forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = d.list[:0]
}

// defaultLevel returns the session's default in a keyspace, in which it is about to use database.
// The databases of a shard share a connection, and thus a level.
func (b *Backend) defaultLevel(keyspace, database string) string {
	d := &b.defaultLevels
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, known := range d.list {
		if known.keyspace == keyspace {
			return known.level
		}
	}
	// A statement without tables does not wait until its database is loaded. A keyspace's first
	// database has the keyspace's name.
	snap, level := b.cfg.Targets.Current(), levelRepeatable
	if schema := cmp.Or(snap.Catalog.Database(database), snap.Catalog.Database(keyspace)); schema != nil {
		level = cmp.Or(schema.Isolation, level)
	}
	// An agent undoes such a default at once, but the catalog may have been read in between. The
	// source of an import has no agent, and its applications expect its default.
	if level == levelUncommitted && !snap.Databases[database].OnSource() {
		level = levelRepeatable
	}
	d.list = append(d.list, keyspaceLevel{keyspace, level})
	return level
}

// levelIn returns the session's isolation level on the servers of a database.
func (b *Backend) levelIn(database string) string {
	if level := b.chosenLevel(); level != "" {
		return level
	}
	db := b.cfg.Targets.Current().Databases[database]
	if db == nil {
		return levelRepeatable
	}
	return b.defaultLevel(db.Keyspace.Name, database)
}

// takesGapLocks reports whether locking reads lock gaps at an isolation level.
func takesGapLocks(level string) bool { return level != levelCommitted && level != levelUncommitted }
