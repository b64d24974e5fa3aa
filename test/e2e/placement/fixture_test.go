// Package placement tests ALTER TABLE ... SHARD BY on real clusters. Writers count their
// acknowledged changes, and readers check that no result lacks or repeats a row.
package placement

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const config = `
gateways: 2
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 1}`

// rows is the number of rows with which create fills a table.
const rows = 600

var shards = []string{"-80", "80-"}

type fixture struct {
	*cluster.Cluster
	t *testing.T
	// database is the one that the scenario uses, and db a pool for it on the first gateway.
	database string
	db       *sql.DB
	control  *control
}

// run runs a scenario, and then checks that its migrations have left nothing.
func (f *fixture) run(name string, scenario func(*fixture)) {
	f.t.Run(name, func(t *testing.T) {
		f := &fixture{Cluster: f.For(t), t: t, control: f.control}
		f.use("shop")
		defer f.checkNoOrphans()
		scenario(f)
	})
}

func (f *fixture) use(database string) {
	f.database = database
	f.db = f.open(0, database)
}

// open returns a pool for a target, such as shop@replica, on one of the gateways.
func (f *fixture) open(gateway int, target string) *sql.DB { return f.openAs("root", gateway, target) }

func (f *fixture) openAs(user string, gateway int, target string) *sql.DB {
	var ports []int
	for _, p := range f.Processes() {
		if p.Role == devcluster.RoleGateway {
			ports = append(ports, p.Port)
		}
	}
	cfg := mysql.NewConfig()
	cfg.Net = "tcp"
	cfg.Addr = fmt.Sprint("127.0.0.1:", ports[gateway])
	cfg.User = user
	cfg.DBName = target
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		f.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	f.t.Cleanup(func() { _ = db.Close() })
	return db
}

