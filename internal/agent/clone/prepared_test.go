package clone

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func root(t *testing.T, addr string) *sql.DB {
	t.Helper()
	db, err := sql.Open("mysql", "root@tcp("+addr+")/?multiStatements=true")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

func must(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, s := range statements {
		if _, err := db.ExecContext(t.Context(), s); err != nil {
			t.Fatalf("%s: %v", s, err)
		}
	}
}

func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(time.Minute); !ok(); <-tick.C {
		if time.Now().After(deadline) {
			t.Fatalf("waited for %s", what)
		}
	}
}

func rows(db *sql.DB, query string) int {
	var n int
	if err := db.QueryRow(query).Scan(&n); err != nil {
		return -1
	}
	return n
}

// waitingReplica returns a replica whose parallel appliers have prepared transactions that wait to
// commit in order. The transaction before them is blocked on a row lock. Only the first of five
// rows is committed.
func waitingReplica(t *testing.T) *servers.Server {
	t.Helper()
	primary := servers.StartWith(t, servers.MariaDB, servers.Options{ServerID: 1})
	replica := servers.StartWith(t, servers.MariaDB, servers.Options{ServerID: 2})
	p, r := root(t, primary.Addr), root(t, replica.Addr)
	must(t, p, "CREATE DATABASE k", "CREATE TABLE k.t (id INT PRIMARY KEY)", "INSERT INTO k.t VALUES (1)")
	must(t, r,
		fmt.Sprintf("CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT=%d, MASTER_USER='root', "+
			"MASTER_USE_GTID=slave_pos", primary.Port), "START SLAVE")
	waitFor(t, "the first row", func() bool { return rows(r, "SELECT COUNT(*) FROM k.t") == 1 })
	holder, err := r.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = holder.Close() })
	if _, err := holder.ExecContext(t.Context(),
		"SET SESSION sql_log_bin=0; BEGIN; INSERT INTO k.t VALUES (2)"); err != nil {
		t.Fatal(err)
	}
	// A replica applies the transactions of one group commit in parallel and commits them in order.
	must(t, p, "SET GLOBAL binlog_commit_wait_count=4", "SET GLOBAL binlog_commit_wait_usec=60000000")
	failed := make(chan error, 4)
	for id := 2; id <= 5; id++ {
		go func() {
			_, err := p.Exec(fmt.Sprintf("INSERT INTO k.t VALUES (%d)", id))
			failed <- err
		}()
		waitFor(t, "a commit that waits for others", func() bool {
			return id == 5 ||
				rows(p,
					"SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%' AND "+
						"state='Commit'") == id-1
		})
	}
	for range 4 {
		if err := <-failed; err != nil {
			t.Fatal(err)
		}
	}
	return replica
}

// TestPreparedOnDonor clones a replica that has prepared transactions. The clone must start,
// contain only the committed data and report the right position.
func TestPreparedOnDonor(t *testing.T) {
	testenv.Require(t, testenv.Full)
	replica := waitingReplica(t)
	r := root(t, replica.Addr)
	waitFor(t, "transactions that wait for their turn", func() bool {
		return rows(r,
			"SELECT COUNT(*) FROM information_schema.processlist WHERE state='Waiting for prior "+
				"transaction to commit'") > 0
	})
	b := newFixture(t)
	donor := NewDonor(replica.Server, credentials.Login{User: "root"}, t.TempDir())
	cfg := Config{
		Dir: b.dir, Server: b.srv, DB: dba.Open(dba.Config{Network: "unix", Addr: b.srv.Socket(), User: "root"}),
		Log:   slog.New(slog.DiscardHandler),
		Login: credentials.Login{User: "root"}, BeforeSwap: func() error { return nil },
		Renumber: func(context.Context, *flavor.Flavor) error { return nil },
		Release: func(context.Context) error {
			b.releaseCalls++
			return nil
		},
	}
	t.Cleanup(cfg.DB.Close)
	if err := os.MkdirAll(filepath.Join(b.dir, "server"), 0o750); err != nil {
		t.Fatal(err)
	}
	c, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	replace := func(id string) {
		t.Helper()
		err = c.Begin(t.Context(), id, Source{
			Alias: "zone1-102", Host: "127.0.0.1", Port: uint32(replica.Port),
			Fetch: func(ctx context.Context, to io.Writer) error { return donor.Send(ctx, to) },
		})
		if err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the copy", func() bool {
			return c.Status().GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_RECEIVING
		})
		if err := c.Install(id, false); err != nil {
			t.Fatalf("%v: %v", err, c.Status())
		}
		if _, err := c.Advance(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	replace("x")
	t.Cleanup(func() { _ = b.srv.Kill() })
	if _, err := b.srv.Start(t.Context(), mysqld.StartOptions{}); err != nil {
		t.Fatal(err)
	}
	if log := b.srv.LogTail(1 << 20); strings.Contains(log, "prepared") {
		t.Errorf("the server found prepared transactions: %s", log)
	}
	if err := c.Adopt(t.Context(), b.srv.Binary().Flavor); err != nil {
		t.Fatal(err)
	}
	res, err := cfg.DB.Query(t.Context(), "SELECT COUNT(*), MAX(id), @@GLOBAL.gtid_slave_pos FROM k.t")
	if err != nil {
		t.Fatal(err)
	}
	if got := res.Text(0, 0) + " " + res.Text(0, 1) + " " + res.Text(0, 2); got != "1 1 0-1-3" {
		t.Errorf("the copy has (rows, last, position) %s", got)
	}
	// The server is not replicating, so a second clone supersedes the first. It must call Release,
	// and remove the data that the first clone replaced before its transfer starts.
	b.put("data.old", "mine")
	replace("y")
	if b.releaseCalls != 1 || b.marker("data.old") != "" || !exists(b.srv.DataDir()+oldDataSuffix) ||
		c.currentPhase() != adopting {
		t.Errorf("%d Release calls, phase %s, old data %q", b.releaseCalls, c.currentPhase(), b.marker("data.old"))
	}
}
