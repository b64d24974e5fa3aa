// Package onlineddl tests online schema changes on real clusters. Writers count their acknowledged
// updates, and readers check that no result mixes two definitions.
package onlineddl

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	rows     = 4000
	longWait = 5 * time.Minute
	// Under the hash vindex, key 1 is on shard -80 and key 4 on shard 80-.
	lowKey, highKey = 1, 4
)

var shards = []string{"-80", "80-"}

type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
}

func forFlavors(t *testing.T, fn func(t *testing.T, flavor string)) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { fn(t, flavor) })
	}
}

func start(t *testing.T, flavor string, args ...string) *fixture {
	c := cluster.Start(t, cluster.Options{
		Flavor: flavor, Args: append([]string{"--keyspace=shop", "--shards=-80,80-"}, args...),
	})
	f := &fixture{Cluster: c, t: t, db: c.DB("shop")}
	f.exec("ALTER VSCHEMA CREATE VINDEX hash USING hash")
	return f
}

// run runs a subtest with a new table t, and then checks that no helper objects are left.
func (f *fixture) run(name string, fn func(f *fixture)) {
	f.t.Run(name, func(t *testing.T) {
		f := &fixture{Cluster: f.For(t), t: t, db: f.db}
		f.exec("DROP TABLE IF EXISTS t", "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL, note varchar(20))")
		_, _ = f.db.Exec("ALTER VSCHEMA ON t ADD VINDEX hash(id)") // it exists after the first subtest
		values := make([]string, rows)
		for i := range values {
			values[i] = fmt.Sprintf("(%d, 0, 'row %[1]d')", i+1)
		}
		f.exec("INSERT INTO t VALUES " + strings.Join(values, ", "))
		defer f.checkNoOrphans()
		fn(f)
	})
}

func (f *fixture) exec(statements ...string) {
	f.t.Helper()
	for _, s := range statements {
		if _, err := f.db.Exec(s); err != nil {
			f.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// session returns a connection that has run some statements.
func (f *fixture) session(statements ...string) *sql.Conn {
	f.t.Helper()
	db := f.DB("shop")
	conn, err := db.Conn(f.t.Context())
	for i := 0; err == nil && i < len(statements); i++ {
		_, err = conn.ExecContext(f.t.Context(), statements[i])
	}
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = conn.Close(); _ = db.Close() })
	return conn
}

// as returns connections of a user that submit schema changes online.
func (f *fixture) as(user, password string) *sql.DB {
	db, err := sql.Open("mysql", fmt.Sprintf("%s:%s@tcp(%s)/shop?tls=skip-verify&ddl_strategy='online'", user, password,
		f.Gateway))
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = db.Close() })
	return db
}

func (f *fixture) text(query string) string {
	f.t.Helper()
	return f.Pelorus("sql", "--database=shop", "-e", query)
}

// onShard runs a query for one value on a shard.
func (f *fixture) onShard(shard, query string) (out string, _ error) {
	db := f.DB("shop:" + shard)
	defer db.Close()
	err := db.QueryRow(query).Scan(&out)
	return out, err
}

// wantType requires a column of t to have a type on all shards. An empty type means no column.
func (f *fixture) wantType(column, want string) {
	f.t.Helper()
	for _, shard := range shards {
		got, err := f.onShard(shard, "SELECT COALESCE(MAX(data_type), '') FROM information_schema.columns WHERE "+
			"table_schema = 'shop' AND table_name = 't' AND column_name = '"+column+"'")
		if err != nil || got != want {
			f.t.Errorf("column %s on %s has type %q (%v), want %q", column, shard, got, err, want)
		}
	}
}

type migration struct{ ID, State, Method, Detail string }

// migrate runs a command that prints a migration. The error includes the command's messages.
func (f *fixture) migrate(args ...string) (migration, error) {
	var res struct{ Migration migration }
	out, err := f.Try(append(args, "--json")...)
	at := strings.Index(out, "{")
	if err == nil {
		err = json.NewDecoder(strings.NewReader(out[max(at, 0):])).Decode(&res)
	}
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, out)
	}
	return res.Migration, err
}

// want runs a command and requires the migration's state afterward, unless state is "".
func (f *fixture) want(state string, args ...string) migration {
	f.t.Helper()
	m, err := f.migrate(args...)
	if err != nil || state != "" && m.State != state {
		f.t.Fatalf("%v: %+v, %v; want state %s", args, m, err, state)
	}
	return m
}

func (f *fixture) wantError(text string, args ...string) {
	f.t.Helper()
	if _, err := f.migrate(args...); err == nil || !strings.Contains(err.Error(), text) {
		f.t.Errorf("%v: got %v, want an error with %q", args, err, text)
	}
}

func apply(strategy, sql string, flags ...string) []string {
	return append([]string{"schema", "apply", "shop", "--strategy=" + strategy, "--sql", sql}, flags...)
}

