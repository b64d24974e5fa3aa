package agent

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// A server cannot become read-only while it rolls back a statement, which takes about as long as
// the statement had run. A planned reparent therefore has such rollbacks happen before it stops
// writes, and an emergency reparent goes on without read_only.

// rollbackCheckTimeout bounds the check for a running rollback.
const rollbackCheckTimeout = time.Second

// endLargeTransactions prepares a serving primary for a planned demotion. It fails only if ctx ends
// first, because the demotion is still correct without it.
func (a *Agent) endLargeTransactions(ctx context.Context) error {
	rp, err := a.currentRepl()
	if err != nil || !a.isWritablePrimary() {
		return nil
	}
	_, err = rp.EndLargeTransactions(ctx)
	if err == nil || ctx.Err() != nil {
		return err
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
