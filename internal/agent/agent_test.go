package agent

import (
	"context"
	"errors"
	"slices"
	"strconv"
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
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestShard takes a shard of three real servers through its life, on both families.
func TestShard(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			begin := time.Now()
			s := startShard(t, family, 3)
			a, b, c := s.tablets[0], s.tablets[1], s.tablets[2]
			for _, m := range s.tablets {
				st := m.wait("a fenced server without a role", func(st *tabletv1.FullStatus) bool {
					return st.GetServer().GetResponding() && st.GetServer().GetReadOnly() && st.ReignTerm == nil && st.GetFenced()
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
			if ss := st.GetSemiSync(); !ss.GetSourceEnabled() || ss.GetWaitPoint() != "AFTER_SYNC" || ss.GetTimeoutMs() < 1<<31 {
				t.Errorf("semi-sync is not lossless: %v", ss)
			}
			for _, m := range s.tablets {
				var left []string
				if !m.soon(func(st *tabletv1.FullStatus) bool { left = unexplained(st); return len(left) == 0 }) {
					t.Errorf("%s does not report %v, and does not say why", m.cfg.Alias, left)
				}
				m.wait("two peers that answer", func(st *tabletv1.FullStatus) bool {
					return len(st.GetPeers().GetList()) == 2 && !slices.ContainsFunc(st.GetPeers().GetList(), func(p *tabletv1.Peer) bool {
						return p.GetAgent() != tabletv1.Contact_CONTACT_ANSWERS || p.GetServer() != tabletv1.Contact_CONTACT_ANSWERS
					})
				})
			}
			t.Logf("shard ready after %v", time.Since(begin))
			s.mustExec(a, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")

			agentRestart(s, a)
			planned(s, a, b, c)
			crash(s, b, a)
			stopStart(s, c, b)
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

// unexplained lists the fields that a status lacks without saying why.
func unexplained(st *tabletv1.FullStatus) []string {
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
			"lease.confirmations", "lease.promised_term", "lease.promised_left", "lease.revoked_term", "lease.lapsed_at", "lease.lapse_reason", // nothing went wrong
			"host.paused_until",         // it never stood still
			"server.commit_blocked_for", // it does not reign
			"redo.oldest_at",            // there is none
		}, field) || slices.Contains([]string{"lease.term", "lease.left", "lease.reign_left"}, field) && st.GetOwnType() != topov1.TabletType_TABLET_TYPE_PRIMARY ||
			strings.HasPrefix(field, "replication.") && !st.GetReplication().GetConfigured() ||
			strings.HasPrefix(field, "lag") && !st.GetReplication().GetConfigured()
	})
}

// TestFailover kills a primary that has a commit nobody acknowledged, and promotes a replica. The commit must not have been
// answered OK, no acknowledged one may be lost, and the former primary must not show its extra row as if it were true:
// MariaDB cuts it off and joins, MySQL stays closed and says which transaction it is. In both cases it ends in a file.
func TestFailover(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			s, a := startReign(t, family, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			answer, b, c := failed(s, a, s.tablets[1], s.tablets[2])
			if err := <-answer; err == nil {
				t.Error("a client was told OK for a commit that nobody acknowledged")
			}
			for _, m := range []*member{b, c} {
				m.wait("the acknowledged row", func(*tabletv1.FullStatus) bool { return s.count(m) == "1" })
			}
			a.start()
			if family == servers.MariaDB {
				a.wait("the former primary to join", replicating(b, true))
				if n := s.count(a); n != "1" {
					t.Errorf("the former primary has %s rows", n)
				}
				a.wait("what was cut off to be saved", func(st *tabletv1.FullStatus) bool { return st.GetExtra().GetFiles() == 1 })
				r, err := a.client.ListExtra(t.Context(), connect.NewRequest(&tabletv1.ListExtraRequest{}))
				if err != nil || len(r.Msg.GetFiles()) != 1 {
					t.Fatalf("the files: %v, %v", r, err)
				}
				inserted(a, r.Msg.GetFiles()[0], "2")
				return
			}
			a.wait("the former primary to say what it has", func(st *tabletv1.FullStatus) bool {
				return strings.Contains(st.GetServer().GetLastError(), "transactions that 127.0.0.1:"+strconv.Itoa(b.cfg.ServerPort)+" lacks")
			})
			if st := a.status(); !st.GetServer().GetOfflineMode() || !st.GetServer().GetSuperReadOnly() {
				t.Errorf("the former primary is open: %v", st.GetServer())
			}
			inserted(a, a.saveExtra(2).GetFile(), "2")
			if st := a.clone(2, "rejoin", c); st.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
				t.Fatalf("the copy: %v", st)
			}
			if err := a.install(2, "rejoin"); err != nil {
				t.Fatal(err)
			}
			a.joined(b, true)
			s.same(b, a, c)
		})
	}
}