func (f *fixture) exec(statements ...string) {
	f.t.Helper()
	for _, s := range statements {
		if _, err := f.db.Exec(s); err != nil {
			f.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// wantError requires a statement to fail with all of the texts.
func (f *fixture) wantError(statement string, texts ...string) {
	f.t.Helper()
	_, err := f.db.Exec(statement)
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			f.t.Errorf("%s: got %v, want an error with %q", statement, err, text)
		}
	}
}

func (f *fixture) number(db *sql.DB, query string) (n int64) {
	f.t.Helper()
	if err := db.QueryRow(query).Scan(&n); err != nil {
		f.t.Fatalf("%s: %v", query, err)
	}
	return n
}

func (f *fixture) wantNumber(query string, want int64) {
	f.t.Helper()
	if got := f.number(f.db, query); got != want {
		f.t.Errorf("%s: got %d, want %d", query, got, want)
	}
}

// onShards returns the result of a query on each shard.
func (f *fixture) onShards(query string) (results [2]int64) {
	f.t.Helper()
	for i, shard := range shards {
		db := f.open(0, f.database+":"+shard)
		results[i] = f.number(db, query)
		_ = db.Close() // a scenario calls this often
	}
	return results
}

// create creates a table with rows, and waits until the replicas have them.
func (f *fixture) create(table string) {
	f.t.Helper()
	f.exec("CREATE TABLE " + table + " (id bigint AUTO_INCREMENT PRIMARY KEY, owner bigint NOT NULL, " +
		"n int NOT NULL DEFAULT 0, code varchar(20) CHARACTER SET latin1, UNIQUE KEY (code))")
	values := make([]string, rows)
	for i := range values {
		values[i] = fmt.Sprintf("(%d, %d, 'é%[1]d')", i+1, i%50+1)
	}
	f.exec("INSERT INTO " + table + " (id, owner, code) VALUES " + strings.Join(values, ", "))
	replicas := f.open(0, f.database+"@replica")
	f.WaitFor("the replicas", func() error { return readFirstRows(replicas, table) })
}

// wantPlacement requires the initial rows of a table to be "sharded", "unsharded" or "reference".
func (f *fixture) wantPlacement(table, want string) {
	f.t.Helper()
	n := f.onShards(fmt.Sprintf("SELECT COUNT(*) FROM %s WHERE id <= %d", table, rows))
	got := "wrong"
	switch {
	case n[0] == rows && n[1] == rows:
		got = "reference"
	case n[0]+n[1] != rows:
	case n[0] == 0 || n[1] == 0:
		got = "unsharded"
	default:
		got = "sharded"
	}
	if got != want {
		f.t.Errorf("the shards have %v rows of %s, want it %s", n, table, want)
	}
}

type migration struct{ ID, Table, State, Method, Detail string }

// migrate runs a command that prints a migration, and requires its state unless that is "".
func (f *fixture) migrate(state string, args ...string) migration {
	f.t.Helper()
	out := f.Pelorus(append(args, "--json")...)
	var res struct{ Migration migration }
	err := json.NewDecoder(strings.NewReader(out[max(strings.Index(out, "{"), 0):])).Decode(&res)
	if err != nil || state != "" && res.Migration.State != state {
		f.t.Fatalf("%v: %v, want state %s:\n%s", args, err, state, out)
	}
	return res.Migration
}

func (f *fixture) apply(statement string, flags ...string) []string {
	return append([]string{"schema", "apply", f.database, "--strategy=online", "--sql", statement}, flags...)
}

// migrations returns all migrations, the newest first.
func (f *fixture) migrations() []migration {
	f.t.Helper()
	var list struct{ Migrations []migration }
	if err := json.Unmarshal([]byte(f.Pelorus("workflow", "list", "--kind", "migration", "--all", "--json")),
		&list); err != nil {
		f.t.Fatal(err)
	}
	return list.Migrations
}

func (f *fixture) newest(table string) migration {
	f.t.Helper()
	for _, m := range f.migrations() {
		if m.Table == table {
			return m
		}
	}
	f.t.Fatalf("table %s has no migration", table)
	return migration{}
}

func (f *fixture) awaitState(table, state string) {
	f.t.Helper()
	f.WaitFor("state "+state, func() error {
		if m := f.newest(table); m.State != state {
			return fmt.Errorf("%+v", m)
		}
		return nil
	})
}

// checkNoOrphans requires that no migration has left a table, a stream or a mark. A revert window
// needs none.
func (f *fixture) checkNoOrphans() {
	n := f.onShards("SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND " +
		"table_name LIKE '%plr%') + (SELECT COUNT(*) FROM information_schema.triggers WHERE " +
		"trigger_schema = DATABASE() AND trigger_name LIKE '%plr%')")
	if n != [2]int64{} {
		f.t.Errorf("the shards have %v helper objects", n)
	}
	if out, err := f.Try("workflow", "doctor"); err != nil {
		f.t.Errorf("orphans: %v\n%s", err, out)
	}
	store, err := etcd.Open(f.EtcdConfig())
	if err != nil {
		f.t.Fatal(err)
	}
	defer store.Close()
	f.WaitFor("a vschema without marks", func() error {
		d, err := topo.New(store).Database(context.Background(), f.database)
		if err != nil {
			return err
		}
		if len(d.Barriers) > 0 {
			return d.Barriers[0].Err(d.Name)
		}
		out := f.Pelorus("vschema", "show", f.database)
		if strings.Contains(out, `"moving"`) {
			return errors.New(out)
		}
		return nil
	})
}

// load updates, inserts and reads the rows of a table, outside transactions.
type load struct {
	f     *fixture
	table string
	// failed counts the writes whose outcome is unknown.
	updates, inserts, failed atomic.Int64
	// ids has the values of AUTO_INCREMENT that inserts have returned.
	ids  sync.Map
	stop func()
	mu   sync.Mutex
	errs []error
}

func (f *fixture) load(table string, gateways ...int) *load {
	ctx, cancel := context.WithCancel(f.t.Context())
	var wg sync.WaitGroup
	l := &load{f: f, table: table, stop: func() { cancel(); wg.Wait() }}
	defer f.t.Cleanup(l.stop) // it must run before the pools are closed
	for _, gateway := range gateways {
		primaries, replicas := f.open(gateway, f.database), f.open(gateway, f.database+"@replica")
		for _, step := range []func(int) error{
			func(i int) error { return l.update(primaries, i) },
			func(i int) error { return l.insert(primaries, i) },
			func(int) error { return readFirstRows(primaries, table) },
			func(int) error { return readFirstRows(replicas, table) },
		} {
			wg.Go(func() {
				for i := 0; retry.Sleep(ctx, 20*time.Millisecond) == nil; i++ {
					if err := step(i); err != nil {
						l.mu.Lock()
						l.errs = append(l.errs, err)
						l.mu.Unlock()
					}
				}
			})
		}
	}
	l.progress()
	return l
}

func (l *load) update(db *sql.DB, i int) error {
	result, err := db.Exec("UPDATE "+l.table+" SET n = n + 1 WHERE id = ?", 1+i*7%rows)
	if err != nil {
		l.failed.Add(1)
		return err
	}
	l.updates.Add(1)
	if n, _ := result.RowsAffected(); n != 1 {
		return fmt.Errorf("%w: an update has changed %d rows", errWrong, n)
	}
	return nil
}

func (l *load) insert(db *sql.DB, i int) error {
	result, err := db.Exec(fmt.Sprintf("INSERT INTO %s (owner) VALUES (%d)", l.table, i%50+1))
	if err != nil {
		l.failed.Add(1)
		return err
	}
	l.inserts.Add(1)
	id, _ := result.LastInsertId()
	if _, seen := l.ids.LoadOrStore(id, true); seen || id <= rows {
		return fmt.Errorf("%w: ID %d was generated twice", errWrong, id)
	}
	return nil
}

// errWrong marks a result that no fault excuses.
var errWrong = errors.New("wrong result")

// readFirstRows reads the initial rows of a table on all shards, and one by each possible key.
func readFirstRows(db *sql.DB, table string) error {
	for condition, want := range map[string]int{
		fmt.Sprint("id <= ", rows): rows, "id = 4": 1, "owner = 4 AND id = 4": 1, "code = 'é4'": 1,
	} {
		var n int
		if err := db.QueryRow("SELECT COUNT(*) FROM " + table + " WHERE " + condition).Scan(&n); err != nil {
			return err
		}
		if n != want {
			return fmt.Errorf("%w: %d rows have %s", errWrong, n, condition)
		}
	}
	return nil
}

func (l *load) progress() {
	before := l.updates.Load()
	l.f.WaitFor("writes", func() error {
		if l.updates.Load() < before+5 {
			return errors.New("too few")
		}
		return nil
	})
}

// check stops the load and requires all acknowledged writes. Clients may have seen errors only if
// faults is true.
func (l *load) check(faults bool) {
	l.f.t.Helper()
	l.progress()
	l.stop()
	for _, err := range l.errs {
		if !faults || errors.Is(err, errWrong) {
			l.f.t.Errorf("clients saw %d errors, among them: %v", len(l.errs), err)
			break
		}
	}
	for query, least := range map[string]int64{"COUNT(*)": rows + l.inserts.Load(), "SUM(n)": l.updates.Load()} {
		if got := l.f.number(l.f.db, "SELECT "+query+" FROM "+l.table); got < least || got > least+l.failed.Load() {
			l.f.t.Errorf("%s of %s is %d, want %d", query, l.table, got, least)
		}
	}
}

// control is a control node that obeys a failpoint trigger. It replaces the cluster's own.
type control struct {
	root                *fixture
	binary, triggerFile string
	exited              chan struct{}
}

func (f *fixture) replaceControl() {
	f.control = &control{
		root: f, binary: cluster.FailpointBinary(f.t), triggerFile: filepath.Join(f.t.TempDir(), "trigger"),
	}
	f.Kill("control-1")
	f.Control = fmt.Sprint("127.0.0.1:", servers.FreePort(f.t))
	f.Env = []string{"PELORUS_CA=" + f.Access().Certs.CA(), "PELORUS_TOKEN=" + f.Access().AdminToken}
	f.startControl()
}

func (f *fixture) startControl() {
	c, local, etcd := f.control, f.Access(), ""
	for _, p := range f.Processes() {
		if p.Role == "topo" {
			etcd = fmt.Sprint("http://127.0.0.1:", p.Port)
		}
	}
	cmd := exec.CommandContext(c.root.t.Context(), c.binary, "run", "control", "--etcd="+etcd, "--listen="+f.Control,
		"--name=crashing", "--trigger="+c.triggerFile, "--certs-dir="+string(local.Certs),
		"--access-file="+local.AccessFile, "--credentials="+filepath.Join(f.Dir, "credentials.yaml"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Run() // it is killed
	}()
	c.exited = exited
	f.WaitFor("the control node", func() error {
		_, err := f.Try("workflow", "list", "--kind", "migration", "--all")
		return err
	})
}

// fire submits a statement about a table, and waits until the trigger has fired.
func (f *fixture) fire(trigger failpoint.Trigger, table, clause string) {
	trigger.Workflow = "shop." + table + "-"
	if err := trigger.Arm(f.control.triggerFile); err != nil {
		f.t.Fatal(err)
	}
	_, _ = f.Try(f.apply("ALTER TABLE " + table + " " + clause)...) // the control node may die during the call
	f.WaitFor("the trigger", func() error {
		if _, err := os.Stat(f.control.triggerFile); err == nil {
			return errors.New("it has not fired")
		}
		return nil
	})
}
