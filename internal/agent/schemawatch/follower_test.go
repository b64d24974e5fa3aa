package schemawatch

import (
	"log/slog"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/testenv"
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
	must(db.Exec(ctx, "CREATE DATABASE watched", "CREATE DATABASE unwatched"))
	index, err := binlogs.Locate(ctx, db)
	must(err)
	newFollower := func() *follower {
		return &follower{
			db: db, database: "watched", mariaDB: mariaDB, binlog: &binlogTail{index: index},
			log: slog.New(slog.DiscardHandler), lastLogged: map[uint32]shardschema.Changes{},
		}
	}
	f := newFollower()
	expect := func(what string, wantChange, wantFullRead bool) {
		t.Helper()
		before, fullReadAt := f.schema, f.fullReadAt
		outdated, err := f.needsUpdate(ctx, nil, time.Now())
		must(err)
		if outdated {
			must(f.update(ctx))
		}
		fresh := newFollower()
		must(fresh.update(ctx))
		if f.schema.Fingerprint != fresh.schema.Fingerprint {
			t.Errorf("%s: the follower has missed %+v", what, fresh.schema.Diff(f.schema))
		}
		changed, fullRead := f.schema != before, f.fullReadAt != fullReadAt
		if changed != wantChange || fullRead != wantFullRead {
			t.Errorf("%s: changed %v, full read %v", what, changed, fullRead)
		}
	}

	expect("the first read", true, true)
	must(run("CREATE TABLE t (a int)", "ALTER TABLE t ADD b int", "CREATE VIEW v AS SELECT b FROM t"))
	expect("several statements", true, false)
	must(run("FLUSH BINARY LOGS", "INSERT INTO t VALUES (1, 2)", "ALTER TABLE t MODIFY b bigint"))
	expect("a new binlog file", true, false)
	must(run("CREATE TABLE unwatched.t (a int)", "ALTER TABLE unwatched.t ADD c int",
		"CREATE TEMPORARY TABLE temp (a int)"))
	expect("other tables", false, false)
	must(run("ALTER TABLE t ADD c int", "SET sql_log_bin = 0", "DROP VIEW v"))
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
		f.readBinlog()
		must(f.update(ctx))
		return nil
	}))
	must(<-done)
	expect("the end of a blocked statement", true, false)

	// With the counters from the agent's status, an idle server gets no statement.
	db.Close()
	if outdated, err := f.needsUpdate(ctx, &f.observed.Counted, time.Now()); outdated || err != nil {
		t.Errorf("an idle server: %v, %v", outdated, err)
	}
}
