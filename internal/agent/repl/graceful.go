package repl

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
)

const (
	// writeGracePeriod is how long running writes get to finish before their clients are
	// disconnected. A healthy server gets plannedWriteGracePeriod, because a commit takes several
	// flushes and the disk may be slow.
	writeGracePeriod        = time.Second
	plannedWriteGracePeriod = 3 * time.Second
	// disconnectTimeout bounds disconnecting clients, which continues after the caller's context is
	// done.
	disconnectTimeout = 5 * time.Second
	// minUptimeForSessionIDs is the uptime after which connection IDs are unambiguous. They restart
	// at 1 when the server starts. A gateway asks about a lost session within 2 s, so this excludes
	// IDs from before the start, even though uptime is reported in whole seconds.
	minUptimeForSessionIDs = 6 * time.Second
)

// fenceGracefully sets read_only first and then disconnects the clients. Running writes can finish
// and new ones are rejected, so no write ends with an unknown outcome. If read_only blocks for
// longer than wait, the clients are disconnected anyway. It returns the sessions that were seen
// idle between the two steps.
func (r *Repl) fenceGracefully(ctx context.Context, wait time.Duration) (idle []uint32, err error) {
	readOnly := false
	err = r.db.Session(ctx, func(c *dba.Conn) error {
		running, err := uptime(ctx, c)
		if err != nil {
			return err
		}
		setReadOnly := fence.Start(ctx, fenceConn{c}, r.fl.ReadOnly()[0])
		ended, err := waitResult(ctx, wait, setReadOnly.Done())
		if err != nil {
			return fmt.Errorf("make the server read-only: %w", err)
		}
		if readOnly = ended; readOnly {
			idle, err = fence.Server{Flavor: r.fl, Apps: r.apps}.Drain(ctx, fenceConn{c})
			// After a recent restart, an ID could also name a session of the previous server
			// process.
			if running < minUptimeForSessionIDs {
				idle = nil
			}
			if r.beforeDisconnect != nil {
				r.beforeDisconnect()
			}
			return errors.Join(err, r.disconnectAfterReadOnly(ctx, fenceConn{c}))
		}
		// The statement ends whether or not the KILL succeeds. If it is blocked by commits that
		// wait for an ACK, the fence below disconnects their clients.
		succeeded, err := setReadOnly.Stop(ctx, r.session)
		if err != nil {
			return fmt.Errorf("cancel the blocked SET read_only: %w", err)
		}
		if readOnly = succeeded; readOnly { // it succeeded just before the KILL; no sessions were seen idle
			return r.disconnectAfterReadOnly(ctx, fenceConn{c})
		}
		return nil
	})
	if err != nil || readOnly {
		return idle, err
	}
	return nil, r.fence(ctx, false)
}

// waitResult waits for a result until wait elapses or ctx is done. A result that is ready at that
// moment is still returned.
func waitResult(ctx context.Context, wait time.Duration, result <-chan error) (ended bool, err error) {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case err := <-result:
		return true, err
	case <-t.C:
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return true, err
	default:
		return false, nil
	}
}

// disconnectAfterReadOnly disconnects the clients of a server that has just become read-only, even
// if ctx is done. They still treat it as the primary, and no later step checks for them. It uses a
// new connection if c is broken.
func (r *Repl) disconnectAfterReadOnly(ctx context.Context, c fence.Conn) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), disconnectTimeout)
	defer cancel()
	if err := c.Exec(ctx, r.fl.DisconnectClients(r.apps)...); err == nil {
		return fence.StopPrivilegedEvents(ctx, c, r.fl)
	}
	return wrap("disconnect clients", r.session(ctx, func(c fence.Conn) error {
		return errors.Join(c.Exec(ctx, r.fl.DisconnectClients(r.apps)...), fence.StopPrivilegedEvents(ctx, c, r.fl))
	}))
}

// uptime returns the server's uptime in whole seconds.
func uptime(ctx context.Context, c *dba.Conn) (time.Duration, error) {
	res, err := c.Query(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'", 1)
	if err != nil {
		return 0, fmt.Errorf("query the server's uptime: %w", err)
	}
	seconds, err := strconv.ParseInt(res.Text(0, 1), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("parse the server's uptime: %w", err)
	}
	return time.Duration(seconds) * time.Second, nil
}

// AwaitIdleClients waits until no application session is running a statement, or ctx is done.
func (r *Repl) AwaitIdleClients(ctx context.Context) error {
	const interval = 20 * time.Millisecond
	return wrap("wait for running statements", retry.Poll(ctx, interval, func() (bool, error) {
		// The query lists the busy sessions first.
		res, err := r.db.Query(ctx, r.fl.SessionCommandsQuery(r.apps)+" LIMIT 1")
		return err == nil && (len(res.Rows) == 0 || res.Text(0, 1) == "Sleep"), err
	}))
}
