package prepared

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// maxCursors limits the open cursors per session, because each may hold a pooled connection or a
// file. Beyond the limit the rows are returned immediately without a cursor, which the protocol
// requires clients to accept.
const maxCursors = 8

// Cursor is an open cursor of a prepared statement. Its rows are on a server or in the gateway.
type Cursor struct {
	stmt *Statement
	// Result has the rows if the gateway holds them. The remaining fields are then unused.
	Result *Result

	// A server's cursor owns its statement handle, which other executions of the same SQL must not
	// use. The session pins Conn while the cursor is open, even after the transaction ends.
	Conn      *pool.Conn
	ID        uint32 // the server's id of the statement
	signature uint64 // of the handle; see pool.Conn.Signature
}

// Cursors tracks the open cursors of one session. It is not safe for concurrent use.
type Cursors struct {
	back    *backend.Backend
	open    []*Cursor
	opening *Cursor // the cursor that the current execution may open
}

// NewCursors creates an empty set of cursors.
func NewCursors(back *backend.Backend) Cursors { return Cursors{back: back} }

// Full reports whether the session has reached its cursor limit.
func (cs *Cursors) Full() bool { return len(cs.open) >= maxCursors }

// AnyOpen reports whether the session has an open cursor.
func (cs *Cursors) AnyOpen() bool { return len(cs.open) > 0 }

// BeginOpen removes a handle from the connection's cache and assigns it to the cursor that the next
// execution may open.
func (cs *Cursors) BeginOpen(c *pool.Conn, st *Statement, id uint32) {
	cs.opening = &Cursor{stmt: st, Conn: c, ID: id, signature: c.Signature(st.Text)}
	c.RemoveHandle(st.Text)
}

// CancelOpen clears the pending cursor, regardless of the execution's outcome.
func (cs *Cursors) CancelOpen() { cs.opening = nil }

// FinishOpen reports whether the execution opened the pending cursor, and registers the cursor if
// so. exists is the response's SERVER_STATUS_CURSOR_EXISTS flag.
func (cs *Cursors) FinishOpen(exists bool) bool {
	cu := cs.opening
	if cu == nil {
		return false
	}
	cs.opening = nil
	if !exists {
		cs.returnHandle(cu)
		return false
	}
	cs.open = append(cs.open, cu)
	cs.back.Pin(cu.Conn)
	return true
}

// Keep opens a cursor for the rows of r if they are complete, and otherwise discards them.
func (cs *Cursors) Keep(st *Statement, r *Result) {
	if r.reader == nil { // the execution has failed, or a server has opened the cursor
		r.rows.Reset()
		return
	}
	cs.open = append(cs.open, &Cursor{stmt: st, Result: r})
}

// returnHandle returns the handle of a cursor that is not open to the connection's cache.
func (cs *Cursors) returnHandle(cu *Cursor) {
	var err error
	if _, cached := cu.Conn.Handle(cu.stmt.Text); cached {
		err = backend.CloseHandle(cu.Conn, cu.ID)
	} else {
		err = cs.back.CacheHandle(cu.Conn, cu.stmt.Text, cu.ID)
		cu.Conn.SetSignature(cu.stmt.Text, cu.signature)
	}
	if err != nil {
		_ = cu.Conn.Close() // the next user detects the broken connection
	}
}

// Find returns the statement's open cursor, or nil.
func (cs *Cursors) Find(st *Statement) *Cursor {
	if i := slices.IndexFunc(cs.open, func(cu *Cursor) bool { return cu.stmt == st }); i >= 0 {
		return cs.open[i]
	}
	return nil
}

// End releases a cursor that the server closed after sending its last row.
func (cs *Cursors) End(cu *Cursor) {
	cs.remove(cu)
	cs.returnHandle(cu)
	cs.back.Unpin(cu.Conn)
}

// Close closes the statement's cursor, if it has one open.
func (cs *Cursors) Close(st *Statement) {
	cu := cs.Find(st)
	if cu == nil {
		return
	}
	cs.remove(cu)
	if cu.Result != nil {
		cu.Result.rows.Reset()
		return
	}
	if err := backend.CloseHandle(cu.Conn, cu.ID); err != nil {
		_ = cu.Conn.Close() // the next user detects the broken connection
	}
	cs.back.Unpin(cu.Conn)
}

// CloseAll closes all cursors.
func (cs *Cursors) CloseAll() {
	for len(cs.open) > 0 {
		cs.Close(cs.open[0].stmt)
	}
}

// HandleConnLost removes a cursor whose connection was lost. It returns the shard session that used
// the same connection, or nil.
func (cs *Cursors) HandleConnLost(cu *Cursor) *backend.ShardSession {
	cs.remove(cu)
	shardSession := cs.back.ShardSessionOf(cu.Conn)
	if shardSession == nil {
		cu.Conn.Discard()
	}
	cs.back.Unpin(cu.Conn)
	return shardSession
}

func (cs *Cursors) remove(cu *Cursor) {
	cs.open = slices.DeleteFunc(cs.open, func(o *Cursor) bool { return o == cu })
}
