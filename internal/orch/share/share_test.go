package share_test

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
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/share"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func things() []string {
	var out []string
	for i := range 3000 {
		out = append(out, fmt.Sprintf("shop/%04x-%04x", i, i+1))
	}
	return out
}

// TestOwner: all nodes agree, the parts are about equal, and who goes moves only what it had.
func TestOwner(t *testing.T) {
	nodes := []string{"control-1", "control-2", "control-3"}
	had := map[string]string{}
	count := map[string]int{}
	for _, thing := range things() {
		had[thing] = share.Owner(nodes, thing)
		count[had[thing]]++
		if other := share.Owner([]string{nodes[2], nodes[0], nodes[1]}, thing); other != had[thing] {
			t.Fatalf("%s belongs to %s or %s", thing, had[thing], other)
		}
	}
	for _, n := range nodes {
		if count[n] < 900 || count[n] > 1100 {
			t.Errorf("%s has %d of 3000", n, count[n])
		}
	}
	for thing, before := range had {
		if now := share.Owner(nodes[:2], thing); before != nodes[2] && now != before {
			t.Fatalf("%s went from %s to %s", thing, before, now)
		}
	}
	if got := share.Owner(nil, "shop/0"); got != "" {
		t.Errorf("without nodes %q owns it", got)
	}
}

// TestPatience: each node has another patience with the owner, and who would own the thing next has the least.
func TestPatience(t *testing.T) {
	nodes := []string{"control-1", "control-2", "control-3", "control-4"}
	for _, thing := range things()[:300] {
		left := slices.Clone(nodes)
		for i := range nodes {
			next := share.Owner(left, thing)
			if got, want := share.PatienceOf(next, nodes, thing), time.Duration(i)*share.Patience; got != want {
				t.Fatalf("%s is number %d for %s and waits %s, want %s", next, i, thing, got, want)
			}
			left = slices.DeleteFunc(left, func(n string) bool { return n == next })
		}
		if got := share.PatienceOf("stranger", nodes, thing); got != 0 {
			t.Fatalf("a node that is none of them acts after %s", got)
		}
	}
}

// cluster is control nodes that share things in one topology.
type cluster struct {
	t       *testing.T
	store   *gate
	members map[string]*share.Member
	kill    map[string]func()
	release string
}

// gate is a store whose leases cannot be renewed while it is away.
type gate struct {
	topo.Store
	mu   sync.Mutex
	away bool
}

func (g *gate) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	g.mu.Lock()
	away := g.away
	g.mu.Unlock()
	if away {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return g.Store.KeepAlive(ctx, id)
}

func (g *gate) set(away bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.away = away
}

func newCluster(t *testing.T, names ...string) *cluster {
	c := &cluster{t: t, store: &gate{Store: mem.New()}, members: map[string]*share.Member{}, kill: map[string]func(){}}
	for _, name := range names {
		c.start(name, share.Acts)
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
	rec := &orchv1.ControlNode{Name: &name, Release: proto.String(c.release), Capabilities: &orchv1.Capabilities{Names: capabilities}}
	m := share.NewMember(topo.New(c.store).WithLogger(log), rec, log)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); m.Run(ctx) }()
	c.members[name], c.kill[name] = m, func() { cancel(); <-done }
}

// owners counts, for each thing, the nodes that take it for theirs.
func (c *cluster) owners() (none, one, several int) {
	for _, thing := range things()[:300] {
		n := 0
		for _, m := range c.members {
			if m.Owns(thing) {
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
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "c1", "c2")
		after := func(d time.Duration) { <-time.After(d); synctest.Wait() }
		after(time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("two nodes: %d nobody's, %d one's, %d several's", none, one, several)
		}
		c.start("c3", share.Acts)
		c.start("watcher")
		after(time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("a third joins: %d nobody's, %d one's, %d several's", none, one, several)
		}
		if got, patience := c.members["watcher"].Elsewhere("shop/0"); got != "this node only observes" || patience != 0 {
			t.Errorf("a node that only observes says %q, and acts after %s", got, patience)
		}
		var waits []time.Duration
		for _, name := range []string{"c1", "c2", "c3"} {
			_, patience := c.members[name].Elsewhere("shop/0")
			waits = append(waits, patience)
		}
		if slices.Sort(waits); !slices.Equal(waits, []time.Duration{0, share.Patience, 2 * share.Patience}) {
			t.Errorf("the nodes leave a shard to its owner for %v", waits)
		}
		c.release = "2.0.0"
		c.start("newer", share.Acts)
		after(time.Second)
		for _, thing := range things()[:300] {
			owner := ""
			for name, m := range c.members {
				if m.Owns(thing) {
					owner = name
				}
			}
			for name, m := range c.members {
				_, patience := m.Elsewhere(thing)
				if same := (name == "newer") == (owner == "newer"); name != owner && name != "watcher" && same != (patience > 0) {
					t.Errorf("%s acts on %s of %s after %s", name, thing, owner, patience)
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
			t.Fatalf("one has signed off: %d nobody's, %d one's, %d several's", none, one, several)
		}
		c.store.set(true)
		after(share.Life)
		if none, _, _ := c.owners(); none != 300 {
			t.Fatalf("the topology is away: %d of 300 are nobody's", none)
		}
		for name, m := range c.members {
			if why, patience := m.Elsewhere("shop/0"); patience != 0 {
				t.Errorf("%s is not certain to be registered (%s), and acts after %s", name, why, patience)
			}
		}
		after(10 * time.Second)
		c.store.set(false)
		after(2 * time.Second)
		if none, one, several := c.owners(); one != 300 {
			t.Fatalf("the topology is back: %d nobody's, %d one's, %d several's", none, one, several)
		}
	})
}

// TestTakesOver: the owner goes on at once with what was left, any other node later, and one that hears nothing of the shard last of all.
func TestTakesOver(t *testing.T) {
	silent, refused, heard := evidence.Observation{Unreachable: "timeout"}, evidence.Observation{Unreachable: "refused", Refused: true}, evidence.Observation{}
	for name, tt := range map[string]struct {
		owner   bool
		tablets []evidence.Observation
		after   time.Duration
	}{
		"the owner":                    {true, []evidence.Observation{silent, heard}, 0},
		"the owner of no shard":        {true, nil, 0},
		"the owner, whom hosts refuse": {true, []evidence.Observation{silent, refused}, 0},
		"another one":                  {false, []evidence.Observation{heard}, share.Abandoned},
		"a deaf owner":                 {true, []evidence.Observation{silent, silent}, 2 * share.Abandoned},
	} {
		deaf := share.Deaf(tt.tablets)
		if !share.TakesOver(tt.owner, deaf, tt.after+1) || tt.after > 0 && share.TakesOver(tt.owner, deaf, tt.after) {
			t.Errorf("%s does not take over after %v", name, tt.after)
		}
	}
}
