package repl_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// testServer is a server with accounts, sidecar and semi-sync, but without an agent.
type testServer struct {
	*servers.Server
	db    *dba.DB
	rp    *repl.Repl
	fl    *flavor.Flavor
	creds credentials.Credentials
}

func newTestServer(t *testing.T, flavorKind string, id uint32, creds credentials.Credentials) *testServer {
	t.Helper()
	s := &testServer{Server: servers.StartWith(t, flavorKind, servers.Options{ServerID: id}), creds: creds}
	s.db = dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
	t.Cleanup(s.db.Close)
	var err error
	if s.fl, _, err = flavor.Detect(s.Version); err != nil {
		t.Fatal(err)
	}
	statements := append([]string{s.fl.NoBinlog()},
		bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, bootstrap.SidecarVersion)...)
	for _, a := range []flavor.Account{
		{User: creds.DBA.User, Password: creds.DBA.Password, Role: flavor.RoleDBA}, {
			User: creds.App.User, Password: creds.App.Password, Role: flavor.RoleApp,
		}, {User: creds.Repl.User, Password: creds.Repl.Password, Role: flavor.RoleRepl},
	} {
		statements = append(statements, s.fl.CreateAccount(a)...)
		statements = append(statements, s.fl.Grants(a, "shop")...)
	}
	for _, i := range s.fl.InstallSemiSync(nil) {
		statements = append(statements, i.SQL)
	}
	err = s.db.Session(t.Context(), func(c *dba.Conn) error { return c.Exec(t.Context(), statements...) })
	if err != nil {
		t.Fatal(err)
	}
	s.rp = repl.New(s.db, s.fl, creds, slog.New(slog.DiscardHandler))
	return s
}

func (s *testServer) source() repl.Source {
	return repl.Source{Host: "127.0.0.1", Port: uint32(s.Port), Acks: true}
}

func (s *testServer) appConfig() client.Config {
	return client.Config{
		Network: "tcp", Addr: net.JoinHostPort("127.0.0.1", s.Addr[strings.LastIndexByte(s.Addr, ':')+1:]),
		User: s.creds.App.User, Password: s.creds.App.Password,
	}
}

func (s *testServer) app(t *testing.T) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), s.appConfig())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (s *testServer) text(t *testing.T, query string) string {
	t.Helper()
	r, err := s.db.Query(t.Context(), query)
	if err != nil {
		t.Fatal(err)
	}
	return r.Text(0, 0)
}

func forEachFlavor(t *testing.T, f func(t *testing.T, flavorKind string)) {
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) { f(t, flavorKind) })
	}
}

// newPrimary returns a writable primary in term 1 with one table, with or without semi-sync.
func newPrimary(t *testing.T, flavorKind string, semiSync bool) *testServer {
	t.Helper()
	s := newTestServer(t, flavorKind, 1, credentials.Generate())
	ctx := t.Context()
	if _, err := s.rp.Promote(ctx, repl.Promotion{Term: 1, Alias: "zone1-1", Database: "shop"}); err != nil {
		t.Fatal(err)
	}
	if err := s.rp.EnableWrites(ctx); err != nil {
		t.Fatal(err)
	}
	if err := s.db.Exec(ctx, "CREATE TABLE shop.t (id INT PRIMARY KEY)"); err != nil {
		t.Fatal(err)
	}
	if semiSync {
		if _, err := s.rp.Promote(ctx, repl.Promotion{
			Term: 1, Alias: "zone1-1", Database: "shop", SemiSync: true,
		}); err != nil {
			t.Fatal(err)
		}
	}
	checkIsPrimary(t, s, 1)
	return s
}

func checkIsPrimary(t *testing.T, s *testServer, term uint64) {
	t.Helper()
	if ok, err := s.rp.IsPrimary(t.Context(), term); err != nil || !ok {
		t.Fatalf("IsPrimary in term %d: %v, %v", term, ok, err)
	}
}

