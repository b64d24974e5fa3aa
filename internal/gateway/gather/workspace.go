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

// Workspace is a set of temporary tables on one connection. It queues statements and sends them
// together, so that small tables are created and filled in a single round trip. Its Writers may be
// used concurrently.
type Workspace struct {
	conn     *client.Conn
	settings string
	shared   bool

	mu      sync.Mutex
	loading bool // the connection has exact.StoreSettings instead of the session's
	cloned  bool // a table has Clone set
	tables  []string
	queue   []statement
	queued  int   // bytes in queue
	sent    int   // bytes
	staged  int   // user variables that hold parts of large values
	err     error // the first failure; nothing is sent after it
}

type statement struct {
	sql []byte
	// warnings is how many warnings the statement may cause without having changed a value.
	warnings int
}

const anyWarnings = 1 << 16

// NewWorkspace returns an empty workspace on conn. settings is the SET statement that gives a new
// connection the session's settings. If shared is set, the connection is the session's own, and its
// transaction is left alone. Otherwise it must be used for nothing but workspaces.
func NewWorkspace(conn *client.Conn, settings string, shared bool) *Workspace {
	return &Workspace{conn: conn, settings: settings, shared: shared}
}

func (w *Workspace) push(sql ...string) {
	for _, s := range sql {
		w.queue = append(w.queue, statement{[]byte(s), anyWarnings})
	}
}

// beginLoad queues the change to the settings for loading.
func (w *Workspace) beginLoad() {
	switch {
	case w.loading:
	case w.shared:
		w.push("SET " + exact.StoreSettings)
	default:
		w.push("SET "+exact.StoreSettings+", autocommit = 1", "SET SESSION TRANSACTION READ WRITE")
	}
	w.loading = true
}

// create queues the creation of t, unless it exists.
func (w *Workspace) create(t *Table, indexed bool) {
	w.beginLoad()
	if !t.created {
		t.created = true
		w.cloned = w.cloned || t.Clone != ""
		w.forgetEngines()
		if t.Clone != "" {
			w.push("SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO')")
			if !w.shared { // the session itself may have locked the original
				w.push("SET lock_wait_timeout = 30")
				defer w.push("SET lock_wait_timeout = DEFAULT")
			}
		}
		w.tables = append(w.tables, value.Ident(t.Name))
		w.queue = append(w.queue, statement{t.createSQL(indexed), anyWarnings})
	}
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
	w.queued += len(s.sql)
	if w.queued >= batchBytes || len(w.queue) >= maxQueued {
		return w.flush(ctx)
	}
	return w.err
}

// flush sends the queue and checks the responses.
func (w *Workspace) flush(ctx context.Context) error {
	if w.err == nil {
		stop := context.AfterFunc(ctx, func() { _ = w.conn.Kill() }) // it may be closed already
		w.err = pipeline(w.conn, w.queue)
		stop()
	}
	clear(w.queue)
	w.queue, w.sent, w.queued = w.queue[:0], w.sent+w.queued, 0
	return w.err
}

// errLost marks a failure that leaves the connection unusable.
var errLost = errors.New("lost the connection that holds the temporary tables")

// pipeline runs statements that return no rows in one round trip, and returns the first error.
func pipeline(c *client.Conn, statements []statement) (first error) {
	w := c.Wire()
	defer w.Release()
	for _, s := range statements {
		if err := w.WriteCommand(wire.ComQuery, s.sql); err != nil {
			return fmt.Errorf("%w: %w", errLost, err)
		}
	}
	for _, s := range statements {
		w.SetSeq(byte(1 + (1+len(s.sql))/(1<<24-1))) // the number of packets in the command
		packet, err := w.ReadPacket()
		if err != nil {
			return fmt.Errorf("%w: %w", errLost, err)
		}
		first = cmp.Or(first, s.check(packet, c.Caps()))
	}
	return first
}

// check returns an error unless the response shows that the server stored all values unchanged.
func (s *statement) check(packet []byte, caps wire.Capability) error {
	if !wire.IsErr(packet) {
		ok, err := wire.ParseOK(packet, caps)
		if err == nil && int(ok.Warnings) > s.warnings {
			return errcode.Wrap(errcode.GatherValue, errors.New("a value does not fit the type of its column"))
		}
		return err
	}
	my, err := wire.ParseErr(packet)
	switch {
	case err != nil:
		return err
	case my.Errno == errno.DuplicateEntry:
		return errcode.Wrap(errcode.GatherValue, errors.New("two shards returned the same value of a unique key"))
	}
	return my
}

// Copy creates t with the rows of from, which must be complete and have the same column types.
// MySQL cannot open a temporary table twice in one statement.
func (w *Workspace) Copy(ctx context.Context, t, from *Table, rows int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.create(t, rows >= minIndexedRows)
	return w.submit(ctx, statement{fmt.Appendf(nil, "INSERT INTO %s (%s) SELECT %s FROM %s",
		value.Ident(t.Name), t.columnList(), from.columnList(), value.Ident(from.Name)), anyWarnings})
}

// endLoad queues the return to the session's settings.
func (w *Workspace) endLoad() {
	if w.loading {
		w.loading = false
		w.push("SET sql_mode = DEFAULT, time_zone = DEFAULT", w.settings)
	}
}

// Ready sends all queued statements and restores the session's settings. The caller can then query
// the tables on the connection.
func (w *Workspace) Ready(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.tables) == 0 { // an idle connection has the settings for loading
		w.beginLoad()
	}
	w.endLoad()
	return w.flush(ctx)
}

// Scan runs a query with the session's settings and calls f for each row.
func (w *Workspace) Scan(ctx context.Context, sql []byte, f func(row [][]byte)) error {
	if err := w.Ready(ctx); err != nil {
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
func (w *Workspace) Retire() { w.sent += maxReusedBytes }

// Lost reports whether the connection failed during loading.
func (w *Workspace) Lost() bool { return errors.Is(w.err, errLost) }

// Close drops the tables. If it returns false, the caller must close the connection instead.
func (w *Workspace) Close(ctx context.Context) (reusable bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.Lost() || w.conn.Broken() || !w.shared && w.sent > maxReusedBytes {
		return false
	}
	w.queue, w.loading, w.err = nil, false, nil
	w.beginLoad()
	w.forgetEngines()
	if len(w.tables) > 0 {
		w.push("DROP TEMPORARY TABLE IF EXISTS " + strings.Join(w.tables, ", "))
	}
	if w.staged > 0 {
		set := []byte("SET ")
		for i := range w.staged {
			set = fmt.Appendf(set, "@_pelorus_%d = NULL,", i+1)
		}
		w.push(string(set[:len(set)-1]))
	}
	if w.shared {
		w.endLoad()
	}
	err := w.flush(ctx)
	// A read-only transaction could not create the tables either.
	return err == nil || w.shared && errno.Is(err, errno.ReadOnlyTransaction)
}
