package repl_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestFenceNeverAnswersOK verifies that fencing never makes a commit succeed without an ACK.
func TestFenceNeverAnswersOK(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, true)
		results := startBlockedCommits(t, s, 3)
		begin := time.Now()
		if err := s.rp.Fence(t.Context()); err != nil {
			t.Fatal(err)
		}
		t.Logf("fenced in %v", time.Since(begin))
		for range 3 {
			if err := <-results; err == nil {
				t.Error("a commit succeeded without a semi-sync ACK")
			}
		}
		if v := s.text(t, "SELECT @@GLOBAL.read_only"); v != "1" {
			t.Errorf("read_only is %s", v)
		}
		if err := s.rp.Fence(t.Context()); err != nil {
			t.Errorf("again: %v", err)
		}
	})
}

// TestPrepareShutdownReleasesLateCommits verifies that no commit waits for an ACK when MariaDB is
// asked to shut down, which would then never end.
func TestPrepareShutdownReleasesLateCommits(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		if flavorKind != "mariadb" {
			t.Skip("no account can write on a fenced MySQL server")
		}
		s := newPrimary(t, flavorKind, true)
		if err := s.rp.Fence(t.Context()); err != nil {
			t.Fatal(err)
		}
		result := make(chan error, 1)
		go func() { result <- s.db.Exec(t.Context(), "INSERT INTO shop.t VALUES (9)") }()
		waitFor(t, "an administrator's commit to wait", func() bool { return stuckCommits(t, s) == 1 })
		if err := s.rp.PrepareShutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the end of the commit", func() bool { return stuckCommits(t, s) == 0 })
		if err := <-result; err == nil {
			t.Error("a commit succeeded without a semi-sync ACK")
		}
	})
}

// TestFenceOnLeaseLossLeavesCommitsWaiting verifies that a primary that loses its lease disconnects
// its clients without reporting success, keeps semi-sync enabled and does not block the agent.
func TestFenceOnLeaseLossLeavesCommitsWaiting(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, true)
		beat := make(chan struct{})
		go func() {
			defer close(beat)
			// Imitates the agent's heartbeat; the result is irrelevant.
			_ = s.db.Exec(t.Context(), "INSERT INTO shop.t VALUES (9)")
		}()
		waitFor(t, "the heartbeat to wait", func() bool { return stuckCommits(t, s) == 1 })
		results := startBlockedCommits(t, s, 3)
		limit := blockedFenceTimeout(flavorKind, time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		err := s.rp.FenceOnLeaseLoss(ctx, s.db)
		if s.fl.IsMariaDB() {
			// MariaDB lets clients reconnect, so read_only must be set regardless of waiting
			// commits.
			if v := s.text(t, "SELECT @@GLOBAL.read_only"); err != nil || v != "1" {
				t.Errorf("read_only is %s: %v", v, err)
			}
		} else if !errors.Is(err, repl.ErrTimeout) {
			t.Fatal(err)
		}
		for range 3 {
			if err := <-results; err == nil {
				t.Error("a commit succeeded without a semi-sync ACK")
			}
		}
		variable := "@@GLOBAL.rpl_semi_sync_source_enabled"
		if s.fl.IsMariaDB() {
			variable = "@@GLOBAL.rpl_semi_sync_master_enabled"
		}
		if v := s.text(t, "SELECT "+variable); v != "1" {
			t.Errorf("%s is %s: waiting commits were unblocked", variable, v)
		}
		r, err := s.db.Query(t.Context(), s.fl.SessionsQuery([]string{s.creds.App.User})+" AND COMMAND <> 'Killed'")
		if err != nil || len(r.Rows) != 0 {
			t.Errorf("sessions of applications: %v, %v", r, err)
		}
	})
}

// TestTermMarkerDeleted verifies that a writable primary does not unblock waiting commits when it
// rewrites a deleted term marker.
func TestTermMarkerDeleted(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, true)
		results := startBlockedCommits(t, s, 1)
		err := s.db.Session(t.Context(), func(c *dba.Conn) error {
			return c.Exec(t.Context(), s.fl.NoBinlog(), "DELETE FROM _pelorus.term_marker")
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.rp.Promote(ctx, repl.Promotion{
			Term: 1, Alias: "zone1-1", Database: "shop", SemiSync: true,
		}); err == nil {
			t.Error("the term marker committed without a semi-sync ACK")
		}
		select {
		case err := <-results:
			t.Errorf("the waiting commit was answered: %v", err)
		default:
		}
		if err := s.rp.Fence(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-results; err == nil {
			t.Error("a commit succeeded without a semi-sync ACK")
		}
	})
}