// startBlockedCommits starts n writes that no replica will acknowledge, and waits until they are
// blocked.
func startBlockedCommits(t *testing.T, s *testServer, n int) <-chan error {
	t.Helper()
	before := stuckCommits(t, s)
	results := make(chan error, n)
	for i := range n {
		c := s.app(t)
		go func() {
			_, err := c.Exec(context.WithoutCancel(t.Context()), "INSERT INTO shop.t VALUES ("+string(rune('1'+i))+")")
			results <- err
		}()
	}
	waitFor(t, "commits to wait", func() bool { return stuckCommits(t, s) == before+n })
	return results
}

// stuckCommits returns the number of sessions that wait for a semi-sync ACK.
func stuckCommits(t *testing.T, s *testServer) (n int) {
	t.Helper()
	r, err := s.db.Query(t.Context(), "SHOW PROCESSLIST")
	if err != nil {
		t.Fatal(err)
	}
	for i := range r.Rows {
		if s.fl.IsStuckCommit(r.Map(i)["State"]) {
			n++
		}
	}
	return n
}

func waitFor(t *testing.T, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
		<-tick.C
	}
}

// blockedFenceTimeout returns the timeout for a fence that unacknowledged commits block on MySQL
// but not on MariaDB.
func blockedFenceTimeout(flavorKind string, onMySQL time.Duration) time.Duration {
	if flavorKind == servers.MariaDB {
		return time.Minute
	}
	return onMySQL
}

// TestReplicateFrom sets up replication, checks idempotence, holds and releases the receiver, and
// repoints a former primary.
func TestReplicateFrom(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, false)
		r := newTestServer(t, flavorKind, 2, p.creds)
		ctx := t.Context()
		changed, err := r.rp.ReplicateFrom(ctx, p.source())
		if err != nil || !changed {
			t.Fatalf("ReplicateFrom: %v, %v", changed, err)
		}
		if changed, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil || changed {
			t.Fatalf("an already configured replica was changed: %v, %v", changed, err)
		}
		if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		pos := p.text(t, "SELECT @@GLOBAL."+positionVariable(flavorKind))
		if reached, at, err := r.rp.WaitPosition(ctx, pos, 10*time.Second); err != nil || !reached {
			t.Fatalf("wait for %s: %v, at %s, %v", pos, reached, at, err)
		}
		if reached, _, err := p.rp.WaitPosition(ctx, pos, time.Second); err != nil || !reached {
			t.Fatalf("a primary is at its own position: %v, %v", reached, err)
		}
		if _, _, err := r.rp.WaitPosition(ctx, "rubbish", time.Second); !errors.Is(err, repl.ErrInvalid) {
			t.Errorf("rubbish: %v", err)
		}
		keepReceiverStopped(t, p, r)
		swapRoles(t, p, r)
	})
}

