package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// maxBehind is the supported version skew in minor releases. Only a cluster whose version is
// unknown admits more.
const maxBehind = 1

// CheckClusterVersion reports an upgrade that only lacks its last step, and a lost record.
func (f *Findings) CheckClusterVersion(s upgrade.Status) {
	switch {
	case !s.Cluster.IsKnown():
		f.Add(Warning, "cluster_version_unknown", "cluster",
			"the record of the cluster version is missing or unreadable, so a process that starts refuses the "+
				"newest features and any release can join",
			"run `pelorus cluster upgrade finalize` once all processes run the release that you mean to keep")
	case !s.Finalized() && s.Check() == nil:
		f.Add(Info, "upgrade_not_finalized", "cluster",
			fmt.Sprintf("all processes run release %s, but the cluster version is %s, so new features are refused",
				s.Target, upgrade.Describe(s.Cluster)),
			"run `pelorus cluster upgrade finalize` once you no longer need to roll back")
	}
}

// CheckTopoMembers reports each member of `pelorus run topo` that is older than this control node.
func (f *Findings) CheckTopoMembers(members []upgrade.Process, own upgrade.Version) {
	for _, m := range members {
		if v, known := upgrade.OfRelease(m.Release).Get(); known && v.Before(own) {
			f.Add(Info, "version_skew", "etcd "+m.Name,
				fmt.Sprintf("this member of `pelorus run topo` runs release %s, whose access rules may refuse the "+
					"features of %s", m.Release, own),
				fmt.Sprintf("restart it with release %s; `pelorus cluster upgrade finalize` requires that", own))
		}
	}
}

// CheckServerVersions reports each release series of the servers that Pelorus is not tested with,
// and system tables that are older than their server.
func (f *Findings) CheckServerVersions(tablets []Tablet) {
	aliases := map[string][]string{} // by warning
	for _, t := range tablets {
		if series := t.Status.GetServer().GetOldSystemTables(); series != "" {
			f.Add(Warning, "system_tables_old", t.Alias,
				fmt.Sprintf("the server runs %s, but its system tables are those of %s", t.Server, series),
				fmt.Sprintf("while it is a replica, run `pelorus tablet stop %s` and `pelorus tablet start %[1]s`; "+
					"the agent then runs mariadb-upgrade", t.Alias))
		}
		if fl, _, err := flavor.Detect(t.Server); err == nil && fl.UntestedWarning() != "" {
			aliases[fl.UntestedWarning()] = append(aliases[fl.UntestedWarning()], t.Alias)
		}
	}
	for _, warning := range slices.Sorted(maps.Keys(aliases)) {
		f.Add(Warning, "server_version_untested", "cluster", warning,
			"move "+prose.List(aliases[warning], 8)+" to a tested version, or rehearse a failover and a restore")
	}
}

// Node is a control node or gateway that is registered in the topology.
type Node struct {
	Name, Release string
	Capabilities  []string
}

// Tablet describes a tablet for the upgrade check.
type Tablet struct {
	Alias string
	// Shard is KEYSPACE/SHARD. Primary is true if the shard record names this tablet as primary.
	Shard   string
	Primary bool
	// Healthy is true if both the shard and the tablet are healthy, so that the agent can be
	// restarted safely.
	Healthy bool
	// Status is nil if the agent has not reported recently. Server is the MySQL version from the
	// status or the tablet record.
	Status *tabletv1.FullStatus
	Server string
}

// release returns the agent's release, or "" if it is unknown.
func (t Tablet) release() string { return t.Status.GetAgentVersion() }

// AnalysisNeeds lists the facts that an analysis uses, under their names in package analysis.
type AnalysisNeeds struct {
	Code  string
	Facts []string
}

// Cluster is the input of PlanUpgrade.
type Cluster struct {
	Nodes    []Node
	Gateways []Node
	Tablets  []Tablet
	Needs    []AnalysisNeeds
}

// Skew is a version difference between components.
type Skew struct {
	// Scope names the affected component or shard.
	Scope, Message, Hint string
	// Unsupported is true if the combination of versions is untested.
	Unsupported bool
}

