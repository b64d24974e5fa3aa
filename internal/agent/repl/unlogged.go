package repl

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// AdmitUnloggedDDL lets the DBA account run a long statement until done is called. The statement
// must start with fence.Expendable. It returns ErrRefused unless the server is writable or a
// working replica.
//
// On a MySQL replica, it turns super_read_only off and leaves read_only on, as on every MariaDB
// replica. The first call of ReplicateFrom after the last statement turns it on again.
func (r *Repl) AdmitUnloggedDDL(ctx context.Context) (done func(), _ error) {
	st, err := r.state(ctx)
	if err != nil {
		return nil, err
	}
	if isTrue(st.ReadOnly) {
		replicates, err := r.IsReplicating(ctx)
		if err != nil {
			return nil, err
		}
		if !replicates {
			return nil, fmt.Errorf("the server is fenced and does not replicate: %w", ErrRefused)
		}
	}
	if isTrue(st.SuperReadOnly) {
		r.admitsDBA.Store(true) // first, because the response may be lost
		if err := r.db.Exec(ctx, "SET GLOBAL super_read_only=OFF"); err != nil {
			return nil, fmt.Errorf("disable super_read_only: %w", err)
		}
	}
	r.unloggedDDL.Add(1)
	return func() { r.unloggedDDL.Add(-1) }, nil
}

// isReadOnlyReplica is like isReadOnly, and also accepts the state that AdmitUnloggedDDL leaves.
func (r *Repl) isReadOnlyReplica(st flavor.State) bool {
	return isReadOnly(st) || isTrue(st.ReadOnly) && r.admitsDBA.Load()
}

// restoreSuperReadOnly undoes AdmitUnloggedDDL once its statements have ended. Unlike a fence, it
// keeps the replica's readers connected.
func (r *Repl) restoreSuperReadOnly(ctx context.Context) error {
	if !r.admitsDBA.Load() || r.unloggedDDL.Load() > 0 {
		return nil
	}
	// The statement waits for running writes, and the applier's next ones wait for it.
	err := r.db.Session(ctx, func(c *dba.Conn) error {
		return c.Exec(ctx, "SET SESSION lock_wait_timeout = 1", r.fl.ReadOnly()[0])
	})
	if errno.Is(err, errno.LockWaitTimeout, errno.Deadlock) { // the next pass tries again
		return nil
	}
	r.admitsDBA.Store(err != nil)
	return wrap("restore super_read_only", err)
}

// EndUnloggedDDL kills the statements that any agent process has admitted, and waits briefly until
// they have rolled back. If it fails, the next fence kills them.
func (r *Repl) EndUnloggedDDL(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout/2)
	defer cancel()
	_ = r.session(ctx, func(c fence.Conn) error {
		return retry.Poll(ctx, trxPollInterval, func() (bool, error) {
			found, err := fence.KillExpendable(ctx, c, r.fl)
			return !found, err
		})
	})
}
