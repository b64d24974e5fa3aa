package txn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// waitTimeout limits each wait and each statement. It only guards against hangs.
const waitTimeout = 2 * time.Minute

// app is the MySQL account used by gateways. It gets the privileges that an agent would grant.
var app = credentials.Login{User: "pelorus_app", Password: "p'w"}

var admin = credentials.Login{User: "pelorus_dba", Password: "admin"}

var identity = rootIdentity()

// accounts is the number of bank accounts per shard. Each starts with a balance of 1000.
const accounts = 10

// node is a single-server shard with the transaction resolver that its agent would run.
type node struct {
	t            *testing.T
	name         string
	srv          *servers.Server
	fl           *flavor.Flavor
	db           *dba.DB
	resolver     *txresolver.Resolver
	metrics      *prometheus.Registry
	stopResolver context.CancelFunc
	done         chan struct{}
}

// fixture consists of two shards, bank/-80 and bank/80-.
type fixture struct {
	t           *testing.T
	nodes       [2]*node
	mu          sync.Mutex
	unreachable map[string]bool
	// unresponsiveAddr is the address of all shards whose names start with unresponsivePrefix.
	unresponsiveAddr string
}

// Primary implements txresolver.Shards.
func (fx *fixture) Primary(_ context.Context, shard string) (string, error) {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	if fx.unreachable[shard] {
		return "", errors.New("topology is unavailable")
	}
	if strings.HasPrefix(shard, unresponsivePrefix) {
		return fx.unresponsiveAddr, nil
	}
	for _, n := range fx.nodes {
		if n.name == shard {
			return n.srv.Addr, nil
		}
	}
	return "", txresolver.ErrNoShard
}

// setUnreachable sets whether a shard is unreachable for resolvers.
func (fx *fixture) setUnreachable(shard string, unreachable bool) {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	fx.unreachable[shard] = unreachable
}

// forEachFlavor runs f as a parallel subtest for each flavor.
func forEachFlavor(t *testing.T, f func(t *testing.T, flavor string)) {
	for _, kind := range servers.Flavors() {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f(t, kind)
		})
	}
}

// defaultTimings makes a resolver purge decisions quickly. The resolver does not mistake a gateway
// on a busy machine for a paused one.
func defaultTimings() txresolver.Timings {
	t := txresolver.DefaultTimings()
	t.Collect, t.KeepCommit, t.KeepAbort = 200*time.Millisecond, time.Second, time.Second
	t.Grace, t.KillAfter = 10*time.Second, time.Hour
	return t
}

// takeoverTimings also makes a resolver take over the transactions of a paused gateway quickly.
func takeoverTimings() txresolver.Timings {
	t := defaultTimings()
	t.Grace, t.KillAfter = 500*time.Millisecond, 2*time.Second
	return t
}

func newFixture(t *testing.T, flavorKind string, timings txresolver.Timings) *fixture {
	t.Helper()
	fx := &fixture{t: t, unreachable: map[string]bool{}}
	for i, name := range []string{"bank/-80", "bank/80-"} {
		srv := servers.StartWith(t, flavorKind, servers.Options{
			Durable: true, ServerID: uint32(i + 1), Extra: []string{"innodb_lock_wait_timeout = 2"},
		})
		n := &node{
			t: t, name: name, srv: srv, db: dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"}),
		}
		t.Cleanup(n.db.Close)
		var err error
		if n.fl, _, err = flavor.Detect(srv.Version); err != nil {
			t.Fatal(err)
		}
		n.setUp()
		fx.nodes[i] = n
	}
	for _, n := range fx.nodes {
		n.startResolver(fx, timings)
	}
	return fx
}

func (n *node) setUp() {
	n.t.Helper()
	statements := bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, bootstrap.SidecarVersion)
	account := flavor.Account{User: app.User, Password: app.Password, Role: flavor.RoleApp}
	statements = append(statements, n.fl.CreateAccount(account)...)
	statements = append(statements, n.fl.Grants(account, "bank")...)
	statements = append(statements, "CREATE DATABASE bank",
		"CREATE TABLE bank.account (id int PRIMARY KEY, balance int NOT NULL) ENGINE=InnoDB",
		"CREATE TABLE bank.log (id int AUTO_INCREMENT PRIMARY KEY, txn varbinary(64) NOT NULL, at datetime(6) NOT "+
			"NULL) ENGINE=InnoDB")
	for i := range accounts {
		statements = append(statements, fmt.Sprintf("INSERT INTO bank.account VALUES (%d, 1000)", i))
	}
	n.exec(statements...)
	creds := credentials.Generate()
	creds.App, creds.DBA = app, admin
	records := map[string]*topov1.User{"root": userstest.Root()}
	if err := provision.New(n.t, n.srv, creds, map[string]string{"bank": "bank"}).Sync(n.t.Context(), records,
		nil); err != nil {
		n.t.Fatal(err)
	}
}