// PlanUpgrade returns the upgrade advice and the version skews of a cluster.
func PlanUpgrade(c Cluster) (*controlv1.Upgrade, []Skew) {
	newest := c.newest()
	out := &controlv1.Upgrade{
		Newest: new(newest), Components: c.components(), Next: c.nextSteps(newest),
		IncompleteAnalyses: c.limitedAnalyses(newest),
	}
	for _, n := range c.Nodes {
		if parseRelease(n.Release) == nil {
			out.UnknownReleases = append(out.UnknownReleases, "the release of control node "+n.Name)
		}
	}
	var unknown []string
	for _, t := range c.Tablets {
		if parseRelease(t.release()) == nil {
			unknown = append(unknown, t.Alias)
		}
	}
	if len(unknown) > 0 {
		out.UnknownReleases = append(out.UnknownReleases, "the agent releases of "+prose.List(unknown, 8))
	}
	return out, append(c.skews(newest), c.serverSkews()...)
}

// parseRelease parses MAJOR.MINOR.PATCH. It returns nil for any other form.
func parseRelease(release string) []int {
	parts := strings.Split(release, ".")
	if len(parts) != 3 {
		return nil
	}
	out := make([]int, len(parts))
	for i, p := range parts {
		n, err := strconv.Atoi(p)
		if err != nil || n < 0 {
			return nil
		}
		out[i] = n
	}
	return out
}

// isOlder reports whether both releases are known and a is older than b.
func isOlder(a, b string) bool {
	x, y := parseRelease(a), parseRelease(b)
	return x != nil && y != nil && slices.Compare(x, y) < 0
}

// releasesBehind returns how many minor releases a is behind b. A different major release counts as
// maxBehind+1.
func releasesBehind(a, b string) (int, bool) {
	x, y := parseRelease(a), parseRelease(b)
	switch {
	case x == nil || y == nil:
		return 0, false
	case x[0] != y[0]:
		return maxBehind + 1, true
	}
	return y[1] - x[1], true
}

func (c Cluster) newest() string {
	newest := ""
	consider := func(release string) {
		if parseRelease(release) != nil && (newest == "" || isOlder(newest, release)) {
			newest = release
		}
	}
	for _, n := range slices.Concat(c.Nodes, c.Gateways) {
		consider(n.Release)
	}
	for _, t := range c.Tablets {
		consider(t.release())
	}
	return newest
}

func (c Cluster) components() []*controlv1.UpgradeComponent {
	var out []*controlv1.UpgradeComponent
	add := func(kind, name, release string, capabilities []string) {
		p := &controlv1.UpgradeComponent{Kind: &kind, Name: &name}
		if release != "" {
			p.Release = &release
		}
		if len(capabilities) > 0 {
			p.Capabilities = &controlv1.Capabilities{Names: capabilities}
		}
		out = append(out, p)
	}
	for _, n := range c.Nodes {
		add(upgrade.Control, n.Name, n.Release, n.Capabilities)
	}
	for _, g := range c.Gateways {
		add(upgrade.Gateway, g.Name, g.Release, nil)
	}
	for _, t := range c.Tablets {
		add(upgrade.Agent, t.Alias, t.release(), t.Status.GetCapabilities().GetNames())
	}
	return out
}

// nextSteps lists the outdated components in upgrade order: unhealthy tablets to repair first,
// replica agents, primary agents, gateways, then control nodes.
func (c Cluster) nextSteps(newest string) []*controlv1.UpgradeStep {
	var out []*controlv1.UpgradeStep
	add := func(kind string, names []string, advice string) {
		if len(names) > 0 {
			out = append(out, &controlv1.UpgradeStep{Kind: &kind, Names: names, Advice: &advice})
		}
	}
	var replicas, primaries, unhealthy, gateways, nodes []string
	for _, t := range c.Tablets {
		switch {
		case !isOlder(t.release(), newest):
		case !t.Healthy:
			unhealthy = append(unhealthy, t.Alias)
		case t.Primary:
			primaries = append(primaries, t.Alias)
		default:
			replicas = append(replicas, t.Alias)
		}
	}
	for _, n := range c.Nodes {
		if isOlder(n.Release, newest) {
			nodes = append(nodes, n.Name)
		}
	}
	for _, g := range c.Gateways {
		if isOlder(g.Release, newest) {
			gateways = append(gateways, g.Name)
		}
	}
	add(upgrade.Agent, unhealthy,
		"repair these tablets or their shards first: restarting an agent in an unhealthy shard discards evidence "+
			"that recovery needs")
	add(upgrade.Agent, replicas,
		"restart the agents of these replicas with release "+newest+
			", one per shard at a time, waiting until `pelorus status` shows the shard as ok; their MySQL servers "+
			"keep running")
	add(upgrade.Agent, primaries, "restart the agents of these primaries with release "+newest+
		", one at a time, starting each as soon as the old one has exited; queries keep running")
	add(upgrade.Gateway, gateways,
		"restart these gateways with release "+newest+", one at a time, behind your load balancer")
	add(upgrade.Control, nodes,
		"restart these control nodes with release "+newest+", one at a time, after all agents and gateways")
	return out
}

