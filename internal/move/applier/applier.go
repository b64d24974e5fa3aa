// Package applier applies changes to a target exactly once. It commits the rows and the stream
// position in one transaction. The target itself rejects a writer whose stream has a new owner or
// was removed.
//
// The caller routes rows and recovers from errors. After an error, the stored position shows what
// was committed.
package applier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// maxStatementBytes is the approximate size limit of a statement. At this size the per-statement
// overhead is negligible. Servers accept longer statements but run them more slowly.
const maxStatementBytes = 64 << 10

const (
	// minParallelRows is the minimum number of copied rows for which several sessions are used.
	minParallelRows = 1000
	// maxAttempts limits the attempts to write rows that contend with another session or stream.
	// The server reports contention as a deadlock, or as a duplicate entry if a row that REPLACE
	// found was deleted before it could be replaced.
	maxAttempts = 10
)

// ErrSuperseded indicates that the stream has a new owner or was removed.
var ErrSuperseded = errors.New("the stream has a new owner or was removed")

// ErrNoStream indicates that a target has no record of the stream. It wraps ErrSuperseded.
var ErrNoStream = fmt.Errorf("%w: its row in %s is missing", ErrSuperseded, move.StreamTable)

// SessionSQL returns the statements that initialize a write session. The session accepts any row
// that the source accepted, in any order.
//
// Foreign key checks are off, so cascaded changes must come from the binlog or from
// copier.Cascades. "pelorus undo" also tells the rows of such a session from a client's by that, so
// whatever else writes rows for a workflow must have the checks off too.
func SessionSQL() []string {
	return append(move.SessionSQL(),
		"SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', foreign_key_checks = 0, unique_checks = 1",
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
}

// Writer applies one stream to one target. Only Ping may be called concurrently with other methods.
// The connection must use FoundRows and be initialized with SessionSQL.
type Writer struct {
	// ExtraConns holds additional sessions on the same server, initialized in the same way.
	// WriteAll uses them. If there are any, copied rows are also written in advance in separate
	// transactions. After a failure the target can therefore hold rows beyond its saved progress.
	// The resumed stream overwrites them with their current values.
	ExtraConns []*client.Conn
	// SkipConflictKeys disables the recording of conflict keys, for workflows that never read them.
	SkipConflictKeys bool

	conn  *client.Conn
	id    string
	epoch uint64
	// inTxn is true if WritePartial has left a transaction open.
	inTxn bool
	// connMu and extraConnsMu are held while conn and ExtraConns are in use.
	connMu, extraConnsMu sync.Mutex
	// lastOrderTimeout is when a group last timed out waiting for its predecessor to commit. after
	// creates the timer for that wait.
	lastOrderTimeout atomic.Pointer[time.Time]
	after            func(time.Duration) <-chan time.Time
}

// CurrentEpoch returns the epoch of a stream's owner. It returns ErrNoStream if the stream does
// not exist.
func CurrentEpoch(ctx context.Context, conn *client.Conn, id string) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
	if err != nil {
		return 0, fmt.Errorf("read epoch of stream %s: %w", id, err)
	}
	if len(rows) != 1 {
		return 0, fmt.Errorf("read epoch of stream %s: %w", id, ErrNoStream)
	}
	return strconv.ParseUint(rows[0][0].String(), 10, 64)
}

// Acquire takes ownership of a stream and returns its last committed position and progress. epoch
// must be newer than that of the current owner.
func Acquire(
	ctx context.Context, conn *client.Conn, id string, epoch uint64,
) (w *Writer, position, progress string, err error) {
	ok, err := conn.Exec(ctx, move.AcquireStreamSQL(id, epoch))
	if err != nil {
		return nil, "", "", fmt.Errorf("acquire stream %s: %w", id, err)
	}
	if ok.Affected != 1 {
		return nil, "", "", fmt.Errorf("acquire stream %s in epoch %d: %w", id, epoch, ErrSuperseded)
	}
	_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
	if err != nil {
		return nil, "", "", fmt.Errorf("read position of stream %s: %w", id, err)
	}
	// Another run can acquire the stream between the two statements.
	if len(rows) != 1 || rows[0][0].String() != strconv.FormatUint(epoch, 10) {
		return nil, "", "", fmt.Errorf("read position of stream %s: %w", id, ErrSuperseded)
	}
	return &Writer{conn: conn, id: id, epoch: epoch, after: time.After}, rows[0][1].String(), rows[0][2].String(), nil
}

