package copier

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/retry"
)

// The rows of a table without a key cannot be reconciled with the binlog one by one. Such a table
// is read from one snapshot while the stream stands at the snapshot's binlog position. An
// interrupted copy starts again.

const (
	// lockRetryDelay is the pause after the table could not be locked. Its writers wait for up to a
	// second during each attempt.
	lockRetryDelay = 5 * time.Second
	// clearRows limits the rows that one statement deletes before a table is copied.
	clearRows = "50000"
)

// startsBatch reports whether a chunk batch must not continue from another table into this one.
// With unlogged cascades, a child row must be read after its parent.
func (c *Config) startsBatch(table int) bool {
	t := c.Tables[table]
	return t.needsSerialRead() || c.Cascades.changes(t.Name)
}

// copyKeylessAndAdvance copies the current table, which has no key, and returns the next one.
func (c *copier) copyKeylessAndAdvance(ctx context.Context, table int) (int, error) {
	c.progress = c.progress.restartTable()
	c.progress.Table = c.Tables[table].Name
	if err := c.copyKeyless(ctx, table); err != nil {
		return table, err
	}
	next, table := c.progressAfter(&chunkBatch{chunks: []*chunkRead{{table: table}}}, 0)
	return table, c.send(ctx, c.newBatches(), next)
}

// copyKeyless replaces this source's rows of a table on the targets.
func (c *copier) copyKeyless(ctx context.Context, table int) error {
	t := c.Tables[table]
	conn, end, err := c.openSnapshot(ctx, t)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The snapshot has every change up to end and none after it. Rows without a key cannot be
	// overwritten, so a later change must wait until they are all queued.
	c.tailer.StopAt(&end)
	defer c.tailer.StopAt(nil)
	for more := true; more; {
		if more, err = c.tailer.More(ctx, end); more && err == nil {
			err = c.replicate(ctx)
		}
		if err != nil {
			return err
		}
	}
	// An earlier attempt or replicated changes may have left rows, which would become duplicates.
	if err := c.clearTable(ctx, table); err != nil {
		return err
	}
	ch := &chunkRead{table: table}
	scratch := make([]byte, 64)
	encoder := t.NewRowEncoder()
	err = applier.Session(ctx, conn).Query(t.SelectAllSQL(t.Placement), func(values [][]byte) error {
		row := encoder.Encode(values[:len(t.WritableColumns())])
		to, err := c.router.routeText(t, values, scratch)
		ch.rows, ch.bytes = append(ch.rows, routedRow{row, to}), ch.bytes+len(row.Text())
		if err == nil && (len(ch.rows) == maxBatchRows || ch.bytes > targetBatchBytes) {
			err, ch = c.sendChunk(ctx, ch), &chunkRead{table: table}
			if err == nil && c.Throttle != nil {
				err = c.Throttle(ctx, func() { _ = c.waitWritten(ctx) })
			}
		}
		if err != nil {
			_ = conn.Kill() // avoid draining the rest of the result
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("copy %s: %w", t, err)
	}
	return c.sendChunk(ctx, ch)
}

// sendChunk queues copied rows without moving the point from which the copy resumes.
func (c *copier) sendChunk(ctx context.Context, ch *chunkRead) error {
	batches, next := c.newBatches(), c.progress
	(&chunkBatch{chunks: []*chunkRead{ch}}).addTo(batches)
	n := uint64(len(ch.rows))
	if !next.Copied {
		next.Rows += n
		next.TableRows += n
		next.Bytes += uint64(ch.bytes)
	}
	return c.send(ctx, batches, next)
}

// routeText returns the target index for a result row that ends with the columns of t.Placement.
func (r *Router) routeText(t Table, values [][]byte, scratch []byte) (int, error) {
	if t.Placement == nil {
		return allTargets, nil
	}
	id, ok, err := t.Placement.KeyspaceIDFromText(values, scratch)
	if err != nil {
		return noTarget, err
	}
	return r.targetFor(t, id, ok)
}

// openSnapshot returns a session whose transaction sees exactly the changes to t before end.
func (c *copier) openSnapshot(ctx context.Context, t Table) (conn *client.Conn, end event.Coordinates, err error) {
	for {
		// The stream has to reach the snapshot's position, so a backlog would keep the snapshot
		// open longer.
		if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
			return nil, end, err
		}
		if conn, err = c.Dial(ctx); err != nil {
			return nil, end, fmt.Errorf("copy %s: %w", t, err)
		}
		if end, err = BeginSnapshot(ctx, conn, t.Table, c.Dial, c.tailer.End); err == nil {
			return conn, end, nil
		}
		_ = conn.Close() // read-only session
		if !IsLockFailure(err) {
			return nil, end, fmt.Errorf("copy %s: %w", t, err)
		}
		if c.OnWait != nil {
			c.OnWait("transactions that have written table " + t.Name + " to end")
		}
		if err := retry.Sleep(ctx, lockRetryDelay); err != nil {
			return nil, end, err
		}
	}
}

// IsLockFailure reports whether the server gave up waiting for a lock.
func IsLockFailure(err error) bool {
	return errno.Is(err, errno.LockWaitTimeout, errno.Deadlock)
}

// BeginSnapshot starts a transaction on conn that sees exactly the changes to t before end. MySQL
// does not report the position of a snapshot, so another session keeps writers out of the table
// meanwhile. See IsLockFailure.
func BeginSnapshot(
	ctx context.Context, conn *client.Conn, t *move.Table, dial func(context.Context) (*client.Conn, error),
	binlogEnd func(context.Context) (event.Coordinates, error),
) (end event.Coordinates, err error) {
	// The copy stops reading while it is throttled.
	if err := conn.ExecAll(ctx, "SET SESSION net_write_timeout = 86400, wait_timeout = 86400",
		"SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"); err != nil {
		return end, err
	}
	if conn.IsMariaDB() {
		return tailer.BeginSnapshot(ctx, conn)
	}
	locker, err := dial(ctx)
	if err != nil {
		return end, err
	}
	defer locker.Close()
	if err := locker.ExecAll(ctx, t.LockWritersSQL()...); err != nil {
		return end, err
	}
	if err := conn.ExecAll(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT"); err != nil {
		return end, err
	}
	if end, err = binlogEnd(ctx); err != nil {
		return end, err
	}
	return end, locker.ExecAll(ctx, "UNLOCK TABLES") // fails if the lock was lost
}

// clearTable deletes this source's rows of a table on the targets.
func (c *copier) clearTable(ctx context.Context, table int) error {
	t, owner := c.targetTables[table], c.Tables[table].Owner
	var found atomic.Bool
	task := t.NewTask(func(s move.Session) error {
		conditions, _, err := owner.conditions(s, t, "TRUE")
		for i := 0; err == nil && i < len(conditions); i++ {
			var n uint64
			if n, err = s.Exec("DELETE FROM " + t.String() + " WHERE " + conditions[i] + " LIMIT " + clearRows); n > 0 {
				found.Store(true)
			}
		}
		return err
	})
	for more := true; more; more = found.Swap(false) {
		batches := c.newBatches()
		for i := range batches {
			batches[i] = append(batches[i], task)
		}
		if err := c.send(ctx, batches, c.progress); err != nil {
			return err
		}
		// The task runs on the writers' goroutines, so found is final only after the write.
		if err := c.waitWritten(ctx); err != nil {
			return err
		}
	}
	return nil
}
