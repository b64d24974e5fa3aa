package schematrack

import (
	"sync"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// maxMovedTables limits the entries of Moves. It holds more only in passing.
const maxMovedTables = 64

// Moves finds the statements that reach a table whose placement is changing. The zero value is
// ready for concurrent use.
type Moves struct {
	mu sync.Mutex
	// users spares each statement the parsing of all views and stored code.
	users map[Name]movedTable
}

type movedTable struct {
	catalog *catalog.Database
	*dependents
}

// Reaches reports whether a statement that uses some objects reaches a table of a database, whose
// catalog may be nil.
func (m *Moves) Reaches(uses Uses, database string, db *catalog.Database, table string) bool {
	key := Name{database, table}
	m.mu.Lock()
	t, known := m.users[key]
	if !known || t.catalog != db {
		if m.users == nil || len(m.users) >= maxMovedTables {
			m.users = map[Name]movedTable{}
		}
		t = movedTable{db, dependentsOf(db, table)}
		m.users[key] = t
	}
	m.mu.Unlock()
	return t.reachedBy(uses, database)
}

// ReadsInSnapshot is like Reaches, but is false for a write that uses only the latest rows.
func (m *Moves) ReadsInSnapshot(uses Uses, database string, db *catalog.Database, table string) bool {
	return m.Reaches(snapshotUses(uses, Name{database, table}), database, db, table)
}

// RunsDDL is like Reaches, and reports whether the statement's stored code may run DDL.
func (m *Moves) RunsDDL(uses Uses, database string, db *catalog.Database) bool {
	return m.Reaches(uses, database, db, anyDDL)
}
