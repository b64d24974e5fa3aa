package rows

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/devcluster"

	"golang.org/x/sync/errgroup"
)

// stride is a prime by which transactions go through the groups of rows, so that none comes twice and neighbours are far apart.
const stride = 7919

// group is the first id of the nth group of perTxn rows.
func (b *bed) group(n int) int { return n*stride%max(1, b.Rows/perTxn)*perTxn + 1 }

// update is the nth transaction of a backlog that only updates the indexed column.
func (b *bed) update(n int) string {
	return fmt.Sprintf("UPDATE sbtest1 SET k = k + 1 WHERE id BETWEEN %d AND %d", b.group(n), b.group(n)+perTxn-1)
}

// mixed is that of one with as many updates as deletes and inserts. Its second half inserts what the first has deleted: too late for a stream to take both for one change.
func (b *bed) mixed(n int) string {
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

// pileUp runs the transactions of a backlog.
func (b *bed) pileUp(ctx context.Context, source *sql.DB, txn func(n int) string) error {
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

// catchUp is what measures how fast a backlog of small transactions is followed, from the moment that the streams go on. Afterwards both sides must have the same rows.
func (b *bed) catchUp(what string, txn func(n int) string) func(context.Context, int, string) error {
	return func(ctx context.Context, round int, name string) error {
		if _, err := b.pelorus(ctx, "reshard", "pause", name, "--wait"); err != nil {
			return err
		}
		source, err := b.db(b.source)
		if err != nil {
			return err
		}
		defer source.Close()
		if err := b.pileUp(ctx, source, txn); err != nil {
			return err
		}
		// The last change is looked for on the targets.
		mark := time.Now().UnixNano() % 1_000_000_000
		if _, err := source.ExecContext(ctx, "UPDATE sbtest1 SET k = ? WHERE id BETWEEN 1 AND ?", mark, marked); err != nil {
			return err
		}
		if err := b.writing(ctx, round, what, func() error { return b.resume(ctx, round, name, what, mark) }); err != nil {
			return err
		}
		_, err = b.pelorus(ctx, "reshard", "verify", name, "--wait")
		return err
	}
}

// resume lets the streams go on, and waits until both targets have the mark.
func (b *bed) resume(ctx context.Context, round int, name, what string, mark int64) error {
	began := time.Now()
	if _, err := b.pelorus(ctx, "reshard", "resume", name, "--wait"); err != nil {
		return err
	}
	for _, t := range b.targets {
		if err := b.await(ctx, t, mark); err != nil {
			return err
		}
	}
	b.note(round, what, b.Changes, time.Since(began))
	return nil
}

func (b *bed) await(ctx context.Context, server devcluster.Process, mark int64) error {
	target, err := b.db(server)
	if err != nil {
		return err
	}
	defer target.Close()
	tick := time.NewTicker(pollStep)
	defer tick.Stop()
	for {
		var n int
		if err := target.QueryRowContext(ctx, "SELECT COUNT(*) FROM sbtest1 WHERE id BETWEEN 1 AND ? AND k = ?", marked, mark).Scan(&n); err != nil || n > 0 {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
