package prepared

import (
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// Table interns prepared statement SQL across sessions, so that each server connection prepares a
// statement only once. It is safe for concurrent use.
type Table struct {
	mu sync.Mutex
	m  map[string]*pool.Statement
}

// NewTable creates an empty table.
func NewTable() *Table { return &Table{m: map[string]*pool.Statement{}} }

// Retain returns the shared statement for sql. Each call must be matched by a call to Release.
func (t *Table) Retain(sql string) *pool.Statement {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.m[sql]
	if s == nil {
		s = &pool.Statement{SQL: sql}
		t.m[sql] = s
	}
	s.Retain()
	return s
}

// Release drops one reference to a statement.
func (t *Table) Release(s *pool.Statement) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.Release() {
		delete(t.m, s.SQL)
	}
}
