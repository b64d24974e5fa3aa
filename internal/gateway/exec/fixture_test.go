package exec_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// serverSession is a session on one real server, with one database per shard. Database shop has an
// unsharded copy of all rows and serves as the oracle.
type serverSession struct {
	cluster *vschema.Cluster
	mode    parse.Mode
	mariadb bool
	catalog *catalog.Catalog
	scratch *client.Conn // for temporary tables
	limits  exec.Limits
	seqs    *exec.Sequences
	plans   map[parse.Digest]*plan.Plan // cached by fingerprint, as in the gateway
	conns   map[exec.ShardRef]*client.Conn
	dial    func(database string) (*client.Conn, error)

	mu       sync.Mutex
	inTxn    bool
	begun    map[exec.ShardRef]bool
	insertID uint64
	queries  int
	steps    int
	last     []string // the latest queries, at most ten
}

// databases maps each shard to the database that simulates it.
var databases = map[exec.ShardRef]string{
	{Database: "shop", Shard: "-80"}: "s1", {Database: "shop", Shard: "80-"}: "s2",
	{Database: "main", Shard: "0"}: "main",
}

func newServerSession(t *testing.T, srv *servers.Server) *serverSession {
	t.Helper()
	f := &serverSession{
		mariadb: srv.Flavor == servers.MariaDB, limits: exec.Limits{MaxRows: 100_000, MaxBytes: 64 << 20},
		seqs: exec.NewSequences(), plans: map[parse.Digest]*plan.Plan{}, conns: map[exec.ShardRef]*client.Conn{},
	}
	f.mode = parse.Mode{MariaDB: f.mariadb, Version: 90700}
	if f.mariadb {
		f.mode.Version = 101100
	}
	f.dial = func(database string) (*client.Conn, error) {
		return client.Dial(t.Context(), client.Config{
			Addr: srv.Addr, User: "root", Database: database, InitSQL: []string{"SET NAMES utf8mb4"},
		})
	}
	inputs := map[string]vschema.Input{}
	for name, shards := range map[string][]string{"shop": {"-80", "80-"}, "main": {"0"}} {
		b, err := os.ReadFile(filepath.Join("..", "..", "sql", "planner", "testdata", name+".json"))
		if err != nil {
			t.Fatal(err)
		}
		inputs[name] = vschema.Input{JSON: string(b), Shards: shards}
	}
	c, errs := vschema.NewCluster(inputs, "", 1)
	for _, err := range errs {
		t.Fatal(err)
	}
	f.cluster = c
	admin := f.open(t, "")
	for _, db := range []string{"shop", "s1", "s2", "main"} {
		mustExec(t, admin, "CREATE DATABASE "+db+" CHARACTER SET utf8mb4")
	}
	f.scratch = f.open(t, "s1")
	for ref, db := range databases {
		f.conns[ref] = f.open(t, db)
	}
	return f
}

func (f *serverSession) open(t *testing.T, database string) *client.Conn {
	t.Helper()
	c, err := f.dial(database)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("close a connection: %v", err)
		}
	})
	return c
}

func mustExec(t *testing.T, c *client.Conn, sql string) {
	t.Helper()
	if _, err := c.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

func (f *serverSession) Shards(database string) ([]vschema.ShardInfo, error) {
	return f.cluster.Database(database).Shards, nil
}

// resolve chooses the last shard for a query that any shard can answer.
func (f *serverSession) resolve(sh exec.ShardRef) exec.ShardRef {
	if sh == exec.AnyShard(sh.Database) {
		shards := f.cluster.Database(sh.Database).Shards
		sh.Shard = shards[len(shards)-1].Name
	}
	return sh
}

func (f *serverSession) Query(ctx context.Context, sh exec.ShardRef, q exec.Query) (exec.Rows, error) {
	sh = f.resolve(sh)
	c := f.conns[sh]
	if c == nil {
		return nil, fmt.Errorf("no shard %v", sh)
	}
	f.mu.Lock()
	f.queries++
	f.last = append(f.last[max(0, len(f.last)-9):], string(q.SQL))
	begin := f.inTxn && !f.begun[sh]
	if begin {
		f.begun[sh] = true
	}
	f.mu.Unlock()
	if begin {
		if _, err := c.Exec(ctx, "BEGIN"); err != nil {
			return nil, err
		}
	}
	rows, err := c.QueryBytes(ctx, q.SQL)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", q.SQL, err)
	}
	return rows, nil
}

func (f *serverSession) InTransaction() bool { return true }

