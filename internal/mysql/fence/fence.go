// Package fence blocks writes on a server by disconnecting its clients and making it read-only. The
// order of the steps guarantees that no client receives OK for a commit without a semi-sync ACK. A
// tablet's agent uses it locally, and Remote fences a server whose agent is down.
//
// On MySQL, commits that wait for an ACK stay blocked unless the caller sets Server.Release. A
// fence is undone only by an explicit Reopen. MariaDB continues to accept logins, so the caller
// must repeat the fence for as long as clients may connect.
package fence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// releaseAfter is how long setting read_only may wait behind unacknowledged commits before
	// Server.Release is called. Their clients are disconnected by then.
	releaseAfter = 2 * time.Second
	// stuckAfter is how long commits of non-application users may wait for an ACK before their
	// sessions are also killed. It applies only to servers without offline_mode, which keep
	// accepting logins meanwhile. stuckPollInterval is the interval between checks for such
	// commits.
	stuckAfter        = 100 * time.Millisecond
	stuckPollInterval = 50 * time.Millisecond
	// killTimeout limits the time to cancel a statement that has not completed.
	killTimeout = 5 * time.Second
	// extraConnections is added to max_connections while fencing a server that has reached its
	// limit.
	extraConnections = 4
	// connectTimeout limits the time to connect to a remote server.
	connectTimeout = time.Second
)

// ErrBlocked indicates that clients were disconnected but the server is not read-only, because
// writes or unacknowledged commits did not finish in time. The attempt to set read_only was
// canceled.
var ErrBlocked = errors.New("setting read_only timed out waiting for in-flight writes or unacknowledged commits")

// Conn is a session with administrative privileges.
type Conn interface {
	// Exec runs statements in order and stops at the first error.
	Exec(ctx context.Context, statements ...string) error
	// States runs a query that returns session IDs and states, and returns the states keyed by ID.
	States(ctx context.Context, query string) (map[string]string, error)
	// ID returns the session's connection ID, as used by KILL.
	ID() uint32
}

// Server describes a server to fence.
type Server struct {
	Flavor *flavor.Flavor
	// Apps lists the application users whose sessions are killed.
	Apps []string
	// Session runs f on a dedicated session.
	Session func(ctx context.Context, f func(Conn) error) error
	// Release unblocks commits that wait for a semi-sync ACK. If it is nil, they stay blocked. The
	// server then cannot complete any commit, which is as effective as a fence, and a late ACK
	// loses no data.
	Release func(ctx context.Context, c Conn) error
}

// Fence disconnects clients and makes the server read-only. It uses two sessions, because setting
// read_only may block until the other session kills the writers. It returns ErrBlocked if ctx ends
// first.
func (s Server) Fence(ctx context.Context) error {
	return s.Session(ctx, func(c1 Conn) error {
		err := s.Session(ctx, func(c2 Conn) error { return s.runSteps(ctx, c1, c2) })
		if !errno.Is(err, errno.TooManyConnections) {
			return err
		}
		// The server is at max_connections. Disconnecting clients frees their slots, except for
		// MariaDB sessions whose commits wait for an ACK.
		if err := c1.Exec(ctx, s.Flavor.DisconnectClients(s.Apps)...); err != nil {
			return fmt.Errorf("disconnect clients: %w", err)
		}
		if err := c1.Exec(ctx, s.Flavor.AdjustMaxConnections(extraConnections)); err != nil {
			return fmt.Errorf("raise max_connections for a second session: %w", err)
		}
		// A slightly higher limit is harmless.
		defer func() { _ = c1.Exec(context.WithoutCancel(ctx), s.Flavor.AdjustMaxConnections(-extraConnections)) }()
		return s.Session(ctx, func(c2 Conn) error { return s.runSteps(ctx, c1, c2) })
	})
}

func (s Server) runSteps(ctx context.Context, c1, c2 Conn) error {
	var setReadOnly *AsyncStatement
	free := c1
	for _, step := range s.Flavor.Fence(s.Apps, nil, false) {
		c, other := c1, c2
		if step.Conn == 2 {
			c, other = c2, c1
		}
		// The statement runs in the background, because the following steps may be what unblocks
		// it.
		if step.MayBlock {
			setReadOnly, free = Start(ctx, c, step.SQL), other
			continue
		}
		if err := c.Exec(ctx, step.SQL); err != nil {
			return s.abort(ctx, setReadOnly, free, fmt.Errorf("disconnect clients: %w", err))
		}
	}
	if err := s.waitReadOnly(ctx, setReadOnly, free); err != nil {
		return err
	}
	// Clients that logged in before read_only took effect saw a writable server. Disconnect them so
	// that they notice the change.
	if err := s.disconnectNewClients(ctx, free); err != nil {
		return fmt.Errorf("the server is read-only: %w", err)
	}
	return StopPrivilegedEvents(ctx, free, s.Flavor)
}

