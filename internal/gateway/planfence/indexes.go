package planfence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file keeps writes from missing a new global index. See docs/design/global-indexes.md.

// withFollowers returns a table, and those whose rows get another keyspace ID together with a row
// of it. A write claims their entries too, although its statement does not name them.
func withFollowers(snap *discovery.Snapshot, database, table string) []string {
	names := []string{table}
	add := func(name string) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	db := snap.VSchema.Database(database)
	for i := 0; i < len(names); i++ {
		for _, child := range snap.Catalog.Database(database).Children(names[i]) {
			if child.Key.OnUpdate == "CASCADE" {
				add(child.Table)
			}
		}
		if db == nil || db.Table(names[i]) == nil {
			continue
		}
		// A table can use another's lookup vindex as its primary one.
		for _, owned := range db.Table(names[i]).Owned() {
			for _, other := range db.Tables() {
				if primary := other.Primary(); primary != nil && primary.Mapping == owned.Mapping {
					add(other.Name)
				}
			}
		}
	}
	return names
}

// learn makes the catalog include index tables that a server has. It returns the time since which
// new writes use all of them.
func (f *Fence) learn(ctx context.Context, database string, names []string) (time.Time, error) {
	since, unknown := f.lookUp(database, names)
	if len(unknown) == 0 {
		return since, nil
	}
	// The name alone is not enough. The catalog may have it, but an old definition of its table.
	snap := f.current()
	used := map[string]bool{}
	for _, table := range snap.Catalog.Database(database).IndexTables() {
		if !unknown[table.Name] {
			continue
		}
		for _, id := range table.Identities {
			if slices.Contains(indexTablesInUse(snap, database, id.Table), table.Name) {
				used[table.Name] = true
			}
		}
	}
	if len(used) < len(unknown) {
		if err := f.cfg.Reload(ctx, database); err != nil {
			return time.Time{}, fmt.Errorf("learn of a new global index: %w", err)
		}
		snap = f.current()
	}

	// A table that the catalog still lacks has been dropped, or some shard does not have it yet. A
	// build then lists the connections only later, so this gateway will be asked again.
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	learned := map[string]time.Time{}
	for _, table := range snap.Catalog.Database(database).IndexTables() {
		if unknown[table.Name] {
			learned[table.Name] = now
			since = now
		} else if at, known := f.learned[database][table.Name]; known {
			learned[table.Name] = at
		}
	}
	f.learned[database] = learned
	if len(learned) == 0 {
		delete(f.learned, database)
	}
	return since, nil
}

// lookUp returns the latest time at which one of the index tables was learned, and those that have
// not been.
func (f *Fence) lookUp(database string, names []string) (latest time.Time, unknown map[string]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	unknown = map[string]bool{}
	for _, name := range names {
		at, known := f.learned[database][name]
		if !known {
			unknown[name] = true
		} else if at.After(latest) {
			latest = at
		}
	}
	return latest, unknown
}

// indexTablesInUse returns the index tables in which a write to a table claims entries, if it is
// planned with snap.
func indexTablesInUse(snap *discovery.Snapshot, database, table string) (names []string) {
	db := snap.VSchema.Database(database)
	if db == nil || db.Table(table) == nil {
		return nil
	}
	for _, x := range globalindex.Of(constraint.Schema{VSchema: snap.VSchema, Catalog: snap.Catalog}, db.Table(table)) {
		for _, t := range x.Tables {
			names = append(names, t.Name)
		}
	}
	return names
}

// checkServer returns a version of the catalog that has the index tables of a server.
func (f *Fence) checkServer(
	ctx context.Context, db *discovery.Database, server *pool.Pool, holder *pool.Holder,
) (uint64, error) {
	// A user's account does not see the tables on which it has no privilege.
	c, err := server.Acquire(ctx, pool.Request{Use: pool.Scratch, Holder: holder})
	if err != nil {
		return 0, err
	}
	_, rows, err := c.QueryAll(ctx, globalindex.ListSQL("table_name", db.DBName))
	c.Release()
	if err != nil {
		return 0, fmt.Errorf("list the global indexes on %s: %w", server.Addr(), err)
	}
	var names []string
	for _, row := range rows {
		names = append(names, row[0].String())
	}
	if _, err := f.learn(ctx, db.Name, names); err != nil {
		return 0, err
	}
	return f.current().Catalog.Version(), nil
}

// mayHaveIndexes reports whether indexes are built in a database, which may be nil.
func mayHaveIndexes(db *discovery.Database) bool { return db != nil && len(db.Shards) > 1 }

// checkIndexes returns ErrStale if a new plan for the running statement would claim entries in
// another index table. Stored code may not write the keys of an index, and a build finds DDL on the
// servers.
func (s *Session) checkIndexes() error {
	current := s.Fence.current()
	if s.running.Class != plan.Write || current.Catalog == s.planned.Catalog {
		return nil
	}
	for _, qualified := range s.running.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		if !mayHaveIndexes(s.planned.Databases[database]) {
			continue
		}
		for _, name := range withFollowers(current, database, table) {
			if hasNewIndex(s.planned, current, database, name) {
				return errcode.Wrap(errcode.GlobalIndexChanged, ErrStale, database+"."+name)
			}
		}
	}
	return nil
}

// hasNewIndex reports whether a write that was planned with one snapshot could miss an index table
// that a later one has.
func hasNewIndex(planned, current *discovery.Snapshot, database, table string) bool {
	// The database has been evicted from the catalog, and planning loads it again.
	if current.Catalog.Database(database) == nil {
		return planned.Catalog.Database(database) != nil
	}
	// CREATE TABLE makes the index tables first. A write for an earlier table of that name would
	// reach the new one.
	if current.Catalog.Table(database, table) == nil {
		hasIndexTables := len(current.Catalog.Database(database).IndexTablesOf(table)) > 0
		return hasIndexTables && planned.Catalog.Table(database, table) != nil
	}
	known := indexTablesInUse(planned, database, table)
	return slices.ContainsFunc(indexTablesInUse(current, database, table), func(name string) bool {
		return !slices.Contains(known, name)
	})
}

// AdmitWrite must precede each use of a connection to a primary of the keyspace by the running
// write. It costs a query for the first write on a connection. It can fail with ErrStale.
func (s *Session) AdmitWrite(ctx context.Context, keyspace string, c *pool.Conn, holder *pool.Holder) error {
	if s.running == nil || s.running.Class != plan.Write {
		return nil
	}
	var required uint64
	var checked *discovery.Database
	for _, qualified := range s.running.Tables {
		database, _, _ := strings.Cut(qualified, ".")
		db := s.planned.Databases[database]
		if db == checked || !mayHaveIndexes(db) || db.Keyspace.Name != keyspace {
			continue
		}
		version, err := c.CheckOnce(ctx, db.Name, func() (uint64, error) {
			return s.Fence.checkServer(ctx, db, c.Pool(), holder)
		})
		if err != nil {
			return err
		}
		required = max(required, version)
		checked = db
	}
	if checked == nil {
		return nil
	}
	// A write can wait for its first connection while DDL replaces its table, and DDL makes an
	// index readable without a fence. From then on, the write's metadata lock keeps the table in
	// place.
	isFirst := !s.admitted.Swap(true)
	// A build that began after the check waits for the connection, and thus for this write.
	if !isFirst && s.planned.Catalog.Version() >= required {
		return nil
	}
	return s.checkIndexes()
}
