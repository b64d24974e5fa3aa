package ddl

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
)

// StopWrites stops the writes that depend on the tables of DDL which runs without the
// journal. Publish lets them go on. Such DDL is the way to change a table while etcd or a shard
// is down, so it also runs if the writes cannot be stopped for those reasons.
func (r *Runner) StopWrites() error {
	ctx, state := r.back.WaitContext(), &r.stmt.journal
	began := time.Now()
	for attempt := 1; state.stop == nil; attempt++ {
		var err error
		if state.stop, err = r.cfg.Fence.StopForDDL(ctx, state.redefined...); !errors.Is(err, gatewayfence.ErrBusy) {
			return r.back.Interrupted()
		}
		// The write would run with its old plan after UNLOCK TABLES, and cannot end before that.
		if r.back.Tx.Locked() {
			return errcode.New(errcode.Unsupported, "changing a table while another session's write waits for it",
				"run UNLOCK TABLES first")
		}
		timeout, err := r.back.ReadTimeout("lock_wait_timeout")
		if err != nil {
			return err
		}
		if time.Since(began) >= timeout || retry.Sleep(ctx, gatewayfence.BusyDelay(attempt)) != nil {
			return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
		}
	}
	return nil
}

// fenceDirectDDL follows DDL that has run without the journal, and has failed to stop the writes to
// its tables. It returns when no gateway can run a write with the old definitions. Otherwise the
// statement gets a warning.
func (r *Runner) fenceDirectDDL(changes []gatewayfence.Change) {
	ctx, cancel := context.WithTimeout(r.back.WaitContext(), gatewayfence.ApplyTimeout)
	defer cancel()
	var err error
	for _, c := range changes {
		err = cmp.Or(err, r.meta.Topo.Redefine(ctx, c.Database, &topov1.Redefinition{Tables: c.Tables}))
	}
	if err == nil {
		err = r.requireVSchemas(ctx, changes...)
	}
	// The older writes may be waiting for the session's table locks.
	for errors.Is(err, gatewayfence.ErrBusy) && !r.back.Tx.Locked() {
		err = r.requireVSchemas(ctx, changes...)
	}
	if err == nil {
		return
	}
	if !errcode.Has(err, errcode.FenceIncomplete) {
		err = errcode.New(errcode.FenceIncomplete, changes[0].Database, err.Error())
	}
	r.session.AddWarnings([]backend.Warning{backend.WarningOf(err)})
}

// requireVSchemas runs gatewayfence.Fence.Require for vschemas that the running statement has
// stored. The session must not have an open transaction that has written the tables.
func (r *Runner) requireVSchemas(ctx context.Context, changes ...gatewayfence.Change) error {
	r.back.LeaveFence() // the fence would wait for this statement
	return r.cfg.Fence.Require(ctx, changes...)
}
