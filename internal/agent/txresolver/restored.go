package txresolver

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
)

// CommitRestored replays and commits the redo records that a restore has left because their
// transactions were decided. A restore makes each such record its own coordinator. The server must
// be writable. It returns the number of committed transactions.
func (r *Resolver) CommitRestored(ctx context.Context, db *dba.DB) (committed int, _ error) {
	for {
		rows, err := r.listAsAdmin(ctx, db)
		if err != nil || len(rows) == 0 {
			return committed, err
		}
		heads, err := parseHeaders(rows)
		if err != nil {
			return committed, err
		}
		if err := r.reserveKeys(ctx, db, heads, false); err != nil {
			return committed, fmt.Errorf("reserve the keys of restored transactions: %w", err)
		}
		for _, h := range heads {
			if h.coordinator != h.participant {
				return committed, fmt.Errorf("transaction %s was not left by a restore", h.txnID)
			}
			if err := (&job{r: r, header: h, login: r.cfg.Admin}).commitDecided(ctx); err != nil {
				return committed, fmt.Errorf("commit the restored transaction %s: %w", h.txnID, err)
			}
			committed++
		}
	}
}

// commitDecided is like run for a transaction that is known to be committed.
func (j *job) commitDecided(ctx context.Context) error {
	c, rec, err := j.lock(ctx)
	if err != nil || c == nil {
		return err
	}
	defer c.Close()
	if _, err := j.replay(ctx, c, rec.database, j.r.statements(ctx, j.login, rec)); err != nil {
		return err
	}
	return j.commit(ctx, c)
}
