// Package gather loads rows from several shards into temporary tables on one server, so that the
// server can finish a query that no shard can answer alone.
//
// The tables are normally on a connection that is not part of the client's transaction. They
// are not written to the binary log, and the server drops them when the connection closes. Package
// exec decides which rows to load. See docs/design/gather.md.
package gather

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

const (
	// batchBytes is the size at which statements are sent. Servers load no faster with larger ones.
	batchBytes = 128 << 10
	// maxQueued limits the unread responses, so that they fit in the socket's buffer.
	maxQueued = 64
	// maxReusedBytes is the amount of data above which the connection is closed after use. MySQL
	// shrinks a session's temporary tablespace only when the session ends.
	maxReusedBytes = 4 << 20
)

// Proxy runs a statement on a connection with the privileges of another user than the connection's,
// who cannot see its text. It calls f for each row. hasSessionMode is false while the connection
// has a sql_mode of this package, none of which changes how a server parses statements.
type Proxy func(ctx context.Context, sql []byte, hasSessionMode bool, f func(row [][]byte)) (wire.OK, error)

// Workspace is a set of temporary tables on one connection. It queues statements and sends them
// together, so that small tables are created and filled in a single round trip. Its Writers may be
// used concurrently.
type Workspace struct {
	// Enter, unless it is nil, is called before each round trip. It restores the default database
	// of the connection.
	Enter func(context.Context) error
	// Proxy, unless it is nil, runs each statement that has values or names an application's table.
	Proxy Proxy

	conn     *client.Conn
	settings string
	shared   bool

	mu          sync.Mutex
	loading     bool // the connection has exact.StoreSettings instead of the session's
	cloned      bool // a table has Clone set
	tables      []string
	queue       []statement
	queuedBytes int
	sentBytes   int
	variables   int   // number of user variables that have parts of large values
	err         error // the first failure; nothing is sent after it
}

type statement struct {
	sql []byte
	// warnings is how many warnings the statement may cause without having changed a value.
	warnings int
	// isPublic is true if the statement needs no Proxy.
	isPublic bool
}

const anyWarnings = 1 << 16

// NewWorkspace returns an empty workspace on conn. settings is the SET statement that gives a new
// connection the session's settings. If shared is set, the connection is the session's own, and its
// transaction is left alone.
func NewWorkspace(conn *client.Conn, settings string, shared bool) *Workspace {
	return &Workspace{conn: conn, settings: settings, shared: shared}
}

func (w *Workspace) push(sql ...string) {
	for _, s := range sql {
		w.queue = append(w.queue, statement{sql: []byte(s), warnings: anyWarnings, isPublic: true})
	}
}

// beginLoad queues the change to the settings for loading.
func (w *Workspace) beginLoad() {
	switch {
	case w.loading:
	case w.shared: // turning autocommit on would commit the session's transaction
		w.push("SET " + exact.StoreSettings)
	default: // the session's settings may include READ ONLY, which forbids temporary tables
		w.push("SET "+exact.StoreSettings+", autocommit = 1", "SET SESSION TRANSACTION READ WRITE")
	}
	w.loading = true
}

// Create queues the creation of t without any rows. Ready sends it.
func (w *Workspace) Create(ctx context.Context, t *Table) error {
	return w.Writer(t, 0, 1).Close(ctx, 0)
}

// create queues the creation of t, unless it exists. It also prepares the connection for loading.
func (w *Workspace) create(t *Table, indexed bool) {
	w.beginLoad()
	if t.created {
		return
	}
	t.created = true
	if name := value.Ident(t.Name); !slices.Contains(w.tables, name) { // see Drop
		w.tables = append(w.tables, name)
	}
	isClone := t.Clone != ""
	w.cloned = w.cloned || isClone
	w.forgetEngines()
	if isClone { // it keeps AUTO_INCREMENT, which would replace a stored 0
		w.push("SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO')")
	}
	// LIKE needs a metadata lock on the original. The session itself may have locked that table on
	// its own connection, and by default the wait would last for a day or more.
	limitWait := isClone && !w.shared
	if limitWait {
		w.push("SET lock_wait_timeout = 30")
	}
	w.queue = append(w.queue, statement{sql: t.createSQL(indexed), warnings: anyWarnings})
	if limitWait {
		w.push("SET lock_wait_timeout = DEFAULT")
	}
}

