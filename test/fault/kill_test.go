package fault

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
)

// outageDuration returns how long control and etcd stay down. It exceeds two primary lease periods.
func outageDuration() time.Duration {
	if long() {
		return time.Minute
	}
	return 7 * time.Second
}

// killAll kills the named processes and returns a function that restarts them. Meanwhile it
// reserves their ports, so that other clusters on this machine cannot take them.
func (w *fixture) killAll(names ...string) (restart func()) {
	w.t.Helper()
	var locks []*ports.Lock
	for _, name := range names {
		port := w.process(name).Port
		w.Kill(name)
		w.WaitFor("the port of "+name, func() error {
			lock, ok := ports.Reserve(port)
			if !ok {
				return fmt.Errorf("%d is taken", port)
			}
			locks = append(locks, lock)
			return nil
		})
	}
	return func() {
		w.t.Helper()
		for _, name := range names {
			w.Pelorus("local", "restart", name, "--dir", w.Dir)
		}
		for _, lock := range locks {
			lock.Close()
		}
	}
}

// killAgents kills the agents of all tablets at once, under load, and starts them again.
func killAgents(w *fixture) {
	l := w.startLoad(strict)
	bench := w.startSysbench()
	monitor := w.monitorWritable()
	before, records := w.Running(), w.shardRecords()
	// The primaries' agents come first so that they restart first. A primary is replaced if its
	// agent stays down while the replicas' agents run.
	var agents []string
	for _, p := range w.primaries() {
		agents = append(agents, devcluster.RoleTablet+"-"+p.Tablet)
	}
	for name := range before {
		if strings.HasPrefix(name, devcluster.RoleTablet+"-") && !slices.Contains(agents, name) {
			agents = append(agents, name)
		}
	}
	restart := w.killAll(agents...)
	began := time.Now()
	l.waitProgress()
	sustainFault(outageDuration(), l)
	restart()
	w.waitAgentsReady(agents)
	w.t.Logf("%d agents were dead or starting for %.1f s", len(agents), time.Since(began).Seconds())
	l.waitProgress()
	bench.wait()
	l.stop()
	monitor.stop()
	after := w.Running()
	for name, pid := range before {
		if strings.HasPrefix(name, devcluster.RoleMysqld+"-") && after[name] != pid {
			w.t.Errorf("the pid of %s changed from %d to %d when its agent restarted", name, pid, after[name])
		}
	}
	w.checkShardsUnchanged(records)
}

// shardRecords returns the shard records, including each primary and term, as JSON.
func (w *fixture) shardRecords() string {
	w.t.Helper()
	var list struct{ Shards json.RawMessage } // without the health, which an outage does change
	if err := json.Unmarshal([]byte(w.Pelorus("shard", "list", "--json")), &list); err != nil || list.Shards == nil {
		w.t.Fatalf("read the shard records: %v", err)
	}
	return string(list.Shards)
}

// checkShardsUnchanged checks that an outage did not change any shard record.
func (w *fixture) checkShardsUnchanged(before string) {
	w.t.Helper()
	if after := w.shardRecords(); after != before {
		w.t.Errorf("the outage has changed the shards' records from\n%s\nto\n%s", before, after)
	}
}

// waitAgentsReady waits until control gets a full status from each agent that reports a responding
// server.
func (w *fixture) waitAgentsReady(agents []string) {
	w.t.Helper()
	for _, name := range agents {
		alias := strings.TrimPrefix(name, devcluster.RoleTablet+"-")
		w.WaitFor("the status of "+alias, func() error {
			out, err := w.Try("tablet", "status", alias, "--json")
			if err == nil && !strings.Contains(strings.ReplaceAll(out, " ", ""), `"responding":true`) {
				err = fmt.Errorf("the server does not respond:\n%s", out)
			}
			return err
		})
	}
}

// killControl kills one control node, checks that the other takes over, and then kills that one
// too.
func killControl(w *fixture) {
	records := w.shardRecords()
	l := w.startLoad(strict)
	bench := w.startSysbench()
	monitor := w.monitorWritable()
	restartFirst := w.killAll("control-1")
	l.waitProgress()
	other := w.process("control-2")
	w.WaitFor("the other control node", func() error {
		_, err := w.Try("--control", fmt.Sprintf("127.0.0.1:%d", other.Port), "keyspace", "list")
		return err
	})
	restartOther := w.killAll(other.Name)
	sustainFault(outageDuration(), l)
	restartFirst()
	restartOther()
	w.WaitFor("control", func() error {
		_, err := w.Try("keyspace", "list")
		return err
	})
	l.waitProgress()
	bench.wait()
	l.stop()
	monitor.stop()
	w.checkShardsUnchanged(records)
}

