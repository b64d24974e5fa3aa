package gateway

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// testTimeout is how long a test waits for an expected event.
const testTimeout = time.Minute

// TestShutdownDrainsClients checks that a gateway that is shutting down rejects new clients and
// lets existing clients finish their statements and transactions.
func TestShutdownDrainsClients(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.DrainTime = time.Hour })
		d := b.open(t, "main", "")
		run(t, d, "CREATE TABLE t (id INT PRIMARY KEY)")
		idle, busy, inTxn := b.dial(t, "main"), b.dial(t, "main"), b.dial(t, "main")
		locker := b.dial(t, "main")
		mustExec(t, locker, "DO GET_LOCK('drain', 60)")
		mustExec(t, inTxn, "BEGIN")
		mustExec(t, inTxn, "INSERT INTO t VALUES (1)")
		release := b.holdLock(t, "main", "INSERT INTO t VALUES (2)")
		slow := make(chan error, 1)
		go func() {
			_, err := busy.Exec(context.Background(), "INSERT INTO t SELECT 2")
			slow <- err
		}()
		b.awaitStatement(t, 0, "INSERT INTO t SELECT")

		b.stop()
		expectShutdownNotice(t, idle)
		release()
		if err := <-slow; err != nil {
			t.Errorf("in-flight statement: %v", err)
		}
		expectShutdownError(t, busy)
		if late, err := b.dialAs("main", "root", ""); err == nil {
			t.Error("a new client was accepted during shutdown")
			_ = late.Close()
		}
		mustExec(t, inTxn, "INSERT INTO t VALUES (3)")
		mustExec(t, inTxn, "COMMIT")
		expectShutdownNotice(t, inTxn)
		expect(t, locker, "SELECT RELEASE_LOCK('drain')", "1")
		expectShutdownError(t, locker)
		b.waitStopped(t)
		if got := rows(t, b.direct(t, 0, "main"), "SELECT id FROM t ORDER BY id"); got != "1\n2\n3\n" {
			t.Errorf("the rows are %q", got)
		}
	})
}

// TestShutdownDisconnectsAfterDrainTime checks that a client that exceeds the drain time is
// disconnected and its transaction is rolled back.
func TestShutdownDisconnectsAfterDrainTime(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.DrainTime = 50 * time.Millisecond })
		d := b.open(t, "main", "")
		run(t, d, "CREATE TABLE t (id INT PRIMARY KEY)")
		inTxn := b.dial(t, "main")
		mustExec(t, inTxn, "BEGIN")
		mustExec(t, inTxn, "INSERT INTO t VALUES (1)")
		b.stop()
		b.waitStopped(t)
		if _, err := inTxn.Exec(t.Context(), "COMMIT"); err == nil {
			t.Error("COMMIT succeeded after the gateway stopped")
		}
		b.waitFor(t, "the end of the transaction", func() bool {
			return rows(t, b.direct(t, 0, ""), "SELECT COUNT(*) FROM information_schema.innodb_trx") == "0\n"
		})
		if got := rows(t, b.direct(t, 0, "main"), "SELECT id FROM t"); got != "" {
			t.Errorf("the rows are %q", got)
		}
	})
}

// TestReplacementIsInvisibleToAPool replaces a gateway on its own port while database/sql keeps
// all of its connections busy. The second round shows that a successor can be replaced too.
func TestReplacementIsInvisibleToAPool(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixtureWith(t, servers.MariaDB, func(c *Config) { c.ReusePort, c.DrainTime = true, time.Hour })
	idle := b.open(t, "main", "")
	run(t, idle, "CREATE TABLE t (id INT PRIMARY KEY)")
	var inserted atomic.Int64
	var finished atomic.Bool
	var clients sync.WaitGroup
	stopClients := func() {
		finished.Store(true)
		clients.Wait()
	}
	defer stopClients()
	const insert = "INSERT INTO t VALUES (?)"
	autocommit := func(db *sql.DB) error {
		_, err := db.Exec(insert, inserted.Add(1))
		return err
	}
	transaction := func(db *sql.DB) error {
		tx, err := db.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		if err != nil {
			return err
		}
		_, err = tx.Exec(insert, inserted.Add(1))
		return errors.Join(err, tx.Commit())
	}
	read := func(db *sql.DB) error { return db.QueryRow("SELECT COUNT(*) FROM t WHERE id = ?", 1).Scan(new(int)) }
	reconnecting := b.open(t, "main", "")
	reconnecting.SetMaxIdleConns(0)
	for _, db := range []*sql.DB{b.open(t, "main", ""), b.open(t, "main", "interpolateParams=true"), reconnecting} {
		for _, use := range []func(*sql.DB) error{autocommit, transaction, read} {
			clients.Go(func() {
				for !finished.Load() {
					if err := use(db); err != nil {
						t.Errorf("a client got: %v", err)
						return
					}
				}
			})
		}
	}

	old := b
	for range 2 {
		ctx, stop := context.WithCancel(t.Context())
		next := &fixture{gw: newGateway(b.gw.cfg, b.gw.creds, b.topo, b.gw.log), stop: stop, done: make(chan error, 1)}
		go func() { next.done <- next.gw.run(ctx) }()
		t.Cleanup(func() { next.waitStopped(t) })
		b.waitFor(t, "a client of the successor", func() bool { return next.gw.conns.Load() > 0 })
		old.stop()
		old.waitStopped(t)
		old = next
	}
	stopClients()
	got := rows(t, b.direct(t, 0, "main"), "SELECT COUNT(*) FROM t")
	if want := fmt.Sprintln(inserted.Load()); got != want {
		t.Errorf("the table has %q rows, want %q", got, want)
	}
}

