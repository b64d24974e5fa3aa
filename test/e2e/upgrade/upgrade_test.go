package upgrade

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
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

// recommendedOrder upgrades agents, then gateways, then control nodes. The downgrade that follows
// changes the control nodes last.
func recommendedOrder() []upgradeStep {
	const o, n = older, newer
	return []upgradeStep{
		{versionMix{[2]binaryVersion{o, o}, o, [3]binaryVersion{n, o, o}}, killNone},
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

// reverseOrder upgrades in the opposite order. The downgrade that follows changes the control nodes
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

// TestUpgrade upgrades and downgrades clusters of the previous release in both orders. At each
// version mix, a healthy shard must be left alone and a planned reparent must work. A dead primary
// must be replaced if a new control node is the leader.
func TestUpgrade(t *testing.T) {
	binaries := [2]string{older: release.Previous(t).Binary(t), newer: cluster.Binary(t)}
	var wg sync.WaitGroup
	// The clusters are mostly idle, so run them all concurrently. t.Parallel would limit them to
	// the number of CPUs.
	runPath := func(name, flavor string, replicas int, steps []upgradeStep) {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				fx := newFixture(t, binaries, flavor, replicas)
				for _, s := range steps {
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
			})
		})
	}
	for _, flavor := range servers.Flavors() {
		steps := recommendedOrder()
		if long() {
			steps = append(steps, reverseOrder()...)
		}
		runPath(flavor, flavor, 2, steps)
	}
	if !long() { // a small cluster without failures and, unlike the others, without semi-sync
		steps := reverseOrder()
		for i := range steps {
			steps[i].kill = killNone
		}
		runPath("reverse", servers.MariaDB, 1, steps)
	}
	wg.Wait()
}