func killEtcd(w *fixture) {
	records := w.shardRecords()
	l := w.startLoad(strict)
	bench := w.startSysbench()
	monitor := w.monitorWritable()
	restart := w.killAll("topo")
	l.waitProgress()
	// The gateway must also accept new clients while the topology is unavailable.
	if err := w.DB(keyspace).Ping(); err != nil {
		w.t.Errorf("connect while etcd is down: %v", err)
	}
	sustainFault(outageDuration(), l)
	if err := w.DB(keyspace).Ping(); err != nil {
		w.t.Errorf("connect at the end of the outage: %v", err)
	}
	restart()
	// The topology must work again for both roles: a record written through the gateway is visible
	// to control.
	w.WaitFor("control to write", func() error {
		_, err := w.Try("sql", "--database", keyspace, "-e", "ALTER VSCHEMA CREATE VINDEX after_outage USING xxhash")
		if err != nil && strings.Contains(err.Error(), "exists") {
			return nil
		}
		return err
	})
	w.WaitFor("control to read it", func() error {
		out, err := w.Try("vschema", "show", keyspace)
		if err == nil && !strings.Contains(out, "after_outage") {
			err = errors.New(out)
		}
		return err
	})
	l.waitProgress()
	bench.wait()
	l.stop()
	monitor.stop()
	w.checkShardsUnchanged(records)
	w.checkWatchesResumed()
}

// checkWatchesResumed checks that agents and gateways watch the topology again after an etcd
// outage. All of them must observe a planned reparent.
func (w *fixture) checkWatchesResumed() {
	w.t.Helper()
	first := w.primaryOf(reparentShard)
	l := w.startLoad(allowTxnErrors)
	w.Pelorus("reparent", "planned", reparentShard)
	second := w.primaryOf(reparentShard)
	w.waitReplicating(first, second)
	w.Pelorus("reparent", "planned", reparentShard, "--new-primary", first)
	w.waitReplicating(second, first)
	l.waitProgress()
	l.stop()
}

// writableMonitor polls the primaries' servers, which must never be read-only.
type writableMonitor struct {
	w       *fixture
	cancel  context.CancelFunc
	done    sync.WaitGroup
	mu      sync.Mutex
	samples int
	errs    []error
}

func (w *fixture) monitorWritable() *writableMonitor {
	w.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	g := &writableMonitor{w: w, cancel: cancel}
	for _, p := range w.primaries() {
		db := w.server(p)
		g.done.Go(func() { g.watch(ctx, p.Name, db) })
	}
	w.t.Cleanup(func() { cancel(); g.done.Wait() })
	return g
}

func (g *writableMonitor) watch(ctx context.Context, name string, db *sql.DB) {
	for retry.Sleep(ctx, 100*time.Millisecond) == nil {
		var readOnly bool
		err := db.QueryRowContext(ctx, "SELECT @@GLOBAL.read_only").Scan(&readOnly)
		if ctx.Err() != nil {
			return
		}
		if err == nil && readOnly {
			err = errors.New("it is read-only")
		}
		g.mu.Lock()
		g.samples++
		if err != nil && len(g.errs) < maxReportedErrors {
			g.errs = append(g.errs, fmt.Errorf("%s: %w", name, err))
		}
		g.mu.Unlock()
	}
}

func (g *writableMonitor) stop() {
	g.w.t.Helper()
	g.cancel()
	g.done.Wait()
	for _, err := range g.errs {
		g.w.t.Error(err)
	}
	if g.samples == 0 {
		g.w.t.Error("the servers were never polled")
	}
}

// bench is a run of sysbench through the gateway.
type bench struct {
	w      *fixture
	cmd    *exec.Cmd
	out    bytes.Buffer
	waited bool
}

// startSysbench runs oltp_read_write for as long as the outage lasts, on a table that is sharded by
// id. Any error but a deadlock ends it.
func (w *fixture) startSysbench() *bench {
	w.t.Helper()
	path, err := exec.LookPath("sysbench")
	if err != nil {
		w.t.Fatal("sysbench is not installed on this machine: run `make setup`")
	}
	host, port, _ := strings.Cut(w.Gateway, ":")
	args := []string{
		"oltp_read_write", "--db-driver=mysql", "--mysql-host=" + host, "--mysql-port=" + port, "--mysql-user=root",
		"--mysql-db=" + keyspace,
		"--tables=1", "--table-size=2000", "--auto_inc=off", "--threads=2", "--db-ps-mode=auto", "--events=0",
		"--report-interval=0",
		fmt.Sprintf("--time=%d", int(outageDuration().Seconds())),
	}
	if _, err := w.Try("sql", "--database", keyspace, "-e",
		"ALTER VSCHEMA ON sbtest1 ADD VINDEX hash(id)"); err == nil {
		if out, err := exec.Command(path, append(args, "prepare")...).CombinedOutput(); err != nil {
			w.t.Fatalf("sysbench prepare: %v\n%s", err, out)
		}
	}
	b := &bench{w: w, cmd: exec.Command(path, append(args, "run")...)}
	b.cmd.Stdout, b.cmd.Stderr = &b.out, &b.out
	if err := b.cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		if !b.waited {
			_ = b.cmd.Process.Kill()
			_ = b.cmd.Wait() // killed, so the exit status is irrelevant
		}
	})
	return b
}