// lossless says that commits wait for one of two replicas. A primary that opened before the replicas had registered turns
// that on when they are there.
func lossless(st *tabletv1.FullStatus) bool {
	return st.GetSemiSync().GetSourceEnabled() && st.GetSemiSync().GetClients() == 2
}

// failed stops the receivers, lets a commit wait, kills the primary, and promotes the replica that has received most, as control
// would. It returns what the client of the commit is told, the new primary and the other replica.
func failed(s *shard, a, b, c *member) (_ <-chan error, primary, other *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	var received []gtid.Position
	for _, m := range []*member{b, c} {
		r, err := m.client.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)}))
		if err != nil {
			s.t.Fatalf("stop the receiver of %s: %v", m.cfg.Alias, err)
		}
		pos, err := gtid.Parse(m.server().Binary().Flavor.Family(), r.Msg.GetReceived())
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
	answer := make(chan error, 1)
	go func() {
		defer conn.Close()
		_, err := conn.Exec(context.WithoutCancel(s.t.Context()), "INSERT INTO t VALUES (2)")
		answer <- err
	}()
	a.wait("the commit to wait", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetStuckCommits() > 0 })
	a.kill()
	if err := a.server().Kill(); err != nil {
		s.t.Fatal(err)
	}
	s.setPrimary(2, b.cfg.Alias)
	if _, err := b.client.Promote(ctx, connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(2), SemiSync: proto.Bool(true)})); err != nil {
		s.t.Fatalf("promote: %v", err)
	}
	b.wait("the new primary to open", writable)
	c.wait("the other replica to follow the record", replicating(b, true))
	s.mustExec(b, "UPDATE t SET id = 1")
	return answer, b, c
}

