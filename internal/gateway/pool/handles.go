package pool

import "sync/atomic"

// handles is one connection's bounded cache of prepared statement IDs. The oldest entry is evicted
// first.
type handles struct {
	max   int
	byKey map[handleKey]*handle
	order []handleKey // oldest first
}

// handleKey includes the default database, because a server resolves the names in a statement when
// it prepares it.
type handleKey struct {
	text     *Statement
	database Database
}

type handle struct {
	id        uint32
	signature uint64 // see SetSignature
}

// Statement identifies a prepared statement across sessions. Sessions that prepare the same SQL
// share a Statement, so each connection prepares it only once for each default database.
type Statement struct {
	SQL  string
	refs atomic.Int64
}

// Retain increments the reference count.
func (s *Statement) Retain() { s.refs.Add(1) }

// Release decrements the reference count and reports whether it reached zero.
func (s *Statement) Release() bool { return s.refs.Add(-1) <= 0 }

func newHandles(max int) handles {
	if max <= 0 {
		max = 50
	}
	return handles{max: max}
}

func (h *handles) clear() {
	clear(h.byKey)
	h.order = h.order[:0]
}

// Handle returns the server's id of the statement on this connection, if it was prepared here in
// the current default database.
func (c *Conn) Handle(s *Statement) (uint32, bool) {
	if h, ok := c.handles.byKey[handleKey{s, c.database}]; ok {
		return h.id, true
	}
	return 0, false
}

// CacheHandle stores the server's ID for a statement that the caller has prepared on this
// connection. If the cache is full, it returns an evicted ID, which the caller must close.
func (c *Conn) CacheHandle(s *Statement, id uint32) (evicted uint32, evict bool) {
	h := &c.handles
	if h.byKey == nil {
		h.byKey = make(map[handleKey]*handle, 8)
	}
	if len(h.order) >= h.max {
		old := h.order[0]
		h.order = append(h.order[:0], h.order[1:]...)
		evicted, evict = h.byKey[old].id, true
		delete(h.byKey, old)
	}
	key := handleKey{s, c.database}
	h.byKey[key] = &handle{id: id}
	h.order = append(h.order, key)
	return evicted, evict
}

// Signature returns the value that SetSignature has stored with a statement's handle, or 0.
func (c *Conn) Signature(s *Statement) uint64 {
	if h, ok := c.handles.byKey[handleKey{s, c.database}]; ok {
		return h.signature
	}
	return 0
}

// SetSignature records the parameter types that an execution leaves in a cached handle; see
// param.Signature.
func (c *Conn) SetSignature(s *Statement, signature uint64) {
	if h, ok := c.handles.byKey[handleKey{s, c.database}]; ok {
		h.signature = signature
	}
}

// RemoveHandle removes a statement's handle from the cache, for example after the server reported
// it as unknown.
func (c *Conn) RemoveHandle(s *Statement) {
	h := &c.handles
	key := handleKey{s, c.database}
	if _, ok := h.byKey[key]; !ok {
		return
	}
	delete(h.byKey, key)
	for i, o := range h.order {
		if o == key {
			h.order = append(h.order[:i], h.order[i+1:]...)
			return
		}
	}
}
