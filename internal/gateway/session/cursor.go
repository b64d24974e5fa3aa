package session

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// registerCursor registers the cursor that the last execution opened, and reports whether there was
// one.
func (s *Session) registerCursor() bool {
	return s.cursors.FinishOpen(!s.buf.scan.IsErr && s.buf.scan.Status&wire.StatusCursorExists != 0)
}

// comFetch handles COM_STMT_FETCH.
func (s *Session) comFetch(payload []byte) error {
	_, rows, err := wire.ParseFetch(payload)
	if err != nil {
		return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
	}
	st, err := s.prepared.Lookup(payload)
	if err != nil {
		return s.fail(err)
	}
	cu := s.cursors.Find(st)
	if cu == nil {
		return s.fail(errcode.New(errcode.NoOpenCursor, st.ID))
	}
	if cu.Result != nil {
		return s.fetchResult(st, cu.Result, rows)
	}
	if err := s.fetch(cu, rows); err != nil {
		lost, ok := errors.AsType[*backend.ConnLostError](err)
		if !ok { // the client's connection has failed, or it has a part of the response
			return err
		}
		// The cursor existed only on that connection, so there is nothing to retry.
		return s.cursorLost(cu, lost)
	}
	// The rows of a cursor that the gateway holds were counted by its execution.
	s.shared.Digests.AddFetched(st.Shape, s.user.login.User, st.Scope.Database, s.buf.scan.Rows)
	// Clients need not close a cursor, so its connection is released with the last row.
	if s.buf.scan.Status&wire.StatusLastRowSent != 0 {
		s.cursors.End(cu)
	}
	return nil
}

// fetchResult sends the next rows of the cursor of st, which the gateway holds.
func (s *Session) fetchResult(st *prepared.Statement, result *prepared.Result, rows uint32) error {
	flag := wire.StatusCursorExists
	for range rows {
		packet, ok, err := result.Next(s.buf.out)
		if err != nil {
			s.cursors.Close(st)
			return s.flushErr(err)
		}
		// Servers report the end only to a fetch that asks for more rows than are left.
		if !ok {
			s.cursors.Close(st)
			flag = wire.StatusLastRowSent
			break
		}
		s.buf.out = packet
		if err := s.resp.Conn.WritePacket(packet); err != nil {
			return err
		}
	}
	s.resp.encodeEOF(s.status(false)|flag, 0)
	return s.resp.Packet(s.resp.buf)
}

// fetch forwards rows from the server to the client.
func (s *Session) fetch(cu *prepared.Cursor, rows uint32) error {
	s.buf.out = wire.AppendFetch(s.buf.out[:0], cu.ID, rows)
	if err := s.sendPacket(cu.Conn); err != nil {
		return err
	}
	return s.forwardDetached(cu.Conn, wire.ResponseFetch)
}

// forwardDetached forwards a response from a connection that may not belong to the session's
// transaction.
func (s *Session) forwardDetached(c *pool.Conn, kind wire.ResponseKind) error {
	s.stmt.detached = true
	defer func() { s.stmt.detached = false }()
	return s.forward(c, kind, false)
}

// patchStatus sets the transaction flags in a response's last packet to those of the session.
// packet includes its header. The status has the same offset in an EOF packet as in an OK packet
// with zero affected rows and insert ID.
func (s *Session) patchStatus(packet []byte) {
	const at, mask = 4 + 3, byte(wire.StatusInTrans | wire.StatusAutocommit)
	// An ERR packet has no status.
	if s.buf.scan.IsErr || len(packet) <= at {
		return
	}
	packet[at] = packet[at]&^mask | byte(s.status(false))&mask
}

// cursorLost responds to a fetch whose server connection was lost.
func (s *Session) cursorLost(cu *prepared.Cursor, lost *backend.ConnLostError) error {
	addr := cu.Conn.Pool().Addr()
	// A transaction that shared the connection is lost with it.
	if shardSession := s.cursors.HandleConnLost(cu); shardSession != nil {
		return s.handleTxnConnLost(shardSession, nil, lost)
	}
	return s.fail(errcode.Wrap(errcode.ServerLost, lost.Err, addr))
}
