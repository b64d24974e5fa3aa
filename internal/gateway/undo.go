package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	rpc "connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/batched"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

const (
	// The limits are separate, so that long purges cannot prevent an undo.
	maxUndoSessions, maxBatchSessions = 8, 64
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
	worker *batched.Worker // nil unless the session runs a batched statement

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
	ctx context.Context, req *rpc.Request[undov1.OpenSessionRequest],
) (*rpc.Response[undov1.OpenSessionResponse], error) {
	if reason := u.g.notReadyReason(); reason != "" {
		return nil, rpc.NewError(rpc.CodeUnavailable, errors.New(reason))
	}
	batch := req.Msg.GetBatch()
	addr := &logins.InternalAddr{
		Account: grant.Name{User: batch.GetUser(), Host: batch.GetHost()}, ID: batch.GetAccountId(),
	}
	limit, purpose := maxBatchSessions, "batched statements"
	if batch == nil {
		account, err := superuser(u.g.accounts.All())
		if err != nil {
			return nil, err
		}
		addr.Account = account.Name
		limit, purpose = maxUndoSessions, "undos"
	}
	near, far := net.Pipe()
	far = internalConn{far, addr}
	id := rand.Text()
	s := &undoSession{pipe: near, expiry: time.AfterFunc(undoIdleTimeout, func() { u.close(id) })}
	if batch != nil {
		s.worker = &batched.Worker{Link: new(batched.Link), Statement: batch, Topo: u.g.shared.Topo}
		far = session.WorkerConn{Conn: far, Link: s.worker.Link}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if u.add(id, s) > limit {
		u.close(id)
		return nil, rpc.NewError(rpc.CodeResourceExhausted,
			fmt.Errorf("the gateway already runs %d %s; wait for one to end", limit, purpose))
	}
	go func() {
		defer u.g.recoverPanic(far)
		session.Serve(u.ctx, u.ctx, far, u.g.shared)
	}()
	var err error
	s.conn, err = client.NewConn(ctx, near, client.Config{
		User: addr.Account.User, DeprecateEOF: true,
		Database: batch.GetDefaultDatabase(), FoundRows: batch.GetFoundRows(),
	})
	if err != nil {
		u.close(id)
		err = fmt.Errorf("log in as %s: %w", addr.Account.User, err)
		if errno.Of(err) != 0 && !errno.IsTransient(err) {
			err = rpc.NewError(rpc.CodeFailedPrecondition, err)
		}
		return nil, err
	}
	if s.worker != nil {
		s.worker.Conn = s.conn
	}
	return rpc.NewResponse(&undov1.OpenSessionResponse{Session: &id, User: &addr.Account.User}), nil
}

// add registers a session, and returns the number of those with the same purpose.
func (u *undoSessions) add(id string, s *undoSession) (count int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.open[id] = s
	for _, other := range u.open {
		if (other.worker == nil) == (s.worker == nil) {
			count++
		}
	}
	return count
}

// acquire reserves a session for one call, which must end with undoSession.release.
func (u *undoSessions) acquire(id string, forBatch bool) (*undoSession, error) {
	u.mu.Lock()
	s := u.open[id]
	u.mu.Unlock()
	if s == nil || forBatch != (s.worker != nil) {
		return nil, rpc.NewError(rpc.CodeNotFound, errors.New("the gateway has ended the session"))
	}
	s.mu.Lock()
	s.expiry.Stop()
	return s, nil
}

func (s *undoSession) release() {
	s.expiry.Reset(undoIdleTimeout)
	s.mu.Unlock()
}

// RunBatch implements the API.
func (u *undoSessions) RunBatch(
	ctx context.Context, req *rpc.Request[undov1.RunBatchRequest],
) (*rpc.Response[undov1.RunBatchResponse], error) {
	if req.Msg.GetPosition() == nil || req.Msg.GetEpoch() == 0 {
		return nil, rpc.NewError(rpc.CodeInvalidArgument, errors.New("a batch needs a position and an epoch"))
	}
	s, err := u.acquire(req.Msg.GetSession(), true)
	if err != nil {
		return nil, err
	}
	defer s.release()
	next, err := s.worker.Run(ctx, req.Msg.GetWorkflow(), req.Msg.GetEpoch(), req.Msg.GetPosition(),
		req.Header().Get(batchdml.LossHeader))
	if err == nil {
		return rpc.NewResponse(&undov1.RunBatchResponse{Position: next}), nil
	}
	u.close(req.Msg.GetSession())
	if !batched.IsRejection(err) {
		return nil, err
	}
	my := backend.QuoteError(err, u.g.shared.Sealer.Style)
	return rpc.NewResponse(&undov1.RunBatchResponse{Rejection: &errorv1.Error{
		Message: new(strings.ToValidUTF8(my.Message, "?")), ServerErrno: new(uint32(my.Errno)), SqlState: &my.State,
	}}), nil
}

// RunStatement implements the API.
func (u *undoSessions) RunStatement(
	ctx context.Context, req *rpc.Request[undov1.RunStatementRequest],
) (*rpc.Response[undov1.RunStatementResponse], error) {
	s, err := u.acquire(req.Msg.GetSession(), false)
	if err != nil {
		return nil, err
	}
	defer s.release()

	res := new(undov1.RunStatementResponse)
	err = collectResult(ctx, s.conn, req.Msg.GetSql(), res)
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
