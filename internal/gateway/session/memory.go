package session

import (
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// minChargedText is the size from which a statement reserves memory for parsing. A shorter one
	// needs at most 350 KiB, so the connection limit bounds those. What planning needs beyond an
	// amount in proportion to the text is left to planningAccount.
	minChargedText = 1 << 10
	// largeText is the size from which a statement reserves memory for its copies.
	largeText = 256 << 10
	// textCopies is the number of copies of a statement's SQL that the executor creates: one for
	// the per-shard statements and one for the transaction's redo log.
	textCopies = 2
)

// reserveForParse reserves the memory needed to parse and plan a statement, until the command ends.
// A statement with a cached plan is not parsed, and reserves nothing.
func (s *Session) reserveForParse(t *text) error {
	if len(t.sql) < minChargedText || t.tree != nil { // with a tree, an earlier attempt has reserved it
		return nil
	}
	return s.back.ReserveMemory(parse.EstimateMemory(t.sql, s.back.Mode))
}

// reserveForCopies reserves the memory for the executor's copies of a large statement.
func (s *Session) reserveForCopies(sql []byte) error {
	if len(sql) < largeText {
		return nil
	}
	return s.back.ReserveMemory(textCopies * len(sql))
}

// rejectForMemory responds to a command that could not be read for lack of memory. If the command
// has no response, the client could not detect that it was dropped, so the session ends.
func (s *Session) rejectForMemory(r *wire.RefusedError) error {
	err := s.fail(r.Err)
	hasNoResponse := r.Command == wire.ComStmtSendLongData || r.Command == wire.ComStmtClose
	if err == nil && hasNoResponse {
		return r
	}
	return err
}

// Stalled returns how long the client has been stalled: not reading its rows, sending a large
// command slowly, or leaving prepared statement long data unused. It is safe for concurrent use.
func (s *Session) Stalled(now time.Time) time.Duration {
	d := s.resp.Conn.Stalled(now)
	if since := s.conn.longDataIdleSince.Load(); since != 0 {
		d = max(d, now.Sub(time.Unix(0, since)))
	}
	return d
}

// HoldsMemory reports whether the session has reserved memory. It is safe for concurrent use.
func (s *Session) HoldsMemory() bool { return s.back.Memory.Reserved() > 0 }

// UsesConn reports whether the running statement uses a server connection for which match is true.
// It is safe for concurrent use.
func (s *Session) UsesConn(match func(*pool.Conn) bool) bool {
	return slices.ContainsFunc(s.back.RunningConns(), match)
}

// Disconnect logs reason and ends the session. It is safe for concurrent use.
func (s *Session) Disconnect(reason error) {
	s.log.Info("client connection ended", "user", s.client.User(), "remote", s.resp.Conn.NetConn().RemoteAddr(),
		"error", reason)
	s.Kill(false)
}
