package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// databasesOf returns the databases of the sources. The first is the session's if a table is named
// without one, because it must then be the default database of the query. ok is false unless all
// are in one keyspace.
func databasesOf(sources []*semantics.Source) (databases []*vschema.Database, ok bool) {
	redirectedInView := false
	for _, s := range sources {
		if s.Table == nil {
			continue
		}
		db, view := s.Table.Database, s.Block.View
		if len(databases) > 0 && db.Keyspace != databases[0].Keyspace {
			return nil, false
		}
		// The copy of a view on the servers does not follow routing rules.
		if view != nil && s.Table.Name != s.Ref.Table.Name.Name {
			return nil, false
		}
		isRedirected := s.Schema != db.Name
		if view != nil && isRedirected && db != view.Table.Database {
			redirectedInView = true
		}
		if !slices.Contains(databases, db) {
			databases = append(databases, db)
		}
		if view == nil && s.Ref.Table.Schema.Name == "" && !isRedirected {
			at := slices.Index(databases, db)
			databases[0], databases[at] = databases[at], databases[0]
		}
	}
	// By itself, such a table is read under its new name, and not through the view.
	if redirectedInView && len(databases) > 1 {
		return nil, false
	}
	return databases, true
}

func isCompact(db *vschema.Database) bool { return !db.Sharded }

// isOnOneShard reports whether s is an unsharded table.
func isOnOneShard(s *semantics.Source) bool {
	return s.Kind == semantics.Unsharded || s.Kind == semantics.Pinned
}

// Through returns a target with db as its default database, for those of t's shards that can run
// the query. It returns nil if the query needs a shard that lacks db, or if t is nil.
func (t *Target) Through(db *vschema.Database) *Target {
	switch {
	case t == nil || t.Database == db:
		return t
	case t.Database == nil:
		return &Target{Database: db, Any: true}
	case t.Database.Keyspace != db.Keyspace:
		return nil
	}
	id := t.Pinned
	if isCompact(t.Database) {
		id = t.Database.Home
	}
	switch {
	case db.Sharded && id != nil:
		return &Target{Database: db, Pinned: id}
	case db.Sharded:
		moved := *t
		moved.Database = db
		return &moved
	case id == nil && t.Any, id != nil && vschema.ShareShard(t.Database, id, db, db.Home):
		return &Target{Database: db, Any: true}
	}
	return nil
}
