package doctor_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// tablet returns a healthy tablet of shop/-80; tablet 1 is the primary. With an empty release, its
// agent has not reported.
func tablet(n int, release string) doctor.Tablet {
	t := doctor.Tablet{
		Alias: fmt.Sprintf("zone1-10%d", n), Shard: "shop/-80", Primary: n == 1, Healthy: true,
		Server: "10.11.6-MariaDB",
	}
	if release != "" {
		t.Status = &tabletv1.FullStatus{
			AgentVersion: &release, Capabilities: &tabletv1.Capabilities{Names: []string{"lease_1"}},
		}
	}
	return t
}

func nodes(releases ...string) []doctor.Node {
	var out []doctor.Node
	for i, r := range releases {
		out = append(out, doctor.Node{Name: fmt.Sprintf("c%d", i+1), Release: r})
	}
	return out
}

func TestOldSystemTables(t *testing.T) {
	old, current, olderAgent := tablet(1, "2.4.0"), tablet(2, "2.4.0"), tablet(3, "2.3.0")
	old.Status.Server = &tabletv1.ServerStatus{OldSystemTables: new("10.6")}
	current.Status.Server = &tabletv1.ServerStatus{OldSystemTables: new("")}
	var f doctor.Findings
	f.CheckServerVersions([]doctor.Tablet{old, current, olderAgent, tablet(4, "")})
	if len(f.List) != 1 || f.List[0].GetCode() != "system_tables_old" || f.List[0].GetScope() != old.Alias {
		t.Errorf("want one finding, for %s: %v", old.Alias, f.List)
	}
}

func TestUpgradeOrder(t *testing.T) {
	tests := []struct {
		name      string
		nodes     []doctor.Node
		agents    []string // releases
		unhealthy []int    // tablet numbers
		newest    string
		next      []string // kind and names of each step
		skews     []string // scopes, prefixed with ! if unsupported
	}{
		{"all the same", nodes("2.4.0", "2.4.0"), []string{"2.4.0", "2.4.0"}, nil, "2.4.0", nil, nil},
		{"no registered component is newer", nil, []string{"2.3.0"}, nil, "2.3.0", nil, nil},
		{"control went first", nodes("2.4.0"), []string{"2.3.0", "2.3.0", "2.3.0"}, nil, "2.4.0",
			[]string{"agent zone1-102 zone1-103", "agent zone1-101"}, []string{"zone1-101", "zone1-102", "zone1-103"}},
		{"one agent went first", nodes("2.4.0", "2.4.0"), []string{"2.4.0", "2.5.0", "2.4.0"}, nil, "2.5.0",
			[]string{"agent zone1-103", "agent zone1-101", "control c1 c2"},
			[]string{"c1", "c2", "zone1-101", "zone1-103"}},
		{"control is last", nodes("2.5.0", "2.4.0"), []string{"2.5.0", "2.5.0"}, nil, "2.5.0", []string{"control c2"},
			[]string{"c2"}},
		{"unhealthy tablet is listed separately", nodes("2.4.0"), []string{"2.4.0", "2.3.0", "2.3.0"},
			[]int{2}, "2.4.0",
			[]string{"agent zone1-102", "agent zone1-103"}, []string{"zone1-102", "zone1-103"}},
		{"patches", nodes("2.4.1"), []string{"2.4.0", "2.4.1"}, nil, "2.4.1", []string{"agent zone1-101"},
			[]string{"zone1-101"}},
		{"an agent two behind", nodes("2.7.0"), []string{"2.5.0"}, nil, "2.7.0", []string{"agent zone1-101"},
			[]string{"!zone1-101"}},
		{"a control node two behind", nodes("2.6.0", "2.4.0"), []string{"2.6.0"}, nil, "2.6.0", []string{"control c2"},
			[]string{"!c2"}},
		{"another major release", nodes("3.0.0"), []string{"2.9.0"}, nil, "3.0.0", []string{"agent zone1-101"},
			[]string{"!zone1-101"}},
		{"unknown releases", nodes("2.4.0", ""), []string{"", "development"}, nil, "2.4.0", nil, nil},
		{"releases compare numerically", nodes("2.10.0"), []string{"2.9.0"}, nil, "2.10.0", []string{"agent zone1-101"},
			[]string{"zone1-101"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := doctor.Cluster{Nodes: tt.nodes}
			for i, r := range tt.agents {
				tab := tablet(i+1, r)
				tab.Healthy = !slices.Contains(tt.unhealthy, i+1)
				c.Tablets = append(c.Tablets, tab)
			}
			got, skews := doctor.PlanUpgrade(c)
			var next, skewed []string
			for _, s := range got.GetNext() {
				next = append(next, s.GetKind()+" "+strings.Join(s.GetNames(), " "))
			}
			for _, s := range skews {
				scope := s.Scope
				if s.Unsupported {
					scope = "!" + scope
				}
				skewed = append(skewed, scope)
			}
			if got.GetNewest() != tt.newest || !slices.Equal(next, tt.next) || !slices.Equal(skewed, tt.skews) {
				t.Errorf("newest %s, next %q, skews %q", got.GetNewest(), next, skewed)
			}
			if len(got.GetComponents()) != len(tt.nodes)+len(tt.agents) {
				t.Errorf("%d parts", len(got.GetComponents()))
			}
		})
	}
}

