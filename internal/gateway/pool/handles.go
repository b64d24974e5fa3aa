package pool

import "sync/atomic"

// handles is one connection's bounded cache of prepared statement IDs. The oldest entry is evicted
// first.
type handles struct {
	max   int
	byKey map[*Statement]*handle
	order []*Statement // oldest first
}

type handle struct{ id uint32 }

// Statement identifies a prepared statement across sessions. Sessions that prepare the same SQL in
// the same keyspace and mode share a Statement, so each connection prepares it only once.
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

// Handle returns the server's id of the statement on this connection, if it is prepared here.
func (c *Conn) Handle(s *Statement) (uint32, bool) {
	if h, ok := c.handles.byKey[s]; ok {
		return h.id, true
	}
	return 0, false
}

// CacheHandle stores the server's ID for a statement that the caller has prepared on this
// connection. If the cache is full, it returns an evicted ID, which the caller must close.
func (c *Conn) CacheHandle(s *Statement, id uint32) (evicted uint32, evict bool) {
	h := &c.handles
	if h.byKey == nil {
		h.byKey = make(map[*Statement]*handle, 8)
	}
	if len(h.order) >= h.max {
		old := h.order[0]
		h.order = append(h.order[:0], h.order[1:]...)
		evicted, evict = h.byKey[old].id, true
		delete(h.byKey, old)
	}
	h.byKey[s] = &handle{id: id}
	h.order = append(h.order, s)
	return evicted, evict
}

// RemoveHandle removes a statement's handle from the cache, for example after the server reported
// it as unknown.
func (c *Conn) RemoveHandle(s *Statement) {
	h := &c.handles
	if _, ok := h.byKey[s]; !ok {
		return
	}
	delete(h.byKey, s)
	for i, o := range h.order {
		if o == s {
			h.order = append(h.order[:i], h.order[i+1:]...)
			return
		}
	}
}