// rootIdentity returns the identity of the user that setUp creates.
func rootIdentity() *pool.Identity {
	a := privilege.ForUser(grant.Name{User: "root", Host: "%"}, grant.Administrator(), 0, "bank", nil)
	return &pool.Identity{User: "root", Account: a.Name, Version: a.Version()}
}

// startResolver creates and starts the resolver of a writable server.
func (n *node) startResolver(fx *fixture, timings txresolver.Timings) {
	log := slog.New(slog.NewTextHandler(logWriter{n.t}, &slog.HandlerOptions{Level: slog.LevelInfo})).With("on", n.name)
	n.metrics = prometheus.NewRegistry()
	n.resolver = txresolver.New(txresolver.Config{
		Network: "unix", Addr: n.srv.Socket, App: app, Admin: admin, Peer: credentials.ClusterPeerOf(app),
		Shards: fx, Log: log,
		Timings: timings, Registerer: n.metrics,
	})
	n.resolver.Start()
	n.runResolver()
	n.t.Cleanup(func() {
		n.stopResolver()
		<-n.done
		n.resolver.Close()
	})
}

// runResolver scans for unresolved transactions in the background until n.stopResolver is called.
// It then closes n.done.
func (n *node) runResolver() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	n.stopResolver, n.done = cancel, done
	go func() { defer close(done); n.resolver.Run(ctx) }()
}

type logWriter struct{ t *testing.T }

func (w logWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", strings.TrimSuffix(string(p), "\n"))
	return len(p), nil
}

func (n *node) exec(statements ...string) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := n.db.Exec(ctx, statements...); err != nil {
		n.t.Fatalf("%s: %v", n.name, err)
	}
}

// queryValue returns the first value of a query result. It returns "" and an error if the server is
// down.
func (n *node) queryValue(sql string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	r, err := n.db.Query(ctx, sql)
	if err != nil {
		return "", err
	}
	return r.Text(0, 0), nil
}

// killSessions kills all gateway sessions, ignoring those that have already ended.
func (n *node) killSessions() error {
	return n.killSessionsWhere("USER = '" + app.User + "' OR " + flavor.HasPrefixSQL("USER", flavor.AccountPrefix))
}

func (n *node) killSessionsWhere(condition string) error {
	ids, err := n.queryValue("SELECT GROUP_CONCAT(ID) FROM information_schema.PROCESSLIST WHERE " + condition)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for _, id := range strings.FieldsFunc(ids, func(r rune) bool { return r == ',' }) {
		if err := n.db.Exec(ctx, "KILL "+id); err != nil && errno.Of(err) == 0 {
			return nil // the server is down, so its sessions are gone
		}
	}
	return nil
}

