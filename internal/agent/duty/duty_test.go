package duty_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func record(alias string, typ topov1.TabletType, port uint32) *topov1.Tablet {
	return &topov1.Tablet{Alias: &alias, Type: &typ, Host: proto.String("127.0.0.1"), MysqlPort: &port}
}

func shardOf(term uint64, primary string, tablets ...*topov1.Tablet) *topo.ShardView {
	v := &topo.ShardView{Tablets: map[string]*topov1.Tablet{}}
	if primary != "" {
		v.Shard = &topov1.Shard{Term: &term, Primary: &primary}
	}
	for _, t := range tablets {
		v.Tablets[t.GetAlias()] = t
	}
	return v
}

func TestDecide(t *testing.T) {
	const replica, rdonly, primary = topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY, topov1.TabletType_TABLET_TYPE_PRIMARY
	one, two, three := record("z-1", primary, 1), record("z-2", replica, 2), record("z-3", replica, 3)
	all := shardOf(5, "z-1", one, two, three)
	for _, c := range []struct {
		name  string
		alias string
		view  *topo.ShardView
		state memory.State
		want  duty.Duty
	}{
		{"nothing is known", "z-1", nil, memory.State{}, duty.Duty{Task: duty.Hold}},
		{"no shard record", "z-1", shardOf(0, "", one), memory.State{}, duty.Duty{Task: duty.Fence}},
		{"the primary", "z-1", all, memory.State{}, duty.Duty{Task: duty.Reign, Term: 5, Primary: "z-1", SemiSync: true}},
		{"the primary, demoted", "z-1", all, memory.State{Term: 5, DemotedTerm: 5}, duty.Duty{Task: duty.Fence, Term: 5, Primary: "z-1"}},
		{"the primary, demoted in an older term", "z-1", all, memory.State{Term: 5, DemotedTerm: 4}, duty.Duty{Task: duty.Reign, Term: 5, Primary: "z-1", SemiSync: true}},
		{"the record is behind what was announced", "z-1", all, memory.State{Term: 6}, duty.Duty{Task: duty.Hold, Term: 5, Primary: "z-1"}},
		{"a replica", "z-2", all, memory.State{Term: 5}, duty.Duty{Task: duty.Follow, Term: 5, Primary: "z-1", Host: "127.0.0.1", Port: 1, Acks: true}},
		{"a former primary acknowledges too", "z-1", shardOf(6, "z-2", one, two), memory.State{Term: 5, DemotedTerm: 5},
			duty.Duty{Task: duty.Follow, Term: 6, Primary: "z-2", Host: "127.0.0.1", Port: 2, Acks: true}},
		{"rdonly does not acknowledge", "z-9", shardOf(6, "z-2", two, record("z-9", rdonly, 9)), memory.State{},
			duty.Duty{Task: duty.Follow, Term: 6, Primary: "z-2", Host: "127.0.0.1", Port: 2}},
		{"the primary has no record", "z-1", shardOf(6, "z-8", one), memory.State{}, duty.Duty{Task: duty.Fence, Term: 6, Primary: "z-8"}},
	} {
		got := duty.Decide(c.alias, c.view, nil, c.state)
		got.Why = ""
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

// TestDetour: another source than the primary is followed only in the term in which that was said, and only by who follows at all.
func TestDetour(t *testing.T) {
	follow := duty.Duty{Task: duty.Follow, Term: 5, Primary: "z-1", Host: "h", Port: 1, Acks: true}
	there := duty.Duty{Task: duty.Follow, Term: 5, Primary: "z-1", Host: "h", Port: 3, Aside: true}
	now := time.Now()
	reign := duty.Duty{Task: duty.Reign, Term: 5, Primary: "z-2"}
	way := func(term uint64, source string) *duty.Detour {
		return &duty.Detour{Until: now, Term: term, Source: source, Host: "h", Port: 3}
	}
	for _, c := range []struct {
		name string
		d    duty.Duty
		way  *duty.Detour
		want duty.Duty
	}{
		{"none", follow, nil, follow},
		{"of this term", follow, way(5, "z-3"), there},
		{"of the term before", follow, way(4, "z-3"), follow},
		{"it leads to the primary", follow, way(5, "z-1"), follow},
		{"it reigns by now", reign, way(5, "z-3"), reign},
	} {
		if got := c.d.By(c.way, now); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
		if got := c.d.By(c.way, now.Add(1)); got != c.d {
			t.Errorf("%s, when the time of the detour is over: got %+v", c.name, got)
		}
	}
}
