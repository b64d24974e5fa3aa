package directwrites_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const workflow = "commerce.in"

var stream = credentials.Login{Password: "stream"}

// fixture is an import of the database shop, with the account importer.
type fixture struct {
	t       *testing.T
	server  *servers.External
	root    *client.Conn
	mariaDB bool
	topo    *topo.Topo
	// stop ends the watcher.
	stop func()
	// seen has the transactions of each writer that want has counted.
	seen map[string]uint64
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) dial(addr, user string, statements ...string) *client.Conn {
	f.t.Helper()
	conn, err := client.Dial(f.t.Context(), client.Config{Addr: addr, User: user, InitSQL: statements})
	f.check(err)
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

func (f *fixture) run(conn *client.Conn, statements ...string) {
	f.t.Helper()
	f.check(conn.ExecAll(f.t.Context(), statements...))
}

func (f *fixture) value(conn *client.Conn, query string) string {
	f.t.Helper()
	_, rows, err := conn.QueryAll(f.t.Context(), query)
	f.check(err)
	return rows[0][0].String()
}

func (f *fixture) until(what string, done func() bool) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return done(), nil }) != nil {
		f.t.Fatal("timed out waiting for", what)
	}
}

func (f *fixture) source(addr string) *topov1.ExternalServer {
	server, _, err := external.ParseURL("mysql://importer@"+addr, false)
	f.check(err)
	server.SealedPasswords, err = external.Seal("", stream)
	f.check(err)
	server.Flavor = new(map[bool]string{true: "mariadb", false: "mysql"}[f.mariaDB])
	return server
}

func (f *fixture) edit(change func(*topov1.Import)) {
	c, err := f.topo.ImportChange(f.t.Context(), workflow, func(rec *topov1.Import) error {
		change(rec)
		return nil
	})
	f.check(err)
	f.check(f.topo.Commit(f.t.Context(), c))
}

func (f *fixture) watch() {
	ctx, cancel := context.WithCancel(f.t.Context())
	var wg sync.WaitGroup
	log := slog.New(slog.NewTextHandler(f.t.Output(), nil))
	wg.Go(func() { directwrites.Watcher{Topo: f.topo, Login: stream, Log: log}.Run(ctx, workflow) })
	f.stop = func() {
		cancel()
		wg.Wait()
	}
	f.t.Cleanup(f.stop)
}

func (f *fixture) await() *reshardv1.DirectWrites {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	defer cancel()
	rec, err := directwrites.Await(ctx, f.topo, workflow, time.Now())
	f.check(err)
	return rec
}

// want checks that exactly n transactions have been counted since the last call, and that their
// writers' descriptions have all the texts. It returns those writers.
func (f *fixture) want(n uint64, texts ...string) (writers []*reshardv1.DirectWriter) {
	f.t.Helper()
	var total uint64
	var lines []string
	seen := map[string]uint64{}
	for _, w := range f.await().GetWriters() {
		key := fmt.Sprint(w.GetClient(), w.GetAfterSwitch())
		seen[key] = w.GetTransactions()
		if seen[key] > f.seen[key] {
			total += seen[key] - f.seen[key]
			writers = append(writers, w)
			lines = append(lines, directwrites.Describe(w))
		}
	}
	f.seen = seen
	all := strings.Join(lines, "\n")
	f.t.Log(all)
	if total != n || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(all, text) }) {
		f.t.Errorf("%d transactions were counted, want %d with %q", total, n, texts)
	}
	return writers
}

func newFixture(t *testing.T, binary string) *fixture {
	f := &fixture{t: t, mariaDB: servers.FlavorOf(binary) == servers.MariaDB, topo: topo.New(mem.New())}
	f.server = servers.StartExternal(t, binary, "--loose-gtid-mode=OFF", "--event-scheduler=ON")
	f.root = f.dial(f.server.Addr, "root")
	f.run(f.root, "CREATE DATABASE shop", "CREATE DATABASE private", "CREATE TABLE private.note (n INT)",
		"CREATE TABLE shop.item (n INT)", "CREATE TABLE shop.audit (n INT)", "CREATE USER importer, billing",
		"GRANT ALL ON shop.* TO importer, billing", "GRANT ALL ON private.* TO billing",
		"GRANT SELECT, PROCESS, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO importer")
	imports := &topov1.Imports{List: []*topov1.Import{{
		Workflow: new(workflow), Source: f.source(f.server.Addr), SourceServes: new(true),
		Databases: &topov1.DatabaseNames{List: []string{"shop"}},
	}}}
	f.check(f.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("commerce"), Imports: imports}))
	f.watch()
	f.want(0)
	return f
}

const insert = "INSERT INTO shop.item VALUES (1)"