// logCounts returns the number of rows in bank.log for each transaction.
func (n *node) logCounts() map[string]int {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	out := map[string]int{}
	err := n.db.Session(ctx, func(c *dba.Conn) error {
		r, err := c.Query(ctx, "SELECT txn FROM bank.log", 1_000_000)
		if err != nil {
			return err
		}
		for i := range r.Rows {
			out[r.Text(i, 0)]++
		}
		return nil
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return out
}

// kill sends SIGKILL to the server.
func (n *node) kill() {
	if err := n.srv.Kill(); err != nil {
		n.t.Errorf("kill %s: %v", n.name, err)
	}
}

// maxStartAttempts limits the attempts to start a server that exits during startup.
const maxStartAttempts = 3

// restart restarts a primary as its agent would. The server starts fenced and becomes writable once
// unresolved transactions have reacquired their locks.
func (n *node) restart() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	// MariaDB was once seen to crash during crash recovery after being killed under load. An agent
	// would retry the start.
	for attempt := 1; ; attempt++ {
		_, err := n.srv.Start(ctx, mysqld.StartOptions{Role: mysqld.RolePrimary})
		if err == nil {
			break
		}
		if attempt == maxStartAttempts {
			n.t.Errorf("start %s: %v", n.name, err)
			return
		}
		n.t.Logf("retrying start of %s: %v", n.name, err)
	}
	n.db.Reset()
	if err := n.resolver.BeforeOpen(ctx, n.db, waitTimeout); err != nil {
		n.t.Errorf("recover transactions on %s: %v", n.name, err)
	}
	if err := n.db.Exec(ctx, n.fl.Unfence()...); err != nil {
		n.t.Errorf("enable writes on %s: %v", n.name, err)
	}
	n.resolver.Start()
}

// startWritable starts a server with writes enabled. Unlike restart, it does not restore locks
// first.
func (n *node) startWritable(ctx context.Context) {
	n.t.Helper()
	if _, err := n.srv.Start(ctx, mysqld.StartOptions{Role: mysqld.RolePrimary, Open: true}); err != nil {
		n.t.Fatalf("start %s: %v", n.name, err)
	}
	n.db.Reset()
}

// waitFor polls until cond holds and fails the test after waitTimeout.
func (fx *fixture) waitFor(what string, cond func() bool) {
	fx.t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		select {
		case <-deadline.C:
			fx.t.Fatalf("condition not met within %v: %s\n%s", waitTimeout, what, fx.describe())
		case <-tick.C:
		}
	}
}

func (fx *fixture) describe() string {
	var out strings.Builder
	for _, n := range fx.nodes {
		for _, q := range []string{
			"SELECT GROUP_CONCAT(txn_id, ' ', conn_id, ' ', created_at) FROM _pelorus.redo",
			"SELECT GROUP_CONCAT(txn_id, ' ', state, ' ', created_at) FROM _pelorus.decision",
			"SELECT GROUP_CONCAT(trx_mysql_thread_id, ' ', trx_started) FROM information_schema.innodb_trx",
			"SELECT GROUP_CONCAT(txn) FROM bank.log",
		} {
			v, err := n.queryValue(q)
			fmt.Fprintf(&out, "%s: %s: %s %v\n", n.name, q, v, err)
		}
		fmt.Fprintf(&out, "%s: %+v\n", n.name, n.resolver.State())
	}
	return out.String()
}

// waitResolved waits until no redo records, commit decisions or row locks remain.
func (fx *fixture) waitResolved() {
	fx.t.Helper()
	begin := time.Now()
	fx.waitFor("no redo record or commit decision remains", func() bool {
		for _, n := range fx.nodes {
			v, err := n.queryValue(
				"SELECT (SELECT COUNT(*) FROM _pelorus.redo) + (SELECT COUNT(*) FROM _pelorus.decision)")
			if err != nil || v != "0" {
				return false
			}
		}
		return true
	})
	fx.t.Logf("resolved after %v", time.Since(begin).Round(time.Millisecond))
	for _, n := range fx.nodes {
		n.exec("SET innodb_lock_wait_timeout = 60", "UPDATE bank.account SET balance = balance + 1",
			"UPDATE bank.account SET balance = balance - 1")
	}
}

// checkAtomic checks that a transaction's row in bank.log exists exactly once on both shards or on
// neither. It reports whether the transaction committed.
func (fx *fixture) checkAtomic(txn string) (committed bool) {
	fx.t.Helper()
	var counts [2]string
	for i, n := range fx.nodes {
		v, err := n.queryValue("SELECT COUNT(*) FROM bank.log WHERE txn = '" + txn + "'")
		if err != nil {
			fx.t.Fatal(err)
		}
		counts[i] = v
	}
	switch counts {
	case [2]string{"0", "0"}:
		return false
	case [2]string{"1", "1"}:
		return true
	}
	fx.t.Fatalf("%s was applied %v times on the shards, want [1 1] or [0 0]\n%s", txn, counts, fx.describe())
	return false
}

// checkBalance checks that the total balance is unchanged.
func (fx *fixture) checkBalance() {
	fx.t.Helper()
	sum := 0
	for _, n := range fx.nodes {
		v, err := n.queryValue("SELECT SUM(balance) FROM bank.account")
		if err != nil {
			fx.t.Fatal(err)
		}
		var one int
		if _, err := fmt.Sscan(v, &one); err != nil {
			fx.t.Fatal(err)
		}
		sum += one
	}
	if want := len(fx.nodes) * accounts * 1000; sum != want {
		fx.t.Fatalf("total balance is %d, want %d", sum, want)
	}
}
