package session

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// The protocol has no message that asks a client to reconnect. A gateway that shuts down therefore
// ends each connection where the client's pool checks it:
//
//   - Go's driver looks for a closed socket before it reuses a connection. The gateway closes the
//     socket in the same TCP segment as a response, so that this check cannot come too early.
//   - Other pools send a ping. The gateway refuses a ping, but never the statement after one that
//     it has answered.
//   - Most pools ping only a connection that has been idle, and many applications connect for each
//     request. While the gateway lingers, it runs their statements and waits for such a moment.
//   - Any other client gets an error that says that its statement did not run.
//
// A connection that has reached its maximum age ends as if the gateway lingered forever. Nothing
// waits for its end, which is therefore not worth a refused statement.

// drainIdleTime is how long a draining session waits for another command. Closing an idle
// connection can race with its next use, which is the less likely the longer it has been idle.
const drainIdleTime = time.Second

// lingerIdleTime replaces drainIdleTime while the gateway lingers. It exceeds the idle time after
// which pools check a connection, and the usual pauses within an application's request.
const lingerIdleTime = 10 * time.Second

// drainer is a session's state for the gateway's shutdown and for the maximum age.
type drainer struct {
	// expires is when the connection reaches its maximum age. It is zero if there is none.
	expires time.Time

	state clients.DrainState
	begun atomic.Bool
	// deadline keeps Drain from setting a read deadline after the session has cleared it.
	deadline sync.Mutex

	// checkedOut is true if the last command was one that precedes a statement.
	checkedOut bool
	// corked is true while the kernel holds back the end of the current response.
	corked bool
}

// expiryAfter returns drainer.expires for a new connection. The time is random, because a pool
// opens its connections together and should not lose them together.
func expiryAfter(maxAge time.Duration) time.Time {
	if maxAge == 0 {
		return time.Time{}
	}
	return time.Now().Add(maxAge - rand.N(maxAge/4+1))
}

func (d *drainer) isExpired() bool { return !d.expires.IsZero() && time.Until(d.expires) <= 0 }

// mayExpire reports whether the maximum age applies to a session outside a transaction. Unlike a
// shutdown, it can wait for temporary tables, cursors and a global read lock.
func mayExpire(s *Session) bool {
	if s.conn.drain.expires.IsZero() {
		return false
	}
	return !s.back.HasServerState() && !s.cursors.AnyOpen() && s.readLock == nil
}

// Drain ends the session at the next safe moment at which it has no transaction or named lock. It
// is safe for concurrent use.
func (s *Session) Drain() {
	d := &s.conn.drain
	d.deadline.Lock()
	defer d.deadline.Unlock()
	d.begun.Store(true)
	if wasIdle := d.state.Drain(); wasIdle {
		s.setDrainDeadline()
	}
}

// lingerLeft returns how long a draining session still runs statements. It may be negative.
func (s *Session) lingerLeft() time.Duration {
	return time.Until(time.Unix(0, s.shared.LingerUntil.Load()))
}

func (s *Session) setDrainDeadline() {
	idleTime := max(drainIdleTime, min(lingerIdleTime, s.lingerLeft()))
	s.setReadDeadline(time.Now().Add(idleTime))
}

func (s *Session) setReadDeadline(t time.Time) {
	_ = s.resp.Conn.NetConn().SetReadDeadline(t) // if this fails, the read fails too
}