// skews returns the components that are older than the newest release and marks those beyond the
// supported skew.
func (c Cluster) skews(newest string) []Skew {
	var out []Skew
	check := func(kind, name, release string) {
		n, ok := releasesBehind(release, newest)
		switch {
		case !ok || n == 0 && !isOlder(release, newest):
		case n > maxBehind:
			out = append(out, Skew{
				name,
				fmt.Sprintf(
					"the %s runs release %s and the newest component runs %s: a skew of %d releases is not supported",
					kind, release, newest, n),
				"upgrade it, following the listed upgrade steps", true,
			})
		default:
			out = append(out, Skew{
				name, fmt.Sprintf("the %s runs release %s and the newest component runs %s", kind, release, newest),
				"upgrade the older components when convenient", false,
			})
		}
	}
	for _, n := range c.Nodes {
		check("control node", n.Name, n.Release)
	}
	for _, g := range c.Gateways {
		check("gateway", g.Name, g.Release)
	}
	for _, t := range c.Tablets {
		check("agent", t.Alias, t.release())
	}
	return out
}

// serverSkews returns the replicas whose server version cannot replicate from their primary's.
func (c Cluster) serverSkews() []Skew {
	shards := map[string][]Tablet{}
	for _, t := range c.Tablets {
		shards[t.Shard] = append(shards[t.Shard], t)
	}
	var out []Skew
	for _, shard := range slices.Sorted(maps.Keys(shards)) {
		for _, p := range shards[shard] {
			if !p.Primary {
				continue
			}
			source, _, err := flavor.Detect(p.Server)
			if err != nil {
				continue
			}
			for _, t := range shards[shard] {
				if replica, _, err := flavor.Detect(t.Server); err == nil && !replica.CanReplicateFrom(source) {
					out = append(out, Skew{
						t.Alias, fmt.Sprintf("its server, %s, cannot replicate from %s on primary %s",
							replica, source, p.Alias),
						"upgrade this server now; replicas must be upgraded before their primary", true,
					})
				}
			}
		}
	}
	return out
}

// limitedAnalyses lists the analyses that need facts which some agents do not report. For an agent
// of the newest release, any field that is absent without a reason counts as missing. Older agents
// give no reasons, and some fields depend on the role (a primary has no source). For them, a field
// counts only if no agent of that release reports it.
func (c Cluster) limitedAnalyses(newest string) []*controlv1.IncompleteAnalysis {
	facts := map[string]bool{}
	for _, n := range c.Needs {
		for _, f := range n.Facts {
			facts[statusPath(f)] = true
		}
	}
	missing := map[string][]string{} // tablet aliases by fact
	reported := map[string]bool{}    // keyed by release and fact
	reporting := slices.DeleteFunc(slices.Clone(c.Tablets), func(t Tablet) bool {
		return t.Status == nil || t.Status.GetInitializing()
	})
	for _, t := range reporting {
		for f := range facts {
			if presenceOf(t.Status, f) == present {
				reported[t.release()+" "+f] = true
			}
		}
	}
	for _, t := range reporting {
		for f := range facts {
			exact := t.release() == newest
			if presenceOf(t.Status, f) == absent && (exact || !reported[t.release()+" "+f]) {
				missing[f] = append(missing[f], t.Alias)
			}
		}
	}
	var out []*controlv1.IncompleteAnalysis
	for _, n := range c.Needs {
		tablets, lacks := map[string]bool{}, map[string]bool{}
		for _, f := range n.Facts {
			for _, alias := range missing[statusPath(f)] {
				tablets[alias], lacks[statusPath(f)] = true, true
			}
		}
		if len(lacks) > 0 {
			out = append(out, &controlv1.IncompleteAnalysis{
				Code: &n.Code, Tablets: slices.Sorted(maps.Keys(tablets)), Facts: slices.Sorted(maps.Keys(lacks)),
			})
		}
	}
	slices.SortStableFunc(out, func(a, b *controlv1.IncompleteAnalysis) int {
		return cmp.Compare(len(b.GetTablets()), len(a.GetTablets()))
	})
	return out
}
