package orch_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func shardKeys() []string {
	var out []string
	for i := range 3000 {
		out = append(out, fmt.Sprintf("shop/%04x-%04x", i, i+1))
	}
	return out
}

// TestOwner checks that ownership is independent of node order and balanced, and that removing a
// node moves only its keys.
func TestOwner(t *testing.T) {
	nodes := []string{"control-1", "control-2", "control-3"}
	owners := map[string]string{}
	count := map[string]int{}
	for _, key := range shardKeys() {
		owners[key] = orch.Owner(nodes, key)
		count[owners[key]]++
		if other := orch.Owner([]string{nodes[2], nodes[0], nodes[1]}, key); other != owners[key] {
			t.Fatalf("%s belongs to %s or %s", key, owners[key], other)
		}
	}
	for _, n := range nodes {
		if count[n] < 900 || count[n] > 1100 {
			t.Errorf("%s has %d of 3000", n, count[n])
		}
	}
	for key, before := range owners {
		if now := orch.Owner(nodes[:2], key); before != nodes[2] && now != before {
			t.Fatalf("%s went from %s to %s", key, before, now)
		}
	}
	if got := orch.Owner(nil, "shop/0"); got != "" {
		t.Errorf("without nodes %q owns it", got)
	}
}

// TestTakeoverDelay checks that the takeover delay grows with a node's rank, so that the next owner
// has the shortest.
func TestTakeoverDelay(t *testing.T) {
	nodes := []string{"control-1", "control-2", "control-3", "control-4"}
	for _, key := range shardKeys()[:300] {
		left := slices.Clone(nodes)
		for i := range nodes {
			next := orch.Owner(left, key)
			if got, want := orch.TakeoverDelayFor(next, nodes, key), time.Duration(i)*orch.TakeoverDelay; got != want {
				t.Fatalf("%s is number %d for %s and waits %s, want %s", next, i, key, got, want)
			}
			left = slices.DeleteFunc(left, func(n string) bool { return n == next })
		}
		if got := orch.TakeoverDelayFor("stranger", nodes, key); got != 0 {
			t.Fatalf("delay for an unregistered node = %s, want 0", got)
		}
	}
}

// cluster is a set of control nodes on one topology.
type cluster struct {
	t       *testing.T
	store   *leaseOutageStore
	members map[string]*orch.Member
	kill    map[string]func()
	release string
}

// leaseOutageStore is a store whose lease renewals block while it is down.
type leaseOutageStore struct {
	topo.Store
	mu   sync.Mutex
	down bool
}

func (g *leaseOutageStore) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	g.mu.Lock()
	down := g.down
	g.mu.Unlock()
	if down {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return g.Store.KeepAlive(ctx, id)
}

func (g *leaseOutageStore) set(down bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.down = down
}

func newCluster(t *testing.T, names ...string) *cluster {
	c := &cluster{
		t: t, store: &leaseOutageStore{Store: mem.New()}, members: map[string]*orch.Member{}, kill: map[string]func(){},
	}
	for _, name := range names {
		c.start(name, orch.CapabilityOrchestrator)
	}
	t.Cleanup(func() {
		for _, kill := range c.kill {
			kill()
		}
		c.store.Store.Close()
	})
	return c
}

func (c *cluster) start(name string, capabilities ...string) {
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	rec := &orchv1.ControlNode{
		Name: &name, Release: new(c.release), Capabilities: &orchv1.Capabilities{Names: capabilities},
	}
	m := orch.NewMember(topo.New(c.store).WithLogger(log), rec, log)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); m.Run(ctx) }()
	c.members[name], c.kill[name] = m, func() { cancel(); <-done }
}

// owners counts the keys that have no owner, one owner and several owners.
func (c *cluster) owners() (none, one, several int) {
	for _, key := range shardKeys()[:300] {
		n := 0
		for _, m := range c.members {
			if m.Owns(key) {
				n++
			}
		}
		switch n {
		case 0:
			none++
		case 1:
			one++
		default:
			several++
		}
	}
	return none, one, several
}

