// Package workload runs SQL clients and checks their history. Writers insert rows at a steady rate
// and record each outcome, while readers look up the most recently acknowledged rows. The history
// reveals write downtime, lost acknowledged rows, rows of writes reported as failed, stale reads
// and each client's errors.
//
// The package uses only SQL and is unaware of injected faults. The caller decides how much downtime
// is acceptable.
package workload

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// Connections is the number of writers. Together they insert Rate rows per second.
	Connections = 8
	Rate        = 200
	// writeInterval is the time between the writes of one writer. Writers start staggered, so that
	// gaps are measured to within a few milliseconds.
	writeInterval = time.Second * Connections / Rate
	// readInterval is the time between the reads of one reader.
	readInterval = 20 * time.Millisecond
	// statementTimeout limits each statement. Exceeding it is an error, because a real client would
	// have given up.
	statementTimeout = time.Minute
	// reconnectDelay is the time between two attempts to connect.
	reconnectDelay = 20 * time.Millisecond
)

// Table is the table that the workload writes. With a `numeric` vindex on id and equal key ranges,
// each group of rows maps to one shard.
const Table = "workload"

// DDL creates the table.
const DDL = "CREATE TABLE " + Table + " (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, written_at BIGINT NOT NULL)"

// outcome is the result of a write as reported to its client.
type outcome int

const (
	acknowledged outcome = iota
	// unknown means that a Pelorus error code explicitly reported an unknown outcome.
	unknown
	failed
	// rolledBack means that the transaction was reported as rolled back and safe to retry.
	rolledBack
	// interrupted means that the write was in flight when the workload stopped.
	interrupted
)

// entry is one write.
type entry struct {
	ids     []uint64  // one row unless the write is a transaction
	at      time.Time // when the client received the result
	outcome outcome
}

// client is a connection that writes.
type client struct {
	group         int
	transactional bool
	mu            sync.Mutex
	entries       []entry
	// rows is how many writes were acknowledged.
	rows atomic.Int64
	// last is the ID of the most recently acknowledged row, or 0 if there is none.
	last atomic.Uint64
}

// Workload is a running or stopped set of clients and their history. It is safe for concurrent use.
type Workload struct {
	t      testing.TB
	cancel context.CancelFunc
	ctx    context.Context
	done   sync.WaitGroup
	began  time.Time

	clients [Connections]*client
	groups  int
	rate    int
	next    atomic.Uint64
	// dbMu guards db. It is read-locked while a statement is in flight.
	dbMu sync.RWMutex
	db   *sql.DB

	mu     sync.Mutex
	errors []clientError
	stale  []clientError
	// txnClients are the clients added by AddTransactions.
	txnClients []*client
}

// clientError is an error or a stale read that a client observed.
type clientError struct {
	at     time.Time
	client string
	text   string
	// expected marks errors that applications must handle: unknown outcomes and rollbacks. They are
	// counted in the client's history.
	expected bool
}

// Start starts the writers, spread over the groups, and two readers. The table must exist and be
// empty. The workload runs until Stop is called or the test ends.
func Start(t testing.TB, db *sql.DB, groups int) *Workload {
	t.Helper()
	return StartAtRate(t, db, groups, Rate)
}

// StartAtRate is like Start with another number of rows per second. The reads change in proportion.
func StartAtRate(t testing.TB, db *sql.DB, groups, rate int) *Workload {
	t.Helper()
	interval := writeInterval * Rate / time.Duration(rate)
	ctx, cancel := context.WithCancel(context.Background())
	w := &Workload{t: t, cancel: cancel, ctx: ctx, began: time.Now(), db: db, groups: groups, rate: rate}
	// IDs must be unique across workloads, because a write of an earlier workload may still be in
	// flight.
	w.next.Store(uint64(w.began.UnixMicro()))
	t.Cleanup(w.Stop)
	for i := range w.clients {
		c := &client{group: i % groups}
		w.clients[i] = c
		w.done.Go(func() {
			_ = retry.Sleep(w.ctx, time.Duration(i)*interval/Connections)
			w.writeLoop(c, fmt.Sprintf("client %d", i), interval, w.insertOne)
		})
	}
	for i := range 2 {
		w.done.Go(func() { w.readLoop(nil, fmt.Sprintf("reader %d", i), true) })
	}
	return w
}

