package txresolver

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/prose"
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
// It returns ErrReplaying if the replays need longer than wait or than ctx allows. They continue,
// and AwaitReplay waits for them again. Calling BeforeOpen again starts over.
//
// If the replays make no progress for OpenTimeout, it logs an error and succeeds. Those
// transactions are still resolved later, but their rows are unprotected until then.
func (r *Resolver) BeforeOpen(ctx context.Context, db *dba.DB, wait time.Duration) error {
	t, err := r.startTakeover(ctx, db)
	if err != nil || t == nil {
		return err
	}
	return r.awaitTakeover(ctx, t, wait)
}

// AwaitReplay continues the wait of BeforeOpen, with the same results. If it fails and Replaying is
// false, the caller must start over with BeforeOpen.
func (r *Resolver) AwaitReplay(ctx context.Context, db *dba.DB, wait time.Duration) error {
	t, err := r.resumeTakeover(ctx, db)
	if err != nil {
		return err
	}
	return r.awaitTakeover(ctx, t, wait)
}

func (r *Resolver) awaitTakeover(ctx context.Context, t *takeover, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	select {
	case <-t.done:
	case <-ctx.Done():
		return fmt.Errorf("%w (%s, %s replayed in %v)", ErrReplaying,
			prose.Count(t.records, "cross-shard transaction"), prose.Count(t.statements.Load(), "statement"),
			time.Since(t.began).Round(time.Second))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.takeover != t {
		return errInterrupted
	}
	r.takeover = nil
	return t.err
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
