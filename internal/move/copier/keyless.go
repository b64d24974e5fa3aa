package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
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
	return t.needsSerialRead() || c.Cascades.changes(t.ID())
}

// copyKeylessAndAdvance copies the current table, which has no key, and returns the next one.
func (c *copier) copyKeylessAndAdvance(ctx context.Context, table int) (int, error) {
	c.progress = c.progress.restartTable()
	c.progress.Table = c.Tables[table].ID()
	if err := c.copyKeyless(ctx, table); err != nil {
		return table, err
	}
	next, table := c.progressAfter(&chunkBatch{chunks: []*chunkRead{{table: table}}}, 0)
	return table, c.send(ctx, c.newBatches(), next)
}

// snapshot is a transaction that sees exactly the changes to a table up to some point.
type snapshot struct {
	conn *client.Conn
	// end is that point in the source's binlog. On a replica the point is position, and end is only
	// known not to precede it.
	end      event.Coordinates
	replica  *replicaSession
	position gtid.Position
}

// replicaError is a failure of a replica, after which the table can be copied from another server.
type replicaError struct{ error }

// copyKeyless replaces this source's rows of a table on the targets.
func (c *copier) copyKeyless(ctx context.Context, table int) error {
	if c.Tables[table].NoRows {
		return nil
	}
	for {
		s, err := c.openSnapshot(ctx, c.Tables[table])
		if err == nil {
			err = c.copySnapshot(ctx, table, s)
		}
		failure, ok := errors.AsType[replicaError](err)
		if !ok {
			return err
		}
		c.replicas.reject(failure.error)
		if !c.progress.Copied { // the next attempt counts the table's rows again
			c.progress = c.progress.restartTable()
		}
	}
}

// copySnapshot is one attempt of copyKeyless. It closes the snapshot.
func (c *copier) copySnapshot(ctx context.Context, table int, s snapshot) error {
	defer s.conn.Close()
	// Rows without a key cannot be overwritten, so a change that the snapshot lacks must wait until
	// they are all queued.
	c.tailer.StopAt(&s.end)
	defer c.tailer.StopAt(nil)
	c.tailer.StopOutside(s.position)
	defer c.tailer.StopOutside(gtid.Position{})
	for more := true; more; {
		var err error
		if more, err = c.tailer.More(ctx, s.end); more && err == nil {
			err = c.replicate(ctx)
		}
		if err != nil {
			return err
		}
	}
	// A replica that commits in another order than the source can show a state that the binlog
	// never passes through.
	if s.replica != nil && gtid.Compare(c.readPosition(), s.position) != gtid.Equal {
		return replicaError{errors.New("its snapshot matches no position in the primary's binlog")}
	}
	// An earlier attempt or replicated changes may have left rows, which would become duplicates.
	if err := c.clearTable(ctx, table); err != nil {
		return err
	}

	t := c.Tables[table]
	ch := &chunkRead{table: table}
	scratch := make([]byte, 64)
	encoder := t.NewRowEncoder()
	onReplica := s.replica != nil
	var rowErr error // a failure that the server of the snapshot has not caused
	addRow := func(values [][]byte) error {
		row := encoder.Encode(values[:len(t.WritableColumns())])
		to, err := c.router.routeText(t, values, scratch)
		ch.rows, ch.bytes = append(ch.rows, routedRow{row, to}), ch.bytes+len(row.Text())
		if err == nil && (len(ch.rows) == maxBatchRows || ch.bytes > targetBatchBytes) {
			err = c.sendChunk(ctx, ch, onReplica)
			ch = &chunkRead{table: table}
			if err == nil && c.Throttle != nil {
				err = c.Throttle(ctx, func() { _ = c.waitWritten(ctx) })
			}
		}
		if err != nil {
			rowErr = err
			_ = s.conn.Kill() // avoid draining the rest of the result
		}
		return err
	}
	readAll := func(ctx context.Context) error {
		return applier.Session(ctx, s.conn).Query(t.SelectAllSQL(t.Placement), addRow)
	}
	var err error
	if onReplica {
		err = s.replica.supervise(ctx, readAll)
	} else {
		err = readAll(ctx)
	}
	switch {
	case err == nil:
		return c.sendChunk(ctx, ch, onReplica)
	case onReplica && rowErr == nil:
		return replicaError{fmt.Errorf("copy %s: %w", t, err)}
	}
	return fmt.Errorf("copy %s: %w", t, cmp.Or(rowErr, err))
}

