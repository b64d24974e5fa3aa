package reshard

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// hands write, each to rows of its own, beat apart: together 200 rows each second.
	hands = 4
	beat  = time.Second * hands / 200
	// statementTime is how long a statement may take. More is an error.
	statementTime = 30 * time.Second
	// batch is how many rows an INSERT of the first rows has.
	batch = 1000
)

// itemDDL makes a table of rows of about 200 bytes.
const itemDDL = "CREATE TABLE item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, name VARCHAR(50) NOT NULL, n INT NOT NULL, pad VARCHAR(200) NOT NULL, KEY name (name))"

// model writes to the table item and knows what each row must be: rows are made, changed and deleted, each statement by itself, so that none may fail.
type model struct {
	t      testing.TB
	db     *sql.DB
	first  uint64 // how many rows there were in the beginning, each with n = 0
	cancel context.CancelFunc
	done   sync.WaitGroup
	// held is locked by who wants no statement to be under way.
	held sync.RWMutex

	mu sync.Mutex
	// rows has the n of those that were touched; gone is -1.
	rows   map[uint64]int
	errors []string
}

const gone = -1

// fill makes the first rows.
func fill(t testing.TB, db *sql.DB, rows int) {
	t.Helper()
	pad := strings.Repeat("0123456789", 15)
	var work sync.WaitGroup
	next := make(chan int)
	for range hands {
		work.Go(func() {
			for from := range next {
				values := make([]string, min(batch, rows-from))
				for i := range values {
					values[i] = fmt.Sprintf("(%d, 'item %d', 0, '%s')", from+i, from+i, pad)
				}
				if _, err := db.Exec("INSERT INTO item VALUES " + strings.Join(values, ", ")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for from := 0; from < rows; from += batch {
		next <- from
	}
	close(next)
	work.Wait()
}

// startModel begins to write to a table that fill has filled.
func startModel(t testing.TB, db *sql.DB, first int) *model {
	ctx, cancel := context.WithCancel(context.Background())
	m := &model{t: t, db: db, first: uint64(first), cancel: cancel, rows: map[uint64]int{}}
	for i := range hands {
		m.done.Go(func() { m.write(ctx, uint64(i)) })
	}
	t.Cleanup(m.stop)
	return m
}

// use sends the statements another way from the next one on.
func (m *model) use(db *sql.DB) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.db = db
}

func (m *model) way() *sql.DB {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.db
}

// hold lets nothing be written until what it returns is called.
func (m *model) hold() (release func()) {
	m.held.Lock()
	return m.held.Unlock
}

func (m *model) stop() {
	m.cancel()
	m.done.Wait()
}

// write is the life of one hand. All its rows have ids with its own remainder.
func (m *model) write(ctx context.Context, hand uint64) {
	tick := time.NewTicker(beat)
	defer tick.Stop()
	random := rand.New(rand.NewPCG(hand, 0))
	next := (m.first/hands+1)*hands + hand
	for ctx.Err() == nil {
		id, sql, n := next, "INSERT INTO item VALUES (?, 'new', 1, 'a row that came later')", 1
		if kind := random.IntN(10); kind < 7 {
			id = random.Uint64N(next/hands)*hands + hand
			now := m.know(id)
			switch {
			case now == gone:
				sql, n = "INSERT INTO item VALUES (?, 'back', 1, '')", 1
			case kind < 5:
				sql, n = "UPDATE item SET n = n + 1, name = 'changed' WHERE id = ?", now+1
			default:
				sql, n = "DELETE FROM item WHERE id = ?", gone
			}
		} else {
			next += hands
		}
		m.one(id, sql, n)
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (m *model) know(id uint64) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, touched := m.rows[id]; touched {
		return n
	}
	if id < m.first {
		return 0
	}
	return gone
}

// one runs a statement to its end, also when the load is over, since nobody would know what became of it.
func (m *model) one(id uint64, statement string, n int) {
	m.held.RLock()
	defer m.held.RUnlock()
	ctx, cancel := context.WithTimeout(context.Background(), statementTime)
	defer cancel()
	res, err := m.way().ExecContext(ctx, statement, id)
	if err == nil {
		var affected int64
		if affected, err = res.RowsAffected(); err == nil && affected != 1 {
			err = fmt.Errorf("it has affected %d rows", affected)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.errors = append(m.errors, fmt.Sprintf("%s (%d), at %s: %v", statement, id, time.Now().Format(time.TimeOnly), err))
		return
	}
	m.rows[id] = n
}

// judge compares all rows with the model. Nothing may be written meanwhile: it ends the load.
func (m *model) judge() {
	m.t.Helper()
	m.stop()
	m.compare()
}

func (m *model) compare() {
	m.t.Helper()
	for i, e := range m.errors {
		if i < 10 {
			m.t.Errorf("a client was told: %s", e)
		}
	}
	rows, err := m.db.Query("SELECT id, n, CASE WHEN id < ? AND n = 0 THEN name = CONCAT('item ', id) AND LENGTH(pad) = 150 ELSE 1 END FROM item", m.first)
	if err != nil {
		m.t.Fatal(err)
	}
	defer rows.Close()
	seen, wrong := make(map[uint64]bool, m.first), 0
	bad := func(format string, args ...any) {
		if wrong++; wrong <= 10 {
			m.t.Errorf(format, args...)
		}
	}
	for rows.Next() {
		var id uint64
		var n, right int
		if err := rows.Scan(&id, &n, &right); err != nil {
			m.t.Fatal(err)
		}
		switch want := m.know(id); {
		case seen[id]:
			bad("row %d is there twice", id)
		case n != want:
			bad("row %d has n = %d, want %d", id, n, want)
		case right != 1:
			bad("row %d has other contents", id)
		}
		seen[id] = true
	}
	if err := rows.Err(); err != nil {
		m.t.Fatal(err)
	}
	for id := range m.first {
		if !seen[id] && m.know(id) != gone {
			bad("row %d is lost", id)
		}
	}
	for id, n := range m.rows {
		if id >= m.first && n != gone && !seen[id] {
			bad("row %d, made later, is lost", id)
		}
	}
	m.t.Logf("%d rows compared with the writer's model, %d of them touched, %d wrong", len(seen), len(m.rows), wrong)
}
