package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestShardLifecycle takes a shard of three real servers through its lifecycle, on both flavors.
func TestShardLifecycle(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			begin := time.Now()
			s := startShard(t, flavor, 3)
			a, b, c := s.tablets[0], s.tablets[1], s.tablets[2]
			for _, m := range s.tablets {
				st := m.wait("a fenced server without a role", func(st *tabletv1.FullStatus) bool {
					return st.GetServer().GetResponding() && st.GetServer().GetReadOnly() && st.PrimaryTerm == nil &&
						st.GetFenced()
				})
				if pos := st.GetServer().GetExecuted(); pos != "" {
					t.Errorf("a fresh server has position %q", pos)
				}
			}
			t.Logf("three servers set up after %v", time.Since(begin))
			s.setPrimary(1, a.cfg.Alias)
			a.wait("the primary to open", writable)
			b.wait("replication", replicating(a, true))
			c.wait("replication", replicating(a, true))
			st := a.wait("two ackers", lossless)
			if ss := st.GetSemiSync(); !ss.GetSourceEnabled() || ss.GetWaitPoint() != "AFTER_SYNC" ||
				ss.GetTimeoutMs() < 1<<31 {
				t.Errorf("semi-sync is not lossless: %v", ss)
			}
			for _, m := range s.tablets {
				var left []string
				if !m.eventually(func(st *tabletv1.FullStatus) bool {
					left = unexplainedFields(st)
					return len(left) == 0
				}) {
					t.Errorf("%s omits %v without a reason", m.cfg.Alias, left)
				}
				m.wait("two peers that answer", func(st *tabletv1.FullStatus) bool {
					return len(st.GetPeers().GetList()) == 2 && !slices.ContainsFunc(st.GetPeers().GetList(),
						func(p *tabletv1.Peer) bool {
							return p.GetAgent() != tabletv1.Contact_CONTACT_ANSWERS ||
								p.GetServer() != tabletv1.Contact_CONTACT_ANSWERS
						})
				})
			}
			t.Logf("shard ready after %v", time.Since(begin))
			s.mustExec(a, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")

			checkAgentRestart(s, a)
			checkPlannedReparent(s, a, b, c)
			checkCrashRestart(s, b, a)
			checkStopStart(s, c, b)
			s.mustExec(b, "INSERT INTO t VALUES (6)")
			for _, m := range []*member{a, c} {
				m.wait("all rows", func(*tabletv1.FullStatus) bool { return s.count(m) == "6" })
				m.wait("a small lag", func(st *tabletv1.FullStatus) bool {
					return st.GetLag().HeartbeatLag != nil && st.GetLag().GetHeartbeatLag().AsDuration() < 3*time.Second
				})
			}
		})
	}
}

// unexplainedFields lists the fields that a status omits without giving a reason.
func unexplainedFields(st *tabletv1.FullStatus) []string {
	return slices.DeleteFunc(presence.Absent(st), func(field string) bool {
		for part := field; ; {
			if _, ok := st.GetUnknowns()[part]; ok {
				return true
			}
			cut := strings.LastIndexByte(part, '.')
			if cut < 0 {
				break
			}
			part = part[:cut]
		}
		return slices.Contains([]string{
			// Nothing went wrong.
			"lease.confirmations", "lease.granted_term", "lease.granted_left", "lease.revoked_term", "lease.lapsed_at",
			"lease.lapse_reason",
			"host.paused_until",         // the host never paused
			"server.commit_blocked_for", // not the primary
			"redo.oldest_at",            // no redo records
			// No session has blocked the applier.
			"replication.last_ended", "replication.last_ended_at",
		}, field) || slices.Contains([]string{"lease.term", "lease.left", "lease.leadership_left"}, field) &&
			st.GetOwnType() != topov1.TabletType_TABLET_TYPE_PRIMARY ||
			strings.HasPrefix(field, "acknowledged_writes.") && // only a primary writes heartbeats
				st.GetOwnType() != topov1.TabletType_TABLET_TYPE_PRIMARY ||
			strings.HasPrefix(field, "replication.") && !st.GetReplication().GetConfigured() ||
			strings.HasPrefix(field, "lag") && !st.GetReplication().GetConfigured()
	})
}

