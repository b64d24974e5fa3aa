package upgrade

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func long() bool { return testenv.AtLeast(testenv.Long) }

// observeDuration returns how long a mix is observed after its last restart. A repair starts once
// its finding has persisted for 3 s, or 10 s for some findings.
func observeDuration() time.Duration {
	if long() {
		return 15 * time.Second
	}
	return 5 * time.Second
}

// upgradeStep is one version mix on an upgrade path, and the failure to inject there.
type upgradeStep struct {
	versionMix
	kill killMode
}

// killMode selects which of the primary's processes to kill.
type killMode int

const (
	killNone killMode = iota
	killServer
	killServerAndAgent
)

// recommendedOrder upgrades agents, then gateways, then control nodes. The rollback that follows
// changes the control nodes last.
func recommendedOrder() []upgradeStep {
	const o, n = older, newer
	return []upgradeStep{
		{versionMix{[2]binaryVersion{o, o}, o, [3]binaryVersion{n, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{o, o}, o, [3]binaryVersion{n, n, n}}, killNone},
		{versionMix{[2]binaryVersion{o, o}, n, [3]binaryVersion{n, n, n}}, killNone},
		{versionMix{[2]binaryVersion{o, n}, n, [3]binaryVersion{n, n, n}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{n, n, n}}, killNone},
		{versionMix{[2]binaryVersion{n, n}, o, [3]binaryVersion{n, n, n}}, killNone},
		{versionMix{[2]binaryVersion{n, n}, o, [3]binaryVersion{n, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, o, [3]binaryVersion{o, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{o, n}, n, [3]binaryVersion{o, o, o}}, killNone},
		{versionMix{[2]binaryVersion{o, o}, o, [3]binaryVersion{o, o, o}}, killNone},
	}
}

// reverseOrder upgrades in the opposite order. The rollback that follows changes the control nodes
// first.
func reverseOrder() []upgradeStep {
	const o, n = older, newer
	return []upgradeStep{
		{versionMix{[2]binaryVersion{n, o}, o, [3]binaryVersion{o, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, o, [3]binaryVersion{o, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{o, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{n, o, o}}, killServerAndAgent},
		{versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{n, n, n}}, killServer},
		{versionMix{[2]binaryVersion{o, o}, n, [3]binaryVersion{n, n, n}}, killNone},
		{versionMix{[2]binaryVersion{o, o}, n, [3]binaryVersion{n, o, o}}, killNone},
		{versionMix{[2]binaryVersion{o, o}, n, [3]binaryVersion{o, o, o}}, killNone},
		{versionMix{[2]binaryVersion{o, o}, o, [3]binaryVersion{o, o, o}}, killNone},
	}
}

// pairs returns the pairs of components that interact in a mix, with their versions. Both the first
// and the last tablet count as primary, because each step includes a planned reparent.
func (m versionMix) pairs() []string {
	var out []string
	add := func(one string, a binaryVersion, other string, b binaryVersion) {
		out = append(out, fmt.Sprintf("%v %s, %v %s", a, one, b, other))
	}
	add("control", min(m.controls[0], m.controls[1]), "peer control", max(m.controls[0], m.controls[1]))
	for _, c := range m.controls {
		add("control", c, "gateway", m.gateways)
	}
	for _, primaryIndex := range []int{0, len(m.agents) - 1} {
		primary := m.agents[primaryIndex]
		add("gateway", m.gateways, "primary's agent", primary)
		for i, replica := range m.agents {
			for _, c := range m.controls {
				add("control", c, "primary's agent", primary)
				if i != primaryIndex {
					add("control", c, "replica's agent", replica)
				}
			}
			if i != primaryIndex {
				add("gateway", m.gateways, "replica's agent", replica)
				add("primary's agent", primary, "replica's agent", replica)
			}
		}
	}
	return out
}

// TestUpgradeCoversAllVersionPairs checks that the default upgrade path covers every pair of
// components in every combination of versions. The failover steps must cover all pairs without an
// old control node.
func TestUpgradeCoversAllVersionPairs(t *testing.T) {
	want := []string{"old control, old peer control", "old control, new peer control", "new control, new peer control"}
	for _, p := range [][2]string{
		{"control", "gateway"}, {"control", "primary's agent"}, {"control", "replica's agent"},
		{"gateway", "primary's agent"}, {"gateway", "replica's agent"}, {"primary's agent", "replica's agent"},
	} {
		for _, a := range []binaryVersion{older, newer} {
			for _, b := range []binaryVersion{older, newer} {
				want = append(want, fmt.Sprintf("%v %s, %v %s", a, p[0], b, p[1]))
			}
		}
	}
	covered, coveredByFailover := map[string]bool{}, map[string]bool{}
	for _, s := range recommendedOrder() {
		for _, p := range s.pairs() {
			covered[p] = true
		}
	}
	for _, s := range append(recommendedOrder(), reverseOrder()...) {
		if s.kill != killNone && s.controls == [2]binaryVersion{newer, newer} {
			for _, p := range s.pairs() {
				coveredByFailover[p] = true
			}
		}
	}
	for _, p := range want {
		if !covered[p] {
			t.Errorf("the upgrade path does not cover: %s", p)
		}
		if !coveredByFailover[p] && !strings.HasPrefix(p, "old control") {
			t.Errorf("no failover with only new control nodes covers: %s", p)
		}
	}
	if len(covered) != len(want) {
		t.Errorf("%d pairs are covered, want %d", len(covered), len(want))
	}
}

// TestUpgradeAndRollback upgrades clusters in both orders, and rolls each back completely.
func TestUpgradeAndRollback(t *testing.T) {
	testenv.Require(t, testenv.Full)
	var paths []upgradePath
	for _, flavor := range servers.Flavors() {
		steps := recommendedOrder()
		if long() {
			steps = append(steps, reverseOrder()...)
		}
		paths = append(paths, upgradePath{name: flavor, flavor: flavor, replicas: 2, steps: steps})
	}
	// This cluster is too small for semi-sync, so it gets no failovers.
	steps := reverseOrder()
	for i := range steps {
		steps[i].kill = killNone
	}
	runPaths(t, append(paths, upgradePath{name: "reverse", flavor: servers.MariaDB, replicas: 1, steps: steps}))
}

// upgradePath describes a cluster and the version mixes that it passes through.
type upgradePath struct {
	name, flavor string
	replicas     int
	steps        []upgradeStep
}

// runPaths runs all paths at once, because the clusters are mostly idle. t.Parallel would limit
// them to the number of CPUs.
func runPaths(t *testing.T, paths []upgradePath) {
	// Clients must see no errors, even if a reparent is slow on a busy machine.
	t.Setenv("PELORUS_GATEWAY_BUFFER_TIMEOUT", "1m")
	release.Previous(t).Binary(t) // build it once, before the clusters start
	var wg sync.WaitGroup
	for _, p := range paths {
		wg.Go(func() { t.Run(p.name, p.run) })
	}
	wg.Wait()
}

// run starts a cluster of the old release and applies the steps. At each version mix, no recovery
// may start on the healthy shard, and a planned reparent must work.
func (p upgradePath) run(t *testing.T) {
	fx := newFixture(t, p.flavor, p.replicas)
	for _, s := range p.steps {
		fx.applyMix(s.versionMix)
		fx.switchPrimary()
		if long() {
			fx.switchPrimary()
		}
		if s.kill != killNone {
			fx.killPrimary(s.kill)
		}
	}
	fx.checkHistory()
}