// TestChangeSourceWithBusyApplier verifies that a MySQL replica with a blocked applier changes its
// source immediately and keeps its relay log.
func TestChangeSourceWithBusyApplier(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := newPrimary(t, servers.MySQL, false)
	r := newTestServer(t, servers.MySQL, 2, p.creds)
	ctx := t.Context()
	if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
		t.Fatal(err)
	}
	if reached, at, err := r.rp.WaitPosition(ctx, p.text(t, "SELECT @@GLOBAL.gtid_executed"),
		20*time.Second); err != nil || !reached {
		t.Fatalf("the replica did not catch up: at %s, %v", at, err)
	}
	err := r.db.Session(ctx, func(blocker *dba.Conn) error {
		if err := blocker.Exec(ctx, "LOCK TABLES shop.t READ"); err != nil {
			return err
		}
		if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
			return err
		}
		has := p.text(t, "SELECT @@GLOBAL.gtid_executed")
		waitFor(t, "the row to be received", func() bool {
			return r.text(t,
				"SELECT GTID_SUBSET('"+has+
					"', CONCAT(@@GLOBAL.gtid_executed, ',', RECEIVED_TRANSACTION_SET)) FROM "+
					"performance_schema.replication_connection_status") == "1"
		})
		other := p.source() // the same server by another name
		other.Host = "localhost"
		changed, err := r.rp.ReplicateFrom(ctx, other)
		if err == nil && !changed {
			err = errors.New("ReplicateFrom changed nothing")
		}
		if err == nil &&
			r.text(t, "SELECT HOST FROM performance_schema.replication_connection_configuration") != "localhost" {
			err = errors.New("it has its old source")
		}
		return err // the applier is blocked until here
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (2)"); err != nil {
		t.Fatal(err)
	}
	if reached, at, err := r.rp.WaitPosition(ctx, p.text(t, "SELECT @@GLOBAL.gtid_executed"),
		20*time.Second); err != nil || !reached {
		t.Fatalf("the replica did not resume: at %s, %v", at, err)
	}
	if n := r.text(t, "SELECT COUNT(*) FROM shop.t"); n != "2" {
		t.Errorf("%s rows, want 2", n)
	}
}

// TestErrant verifies that a server with an errant transaction is refused as a replica and left
// read-only.
func TestErrant(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p, r := newPrimaryAndReplica(t, flavorKind)
		ctx := t.Context()
		waitFor(t, "the replica to have all", func() bool {
			return r.text(t, "SELECT @@GLOBAL."+positionVariable(flavorKind)) == p.text(t,
				"SELECT @@GLOBAL."+positionVariable(flavorKind))
		})
		if err := r.db.Exec(ctx, r.fl.StopReplication(), r.fl.ResetReplica()); err != nil {
			t.Fatal(err)
		}
		if err := r.db.Exec(ctx, append(r.fl.Unfence(), "INSERT INTO shop.t VALUES (666)")...); err != nil {
			t.Fatal(err)
		}
		_, err := r.rp.ReplicateFrom(ctx, p.source())
		if !errors.Is(err, repl.ErrRefused) {
			t.Fatalf("a server with an errant transaction joined: %v", err)
		}
		t.Log(err)
		if v := r.text(t, "SELECT @@GLOBAL.read_only"); v != "1" {
			t.Error("it was left writable")
		}
	})
}

// TestApplierStaysStoppedAfterLocalWrite verifies that a MariaDB replica with a local write stops
// at the primary's next transaction. The applier must not be restarted, because it might skip that
// transaction.
func TestApplierStaysStoppedAfterLocalWrite(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := newPrimary(t, servers.MariaDB, false)
	r := newTestServer(t, servers.MariaDB, 2, p.creds)
	ctx := t.Context()
	if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the replica to have all", func() bool {
		return r.text(t, "SELECT @@GLOBAL.gtid_current_pos") == p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	})
	if err := r.db.Exec(ctx, "INSERT INTO shop.t VALUES (666)"); err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the applier to stop", func() bool {
		st, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
		if err != nil {
			t.Fatal(err)
		}
		return len(st.Rows) == 1 && st.Map(0)["Last_SQL_Errno"] == "1950" && st.Map(0)["Slave_SQL_Running"] == "No"
	})
	if changed, err := r.rp.ReplicateFrom(ctx, p.source()); changed || err == nil ||
		!strings.Contains(err.Error(), "1950") {
		t.Errorf("it was started again: %v, %v", changed, err)
	}
}