func (f *fixture) await(id, what string, cond func(migration) bool) {
	f.t.Helper()
	f.WaitFor(what, func() error {
		m, err := f.migrate("workflow", "show", id)
		if err == nil && !cond(m) {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
}

func (f *fixture) awaitState(id, state string) {
	f.t.Helper()
	f.await(id, "state "+state, func(m migration) bool { return m.State == state })
}

// checkNoOrphans ends the open migrations, and requires that nothing of them remains.
func (f *fixture) checkNoOrphans() {
	var list struct{ Migrations []migration }
	if err := json.Unmarshal([]byte(f.Pelorus("workflow", "list", "--kind", "migration", "--all", "--json")),
		&list); err != nil {
		f.t.Fatal(err)
	}
	for _, m := range list.Migrations {
		verb := "cancel"
		if m.State == "switched" {
			verb = "complete"
		}
		_, _ = f.Try("workflow", verb, m.ID, "--wait") // it may have ended
	}
	for _, shard := range shards {
		n, err := f.onShard(shard, "SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = "+
			"'shop' AND table_name LIKE '%plr%') + (SELECT COUNT(*) FROM information_schema.triggers WHERE "+
			"trigger_schema = 'shop' AND trigger_name LIKE '%plr%')")
		if err != nil || n != "0" {
			f.t.Errorf("shard %s has %s helper objects (%v)", shard, n, err)
		}
	}
	if out, err := f.Try("workflow", "doctor"); err != nil {
		f.t.Errorf("orphans: %v\n%s", err, out)
	}
}

// load runs single updates, cross-shard transfers and reads of all shards.
type load struct {
	f *fixture
	// acknowledged counts the committed increments, and unknown those with a lost response.
	acknowledged, unknown atomic.Int64
	stop                  func()
	mu                    sync.Mutex
	random                *rand.Rand
	errs                  []error
	longest               time.Duration
}

func (f *fixture) load() *load {
	ctx, cancel := context.WithCancel(f.t.Context())
	var wg sync.WaitGroup
	l := &load{f: f, random: testenv.Rand(f.t, "keys"), stop: func() { cancel(); wg.Wait() }}
	f.t.Cleanup(l.stop)
	for _, step := range []func() error{l.increment, l.increment, l.transfer, l.transfer, l.read} {
		wg.Go(func() {
			for retry.Sleep(ctx, 10*time.Millisecond) == nil {
				start := time.Now()
				err := step()
				l.mu.Lock()
				l.longest = max(l.longest, time.Since(start))
				if err != nil {
					l.errs = append(l.errs, err)
				}
				l.mu.Unlock()
			}
		})
	}
	l.progress()
	return l
}

func (l *load) progress() {
	before := l.acknowledged.Load()
	l.f.WaitFor("writes", func() error {
		if l.acknowledged.Load() < before+10 {
			return errors.New("too few")
		}
		return nil
	})
}

func (l *load) randomKey() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return 1 + l.random.IntN(rows)
}

func (l *load) increment() error {
	_, err := l.f.db.Exec("UPDATE t SET n = n + 1 WHERE id = ?", l.randomKey())
	if err == nil {
		l.acknowledged.Add(1)
	} else {
		l.unknown.Add(1)
	}
	return err
}

// transfer keeps the sum. It may fail with an error that tells the application to retry.
func (l *load) transfer() error {
	tx, err := l.f.db.Begin()
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	for _, sign := range []string{"+", "-"} {
		_, err := tx.Exec(fmt.Sprintf("UPDATE t SET n = n %s 1000000 WHERE id = %d", sign, l.randomKey()))
		if errno(err) == 1213 {
			return nil
		} else if err != nil {
			return fmt.Errorf("in a transaction: %w", err)
		}
	}
	if err := tx.Commit(); err != nil && errno(err) != 1213 {
		return err
	}
	return nil
}

// read fails if the shards return different columns.
func (l *load) read() error {
	result, err := l.f.db.Query("SELECT * FROM t WHERE id BETWEEN 1 AND 8")
	if err != nil {
		return err
	}
	defer result.Close()
	n := 0
	for result.Next() {
		n++
	}
	if result.Err() == nil && n != 8 {
		return fmt.Errorf("read %d of 8 rows", n)
	}
	return result.Err()
}

// check stops the load and requires all acknowledged updates. Clients may have seen errors only if
// faults is true.
func (l *load) check(faults bool) {
	l.f.t.Helper()
	l.progress()
	l.stop()
	l.f.t.Logf("%d updates, %d errors, longest statement or transaction %v", l.acknowledged.Load(), len(l.errs),
		l.longest.Round(time.Millisecond))
	if len(l.errs) > 0 && !faults {
		l.f.t.Errorf("clients saw errors: %v", l.errs[:min(5, len(l.errs))])
	}
	l.f.WaitFor("all acknowledged updates", func() error { // a transfer may still be replayed
		var count, sum int64
		err := l.f.db.QueryRow("SELECT COUNT(*), SUM(n) FROM t").Scan(&count, &sum)
		if least := l.acknowledged.Load(); err == nil &&
			(count != rows || sum < least || sum > least+l.unknown.Load()) {
			err = fmt.Errorf("%d rows with sum %d, want %d rows and %d", count, sum, rows, least)
		}
		return err
	})
}

func errno(err error) uint16 {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return e.Number
	}
	return 0
}
