package shadow

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	strictMode = "STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,ERROR_FOR_DIVISION_BY_ZERO"
	zone       = "+05:30"
	longWait   = 2 * time.Minute
)

// forServers runs fn on MariaDB and, in the full tier, on MySQL.
func forServers(t *testing.T, fn func(t *testing.T, s *servers.Server)) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if flavor == servers.MySQL {
				testenv.Require(t, testenv.Full)
			}
			s := servers.Start(t, flavor)
			f := &fixture{t: t, server: s}
			must(t, f.dial("root").ExecAll(t.Context(), "CREATE DATABASE _pelorus",
				"CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
				"CREATE USER app@'127.0.0.1'", "GRANT SELECT, INSERT, UPDATE, DELETE ON *.* TO app@'127.0.0.1'",
				"CREATE TABLE _pelorus.redo (txn_id int PRIMARY KEY, seq int DEFAULT 0, footprint blob)",
				"CREATE TABLE _pelorus.decision (txn_id varbinary(64) PRIMARY KEY)",
				"CREATE TABLE _pelorus.meta (name varbinary(64) PRIMARY KEY, value varbinary(1024))"))
			if flavor == servers.MySQL { // as on a managed server; MariaDB logs the text by default
				must(t, f.dial("root").ExecAll(t.Context(), "SET GLOBAL binlog_rows_query_log_events = ON"))
			}
			must(t, f.dial("root").ExecAll(t.Context(), marker.KeyOf("").StoreSQL()...))
			fn(t, s)
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fixture alters table t of database "online". Database "plain" gets the same statements and a
// plain ALTER TABLE.
type fixture struct {
	t      *testing.T
	server *servers.Server
	conn   *client.Conn
	Change
	// settings is merged into the record of the change.
	settings *migrationv1.SchemaChange
	// stop ends the stream, which sends its errors to failed.
	stop   func()
	failed chan error
	// throttle is the stream's Config.Throttle.
	throttle func(context.Context) error
}

func (f *fixture) connect(ctx context.Context, user string) (*client.Conn, error) {
	conn, err := client.Dial(ctx, client.Config{Addr: f.server.Addr, User: user, InitSQL: move.SessionSQL()})
	if err == nil && user == "root" {
		ddlnote.Sign(conn)
	}
	return conn, err
}