func TestClusterVersionFindings(t *testing.T) {
	for _, c := range []struct{ cluster, agent, want string }{
		{"2.6", "2.6.0", ""},
		{"2.5", "2.5.0", ""},
		{"2.5", "", ""},
		{"2.5", "2.6.0", "upgrade_not_finalized"},
		{"", "2.6.0", "cluster_version_unknown"},
	} {
		f := new(doctor.Findings)
		f.CheckClusterVersion(upgrade.Assess(upgrade.Parse(c.cluster),
			[]upgrade.Process{{Kind: upgrade.Control, Release: "2.6.0"}, {Kind: upgrade.Agent, Release: c.agent}}))
		got := ""
		for _, finding := range f.List {
			got += finding.GetCode()
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestUnknownReleases(t *testing.T) {
	c := doctor.Cluster{Nodes: nodes("2.4.0", "")}
	for i := range 10 {
		c.Tablets = append(c.Tablets, tablet(i, ""))
	}
	got, _ := doctor.PlanUpgrade(c)
	text := strings.Join(got.GetUnknownReleases(), "\n")
	for _, want := range []string{
		"control node c2", "zone1-100, ", "and 2 more",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is not in\n%s", want, text)
		}
	}
	if p := got.GetComponents()[1]; p.Release != nil {
		t.Errorf("an unknown release is shown: %v", p)
	}
}

func TestServerVersionSkew(t *testing.T) {
	c := doctor.Cluster{Tablets: []doctor.Tablet{tablet(1, ""), tablet(2, ""), tablet(3, "")}}
	c.Tablets[0].Server, c.Tablets[2].Server = "11.4.2-MariaDB", "11.4.3-MariaDB"
	if _, skews := doctor.PlanUpgrade(c); len(skews) != 1 || skews[0].Scope != "zone1-102" ||
		!strings.Contains(skews[0].Message, "zone1-101") {
		t.Errorf("%v", skews)
	}
	c.Tablets[0].Server = "" // unknown version
	if _, skews := doctor.PlanUpgrade(c); len(skews) != 0 {
		t.Errorf("%v", skews)
	}
}

func TestUntestedServerVersions(t *testing.T) {
	var tablets []doctor.Tablet
	for i, version := range []string{"8.4.2", "8.3.0", "11.4.2-MariaDB", "11.4.3-MariaDB", "11.8.9-MariaDB", ""} {
		tablets = append(tablets, doctor.Tablet{Alias: fmt.Sprint("t", i), Server: version})
	}
	f := new(doctor.Findings)
	f.CheckServerVersions(tablets)
	if len(f.List) != 2 {
		t.Fatalf("want one finding for each untested series: %v", f.List)
	}
	for i, want := range []struct{ series, tablets string }{{"MariaDB 11.4", "t2, t3"}, {"MySQL 8.3", "move t1 to"}} {
		got := f.List[i]
		if !strings.Contains(got.GetMessage(), want.series) || !strings.Contains(got.GetHint(), want.tablets) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}

// TestLimitedAnalyses hides status fields. For agents of the newest release, every unexplained
// absence counts. For older agents, only fields that no agent of that release reports count.
func TestLimitedAnalyses(t *testing.T) {
	needs := []doctor.AnalysisNeeds{
		{"disk_stalled", []string{"server.disk_blocked_for", "primary", "replica's server.disk_free_bytes"}},
		{"lagging", []string{"replica's lag.heartbeat_lag"}},
		{"isolated", []string{"agent contact", "lease"}},
		{"paused", []string{"host.paused_for"}},
	}
	status := func(release string, change func(*tabletv1.FullStatus)) *tabletv1.FullStatus {
		s := &tabletv1.FullStatus{
			AgentVersion: &release, Peers: &tabletv1.Peers{},
			Server: &tabletv1.ServerStatus{DiskFreeBytes: proto.Uint64(0)},
			Unknowns: map[string]string{
				"host": "it is not known", "server.disk_blocked_for": "no write waits",
				"lag.heartbeat_lag": "not a replica", "lag": "not a replica",
			},
		}
		if change != nil {
			change(s)
		}
		return s
	}
	limited := func(list ...*tabletv1.FullStatus) string {
		c := doctor.Cluster{Nodes: nodes("2.4.0"), Needs: needs}
		for i, s := range list {
			tab := tablet(i+1, "")
			tab.Status = s
			c.Tablets = append(c.Tablets, tab)
		}
		got, _ := doctor.PlanUpgrade(c)
		var out []string
		for _, b := range got.GetIncompleteAnalyses() {
			out = append(out,
				b.GetCode()+": "+strings.Join(b.GetTablets(), ",")+" lack "+strings.Join(b.GetFacts(), ","))
		}
		return strings.Join(out, "; ")
	}
	noDisk := func(s *tabletv1.FullStatus) { s.Server = nil }
	silent := func(s *tabletv1.FullStatus) { s.Unknowns = nil }
	tests := []struct {
		name string
		got  string
		want string
	}{
		{"all is reported or explained", limited(status("2.4.0", nil), status("2.4.0", nil)), ""},
		{"no agent has reported", limited(nil, nil), ""},
		{"a field is hidden", limited(status("2.4.0", nil), status("2.4.0", noDisk)),
			"disk_stalled: zone1-102 lack server.disk_free_bytes"},
		{"replication is not configured", limited(status("2.4.0", func(s *tabletv1.FullStatus) {
			s.Replication = &tabletv1.ReplicationStatus{Configured: new(false)}
			delete(s.Unknowns, "lag")
			delete(s.Unknowns, "lag.heartbeat_lag")
		})), ""},
		{"replication state is not reported", limited(status("2.4.0", func(s *tabletv1.FullStatus) {
			s.Replication = &tabletv1.ReplicationStatus{}
			delete(s.Unknowns, "lag")
			delete(s.Unknowns, "lag.heartbeat_lag")
		})), "lagging: zone1-101 lack lag.heartbeat_lag"},
		{"peers are hidden", limited(status("2.4.0", func(s *tabletv1.FullStatus) { s.Peers = nil })),
			"isolated: zone1-101 lack peers"},
		{"an agent that explains nothing", limited(status("2.4.0", silent)),
			"disk_stalled: zone1-101 lack server.disk_blocked_for; lagging: zone1-101 lack lag.heartbeat_lag; " +
				"paused: zone1-101 lack host.paused_for"},
		{"older agents, one of which reports the field", limited(
			status("2.3.0", silent),
			status("2.3.0", func(s *tabletv1.FullStatus) {
				s.Unknowns, s.Lag, s.Host = nil, &tabletv1.LagStatus{}, &tabletv1.HostStatus{}
				s.Server = nil
			})),
			"disk_stalled: zone1-101,zone1-102 lack server.disk_blocked_for; lagging: zone1-101,zone1-102 lack " +
				"lag.heartbeat_lag; paused: zone1-101,zone1-102 lack host.paused_for"},
	}
	for _, tt := range tests {
		if tt.got != tt.want {
			t.Errorf("%s:\n got %s\nwant %s", tt.name, tt.got, tt.want)
		}
	}
}

// TestFactsAreFields checks fact names against the status proto. A renamed fact would otherwise
// never count as missing.
func TestFactsAreFields(t *testing.T) {
	fields, others := 0, map[string]bool{}
	empty := "2.4.0"
	for _, row := range analysis.Rules() {
		for _, f := range row.Needs {
			c := doctor.Cluster{
				Nodes: nodes("2.4.0"), Needs: []doctor.AnalysisNeeds{{Code: "x", Facts: []string{f}}},
				Tablets: []doctor.Tablet{{Alias: "a", Status: &tabletv1.FullStatus{AgentVersion: &empty}}},
			}
			if got, _ := doctor.PlanUpgrade(c); len(got.GetIncompleteAnalyses()) > 0 {
				fields++
			} else {
				others[f] = true
			}
		}
	}
	if fields < 100 {
		t.Errorf("only %d facts of the table are fields of the status; not: %v", fields, others)
	}
	for f := range others {
		if strings.Contains(f, ".") {
			t.Errorf("fact %q looks like a field path, but no such field exists", f)
		}
	}
}
