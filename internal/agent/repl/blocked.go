package repl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// unblockTimeout is how long a source change waits for blocking sessions to be ended. It is short
// because no other operation can run meanwhile, and the agent tries again.
const unblockTimeout = time.Second

// Unblocker ends the sessions whose locks hold up a reparent. See package unblock.
type Unblocker interface {
	// Hurry makes it do so until done is called.
	Hurry() (done func())
}

// WithUnblocker sets the Unblocker for promotions, fences and source changes, and returns r.
func (r *Repl) WithUnblocker(u Unblocker) *Repl {
	r.unblocker = u
	return r
}

func (r *Repl) hurry() (done func()) {
	if r.unblocker == nil {
		return func() {}
	}
	return r.unblocker.Hurry()
}

// Kill ends a session or an internal thread. On MySQL, the threads of the server and the sessions
// of root require SYSTEM_USER. The DBA account of a managed server lacks that privilege, because
// other users could then not drop the views and routines it creates. The agent falls back to root,
// which has the same password. On an adopted server the DBA account has all privileges.
func (r *Repl) Kill(ctx context.Context, id uint64) error {
	err := r.db.Exec(ctx, r.fl.Kill(id))
	if errno.Is(err, errno.KillDenied) && !r.adopted {
		root := dba.Open(r.db.As("root", r.dba.Secret()))
		defer root.Close()
		err = root.Exec(ctx, r.fl.Kill(id))
	}
	return err
}

// awaitApplierUnblocked repeats checkApplierNotBlocked until it passes or timeout has elapsed.
func (r *Repl) awaitApplierUnblocked(ctx context.Context, timeout time.Duration) error {
	for end := time.Now().Add(timeout); ; {
		err := r.checkApplierNotBlocked(ctx)
		if !errors.Is(err, ErrRefused) || !time.Now().Before(end) {
			return err
		}
		if err := sleepOrTimeout(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// checkApplierNotBlocked fails while the applier waits for another session. The
// applier could neither finish nor be stopped, and waiting for it would keep an emergency reparent
// from stopping the receiver.
func (r *Repl) checkApplierNotBlocked(ctx context.Context) error {
	res, err := r.db.Query(ctx, "SELECT USER, STATE FROM information_schema.PROCESSLIST WHERE USER = 'system user'")
	if err != nil {
		return fmt.Errorf("read the state of the applier threads: %w", err)
	}
	for i := range res.Rows {
		if state := res.Text(i, 1); r.fl.IsBlockedApplier(res.Text(i, 0), state) {
			return fmt.Errorf("the applier is blocked (%s); the source will be changed when the lock is released: %w",
				state, ErrRefused)
		}
	}
	return nil
}

// stopAfterPromotion is stopAfterApply for a new primary, which waits for no session.
func (r *Repl) stopAfterPromotion(ctx context.Context) error {
	defer r.hurry()() // a partly received transaction may be waiting for a lock
	err := r.stopAfterApply(ctx)
	// Under LOCK INSTANCE FOR BACKUP, recent versions of MySQL refuse to stop the applier instead
	// of waiting, so the Unblocker sees no conflict.
	refused := errno.Of(err) != 0 && !r.fl.IsMariaDB()
	if refused && r.unblocker != nil {
		r.awaitBackupLock(ctx)
		return r.stopAfterApply(ctx)
	}
	return err
}

// awaitBackupLock waits briefly until no session holds MySQL's backup lock. REPAIR needs that lock,
// and does nothing to an InnoDB table. The caller's next statement reports any failure.
func (r *Repl) awaitBackupLock(ctx context.Context) {
	_ = r.db.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, fmt.Sprintf("SET lock_wait_timeout = %d", unblockTimeout/time.Second)); err != nil {
			return err
		}
		_, err := c.Query(ctx, "REPAIR NO_WRITE_TO_BINLOG TABLE "+flavor.Sidecar+".term_marker", 1)
		return err
	})
}
