package applier

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"golang.org/x/sync/errgroup"
)

const (
	// commitOrderTimeout is the minimum time for which a group holds its locks while it waits for
	// the previous group to commit. That group may need the same locks, a deadlock that the server
	// cannot detect. The value is the time needed to apply 25,000 changes.
	commitOrderTimeout = 500 * time.Millisecond
	// serialFallbackPeriod is how long groups are written serially after such a timeout. It limits
	// these waits to 1% of the total time.
	serialFallbackPeriod = 100 * commitOrderTimeout
)

// TxnGroup is the net effect of consecutive complete source transactions. It has at most one
// batch per table, and the position and progress after the last transaction.
type TxnGroup struct {
	Batches            []*move.Batch
	Position, Progress string
}

// WriteAll writes consecutive groups, at most one per session. It must not be called in a
// transaction opened by WritePartial. Independent changes are applied concurrently (see
// move.Batch.DivideByDependency). The groups commit in order, each with its position, so the target
// always matches some past state of the source. The caller must close the sessions after an error.
func (w *Writer) WriteAll(ctx context.Context, groups []TxnGroup) error {
	if len(groups) > 1+len(w.ExtraConns) || w.inTxn {
		return fmt.Errorf("write to stream %s: cannot write %d transaction groups concurrently: too few sessions, or "+
			"a transaction is open", w.id, len(groups))
	}
	if at := w.lastOrderTimeout.Load(); at != nil && time.Since(*at) < serialFallbackPeriod {
		for _, group := range groups {
			if err := w.Write(ctx, group.Batches, group.Position, group.Progress); err != nil {
				return err
			}
		}
		return nil
	}
	w.connMu.Lock()
	defer w.connMu.Unlock()
	w.extraConnsMu.Lock()
	defer w.extraConnsMu.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	var before <-chan struct{}
	for i, group := range groups {
		prevCommitted, committed := before, make(chan struct{})
		g.Go(func() (err error) {
			if i == 0 {
				err = w.runTxn(ctx, w.conn, group.Batches, false,
					w.advanceFunc(ctx, w.conn, group.Position, group.Progress))
			} else {
				err = w.writeConcurrently(ctx, w.ExtraConns[i-1], group, groups[:i], prevCommitted)
			}
			if err == nil {
				close(committed)
			}
			return err
		})
		before = committed
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("write to stream %s: %w", w.id, err)
	}
	return nil
}

// writeConcurrently applies the changes that are independent of earlier groups immediately, and the
// rest after prevCommitted is closed. On contention with an earlier group it rolls back, waits for
// prevCommitted and applies the whole group.
func (w *Writer) writeConcurrently(
	ctx context.Context, conn *client.Conn, group TxnGroup, earlier []TxnGroup, prevCommitted <-chan struct{},
) error {
	start := time.Now()
	checkOwner := w.advanceFunc(ctx, conn, group.Position, group.Progress)
	// The position is saved only after the previous group has committed, because that locks the row
	// of the stream.
	dependent, err := w.writeIndependent(ctx, conn, group, earlier)
	if err != nil && !isContention(err) {
		return err
	}
	if err == nil {
		select {
		case <-prevCommitted:
			if err := w.applyBatches(ctx, conn, dependent, false, checkOwner); !isContention(err) {
				return err
			}
		case <-w.after(max(commitOrderTimeout, 2*time.Since(start))):
			// The previous group may be waiting for a lock of this one. Roll back to release it.
			w.lastOrderTimeout.Store(new(time.Now()))
		case <-ctx.Done():
		}
	}
	if _, err := conn.Exec(ctx, "ROLLBACK"); err != nil {
		return err
	}
	select {
	case <-prevCommitted:
		return w.runTxn(ctx, conn, group.Batches, false, checkOwner)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// writeIndependent begins the group's transaction, applies the changes that are independent of
// earlier groups and returns the rest.
func (w *Writer) writeIndependent(
	ctx context.Context, conn *client.Conn, group TxnGroup, earlier []TxnGroup,
) (rest []*move.Batch, err error) {
	if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	others := map[string][]*move.Batch{}
	for _, e := range earlier {
		for _, b := range e.Batches {
			table := b.Table().String()
			others[table] = append(others[table], b)
		}
	}
	for _, b := range group.Batches {
		independent, dependent := b.DivideByDependency(others[b.Table().String()])
		for sql, write := range independent.Statements(maxStatementBytes) {
			if _, err := execStatement(ctx, conn, sql, write); err != nil {
				// Rows of MultiSource tables are never independent.
				return nil, err
			}
		}
		rest = append(rest, dependent)
	}
	return rest, nil
}
