package repl

import (
	"context"
	"fmt"
	"strconv"
	"time"
)

const (
	// partialRollbackTimeout bounds the rollback of a partly received transaction. It is a sixth of
	// the one-minute wait that the rollback avoids.
	partialRollbackTimeout = 10 * time.Second
)

// coordinatorQuery inspects the applier coordinator of a MySQL replica whose receiver is stopped.
// It returns the thread ID, which is the lowest among the applier threads, whether a transaction is
// in progress, and whether the whole relay log has been read. It returns no row if the coordinator
// is not running.
const coordinatorQuery = `SELECT p.ID, c.PROCESSING_TRANSACTION <> '', p.STATE LIKE '%has read all relay log%'
FROM performance_schema.replication_applier_status_by_coordinator c, information_schema.PROCESSLIST p
WHERE c.SERVICE_STATE = 'ON' AND p.USER = 'system user' ORDER BY p.ID LIMIT 1`

// stopAfterApply stops replication on a server whose receiver is stopped and whose applier has
// finished all complete transactions.
func (r *Repl) stopAfterApply(ctx context.Context) error {
	if err := r.rollBackPartial(ctx); err != nil {
		r.log.Warn("the applier may take a minute to stop", "error", err)
	}
	return r.db.Exec(ctx, r.fl.StopReplication())
}

// rollBackPartial rolls back a transaction that a MySQL replica had only partly received when its
// receiver stopped. No ACK was sent for it. The applier would keep its locks, and STOP REPLICA
// would wait a minute for the rest, which even KILL cannot interrupt. The coordinator is therefore
// killed first, which stops the applier with an error, and this function waits for it to exit.
func (r *Repl) rollBackPartial(ctx context.Context) error {
	if r.fl.IsMariaDB() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, partialRollbackTimeout)
	defer cancel()
	for killed := false; ; {
		res, err := r.db.Query(ctx, coordinatorQuery)
		if err != nil || len(res.Rows) == 0 {
			return wrap("check for a partly received transaction", err)
		}
		switch midTransaction, readAll := res.Text(0, 1) == "1", res.Text(0, 2) == "1"; {
		// The KILL is asynchronous, so poll until the coordinator's row is gone.
		case killed:
		case midTransaction:
			if err := r.killSystemThread(ctx, res.Text(0, 0)); err != nil {
				return fmt.Errorf("roll back a partly received transaction: %w", err)
			}
			killed = true
		case readAll:
			return nil
		}
		if err := sleepOrTimeout(ctx, pollInterval); err != nil {
			return fmt.Errorf("wait for the applier to finish: %w", err)
		}
	}
}

// killSystemThread kills an internal server thread.
func (r *Repl) killSystemThread(ctx context.Context, threadID string) error {
	id, err := strconv.ParseUint(threadID, 10, 64)
	if err != nil {
		return fmt.Errorf("parse thread ID: %w", err)
	}
	return r.Kill(ctx, id)
}
