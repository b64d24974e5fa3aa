package agent

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// partitionableStore is a topology store that can be made unreachable for one tablet.
type partitionableStore struct {
	topo.Store
	unreachable atomic.Bool
}

var errTopoUnreachable = errors.New("the topology is unreachable")

func (f *partitionableStore) Get(ctx context.Context, key string) (topo.KV, error) {
	if f.unreachable.Load() {
		return topo.KV{}, errTopoUnreachable
	}
	return f.Store.Get(ctx, key)
}

func (f *partitionableStore) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	if f.unreachable.Load() {
		return nil, 0, errTopoUnreachable
	}
	return f.Store.List(ctx, prefix)
}

func (f *partitionableStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if f.unreachable.Load() {
		return 0, errTopoUnreachable
	}
	return f.Store.Txn(ctx, cmps, ops)
}

func (f *partitionableStore) Grant(ctx context.Context, ttl time.Duration) (topo.LeaseID, error) {
	if f.unreachable.Load() {
		return 0, errTopoUnreachable
	}
	return f.Store.Grant(ctx, ttl)
}

func (f *partitionableStore) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	if f.unreachable.Load() {
		return 0, errTopoUnreachable
	}
	return f.Store.KeepAlive(ctx, id)
}

// startPartitionableShard starts a shard of three tablets. The first is primary with two semi-sync
// replicas and can be partitioned from the topology.
func startPartitionableShard(t *testing.T, flavor string) (*shard, *partitionableStore) {
	t.Helper()
	s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)",
		"INSERT INTO t VALUES ()")
	store := &partitionableStore{Store: s.store}
	a.kill()
	a.store, a.cfg.Lease = store, leadership.LeaseTTL
	a.start()
	a.wait("the new agent to hold the lease", holdsLease)
	return s, store
}

func holdsLease(st *tabletv1.FullStatus) bool {
	l := st.GetLease()
	return l.GetHeld() && l.GetTopologyReachable() && l.GetTerm() == 1 && l.GetLeft().AsDuration() > 0 &&
		l.LeadershipLeft != nil && writable(st)
}

// writer inserts rows over one connection until it fails or is told to stop.
type writer struct {
	stop context.CancelFunc
	// last is the Unix time in nanoseconds of the last successful insert, or of the writer's start.
	last atomic.Int64
	done chan error
}

func (s *shard) write(m *member) *writer {
	s.t.Helper()
	c, err := s.app(m, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{stop: cancel, done: make(chan error, 1)}
	w.last.Store(time.Now().UnixNano())
	s.t.Cleanup(cancel)
	go func() {
		defer c.Close()
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for ctx.Err() == nil {
			if _, err := c.Exec(context.WithoutCancel(ctx), "INSERT INTO t VALUES ()"); err != nil {
				w.done <- err
				return
			}
			w.last.Store(time.Now().UnixNano())
			<-tick.C
		}
		w.done <- nil
	}()
	return w
}

// TestLeadership takes a primary through the failures that can affect its lease.
func TestLeadership(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			s, store := startPartitionableShard(t, flavor)
			checkLeaseRecord(s)
			checkTopologyOutage(s, store)
			checkAgentOutage(s)
			checkIsolatedPrimary(s, store)
			checkRemoteFence(s)
			checkRevocation(s)
		})
	}
}

func checkLeaseRecord(s *shard) {
	s.t.Helper()
	a := s.tablets[0]
	rec, _, err := s.topo.Lease(s.t.Context(), "shop", "-80")
	if err != nil || rec.GetAlias() != a.cfg.Alias || rec.GetTerm() != 1 || rec.GetIncarnation() == "" {
		s.t.Errorf("lease %v, %v", rec, err)
	}
	if st := a.status(); st.GetPrimaryTerm() != 1 {
		s.t.Errorf("the last term recorded on the server is %d", st.GetPrimaryTerm())
	}
	if l := s.tablets[1].status().GetLease(); l.GetHeld() || l.Held == nil || l.TopologyReachable != nil ||
		l.LeadershipLeft != nil || l.Term != nil {
		s.t.Errorf("a replica reports a lease: %v", l)
	}
}