func (f *serverSession) EnterTxn(ctx context.Context) (func(error) error, error) {
	if f.inTxn {
		return func(err error) error { return err }, nil
	}
	f.inTxn, f.begun = true, map[exec.ShardRef]bool{}
	return func(err error) error {
		end := "COMMIT"
		if err != nil {
			end = "ROLLBACK"
		}
		for sh := range f.begun {
			if _, e := f.conns[sh].Exec(ctx, end); e != nil && err == nil {
				err = e
			}
		}
		f.inTxn = false
		return err
	}, nil
}

func (f *serverSession) Sequence(ctx context.Context, seq *vschema.Table, n int64) (int64, error) {
	return f.seqs.Next(ctx, f, 0, seq, n)
}

// Autonomous uses a separate connection, which is closed with the rows.
func (f *serverSession) Autonomous(ctx context.Context, sh exec.ShardRef, q exec.Query) (exec.Rows, error) {
	c, err := f.dial(databases[sh])
	if err != nil {
		return nil, err
	}
	rows, err := c.QueryBytes(ctx, q.SQL)
	if err != nil {
		return nil, fmt.Errorf("%w (closing: %v)", err, c.Close())
	}
	return &connClosingRows{Rows: rows, conn: c}, nil
}

type connClosingRows struct {
	*client.Rows
	conn *client.Conn
}

func (r *connClosingRows) Close() error {
	if r.conn == nil {
		return nil
	}
	err := r.Rows.Close()
	cerr := r.conn.Close()
	if err == nil {
		err = cerr
	}
	r.conn = nil
	return err
}

func (f *serverSession) Memoize(string, any)         {}
func (f *serverSession) Memoized(string) (any, bool) { return nil, false }

func (f *serverSession) IndexAccess(*globalindex.Index, bool) exec.IndexAccess {
	return exec.IndexAccess{}
}

func (f *serverSession) MarkWarnings() func() { return func() {} }

func (f *serverSession) SetInsertID(id uint64) { f.insertID = id }
func (f *serverSession) Note(uint16, string)   {}
func (f *serverSession) Mode() parse.Mode      { return f.mode }
func (f *serverSession) AdmitScatter() error   { return nil }

func (f *serverSession) HoldsReadLease(exec.ShardRef) bool { return false }

func (f *serverSession) Locations() *locations.Cache { return nil }

func (f *serverSession) BeginGuess(exec.ShardRef) exec.UndoGuess { return nil }

func (f *serverSession) HotKeys() *hotkeys.Tracker { return nil }
func (f *serverSession) Limits() exec.Limits       { return f.limits }
func (f *serverSession) MariaDB() bool             { return f.mariadb }

// result collects a statement's output.
type result struct {
	cols []wire.Column
	rows []string
	ok   wire.OK
}

func (a *result) Columns(cols []wire.Column) error {
	a.cols = append([]wire.Column(nil), cols...)
	return nil
}

// Row stores a row as text, normalized so that values that are equal under a case-insensitive
// collation match.
func (a *result) Row(values [][]byte) error {
	var s strings.Builder
	for i, v := range values {
		if i > 0 {
			s.WriteByte('|')
		}
		if v == nil {
			s.WriteString("NULL")
			continue
		}
		s.WriteString(strings.ToLower(strings.TrimRight(string(v), " ")))
	}
	a.rows = append(a.rows, s.String())
	return nil
}

func (a *result) RawRow(raw []byte) error {
	values, err := wire.ParseTextRow(raw, make([][]byte, len(a.cols)))
	if err != nil {
		return err
	}
	return a.Row(values)
}

// run plans and runs a statement in the database shop.
func (f *serverSession) run(ctx context.Context, sql string) (*result, *plan.Plan, error) {
	src := []byte(sql)
	fingerprint, slots, cacheable := parse.Fingerprint(src, f.mode, nil)
	p := f.plans[fingerprint]
	if p == nil || !cacheable || !p.MatchesGuards(src, slots) {
		stmt, err := parse.Parse(src, f.mode)
		if err != nil {
			return nil, nil, err
		}
		p, err = planner.Build(src, slots, stmt, plan.Env{
			VSchema: f.cluster, Catalog: f.catalog, Database: "shop", Mode: f.mode,
		})
		if err != nil {
			return nil, nil, err
		}
		if cacheable && !p.NoCache {
			f.plans[fingerprint] = p
		}
	}
	a := &result{}
	var err error
	a.ok, err = dml.Run(ctx, p, exec.Input{Src: src, Slots: slots}, f, a)
	return a, p, err
}

// oracle runs a statement on one connection.
func oracle(ctx context.Context, c *client.Conn, sql string) (*result, error) {
	rows, err := c.Query(ctx, sql)
	if err != nil {
		return nil, err
	}
	a := &result{cols: append([]wire.Column(nil), rows.Columns()...)}
	for rows.Next() {
		if err := a.Row(rows.Values()); err != nil {
			return nil, err
		}
	}
	a.ok = rows.OK()
	return a, rows.Close()
}