// disconnectNewClients disconnects clients that logged in during the fence, on servers without
// offline_mode. It runs even if ctx is done, because the server may already be read-only and its
// clients will not be checked again.
func (s Server) disconnectNewClients(ctx context.Context, c Conn) error {
	if s.Flavor.Has(flavor.OfflineMode) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	disconnect := func(c Conn) error { return c.Exec(ctx, s.Flavor.DisconnectClients(s.Apps)...) }
	if disconnect(c) == nil {
		return nil
	}
	if err := s.Session(ctx, disconnect); err != nil { // c may be broken
		return fmt.Errorf("disconnect clients that connected during the fence: %w", err)
	}
	return nil
}

// AsyncStatement is a statement that runs in the background and may block in the server for a long
// time. The caller must either receive from Done or call Stop.
type AsyncStatement struct {
	conn   Conn
	done   chan error
	cancel context.CancelFunc
}

// Start runs a statement in the background. The caller must not use c until the statement finishes.
// Use Stop to cancel it. Cancellation of ctx is ignored, because merely closing the session would
// leave the statement waiting in the server, where it could take effect later.
func Start(ctx context.Context, c Conn, sql string) *AsyncStatement {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &AsyncStatement{conn: c, done: make(chan error, 1), cancel: cancel}
	go func() {
		defer cancel()
		r.done <- c.Exec(ctx, sql)
	}()
	return r
}

// Done delivers the result of the statement, once.
func (r *AsyncStatement) Done() <-chan error { return r.done }

// Stop kills the statement from another administrative session, even if ctx is done. completed
// reports whether the statement had already succeeded. After an error, the statement may still be
// waiting in the server and take effect later. In all cases its session may then be closed.
func (r *AsyncStatement) Stop(
	ctx context.Context, session func(context.Context, func(Conn) error) error,
) (completed bool, err error) {
	defer r.cancel()
	kill, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	err = session(kill, func(c Conn) error {
		// Not a commit, so KILL SOFT is unnecessary.
		err := c.Exec(kill, "KILL "+strconv.FormatUint(uint64(r.conn.ID()), 10))
		if errno.Is(err, errno.NoSuchThread) {
			return nil
		}
		return err
	})
	if err == nil {
		select {
		case ended := <-r.done:
			return ended == nil, nil
		case <-kill.Done():
			err = kill.Err()
		}
	}
	// The kill failed or had no effect in time. Closing the session is all that is left.
	r.cancel()
	return <-r.done == nil, err
}

// abort cancels the pending read_only statement, if any, after another step has failed. It returns
// cause annotated with the resulting state of the server.
func (s Server) abort(ctx context.Context, setReadOnly *AsyncStatement, free Conn, cause error) error {
	if setReadOnly == nil {
		return cause
	}
	completed, err := s.stop(ctx, setReadOnly, free)
	switch {
	case completed:
		return errors.Join(fmt.Errorf("%w; the server is read-only", cause), s.disconnectNewClients(ctx, free))
	case err != nil:
		return fmt.Errorf("%w; the server may still become read-only, because the statement could not be canceled: %w",
			cause, err)
	}
	return fmt.Errorf("%w; the server is not read-only", cause)
}

// stop kills a statement from the free session, or from a new session if that fails.
func (s Server) stop(ctx context.Context, r *AsyncStatement, free Conn) (completed bool, err error) {
	return r.Stop(ctx, func(ctx context.Context, f func(Conn) error) error {
		if err := f(free); err == nil {
			return nil
		}
		return s.Session(ctx, f)
	})
}

// waitReadOnly waits for the read_only statement. If it stays blocked, waitReadOnly calls
// s.Release, if set, to unblock semi-sync waiters. The statement is canceled when ctx ends.
func (s Server) waitReadOnly(ctx context.Context, setReadOnly *AsyncStatement, free Conn) error {
	if ended, err := s.waitAndUnblock(ctx, setReadOnly, free); ended {
		return err
	}
	if s.Release != nil && ctx.Err() == nil {
		// On MariaDB, a client may have reconnected before the read_only statement began to block
		// writers, and may now be waiting for an ACK too. No new write can start at this point.
		// Disconnect again so that no client receives OK when the waiters are unblocked.
		if err := s.disconnectNewClients(ctx, free); err != nil {
			return s.abort(ctx, setReadOnly, free, err)
		}
		if err := s.Release(ctx, free); err != nil {
			return s.abort(ctx, setReadOnly, free, fmt.Errorf("unblock semi-sync waiters: %w", err))
		}
	}
	select {
	case err := <-setReadOnly.Done():
		return wrapReadOnlyError(err)
	case <-ctx.Done():
	}
	switch completed, err := s.stop(ctx, setReadOnly, free); {
	// The statement may succeed just before the kill, and the fence then holds.
	case completed:
		return nil
	case err != nil:
		return fmt.Errorf("%w, and the statement could not be canceled: %w", ErrBlocked, err)
	}
	return ErrBlocked
}