// sendChunk queues copied rows without moving the point from which the copy resumes.
func (c *copier) sendChunk(ctx context.Context, ch *chunkRead, onReplica bool) error {
	batches, next := c.newBatches(), c.progress
	(&chunkBatch{chunks: []*chunkRead{ch}}).addTo(batches)
	n := uint64(len(ch.rows))
	if !next.Copied {
		next.Rows += n
		next.TableRows += n
		next.Bytes += uint64(ch.bytes)
	}
	if onReplica {
		next.ReplicaRows += n
	}
	return c.send(ctx, batches, next)
}

// routeText returns the target index for a result row that ends with the columns of t.Placement.
func (r *Router) routeText(t Table, values [][]byte, scratch []byte) (int, error) {
	if t.Placement == nil {
		return t.fixedTarget(), nil
	}
	id, ok, err := t.Placement.KeyspaceIDFromText(values, scratch)
	if err != nil {
		return noTarget, err
	}
	return r.targetFor(t, id, ok)
}

// openSnapshot starts a snapshot of t on a replica, or else on the source.
func (c *copier) openSnapshot(ctx context.Context, t Table) (s snapshot, err error) {
	for {
		// The stream has to reach the snapshot's position, so a backlog would keep the snapshot
		// open longer.
		if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
			return s, err
		}
		if replica := c.replicas.acquire(ctx, c.readPosition()); replica != nil {
			return c.openReplicaSnapshot(ctx, t, replica)
		}
		if s.conn, err = c.Dial(ctx); err != nil {
			return s, fmt.Errorf("copy %s: %w", t, err)
		}
		if s.end, err = BeginSnapshot(ctx, s.conn, t.Table, c.Dial, c.tailer.End); err == nil {
			return s, nil
		}
		_ = s.conn.Close() // read-only session
		if !IsLockFailure(err) {
			return s, fmt.Errorf("copy %s: %w", t, err)
		}
		if c.OnWait != nil {
			c.OnWait("transactions that have written table " + t.ID() + " to end")
		}
		if err := retry.Sleep(ctx, lockRetryDelay); err != nil {
			return s, err
		}
	}
}

// openReplicaSnapshot starts a snapshot of t on a replica. It returns a replicaError if that fails.
func (c *copier) openReplicaSnapshot(ctx context.Context, t Table, replica *replicaSession) (snapshot, error) {
	s := snapshot{replica: replica}
	err := replica.supervise(ctx, func(ctx context.Context) (err error) {
		if s.conn, err = replica.dial(ctx); err != nil {
			return err
		}
		// A place in the replica's binlog means nothing on the source, but a GTID position does.
		// MySQL's must be read while the applier is locked out of the table.
		underLock := func(ctx context.Context) (_ event.Coordinates, err error) {
			s.position, err = tailer.Position(ctx, s.conn)
			return event.Coordinates{}, err
		}
		at, err := BeginSnapshot(ctx, s.conn, t.Table, replica.dial, underLock)
		if err == nil && s.conn.IsMariaDB() {
			s.position, err = tailer.PositionAt(ctx, s.conn, at)
		}
		return err
	})
	// Nothing that happens to the replica later can change the snapshot, so one check is enough.
	if err == nil {
		err = replica.verify(ctx)
	}
	if err != nil {
		err = replicaError{fmt.Errorf("start a snapshot of %s: %w", t, err)}
	} else {
		s.end, err = c.tailer.End(ctx)
	}
	if err != nil && s.conn != nil {
		_ = s.conn.Close() // read-only session
	}
	return s, err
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
		return tailer.NewSnapshots(conn).Begin(ctx)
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
			if c.Tables[table].isOn(i) {
				batches[i].addTask(task)
			}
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