// DropStream removes a stream, which also fences its owner.
func DropStream(ctx context.Context, conn *client.Conn, id string) error {
	for left := true; left; { // delete in batches to keep transactions small
		ok, err := conn.Exec(ctx, move.DropConflictsSQL(id))
		if err != nil {
			return fmt.Errorf("remove stream %s: %w", id, err)
		}
		left = ok.Affected > 0
	}
	if _, err := conn.Exec(ctx, move.DropStreamSQL(id)); err != nil {
		return fmt.Errorf("remove stream %s: %w", id, err)
	}
	return nil
}

// StopStream fences the owner of a stream without assigning a new one.
func StopStream(ctx context.Context, conn *client.Conn, id string) error {
	if _, err := conn.Exec(ctx, move.StopStreamSQL(id)); err != nil {
		return fmt.Errorf("stop stream %s: %w", id, err)
	}
	return nil
}

// RemoveTables drops and truncates the given tables. It ignores missing tables, so it is
// idempotent.
func RemoveTables(ctx context.Context, conn *client.Conn, database string, drop, truncate []string) error {
	for _, sql := range move.RemoveTablesSQL(database, drop, truncate) {
		_, err := conn.Exec(ctx, sql)
		if errno.IsMissingTable(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("%.100s: %w", sql, err)
		}
	}
	return nil
}

// RetireTables renames tables to their move.RetiredName and removes their write blocks. It ignores
// missing tables, so it is idempotent.
func RetireTables(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	for _, table := range tables {
		exists, err := TableExists(ctx, conn, database, table)
		if err == nil && exists {
			_, err = conn.Exec(ctx, move.RetireTableSQL(database, table))
		}
		if err == nil {
			err = UnblockWrites(ctx, conn, database, table) // triggers keep their names
		}
		if err != nil {
			return fmt.Errorf("rename table %s: %w", table, err)
		}
	}
	return nil
}

// TableExists reports whether a database has a table or view with the given name.
func TableExists(ctx context.Context, conn *client.Conn, database, table string) (bool, error) {
	_, err := conn.Exec(ctx, move.CheckTableExistsSQL(database, table))
	if errno.IsMissingTable(err) {
		return false, nil
	}
	if errno.Is(err, errno.NoSuchIndex) { // a view refuses the index hint
		return true, nil
	}
	return err == nil, err
}

// UnblockWrites removes the write block created by move.BlockWritesSQL. It succeeds if the table is
// not blocked or does not exist.
func UnblockWrites(ctx context.Context, conn *client.Conn, database, table string) error {
	// A session that waits for the metadata lock blocks all other users of the table, so keep the
	// wait short.
	for _, sql := range append([]string{"SET SESSION lock_wait_timeout = 1"},
		move.UnblockWritesSQL(database, table)...) {
		_, err := conn.Exec(ctx, sql)
		if errno.IsMissingTable(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("unblock writes to table %s: %w", table, err)
		}
	}
	return nil
}

// Write commits the batches, the position and the progress atomically. Only copied rows may be
// committed earlier (see ExtraConns). After any error other than a statement error from the server,
// the connection is broken and the outcome is unknown. Call Acquire to find out.
func (w *Writer) Write(ctx context.Context, batches []*move.Batch, position, progress string) error {
	return w.write(ctx, batches, position, progress, false)
}

// LockStreams waits until no other stream of the movement has a partial transaction open on this
// target. It excludes such transactions until Write ends this writer's own.
//
// A caller with several targets must lock all of them before the first WritePartial, in the same
// order as other streams. Otherwise two streams can deadlock across targets, which no server can
// detect.
func (w *Writer) LockStreams(ctx context.Context) error {
	w.connMu.Lock()
	defer w.connMu.Unlock()
	_, rows, err := w.conn.QueryAll(ctx, move.LockStreamsSQL(w.id))
	if err == nil && rows[0][0].String() != "1" {
		err = errors.New("the server did not grant the lock")
	}
	if err != nil {
		return fmt.Errorf("stream %s: wait for large transactions of other streams: %w", w.id, err)
	}
	return nil
}