// waitAndUnblock waits up to releaseAfter for the read_only statement. A server without
// offline_mode would stay open to clients for as long as commits wait for an ACK, so those commits
// are unblocked.
func (s Server) waitAndUnblock(ctx context.Context, setReadOnly *AsyncStatement, free Conn) (ended bool, err error) {
	release := time.NewTimer(releaseAfter)
	defer release.Stop()
	poll := time.NewTimer(stuckAfter)
	defer poll.Stop()
	for {
		select {
		case err := <-setReadOnly.Done():
			return true, wrapReadOnlyError(err)
		case <-poll.C:
			_, _ = KillExpendable(ctx, free, s.Flavor) // on failure, read_only keeps waiting
			if s.Flavor.Has(flavor.OfflineMode) {
				continue // clients cannot reconnect
			}
			if err := s.unblockSemiSyncWaiters(ctx, setReadOnly, free); err != nil {
				return true, s.abort(ctx, setReadOnly, free, err)
			}
			poll.Reset(stuckPollInterval)
		case <-release.C:
			return false, nil
		case <-ctx.Done():
			return false, nil
		}
	}
}

// unblockSemiSyncWaiters unblocks commits that wait for an ACK if the read_only statement is queued
// behind them, at which point no new write can start.
func (s Server) unblockSemiSyncWaiters(ctx context.Context, setReadOnly *AsyncStatement, free Conn) error {
	states, err := free.States(ctx, s.Flavor.StatesQuery())
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("list unacknowledged commits: %w", err)
	}
	awaitingAck := slices.ContainsFunc(slices.Collect(maps.Values(states)), s.Flavor.AwaitsAck)
	if !awaitingAck || !s.Flavor.IsWaitingForGlobalLock(states[sessionID(setReadOnly.conn)]) {
		return nil
	}
	return s.ReleaseCommits(ctx, free, states)
}

// ReleaseCommits ends the wait of all commits for an ACK on MariaDB. It first kills the sessions
// that have a write in flight, including administrators and heartbeats, so that none receives OK.
// states is the result of the flavor's StatesQuery, and is modified. Applications must be unable to
// start new writes.
func (s Server) ReleaseCommits(ctx context.Context, free Conn, states map[string]string) error {
	// Ignore cancellation from here on. Stopping halfway could return OK to a client.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	if err := s.disconnectNewClients(ctx, free); err != nil {
		return err
	}
	writers, err := free.States(ctx, s.Flavor.WritersQuery())
	if err != nil {
		return fmt.Errorf("list in-flight writes: %w", err)
	}
	// DDL has no transaction open.
	maps.DeleteFunc(states, func(_, state string) bool { return !s.Flavor.IsStuckCommit(state) })
	maps.Copy(writers, states)
	for id := range writers {
		if err := kill(ctx, free, s.Flavor, id); err != nil {
			return fmt.Errorf("kill in-flight write: %w", err)
		}
	}
	if err := free.Exec(ctx, s.Flavor.UnblockSemiSyncWaiters()); err != nil {
		return fmt.Errorf("unblock semi-sync waiters: %w", err)
	}
	return nil
}

// sessionID returns the ID of c as shown in the process list.
func sessionID(c Conn) string { return strconv.FormatUint(uint64(c.ID()), 10) }

// kill kills a session if it still exists.
func kill(ctx context.Context, c Conn, fl *flavor.Flavor, id string) error {
	n, err := strconv.ParseUint(id, 10, 64)
	if err != nil {
		return fmt.Errorf("parse session ID: %w", err)
	}
	err = c.Exec(ctx, fl.Kill(n))
	if errno.Is(err, errno.NoSuchThread) {
		return nil
	}
	return err
}

func wrapReadOnlyError(err error) error {
	if err != nil {
		return fmt.Errorf("make the server read-only: %w", err)
	}
	return nil
}

// Account holds login credentials.
type Account struct{ User, Password string }