// TestAdjustSemiSync verifies that semi-sync is enabled once a replica can send ACKs, and stays
// enabled when the replica is lost.
func TestAdjustSemiSync(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, false)
		ctx := t.Context()
		if changed, err := p.rp.AdjustSemiSync(ctx, true, false); !errors.Is(err, repl.ErrNoAckers) || changed {
			t.Fatalf("without any replica: %v, %v", changed, err)
		}
		r := newTestServer(t, flavorKind, 2, p.creds)
		if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "semi-sync to be turned on", func() bool {
			changed, err := p.rp.AdjustSemiSync(ctx, true, false)
			if err != nil && !errors.Is(err, repl.ErrNoAckers) {
				t.Fatal(err)
			}
			return changed
		})
		if err := p.db.Exec(ctx, shortTimeout(flavorKind)); err != nil {
			t.Fatal(err)
		}
		if changed, err := p.rp.AdjustSemiSync(ctx, true, false); err != nil || !changed {
			t.Errorf("commits that do not wait for long enough: %v, %v", changed, err)
		}
		if _, err := p.app(t).Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		for _, c := range []struct{ want, allowDisable, changed bool }{
			{true, false, false}, {false, false, false}, {false, true, true}, {false, true, false},
		} {
			if changed, err := p.rp.AdjustSemiSync(ctx, c.want, c.allowDisable); err != nil || changed != c.changed {
				t.Errorf("%+v: %v, %v", c, changed, err)
			}
		}
	})
}

// shortTimeout makes commits fall back to asynchronous replication.
func shortTimeout(flavorKind string) string {
	if flavorKind == servers.MariaDB {
		return "SET GLOBAL rpl_semi_sync_master_timeout=1000"
	}
	return "SET GLOBAL rpl_semi_sync_source_timeout=1000"
}

// TestRestoreAcks verifies that a receiver that connected without semi-sync is restarted so that it
// sends ACKs.
func TestRestoreAcks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, true)
		r := newTestServer(t, flavorKind, 2, p.creds)
		ctx := t.Context()
		src := p.source()
		src.Acks = false
		if _, err := r.rp.ReplicateFrom(ctx, src); err != nil {
			t.Fatal(err)
		}
		connected := func() bool {
			res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
			if err != nil {
				t.Fatal(err)
			}
			row := res.Map(0)
			rs, state := r.fl.ParseReplicaStatus(row), row["Replica_IO_State"]+row["Slave_IO_State"]
			// The receiver reports Yes before it requests the binlog dump, which is when semi-sync
			// is negotiated.
			return rs.Receiver != nil && *rs.Receiver == "Yes" && strings.HasSuffix(state, "to send event")
		}
		waitFor(t, "the receiver to be connected without semi-sync", connected)
		res, err := r.db.Query(ctx, r.fl.SemiSyncVariablesQuery())
		if err != nil {
			t.Fatal(err)
		}
		semi := r.fl.DetectSemiSync(res.Pairs())
		// Enabling semi-sync has no effect until the receiver reconnects.
		if err := r.db.Exec(ctx, semi.SetReplica(true)...); err != nil {
			t.Fatal(err)
		}
		src.Acks = true
		active := func() bool {
			st, err := r.db.Query(ctx, r.fl.SemiSyncStatusQuery())
			if err != nil {
				t.Fatal(err)
			}
			a := semi.ParseSemiSync(nil, st.Pairs()).ReplicaActive
			return a != nil && *a
		}
		if active() {
			t.Fatal("it acknowledges already: the test proves nothing")
		}
		waitFor(t, "the replica to acknowledge", func() bool {
			if _, err := r.rp.ReplicateFrom(ctx, src); err != nil {
				t.Fatal(err)
			}
			return active()
		})
		for _, c := range []struct{ acks, preset, changed bool }{
			{true, false, false}, {false, false, true}, {false, false, false}, {true, true, true},
		} {
			if c.preset {
				if err := r.db.Exec(ctx, semi.SetReplica(c.acks)...); err != nil {
					t.Fatal(err)
				}
			}
			if changed, err := r.rp.SetAcks(ctx, c.acks); err != nil || changed != c.changed {
				t.Fatalf("%+v: %v, %v", c, changed, err)
			}
			waitFor(t, "the replica-side setting to take effect", func() bool {
				return active() == c.acks && connected()
			})
		}
		// Such a change can permanently stop a MySQL receiver that is still connecting.
		for range 10 {
			if err := r.db.Exec(ctx,
				append(semi.SetReplica(true), r.fl.StopReceiver(), r.fl.StartReceiver())...); err != nil {
				t.Fatal(err)
			}
			if _, err := r.rp.SetAcks(ctx, false); err != nil {
				t.Fatal(err)
			}
			waitFor(t, "the receiver to be connected without semi-sync", func() bool {
				return !active() && connected()
			})
		}
	})
}

