package reshard

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	// numWriters writers each modify their own rows every writeInterval, for a total of 200 rows
	// per second.
	numWriters    = 4
	writeInterval = time.Second * numWriters / 200
	// statementTimeout limits each statement. Exceeding it is an error.
	statementTimeout = 2 * time.Minute
	// fillBatchSize is the number of rows per INSERT in the initial load.
	fillBatchSize = 1000
)

// itemDDL creates a table with rows of about 200 bytes.
const itemDDL = "CREATE TABLE item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, name VARCHAR(50) NOT NULL, n INT NOT " +
	"NULL, pad VARCHAR(200) NOT NULL, KEY name (name))"

// model inserts, updates and deletes rows of the table item and tracks their expected values. It
// uses autocommit statements, so none may fail.
type model struct {
	t           testing.TB
	db          *sql.DB
	initialRows uint64 // each starts with n = 0
	cancel      context.CancelFunc
	done        sync.WaitGroup
	// pauseMu is read-locked by each statement and write-locked to pause the writers.
	pauseMu sync.RWMutex

	mu sync.Mutex
	// rows maps the ID of each modified row to its n, or to deleted.
	rows   map[uint64]int
	errors []string
}

const deleted = -1

// fill inserts the initial rows.
func fill(t testing.TB, db *sql.DB, rows int) {
	t.Helper()
	pad := strings.Repeat("0123456789", 15)
	var work sync.WaitGroup
	next := make(chan int)
	for range numWriters {
		work.Go(func() {
			for from := range next {
				values := make([]string, min(fillBatchSize, rows-from))
				for i := range values {
					values[i] = fmt.Sprintf("(%d, 'item %d', 0, '%s')", from+i, from+i, pad)
				}
				if _, err := db.Exec("INSERT INTO item VALUES " + strings.Join(values, ", ")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for from := 0; from < rows; from += fillBatchSize {
		next <- from
	}
	close(next)
	work.Wait()
}

// startModel starts writing to a table populated by fill.
func startModel(t testing.TB, db *sql.DB, initialRows int) *model {
	ctx, cancel := context.WithCancel(context.Background())
	m := &model{t: t, db: db, initialRows: uint64(initialRows), cancel: cancel, rows: map[uint64]int{}}
	for i := range numWriters {
		m.done.Go(func() { m.write(ctx, uint64(i)) })
	}
	t.Cleanup(m.stop)
	return m
}

// switchDB sends all later statements to db.
func (m *model) switchDB(db *sql.DB) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.db = db
}

func (m *model) currentDB() *sql.DB {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.db
}

// pause blocks writes until release is called.
func (m *model) pause() (release func()) {
	m.pauseMu.Lock()
	return m.pauseMu.Unlock
}

func (m *model) stop() {
	m.cancel()
	m.done.Wait()
}

// write runs one writer. It owns the rows whose ID modulo numWriters equals its index.
func (m *model) write(ctx context.Context, writer uint64) {
	tick := time.NewTicker(writeInterval)
	defer tick.Stop()
	random := testenv.Rand(m.t, "model", writer)
	next := (m.initialRows/numWriters+1)*numWriters + writer
	for ctx.Err() == nil {
		id, sql, n := next, "INSERT INTO item VALUES (?, 'new', 1, 'a row that came later')", 1
		if kind := random.IntN(10); kind < 7 {
			id = random.Uint64N(next/numWriters)*numWriters + writer
			now := m.expected(id)
			switch {
			case now == deleted:
				sql, n = "INSERT INTO item VALUES (?, 'back', 1, '')", 1
			case kind < 5:
				sql, n = "UPDATE item SET n = n + 1, name = 'changed' WHERE id = ?", now+1
			default:
				sql, n = "DELETE FROM item WHERE id = ?", deleted
			}
		} else {
			next += numWriters
		}
		m.exec(id, sql, n)
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (m *model) expected(id uint64) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, touched := m.rows[id]; touched {
		return n
	}
	if id < m.initialRows {
		return 0
	}
	return deleted
}

// exec runs a statement to completion even if the model is stopping, because its outcome would
// otherwise be unknown.
func (m *model) exec(id uint64, statement string, n int) {
	m.pauseMu.RLock()
	defer m.pauseMu.RUnlock()
	ctx, cancel := context.WithTimeout(context.Background(), statementTimeout)
	defer cancel()
	res, err := m.currentDB().ExecContext(ctx, statement, id)
	if err == nil {
		var affected int64
		if affected, err = res.RowsAffected(); err == nil && affected != 1 {
			err = fmt.Errorf("it has affected %d rows", affected)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.errors = append(m.errors,
			fmt.Sprintf("%s (%d), at %s: %v", statement, id, time.Now().Format(time.TimeOnly), err))
		return
	}
	m.rows[id] = n
}

// stopAndCheck stops the writers and compares all rows with the model.
func (m *model) stopAndCheck() {
	m.t.Helper()
	m.stop()
	m.compare()
}

func (m *model) compare() {
	m.t.Helper()
	for i, e := range m.errors {
		if i < 10 {
			m.t.Errorf("client error: %s", e)
		}
	}
	rows, err := m.db.Query("SELECT id, n, CASE WHEN id < ? AND n = 0 THEN name = CONCAT('item ', id) AND "+
		"LENGTH(pad) = 150 ELSE 1 END FROM item", m.initialRows)
	if err != nil {
		m.t.Fatal(err)
	}
	defer rows.Close()
	seen, wrong := make(map[uint64]bool, m.initialRows), 0
	bad := func(format string, args ...any) {
		wrong++
		if wrong <= 10 {
			m.t.Errorf(format, args...)
		}
	}
	for rows.Next() {
		var id uint64
		var n, right int
		if err := rows.Scan(&id, &n, &right); err != nil {
			m.t.Fatal(err)
		}
		switch want := m.expected(id); {
		case seen[id]:
			bad("row %d is duplicated", id)
		case n != want:
			bad("row %d has n = %d, want %d", id, n, want)
		case right != 1:
			bad("row %d has the wrong content", id)
		}
		seen[id] = true
	}
	if err := rows.Err(); err != nil {
		m.t.Fatal(err)
	}
	for id := range m.initialRows {
		if !seen[id] && m.expected(id) != deleted {
			bad("row %d is lost", id)
		}
	}
	for id, n := range m.rows {
		if id >= m.initialRows && n != deleted && !seen[id] {
			bad("row %d, inserted during the test, is lost", id)
		}
	}
	m.t.Logf("%d rows compared with the writer's model, %d of them touched, %d wrong", len(seen), len(m.rows), wrong)
}
