package agent

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/userlocks"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// userLocksLoop clears the locks that users' stored code has left on a primary, until ctx is done.
func (a *Agent) userLocksLoop(ctx context.Context) {
	sweeper := &userlocks.Sweeper{
		DB: a.db, Adopted: a.srv == nil, AsPrimary: a.writeAsPrimary, Log: a.log,
		Internal: []string{a.creds.App.User, a.creds.DBA.User, a.creds.Repl.User, a.creds.Stream.User},
	}
	failing := false
	for retry.Sleep(ctx, userlocks.Interval) == nil {
		rp, err := a.currentRepl()
		if err != nil || !a.isWritablePrimary() {
			continue
		}
		pass, cancel := context.WithTimeout(ctx, accountsTimeout)
		err = sweeper.Sweep(pass, rp.Flavor(), time.Now())
		cancel()
		if err != nil && !failing {
			a.log.Warn("cannot clear the locks of users' stored code", obs.Err(err))
		}
		failing = err != nil
	}
}

// writeAsPrimary runs f while the tablet is the writable primary. MariaDB would let the DBA account
// write after a fence too.
func (a *Agent) writeAsPrimary(ctx context.Context, f func(context.Context) error) error {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return err
	}
	defer end()
	if !a.isWritablePrimary() {
		return errors.New("the tablet is no longer the writable primary")
	}
	// A role change waits for this write no longer than for one of the event manager.
	ctx, cancel := context.WithTimeout(ctx, eventWriteTimeout)
	defer cancel()
	return f(ctx)
}