// TestFailover kills a primary that has an unacknowledged commit and promotes a replica. The client
// must not see that commit succeed, and no acknowledged commit may be lost. The former primary must
// roll the transaction back, save it to a file and rejoin without a clone.
func TestFailover(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			commitErr, b, c := failOver(s, a, s.tablets[1], s.tablets[2])
			if err := <-commitErr; err == nil {
				t.Error("a commit succeeded without a semi-sync ACK")
			}
			for _, m := range []*member{b, c} {
				m.wait("the acknowledged row", func(*tabletv1.FullStatus) bool { return s.count(m) == "1" })
			}
			a.start()
			a.wait("the former primary to join", replicating(b, true))
			if n := s.count(a); n != "1" {
				t.Errorf("the former primary has %s rows", n)
			}
			a.wait("the truncated transactions to be saved", func(st *tabletv1.FullStatus) bool {
				return st.GetErrant().GetFiles() == 1
			})
			r, err := a.client.ListErrant(t.Context(), connect.NewRequest(&tabletv1.ListErrantRequest{}))
			if err != nil || len(r.Msg.GetFiles()) != 1 {
				t.Fatalf("the files: %v, %v", r, err)
			}
			checkSavedInsert(a, r.Msg.GetFiles()[0], "2")
			s.waitSameRows(b, a, c)
		})
	}
}

// lossless reports whether semi-sync is enabled with two replicas connected. A primary that was
// promoted before the replicas registered enables it once they connect.
func lossless(st *tabletv1.FullStatus) bool {
	return st.GetSemiSync().GetSourceEnabled() && st.GetSemiSync().GetClients() == 2
}

// failOver stops the receivers, blocks a commit on its ACK, kills the primary and promotes the most
// advanced replica, as a control node would. It returns the result of the blocked commit, the new
// primary and the other replica.
func failOver(s *shard, a, b, c *member) (_ <-chan error, primary, other *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	var received []gtid.Position
	for _, m := range []*member{b, c} {
		r, err := m.client.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)}))
		if err != nil {
			s.t.Fatalf("stop the receiver of %s: %v", m.cfg.Alias, err)
		}
		pos, err := gtid.Parse(m.server().Binary().Flavor.Kind(), r.Msg.GetReceived())
		if err != nil {
			s.t.Fatal(err)
		}
		received = append(received, pos)
	}
	if gtid.Compare(received[1], received[0]) == gtid.Ahead {
		b, c = c, b
	}
	conn, err := s.app(a, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	commitErr := make(chan error, 1)
	go func() {
		defer conn.Close()
		_, err := conn.Exec(context.WithoutCancel(s.t.Context()), "INSERT INTO t VALUES (2)")
		commitErr <- err
	}()
	a.wait("the commit to wait", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetStuckCommits() > 0 })
	a.kill()
	if err := a.server().Kill(); err != nil {
		s.t.Fatal(err)
	}
	s.setPrimary(2, b.cfg.Alias)
	if _, err := b.client.Promote(ctx,
		connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(2), SemiSync: new(true)})); err != nil {
		s.t.Fatalf("promote: %v", err)
	}
	b.wait("the new primary to open", writable)
	c.wait("the other replica to replicate from the new primary", replicating(b, true))
	s.mustExec(b, "UPDATE t SET id = 1")
	return commitErr, b, c
}