func (b *bench) wait() {
	b.w.t.Helper()
	b.waited = true
	if err := b.cmd.Wait(); err != nil {
		b.w.t.Errorf("sysbench: %v\n%s", err, b.out.String())
		return
	}
	for line := range strings.Lines(b.out.String()) {
		for _, want := range []string{"transactions:", "queries:", "ignored errors:", "reconnects:", "max:"} {
			if strings.HasPrefix(strings.TrimSpace(line), want) {
				b.w.t.Logf("sysbench: %s", strings.TrimSpace(line))
			}
		}
	}
}

// openTransactions is how many transactions are open when the gateway dies.
const openTransactions = 20

// killGateway kills the gateway under load while transactions are open in every state: idle,
// running a statement, and waiting for a lock.
func killGateway(w *fixture) {
	l := w.startLoad(lenient)
	db := w.DB(keyspace)
	db.SetMaxOpenConns(2 * openTransactions)
	var wg sync.WaitGroup
	w.t.Cleanup(wg.Wait)
	for i := range openTransactions {
		w.openTransaction(db, l, i, &wg)
	}
	var servers []*sql.DB
	for _, p := range w.primaries() {
		servers = append(servers, w.server(p))
	}
	w.WaitFor("the transactions on the servers", func() error {
		if n := countOpenTransactions(w.t, servers); n < openTransactions {
			return fmt.Errorf("%d are open", n)
		}
		return nil
	})
	w.t.Logf("%d transactions are open on the servers", countOpenTransactions(w.t, servers))
	old := w.Running()["gateway-1"]
	w.Kill("gateway-1")
	died := time.Now()
	w.WaitFor("the end of all transactions", func() error {
		if n := countOpenTransactions(w.t, servers); n > 0 {
			return fmt.Errorf("%d transactions are open %.1f s after the gateway was killed",
				n, time.Since(died).Seconds())
		}
		return nil
	})
	w.t.Logf("no transaction was open %.1f s after the gateway was killed", time.Since(died).Seconds())
	w.Pelorus("local", "restart", "gateway-1", "--dir", w.Dir)
	if now := w.Running()["gateway-1"]; now == old || now == 0 {
		w.t.Errorf("the gateway was not restarted: pid was %d, now %d", old, now)
	}
	w.WaitFor("the load's clients to reconnect", func() error {
		if n := l.reconnects.Load(); n < workers {
			return fmt.Errorf("%d of %d are back", n, workers)
		}
		return nil
	})
	w.t.Logf("all clients were back %.1f s after the gateway was killed", time.Since(died).Seconds())
	l.waitProgress()
	// The open transactions must have been rolled back and their locks released.
	newDB := w.DB(keyspace)
	for i := range openTransactions {
		var v int64
		if err := newDB.QueryRow("SELECT v FROM account WHERE id = ?", lockedAccount(l, i)).Scan(&v); err != nil ||
			v != 0 {
			w.t.Errorf("account %d holds %d (%v): an uncommitted change survived", i, v, err)
		}
		ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
		if _, err := newDB.ExecContext(ctx, "UPDATE account SET v = 0 WHERE id = ?", lockedAccount(l, i)); err != nil {
			w.t.Errorf("account %d is still locked: %v", i, err)
		}
		cancel()
	}
	l.stop()
}

func lockedAccount(l *load, i int) int64 { return l.account(500 + i) }

// openTransaction updates a row in a transaction and leaves it open. One in four transactions then
// sleeps in a statement, and another one in four blocks a second transaction.
func (w *fixture) openTransaction(db *sql.DB, l *load, i int, wg *sync.WaitGroup) {
	w.t.Helper()
	ctx := w.t.Context()
	if _, err := db.Exec("REPLACE INTO account (id, v) VALUES (?, 0)", lockedAccount(l, i)); err != nil {
		w.t.Fatal(err)
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	if _, err := tx.Exec("UPDATE account SET v = 1 WHERE id = ?", lockedAccount(l, i)); err != nil {
		w.t.Fatal(err)
	}
	switch i % 4 {
	case 1:
		// Returns when the gateway dies.
		wg.Go(func() {
			_, _ = tx.ExecContext(ctx, "SELECT SLEEP(3600) FROM account WHERE id = ?", lockedAccount(l, i))
		})
	case 2:
		// Use a transaction here too: an autocommit statement could complete once the lock is
		// released.
		other, err := db.BeginTx(ctx, nil)
		if err != nil {
			w.t.Fatal(err)
		}
		wg.Go(func() { _, _ = other.ExecContext(ctx, "UPDATE account SET v = 2 WHERE id = ?", lockedAccount(l, i)) })
	}
}

// countOpenTransactions counts the transactions on the servers that belong to gateways.
func countOpenTransactions(t testing.TB, servers []*sql.DB) int {
	t.Helper()
	sum := 0
	for _, db := range servers {
		var n int
		err := db.QueryRow(
			"SELECT COUNT(*) FROM information_schema.innodb_trx t JOIN information_schema.processlist p " +
				"ON p.id = t.trx_mysql_thread_id WHERE LEFT(p.user, 4) = 'plr_'").Scan(&n)
		if err != nil {
			t.Fatalf("count transactions: %v", err)
		}
		sum += n
	}
	return sum
}
