package txresolver

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// CommitRestored replays and commits the redo records that a restore has left because their
// transactions were decided. A restore makes each such record its own coordinator. The server must
// be writable. It returns the number of committed transactions.
func (r *Resolver) CommitRestored(ctx context.Context, db *dba.DB) (committed int, _ error) {
	return r.commitEach(ctx, db, func(j *job) error { return j.commitDecided(ctx) })
}

// commitEach calls commit for each redo record that a restore has left. commit must delete it.
func (r *Resolver) commitEach(ctx context.Context, db *dba.DB, commit func(*job) error) (committed int, _ error) {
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
			j := &job{r: r, header: h, login: r.cfg.Admin}
			err := j.withProxyIfNeeded(ctx, func() error { return commit(j) })
			if errors.Is(err, errDiffers) {
				err = fmt.Errorf("%w; restore to a time before or after that transaction", err)
			}
			if err != nil {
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
	if err := j.replay(ctx, c, rec.database, j.r.statements(ctx, j.login, rec)); err != nil {
		return err
	}
	return j.commit(ctx, c)
}

// CommitInScratch is CommitRestored for a private server that no client uses, and that lacks the
// procedures of the commit protocol. admin is the account of db. The statements run as the
// flavor.OwnerAccount that is derived from it, which the caller must have created.
func CommitInScratch(ctx context.Context, db *dba.DB, socket string, admin credentials.Login) (committed int, _ error) {
	r := &Resolver{cfg: Config{Network: "unix", Addr: socket, Admin: admin}, fullySaved: map[string]bool{}}
	return r.commitEach(ctx, db, func(j *job) error {
		j.inScratch = true
		row, err := j.read(ctx)
		if err != nil || row == nil {
			return err
		}
		rec, err := parseRecord(j.header.txnID, row)
		if err != nil {
			return err
		}
		c, err := j.dialReplay(ctx)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := j.startTransaction(ctx, c, row[1]); err != nil {
			return err
		}
		if err := j.replay(ctx, c, rec.database, r.statements(ctx, admin, rec)); err != nil {
			return err
		}
		if _, err := c.Exec(ctx, "COMMIT"); err != nil {
			return err
		}
		// This need not be atomic with the commit, because any failure discards the server.
		return db.Exec(ctx, redo.DeleteRecord(j.header.txnID))
	})
}