// WritePartial is like Write but does not commit. The next successful Write commits the changes,
// and an error rolls all of them back. Use it for transactions that are too large for one call.
func (w *Writer) WritePartial(ctx context.Context, batches []*move.Batch, position, progress string) error {
	return w.write(ctx, batches, position, progress, true)
}

func (w *Writer) write(ctx context.Context, batches []*move.Batch, position, progress string, partial bool) error {
	w.connMu.Lock()
	defer w.connMu.Unlock()
	err := w.writeCopiedRows(ctx, batches)
	if err == nil {
		err = w.runTxn(ctx, w.conn, batches, partial, w.advanceFunc(ctx, w.conn, position, progress))
	}
	// The large transaction has committed, so other streams may start theirs.
	if err == nil && w.inTxn && !partial {
		_, err = w.conn.Exec(ctx, move.UnlockStreamsSQL(w.id))
	}
	w.inTxn = partial && err == nil
	if err != nil {
		return fmt.Errorf("write to stream %s: %w", w.id, err)
	}
	return nil
}

// advanceFunc returns a function that saves the position if this writer still owns the stream. The
// update locks the stream's row, so ownership cannot change during the transaction.
func (w *Writer) advanceFunc(
	ctx context.Context, conn *client.Conn, position, progress string,
) func() (owned bool, err error) {
	return func() (bool, error) {
		ok, err := conn.Exec(ctx, move.AdvanceStreamSQL(w.id, w.epoch, position, progress))
		return ok.Affected == 1, err
	}
}

// Ping keeps idle sessions alive. These are all sessions if the stream is idle, and ExtraConns
// during a large transaction.
func (w *Writer) Ping(ctx context.Context) error {
	return cmp.Or(w.ping(ctx, &w.connMu, w.conn), w.ping(ctx, &w.extraConnsMu, w.ExtraConns...))
}

func (w *Writer) ping(ctx context.Context, mu *sync.Mutex, conns ...*client.Conn) error {
	// A session that is in use needs no ping, and waiting for it would delay the pings of the
	// others.
	if !mu.TryLock() {
		return nil
	}
	defer mu.Unlock()
	for _, c := range conns {
		if _, err := c.Exec(ctx, "DO 0"); err != nil {
			return fmt.Errorf("ping session of stream %s: %w", w.id, err)
		}
	}
	return nil
}

// writeCopiedRows writes the copied rows in parallel, in separate transactions, if there are enough
// of them.
func (w *Writer) writeCopiedRows(ctx context.Context, batches []*move.Batch) error {
	rows := 0
	for _, b := range batches {
		rows += b.CopiedRows()
	}
	if len(w.ExtraConns) == 0 || rows < minParallelRows || w.inTxn { // the open transaction has locked the stream's row
		return nil
	}
	w.extraConnsMu.Lock()
	defer w.extraConnsMu.Unlock()
	conns := append([]*client.Conn{w.conn}, w.ExtraConns...)
	shares := make([][]*move.Batch, len(conns))
	for _, b := range batches {
		for i, s := range b.DivideCopied(len(conns)) {
			shares[i] = append(shares[i], s)
		}
	}
	return fanout.UntilError(ctx, len(conns), conns, func(ctx context.Context, i int, conn *client.Conn) error {
		return w.runTxn(ctx, conn, shares[i], false, func() (bool, error) {
			_, rows, err := conn.QueryAll(ctx, move.CheckStreamOwnerSQL(w.id, w.epoch))
			return len(rows) == 1, err
		})
	})
}

// runTxn writes batches in one transaction, or in part of one, after checkOwner has confirmed
// ownership of the stream. It retries after contention, unless the rollback also discarded earlier
// parts.
func (w *Writer) runTxn(
	ctx context.Context, conn *client.Conn, batches []*move.Batch, partial bool, checkOwner func() (bool, error),
) error {
	for attempt := 1; ; attempt++ {
		if !w.inTxn {
			if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
				return err
			}
		}
		err := w.applyBatches(ctx, conn, batches, partial, checkOwner)
		if !isContention(err) || attempt == maxAttempts || w.inTxn {
			return err
		}
	}
}

// isContention reports whether err was caused by a concurrent session.
func isContention(err error) bool {
	return errno.Is(err, errno.Deadlock, errno.DuplicateEntry)
}

