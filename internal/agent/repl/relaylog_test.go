package repl_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// backlog is a MariaDB replica that has received transactions and not applied them.
type backlog struct {
	t     *testing.T
	p, r  *testServer
	store *fakePositionStore
	// beforeLast and last are the positions after the last two transactions.
	beforeLast, last string
}

// newBacklog fills the relay log with DDL, a nontransactional write, a transaction that spans
// files, and ten single rows for shop.t.
func newBacklog(t *testing.T) *backlog {
	t.Helper()
	b := &backlog{t: t, store: new(fakePositionStore)}
	b.p, b.r = newPrimaryAndReplica(t, servers.MariaDB)
	const position = "SELECT @@GLOBAL.gtid_current_pos"
	waitFor(t, "the replica to catch up", func() bool { return b.r.text(t, position) == b.p.text(t, position) })
	b.must(b.r.db.Exec(t.Context(), "FLUSH LOCAL ENGINE LOGS", "STOP SLAVE SQL_THREAD",
		"SET GLOBAL max_relay_log_size = 4096"))
	b.must(b.p.db.Exec(t.Context(), "CREATE TABLE shop.m (id INT) ENGINE=Aria", "INSERT INTO shop.m VALUES (1)",
		"CREATE TABLE shop.big AS SELECT seq, REPEAT('x', 5000) b FROM shop.seq_1_to_10"))
	for i := range 10 {
		b.must(b.p.db.Exec(t.Context(), fmt.Sprintf("INSERT INTO shop.t VALUES (%d)", i)))
		b.beforeLast, b.last = b.last, b.p.text(t, position)
	}
	waitFor(t, "the backlog to arrive", func() bool { return b.status("Gtid_IO_Pos") == b.last })
	b.restartAgent()
	return b
}

func (b *backlog) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *backlog) status(column string) string {
	res, err := b.r.db.Query(b.t.Context(), b.r.fl.ReplicaStatusQuery())
	b.must(err)
	return res.Map(0)[column]
}

func (b *backlog) restartAgent() {
	b.r.rp = repl.New(b.r.db, b.r.fl, b.r.creds, slog.New(slog.NewTextHandler(b.t.Output(), nil))).
		WithPositionStore(b.store).WithRelayLogFiles(b.r.Server)
}

func (b *backlog) crashReplica() {
	b.must(b.r.Kill())
	b.must(b.r.Restart(b.t.Context()))
	b.r.db.Reset()
}

// connect retries ReplicateFrom until it succeeds, as the agent does.
func (b *backlog) connect() {
	waitFor(b.t, "replication to start", func() bool {
		_, err := b.r.rp.ReplicateFrom(b.t.Context(), b.p.source())
		return err == nil
	})
}

// checkRecovered verifies the replica's rows, its report to a failover and its settings.
func (b *backlog) checkRecovered(position, rows string) {
	b.t.Helper()
	b.connect()
	got, err := b.r.rp.StopReceiver(b.t.Context())
	if err != nil || got.Received == nil || *got.Received != position || *got.Applied != position {
		b.t.Errorf("StopReceiver returned %+v, %v; want %s", got, err, position)
	}
	if got := b.r.text(b.t, "SELECT CONCAT_WS(' ', COUNT(*), (SELECT COUNT(*) FROM shop.big), "+
		"(SELECT COUNT(*) FROM shop.m), @@relay_log_purge + 0) FROM shop.t"); got != rows+" 10 1 1" {
		b.t.Errorf("row counts and relay_log_purge: %s", got)
	}
	if mode := b.status("Using_Gtid"); mode != "Slave_Pos" {
		b.t.Errorf("Using_Gtid is %s", mode)
	}
}

func TestRelayLogReplayWithTornTail(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newBacklog(t)
	b.must(errors.Join(b.p.Kill(), b.r.Kill()))
	files, err := b.r.RelayLogs()
	b.must(err)
	st, err := os.Stat(files[len(files)-1])
	b.must(err)
	b.must(os.Truncate(files[len(files)-1], st.Size()-5))
	b.crashReplica()
	b.checkRecovered(b.beforeLast, "9")
}

func TestRelayLogReplayAfterShutdown(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newBacklog(t)
	b.must(b.p.Kill())
	_, err := b.r.Stop(t.Context())
	b.must(err)
	b.crashReplica()
	b.checkRecovered(b.last, "10")
}

// TestRelayLogReplayInterrupted blocks the replay halfway, and restarts the agent or the server.
func TestRelayLogReplayInterrupted(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, process := range []string{"agent", "server"} {
		t.Run(process, func(t *testing.T) {
			b := newBacklog(t)
			b.must(b.p.Kill())
			b.crashReplica()
			lock := b.r.app(t)
			for _, statement := range []string{"BEGIN", "INSERT INTO shop.t VALUES (5)"} {
				_, err := lock.Exec(t.Context(), statement)
				b.must(err)
			}
			b.must(b.r.db.Exec(t.Context(), "SET GLOBAL read_only = ON")) // a fence would end the session
			waitFor(t, "half of the replay", func() bool {
				if _, err := b.r.rp.ReplicateFrom(t.Context(), b.p.source()); !errors.Is(err, repl.ErrTimeout) {
					t.Fatalf("ReplicateFrom during the replay: %v", err)
				}
				return b.r.text(t, "SELECT COUNT(*) FROM shop.t") == "5"
			})
			if got, err := b.r.rp.StopReceiver(t.Context()); err != nil || got.Received == nil ||
				*got.Received != b.last {
				t.Errorf("StopReceiver returned %+v, %v; want received %s", got, err, b.last)
			}
			b.must(b.r.rp.StartReceiver(t.Context()))
			if process == "server" {
				b.must(b.r.db.Exec(t.Context(), "FLUSH LOCAL ENGINE LOGS")) // test servers do not flush at commit
				b.crashReplica()
			} else {
				b.restartAgent()
			}
			lock.Close()
			b.checkRecovered(b.last, "10")
		})
	}
}