// Remote fences a server over the network as admin, bypassing its agent, and kills the sessions of
// the users in apps. The server first gets up to gracePeriod to become read-only with its clients
// connected, so that in-flight writes finish cleanly.
//
// It returns ErrBlocked if the clients were disconnected but the server is not read-only.
// wasWritable reports whether read_only was off at the start, even if the fence then fails. It is
// therefore also true after an earlier attempt that only disconnected the clients.
func Remote(
	ctx context.Context, addr string, admin Account, apps []string, gracePeriod time.Duration,
) (wasWritable bool, err error) {
	first, fl, err := dial(ctx, addr, admin)
	if err != nil {
		return false, fmt.Errorf("fence the server at %s: %w", addr, err)
	}
	defer first.Close()
	if wasWritable, err = writable(ctx, first); err != nil {
		return false, fmt.Errorf("fence the server at %s: %w", addr, err)
	}
	// The first session reuses the connection, because the server may have no slot for another.
	unused := first
	server := Server{Flavor: fl, Apps: apps, Session: func(ctx context.Context, f func(Conn) error) error {
		c := unused
		unused = nil
		if c == nil {
			var err error
			if c, _, err = dial(ctx, addr, admin); err != nil {
				return err
			}
			defer c.Close()
		}
		return f(session{c})
	}}
	if wasWritable && gracePeriod > 0 {
		if err := server.setReadOnlyGracefully(ctx, gracePeriod); err != nil {
			return true, fmt.Errorf("fence the server at %s: %w", addr, err)
		}
	}
	err = server.Fence(ctx)
	if err != nil {
		return wasWritable, fmt.Errorf("fence the server at %s: %w", addr, err)
	}
	return wasWritable, nil
}

// setReadOnlyGracefully sets read_only without disconnecting clients if in-flight writes finish
// within gracePeriod. It then waits for further writes to be rejected, because a disconnected
// client cannot know the outcome of its write.
func (s Server) setReadOnlyGracefully(ctx context.Context, gracePeriod time.Duration) error {
	return s.Session(ctx, func(c Conn) error {
		setReadOnly := Start(ctx, c, s.Flavor.ReadOnly()[0])
		timer := time.NewTimer(gracePeriod)
		defer timer.Stop()
		select {
		case err := <-setReadOnly.Done():
			if err == nil {
				_, _ = s.Drain(ctx, c) // clients are disconnected next in any case
			}
			return wrapReadOnlyError(err)
		case <-timer.C:
		case <-ctx.Done():
		}
		_, err := setReadOnly.Stop(ctx, s.Session)
		return err
	})
}

// ErrRestarted indicates that the server restarted after it was fenced. Only its agent may make it
// writable.
var ErrRestarted = errors.New("the server restarted after it was fenced")

// Reopen undoes Remote on a server that was writable before the fence. since is the time elapsed
// since the fence. Reopen bypasses the agent, so the caller must be certain that no other primary
// has been elected.
func Reopen(ctx context.Context, addr string, admin Account, since time.Duration) error {
	c, fl, err := dial(ctx, addr, admin)
	if err != nil {
		return fmt.Errorf("unfence the server at %s: %w", addr, err)
	}
	defer c.Close()
	_, rows, err := c.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'")
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return fmt.Errorf("query uptime of the server at %s: %w", addr, err)
	}
	seconds, err := strconv.ParseInt(rows[0][1].String(), 10, 64)
	if err != nil {
		return fmt.Errorf("query uptime of the server at %s: %w", addr, err)
	}
	// A restart can have reset the semi-sync settings, on which the safety of this call rests.
	if time.Duration(seconds)*time.Second < since {
		return fmt.Errorf("unfence the server at %s: %w", addr, ErrRestarted)
	}
	open := fl.Unfence()
	if fl.IsMariaDB() { // an interrupted fence may have left semi-sync disabled
		open = append([]string{fl.RestoreSemiSync()}, open...)
	}
	if err := (session{c}).Exec(ctx, open...); err != nil {
		return fmt.Errorf("unfence the server at %s: %w", addr, err)
	}
	return nil
}

func dial(ctx context.Context, addr string, admin Account) (*client.Conn, *flavor.Flavor, error) {
	c, err := client.DialReserved(ctx, client.Config{
		Network: "tcp", Addr: addr, User: admin.User, Password: admin.Password, ConnectTimeout: connectTimeout,
	})
	if err != nil {
		return nil, nil, err
	}
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		c.Close()
		return nil, nil, err
	}
	return c, fl, nil
}

// writable reports whether read_only is off.
func writable(ctx context.Context, c *client.Conn) (bool, error) {
	_, rows, err := c.QueryAll(ctx, "SELECT @@GLOBAL.read_only")
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return false, fmt.Errorf("query read_only: %w", err)
	}
	readOnly := rows[0][0].String() // newer MariaDB versions return OFF
	return readOnly == "0" || strings.EqualFold(readOnly, "OFF"), nil
}

// session adapts a client.Conn to the Conn interface.
type session struct{ c *client.Conn }

func (s session) ID() uint32 { return s.c.ConnectionID() }

func (s session) Exec(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if _, err := s.c.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

func (s session) States(ctx context.Context, query string) (map[string]string, error) {
	_, rows, err := s.c.QueryAll(ctx, query)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", query, err)
	}
	out := make(map[string]string, len(rows))
	for _, row := range rows {
		out[row[0].String()] = row[1].String()
	}
	return out, nil
}
