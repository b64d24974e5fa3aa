package fault

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// workers is how many clients a load has; each has one connection.
	workers = 8
	// transferEvery is the number of rows between a worker's transfers. Most transfers span two
	// shards.
	transferEvery = 4
	// scanEvery is the number of rows between the scatter queries that count a worker's rows.
	scanEvery = 16
	// maxReportedErrors limits the errors that a failing load reports.
	maxReportedErrors = 10
)

// tolerance selects the errors that a load accepts. A wrong result always fails the test.
type tolerance int

const (
	// strict accepts no errors.
	strict tolerance = iota
	// allowTxnErrors accepts errors inside transactions, because a planned reparent cannot preserve
	// open transactions.
	allowTxnErrors
	// lenient accepts any error. It is for tests that kill a process on the query path.
	lenient
)

// load is self-checking traffic. Each worker inserts, reads and updates rows, and transfers money
// between accounts. After a tolerated error, it reconnects and continues with the next row.
type load struct {
	w         *fixture
	tolerance tolerance
	number    int
	cancel    context.CancelFunc
	done      sync.WaitGroup

	statements, rows, transfers, reconnects atomic.Int64
	slowest                                 atomic.Int64 // nanoseconds
	began                                   time.Time

	mu     sync.Mutex
	errs   []string
	failed chan struct{} // closed at the first failure
	// acked holds the IDs of each worker's acknowledged rows.
	acked [workers][]int64
}

// startLoad starts a load and waits until it makes progress.
func (w *fixture) startLoad(tol tolerance) *load {
	w.t.Helper()
	*w.loads++
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{w: w, tolerance: tol, number: *w.loads, cancel: cancel, failed: make(chan struct{}), began: time.Now()}
	db := w.DB(keyspace)
	for id := range 2 * workers {
		if _, err := db.Exec("REPLACE INTO account (id, v) VALUES (?, 0)", l.account(id)); err != nil {
			w.t.Fatalf("create an account: %v", err)
		}
	}
	for i := range workers {
		l.done.Go(func() { l.work(ctx, i) })
	}
	w.t.Cleanup(func() { cancel(); l.done.Wait() })
	l.waitProgress()
	return l
}

func (l *load) account(i int) int64 { return int64(l.number)*1000 + int64(i) }

func (l *load) row(worker int, i int64) int64 {
	return int64(l.number)<<40 | int64(worker)<<32 | i
}

// waitProgress waits for another 100 statements, so that a fault overlaps with traffic. It returns
// immediately if the load has failed.
func (l *load) waitProgress() {
	l.w.t.Helper()
	goal := l.statements.Load() + 100
	l.w.WaitFor("the load's progress", func() error {
		select {
		case <-l.failed:
			return nil
		default:
		}
		if n := l.statements.Load(); n < goal {
			return fmt.Errorf("%d statements, want %d", n, goal)
		}
		return nil
	})
}

func (l *load) fail(worker int, what string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.errs) == 0 {
		close(l.failed)
	}
	if len(l.errs) < maxReportedErrors {
		l.errs = append(l.errs,
			fmt.Sprintf("after %.2f s, worker %d: %s: %v", time.Since(l.began).Seconds(), worker, what, err))
	}
}

// wrongResultError is a result that does not match the stored data. It fails the test at every
// tolerance.
type wrongResultError struct{ text string }

func (e *wrongResultError) Error() string { return e.text }

func (l *load) open(worker int) (*sql.DB, error) {
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.DBName = "tcp", l.w.Gateway, "root", keyspace
	cfg.Logger = nopLogger{}
	// Half of the clients use the text protocol and half use prepared statements.
	cfg.InterpolateParams = worker%2 == 0
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(1)
	return db, nil
}

