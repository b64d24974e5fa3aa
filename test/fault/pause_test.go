package fault

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// pauseProcesses sends SIGSTOP to processes, as if their host were suspended. They resume when the
// returned function is called or the test ends.
func (w *fixture) pauseProcesses(names ...string) (resume func()) {
	w.t.Helper()
	var pids []int
	for _, name := range names {
		pid := w.Running()[name]
		if pid == 0 {
			w.t.Fatalf("%s is not running", name)
		}
		pids = append(pids, pid)
	}
	send := func(sig syscall.Signal) {
		for _, pid := range pids {
			if err := syscall.Kill(pid, sig); err != nil {
				w.t.Errorf("signal %v to process %d: %v", sig, pid, err)
			}
		}
	}
	send(syscall.SIGSTOP)
	stopped := true
	resume = func() {
		if stopped {
			stopped = false
			send(syscall.SIGCONT)
		}
	}
	w.t.Cleanup(resume)
	return resume
}

// connectAsApp connects directly to a server with the account that gateways use.
func (w *fixture) connectAsApp(p devcluster.Process) *sql.Conn {
	w.t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd = "tcp", fmt.Sprintf("127.0.0.1:%d", p.Port), w.creds.App.User,
		w.creds.App.On(p).Secret()
	cfg.DBName, cfg.Logger = keyspace, nopLogger{}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	w.t.Cleanup(func() { db.Close() })
	c, err := db.Conn(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

// pauseDuration returns how long a primary is paused. It always exceeds the lease duration.
func pauseDuration() time.Duration {
	if long() {
		return 20 * time.Second
	}
	return 2 * leadership.LeaseTTL
}

// failoverFromPausedPrimary pauses a primary and its agent while another tablet is promoted.
// Clients must continue on the new primary. After resuming, the old primary must be fenced first
// and must not acknowledge any queued write.
func failoverFromPausedPrimary(w *fixture) {
	old := w.primaryOf(pauseShard)
	l := w.startLoad(lenient)
	direct := w.connectAsApp(w.process("mysqld-" + old))
	if _, err := direct.ExecContext(w.t.Context(), "REPLACE INTO account (id, v) VALUES (-1, 0)"); err != nil {
		w.t.Fatal(err)
	}
	resume := w.pauseProcesses("tablet-"+old, "mysqld-"+old)
	timer := time.NewTimer(pauseDuration())
	defer timer.Stop()
	late := make(chan error, 1)
	go func() {
		_, err := direct.ExecContext(context.WithoutCancel(w.t.Context()), "UPDATE account SET v = 1 WHERE id = -1")
		late <- err
	}()
	newPrimary := w.replacePrimary(pauseShard, old)
	l.waitProgress() // the gateway must not wait for the paused server
	<-timer.C
	resume()
	if err := <-late; err == nil {
		w.t.Error("a write sent to the paused old primary was acknowledged")
	}
	w.waitReplicatingOrFenced(old, newPrimary)
	if status := w.Pelorus("tablet", "status", old, "--json"); !strings.Contains(status, "lapse_reason") {
		w.t.Errorf("the agent did not detect its pause:\n%s", status)
	}
	l.waitProgress()
	l.stop()
}

// waitReplicatingOrFenced waits until a former primary is read-only and either replicates or
// reports errant transactions. The write queued during the pause may have reached its binlog
// without an ACK.
func (w *fixture) waitReplicatingOrFenced(alias, primary string) {
	w.t.Helper()
	server, check := w.server(w.process("mysqld-"+alias)), w.replicationCheck(alias, primary)
	w.WaitFor(alias+" to replicate or stay fenced", func() error {
		err := check()
		status := w.Pelorus("tablet", "status", alias, "--json")
		if err != nil && !strings.Contains(status, "has errant transactions") && !strings.Contains(status,
			"has diverged") {
			return err
		}
		var readOnly bool
		if err := server.QueryRow("SELECT @@GLOBAL.read_only").Scan(&readOnly); err != nil || !readOnly {
			return fmt.Errorf("it is writable (%v)", err)
		}
		return nil
	})
}

// leaseWithoutEtcd pauses etcd. Clients must not notice, because the other tablets confirm each
// primary's leadership. It then pauses one shard's other agents too. That primary must be fenced,
// and must accept writes again when they resume.
func leaseWithoutEtcd(w *fixture) {
	records := w.shardRecords()
	first, replicas := w.tabletsOf(reparentShard)
	l := w.startLoad(strict)
	monitor := w.monitorWritable()
	resumeEtcd := w.pauseProcesses("topo")
	sustainFault(outageDuration(), l)
	l.waitProgress()
	monitor.stop()
	l.stop()

	var agents []string
	for _, r := range replicas {
		agents = append(agents, "tablet-"+r)
	}
	server := w.server(w.process("mysqld-" + first))
	resumeAgents := w.pauseProcesses(agents...)
	since := time.Now()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	var writableFor time.Duration // time of the last poll that found the server writable
	for readOnly := false; !readOnly; <-tick.C {
		elapsed := time.Since(since)
		if err := server.QueryRowContext(ctx, "SELECT @@GLOBAL.read_only").Scan(&readOnly); err != nil {
			w.t.Fatalf("the isolated primary was not fenced: %v", err)
		}
		if !readOnly {
			writableFor = elapsed
		}
	}
	w.t.Logf("%s was writable for %.2f s after the last response from another agent; its lease is %v",
		first, writableFor.Seconds(), leadership.LeaseTTL)
	resumeAgents()
	w.WaitFor("the primary to accept writes on the votes of its peers", func() error {
		var readOnly bool
		err := server.QueryRow("SELECT @@GLOBAL.read_only").Scan(&readOnly)
		if err == nil && readOnly {
			err = errors.New("it is read-only")
		}
		return err
	})
	resumeEtcd()
	w.WaitFor("the lease to be reacquired", func() error {
		status := w.Pelorus("tablet", "status", first, "--json")
		if !strings.Contains(strings.ReplaceAll(status, " ", ""), `"held":true`) {
			return fmt.Errorf("its status is:\n%s", status)
		}
		return nil
	})
	l = w.startLoad(strict)
	l.waitProgress()
	l.stop()
	w.checkShardsUnchanged(records)
}
