package rows

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"

	"golang.org/x/sync/errgroup"
)

// stride is the prime step between the row groups of successive transactions. It avoids repeats and
// keeps them far apart.
const stride = 7919

// group returns the first ID of the nth group of perTxn rows.
func (b *fixture) group(n int) int { return n*stride%max(1, b.Rows/perTxn)*perTxn + 1 }

// update returns the nth transaction of a backlog that only updates the indexed column.
func (b *fixture) update(n int) string {
	return fmt.Sprintf("UPDATE sbtest1 SET k = k + 1 WHERE id BETWEEN %d AND %d", b.group(n), b.group(n)+perTxn-1)
}

// mixed returns the nth transaction of a backlog with equal shares of updates, deletes and inserts.
// The second half reinserts the rows that the first half deleted, too late for a stream to coalesce
// the two changes.
func (b *fixture) mixed(n int) string {
	half := b.Changes / perTxn / 2
	switch {
	case n >= 2*half || n%half%3 == 0:
		return b.update(n)
	case n < half:
		return fmt.Sprintf("DELETE FROM sbtest1 WHERE id BETWEEN %d AND %d", b.group(n), b.group(n)+perTxn-1)
	}
	rows := make([]string, perTxn)
	for i := range rows {
		id := b.group(n-half) + i
		rows[i] = fmt.Sprintf("(%d, %d, '%0110d', '%050d')", id, id*stride%1_000_000, id, n)
	}
	return "REPLACE INTO sbtest1 (id, k, c, pad) VALUES " + strings.Join(rows, ", ")
}

// writeBacklog runs the transactions of a backlog.
func (b *fixture) writeBacklog(ctx context.Context, source *sql.DB, txn func(n int) string) error {
	var next atomic.Int64
	work, ctx := errgroup.WithContext(ctx)
	for range writers {
		work.Go(func() error {
			for n := int(next.Add(1)) - 1; n < b.Changes/perTxn; n = int(next.Add(1)) - 1 {
				if _, err := source.ExecContext(ctx, txn(n)); err != nil {
					return fmt.Errorf("write the backlog: %w", err)
				}
			}
			return nil
		})
	}
	return work.Wait()
}

// catchUp returns a function that measures how fast resumed streams apply a backlog of small
// transactions. It then verifies that source and target match.
func (b *fixture) catchUp(what string, txn func(n int) string) func(context.Context, int, string) error {
	return func(ctx context.Context, round int, name string) error {
		if _, err := b.pelorus(ctx, "reshard", "pause", name, "--wait"); err != nil {
			return err
		}
		source, err := b.db(b.source)
		if err != nil {
			return err
		}
		defer source.Close()
		began := time.Now()
		if err := b.writeBacklog(ctx, source, txn); err != nil {
			return err
		}
		b.record(round, baselines()[what], b.Changes, time.Since(began))
		// Write a final marker change to wait for on the targets.
		mark := time.Now().UnixNano() % 1_000_000_000
		if _, err := source.ExecContext(ctx, "UPDATE sbtest1 SET k = ? WHERE id BETWEEN 1 AND ?", mark,
			markerRows); err != nil {
			return err
		}
		if err := b.withWrites(ctx, round, what, func() error {
			return b.resume(ctx, round, name, what, mark)
		}); err != nil {
			return err
		}
		_, err = b.pelorus(ctx, "reshard", "verify", name, "--wait")
		return err
	}
}

// resume resumes the streams and waits until both targets have the marker.
func (b *fixture) resume(ctx context.Context, round int, name, what string, mark int64) error {
	began := time.Now()
	if _, err := b.pelorus(ctx, "reshard", "resume", name, "--wait"); err != nil {
		return err
	}
	for _, t := range b.targets {
		if err := b.await(ctx, t, mark); err != nil {
			return err
		}
	}
	b.record(round, what, b.Changes, time.Since(began))
	return nil
}

func (b *fixture) await(ctx context.Context, server devcluster.Process, mark int64) error {
	target, err := b.db(server)
	if err != nil {
		return err
	}
	defer target.Close()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		var n int
		if err := target.QueryRowContext(ctx, "SELECT COUNT(*) FROM sbtest1 WHERE id BETWEEN 1 AND ? AND k = ?",
			markerRows, mark).Scan(&n); err != nil || n > 0 {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