func TestMembers(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newCluster(t, "c1", "c2")
		after := func(d time.Duration) { <-time.After(d); synctest.Wait() }
		after(time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("two nodes: %d keys with no owner, %d with one, %d with several", none, one, several)
		}
		c.start("c3", orch.CapabilityOrchestrator)
		c.start("watcher")
		after(time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("after a join: %d keys with no owner, %d with one, %d with several", none, one, several)
		}
		if got, delay := c.members["watcher"].CheckOwner("shop/0"); got != "this node only observes" || delay != 0 {
			t.Errorf("observing node: reason %q, takeover delay %s", got, delay)
		}
		var waits []time.Duration
		for _, name := range []string{"c1", "c2", "c3"} {
			_, delay := c.members[name].CheckOwner("shop/0")
			waits = append(waits, delay)
		}
		slices.Sort(waits)
		if !slices.Equal(waits, []time.Duration{0, orch.TakeoverDelay, 2 * orch.TakeoverDelay}) {
			t.Errorf("takeover delays = %v", waits)
		}
		c.release = "2.0.0"
		c.start("newer", orch.CapabilityOrchestrator)
		after(time.Second)
		for _, key := range shardKeys()[:300] {
			owner := ""
			for name, m := range c.members {
				if m.Owns(key) {
					owner = name
				}
			}
			for name, m := range c.members {
				_, delay := m.CheckOwner(key)
				if same := (name == "newer") == (owner == "newer"); name != owner && name != "watcher" &&
					same != (delay > 0) {
					t.Errorf("%s acts on %s of %s after %s", name, key, owner, delay)
				}
			}
		}
		c.kill["newer"]()
		delete(c.kill, "newer")
		delete(c.members, "newer")
		c.kill["c2"]()
		delete(c.kill, "c2")
		after(100 * time.Millisecond)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("after a node left: %d keys with no owner, %d with one, %d with several", none, one, several)
		}
		c.store.set(true)
		after(orch.RegistrationTTL)
		if none, _, _ := c.owners(); none != 300 {
			t.Fatalf("during a topology outage: %d keys with no owner, want 300", none)
		}
		for name, m := range c.members {
			if why, delay := m.CheckOwner("shop/0"); delay != 0 {
				t.Errorf("%s has an unconfirmed registration (%s) but a takeover delay of %s", name, why, delay)
			}
		}
		after(10 * time.Second)
		c.store.set(false)
		after(2 * time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("after the outage: %d keys with no owner, %d with one, %d with several", none, one, several)
		}
	})
}

// TestShouldResume checks that the owner resumes a workflow immediately, other nodes later, and a
// partitioned node last.
func TestShouldResume(t *testing.T) {
	silent, refused, reachable := evidence.Observation{Unreachable: "timeout"}, evidence.Observation{
		Unreachable: "refused", Refused: true,
	}, evidence.Observation{}
	for name, tt := range map[string]struct {
		owner   bool
		tablets []evidence.Observation
		after   time.Duration
	}{
		"the owner":                     {true, []evidence.Observation{silent, reachable}, 0},
		"the owner, without tablets":    {true, nil, 0},
		"the owner, connection refused": {true, []evidence.Observation{silent, refused}, 0},
		"a non-owner":                   {false, []evidence.Observation{reachable}, orch.AbandonedAfter},
		"a partitioned owner":           {true, []evidence.Observation{silent, silent}, 2 * orch.AbandonedAfter},
	} {
		partitioned := orch.Partitioned(tt.tablets)
		if !orch.ShouldResume(tt.owner, partitioned, tt.after+1) ||
			tt.after > 0 && orch.ShouldResume(tt.owner, partitioned, tt.after) {
			t.Errorf("%s does not take over after %v", name, tt.after)
		}
	}
}
