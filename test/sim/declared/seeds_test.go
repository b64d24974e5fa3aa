package declared

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// TestSeeds edits the spec at random moments while calls fail and processes crash. The cluster must
// then reach the last spec by itself.
func TestSeeds(t *testing.T) { forSeeds(t, 40, runSeed) }

// forSeeds runs a test with count seeds, and with many more in the full tier.
func forSeeds(t *testing.T, count uint64, test func(*testing.T, uint64)) {
	testenv.Require(t, testenv.Gate)
	if testenv.AtLeast(testenv.Full) {
		count *= 15
	}
	for i := range count {
		seed := testenv.Seed() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) { test(t, seed) })
	}
}

// TestEmptyShardIsDeclaredAgain has a spec return to a shard that is already being deleted.
func TestEmptyShardIsDeclaredAgain(t *testing.T) { runSeed(t, 7454) }

// TestSpecChangesDuringElection changes the shards while one of them gets its first primary.
func TestSpecChangesDuringElection(t *testing.T) { runSeed(t, 57832) }

// TestFailoverPromotesStandIn has a failover take away the stand-in of a replica that is drained.
func TestFailoverPromotesStandIn(t *testing.T) { runSeed(t, 57702) }

// TestStandInOutlivesItsType removes the rdonly tablets from the spec during their rollout.
func TestStandInOutlivesItsType(t *testing.T) { runSeed(t, 57633) }

// TestStandInAvoidsDroppedCell restarts a replica whose cell the spec no longer has.
func TestStandInAvoidsDroppedCell(t *testing.T) { runSeed(t, 20333) }

func pick[T any](w *world, choices ...T) T { return choices[w.rand.IntN(len(choices))] }

func runSeed(t *testing.T, seed uint64) {
	w := newWorld(t, seed, int(seed%2)*18)
	w.flaky = seed%3 > 0
	durability := pick(w, "", "none", "semi_sync", "cross_cell")
	minReplicas := 1
	if durability == "" || durability == "none" {
		minReplicas = 0
	}
	w.apply((&spec.Spec{
		RetireAfter: "1m", ReplaceAfter: "1m", ParallelRestarts: pick(w, 1, 4), Cells: []string{"zone1", "zone2"},
		Keyspaces: []spec.Keyspace{{Name: "shop", Shards: spec.ShardCount(pick(w, 1, 2)), Durability: durability}},
	}).Document())
	previous := w.rec.GetDocument()
	edit := func(change func(s *spec.Spec, k *spec.Keyspace)) func() {
		return func() {
			previous = w.rec.GetDocument()
			next, _ := spec.Parse(previous)
			change(next, &next.Keyspaces[0])
			// A downgrade is refused once a primary has been upgraded.
			if w.tryApply(&controlv1.ApplySpecRequest{Document: new(next.Document())}) != nil {
				next.ServerVersion = "8.4"
				w.apply(next.Document())
			}
		}
	}
	reshard := edit(func(_ *spec.Spec, k *spec.Keyspace) {
		k.Shards = spec.ShardCount(pick(w, 1, 2, 3))
		if seed%5 > 1 {
			k.Layout = spec.LayoutEven
		}
	})
	actions := []func(){
		reshard, reshard,
		edit(func(_ *spec.Spec, k *spec.Keyspace) { k.Replicas = new(minReplicas + w.rand.IntN(3)) }),
		edit(func(_ *spec.Spec, k *spec.Keyspace) { k.Rdonly = 1 - k.Rdonly }),
		edit(func(s *spec.Spec, _ *spec.Keyspace) {
			s.ServerOptions = []string{pick(w, "wait_timeout = 1", "wait_timeout = 2", badOption)}
		}),
		edit(func(s *spec.Spec, _ *spec.Keyspace) { s.ServerVersion = pick(w, "8.0", "8.4", "8.4") }),
		edit(func(s *spec.Spec, _ *spec.Keyspace) { s.Release = pick(w, "0.4.0", "0.4.1") }),
		edit(func(s *spec.Spec, _ *spec.Keyspace) { s.Gateways = pick(w, 1, 3) }),
		edit(func(s *spec.Spec, _ *spec.Keyspace) {
			s.Cells = []string{"zone1", "zone2", "zone3"}[pick(w, 0, 1):]
			s.SpreadPrimaries = true
			if seed%2 == 0 {
				s.PrimaryCells = []string{"zone3"}
			}
		}),
		func() { _ = w.tryApply(&controlv1.ApplySpecRequest{Document: &previous}) },
		w.crashControl,
		func() {
			name := pick(w, sorted(w.truth.Reports)...)
			w.logf("SILENT %s", name)
			w.silent[name] = true
			w.soon(60, func() { delete(w.silent, name) })
		},
		func() {
			name := pick(w, append(sorted(w.processes), "")...)
			if p := w.processes[name]; p != nil {
				w.logf("CRASH %s", name)
				p.upAt = w.now.Add(20 * time.Second)
				w.lastFault = w.now
			}
		},
		func() {
			w.distort = hideStatus
			w.soon(20, func() { w.distort = nil })
		},
		func() {
			if len(w.truth.Reports) > 1 {
				w.setMode(pick(w, "db1", "db2"), pick(w, specv1.ProviderMode_PROVIDER_MODE_DRAINED,
					specv1.ProviderMode_PROVIDER_MODE_EVACUATED))
			}
		},
	}
	for range 10 {
		w.run(time.Duration(w.rand.IntN(pick(w, 4, 30))) * tick)
		pick(w, actions...)()
	}
	w.rec.ProviderModes = nil
	edit(func(s *spec.Spec, _ *spec.Keyspace) {
		s.ServerOptions = slices.DeleteFunc(s.ServerOptions, func(line string) bool { return line == badOption })
	})()
	w.run(20 * time.Second)
	w.settle()
}

// hideStatus removes everything that agents report.
func hideStatus(c *reconcile.Cluster) {
	for _, k := range c.Keyspaces {
		for _, s := range k.Shards {
			for _, t := range s.Tablets {
				*t = reconcile.Tablet{Record: t.Record, Server: t.Server}
			}
		}
	}
}

func (w *world) setMode(provider string, mode specv1.ProviderMode) {
	w.logf("%v %s", mode, provider)
	w.rec.ProviderModes = map[string]specv1.ProviderMode{provider: mode}
}
