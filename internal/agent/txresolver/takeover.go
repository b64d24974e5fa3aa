package txresolver

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// ErrReplaying means that the replays of BeforeOpen do not have all their row locks yet.
var ErrReplaying = errors.New("writes wait for the replay of redo records")

var errInterrupted = errors.New("the replay of cross-shard transactions was interrupted and will start again")

// quietPeriod is how long the server's transactions must be unchanged before a failed replay is
// repeated. It exceeds the first retryDelay.
const quietPeriod = time.Second

// takeover is the work of BeforeOpen, which can outlast many calls.
type takeover struct {
	records int
	began   time.Time
	cancel  context.CancelFunc
	// statements counts the statements that have been replayed.
	statements atomic.Uint64
	// done is closed when the server need not wait any longer, or after err is set.
	done chan struct{}
	err  error
}

// Replaying reports whether AwaitReplay has replays to wait for.
func (r *Resolver) Replaying() bool { return r.currentTakeover() != nil }

// InterruptReplay ends the replays that are being awaited. Call it before fencing the server,
// which can fail the writes of stored code. It does not block.
func (r *Resolver) InterruptReplay() {
	if r.Replaying() {
		r.cancelJobs(phaseIdle)
	}
}

func (r *Resolver) currentTakeover() *takeover {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.takeover
}