// checkTopologyOutage partitions the primary from the topology for several lease periods. Lease
// grants from the other tablets must keep its clients unaffected.
func checkTopologyOutage(s *shard, store *partitionableStore) {
	s.t.Helper()
	a := s.tablets[0]
	outage := 10 * time.Second
	if testenv.AtLeast(testenv.Long) {
		outage = time.Minute
	}
	w := s.write(a)
	store.unreachable.Store(true)
	over := time.NewTimer(outage)
	defer over.Stop()
	a.wait("lease grants from the other tablets", func(st *tabletv1.FullStatus) bool {
		l := st.GetLease()
		return !l.GetHeld() && l.TopologyReachable != nil && !l.GetTopologyReachable() && l.LeadershipLeft != nil &&
			len(l.GetConfirmations().GetList()) == 2
	})
	if l := s.tablets[1].status().GetLease(); l.GetGrantedTerm() != 1 || l.GetGrantedLeft().AsDuration() <= 0 {
		s.t.Errorf("a tablet that has confirmed reports %v", l)
	}
	select {
	case <-over.C:
	case err := <-w.done:
		s.t.Fatalf("a write failed during the topology outage: %v", err)
	}
	store.unreachable.Store(false)
	a.wait("the lease to be taken again", holdsLease)
	w.stop()
	if err := <-w.done; err != nil {
		s.t.Errorf("a write failed when the topology came back: %v", err)
	}
	if st := a.status(); st.GetLease().LapsedAt != nil {
		s.t.Errorf("the lease lapsed: %v", st.GetLease())
	}
}

// checkAgentOutage stops the agent until its lease expires. The server must keep serving, and the
// restarted agent must continue the term.
func checkAgentOutage(s *shard) {
	s.t.Helper()
	a := s.tablets[0]
	w := s.write(a)
	a.kill()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	for rec := range s.topo.WatchLease(ctx, "shop", "-80") {
		if rec == nil {
			break
		}
	}
	if ctx.Err() != nil {
		s.t.Fatal("the lease of a dead agent did not expire")
	}
	a.start()
	a.wait("the new agent to take the lease", holdsLease)
	w.stop()
	if err := <-w.done; err != nil {
		s.t.Errorf("a write failed while the agent was down: %v", err)
	}
}

// checkIsolatedPrimary partitions the primary from the topology and from its peers. The server must
// be fenced before the lease expires, and lease grants alone must make it writable again.
func checkIsolatedPrimary(s *shard, store *partitionableStore) {
	s.t.Helper()
	a := s.tablets[0]
	w := s.write(a)
	for _, m := range s.tablets[1:] {
		m.kill()
	}
	isolatedAt := time.Now()
	store.unreachable.Store(true)
	if err := <-w.done; err == nil {
		s.t.Fatal("the writer ended by itself")
	}
	wrote := time.Unix(0, w.last.Load()).Sub(isolatedAt)
	s.t.Logf("the last write succeeded %v after the primary was isolated", wrote.Round(time.Millisecond))
	// The last renewal completed before the partition, so the lease expires at most one TTL after
	// it.
	if wrote >= leadership.LeaseTTL {
		s.t.Errorf("a write succeeded %v after the partition, when the lease had expired", wrote)
	}
	st := a.wait("the server to be fenced", func(st *tabletv1.FullStatus) bool {
		return st.GetFenced() && st.GetServer().GetReadOnly()
	})
	if st.GetLease().GetLapseReason() == "" || st.GetLease().LeadershipLeft != nil {
		s.t.Errorf("status of the isolated primary: %v", st.GetLease())
	}
	if at := st.GetLease().GetLapsedAt().AsTime().Sub(isolatedAt); at > leadership.LeaseTTL {
		s.t.Errorf("the lease lapsed %v after the partition", at)
	}
	if c, err := s.app(a, "shop"); err == nil {
		if _, err := c.Exec(s.t.Context(), "INSERT INTO t VALUES ()"); err == nil {
			s.t.Error("the isolated primary accepted a write")
		}
		c.Close()
	}
	for _, m := range s.tablets[1:] {
		m.start()
	}
	a.wait("the server to become writable through lease grants", func(st *tabletv1.FullStatus) bool {
		return writable(st) && !st.GetFenced() && !st.GetLease().GetHeld()
	})
	s.mustExec(a, "INSERT INTO t VALUES ()")
	store.unreachable.Store(false)
	a.wait("the lease", holdsLease)
}

