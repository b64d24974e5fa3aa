package txresolver

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// storedCodeTimeout limits the search for stored code.
const storedCodeTimeout = 100 * time.Millisecond

// MayRunStoredCode reports whether the server has redo records, and a database may have triggers
// or routines. Their definers are subject to read_only, so it must be off during BeforeOpen. Trying
// the replay first would not do, because a condition handler can swallow the error.
func MayRunStoredCode(ctx context.Context, db *dba.DB) (bool, error) {
	res, err := db.Query(ctx, redo.SelectHeaders(1))
	if err != nil {
		return false, fmt.Errorf("look for redo records: %w", err)
	}
	if len(res.Rows) == 0 {
		return false, nil
	}
	bounded, cancel := context.WithTimeout(ctx, storedCodeTimeout)
	defer cancel()
	// A record can be for any database.
	const isApplication = " NOT IN ('mysql', 'sys', '_pelorus')"
	res, err = db.Query(bounded, "SELECT 1 FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA"+isApplication+
		" UNION ALL SELECT 1 FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA"+isApplication+" LIMIT 1")
	// MariaDB lists triggers by visiting every table, while all writes wait. Assuming that there
	// are some is always safe, and costs only a few statements.
	if err != nil && bounded.Err() != nil && ctx.Err() == nil {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("look for stored code: %w", err)
	}
	return len(res.Rows) > 0, nil
}

// BeforeOpen takes the row locks of all unresolved transactions, by replaying them in transactions
// that stay open until their coordinators respond. Applications must be unable to write. It waits
// for neither coordinators nor semi-sync ACKs.
//
// If locks cannot be taken in time, it logs an error and proceeds. Those transactions are still
// resolved later, but their rows are unprotected until then. Calling it again starts over.
func (r *Resolver) BeforeOpen(ctx context.Context, db *dba.DB) error {
	for _, j := range r.cancelJobs(phaseOpening) {
		select {
		case <-j.done:
		case <-ctx.Done():
			return fmt.Errorf("cancel earlier cross-shard transaction recovery: %w", ctx.Err())
		}
	}
	rows, err := r.listAsAdmin(ctx, db)
	if err != nil || len(rows) == 0 {
		return err
	}
	if err := r.ReleaseLocks(ctx, db); err != nil {
		return err
	}
	r.released.Store(false)
	heads, err := parseHeaders(rows)
	if err != nil {
		return err
	}
	if err := disableSuperReadOnly(ctx, db); err != nil {
		return err
	}
	// A failure here must not keep the shard without a primary. At worst, a replay later meets a
	// duplicate key and waits for an operator.
	reserving, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	if err := r.reserveKeys(reserving, db, heads, true); err != nil {
		r.cfg.Log.Warn("cannot reserve the AUTO_INCREMENT values of unresolved transactions", "error", err)
	}
	unlocked := r.takeLocks(ctx, heads)
	if unlocked > 0 && ctx.Err() != nil {
		return fmt.Errorf("take the row locks of %s: %w", prose.Count(unlocked, "cross-shard transaction"), ctx.Err())
	}
	if unlocked > 0 || len(heads) == maxHeaders {
		r.cfg.Log.Error("opened_without_locks", "transactions", unlocked,
			"hint", "other sessions may change the rows of these transactions before they are replayed")
	}
	r.cfg.Log.Info("redo_taken_over", "transactions", len(heads), "unlocked", unlocked)
	return nil
}

// takeLocks starts a job for each record and returns how many did not get their locks in time.
func (r *Resolver) takeLocks(ctx context.Context, heads []header) int {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timings.OpenTimeout)
	defer cancel()
	unlocked := 0
	jobs := make([]*job, 0, len(heads))
	for _, h := range heads {
		if j := r.startJob(h, true); j != nil {
			jobs = append(jobs, j)
		} else {
			unlocked++
		}
	}
	for _, j := range jobs {
		select {
		case <-j.ready:
			if j.deferred {
				unlocked++
			}
		case <-ctx.Done():
			unlocked++
		}
	}
	return unlocked
}

func (r *Resolver) listAsAdmin(ctx context.Context, db *dba.DB) ([][]string, error) {
	res, err := db.Query(ctx, redo.SelectHeaders(maxHeaders))
	if err != nil {
		return nil, fmt.Errorf("list redo records: %w", err)
	}
	rows := make([][]string, len(res.Rows))
	for i := range res.Rows {
		for k := range res.Rows[i] {
			rows[i] = append(rows[i], res.Text(i, k))
		}
	}
	return rows, nil
}

// disableSuperReadOnly allows the DBA account to write on MySQL. read_only stays on.
func disableSuperReadOnly(ctx context.Context, db *dba.DB) error {
	res, err := db.Query(ctx, "SHOW GLOBAL VARIABLES LIKE 'super_read_only'")
	if err == nil && res.Pairs()["super_read_only"] == "ON" {
		err = db.Exec(ctx, "SET GLOBAL super_read_only = OFF")
	}
	if err != nil {
		return fmt.Errorf("disable super_read_only: %w", err)
	}
	return nil
}
