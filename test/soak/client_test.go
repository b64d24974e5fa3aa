package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// requestTimeout only guards against hangs.
const requestTimeout = 3 * time.Minute

// client is a part of the application. Only check is required.
type client struct {
	// progress waits until more of the client's requests have succeeded.
	progress func(*soak)
	// pause stops a workload that does not run through repeat.
	pause func() (resume func())
	// check verifies what the client saw, and its tables. All clients are paused.
	check func(*soak)
	// checkRestored verifies the tables in a restored cluster. It must have every write that was
	// acknowledged before point, and none that began after limit.
	checkRestored func(restored *soak, point, limit time.Time)
}

// loop is a set of goroutines that repeat a request.
type loop struct {
	name      string
	successes atomic.Int64

	mu      sync.Mutex
	lastErr error
	// wrong has the wrong answers that the requests have seen.
	wrong []error
}

// errWrong marks a wrong answer, as opposed to a failed request.
var errWrong = errors.New("wrong answer")

// repeat starts workers goroutines that call request until the soak ends, and wait for interval in
// between. Each worker numbers its requests.
func (s *soak) repeat(
	name string, workers int, interval time.Duration,
	request func(ctx context.Context, rng *rand.Rand, worker, n int) error,
) *loop {
	l := &loop{name: name}
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	for worker := range workers {
		rng := testenv.Rand(s.t, name, worker)
		running.Go(func() {
			for n := 0; retry.Sleep(s.ctx, interval) == nil; n++ {
				s.clientsActive.RLock()
				ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
				err := request(ctx, rng, worker, n)
				cancel()
				l.record(err)
				s.clientsActive.RUnlock()
				if errors.Is(err, errWrong) {
					s.logf("%s: %v", name, err)
				}
			}
		})
	}
	return l
}

func (l *loop) record(err error) {
	if err == nil {
		l.successes.Add(1)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastErr = err
	if errors.Is(err, errWrong) {
		l.wrong = append(l.wrong, err)
	}
}

// progress waits until more requests have succeeded.
func (l *loop) progress(s *soak) {
	const more = 5
	goal := l.successes.Load() + more
	s.WaitFor(l.name+" to succeed", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.successes.Load() < goal {
			return fmt.Errorf("too few requests succeed; the last error is %v", l.lastErr)
		}
		return nil
	})
}

// check fails if a request got a wrong answer.
func (l *loop) check(s *soak) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.report(l.name, l.wrong)
}

// report fails the test with the first few violations, if there are any.
func (s *soak) report(what string, violations []error) {
	s.t.Helper()
	const shown = 10
	if len(violations) > 0 {
		s.t.Fatalf("%s: %d violations:\n%v", what, len(violations),
			errors.Join(violations[:min(len(violations), shown)]...))
	}
}

// setUp runs statements that must succeed.
func (s *soak) setUp(db *sql.DB, statements ...string) {
	s.t.Helper()
	for _, statement := range statements {
		if _, err := db.ExecContext(s.ctx, statement); err != nil {
			s.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// createSharded creates a table of the bank that is sharded by its column id.
func (s *soak) createSharded(table, columns string) {
	s.t.Helper()
	s.setUp(s.gateways[0], fmt.Sprintf("ALTER VSCHEMA ON %s ADD VINDEX hash (id)", table),
		fmt.Sprintf("CREATE TABLE %s (%s)", table, columns))
}

// rows returns a query's rows, with tabs between the columns. It repeats a failed query.
func (s *soak) rows(db *sql.DB, query string) (rows []string) {
	s.t.Helper()
	s.WaitFor(query, func() (err error) {
		ctx, cancel := context.WithTimeout(s.t.Context(), requestTimeout)
		defer cancel()
		rows, err = queryRows(ctx, db, query)
		return err
	})
	return rows
}

// querier is a pool or a transaction.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// executor is a pool or one of its connections.
type executor interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

func queryRows(ctx context.Context, db querier, query string, args ...any) (lines []string, err error) {
	rows, err := db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	cells := make([]string, len(columns))
	targets := make([]any, len(columns))
	for i := range cells {
		targets[i] = &cells[i]
	}
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return nil, err
		}
		lines = append(lines, strings.Join(cells, "\t"))
	}
	return lines, rows.Err()
}

// ledger records what a client was told about the rows that it inserted and deleted. A row has a
// key that is never used again. A ledger is safe for concurrent use.
type ledger struct {
	mu               sync.Mutex
	inserts, deletes map[string]write
}

// write is an autocommit statement. Its span has no end while it runs.
type write struct {
	span
	err error
}

func newLedger() *ledger { return &ledger{inserts: map[string]write{}, deletes: map[string]write{}} }

// insert runs a statement that inserts the row with a key.
func (l *ledger) insert(ctx context.Context, db executor, key, statement string, args ...any) error {
	_, err := l.exec(ctx, db, l.inserts, []string{key}, statement, args)
	return err
}

// delete runs a statement that deletes the row with a key. Call it at most once per key.
func (l *ledger) delete(ctx context.Context, db *sql.DB, key, statement string, args ...any) error {
	_, err := l.exec(ctx, db, l.deletes, []string{key}, statement, args)
	return err
}

// exec runs a statement, and records it in writes for each of the keys.
func (l *ledger) exec(
	ctx context.Context, db executor, writes map[string]write, keys []string, statement string, args []any,
) (sql.Result, error) {
	record := func(w write) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, key := range keys {
			writes[key] = w
		}
	}
	began := time.Now()
	record(write{span: span{from: began}})
	result, err := db.ExecContext(ctx, statement, args...)
	record(write{span{began, time.Now()}, err})
	return result, err
}

// wasInserted reports whether the insert of a row was acknowledged before a time.
func (l *ledger) wasInserted(key string, before time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.inserts[key].succeededBefore(before)
}

// violations compares the stored keys with the ledger; see client.checkRestored for the times.
func (l *ledger) violations(stored []string, point, limit time.Time) (out []error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	possible := func(w write) bool {
		began := !w.from.IsZero() && !w.from.After(limit)
		return began && !bank.Refused(w.err)
	}
	copies := map[string]int{}
	for _, key := range stored {
		copies[key]++
	}
	for _, key := range slices.Sorted(maps.Keys(copies)) {
		switch insert := l.inserts[key]; {
		case copies[key] > 1:
			out = append(out, fmt.Errorf("row %s is stored %d times", key, copies[key]))
		case !possible(insert):
			out = append(out, fmt.Errorf("row %s is stored, but its insert is %s", key, insert))
		case l.deletes[key].succeededBefore(point):
			out = append(out, fmt.Errorf("row %s is stored, but its delete is %s", key, l.deletes[key]))
		}
	}
	for key, insert := range l.inserts {
		if insert.succeededBefore(point) && !possible(l.deletes[key]) && copies[key] == 0 {
			out = append(out, fmt.Errorf("row %s is missing, but its insert is %s", key, insert))
		}
	}
	return out
}

func (w write) succeededBefore(at time.Time) bool {
	finished := !w.to.IsZero() && w.to.Before(at)
	return finished && w.err == nil
}

func (w write) String() string {
	return fmt.Sprintf("from %s to %s with error %v",
		w.from.Format(time.StampMilli), w.to.Format(time.StampMilli), w.err)
}