// checkRemoteFence has another tablet fence a server whose agent is dead.
func checkRemoteFence(s *shard) {
	s.t.Helper()
	ctx := s.t.Context()
	a, b := s.tablets[0], s.tablets[1]
	fenceServer := func(term uint64, alias string) (*connect.Response[tabletv1.FenceServerResponse], error) {
		return b.client.FenceServer(ctx, connect.NewRequest(&tabletv1.FenceServerRequest{Term: &term, Alias: &alias}))
	}
	if _, err := fenceServer(0, a.cfg.Alias); connect.CodeOf(err) != connect.CodeFailedPrecondition {
		s.t.Errorf("fence with a stale term: %v", err)
	}
	if _, err := fenceServer(1, b.cfg.Alias); connect.CodeOf(err) != connect.CodeInvalidArgument {
		s.t.Errorf("tablet asked to fence itself: %v", err)
	}
	w := s.write(a)
	a.kill()
	r, err := fenceServer(1, a.cfg.Alias)
	if err != nil || !r.Msg.GetReadOnly() || !r.Msg.GetWasWritable() {
		s.t.Fatalf("fence the server of a dead agent: %v, %v", r, err)
	}
	if err := <-w.done; err == nil {
		s.t.Error("clients were not disconnected")
	}
	if r, err = fenceServer(1, a.cfg.Alias); err != nil || r.Msg.GetWasWritable() {
		s.t.Errorf("fence it again: %v, %v", r, err)
	}
	checkReopen(s, a)
	if r, err = fenceServer(1, a.cfg.Alias); err != nil || !r.Msg.GetWasWritable() {
		s.t.Errorf("fence it once more: %v, %v", r, err)
	}
	a.start() // it is still the shard's primary
	a.wait("the lease to be reacquired", holdsLease)
	a.wait("the server to be unfenced", func(st *tabletv1.FullStatus) bool { return !st.GetFenced() })
}

// checkReopen verifies that a remotely fenced server can be reopened unless it has restarted since.
func checkReopen(s *shard, m *member) {
	s.t.Helper()
	addr, admin := net.JoinHostPort("127.0.0.1", strconv.Itoa(m.cfg.ServerPort)), fence.Account{
		User: s.creds.DBA.User, Password: s.creds.DBA.Password,
	}
	if err := fence.Reopen(s.t.Context(), addr, admin, time.Hour); !errors.Is(err, fence.ErrRestarted) {
		s.t.Errorf("reopen a server with too short an uptime: %v", err)
	}
	if err := fence.Reopen(s.t.Context(), addr, admin, 0); err != nil {
		s.t.Fatal(err)
	}
	s.mustExec(m, "INSERT INTO t VALUES ()")
}