// Drop queues the removal of t, which a Writer can then create again.
func (w *Workspace) Drop(t *Table) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.beginLoad()
	// The name stays in w.tables, because Close may discard this statement.
	w.push("DROP TEMPORARY TABLE IF EXISTS " + value.Ident(t.Name))
	t.created = false
}

// forgetEngines prevents MySQL's warning about writing to two storage engines in one transaction.
// For temporary tables it ignores autocommit.
func (w *Workspace) forgetEngines() {
	if w.cloned && !w.shared {
		w.push("COMMIT AND NO CHAIN")
	}
}

// submit queues a statement and sends the queue if it is full.
func (w *Workspace) submit(ctx context.Context, s statement) error {
	w.queue = append(w.queue, s)
	w.queuedBytes += len(s.sql)
	// All statements are written before any response is read. With too many, the server would block
	// on its responses while the gateway blocks on its writes.
	if w.queuedBytes >= batchBytes || len(w.queue) >= maxQueued {
		return w.flush(ctx)
	}
	return w.err
}

// flush sends the queue and checks the responses.
func (w *Workspace) flush(ctx context.Context) error {
	if w.err == nil {
		w.err = w.enter(ctx)
	}
	if w.err == nil {
		// pipeline bypasses the client's handling of contexts, so closing the socket interrupts it.
		stop := context.AfterFunc(ctx, func() { _ = w.conn.Kill() }) // it may be closed already
		w.err = w.send(ctx, w.queue)
		stop()
	}
	clear(w.queue) // releases the statements
	w.queue = w.queue[:0]
	w.sentBytes += w.queuedBytes
	w.queuedBytes = 0
	return w.err
}

// send runs statements, and returns the first error.
func (w *Workspace) send(ctx context.Context, statements []statement) error {
	if w.Proxy == nil {
		return pipeline(w.conn, statements)
	}
	var first error
	// As in a pipeline, a failure does not stop the later statements, which restore the settings.
	for _, s := range statements {
		var err error
		switch {
		case s.isPublic:
			err = pipeline(w.conn, []statement{s})
		case first == nil:
			err = s.check(w.Proxy(ctx, s.sql, false, nil)) // only loading queues such statements
		}
		if w.conn.Broken() && !errors.Is(err, errLost) {
			err = errors.Join(errLost, err)
		}
		if errors.Is(err, errLost) {
			return err
		}
		first = cmp.Or(first, err)
	}
	return first
}

func (w *Workspace) enter(ctx context.Context) error {
	if w.Enter == nil {
		return nil
	}
	return w.Enter(ctx)
}

// errLost marks a failure that leaves the connection unusable.
var errLost = errors.New("lost the connection that holds the temporary tables")

// pipeline runs statements that return no rows in one round trip, and returns the first error.
func pipeline(c *client.Conn, statements []statement) (first error) {
	conn := c.Wire()
	defer conn.Release()
	for _, s := range statements {
		if err := conn.WriteCommand(wire.ComQuery, s.sql); err != nil {
			return fmt.Errorf("%w: %w", errLost, err)
		}
	}
	// The server runs the later statements even if one fails, so all responses must be read.
	for _, s := range statements {
		// A response continues the sequence numbers of its command, which has one packet for each
		// 16 MiB.
		const maxPayload = 1<<24 - 1
		commandPackets := 1 + (1+len(s.sql))/maxPayload
		conn.SetSeq(byte(commandPackets))
		packet, err := conn.ReadPacket()
		if err != nil {
			return fmt.Errorf("%w: %w", errLost, err)
		}
		first = cmp.Or(first, s.check(parseResponse(packet, c.Caps())))
	}
	return first
}