func (l *load) work(ctx context.Context, worker int) {
	db, err := l.open(worker)
	if err != nil {
		l.fail(worker, "open", err)
		return
	}
	defer db.Close()
	conn, err := db.Conn(ctx)
	for i := int64(1); ctx.Err() == nil; i++ {
		if err == nil {
			err = l.step(ctx, conn, worker, i)
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		if !l.tolerates(err) {
			l.fail(worker, "row "+fmt.Sprint(i), err)
			return
		}
		if conn != nil {
			conn.Close()
		}
		if conn, err = db.Conn(ctx); err == nil {
			l.reconnects.Add(1)
		} else if retry.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}

func (l *load) tolerates(err error) bool {
	var bad *wrongResultError
	var txnErr *txnError
	return !errors.As(err, &bad) && (l.tolerance == lenient || l.tolerance == allowTxnErrors && errors.As(err, &txnErr))
}

// txnError is an error of a statement inside a transaction.
type txnError struct{ error }

func (e *txnError) Unwrap() error { return e.error }

// timed runs one statement and records its duration.
func (l *load) timed(what string, f func() error) error {
	began := time.Now()
	err := f()
	l.statements.Add(1)
	took := time.Since(began).Nanoseconds()
	for {
		old := l.slowest.Load()
		if took <= old || l.slowest.CompareAndSwap(old, took) {
			break
		}
	}
	if err != nil {
		if _, bad := err.(*wrongResultError); !bad {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
	return err
}

func (l *load) exec(ctx context.Context, c *sql.Conn, affected int64, q string, args ...any) error {
	return l.timed(q, func() error {
		res, err := c.ExecContext(ctx, q, args...)
		if err != nil {
			return err
		}
		if n, err := res.RowsAffected(); err != nil || n != affected {
			return &wrongResultError{fmt.Sprintf("%s %v: %d rows affected, want %d (%v)", q, args, n, affected, err)}
		}
		return nil
	})
}

func (l *load) wantInt(ctx context.Context, c *sql.Conn, want int64, q string, args ...any) error {
	return l.timed(q, func() error {
		var n int64
		if err := c.QueryRowContext(ctx, q, args...).Scan(&n); err != nil {
			return err
		}
		if n != want {
			return &wrongResultError{fmt.Sprintf("%s %v: %d, want %d", q, args, n, want)}
		}
		return nil
	})
}

// step runs one iteration of a worker.
func (l *load) step(ctx context.Context, c *sql.Conn, worker int, i int64) error {
	id := l.row(worker, i)
	if err := l.exec(ctx, c, 1, "INSERT INTO entry (id, worker, v, pad) VALUES (?, ?, ?, ?)", id,
		l.number*workers+worker, i, strings.Repeat("x", 80)); err != nil {
		return err
	}
	l.rows.Add(1)
	l.acked[worker] = append(l.acked[worker], id)
	if err := l.wantInt(ctx, c, i, "SELECT v FROM entry WHERE id = ?", id); err != nil {
		return err
	}
	if err := l.exec(ctx, c, 1, "UPDATE entry SET v = v + 1 WHERE id = ?", id); err != nil {
		return err
	}
	if i%transferEvery == 0 {
		if err := l.transfer(ctx, c, worker, i); err != nil {
			return err
		}
	}
	if i%scanEvery == 0 && l.tolerance == strict {
		return l.wantInt(ctx, c, i, "SELECT COUNT(*) FROM entry WHERE worker = ?", l.number*workers+worker)
	}
	return nil
}

// transfer moves money between the worker's two accounts.
func (l *load) transfer(ctx context.Context, c *sql.Conn, worker int, i int64) error {
	var tx *sql.Tx
	if err := l.timed("BEGIN", func() (err error) { tx, err = c.BeginTx(ctx, nil); return err }); err != nil {
		return err
	}
	for k, sign := range []int{-1, 1} {
		err := l.timed("UPDATE account", func() error {
			_, err := tx.ExecContext(ctx, "UPDATE account SET v = v + ? WHERE id = ?", int64(sign)*i,
				l.account(2*worker+k))
			return err
		})
		if err != nil {
			_ = tx.Rollback() // report the first error
			return &txnError{err}
		}
	}
	if err := l.timed("COMMIT", tx.Commit); err != nil {
		return &txnError{err}
	}
	l.transfers.Add(1)
	return nil
}

// stop ends the load and logs its statistics. It checks that every acknowledged row exists and that
// the total balance is unchanged.
func (l *load) stop() {
	l.w.t.Helper()
	took := time.Since(l.began)
	l.cancel()
	l.done.Wait()
	l.w.t.Logf("load: %d statements in %.1f s, %d rows, %d transactions, slowest %d ms, %d reconnects, %d errors",
		l.statements.Load(), took.Seconds(),
		l.rows.Load(), l.transfers.Load(), l.slowest.Load()/1e6, l.reconnects.Load(), len(l.errs))
	for _, e := range l.errs {
		l.w.t.Error(e)
	}
	db := l.w.DB(keyspace)
	for worker, ids := range l.acked {
		have := map[int64]bool{}
		rows, err := db.Query("SELECT id FROM entry WHERE worker = ?", l.number*workers+worker)
		if err != nil {
			l.w.t.Fatalf("read the rows of worker %d: %v", worker, err)
		}
		for rows.Next() {
			var id int64
			if err := rows.Scan(&id); err != nil {
				l.w.t.Fatal(err)
			}
			have[id] = true
		}
		if err := rows.Err(); err != nil {
			l.w.t.Fatalf("read the rows of worker %d: %v", worker, err)
		}
		lost := 0
		for _, id := range ids {
			if !have[id] {
				lost++
			}
		}
		if lost > 0 {
			l.w.t.Errorf("worker %d: %d of %d acknowledged rows are lost", worker, lost, len(ids))
		}
	}
	l.waitBalanced(db)
}

// waitBalanced waits until the account balances sum to zero, which shows that interrupted
// transactions have been resolved.
func (l *load) waitBalanced(db *sql.DB) {
	l.w.t.Helper()
	began := time.Now()
	l.w.WaitFor("the account balances to sum to zero", func() error {
		var sum int64
		err := db.QueryRow("SELECT SUM(v) FROM account WHERE id BETWEEN ? AND ?", l.account(0),
			l.account(2*workers)).Scan(&sum)
		if err == nil && sum != 0 {
			err = fmt.Errorf("the sum is %d", sum)
		}
		return err
	})
	if d := time.Since(began); d > time.Second {
		l.w.t.Logf("interrupted transactions were resolved after %.1f s", d.Seconds())
	}
}