// checkAgentRestart restarts the primary's agent and verifies that the server is unaffected.
func checkAgentRestart(s *shard, m *member) {
	s.t.Helper()
	before := m.status()
	c, err := s.app(m, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	m.kill()
	if _, err := c.Exec(s.t.Context(), "INSERT INTO t VALUES (4)"); err != nil {
		s.t.Fatalf("write while the agent is down: %v", err)
	}
	m.start()
	after := m.wait("the new agent to find its role", func(st *tabletv1.FullStatus) bool {
		return writable(st) && st.Fenced != nil && !st.GetFenced()
	})
	if before.GetServer().GetPid() != after.GetServer().GetPid() {
		s.t.Error("the server was restarted")
	}
	if _, err := c.Exec(s.t.Context(), "INSERT INTO t VALUES (5)"); err != nil {
		s.t.Errorf("the restart of the agent broke a connection: %v", err)
	}
}

// checkPlannedReparent performs a planned reparent as a control node does.
func checkPlannedReparent(s *shard, from, to, third *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	d, err := from.client.Demote(ctx,
		connect.NewRequest(&tabletv1.DemoteRequest{
			Term: proto.Uint64(1), Drain: durationpb.New(100 * time.Millisecond),
		}))
	if err != nil {
		s.t.Fatalf("demote: %v", err)
	}
	if c, err := s.app(from, "shop"); err == nil {
		if _, err := c.Exec(ctx, "INSERT INTO t VALUES (100)"); err == nil {
			s.t.Error("a demoted server accepted a write")
		}
		c.Close()
	}
	// A demotion survives an agent restart.
	from.kill()
	from.start()
	from.wait("the agent to be back", func(st *tabletv1.FullStatus) bool {
		return st.GetServer().GetResponding() && st.OwnType != nil && st.GetFenced()
	})
	if st := from.status(); writable(st) {
		s.t.Fatal("a restarted agent opened a demoted server")
	}
	w, err := to.client.WaitPosition(ctx,
		connect.NewRequest(&tabletv1.WaitPositionRequest{
			Position: new(d.Msg.GetPosition()), Timeout: durationpb.New(10 * time.Second),
		}))
	if err != nil || !w.Msg.GetReached() {
		s.t.Fatalf("the candidate does not reach %s: %v, %v", d.Msg.GetPosition(), w, err)
	}
	s.setPrimary(2, to.cfg.Alias)
	if _, err := to.client.Promote(ctx,
		connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(2), SemiSync: new(true)})); err != nil {
		s.t.Fatalf("promote: %v", err)
	}
	for _, m := range []*member{from, third} {
		_, err := m.client.SetSource(ctx, connect.NewRequest(&tabletv1.SetSourceRequest{
			Term: proto.Uint64(2), SourceAlias: &to.cfg.Alias, Host: new("127.0.0.1"),
			Port: new(uint32(to.cfg.ServerPort)), Acks: new(true),
		}))
		if err != nil {
			s.t.Fatalf("set source of %s: %v", m.cfg.Alias, err)
		}
		m.wait("replication from the new primary", replicating(to, true))
	}
	st := to.wait("the new primary to become writable and reset replication", func(st *tabletv1.FullStatus) bool {
		return writable(st) && !st.GetReplication().GetConfigured()
	})
	if st.GetPrimaryTerm() != 2 {
		s.t.Errorf("the new primary: %v", st)
	}
	if _, err := from.client.Promote(ctx,
		connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(1)})); connect.CodeOf(
		err) != connect.CodeFailedPrecondition {
		s.t.Errorf("a promotion of an old term: %v", err)
	}
}

// checkCrashRestart kills the primary's server and verifies that the agent restarts it as primary.
func checkCrashRestart(s *shard, m, replica *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stream, err := m.client.WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		s.t.Fatal(err)
	}
	defer stream.Close()
	if !stream.Receive() {
		s.t.Fatalf("no status: %v", stream.Err())
	}
	if err := m.server().Kill(); err != nil {
		s.t.Fatal(err)
	}
	// The agent restarts the server immediately but must still report the exit.
	for reported := false; !reported; {
		if !stream.Receive() {
			s.t.Fatalf("the server's exit was not reported: %v", stream.Err())
		}
		sv := stream.Msg().GetStatus().GetServer()
		reported = sv.Running != nil && !sv.GetRunning() && sv.Responding != nil && !sv.GetResponding()
	}
	m.wait("the server to be back and open", writable)
	replica.wait("replication to be back", replicating(m, true))
}