// agentRestart ends the primary's agent and starts it again: the server must not notice.
func agentRestart(s *shard, m *member) {
	s.t.Helper()
	before := m.status()
	c, err := s.app(m, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	m.kill()
	if _, err := c.Exec(s.t.Context(), "INSERT INTO t VALUES (4)"); err != nil {
		s.t.Fatalf("a write while the agent is away: %v", err)
	}
	m.start()
	after := m.wait("the new agent to find its role", func(st *tabletv1.FullStatus) bool { return writable(st) && st.Fenced != nil && !st.GetFenced() })
	if before.GetServer().GetPid() != after.GetServer().GetPid() {
		s.t.Error("the server was restarted")
	}
	if _, err := c.Exec(s.t.Context(), "INSERT INTO t VALUES (5)"); err != nil {
		s.t.Errorf("the restart of the agent broke a connection: %v", err)
	}
}

// planned moves the reign from one tablet to another as control does.
func planned(s *shard, from, to, third *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	d, err := from.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1), Drain: durationpb.New(100 * time.Millisecond)}))
	if err != nil {
		s.t.Fatalf("demote: %v", err)
	}
	if c, err := s.app(from, "shop"); err == nil {
		if _, err := c.Exec(ctx, "INSERT INTO t VALUES (100)"); err == nil {
			s.t.Error("a demoted server takes a write")
		}
		c.Close()
	}
	// A demotion outlives the agent.
	from.kill()
	from.start()
	from.wait("the agent to be back", func(st *tabletv1.FullStatus) bool {
		return st.GetServer().GetResponding() && st.OwnType != nil && st.GetFenced()
	})
	if st := from.status(); writable(st) {
		s.t.Fatal("a restarted agent opened a demoted server")
	}
	w, err := to.client.WaitPosition(ctx, connect.NewRequest(&tabletv1.WaitPositionRequest{Position: proto.String(d.Msg.GetPosition()), Timeout: durationpb.New(10 * time.Second)}))
	if err != nil || !w.Msg.GetReached() {
		s.t.Fatalf("the candidate does not reach %s: %v, %v", d.Msg.GetPosition(), w, err)
	}
	s.setPrimary(2, to.cfg.Alias)
	if _, err := to.client.Promote(ctx, connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(2), SemiSync: proto.Bool(true)})); err != nil {
		s.t.Fatalf("promote: %v", err)
	}
	for _, m := range []*member{from, third} {
		_, err := m.client.SetSource(ctx, connect.NewRequest(&tabletv1.SetSourceRequest{
			Term: proto.Uint64(2), SourceAlias: &to.cfg.Alias, Host: proto.String("127.0.0.1"), Port: proto.Uint32(uint32(to.cfg.ServerPort)), Acks: proto.Bool(true),
		}))
		if err != nil {
			s.t.Fatalf("set source of %s: %v", m.cfg.Alias, err)
		}
		m.wait("replication from the new primary", replicating(to, true))
	}
	st := to.wait("the new primary to open and to forget its source", func(st *tabletv1.FullStatus) bool {
		return writable(st) && !st.GetReplication().GetConfigured()
	})
	if st.GetReignTerm() != 2 {
		s.t.Errorf("the new primary: %v", st)
	}
	if _, err := from.client.Promote(ctx, connect.NewRequest(&tabletv1.PromoteRequest{Term: proto.Uint64(1)})); connect.CodeOf(err) != connect.CodeFailedPrecondition {
		s.t.Errorf("a promotion of an old term: %v", err)
	}
}

// crash kills the primary's server: its agent starts it again and it reigns on.
func crash(s *shard, m, replica *member) {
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
	// Its agent starts it again at once, and tells of its death all the same.
	for told := false; !told; {
		if !stream.Receive() {
			s.t.Fatalf("the death of the server is not told: %v", stream.Err())
		}
		sv := stream.Msg().GetStatus().GetServer()
		told = sv.Running != nil && !sv.GetRunning() && sv.Responding != nil && !sv.GetResponding()
	}
	m.wait("the server to be back and open", writable)
	replica.wait("replication to be back", replicating(m, true))
}