// AddReader adds a reader with its own pool, for example to another gateway. Its errors are
// ignored, but its stale reads are recorded.
func (w *Workload) AddReader(db *sql.DB, name string) {
	w.done.Go(func() { w.readLoop(db, name, false) })
}

// Pause waits for in-flight statements and blocks new ones until resume is called. Readers added by
// AddReader are not paused.
func (w *Workload) Pause() (resume func()) {
	w.dbMu.Lock()
	return w.dbMu.Unlock
}

// SwitchDB moves writers and readers to db, as a load balancer does before a gateway is removed.
// When it returns, no statement uses the previous pool. Readers added by AddReader are not moved.
func (w *Workload) SwitchDB(db *sql.DB) {
	defer w.Pause()()
	w.db = db
}

// Stop stops all clients and waits for them.
func (w *Workload) Stop() {
	w.cancel()
	w.done.Wait()
}

// nextID returns an unused row ID in a group.
func (w *Workload) nextID(group int) uint64 {
	return uint64(group)*(1<<63/uint64(w.groups)*2) + w.next.Add(1)
}

// writeLoop performs one write per interval and reconnects after an error.
func (w *Workload) writeLoop(c *client, name string, interval time.Duration, write writeFunc) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var s clientConn
	defer func() { discard(s.conn) }()
	for w.ctx.Err() == nil {
		if !w.writeOne(c, &s, name, write) {
			continue
		}
		select {
		case <-tick.C:
		case <-w.ctx.Done():
		}
	}
}

// writeFunc performs one write and returns the IDs of its rows and its result.
type writeFunc func(ctx context.Context, c *client, conn *sql.Conn) (ids []uint64, err error)

// clientConn is a client's connection and the pool it came from. conn is nil initially and after an
// error.
type clientConn struct {
	db   *sql.DB
	conn *sql.Conn
}

// writeOne performs one write and records the outcome. It returns false if it could not connect.
func (w *Workload) writeOne(c *client, s *clientConn, name string, write writeFunc) (sent bool) {
	w.dbMu.RLock()
	defer w.dbMu.RUnlock()
	if s.db != w.db {
		discard(s.conn)
		*s = clientConn{db: w.db}
	}
	if s.conn == nil {
		if s.conn = w.connect(s.db, name); s.conn == nil {
			return false
		}
	}
	ctx, cancel := context.WithTimeout(w.ctx, statementTimeout)
	defer cancel()
	ids, err := write(ctx, c, s.conn)
	if w.ctx.Err() != nil {
		c.record(entry{ids, time.Now(), interrupted})
		return true
	}
	e := entry{ids: ids, at: time.Now()}
	switch {
	case err == nil:
		c.last.Store(ids[0])
	case isUnknownOutcome(err.Error()):
		e.outcome = unknown
	case isRolledBack(err):
		e.outcome = rolledBack
	default:
		e.outcome = failed
	}
	c.record(e)
	if err != nil {
		w.recordError(name, err)
		discard(s.conn)
		s.conn = nil
	}
	return true
}

// insertOne inserts one row in autocommit mode.
func (w *Workload) insertOne(ctx context.Context, c *client, conn *sql.Conn) ([]uint64, error) {
	id := w.nextID(c.group)
	return []uint64{id}, insert(ctx, conn, id)
}

// executor is a connection or a transaction.
type executor interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

func insert(ctx context.Context, on executor, id uint64) error {
	res, err := on.ExecContext(ctx, "INSERT INTO "+Table+" (id, written_at) VALUES (?, ?)", id, time.Now().UnixMicro())
	if err != nil {
		return err
	}
	if n, err := res.RowsAffected(); err != nil || n != 1 {
		return fmt.Errorf("an insert has affected %d rows (%v)", n, err)
	}
	return nil
}