func TestWatcher(t *testing.T) {
	servers.ForEachSource(t, func(t *testing.T, binary string) {
		t.Parallel() // it mostly waits for checkpoints
		f := newFixture(t, binary)
		addr := f.server.Addr
		mark := "SET " + external.Mark(f.mariaDB)

		t.Log("the writes of Pelorus, and those to other databases")
		gateway := f.dial(addr, "importer", mark, insert, "BEGIN", insert, insert, "COMMIT",
			"CREATE TABLE shop.new (n INT)", "CREATE VIEW shop.v AS SELECT 1")
		f.dial(addr, "importer", "SET lc_time_names = 'en_GB'", mark, insert)
		agent, err := external.Dial(t.Context(), f.source(addr), stream, client.Config{InitSQL: []string{insert}})
		f.check(err)
		agent.Close()
		billing := f.dial(addr, "billing", "USE shop", "INSERT INTO private.note VALUES (1)", "ANALYZE TABLE item",
			"CREATE TABLE private.other (n INT)")
		f.want(0)

		t.Log("rows and DDL of a client, and of one with the import's account")
		f.run(billing, insert, "BEGIN", insert, "INSERT INTO audit VALUES (1)", "COMMIT", "TRUNCATE new", "DROP VIEW v")
		f.want(4, "billing@", "shop.item", "shop.audit")
		f.dial(addr, "importer", insert)
		f.want(1, "importer@")

		t.Log("a client that writes and leaves while no watcher runs")
		f.stop()
		f.dial(addr, "billing", insert).Close()
		f.watch()
		f.want(1, "shop.item")

		t.Log("a short event, and one that runs a slow procedure")
		const once = " ON SCHEDULE EVERY 1 DAY DO "
		f.run(gateway, "CREATE EVENT shop.quick"+once+"INSERT INTO shop.audit VALUES (2)")
		f.until("the event", func() bool { return f.value(f.root, "SELECT MAX(n) FROM shop.audit") == "2" })
		events := f.want(1, "event shop.quick")
		f.run(gateway, "CREATE PROCEDURE shop.work() BEGIN DECLARE x INT DEFAULT 3; DO SLEEP(4); "+
			"INSERT INTO shop.new VALUES (x); END", "CREATE EVENT shop.slow"+once+"CALL shop.work()")
		f.until("the event", func() bool { return f.value(f.root, "SELECT COUNT(*) FROM shop.new") == "1" })
		for _, w := range append(events, f.want(1, "event shop.slow")...) {
			if !w.GetIsEvent() {
				t.Errorf("%s is not taken for an event", w.GetClient())
			}
		}

		t.Log("writes before and after a final position, which is stored later")
		f.run(billing, insert)
		final, err := tailer.Position(t.Context(), f.root)
		f.check(err)
		f.run(billing, "INSERT INTO audit VALUES (1)")
		f.want(2)
		f.edit(func(rec *topov1.Import) {
			rec.SourceServes = new(false)
			rec.FinalPosition = new(final.String())
		})
		f.run(billing, "INSERT INTO audit VALUES (1)")
		for _, w := range f.want(2) {
			if !w.GetAfterSwitch() || w.GetIsEvent() || !slices.Equal(w.GetTables(), []string{"shop.audit"}) {
				t.Errorf("after the switch: %v", w)
			}
		}

		t.Log("a crash of the source")
		f.server.Crash()
		f.until("the error", func() bool {
			rec, _, err := f.topo.DirectWrites(t.Context(), workflow)
			return err == nil && rec.GetError() != ""
		})
		f.server.Restart()
		f.root = f.dial(addr, "root", insert)
		f.want(1, "shop.item")
		if rec := f.await(); rec.Error != nil || rec.GetGapAt() != nil {
			t.Errorf("after a restart: %v", rec)
		}

		t.Log("a purged binlog")
		f.stop()
		f.run(f.root, insert, "FLUSH BINARY LOGS")
		_, _ = f.root.Exec(t.Context(), "SET GLOBAL slave_connections_needed_for_purge = 0") // MariaDB 11.4 has it
		end, err := dump.End(t.Context(), f.root)
		f.check(err)
		f.until("the purge", func() bool {
			f.run(f.root, "PURGE BINARY LOGS TO '"+end.File+"'")
			return f.value(f.root, "SHOW BINARY LOGS") == end.File
		})
		f.watch()
		if f.await().GetGapAt() == nil {
			t.Error("no gap is recorded")
		}
	})
}

// TestReplica checks that the mark survives replication, and that a watcher follows a new source.
func TestReplica(t *testing.T) {
	servers.ForEachSource(t, func(t *testing.T, binary string) {
		t.Parallel()
		f := newFixture(t, binary)
		replica := servers.StartExternal(t, binary, "--loose-gtid-mode=OFF", "--server-id=2", "--log-slave-updates")
		host, port, _ := net.SplitHostPort(f.server.Addr)
		start := []string{
			"CHANGE MASTER TO MASTER_USER = 'root', MASTER_HOST = '" + host + "', MASTER_PORT = " + port, "START SLAVE",
		}
		if f.root.Has(flavor.RemovedSlaveSQL) {
			renamed := strings.NewReplacer("MASTER TO", "REPLICATION SOURCE TO", "MASTER_", "SOURCE_")
			start = []string{renamed.Replace(start[0]), "START REPLICA"}
		}
		onReplica := f.dial(replica.Addr, "root", start...)
		f.until("the replica", func() bool {
			return f.value(onReplica, "SELECT MAX(process_priv = 'Y') FROM mysql.user WHERE user = 'importer'") == "1"
		})
		f.edit(func(rec *topov1.Import) { rec.Source = f.source(replica.Addr) })
		f.want(0)
		f.dial(f.server.Addr, "importer", "SET "+external.Mark(f.mariaDB),
			insert, "CREATE TABLE shop.new (n INT)", insert)
		f.dial(f.server.Addr, "billing", insert)
		f.until("the rows", func() bool { return f.value(onReplica, "SELECT COUNT(*) FROM shop.item") == "3" })
		f.want(1, "a client of the source's primary")
	})
}

func TestRecordEndsWithImport(t *testing.T) {
	store := topo.New(mem.New())
	if err := store.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("commerce")}); err != nil {
		t.Fatal(err)
	}
	if _, err := store.PutDirectWrites(t.Context(), workflow, new(reshardv1.DirectWrites), 0); err == nil {
		t.Error("the record of an import that does not exist was created")
	}
}