// nextCommand reads the client's next command. It returns errQuit if the gateway's shutdown or the
// connection's age ends the session.
func (s *Session) nextCommand() (payload, raw []byte, err error) {
	d := &s.conn.drain
	_, hasAgeLimit := s.back.Tx.Age.Deadline()
	inTransaction := s.back.Tx.Open() || s.back.Tx.Locked() || hasAgeLimit
	holdsNamedLock := s.back.HoldsNamedLock()
	if d.corked {
		isAtSafePoint := !inTransaction && !holdsNamedLock
		ends := isAtSafePoint && (d.begun.Load() || mayExpire(s))
		if socket, ok := s.conn.socket.(interface{ CloseWrite() error }); ok && ends {
			_ = socket.CloseWrite() // the client may have disconnected
			return nil, nil, errQuit
		}
		cork(s.conn.socket, false)
		d.corked = false
	}

	if !inTransaction {
		s.conn.idleDeadline = time.Time{}
	}
	switch {
	case inTransaction: // a shutdown lets the client finish it
		payload, raw, err = s.readInTransaction()
	case holdsNamedLock:
		// Another client could take the lock while this one still does the work that it guards.
		payload, raw, err = s.resp.Conn.ReadCommand()
	default:
		payload, raw, err = s.readUnlessDrained()
	}
	if err != nil || len(payload) == 0 {
		return payload, raw, err
	}
	d.checkedOut = payload[0] == wire.ComPing || payload[0] == wire.ComStmtPrepare
	isEnding := d.begun.Load() || d.isExpired()
	if isEnding && s.clientChecksSocket() && mayReturnToPool(payload) {
		cork(s.conn.socket, true)
		d.corked = true
	}
	return payload, raw, nil
}

// readUnlessDrained reads a command outside a transaction. If the shutdown or the connection's age
// forbids running it, or none arrives, it sends an error and returns errQuit.
func (s *Session) readUnlessDrained() (payload, raw []byte, err error) {
	d := &s.conn.drain
	hasMaxAge := mayExpire(s)
	if hasMaxAge { // this precedes MarkIdle, so that it cannot replace the deadline of Drain
		s.setReadDeadline(time.Now().Add(max(lingerIdleTime, time.Until(d.expires))))
	}
	active := d.state.MarkIdle()
	if !active {
		s.setDrainDeadline()
	}
	payload, raw, err = s.resp.Conn.ReadCommandNotifying(func() {
		if !hasMaxAge {
			return
		}
		// The connection is no longer idle, and a large command may take long to arrive.
		d.deadline.Lock()
		defer d.deadline.Unlock()
		if !d.begun.Load() {
			s.setReadDeadline(time.Time{})
		}
	})
	// MarkBusy fails if the shutdown began during the read.
	if active && d.state.MarkBusy() {
		if hasMaxAge {
			isCheck := len(payload) > 0 && payload[0] == wire.ComPing && !s.clientChecksSocket()
			if errors.Is(err, os.ErrDeadlineExceeded) || (isCheck && d.isExpired()) {
				return nil, nil, s.resp.dismiss(errcode.New(errcode.ConnectionAge))
			}
		}
		return payload, raw, err
	}
	if err == nil && len(payload) > 0 {
		isCheck := payload[0] == wire.ComPing
		mayContinue := d.checkedOut || s.lingerLeft() > 0
		if (mayContinue && !isCheck) || s.clientChecksSocket() {
			d.deadline.Lock()
			defer d.deadline.Unlock()
			s.setReadDeadline(time.Time{})
			return payload, raw, nil
		}
	}
	return nil, nil, s.resp.dismiss(errcode.New(errcode.GatewayShutdown))
}

// dismiss tells the client why its session ends, and returns errQuit. A client that sent nothing
// gets the error unsolicited, as MySQL does on wait_timeout.
func (c *responseWriter) dismiss(reason error) error {
	if c.Err(backend.ToMySQLError(reason)) == nil {
		_ = c.Conn.Flush() // the client may have disconnected
	}
	return errQuit
}

// clientChecksSocket reports whether the driver notices a closed connection before it sends a
// statement. Any other would be left not knowing whether that statement has run.
func (s *Session) clientChecksSocket() bool {
	return s.user.login.Attrs["_client_name"] == "Go-MySQL-Driver"
}

// mayReturnToPool reports whether a command can be the last before the driver checks the connection
// again. SET TRANSACTION, for example, is followed by START TRANSACTION without a check.
func mayReturnToPool(command []byte) bool {
	if command[0] == wire.ComQuery {
		return !bytes.HasPrefix(command[1:], []byte("SET "))
	}
	return command[0] == wire.ComStmtExecute
}
