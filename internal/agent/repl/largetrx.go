package repl

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

const (
	// largeTransactionRows is the number of changed rows from which applying a transaction, or
	// rolling it back, takes about as long as a whole reparent.
	largeTransactionRows = 20_000
	// rollbackStallTimeout is how long a rollback may undo no row before it is no longer awaited.
	rollbackStallTimeout = 3 * time.Second
)

// writer is a transaction that has changed rows.
type writer struct {
	session uint64
	// rows is the number of changed rows. It decreases during a rollback.
	rows uint64
	// age is the time since the transaction began, and running that since its current statement
	// did. Both are in whole seconds, and running is 0 between statements.
	age, running time.Duration
	// applier is true for a replication thread.
	applier     bool
	committing  bool
	rollingBack bool
}

// isLarge reports whether committing or rolling back the transaction would take long. A few wide
// rows can take as long as many narrow ones, so the time of the running statement counts too.
func (w writer) isLarge() bool {
	return w.rows >= largeTransactionRows || w.running >= plannedWriteGracePeriod
}

// writers lists the transactions that have changed rows. The result can be 100 ms old.
func (r *Repl) writers(ctx context.Context) ([]writer, error) {
	// InnoDB reports trx_started in the system's time zone. A killed session can leave the process
	// list before its rollback ends. A transaction without a session is a prepared or recovered
	// one.
	res, err := r.db.Query(ctx, "SELECT t.trx_mysql_thread_id, t.trx_rows_modified,"+
		" GREATEST(0, TIMESTAMPDIFF(SECOND, t.trx_started, CONVERT_TZ(NOW(), @@time_zone, 'SYSTEM'))),"+
		" IF(p.INFO IS NULL, 0, GREATEST(0, p.TIME)), p.USER, p.STATE, t.trx_state"+
		" FROM information_schema.INNODB_TRX t"+
		" LEFT JOIN information_schema.PROCESSLIST p ON p.ID = t.trx_mysql_thread_id"+
		" WHERE t.trx_rows_modified > 0 AND t.trx_mysql_thread_id <> 0")
	if err != nil {
		return nil, fmt.Errorf("list open transactions: %w", err)
	}
	out := make([]writer, len(res.Rows))
	for i := range out {
		var numbers [4]uint64
		for column := range numbers {
			if numbers[column], err = strconv.ParseUint(res.Text(i, column), 10, 64); err != nil {
				return nil, fmt.Errorf("list open transactions: %w", err)
			}
		}
		out[i] = writer{
			session: numbers[0], rows: numbers[1],
			age: time.Duration(numbers[2]) * time.Second, running: time.Duration(numbers[3]) * time.Second,
			applier:     res.Text(i, 4) == "system user",
			committing:  r.fl.IsStuckCommit(res.Text(i, 5)),
			rollingBack: res.Text(i, 6) == "ROLLING BACK",
		}
	}
	return out, nil
}

// EndLargeTransactions disconnects the sessions of large transactions on a primary, and returns how
// many there were. It waits for their rollbacks for as long as these make progress. Other sessions
// keep writing meanwhile, and it may run concurrently with other operations.
//
// Call it before a planned demotion, which would end these transactions too, but with all writes
// stopped: read_only waits until a killed statement is rolled back, and a transaction that commits
// at the last moment must be applied by the next primary.
func (r *Repl) EndLargeTransactions(ctx context.Context) (ended int, err error) {
	// killed holds the rows that each killed transaction has yet to undo.
	killed := map[uint64]uint64{}
	progressAt := time.Now()
	for {
		writers, err := r.writers(ctx)
		if err != nil {
			return len(killed), err
		}
		waiting := false
		for _, w := range writers {
			left, known := killed[w.session]
			// A young transaction is about to commit, or is cheap to undo. Sparing it also ends
			// this loop if a client answers each kill with another attempt.
			mustEnd := w.isLarge() && w.age >= 2*time.Second
			// A commit cannot be rolled back, and may be waiting for an ACK that never comes.
			exempt := w.applier || w.committing
			if exempt || !known && !mustEnd {
				continue
			}
			if !known {
				if err := r.db.Exec(ctx, r.fl.Kill(w.session)); err != nil && !errno.Is(err, errno.NoSuchThread) {
					return len(killed), fmt.Errorf("end the transaction of session %d: %w", w.session, err)
				}
				r.log.Warn("transaction_ended", "session", w.session, "rows", w.rows,
					"reason", "it would stop all writes during the planned reparent")
			}
			if !known || w.rows != left {
				progressAt = time.Now()
			}
			killed[w.session] = w.rows
			waiting = true
		}
		// A rollback on a full or stalled disk never ends, and the reparent may be what resolves
		// that.
		if !waiting || time.Since(progressAt) > rollbackStallTimeout {
			return len(killed), nil
		}
		if err := retry.Sleep(ctx, trxPollInterval); err != nil {
			return len(killed), fmt.Errorf("wait for large transactions to roll back: %w: %w", ErrTimeout, err)
		}
	}
}

// RollingBack reports whether the server is rolling back a client's transaction.
func (r *Repl) RollingBack(ctx context.Context) (bool, error) {
	writers, err := r.writers(ctx)
	for _, w := range writers {
		if w.rollingBack && !w.applier {
			return true, nil
		}
	}
	return false, err
}

// awaitLargeTransaction waits until the applier has committed the large transactions that it is in
// the middle of. Stopping it now would roll them back, and it would then apply them all over again.
// Transactions that it begins meanwhile are not awaited.
func (r *Repl) awaitLargeTransaction(ctx context.Context) error {
	// awaited holds the rows that each worker had changed at the last look.
	var awaited map[uint64]uint64
	for {
		writers, err := r.writers(ctx)
		if err != nil {
			return err
		}
		still := map[uint64]uint64{}
		for _, w := range writers {
			before, known := awaited[w.session]
			// Fewer rows than before mean that the worker has begun its next transaction.
			continues := awaited == nil || known && w.rows >= before
			// The time of an applier's statement is its lag, so only rows and age tell the size.
			large := w.rows >= largeTransactionRows || w.age >= 2*time.Second
			if w.applier && large && continues {
				still[w.session] = w.rows
			}
		}
		if len(still) == 0 {
			return nil
		}
		awaited = still
		if err := sleepOrTimeout(ctx, trxPollInterval); err != nil {
			return fmt.Errorf("the source is changed when the applier has finished a large transaction: %w", err)
		}
	}
}
