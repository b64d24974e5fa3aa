package soak

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// A flood does not count as a fault, so it explains no failure in another lane.

// ScanFlood sends more scans than the servers can run. Half of the clients hang up early. The
// gateways kill their reads, which must never cut short another client's answer.
func (operations) ScanFlood() operation {
	return operation{lane: "floods", run: func(s *soak) {
		impatience := between(s.rng, 100*time.Millisecond, time.Second)
		s.flood(bank.Keyspace, 60, func(ctx context.Context, db *sql.DB, worker int) error {
			if worker < 30 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, impatience)
				defer cancel()
			}
			return scanArticles(ctx, db, "")
		})
	}}
}

// HotRow lets many clients increment one row, which a transaction locks again and again.
func (operations) HotRow() operation {
	return operation{lane: "floods", claims: ddl, run: func(s *soak) {
		s.withCounters(func(c *counters) {
			s.flood(depot, 100, func(ctx context.Context, db *sql.DB, worker int) error {
				if worker > 0 {
					return c.increment(ctx, db, "", 0)
				}
				tx, err := db.BeginTx(ctx, nil)
				if err != nil {
					return err
				}
				defer tx.Rollback()
				if _, err := tx.ExecContext(ctx, "UPDATE "+c.table+" SET n = 0 WHERE id = 0"); err != nil {
					return err
				}
				return retry.Sleep(ctx, time.Second)
			})
		})
	}}
}

// BatchWork sends scans and writes of the lowest priority. They may wait or be shed, and a shed
// write must have no effect.
func (operations) BatchWork() operation {
	return operation{lane: "floods", claims: ddl, run: func(s *soak) {
		const batch = "/*vt+ PRIORITY=100 */"
		s.withCounters(func(c *counters) {
			s.flood(bank.Keyspace, 24, func(ctx context.Context, db *sql.DB, worker int) error {
				if err := scanArticles(ctx, db, batch); err != nil {
					return err
				}
				return c.increment(ctx, db, batch, worker)
			})
		})
	}}
}

// flood lets workers repeat a request through both gateways for some seconds. No answer may be
// wrong. Afterward, each gateway must serve the last worker's request.
func (s *soak) flood(database string, workers int, request func(ctx context.Context, db *sql.DB, worker int) error) {
	const length, pause = 8 * time.Second, 50 * time.Millisecond
	gateways := bank.GatewaysFor(s.t, s.Cluster, database)
	for _, db := range gateways {
		db.SetMaxIdleConns(workers)
		defer db.Close()
	}
	l := &loop{name: "the flood"}
	attempt := func(db *sql.DB, worker int) error {
		ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
		defer cancel()
		err := request(ctx, db, worker)
		l.record(err)
		return err
	}
	// The end does not interrupt a request, whose outcome would then be unknown.
	active, cancel := context.WithTimeout(s.ctx, length)
	defer cancel()
	var running sync.WaitGroup
	for worker := range workers {
		running.Go(func() {
			for retry.Sleep(active, pause) == nil {
				_ = attempt(gateways[worker%len(gateways)], worker) // l has recorded it
			}
		})
	}
	running.Wait()
	s.logf("%d requests have succeeded; the last error is %v", l.successes.Load(), l.lastErr)
	for _, db := range gateways {
		s.insist(func() error {
			err := attempt(db, workers-1)
			l.check(s)
			if err != nil && !isRefusal(err) {
				return fmt.Errorf("%w after the flood: %w", errStatement, err)
			}
			return err
		})
	}
}

// scanArticles counts the rows of Pages at a cost of about 20 ms of CPU time.
func scanArticles(ctx context.Context, db *sql.DB, comment string) error {
	var count int
	query := "SELECT " + comment + " COUNT(*) FROM article WHERE BENCHMARK(50, SHA2(price, 512)) = 0"
	err := db.QueryRowContext(ctx, query).Scan(&count)
	if err == nil && count != articles {
		return fmt.Errorf("%w: a scan counts %d articles, want %d", errWrong, count, articles)
	}
	return err
}

// counters is a table of counters, and what the clients were told about their increments.
type counters struct {
	table                 string
	acknowledged, inDoubt atomic.Int64
}

const counterRows = 4

// withCounters creates the table, calls use, checks the sum and drops the table. The sum must be
// exact, except for the increments whose outcome is unknown.
func (s *soak) withCounters(use func(*counters)) {
	name := s.uniqueName(scratch)
	c := &counters{table: depot + "." + name}
	s.execute(depot, "CREATE TABLE IF NOT EXISTS "+name+" (id int PRIMARY KEY, n int) SHARD BY (id)")
	for id := range counterRows {
		s.execute(depot, fmt.Sprintf("INSERT IGNORE INTO %s VALUES (%d, 0)", name, id))
	}
	use(c)
	sum, err := strconv.ParseInt(s.rows(s.gateways[0], "SELECT SUM(n) FROM "+c.table)[0], 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	acknowledged, inDoubt := c.acknowledged.Load(), c.inDoubt.Load()
	s.logf("the sum is %d after %d acknowledged increments and %d in doubt", sum, acknowledged, inDoubt)
	if sum < acknowledged || sum > acknowledged+inDoubt {
		s.t.Fatalf("the counters add up to %d, want %d to %d", sum, acknowledged, acknowledged+inDoubt)
	}
	s.execute(depot, "DROP TABLE IF EXISTS "+name)
	s.wantNoTable(c.table)
}

func (c *counters) increment(ctx context.Context, db *sql.DB, comment string, row int) error {
	// Connect first, so that a gateway that is down leaves no increment in doubt.
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	update := fmt.Sprintf("UPDATE %s %s SET n = n + 1 WHERE id = %d", comment, c.table, row%counterRows)
	_, err = conn.ExecContext(ctx, update)
	switch {
	case err == nil:
		c.acknowledged.Add(1)
	case !bank.Refused(err):
		c.inDoubt.Add(1)
	}
	return err
}
