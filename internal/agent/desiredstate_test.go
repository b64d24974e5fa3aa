package agent

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func newTabletRecord(alias string, typ topov1.TabletType, port uint32) *topov1.Tablet {
	return &topov1.Tablet{Alias: &alias, Type: &typ, Host: new("127.0.0.1"), MysqlPort: &port}
}

func newShardView(term uint64, primary string, tablets ...*topov1.Tablet) *topo.ShardView {
	v := &topo.ShardView{Tablets: map[string]*topov1.Tablet{}}
	if primary != "" {
		v.Shard = &topov1.Shard{Term: &term, Primary: &primary}
	}
	for _, t := range tablets {
		v.Tablets[t.GetAlias()] = t
	}
	return v
}

func TestComputeDesiredState(t *testing.T) {
	const replica, rdonly, primary = topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY,
		topov1.TabletType_TABLET_TYPE_PRIMARY
	one, two, three := newTabletRecord("z-1", primary, 1), newTabletRecord("z-2", replica, 2),
		newTabletRecord("z-3", replica, 3)
	all := newShardView(5, "z-1", one, two, three)
	for _, c := range []struct {
		name  string
		alias string
		view  *topo.ShardView
		state statefile.State
		want  desiredState
	}{
		{"nothing is known", "z-1", nil, statefile.State{}, desiredState{Role: roleUnknown}},
		{"no shard record", "z-1", newShardView(0, "", one), statefile.State{},
			desiredState{Role: roleFenced}},
		{"the primary", "z-1", all, statefile.State{},
			desiredState{Role: rolePrimary, Term: 5, Primary: "z-1", SemiSync: true}},
		{"the primary, demoted", "z-1", all, statefile.State{Term: 5, DemotedTerm: 5},
			desiredState{Role: roleFenced, Term: 5, Primary: "z-1"}},
		{"the primary, demoted in an older term", "z-1", all, statefile.State{Term: 5, DemotedTerm: 4},
			desiredState{Role: rolePrimary, Term: 5, Primary: "z-1", SemiSync: true}},
		{"the shard record is older than the persisted term", "z-1", all, statefile.State{Term: 6},
			desiredState{Role: roleUnknown, Term: 5, Primary: "z-1"}},
		{"a replica", "z-2", all, statefile.State{Term: 5}, desiredState{
			Role: roleReplica, Term: 5, Primary: "z-1", Host: "127.0.0.1", Port: 1, Acks: true,
		}},
		{"a former primary acknowledges too", "z-1", newShardView(6, "z-2", one, two),
			statefile.State{Term: 5, DemotedTerm: 5},
			desiredState{
				Role: roleReplica, Term: 6, Primary: "z-2", Host: "127.0.0.1", Port: 2, Acks: true,
			}},
		{"rdonly does not acknowledge", "z-9", newShardView(6, "z-2", two, newTabletRecord("z-9", rdonly, 9)),
			statefile.State{},
			desiredState{Role: roleReplica, Term: 6, Primary: "z-2", Host: "127.0.0.1", Port: 2}},
		{"the primary has no record", "z-1", newShardView(6, "z-8", one), statefile.State{},
			desiredState{Role: roleFenced, Term: 6, Primary: "z-8"}},
	} {
		got := computeDesiredState(c.alias, c.view, nil, c.state)
		got.Reason = ""
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

// TestWithTempSource verifies that a temporary source applies only to a replica, and only in the
// term in which it was set.
func TestWithTempSource(t *testing.T) {
	asReplica := desiredState{Role: roleReplica, Term: 5, Primary: "z-1", Host: "h", Port: 1, Acks: true}
	redirected := desiredState{
		Role: roleReplica, Term: 5, Primary: "z-1", Host: "h", Port: 3, TemporarySource: true,
	}
	now := time.Now()
	asPrimary := desiredState{Role: rolePrimary, Term: 5, Primary: "z-2"}
	temp := func(term uint64, source string) *tempSource {
		return &tempSource{Until: now, Term: term, Source: source, Host: "h", Port: 3}
	}
	for _, c := range []struct {
		name string
		d    desiredState
		temp *tempSource
		want desiredState
	}{
		{"none", asReplica, nil, asReplica},
		{"of this term", asReplica, temp(5, "z-3"), redirected},
		{"of the term before", asReplica, temp(4, "z-3"), asReplica},
		{"the source is the primary", asReplica, temp(5, "z-1"), asReplica},
		{"the tablet is now primary", asPrimary, temp(5, "z-3"), asPrimary},
	} {
		if got := c.d.WithTempSource(c.temp, now); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
		if got := c.d.WithTempSource(c.temp, now.Add(1)); got != c.d {
			t.Errorf("%s, after the temporary source expired: got %+v", c.name, got)
		}
	}
}
