package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// A server cannot become read-only while it rolls back a statement, which takes about as long as
// the statement had run. A planned reparent therefore has such rollbacks happen before it stops
// writes, and an emergency reparent goes on without read_only.

const (
	// rollbackCheckTimeout bounds the check for a running rollback.
	rollbackCheckTimeout = time.Second
	// replyTime is the part of a request's time that is kept for the response.
	replyTime = 500 * time.Millisecond
)

// endLargeTransactions prepares a serving primary for a planned demotion. It fails only if a
// rollback outlasts ctx, because the demotion is still correct without it.
func (a *Agent) endLargeTransactions(ctx context.Context) error {
	rp, err := a.currentRepl()
	if err != nil || !a.isWritablePrimary() {
		return nil
	}
	// The wait ends before the request does, so that the caller learns the reason.
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) > 2*replyTime {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-replyTime))
		defer cancel()
	}
	ended, err := rp.EndLargeTransactions(ctx)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil && ended > 0 {
		return fmt.Errorf("the primary keeps accepting writes while it rolls back a large transaction; repeat the "+
			"reparent, or give it a longer --timeout: %w", repl.ErrTimeout)
	}
	a.log.Warn("failed to end large transactions; writes may pause for longer", "error", err)
	return nil
}

// resignBehindRollback releases the lease of a demoted primary whose fence waits for a rollback.
// The emergency reparent then proves the end of the term as it does for an expired lease, and the
// reconcile loop completes the fence later.
func (a *Agent) resignBehindRollback(ctx context.Context, rp *repl.Repl) {
	// The fence has usually failed because the request timed out.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackCheckTimeout)
	defer cancel()
	if rollingBack, err := rp.RollingBack(ctx); err != nil || !rollingBack {
		return
	}
	// Without read_only, something else must keep commits from succeeding. Under semi-sync the
	// reparent stops all ACKs. Otherwise only offline_mode does, which MariaDB lacks.
	view, keyspace := a.shardView()
	harmless := view != nil && durability.SemiSync(keyspace, view.Tablets, a.cfg.Alias)
	if !harmless && rp.Flavor().Has(flavor.OfflineMode) {
		err := rp.DisconnectClients(ctx)
		harmless = err == nil
	}
	if harmless {
		a.log.Warn("releasing the lease, because read_only waits for a rollback")
		a.lease.Resign()
	}
}