// TestRelayLogKeptAfterApplierError verifies that a failed replay is reported as incomplete, and is
// abandoned only once the source is back.
func TestRelayLogKeptAfterApplierError(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newBacklog(t)
	b.must(b.p.db.Exec(t.Context(), "FLUSH LOCAL ENGINE LOGS"))
	b.must(b.p.Kill())
	b.crashReplica()
	b.must(b.r.db.Exec(t.Context(), "CREATE DATABASE errant")) // takes a received sequence number
	waitFor(t, "the replay to fail", func() bool {
		_, err := b.r.rp.ReplicateFrom(t.Context(), b.p.source())
		return errors.Is(err, repl.ErrRefused)
	})
	if errno := b.status("Last_SQL_Errno"); errno != "1950" {
		t.Errorf("the applier stopped with error %s, so it did not begin at the first transaction", errno)
	}
	waitFor(t, "the missing transactions to be reported", func() bool {
		got, err := b.r.rp.StopReceiver(t.Context())
		return err == nil && got.Incomplete && got.Required != nil && *got.Required == b.last
	})
	if _, err := b.r.rp.Promote(t.Context(), repl.Promotion{Term: 2, SemiSync: true}); !errors.Is(err,
		repl.ErrRefused) {
		t.Errorf("Promote: %v", err)
	}
	b.must(b.p.Restart(t.Context()))
	waitFor(t, "the receiver to connect", func() bool {
		_, _ = b.r.rp.ReplicateFrom(t.Context(), b.p.source()) // reports the applier's error
		return b.status("Slave_IO_Running") == "Yes"
	})
}

// TestRelayLogLostBeforeRecovery verifies that the received position is unknown if the relay log
// cannot be read.
func TestRelayLogLostBeforeRecovery(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for name, lose := range map[string]func(*backlog){
		"START SLAVE": func(b *backlog) { b.must(b.r.db.Exec(b.t.Context(), "START SLAVE")) },
		"damaged file": func(b *backlog) {
			files, err := b.r.RelayLogs()
			b.must(err)
			b.must(os.Truncate(files[1], 310))
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBacklog(t)
			b.must(b.p.Kill())
			b.crashReplica()
			lose(b)
			b.connect()
			if got, err := b.r.rp.StopReceiver(t.Context()); err != nil || !got.Incomplete || got.Required != nil {
				t.Errorf("StopReceiver returned %+v, %v", got, err)
			}
		})
	}
}

// TestShortenedRelayLogOfAdoptedServer removes a received transaction from the relay log of a MySQL
// server, as a crash of its host can. The replica must not report a position that lacks it.
func TestShortenedRelayLogOfAdoptedServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := &backlog{t: t, store: new(fakePositionStore)}
	b.p, b.r = newPrimaryAndReplica(t, servers.MySQL)
	b.r.rp.WithPositionStore(b.store).WithAdopted(true)
	const position = "SELECT @@GLOBAL.gtid_executed"
	catchUp := func() {
		waitFor(t, "the replica to catch up", func() bool {
			b.connect()
			b.must(b.r.rp.UpdateRequiredPosition(t.Context(), b.p.source()))
			return b.store.required == "" && b.r.text(t, position) == b.p.text(t, position)
		})
	}
	catchUp()
	b.must(b.r.db.Exec(t.Context(), "STOP REPLICA SQL_THREAD"))
	files, err := filepath.Glob(b.r.text(t, "SELECT @@relay_log_basename") + ".0*")
	b.must(err)
	relayLog := files[len(files)-1]
	flushed, err := os.Stat(relayLog)
	b.must(err)
	received := b.status("Retrieved_Gtid_Set")
	b.must(b.p.db.Exec(t.Context(), "INSERT INTO shop.t VALUES (1)"))
	waitFor(t, "the row to arrive", func() bool { return b.status("Retrieved_Gtid_Set") != received })

	b.must(b.r.Kill())
	b.must(os.Truncate(relayLog, flushed.Size()))
	b.must(b.r.Restart(t.Context()))
	b.r.db.Reset()
	if got, err := b.r.rp.StopReceiver(t.Context()); err != nil || !got.Incomplete || got.Received != nil {
		t.Fatalf("after the crash, StopReceiver returned %+v, %v", got, err)
	}

	catchUp()
	if got, err := b.r.rp.StopReceiver(t.Context()); err != nil || got.Incomplete || got.Received == nil {
		t.Errorf("after the replica has reached its source, StopReceiver returned %+v, %v", got, err)
	}
}
