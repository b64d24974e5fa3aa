package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	rpc "connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

const (
	maxUndoSessions = 8
	// undoIdleTimeout releases the locks of a control node that has died.
	undoIdleTimeout = time.Minute
)

// undoSessions implements GatewayUndoService. Its sessions are ordinary ones on a pipe, so an undo
// maintains indexes and commits atomically like any client. The callers are control nodes, which
// have the servers' administrative password anyway.
type undoSessions struct {
	g   *gateway
	ctx context.Context // ends all sessions

	mu   sync.Mutex
	open map[string]*undoSession
}

type undoSession struct {
	pipe   net.Conn
	expiry *time.Timer

	mu   sync.Mutex // held while a statement runs
	conn *client.Conn
}

// internalConn is the gateway's end of a pipe.
type internalConn struct {
	net.Conn
	addr *logins.InternalAddr
}

func (c internalConn) RemoteAddr() net.Addr { return c.addr }

// superuser returns the account for an undo, or for the statements of a log. It prefers root.
func superuser(all []*users.Account) (chosen *users.Account, _ error) {
	for _, a := range all {
		suits := !a.Locked && a.Grants.Global().Has(grant.DatabaseLevel)
		if suits && (chosen == nil || a.Name.User == "root") {
			chosen = a
		}
	}
	if chosen == nil {
		return nil, rpc.NewError(rpc.CodeFailedPrecondition, errors.New(
			"no unlocked account has ALL PRIVILEGES ON *.*; create one, whose password need not be known"))
	}
	return chosen, nil
}

// OpenSession implements the API.
func (u *undoSessions) OpenSession(
	ctx context.Context, _ *rpc.Request[undov1.OpenSessionRequest],
) (*rpc.Response[undov1.OpenSessionResponse], error) {
	if reason := u.g.notReadyReason(); reason != "" {
		return nil, rpc.NewError(rpc.CodeUnavailable, errors.New(reason))
	}
	account, err := superuser(u.g.accounts.All())
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	id := rand.Text()
	s := &undoSession{pipe: near, expiry: time.AfterFunc(undoIdleTimeout, func() { u.close(id) })}
	s.mu.Lock()
	defer s.mu.Unlock()
	u.mu.Lock()
	u.open[id] = s
	count := len(u.open)
	u.mu.Unlock()
	if count > maxUndoSessions {
		u.close(id)
		return nil, rpc.NewError(rpc.CodeResourceExhausted,
			fmt.Errorf("the gateway already runs %d undos; wait for one to end", maxUndoSessions))
	}
	go func() {
		defer u.g.recoverPanic(far)
		session.Serve(u.ctx, u.ctx, internalConn{far, &logins.InternalAddr{Account: account.Name}}, u.g.shared)
	}()
	if s.conn, err = client.NewConn(ctx, near, client.Config{User: account.Name.User, DeprecateEOF: true}); err != nil {
		u.close(id)
		return nil, fmt.Errorf("log in as %s: %w", account.Name.User, err)
	}
	return rpc.NewResponse(&undov1.OpenSessionResponse{Session: &id, User: &account.Name.User}), nil
}

// RunStatement implements the API.
func (u *undoSessions) RunStatement(
	ctx context.Context, req *rpc.Request[undov1.RunStatementRequest],
) (*rpc.Response[undov1.RunStatementResponse], error) {
	u.mu.Lock()
	s := u.open[req.Msg.GetSession()]
	u.mu.Unlock()
	if s == nil {
		return nil, rpc.NewError(rpc.CodeNotFound, errors.New("the gateway has ended the session"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expiry.Stop()
	defer s.expiry.Reset(undoIdleTimeout)

	res := new(undov1.RunStatementResponse)
	err := collectResult(ctx, s.conn, req.Msg.GetSql(), res)
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		res = &undov1.RunStatementResponse{ErrorNumber: new(uint32(my.Errno)), ErrorMessage: []byte(my.Message)}
	} else if err != nil {
		u.close(req.Msg.GetSession())
		return nil, err
	}
	return rpc.NewResponse(res), nil
}

func collectResult(ctx context.Context, conn *client.Conn, sql []byte, res *undov1.RunStatementResponse) error {
	rows, err := conn.QueryBytes(ctx, sql)
	if err != nil {
		return err
	}
	size := 0
	for rows.Next() {
		image := make([]byte, 0, len(rows.Raw())+len(rows.Columns()))
		for _, text := range rows.Values() {
			image = rowimage.Append(image, rowimage.Value{Text: text})
		}
		size += len(image)
		if size > undo.MaxMessageBytes/2 {
			return fmt.Errorf("a result exceeds %d MiB", undo.MaxMessageBytes/2>>20)
		}
		res.Rows = append(res.Rows, image)
	}
	err = rows.Close()
	res.Warnings = new(uint32(rows.OK().Warnings))
	return err
}

// CloseSession implements the API. An open transaction rolls back.
func (u *undoSessions) CloseSession(
	_ context.Context, req *rpc.Request[undov1.CloseSessionRequest],
) (*rpc.Response[undov1.CloseSessionResponse], error) {
	u.mu.Lock()
	s := u.open[req.Msg.GetSession()]
	u.mu.Unlock()
	// An idle session says goodbye, so that the log does not report a broken connection.
	if s != nil && s.mu.TryLock() {
		_ = s.conn.Close() // the pipe is closed in any case
		s.mu.Unlock()
	}
	u.close(req.Msg.GetSession())
	return rpc.NewResponse(&undov1.CloseSessionResponse{}), nil
}

func (u *undoSessions) close(id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if s := u.open[id]; s != nil {
		s.expiry.Stop()
		_ = s.pipe.Close() // closing a pipe cannot fail
		delete(u.open, id)
	}
}