// resumeTakeover returns the takeover of BeforeOpen, or errInterrupted if it cannot be continued.
func (r *Resolver) resumeTakeover(ctx context.Context, db *dba.DB) (*takeover, error) {
	t := r.currentTakeover()
	if t == nil {
		return nil, errInterrupted
	}
	elapsed := time.Since(t.began)
	res, err := db.Query(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'")
	if err != nil {
		return nil, fmt.Errorf("read the server's uptime: %w", err)
	}
	seconds, err := strconv.Atoi(res.Text(0, 1))
	if err != nil {
		return nil, fmt.Errorf("read the server's uptime: %w", err)
	}
	// A restart has released the locks of the replays that had finished. The uptime is rounded.
	if restarted := time.Duration(seconds+1)*time.Second < elapsed; restarted {
		r.InterruptReplay()
		return nil, errInterrupted
	}
	return t, nil
}

// startTakeover ends all earlier jobs and starts the replays. It returns nil if the server has no
// redo records.
func (r *Resolver) startTakeover(ctx context.Context, db *dba.DB) (*takeover, error) {
	for _, j := range r.cancelJobs(phaseOpening) {
		select {
		case <-j.done:
		case <-ctx.Done():
			return nil, fmt.Errorf("cancel earlier cross-shard transaction recovery: %w", ctx.Err())
		}
	}
	rows, err := r.listAsAdmin(ctx, db)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	if err := r.ReleaseLocks(ctx, db); err != nil {
		return nil, err
	}
	r.released.Store(false)
	heads, err := parseHeaders(rows)
	if err != nil {
		return nil, err
	}
	if err := disableSuperReadOnly(ctx, db); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.phase != phaseOpening {
		return nil, errInterrupted
	}
	detached, cancel := context.WithCancel(r.base)
	t := &takeover{records: len(heads), began: time.Now(), cancel: cancel, done: make(chan struct{})}
	r.takeover = t
	r.wg.Go(func() {
		defer close(t.done)
		defer cancel()
		t.err = r.takeOver(detached, db, t, heads)
	})
	return t, nil
}

// takeOver replays the records, and waits for their row locks for as long as that makes progress.
func (r *Resolver) takeOver(ctx context.Context, db *dba.DB, t *takeover, heads []header) error {
	// A failure here must not keep the shard without a primary. At worst, a replay later meets a
	// duplicate key and waits for an operator.
	reserving, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	if err := r.reserveKeys(reserving, db, heads, true); err != nil {
		r.cfg.Log.Warn("cannot reserve the AUTO_INCREMENT values of unresolved transactions", "error", err)
	}
	advancing, stop := progress.WithStallLimit(ctx, r.cfg.Timings.OpenTimeout, t.sensor(db))
	defer stop()
	unlocked, failed := r.takeLocks(advancing, t, heads)
	// A replay fails on the locks of its predecessor: the original transaction after a crash, or
	// the replay of an earlier agent. The rollback of a large one takes longer than a lock wait.
	if len(failed) > 0 {
		if err := awaitQuiet(advancing, db); err != nil && advancing.Err() == nil {
			return err
		}
		var more int
		more, failed = r.takeLocks(advancing, t, failed)
		unlocked += more + len(failed)
	}
	if ctx.Err() != nil {
		return errInterrupted
	}
	if unlocked > 0 || len(heads) == maxHeaders {
		r.cfg.Log.Error("opened_without_locks", "transactions", unlocked,
			"hint", "other sessions may change the rows of these transactions before they are replayed")
	}
	r.cfg.Log.Info("redo_taken_over", "transactions", len(heads), "unlocked", unlocked)
	return nil
}

// takeLocks starts a job for each record and waits for its row locks until ctx is done. It returns
// the records that deserve another attempt, and the number of others that have no locks.
func (r *Resolver) takeLocks(ctx context.Context, t *takeover, heads []header) (unlocked int, failed []header) {
	if ctx.Err() != nil {
		return len(heads), nil
	}
	jobs := make([]*job, len(heads))
	for i, h := range heads {
		jobs[i] = r.startJob(h, t)
	}
	for i, j := range jobs {
		if j == nil {
			unlocked++
			continue
		}
		select {
		case <-j.ready:
			_, permanent := errors.AsType[*replayError](j.lockErr)
			if j.deferred {
				unlocked++
			} else if j.lockErr != nil && !permanent {
				failed = append(failed, heads[i])
			}
		case <-ctx.Done():
			unlocked++
		}
	}
	return unlocked, failed
}

// sensor reports progress when a statement has been replayed, or a transaction has processed rows.
// The latter covers one long statement, and a rollback that a replay waits for.
func (t *takeover) sensor(db *dba.DB) progress.Sensor {
	var statements uint64
	var transactions rowCounts
	return func(ctx context.Context) bool {
		before := statements
		statements = t.statements.Load()
		// A server that does not answer shows no progress.
		changed, _ := transactions.update(ctx, db)
		return changed || statements != before
	}
}

// awaitQuiet waits until no transaction has processed a row for quietPeriod.
func awaitQuiet(ctx context.Context, db *dba.DB) error {
	var transactions rowCounts
	if _, err := transactions.update(ctx, db); err != nil {
		return err
	}
	for {
		if err := retry.Sleep(ctx, quietPeriod); err != nil {
			return err
		}
		if changed, err := transactions.update(ctx, db); err != nil || !changed {
			return err
		}
	}
}

// rowCounts holds the numbers of changed and locked rows of each open transaction.
type rowCounts map[string]string

// update reads the counts, and reports whether those of a transaction have changed. Applications
// cannot write yet, so it need not tell whose transaction that is.
func (c *rowCounts) update(ctx context.Context, db *dba.DB) (changed bool, _ error) {
	res, err := db.Query(ctx, "SELECT CONCAT(trx_id, '/', trx_mysql_thread_id), "+
		"CONCAT(trx_rows_modified, '/', trx_rows_locked) FROM information_schema.INNODB_TRX "+
		"WHERE trx_rows_modified > 0 OR trx_rows_locked > 0")
	if err != nil {
		return false, fmt.Errorf("list open transactions: %w", err)
	}
	now := res.Pairs()
	for transaction, counts := range now {
		// New transactions do not count, or an operator's short writes could prolong the wait.
		if before, seen := (*c)[transaction]; seen && before != counts {
			changed = true
		}
	}
	*c = now
	return changed, nil
}