// checkRevocation stops a receiver, as a reparent does, and verifies that the tablet then refuses
// lease grants.
func checkRevocation(s *shard) {
	s.t.Helper()
	ctx := s.t.Context()
	a, b := s.tablets[0], s.tablets[1]
	ask := func(term uint64, alias string) *tabletv1.ConfirmLeadershipResponse {
		s.t.Helper()
		r, err := b.client.ConfirmLeadership(ctx,
			connect.NewRequest(&tabletv1.ConfirmLeadershipRequest{Alias: &alias, Term: &term}))
		if err != nil {
			s.t.Fatal(err)
		}
		return r.Msg
	}
	if r := ask(1, "zone1-999"); r.ConfirmedFor != nil {
		s.t.Errorf("lease granted to a tablet that is not the primary: %v", r)
	}
	if r := ask(1, a.cfg.Alias); r.GetConfirmedFor().AsDuration() != leadership.GrantTTL || r.Refusal != nil {
		s.t.Errorf("before: %v", r)
	}
	stop, err := b.client.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)}))
	if err != nil {
		s.t.Fatal(err)
	}
	if left := stop.Msg.GetConfirmedFor(); stop.Msg.ConfirmedFor == nil || left.AsDuration() > leadership.GrantTTL {
		s.t.Errorf("remaining grant time is %v", left)
	}
	if _, err := b.client.StartReceiver(ctx,
		connect.NewRequest(&tabletv1.StartReceiverRequest{Term: proto.Uint64(1)})); err != nil {
		s.t.Fatal(err)
	}
	for _, again := range []bool{false, true} {
		if again {
			b.kill()
			b.start()
			b.wait("the agent to be back", func(st *tabletv1.FullStatus) bool {
				return st.GetLease().GetRevokedTerm() == 1
			})
		}
		if r := ask(1, a.cfg.Alias); r.ConfirmedFor != nil || r.GetRefusal() == "" || r.NewerTerm != nil {
			s.t.Errorf("lease granted for a revoked term (restarted %s): %v", strconv.FormatBool(again), r)
		}
	}
	checkAbandonedRevocation(s)
	for _, term := range []uint64{2, 1 << 63} {
		if r := ask(term, a.cfg.Alias); r.ConfirmedFor != nil || r.GetRefusal() == "" {
			s.t.Errorf("lease granted for term %d, which has not begun: %v", term, r)
		}
	}
	if r := ask(1, a.cfg.Alias); r.ConfirmedFor == nil {
		s.t.Errorf("lease refused for the current term after requests for invalid terms: %v", r)
	}
	checkDemoteOnFullDisk(s)
}

// checkDemoteOnFullDisk demotes a primary whose disk is full. It must report the error and release
// its lease so that another tablet can be promoted.
func checkDemoteOnFullDisk(s *shard) {
	s.t.Helper()
	a := s.tablets[0]
	a.wait("the lease", func(st *tabletv1.FullStatus) bool { return st.GetLease().GetHeld() })
	full := filepath.Join(a.cfg.Dir, "agent.json.new")
	// On a copy-on-write file system, the reserve needs new space too.
	reserve := filepath.Join(a.cfg.Dir, "agent.reserve")
	if err := errors.Join(os.Symlink("/dev/full", full), os.Remove(reserve),
		os.Symlink("/dev/full", reserve)); err != nil {
		s.t.Fatal(err)
	}
	_, err := a.client.Demote(s.t.Context(), connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)}))
	if err == nil || !strings.Contains(err.Error(), "no space left") {
		s.t.Errorf("demotion that could not be persisted: %v", err)
	}
	a.wait("the lease to be released", func(st *tabletv1.FullStatus) bool {
		return !st.GetLease().GetHeld() && st.GetFenced()
	})
	if err := errors.Join(os.Remove(full), os.Remove(reserve)); err != nil {
		s.t.Error(err)
	}
}

// checkAbandonedRevocation stops a receiver without completing a reparent. The agent must restart
// the receiver by itself and grant leases for the term again.
func checkAbandonedRevocation(s *shard) {
	s.t.Helper()
	b := s.tablets[1]
	if _, err := b.client.StopReceiver(s.t.Context(),
		connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)})); err != nil {
		s.t.Fatal(err)
	}
	b.wait("the receiver to be held",
		func(st *tabletv1.FullStatus) bool { return st.GetReplication().GetKeptStopped() })
	b.wait("the receiver to run again", func(st *tabletv1.FullStatus) bool {
		return st.GetReplication().GetReceiver() == "Yes" && !st.GetReplication().GetKeptStopped() &&
			st.GetLease().RevokedTerm == nil
	})
	r, err := b.client.ConfirmLeadership(s.t.Context(),
		connect.NewRequest(&tabletv1.ConfirmLeadershipRequest{Alias: &s.tablets[0].cfg.Alias, Term: proto.Uint64(1)}))
	if err != nil || r.Msg.ConfirmedFor == nil {
		s.t.Errorf("lease refused after the term resumed: %v, %v", r, err)
	}
}