// connect returns nil after a failure.
func (w *Workload) connect(db *sql.DB, name string) *sql.Conn {
	ctx, cancel := context.WithTimeout(w.ctx, statementTimeout)
	defer cancel()
	conn, err := db.Conn(ctx)
	if err == nil {
		return conn
	}
	if w.ctx.Err() == nil {
		w.recordError(name, fmt.Errorf("connect: %w", err))
	}
	_ = retry.Sleep(w.ctx, reconnectDelay)
	return nil
}

// discard closes a connection instead of returning it to the pool.
func discard(conn *sql.Conn) {
	if conn != nil {
		_ = conn.Raw(func(any) error { return errDiscard }) // marks the connection as bad
		_ = conn.Close()
	}
}

// readLoop looks up each writer's most recently acknowledged row, which must be visible. If db is
// nil, it uses the writers' pool.
func (w *Workload) readLoop(db *sql.DB, name string, strict bool) {
	tick := time.NewTicker(readInterval * Rate / time.Duration(w.rate))
	defer tick.Stop()
	for i := 0; w.ctx.Err() == nil; i++ {
		if id := w.clients[i%Connections].last.Load(); id != 0 {
			if err := w.readOne(db, id, name); err != nil && strict && w.ctx.Err() == nil {
				w.recordError(name, err)
			}
		}
		select {
		case <-tick.C:
		case <-w.ctx.Done():
		}
	}
}

func (w *Workload) readOne(db *sql.DB, id uint64, name string) error {
	if db != nil {
		return w.find(db, id, name)
	}
	w.dbMu.RLock()
	defer w.dbMu.RUnlock()
	return w.find(w.db, id, name)
}

func (w *Workload) find(db *sql.DB, id uint64, name string) error {
	ctx, cancel := context.WithTimeout(w.ctx, statementTimeout)
	defer cancel()
	began := time.Now()
	var got uint64
	err := db.QueryRowContext(ctx, "SELECT id FROM "+Table+" WHERE id = ?", id).Scan(&got)
	if errors.Is(err, sql.ErrNoRows) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.stale = append(w.stale, clientError{
			at: began, client: name, text: fmt.Sprintf("acknowledged row %d was not found", id),
		})
		return nil
	}
	return err
}

func (c *client) record(e entry) {
	if e.outcome == acknowledged {
		c.rows.Add(1)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = append(c.entries, e)
}

func (c *client) history() []entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[:len(c.entries):len(c.entries)]
}

func (w *Workload) recordError(name string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.errors = append(w.errors, clientError{
		time.Now(), name, strings.ReplaceAll(err.Error(), "\n", " "),
		isUnknownOutcome(err.Error()) || isRolledBack(err),
	})
}

// isUnknownOutcome reports whether an error message means that the write may or may not have taken
// effect.
func isUnknownOutcome(text string) bool {
	return strings.Contains(text, "PLR1202") || strings.Contains(text, "PLR1203")
}

// WaitProgress waits up to limit for n more acknowledged rows in each group.
func (w *Workload) WaitProgress(n int, limit time.Duration) error {
	want := w.ackedByGroup()
	for g := range want {
		want[g] += n
	}
	deadline := time.Now().Add(limit)
	return retry.Poll(context.Background(), writeInterval, func() (bool, error) {
		behind := ""
		for g, have := range w.ackedByGroup() {
			if have < want[g] {
				behind = fmt.Sprintf("group %d has %d rows acknowledged, want %d", g, have, want[g])
			}
		}
		if behind == "" {
			return true, nil
		}
		if time.Now().After(deadline) {
			return false, fmt.Errorf("%s after %v; errors so far: %v",
				behind, limit, w.StatsSince(time.Time{}).Errors)
		}
		return false, nil
	})
}

// ackedByGroup returns the number of acknowledged rows in each group.
func (w *Workload) ackedByGroup() map[int]int {
	out := map[int]int{}
	for _, c := range w.clients {
		out[c.group] += int(c.rows.Load())
	}
	return out
}

// errDiscard makes database/sql close a connection instead of keeping it.
var errDiscard = fmt.Errorf("connection discarded: %w", driver.ErrBadConn)