// TestLinger checks that a client that does not watch its socket can finish its request during a
// shutdown, and loses the connection only at its pool's check.
func TestLinger(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixtureWith(t, servers.MariaDB, func(c *Config) { c.DrainLinger = time.Hour })
	busy, pooled := b.dial(t, "main"), b.dial(t, "main")
	b.stop()
	b.waitFor(t, "a refused ping", func() bool {
		mustExec(t, busy, "DO 1")
		return pooled.Ping(t.Context()) != nil
	})
	for _, statement := range []string{"DO 1", "BEGIN", "SELECT 1", "COMMIT", "DO 1"} {
		mustExec(t, busy, statement)
	}
	if busy.Ping(t.Context()) == nil {
		t.Error("the ping succeeded, so a pool would keep the connection")
	}
	b.waitStopped(t)
}

// TestDrainDelay checks that a gateway keeps accepting clients while its health check fails.
func TestDrainDelay(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixtureWith(t, servers.MariaDB, func(c *Config) { c.DrainDelay = 15 * time.Second })
	b.stop()
	b.waitFor(t, "the health check to fail", func() bool { return b.gw.notReadyReason() != "" })
	mustExec(t, b.dial(t, "main"), "DO 1")
	b.waitStopped(t)
}

// waitFor waits until cond returns true.
func (b *fixture) waitFor(t *testing.T, what string, cond func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); !cond(); <-tick.C {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// waitStopped waits for the gateway to stop.
func (b *fixture) waitStopped(t *testing.T) {
	t.Helper()
	select {
	case err := <-b.done:
		b.done <- err
		if err != nil {
			t.Errorf("gateway stopped with error: %v", err)
		}
	case <-time.After(testTimeout):
		t.Fatal("gateway did not stop")
	}
}

// expectShutdownError checks that a statement fails with the gateway shutdown error.
func expectShutdownError(t *testing.T, c *client.Conn) {
	t.Helper()
	_, err := c.Exec(t.Context(), "INSERT INTO t VALUES (100)")
	if my, ok := errors.AsType[*wire.MySQLError](err); !ok ||
		my.Errno != errcode.Force(errcode.New(errcode.GatewayShutdown)).Errno() {
		t.Errorf("statement during shutdown: got %v, want the shutdown error", err)
	}
}

// expectShutdownNotice checks that the gateway sends an unsolicited shutdown error and then closes
// the connection.
func expectShutdownNotice(t *testing.T, c *client.Conn) {
	t.Helper()
	w := c.Wire()
	if err := w.NetConn().SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	w.SetSeq(0)
	b, err := w.ReadPacket()
	if err != nil {
		t.Fatalf("read shutdown notice: %v", err)
	}
	my, err := wire.ParseErr(b)
	if err != nil {
		t.Fatalf("parse shutdown notice: %v", err)
	}
	if want := errcode.Force(errcode.New(errcode.GatewayShutdown)); my.Errno != want.Errno() ||
		my.Message != want.Error() {
		t.Errorf("shutdown notice is %v, want %v", my, want)
	}
	if _, err := w.ReadPacket(); !errors.Is(err, io.EOF) {
		t.Errorf("read after shutdown notice: got %v, want EOF", err)
	}
}
