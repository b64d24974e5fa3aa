package schemawatch

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestFollower(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		testFollower(t, s.Socket, s.Flavor == servers.MariaDB)
	})
}

// testFollower checks that each change is noticed, and that only an unlogged one causes a full
// read.
func testFollower(t *testing.T, socket string, mariaDB bool) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	db := dba.Open(dba.Config{Network: "unix", Addr: socket, User: "root"})
	defer db.Close()
	run := func(statements ...string) error {
		return db.Session(ctx, func(c *dba.Conn) error {
			return c.Exec(ctx, append([]string{"USE watched"}, statements...)...)
		})
	}
	must(db.Exec(ctx, "CREATE DATABASE watched", "CREATE DATABASE unwatched", "CREATE DATABASE tenant"))
	index, err := binlogs.Locate(ctx, db)
	must(err)
	start := func() *follower {
		f := newFollower(db, "watched", mariaDB, slog.New(slog.DiscardHandler))
		f.binlog = &binlogTail{index: index}
		f.setDatabases([]string{"tenant", "missing"})
		return f
	}
	update := func(f *follower) {
		t.Helper()
		must(f.notice(ctx, nil, time.Now()))
		for {
			// The budgets would make the test depend on the machine's speed.
			f.urgent.backlogUntil = time.Time{}
			f.background.backlogUntil = time.Time{}
			due := slices.DeleteFunc(f.due(time.Now()), func(d *database) bool { return d.failures > 0 })
			if len(due) == 0 {
				return
			}
			must(f.read(ctx, due))
		}
	}
	f := start()
	tenant := f.databases["tenant"]
	expect := func(what string, wantChange, wantFullRead bool) {
		t.Helper()
		before := *f.databases["watched"]
		update(f)
		fresh := start()
		update(fresh)
		for _, name := range []string{"watched", "tenant"} {
			got, want := f.databases[name].schema, fresh.databases[name].schema
			if got.Fingerprint != want.Fingerprint {
				t.Errorf("%s: the follower has missed %+v in %s", what, want.Diff(got), name)
			}
		}
		after := f.databases["watched"]
		changed, fullRead := after.schema != before.schema, after.fullReadAt != before.fullReadAt
		if changed != wantChange || fullRead != wantFullRead {
			t.Errorf("%s: changed %v, full read %v", what, changed, fullRead)
		}
	}

	expect("the first read", true, true)
	tenantReadAt := tenant.readAt
	must(run("CREATE TABLE t (a int)", "ALTER TABLE t ADD b int", "CREATE VIEW v AS SELECT b FROM t"))
	expect("several statements", true, false)
	must(run("FLUSH BINARY LOGS", "INSERT INTO t VALUES (1, 2)", "ALTER TABLE t MODIFY b bigint"))
	expect("a new binlog file", true, false)
	if tenant.readAt != tenantReadAt {
		t.Error("DDL in one database has caused a read of another")
	}
	must(run("CREATE VIEW tenant.v AS SELECT b FROM watched.t"))
	expect("another database", false, false)
	must(run("ALTER TABLE t MODIFY b smallint"))
	expect("a table that another database's view reads", true, false)
	must(run("CREATE TABLE unwatched.t (a int)", "ALTER TABLE unwatched.t ADD c int",
		"CREATE TEMPORARY TABLE temp (a int)"))
	expect("other tables", false, false)
	must(run("ALTER TABLE t ADD c int", "SET sql_log_bin = 0", "DROP VIEW v", "DROP VIEW tenant.v"))
	expect("an unlogged statement", true, true)

	// The counters do not change when a blocked statement finally ends.
	done := make(chan error, 1)
	must(db.Session(ctx, func(holder *dba.Conn) error {
		must(holder.Exec(ctx, "BEGIN", "SELECT * FROM watched.t"))
		go func() { done <- run("ALTER TABLE t ADD d int") }()
		must(retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
			r, err := db.Query(ctx, "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = 'watched' AND "+
				"STATE LIKE '%metadata lock'")
			return err == nil && len(r.Rows) > 0, err
		}))
		must(run("CREATE TABLE marker (a int)"))
		update(f)
		return nil
	}))
	must(<-done)
	expect("the end of a blocked statement", true, false)

	// With the counters from the agent's status, an idle server gets no statement.
	db.Close()
	if err := f.notice(ctx, &f.observed.Counted, time.Now()); err != nil || f.budgetOf(tenant) != nil {
		t.Errorf("an idle server needs a statement: %v", err)
	}
	if f.databases["missing"].failures == 0 {
		t.Error("a database that the server lacks has been read")
	}
}
