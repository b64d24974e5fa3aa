package route

import (
	"context"
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// reparentOutcomeTimeout is how long a write that lost its connection waits to learn how the
// primary term ended. In a planned reparent, the new term is recorded tens of milliseconds after
// the old primary closes its sessions. That is the time for the new primary to catch up, plus one
// etcd write. A longer timeout would hurt: if a server crashes and restarts without a reparent,
// every in-flight write waits for all of it.
const reparentOutcomeTimeout = 2 * time.Second

// WriteNotApplied reports whether a write to the shard's primary, whose connection was lost with
// err, definitely had no effect. This is known after a planned reparent in which the connection was
// idle when the server was already read-only. It waits for the next primary term for up to
// reparentOutcomeTimeout, or until ctx is done. A false result means that the outcome is unknown.
//
// The proof holds only if the server closed the connection, because every response it sent has then
// been received. A connection closed by this gateway proves nothing. Nothing between the gateway
// and the server, such as a proxy, may close connections.
func (r *Router) WriteNotApplied(ctx context.Context, sh *discovery.Shard, c *pool.Conn, err error) bool {
	if !r.Scope.Primary() || !closedByServer(err) || !r.Limiter.acquire(r.Bytes) {
		return false
	}
	defer r.Limiter.release(r.Bytes)
	ctx, cancel := context.WithTimeout(ctx, reparentOutcomeTimeout)
	defer cancel()
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := r.Targets.Changed()
		if current := r.lookupShard(sh); current != nil {
			if current.WasIdleAtDemotion(c) {
				return true
			}
			// The next term has begun without listing the connection as idle, so no proof will
			// come.
			if current.Primary != nil && current.Primary.Pool != c.Pool() {
				return false
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// lookupShard returns the current state of sh, serving or not, or nil if it no longer exists.
func (r *Router) lookupShard(sh *discovery.Shard) *discovery.Shard {
	ks := r.Targets.CurrentKeyspace(sh)
	if ks == nil {
		return nil
	}
	return ks.LookupShard(sh.Name)
}

// closedByServer reports whether the server ended the connection with a disconnect error, EOF or a
// TCP reset, either before the command was sent or instead of responding. The kernel sends a reset
// when a socket with unread data is closed. The server then never saw the command, because only one
// is in flight at a time.
func closedByServer(err error) bool {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		return IsDisconnect(my)
	}
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)
}