// checkStopStart stops a replica's server, which must stay down, and starts it again.
func checkStopStart(s *shard, m, primary *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stopped, err := m.client.StopServer(ctx,
		connect.NewRequest(&tabletv1.StopServerRequest{KeepDown: new(true)}))
	if err != nil || stopped.Msg.Killed == nil || stopped.Msg.GetKilled() {
		s.t.Fatalf("stop the server: %v, %v", stopped, err)
	}
	m.kill()
	m.start()
	m.wait("the server to stay down", func(st *tabletv1.FullStatus) bool {
		return st.GetServer().Running != nil && !st.GetServer().GetRunning() && st.PrimaryAlias != nil
	})
	if _, err := m.client.StartServer(ctx, connect.NewRequest(&tabletv1.StartServerRequest{})); err != nil {
		s.t.Fatalf("start the server: %v", err)
	}
	m.wait("replication to be back", replicating(primary, true))
}

// TestRestartedBeforeApplied restarts the promotion candidate before it has applied its relay log.
// It must become writable with all received transactions or, if the relay log is lost, not at all.
// No other server may have those transactions.
func TestRestartedBeforeApplied(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, name := range append(servers.Flavors(), servers.MariaDB+" without relay log") {
		t.Run(name, func(t *testing.T) {
			flavor, lost := strings.CutSuffix(name, " without relay log")
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b := s.tablets[1]
			b.wait("the first row", func(*tabletv1.FullStatus) bool { return s.count(b) == "1" })
			ctx := t.Context()
			lock, err := client.Dial(ctx, client.Config{
				Network: "unix", Addr: b.server().Socket(), User: s.creds.DBA.User, Password: s.creds.DBA.Password,
			})
			if err != nil {
				t.Fatal(err)
			}
			defer lock.Close()
			if err := errors.Join(exec(ctx, lock, "BEGIN"), exec(ctx, lock, "SELECT * FROM shop.t")); err != nil {
				// Holds a metadata lock.
				t.Fatal(err)
			}
			s.mustExec(a, "ALTER TABLE t COMMENT 'next'", "INSERT INTO t VALUES (2)")
			positions := b.server().Binary().Flavor.Kind()
			written, err := gtid.Parse(positions, a.wait("its position", writable).GetServer().GetExecuted())
			if err != nil {
				t.Fatal(err)
			}
			b.wait("a row that it has received and not applied", func(st *tabletv1.FullStatus) bool {
				// The third tablet may have acknowledged it.
				received, err := gtid.Parse(positions, st.GetReplication().GetReceived())
				return err == nil && received.Contains(written).IsTrue() &&
					st.GetReplication().GetReceived() != st.GetReplication().GetApplied()
			})
			stopped, err := b.client.StopReceiver(ctx,
				connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)}))
			if err != nil {
				t.Fatal(err)
			}
			a.kill()
			b.kill()
			if err := errors.Join(a.server().Kill(), b.server().Kill()); err != nil {
				t.Fatal(err)
			}
			if lost {
				if err := os.Remove(filepath.Join(b.server().DataDir(), "relay.index")); err != nil {
					t.Fatal(err)
				}
			}
			s.setPrimary(2, b.cfg.Alias)
			b.start()
			if !lost {
				b.wait("it to open", writable)
				if n := s.count(b); n != "2" {
					t.Errorf("it opened with %s rows", n)
				}
				return
			}
			b.wait("the missing transactions to be reported", func(st *tabletv1.FullStatus) bool {
				return strings.Contains(st.GetServer().GetLastError(), "restarted before it had applied") &&
					!writable(st)
			})
			d, err := b.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(2)}))
			if err != nil || !strings.Contains(d.Msg.GetPosition(), stopped.Msg.GetReceived()) {
				t.Errorf("Demote returned %v, %v; received position was %s", d, err, stopped.Msg.GetReceived())
			}
			if _, err := b.client.UndoDemote(ctx,
				connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: proto.Uint64(2)})); connect.CodeOf(
				err) != connect.CodeFailedPrecondition {
				t.Errorf("UndoDemote was not rejected: %v", err)
			}
			if _, err := b.client.StartServer(ctx,
				connect.NewRequest(&tabletv1.StartServerRequest{AcceptDataLoss: new(true)})); err != nil {
				t.Fatal(err)
			}
			b.wait("the server to become writable without the lost transactions", writable)
			if err := b.server().Kill(); err != nil {
				t.Fatal(err)
			}
			b.wait("its server to be down", func(st *tabletv1.FullStatus) bool { return !writable(st) })
			b.wait("it to open again", writable)
		})
	}
}