// stopStart stops a replica's server, which must stay down, and starts it again.
func stopStart(s *shard, m, primary *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stopped, err := m.client.StopServer(ctx, connect.NewRequest(&tabletv1.StopServerRequest{KeepDown: proto.Bool(true)}))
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

// TestRestartedBeforeApplied: a replica that was chosen to reign, and whose server is restarted before it has applied what it had received, opens with all of
// it, or not at all: MariaDB forgets what it had received, and nobody else may have it.
func TestRestartedBeforeApplied(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			s, a := startReign(t, family, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b := s.tablets[1]
			b.wait("the first row", func(*tabletv1.FullStatus) bool { return s.count(b) == "1" })
			ctx := t.Context()
			lock, err := client.Dial(ctx, client.Config{Network: "unix", Addr: b.server().Socket(), User: s.creds.DBA.User, Password: s.creds.DBA.Password})
			if err != nil {
				t.Fatal(err)
			}
			defer lock.Close()
			if err := errors.Join(exec(ctx, lock, "BEGIN"), exec(ctx, lock, "SELECT * FROM shop.t")); err != nil { // its definition stays as it is
				t.Fatal(err)
			}
			s.mustExec(a, "ALTER TABLE t COMMENT 'next'", "INSERT INTO t VALUES (2)")
			positions := b.server().Binary().Flavor.Family()
			written, err := gtid.Parse(positions, a.wait("its position", writable).GetServer().GetExecuted())
			if err != nil {
				t.Fatal(err)
			}
			b.wait("a row that it has received and not applied", func(st *tabletv1.FullStatus) bool { // the third tablet may have acknowledged it
				received, err := gtid.Parse(positions, st.GetReplication().GetReceived())
				return err == nil && received.Contains(written).IsTrue() && st.GetReplication().GetReceived() != st.GetReplication().GetApplied()
			})
			stopped, err := b.client.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)}))
			if err != nil {
				t.Fatal(err)
			}
			a.kill()
			if err := errors.Join(a.server().Kill(), b.server().Kill()); err != nil {
				t.Fatal(err)
			}
			b.wait("its server to be back", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetResponding() })
			s.setPrimary(2, b.cfg.Alias)
			if family != servers.MariaDB {
				b.wait("it to open", writable)
				if n := s.count(b); n != "2" {
					t.Errorf("it opened with %s rows", n)
				}
				return
			}
			b.wait("it to say what it lacks", func(st *tabletv1.FullStatus) bool {
				return strings.Contains(st.GetServer().GetLastError(), "restarted before it had applied") && !writable(st)
			})
			d, err := b.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(2)}))
			if err != nil || !strings.Contains(d.Msg.GetPosition(), stopped.Msg.GetReceived()) {
				t.Errorf("its reign ends at %v, %v; it had received %s", d, err, stopped.Msg.GetReceived())
			}
			if _, err := b.client.UndoDemote(ctx, connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: proto.Uint64(2)})); connect.CodeOf(err) != connect.CodeFailedPrecondition {
				t.Errorf("it reigns on: %v", err)
			}
			if _, err := b.client.StartServer(ctx, connect.NewRequest(&tabletv1.StartServerRequest{LoseReceived: proto.Bool(true)})); err != nil {
				t.Fatal(err)
			}
			b.wait("it to open without the rest", writable)
			if err := b.server().Kill(); err != nil {
				t.Fatal(err)
			}
			b.wait("its server to be down", func(st *tabletv1.FullStatus) bool { return !writable(st) })
			b.wait("it to open again", writable)
		})
	}
}

// TestLockedSuccessor: a new primary whose applier waits for somebody's lock says so, nobody is advised to throw the former one away, and all
// heals when the lock is gone.
func TestLockedSuccessor(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			s, a := startReign(t, family, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b, ctx := s.tablets[1], t.Context()
			b.wait("the first row", func(*tabletv1.FullStatus) bool { return s.count(b) == "1" })
			err := b.dba(s.creds).Session(ctx, func(lock *dba.Conn) error {
				if err := lock.Exec(ctx, "LOCK TABLES shop.t READ"); err != nil {
					return err
				}
				s.mustExec(a, "ALTER TABLE t COMMENT 'next'", "INSERT INTO t VALUES (2)") // no applier begins the second beside the first
				ended, err := a.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)}))
				if err != nil {
					return err
				}
				b.wait("it to have received all", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetReceived() == ended.Msg.GetPosition()
				})
				s.setPrimary(2, b.cfg.Alias)
				b.wait("it to say what it waits for", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetApplierBlocked() && strings.Contains(st.GetFenceReason(), "not through yet")
				})
				st := a.wait("it to say why it does not follow", func(st *tabletv1.FullStatus) bool { return strings.Contains(st.GetServer().GetLastError(), "refused") })
				if why := st.GetServer().GetLastError(); !strings.Contains(why, "nothing is to be done here") {
					t.Errorf("the former primary says: %s", why)
				}
				soon, cancel := context.WithTimeout(ctx, 15*time.Second) // half of what an attempt to open may take
				defer cancel()
				next, err := b.client.Demote(soon, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(2)}))
				if err != nil || next.Msg.GetPosition() != ended.Msg.GetPosition() {
					t.Errorf("its reign ends at %v, %v; it has received %s", next, err, ended.Msg.GetPosition())
				}
				if err := lock.Exec(ctx, "UNLOCK TABLES"); err != nil {
					return err
				}
				_, err = b.client.UndoDemote(ctx, connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: proto.Uint64(2)}))
				if connect.CodeOf(err) == connect.CodeDeadlineExceeded { // the agent goes on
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
			a.wait("it to follow", replicating(b, true))
		})
	}
}