func positionVariable(flavorKind string) string {
	if flavorKind == servers.MariaDB {
		return "gtid_current_pos"
	}
	return "gtid_executed"
}

func keepReceiverStopped(t *testing.T, p, r *testServer) {
	t.Helper()
	ctx := t.Context()
	got, err := r.rp.StopReceiver(ctx)
	if err != nil || got.Applied == nil || got.Received == nil || *got.Received != *got.Applied {
		t.Fatalf("stop the receiver: %+v, %v", got, err)
	}
	held := p.source()
	held.KeepReceiverStopped = true
	if changed, err := r.rp.ReplicateFrom(ctx, held); err != nil || changed {
		t.Fatalf("a held receiver was started: %v, %v", changed, err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (2)"); err != nil {
		t.Fatal(err)
	}
	if reached, _, err := r.rp.WaitPosition(ctx, p.text(t, "SELECT @@GLOBAL."+positionVariable(p.Flavor)),
		200*time.Millisecond); err != nil || reached {
		t.Fatalf("a replica advanced with its receiver stopped: %v, %v", reached, err)
	}
	if err := r.rp.StartReceiver(ctx); err != nil {
		t.Fatal(err)
	}
}

// swapRoles promotes the replica and makes the former primary replicate from it.
func swapRoles(t *testing.T, p, r *testServer) {
	t.Helper()
	ctx := t.Context()
	d, err := p.rp.Demote(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	if reached, at, err := r.rp.WaitPosition(ctx, d.Position, 10*time.Second); err != nil || !reached {
		t.Fatalf("wait for %s: %v, at %s, %v", d.Position, reached, at, err)
	}
	if _, err := r.rp.Promote(ctx,
		repl.Promotion{Term: 2, Alias: "zone1-2", Database: "shop", SemiSync: true}); err != nil {
		t.Fatal(err)
	}
	if err := r.rp.EnableWrites(ctx); err != nil {
		t.Fatal(err)
	}
	checkIsPrimary(t, r, 2)
	if err := r.rp.ResetSource(ctx); err != nil {
		t.Fatal(err)
	}
	if res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery()); err != nil || len(res.Rows) != 0 {
		t.Errorf("a primary with a source: %v, %v", res, err)
	}
	checkIsPrimary(t, r, 2)
	if _, err := r.rp.Promote(ctx, repl.Promotion{Term: 1, Alias: "zone1-2", Database: "shop"}); !errors.Is(err,
		repl.ErrRefused) {
		t.Errorf("a promotion for an older term: %v", err)
	}
	if _, err := p.rp.ReplicateFrom(ctx, r.source()); err != nil {
		t.Fatal(err)
	}
	c := r.app(t)
	if _, err := c.Exec(ctx, "INSERT INTO shop.t VALUES (3)"); err != nil {
		t.Fatalf("a write that the former primary acknowledges: %v", err)
	}
	pos := r.text(t, "SELECT @@GLOBAL."+positionVariable(r.Flavor))
	if reached, at, err := p.rp.WaitPosition(ctx, pos, 10*time.Second); err != nil || !reached {
		t.Fatalf("the former primary does not reach %s: at %s, %v", pos, at, err)
	}
	if n := p.text(t, "SELECT COUNT(*) FROM shop.t"); n != "3" {
		t.Errorf("%s rows on the former primary", n)
	}
}