// TestPromotionBlockedByTableLock verifies that a new primary reports an applier that is blocked on
// a table lock that it may not end, that the former primary does not advise a rebuild, and that the
// shard recovers once the lock is released.
func TestPromotionBlockedByTableLock(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b, ctx := s.tablets[1], t.Context()
			b.restartWithApplierWait(0)
			b.wait("the first row", func(*tabletv1.FullStatus) bool { return s.count(b) == "1" })
			err := b.dba(s.creds).Session(ctx, func(lock *dba.Conn) error {
				if err := lock.Exec(ctx, "LOCK TABLES shop.t READ"); err != nil {
					return err
				}
				// The INSERT cannot be applied in parallel with the DDL.
				s.mustExec(a, "ALTER TABLE t COMMENT 'next'", "INSERT INTO t VALUES (2)")
				ended, err := a.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)}))
				if err != nil {
					return err
				}
				b.wait("it to have received all", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetReceived() == ended.Msg.GetPosition()
				})
				s.setPrimary(2, b.cfg.Alias)
				b.wait("the blocked applier to be reported", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetApplierBlocked() && strings.Contains(st.GetFenceReason(),
						"still applying")
				})
				st := a.wait("the former primary to report why it does not replicate",
					func(st *tabletv1.FullStatus) bool {
						return strings.Contains(st.GetServer().GetLastError(), "refused")
					})
				if why := st.GetServer().GetLastError(); !strings.Contains(why, "no action is needed") {
					t.Errorf("the former primary reports: %s", why)
				}
				shortCtx, cancel := context.WithTimeout(ctx, 15*time.Second) // half of convergeTimeout
				defer cancel()
				next, err := b.client.Demote(shortCtx,
					connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(2)}))
				if err != nil || next.Msg.GetPosition() != ended.Msg.GetPosition() {
					t.Errorf("Demote returned %v, %v; received position is %s", next, err, ended.Msg.GetPosition())
				}
				if err := lock.Exec(ctx, "UNLOCK TABLES"); err != nil {
					return err
				}
				_, err = b.client.UndoDemote(ctx,
					connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: proto.Uint64(2)}))
				if connect.CodeOf(err) == connect.CodeDeadlineExceeded { // the agent keeps retrying
					return nil
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
			b.wait("it to open", writable)
			if n := s.count(b); n != "2" {
				t.Errorf("it opened with %s rows", n)
			}
			a.wait("the former primary to replicate", replicating(b, true))
		})
	}
}

// TestPromotionEndsBlockers promotes a blocked replica by the shard record alone, as when the
// control node dies in a reparent.
func TestPromotionEndsBlockers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b, ctx := s.tablets[1], t.Context()
			b.restartWithApplierWait(time.Hour)
			b.wait("the first row", func(*tabletv1.FullStatus) bool { return s.count(b) == "1" })
			err := b.dba(s.creds).Session(ctx, func(reader *dba.Conn) error {
				if err := reader.Exec(ctx, "BEGIN", "SELECT * FROM shop.t"); err != nil {
					return err
				}
				s.mustExec(a, "ALTER TABLE t ADD n INT")
				b.wait("the reader to be named", func(st *tabletv1.FullStatus) bool {
					return strings.Contains(st.GetReplication().GetBlockedBy(), "shop.t, held by connection")
				})
				_, err := a.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)}))
				if err != nil {
					return err
				}
				s.setPrimary(2, b.cfg.Alias)
				b.wait("an acknowledged write", func(st *tabletv1.FullStatus) bool {
					return st.GetAcknowledgedWrites().GetTerm() == 2
				})
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// restartWithApplierWait restarts the agent with another limit on the applier's wait.
func (m *member) restartWithApplierWait(limit time.Duration) {
	m.kill()
	m.cfg.MaxApplierWait = limit
	m.start()
}