// check returns an error unless the response shows that the server stored all values unchanged.
func (s *statement) check(ok wire.OK, err error) error {
	// Rows are loaded without strict mode, so a truncated value shows only as a warning.
	if err == nil && int(ok.Warnings) > s.warnings {
		return errcode.Wrap(errcode.GatherValue, errors.New("a value does not fit the type of its column"))
	}
	// Error 1062 would make no sense to a client that sent a SELECT.
	if errno.Is(err, errno.DuplicateEntry) {
		return errcode.Wrap(errcode.GatherValue, errors.New("two shards returned the same value of a unique key"))
	}
	return err
}

// parseResponse returns the content of an OK packet, or the error in an ERR packet.
func parseResponse(packet []byte, caps wire.Capability) (wire.OK, error) {
	if !wire.IsErr(packet) {
		return wire.ParseOK(packet, caps)
	}
	server, err := wire.ParseErr(packet)
	if err != nil {
		return wire.OK{}, err
	}
	return wire.OK{}, server
}

// Copy creates t with the rows of from, which must be complete and have the same column types.
// MySQL cannot open a temporary table twice in one statement.
func (w *Workspace) Copy(ctx context.Context, t, from *Table, rows int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.create(t, rows >= minIndexedRows)
	// The row numbers are copied too, which keeps the order.
	sql := fmt.Appendf(nil, "INSERT INTO %s (%s) SELECT %s FROM %s",
		value.Ident(t.Name), t.columnList(), from.columnList(), value.Ident(from.Name))
	return w.submit(ctx, statement{sql: sql, warnings: anyWarnings})
}

// endLoad queues the return to the session's settings.
func (w *Workspace) endLoad() {
	if w.loading {
		w.loading = false
		// The session's statement sets only the variables that the client has changed.
		w.push("SET sql_mode = DEFAULT, time_zone = DEFAULT", w.settings)
	}
}

// Ready sends all queued statements and restores the session's settings. The caller can then query
// the tables on the connection.
func (w *Workspace) Ready(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endLoad()
	return w.flush(ctx)
}

// Scan runs a query with the session's settings and calls f for each row.
func (w *Workspace) Scan(ctx context.Context, sql []byte, f func(row [][]byte)) error {
	if err := w.Ready(ctx); err != nil {
		return err
	}
	if w.Proxy != nil {
		_, err := w.Proxy(ctx, sql, true, f)
		return err
	}
	rows, err := w.conn.QueryBytes(ctx, sql)
	if err != nil {
		return err
	}
	for rows.Next() {
		f(rows.Values())
	}
	return rows.Close()
}

// Shared reports whether the connection also runs the session's own statements.
func (w *Workspace) Shared() bool { return w.shared }

// Retire makes Close give up the connection, because a query has stored many rows on it.
func (w *Workspace) Retire() { w.sentBytes += maxReusedBytes }

// Lost reports whether the connection failed during loading.
func (w *Workspace) Lost() bool { return errors.Is(w.err, errLost) }

// Close drops the tables and restores the settings. If it returns false, the caller must close the
// connection instead.
func (w *Workspace) Close(ctx context.Context) (reusable bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.Lost() || w.conn.Broken() {
		return false
	}
	// Closing is the only way to give the disk space back. The session's own connection must stay.
	if !w.shared && w.sentBytes > maxReusedBytes {
		return false
	}
	// Neither unsent rows nor an earlier failure may keep the tables from being dropped.
	w.queue = nil
	w.err = nil
	// The session's settings may forbid the DROP, as READ ONLY does. They are replaced even if they
	// seem to be, because the statements that did so may just have been discarded.
	w.loading = false
	w.beginLoad()
	w.forgetEngines()
	if len(w.tables) > 0 { // some may never have been created
		w.push("DROP TEMPORARY TABLE IF EXISTS " + strings.Join(w.tables, ", "))
	}
	// The variables would keep the large values in the server's memory.
	if w.variables > 0 {
		assignments := make([]string, w.variables)
		for i := range assignments {
			assignments[i] = chunkVariable(i+1) + " = NULL"
		}
		w.push("SET " + strings.Join(assignments, ","))
	}
	// The connection's next user relies on the settings that its pool has recorded.
	w.endLoad()
	err := w.flush(ctx)
	// A read-only transaction cannot drop the tables, but it could not create them either.
	neverCreated := w.shared && errno.Is(err, errno.ReadOnlyTransaction)
	return err == nil || neverCreated
}