// applyBatches performs one attempt of runTxn in an open transaction. It rolls back on error.
func (w *Writer) applyBatches(
	ctx context.Context, conn *client.Conn, batches []*move.Batch, partial bool, checkOwner func() (bool, error),
) (err error) {
	defer func() {
		if err == nil {
			return
		}
		if _, rollbackErr := conn.Exec(ctx, "ROLLBACK"); rollbackErr != nil && !errors.Is(err, ErrSuperseded) {
			err = errors.Join(err, rollbackErr)
		}
	}()
	// This comes first, so that a superseded writer changes and locks no rows.
	if ok, err := checkOwner(); err != nil || !ok {
		return cmp.Or(err, ErrSuperseded)
	}
	if err := holdTables(ctx, conn, batches); err != nil {
		return err
	}
	var conflicts []move.ConflictKey
	for _, b := range batches {
		if task := b.Task(); task != nil {
			if err := task(Session(ctx, conn)); err != nil {
				return err
			}
		}
		for s, write := range b.Statements(maxStatementBytes) {
			rejected, err := execStatement(ctx, conn, s, write)
			if err != nil {
				return err
			}
			if rejected != nil && !w.SkipConflictKeys {
				conflicts = append(conflicts, rejected.ConflictKeys()...)
			}
		}
		if s, rows, ok := b.LoadData(); ok {
			if _, err := conn.Load(ctx, s, rows); err != nil {
				return err
			}
		}
	}
	// The keys commit with the rows, so that a cutover knows every row that it must read again.
	inserts, err := move.AddConflictsSQL(w.id, conflicts, maxStatementBytes)
	if err != nil {
		return err
	}
	for s := range inserts {
		if _, err := conn.Exec(ctx, s); err != nil {
			return err
		}
	}
	if !partial {
		_, err = conn.Exec(ctx, "COMMIT")
	}
	return err
}

// holdTables keeps a view from taking the place of the batches' tables until the transaction ends.
func holdTables(ctx context.Context, conn *client.Conn, batches []*move.Batch) error {
	tables := map[string]bool{}
	for _, b := range batches {
		if b.HasChanges() || b.CopiedRows() > 0 || b.Task() != nil {
			tables[b.Table().String()] = true
		}
	}
	if len(tables) == 0 {
		return nil
	}
	_, err := conn.Exec(ctx, move.HoldTablesSQL(slices.Sorted(maps.Keys(tables))...))
	return err
}

// execStatement executes one statement of a batch and checks its conditional write, if any. It
// returns the rows that conflicted, which happens only in MultiSource tables.
func execStatement(
	ctx context.Context, conn *client.Conn, statement string, write *move.ConditionalWrite,
) (rejected *move.ConditionalWrite, err error) {
	ok, err := conn.Exec(ctx, statement)
	if write == nil || err == nil && ok.Affected >= uint64(write.Rows()) {
		return nil, err
	}
	// The statement has failed or has missed rows. An edit or an upsert falls back to full rows. A
	// write to a MultiSource table has met a row of another source.
	fallback, hasFallback := write.FallbackSQL(maxStatementBytes)
	if err != nil && !(hasFallback && isTargetMismatch(err)) {
		return nil, err
	}
	if !hasFallback {
		return handleConflicts(ctx, conn, write)
	}
	for _, s := range fallback {
		if _, err := conn.Exec(ctx, s); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// isTargetMismatch reports whether a single statement was rolled back because the target's table or
// row differs from the source's. Writing full rows may still succeed.
func isTargetMismatch(err error) bool {
	return errno.Is(err, errno.DuplicateEntry, errno.NoSuchIndex, errno.ValueOutOfRange,
		errno.CheckViolated, errno.MariaDBCheckViolated)
}

// handleConflicts finds the rows that a conditional write skipped, applies the most likely
// resolution and returns those rows.
func handleConflicts(
	ctx context.Context, conn *client.Conn, write *move.ConditionalWrite,
) (rejected *move.ConditionalWrite, err error) {
	_, rows, err := conn.QueryAll(ctx, write.SelectWrittenSQL())
	if err != nil {
		return nil, err
	}
	rejected = write.Rejected(func(yield func([][]byte) bool) {
		for _, row := range rows {
			if !yield(client.Raw(row)) {
				return
			}
		}
	})
	for s := range rejected.OverwriteSQL(maxStatementBytes) {
		if _, err := conn.Exec(ctx, s); err != nil {
			return nil, err
		}
	}
	return rejected, nil
}