func (f *fixture) dial(user string) *client.Conn {
	f.t.Helper()
	conn, err := f.connect(f.t.Context(), user)
	must(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func newFixture(t *testing.T, s *servers.Server, setup string) *fixture {
	t.Helper()
	f := &fixture{t: t, server: s, stop: func() {}, throttle: func(context.Context) error { return nil }}
	f.settings = new(migrationv1.SchemaChange)
	f.conn = f.dial("root")
	must(t, f.conn.ExecAll(t.Context(), "DROP DATABASE IF EXISTS online", "DROP DATABASE IF EXISTS plain",
		"CREATE DATABASE online", "CREATE DATABASE plain", "DELETE FROM "+move.StreamTable))
	f.both(setup)
	t.Cleanup(func() { f.stop() })
	return f
}

// in runs statements that are separated by "; ".
func (f *fixture) in(database, script string) {
	f.t.Helper()
	for sql := range strings.SplitSeq("USE "+database+"; "+script, "; ") {
		if sql == "" {
			continue
		}
		if _, err := f.conn.Exec(f.t.Context(), sql); err != nil {
			f.t.Fatalf("%s: %.200s: %v", database, sql, err)
		}
	}
}

func (f *fixture) both(script string) {
	f.t.Helper()
	f.in("plain", script)
	f.in("online", script)
}

// create creates the shadow table, and returns the result of CheckCopy.
func (f *fixture) create(clauses string) error {
	ctx, conn := f.t.Context(), f.dial("root")
	f.SchemaChange = &migrationv1.SchemaChange{
		Workflow: new("online.t"), Id: new("0123abcd"), Database: new("online"), Table: new("t"),
		Sql: new("ALTER TABLE t " + clauses), SqlMode: new(strictMode), TimeZone: new(zone),
	}
	proto.Merge(f.SchemaChange, f.settings)
	l, _, err := CreateShadow(ctx, conn, f.Change, nil)
	if err != nil {
		return err
	}
	l.Record(f.SchemaChange)
	return CheckCopy(ctx, conn, f.admin(), f.Change, l, !f.GetPlain())
}

// begin creates the shadow table and starts the stream.
func (f *fixture) begin(clauses string) error {
	if err := f.create(clauses); err != nil {
		return err
	}
	f.start()
	return nil
}

func (f *fixture) start() {
	must(f.t, Start(f.t.Context(), f.dial("root"), f.Change, false))
	f.Generation = new(uint32(1))
	f.run()
}

// run starts the stream, and restarts it after errors that are not permanent.
func (f *fixture) run() {
	f.stop()
	ctx, cancel := context.WithCancel(f.t.Context())
	dial := func(ctx context.Context) (*client.Conn, error) { return f.connect(ctx, "root") }
	cfg := Config{
		Change: Change{proto.CloneOf(f.SchemaChange)}, Dial: dial, DialBinlog: dial, Sessions: 2, ServerID: 99,
		Shard: "own", ScoutServerID: 98,
		CheckAllowed: func(context.Context) error { return nil }, Throttle: f.throttle, OnProgress: func(Progress) {},
	}
	failed := make(chan error, 1)
	var wg sync.WaitGroup
	f.failed, f.stop = failed, func() { cancel(); wg.Wait() }
	wg.Go(func() {
		for attempt := 1; ctx.Err() == nil; attempt++ {
			if err := Run(ctx, cfg); IsPermanent(err) || attempt == 20 {
				failed <- err
				return
			}
		}
	})
}

func (f *fixture) admin() blockers.Query {
	conn := f.dial("root")
	return func(ctx context.Context, sql string) ([][]string, error) { return texts(ctx, conn, sql) }
}

func (f *fixture) cutover() *Cutover {
	c := &Cutover{Change: f.Change, Conn: f.dial("root"), Admin: f.admin(), Exempt: []string{"root"}}
	c.DialAdmin = func(ctx context.Context) (*client.Conn, error) { return f.connect(ctx, "root") }
	must(f.t, c.Lock(f.t.Context(), longWait))
	return c
}

// settle waits until the stream is ready and has applied all changes, or has failed.
func (f *fixture) settle() error {
	ctx, cancel := context.WithTimeout(f.t.Context(), longWait)
	defer cancel()
	c := f.cutover()
	defer c.Conn.Close()
	return retry.Poll(ctx, 5*time.Millisecond, func() (bool, error) {
		select {
		case err := <-f.failed:
			return false, err
		default:
		}
		p, err := ReadProgress(ctx, c.Conn, f.Change)
		return err == nil && p.Phase == Ready && p.Request == f.GetRequest() && c.Drain(ctx, time.Second) == nil, err
	})
}

// swap cuts over or reverts, and starts the next generation's stream.
func (f *fixture) swap() {
	f.t.Helper()
	ctx := f.t.Context()
	must(f.t, f.settle())
	c := f.cutover()
	defer c.Conn.Close()
	must(f.t, c.Prepare(ctx))
	must(f.t, c.Block(ctx))
	must(f.t, c.Drain(ctx, longWait))
	must(f.t, c.Swap(ctx, false))
	must(f.t, c.Unblock(ctx))
	f.stop()
	f.Generation = new(f.GetGeneration() + 1)
	f.run()
}

// verify asks the stream to compare all rows again.
func (f *fixture) verify() {
	f.stop()
	f.Request = new(f.GetRequest() + 1)
	f.VerifyRequest = f.Request
	f.run()
}

func (f *fixture) alterPlain(clauses string) error {
	c := Change{&migrationv1.SchemaChange{SqlMode: new(strictMode), TimeZone: new(zone)}}
	proto.Merge(c.SchemaChange, f.settings)
	conn := f.dial("root")
	defer conn.Close()
	must(f.t, conn.ExecAll(f.t.Context(), "USE plain"))
	return c.atFillTime(f.t.Context(), conn, func() error {
		return runStatement(f.t.Context(), conn, c, "ALTER TABLE t ", clauses)
	})
}

func texts(ctx context.Context, conn *client.Conn, sql string) (out [][]string, _ error) {
	_, rows, err := conn.QueryAll(ctx, sql)
	for _, r := range rows {
		var row []string
		for _, v := range r {
			row = append(row, v.String())
			if v.IsNull() {
				row[len(row)-1] = `\N`
			}
		}
		out = append(out, row)
	}
	return out, err
}

func (f *fixture) query(sql string) string {
	f.t.Helper()
	rows, err := texts(f.t.Context(), f.conn, sql)
	must(f.t, err)
	return fmt.Sprintf("%q", rows)
}

// renamedCheck matches the underscore or the mark that a named CHECK constraint gains on MySQL.
var renamedCheck = regexp.MustCompile("CONSTRAINT `_?(\\w+)#?`")

// compare requires the same definition and rows in both databases.
func (f *fixture) compare() {
	f.t.Helper()
	f.compareQueries("SHOW CREATE TABLE %s.t", "SELECT * FROM %s.t ORDER BY 1, 2")
}

// compareQueries requires equal results of queries that have %s for the database.
func (f *fixture) compareQueries(queries ...string) {
	f.t.Helper()
	for _, sql := range queries {
		got, want := f.query(fmt.Sprintf(sql, "online")), f.query(fmt.Sprintf(sql, "plain"))
		if got = renamedCheck.ReplaceAllString(got, "CONSTRAINT `$1`"); got != want {
			f.t.Errorf("%s differs from a plain ALTER TABLE:\n got %.1500s\nwant %.1500s", sql, got, want)
		}
	}
}