// TestDemoteDoesNotReleaseCommits verifies that a planned demotion fails instead of making
// unacknowledged commits visible.
func TestDemoteDoesNotReleaseCommits(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, true)
		results := startBlockedCommits(t, s, 2)
		ctx, cancel := context.WithTimeout(t.Context(), blockedFenceTimeout(flavorKind, 3*time.Second))
		defer cancel()
		_, err := s.rp.Demote(ctx, 0)
		if flavorKind == servers.MariaDB {
			// On MariaDB, disconnecting a client ends its wait and commits its rows.
			if err != nil {
				t.Fatal(err)
			}
		} else if !errors.Is(err, repl.ErrTimeout) {
			t.Fatalf("demoted although commits wait: %v", err)
		} else if v := s.text(t, "SELECT @@GLOBAL.rpl_semi_sync_source_enabled"); v != "1" {
			t.Error("semi-sync was turned off")
		}
		for range 2 {
			if err := <-results; err == nil {
				t.Error("a commit succeeded without a semi-sync ACK")
			}
		}
	})
}

// TestDemoteHealthy verifies that a demotion drains and disconnects clients, and that the returned
// position is final.
func TestDemoteHealthy(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, false)
		idle, busy := s.app(t), s.app(t)
		if _, err := idle.Exec(t.Context(), "INSERT INTO shop.t VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		if _, err := busy.Exec(t.Context(), "BEGIN"); err != nil {
			t.Fatal(err)
		}
		if _, err := busy.Exec(t.Context(), "INSERT INTO shop.t VALUES (2)"); err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		d, err := s.rp.Demote(t.Context(), 300*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(begin); took < 300*time.Millisecond {
			t.Errorf("an open transaction got no time to end: %v", took)
		}
		if d.PreparedXA != 0 || d.Position == "" {
			t.Errorf("%+v", d)
		}
		if _, err := busy.Exec(t.Context(), "COMMIT"); err == nil {
			t.Error("a transaction was committed after the demotion")
		}
		again, err := s.rp.Demote(t.Context(), 0)
		if err != nil || again.Position != d.Position || again.IdleSessions != nil {
			t.Errorf("again: %+v, %v; want %+v", again, err, d)
		}
		if n := s.text(t, "SELECT COUNT(*) FROM shop.t"); n != "1" {
			t.Errorf("%s rows", n)
		}
	})
}

// TestDemoteReportsIdleSessions verifies that statements sent on sessions reported as idle change
// nothing, and that a busy session is not reported.
func TestDemoteReportsIdleSessions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, false)
		open, busy := s.app(t), s.app(t)
		for _, sql := range []string{"BEGIN", "INSERT INTO shop.t VALUES (0)"} {
			if _, err := open.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		sent := map[*client.Conn]string{open: "COMMIT"}
		want := []uint32{open.ConnectionID()}
		for i := range 10 {
			c := s.app(t)
			sent[c], want = fmt.Sprintf("INSERT INTO shop.t VALUES (%d)", i+1), append(want, c.ConnectionID())
		}
		slices.Sort(want)
		send(t, busy, "SELECT SLEEP(60)")
		waitFor(t, "the server to have run for long enough, and a statement to be under way", func() bool {
			r, err := s.db.Query(t.Context(), "SHOW GLOBAL STATUS LIKE 'Uptime'")
			if err != nil {
				t.Fatal(err)
			}
			up, err := strconv.Atoi(r.Text(0, 1))
			return err == nil && up >= 6 &&
				s.text(t, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO = 'SELECT SLEEP(60)'") == "1"
		})
		s.rp.BeforeDisconnect(func() {
			for c, sql := range sent {
				send(t, c, sql)
			}
		})
		d, err := s.rp.Demote(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(d.IdleSessions, want) {
			t.Errorf("idle were %v, want %v and not %d", d.IdleSessions, want, busy.ConnectionID())
		}
		for c, sql := range sent {
			if answer, err := c.Wire().ReadPacket(); err == nil && !wire.IsErr(answer) {
				t.Errorf("%s was answered with %x", sql, answer)
			}
		}
		if n := s.text(t, "SELECT COUNT(*) FROM shop.t"); n != "0" {
			t.Errorf("%s rows", n)
		}

		if err := s.rp.EnableWrites(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := s.app(t).Exec(t.Context(), "LOCK TABLES shop.t WRITE"); err != nil { // blocks read_only
			t.Fatal(err)
		}
		if d, err := s.rp.Demote(t.Context(), 0); err != nil || d.IdleSessions != nil {
			t.Errorf("clients that were disconnected before the server was read-only: %+v, %v", d, err)
		}
	})
}

// send sends a statement without reading the response.
func send(t *testing.T, c *client.Conn, sql string) {
	t.Helper()
	if err := c.Wire().WriteCommand(wire.ComQuery, []byte(sql)); err != nil {
		t.Error(err)
	}
}

// TestDemoteEndsDrainEarly verifies that a demotion proceeds as soon as the open transactions have
// ended.
func TestDemoteEndsDrainEarly(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		s := newPrimary(t, flavorKind, false)
		busy := s.app(t)
		for _, sql := range []string{"BEGIN", "INSERT INTO shop.t VALUES (1)"} {
			if _, err := busy.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		committed := make(chan error, 1)
		time.AfterFunc(200*time.Millisecond, func() { // after Demote has seen the transaction
			_, err := busy.Exec(t.Context(), "COMMIT")
			committed <- err
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := s.rp.Demote(ctx, time.Hour)
		if err := errors.Join(err, ctx.Err(), <-committed); err != nil {
			t.Fatal(err)
		}
	})
}
