package rejoin

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
)

// This file has the parts of a rebuild that differ if the server cannot start.

// errUnreadable means that the binlogs of a server that cannot start are damaged too.
var errUnreadable = errors.New("the server's binlogs cannot be read")

// stopped reports whether the server is known not to run.
func (r *Rejoin) stopped() bool {
	_, err := r.cfg.Server.Find()
	return errors.Is(err, mysqld.ErrNotRunning)
}

// cannotStart reports whether the server is down and is not expected to come back.
func (r *Rejoin) cannotStart() bool { return r.cfg.Damage.Failing() && r.stopped() }

// compareStopped is like compare, but uses only the binlogs. It leaves the local position unknown.
func (r *Rejoin) compareStopped(ctx context.Context, p Primary) (c comparison, err error) {
	if c.logs, err = r.decoder(); err != nil {
		return c, err
	}
	if c.primary, err = r.primaryHistory(ctx, p); err != nil {
		return c, err
	}
	c.found, c.trimmed, err = r.findStopped(ctx, c.logs, c.primary)
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w: %w", errUnreadable, err)
	}
	return c, err
}

// releaseFailing decides what becomes of the data of a server that cannot start. saveErr is the
// result of saving its errant transactions. Refusing the clone would leave the shard without this
// replica for good, so data that may be needed is set aside instead.
func (r *Rejoin) releaseFailing(p Primary, saveErr error) error {
	switch {
	case errors.Is(saveErr, errPurged): // an operator must review their effects, as for any server
		return fmt.Errorf("%w: %w", clone.ErrMustKeepData, saveErr)
	case saveErr != nil:
		return fmt.Errorf("%w: its errant transactions could not be saved: %w", clone.ErrSetDataAside, saveErr)
	case r.cfg.Damage.MayHoldUnappliedAcks(p.Term):
		return fmt.Errorf("%w: the primary has changed since the server last ran, and its relay log may have "+
			"transactions that %s lacks", clone.ErrSetDataAside, p.Alias)
	}
	return nil
}

// withRecipient implements clone.Source.Recipient.
func (r *Rejoin) withRecipient(ctx context.Context, use func(*mysqld.Server, *dba.DB) error) error {
	return r.cfg.Server.WithEmpty(ctx, mysqld.Recipient, func(empty *mysqld.Server) error {
		db := dba.Open(dba.Config{
			Network: "unix", Addr: empty.Socket(), User: r.cfg.DBA.User, Password: r.cfg.DBA.Secret(),
		})
		defer db.Close()
		// MySQL refuses a clone unless the recipient has the donor's plugins.
		fl, err := r.cfg.Provision(ctx, db)
		if err == nil {
			err = ensureClonePlugin(ctx, db, fl)
		}
		if err != nil {
			return fmt.Errorf("set up a temporary server to receive the clone: %w", err)
		}
		return use(empty, db)
	})
}
