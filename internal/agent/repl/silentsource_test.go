package repl_test

import (
	"context"
	"io"
	"log/slog"
	"math"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// belowServerTimeouts is shorter than the servers' own timeouts for a silent source, which range
// from 23 s to a minute on any machine.
const belowServerTimeouts = 22 * time.Second

// droppingWriter forwards a limited number of writes, of at most 32 KiB each, and drops the rest.
type droppingWriter struct {
	io.Writer
	left atomic.Int64
}

func (m *droppingWriter) Write(b []byte) (int, error) {
	if m.left.Add(-1) < 0 {
		return len(b), nil
	}
	return m.Writer.Write(b)
}

func (m *droppingWriter) silent() bool { return m.left.Load() < 0 }

// replicateViaDroppingProxy connects a replica to a primary through one connection that drops the
// primary's output after the given number of writes.
func replicateViaDroppingProxy(t *testing.T, r, p *testServer, writes int64) *droppingWriter {
	t.Helper()
	var relay sync.WaitGroup
	t.Cleanup(relay.Wait)
	out, err := net.Dial("tcp", p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close() })
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	responses := new(droppingWriter)
	responses.left.Store(writes)
	relay.Go(func() {
		in, err := ln.Accept()
		if err != nil {
			return
		}
		defer in.Close()
		responses.Writer = in
		relay.Go(func() { _, _ = io.Copy(out, in) }) // until it is closed
		_, _ = io.Copy(responses, out)
	})
	if _, err := r.rp.ReplicateFrom(t.Context(), repl.Source{
		Host: "127.0.0.1", Port: uint32(ln.Addr().(*net.TCPAddr).Port), Acks: true,
	}); err != nil {
		t.Fatal(err)
	}
	return responses
}

// TestSilentInLogin verifies that a receiver can be stopped if its source goes silent during login.
func TestSilentInLogin(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p := newPrimary(t, flavor, false)
		r := newTestServer(t, flavor, 2, p.creds)
		writes := int64(2) // the greeting and MySQL's side of securing the connection
		if r.fl.IsMariaDB() {
			writes = 1
		}
		waitFor(t, "the login", replicateViaDroppingProxy(t, r, p, writes).silent)
		ctx, cancel := context.WithTimeout(t.Context(), belowServerTimeouts)
		defer cancel()
		if _, err := r.rp.StopReceiver(ctx); err != nil {
			t.Fatal(err)
		}
	})
}

// TestSilentInTransaction verifies that a replica can be promoted if its source goes silent
// mid-transaction, and that the partial transaction leaves no rows or locks.
func TestSilentInTransaction(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		checkPromoteWithPartialTransaction(t, flavor,
			"INSERT INTO shop.wide WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s WHERE n < 800) "+
				"SELECT n, REPEAT('x', 5000) FROM s",
			"SELECT 1 FROM shop.wide LIMIT 1")
	})
}

// TestSilentAtBeginning is like TestSilentInTransaction, but only the GTID event has arrived, which
// MySQL has not yet assigned to a worker.
func TestSilentAtBeginning(t *testing.T) {
	testenv.Require(t, testenv.Full)
	checkPromoteWithPartialTransaction(t, servers.MySQL,
		"CREATE TABLE shop.late (id INT /* "+strings.Repeat("x", 4<<20)+" */ PRIMARY KEY)",
		"SELECT 1 FROM performance_schema.replication_applier_status_by_coordinator WHERE PROCESSING_TRANSACTION <> ''")
}

// checkPromoteWithPartialTransaction promotes a replica that has received less than 1 MB of a 4 MB
// write, once the query begun returns a row on it.
func checkPromoteWithPartialTransaction(t *testing.T, flavor, write, begun string) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p := newPrimary(t, flavor, false)
	r := newTestServer(t, flavor, 2, p.creds)
	asAgent := dba.Open(r.db.As(r.creds.DBA.User, r.creds.DBA.Password)) // has fewer KILL privileges than root
	defer asAgent.Close()
	// As the agent's bootstrap does.
	must(r.db.Exec(t.Context(), r.fl.NoBinlog(),
		"ALTER USER root@localhost IDENTIFIED BY "+value.String(r.creds.DBA.Password)))
	r.db = asAgent
	r.rp = repl.New(asAgent, r.fl, r.creds, slog.New(slog.NewTextHandler(t.Output(), nil)))
	must(p.db.Exec(t.Context(), "CREATE TABLE shop.wide (id INT PRIMARY KEY, pad TEXT)"))
	responses := replicateViaDroppingProxy(t, r, p, math.MaxInt64)
	waitFor(t, "the table", func() bool { return r.db.Exec(t.Context(), "DO (SELECT COUNT(*) FROM shop.wide)") == nil })
	responses.left.Store(30)
	must(p.db.Exec(t.Context(), write))
	admin := r.appConfig()
	admin.User, admin.Password = r.creds.DBA.User, r.creds.DBA.Password
	dirty, err := client.Dial(t.Context(), admin)
	must(err)
	defer dirty.Close()
	_, err = dirty.Exec(t.Context(), "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
	must(err)
	waitFor(t, "the beginning of the transaction", func() bool {
		_, rows, err := dirty.QueryAll(t.Context(), begun)
		return err == nil && len(rows) > 0 && responses.silent()
	})
	ctx, cancel := context.WithTimeout(t.Context(), belowServerTimeouts)
	defer cancel()
	_, err = r.rp.Promote(ctx, repl.Promotion{Term: 2, Alias: "zone1-2", Database: "shop"})
	must(err)
	must(r.rp.EnableWrites(ctx))
	must(r.rp.ResetSource(ctx))
	must(r.db.Exec(ctx, "INSERT INTO shop.wide VALUES (1, '')"))
	if n := r.text(t, "SELECT COUNT(*) FROM shop.wide"); n != "1" {
		t.Errorf("%s rows, want the new one alone", n)
	}
}
