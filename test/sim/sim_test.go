package sim_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/rejoin"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/sim"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

var (
	seed      = flag.Uint64("seed", testenv.Seed(), "TestScript: run this seed and print its log")
	script    = flag.String("script", "", "TestScript: run the script in this file and print its log")
	injectBug = flag.String("bug", "", "TestScript, TestSeeds: inject this bug")
	first     = flag.Uint64("first", testenv.Seed(), "TestSeeds: the first seed (default PELORUS_SEED)")
	count     = flag.Uint64("count", 0, "TestSeeds: number of seeds (the default depends on PELORUS_TIER)")
)

// Number of seeds in each tier.
const gateSeeds, fullSeeds, longSeeds = 100, 2_000, 100_000

// gcPercent is the GOGC value while seeds run. The live heap is small, so the default of 100 would
// spend a third of the time on garbage collection.
const gcPercent = 800

func seeds() uint64 {
	switch {
	case *count > 0:
		return *count
	case testenv.AtLeast(testenv.Long):
		return longSeeds
	case testenv.AtLeast(testenv.Full):
		return fullSeeds
	}
	return gateSeeds
}

// maxFailures is the number of failing seeds to shrink and print before stopping.
const maxFailures = 3

// runConcurrently runs up to n generated scripts in parallel, with an optional bug, until visit
// returns false. Calls to visit are serialized. It returns the number of seeds run.
func runConcurrently(bug sim.Bug, n uint64, visit func(sim.Script, sim.Report) bool) uint64 {
	defer debug.SetGCPercent(debug.SetGCPercent(gcPercent))
	var next, ran atomic.Uint64
	var stop atomic.Bool
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < n && !stop.Load(); i = next.Add(1) - 1 {
				s := sim.Generate(*first+i, bug)
				r := sim.Run(s)
				ran.Add(1)
				mu.Lock()
				if !visit(s, r) {
					stop.Store(true)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return ran.Load()
}

// TestSeeds runs randomly generated scripts and prints a minimized script for each failure.
func TestSeeds(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	recoveries, writes, failed := map[analysis.Recovery]int{}, 0, 0
	rewinds, slowest := 0, time.Duration(0)
	began := time.Now()
	ran := runConcurrently(sim.Bug(*injectBug), seeds(), func(s sim.Script, r sim.Report) bool {
		writes, rewinds, slowest = writes+r.Writes, rewinds+r.Rewinds, max(slowest, r.RecoveryTime)
		for c, n := range r.Recoveries {
			recoveries[c] += n
		}
		if r.Err != nil {
			failed++
			report(t, s)
		}
		return failed < maxFailures
	})
	t.Logf("%d seeds in %v, %d acknowledged writes, recoveries %v",
		ran, time.Since(began).Round(time.Second), writes, recoveries)
	t.Logf("%d rewinds; the slowest shard was healthy %v after its last fault", rewinds, slowest.Round(time.Second))
	if failed > 0 || ran < gateSeeds {
		return
	}
	// Check that the seeds exercise each kind of recovery. Some start in fewer than 2% of the
	// seeds, so their minimum grows with the number of seeds and is zero in the gate.
	rare := int(ran / fullSeeds)
	if rewinds < 5*rare {
		t.Errorf("only %d rewinds; the seeds do not exercise them enough", rewinds)
	}
	for c, want := range map[analysis.Recovery]int{
		analysis.EmergencyReparent: 5, analysis.Rejoin: 5, analysis.SetSource: 5 * rare, analysis.PlannedReparent: rare,
		analysis.Clone: 5 * rare,
	} {
		if recoveries[c] < want {
			t.Errorf("%s started only %d times; the seeds do not exercise it enough", c, recoveries[c])
		}
	}
}

// detects reports whether the run violated the kind of invariant that the bug breaks.
func detects(r sim.Report, b sim.Bug) bool {
	var v *sim.Violation
	return errors.As(r.Err, &v) && (v.Invariant == sim.NeverHealthy) == b.BreaksLiveness()
}

// maxSeedsPerBug is the number of seeds within which each injected bug must be detected. It is
// about ten times the number needed so far.
const maxSeedsPerBug = 4_000

// TestSeedsFindBugs checks that random scripts, and not only the handwritten ones, detect the
// injected bugs.
func TestSeedsFindBugs(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, b := range sim.Bugs() {
		t.Run(string(b), func(t *testing.T) {
			var violation error
			ran := runConcurrently(b, maxSeedsPerBug, func(_ sim.Script, r sim.Report) bool {
				if detects(r, b) {
					violation = r.Err
				}
				return violation == nil
			})
			if violation == nil {
				t.Fatalf("not found by %d seeds", ran)
			}
			t.Logf("found by %d seeds: %v", ran, violation)
		})
	}
}

// report minimizes a failing script and prints it with its log.
func report(t *testing.T, s sim.Script) {
	small := sim.Shrink(s)
	small.Verbose = true
	r := sim.Run(small)
	t.Errorf("seed %d: %v\nthe script, for go test ./test/sim -run TestScript -script FILE:\n%v\nthe run:\n%s",
		s.Seed, r.Err, small, strings.Join(r.Log, "\n"))
}

// TestScript replays one run: -seed N or -script FILE. The default is PELORUS_SEED.
func TestScript(t *testing.T) {
	var s sim.Script
	switch {
	case *script != "":
		text, err := os.ReadFile(*script)
		if err != nil {
			t.Fatal(err)
		}
		if s, err = sim.Parse(string(text)); err != nil {
			t.Fatal(err)
		}
	default:
		s = sim.Generate(*seed, sim.Bug(*injectBug))
	}
	s.Verbose = true
	r := sim.Run(s)
	t.Logf("%v\n%s\n%d writes, recoveries %v, %v", s, strings.Join(r.Log, "\n"), r.Writes, r.Recoveries, r.Took)
	if r.Err != nil {
		t.Error(r.Err)
	}
}

// TestRunIsDeterministic checks that a script produces the same run after a round trip through its
// text form.
func TestRunIsDeterministic(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	scripts := uint64(5)
	if testenv.AtLeast(testenv.Full) {
		scripts = 20
	}
	for i := range scripts {
		s := sim.Generate(testenv.Seed()+i, "")
		s.Verbose = true
		again, err := sim.Parse(s.String())
		if err != nil {
			t.Fatal(err)
		}
		again.Verbose = true
		if a, b := sim.Run(s), sim.Run(again); !slices.Equal(a.Log, b.Log) || a.Took != b.Took || a.Writes != b.Writes {
			t.Errorf("seed %d is not deterministic:\n%v", s.Seed, s)
		}
	}
}

func TestParse(t *testing.T) {
	for i := range uint64(300) {
		s := sim.Generate(testenv.Seed()+i, "ignores-term")
		if got, err := sim.Parse("# a comment\n\n" + s.String()); err != nil || got.String() != s.String() {
			t.Fatalf("%v was read as %v: %v", s, got, err)
		}
	}
	good := sim.Generate(1, "").String()
	for _, bad := range []string{
		"", "seed", "seed x", "colour blue", "at", "at noon kill-server a-1", "at 1s", "at 1s isolate a-1 for ever",
		"on", "on lease-ends", "on lease-ends 1s", "step slow",
	} {
		text := good + bad
		if bad == "" {
			text = ""
		}
		if _, err := sim.Parse(text); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

// TestStepsMatchRealWorkflows checks that the simulator runs the same steps as the packages
// reparent and rejoin.
func TestStepsMatchRealWorkflows(t *testing.T) {
	spec, err := anypb.New(&orchv1.RecoverySpec{
		Keyspace: new("shop"), Shard: new("0"), Term: proto.Uint64(1), Tablet: new("b-2"),
	})
	if err != nil {
		t.Fatal(err)
	}
	describe := func(s workflow.Step) string {
		return fmt.Sprintf("%s: read-only %v, no return %v, urgent %v", s.Name, s.ReadOnly, s.NoReturn != "", s.Urgent)
	}
	for _, k := range append(reparent.Kinds(reparent.Deps{}), rejoin.Kinds(rejoin.Deps{})...) {
		if k.Name() == reparent.Initial {
			continue // simulated shards start with a primary
		}
		op, err := k.Operation(&workflowv1.Workflow{Spec: spec}, run.FirstOperation, nil)
		if err != nil {
			t.Fatal(err)
		}
		var want, got []string
		for _, s := range op.Steps {
			want = append(want, describe(s.Step))
		}
		for _, s := range sim.Steps(analysis.Recovery(k.Name())) {
			got = append(got, describe(s))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s has the steps\n%s\nand the simulator performs\n%s",
				k.Name(), strings.Join(want, "\n"), strings.Join(got, "\n"))
		}
	}
}

func load(t *testing.T, path string) sim.Script {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	s, err := sim.Parse(string(text))
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return s
}

// TestInjectedBugsAreDetected checks that each bug's script passes without the bug and violates an
// invariant with it.
func TestInjectedBugsAreDetected(t *testing.T) {
	for _, b := range sim.Bugs() {
		t.Run(string(b), func(t *testing.T) {
			t.Parallel()
			s := load(t, "testdata/bugs/"+string(b)+".txt")
			if r := sim.Run(s); r.Err != nil {
				t.Errorf("without the bug: %v", r.Err)
			}
			s.Bug = b
			if r := sim.Run(s); !detects(r, b) {
				t.Errorf("the bug was not detected: %v", r.Err)
			}
		})
	}
}

// TestRegressions replays the scripts of bugs that have been fixed.
func TestRegressions(t *testing.T) {
	paths, err := filepath.Glob("testdata/regressions/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("%d scripts: %v", len(paths), err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			if r := sim.Run(load(t, path)); r.Err != nil {
				t.Error(r.Err)
			}
		})
	}
}

// TestAllReplicasNeedClone checks that a shard whose commits wait for the recipients of its clones
// recovers, and that it does so only because the primary suspends writes.
func TestAllReplicasNeedClone(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, path := range []string{"bugs/never-suspends.txt", "two-failovers.txt"} {
		for _, flavor := range []string{"mysql", "mariadb"} {
			s := load(t, "testdata/"+path)
			s.Flavor, s.Verbose = flavor, true
			if r := sim.Run(s); r.Err != nil || r.Recoveries[analysis.Rejoin] != 2 {
				t.Errorf("%s, %s: %v, recoveries %v\n%s", path, flavor, r.Err, r.Recoveries, strings.Join(r.Log, "\n"))
			}
			s.Bug = "never-suspends"
			if r := sim.Run(s); !detects(r, s.Bug) {
				t.Errorf("%s, %s, without suspension: %v\n%s", path, flavor, r.Err, strings.Join(r.Log, "\n"))
			}
		}
	}
}

// TestDamagedServerIsRebuilt checks that the shard gets back a server that can never start again,
// without losing an acknowledged write.
func TestDamagedServerIsRebuilt(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range []string{"mysql", "mariadb"} {
		for _, target := range []string{"a-1", "b-2"} { // the first primary, and a replica
			for seed := range uint64(3) {
				r := sim.Run(sim.Script{
					Seed: seed, Flavor: flavor, Durability: "semi_sync", Tablets: 3, Nodes: 2, Gateways: 1,
					StepEvery: 100 * time.Millisecond, Network: "rough", Verbose: true,
					Faults: []sim.Fault{{At: 10 * time.Second, Kind: "damage-data", Targets: []string{target}}},
				})
				if r.Err != nil || r.Recoveries[analysis.Clone] == 0 {
					t.Fatalf("%s, %s, seed %d: %v, recoveries %v\n%s",
						flavor, target, seed, r.Err, r.Recoveries, strings.Join(r.Log, "\n"))
				}
			}
		}
	}
}

// TestFailoverWithPartitionedOwner checks that a primary that is down for minutes is replaced, even
// though the shard's owner cannot reach any tablet.
func TestFailoverWithPartitionedOwner(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, nodes := range []int{2, 3} {
		s := load(t, "testdata/partitioned-owner.txt")
		s.Nodes, s.Verbose = nodes, true
		if r := sim.Run(s); r.Err != nil || r.Recoveries[analysis.EmergencyReparent] != 1 {
			t.Errorf("%d nodes: %v, recoveries %v\n%s", nodes, r.Err, r.Recoveries, strings.Join(r.Log, "\n"))
		}
	}
}

// TestShrink checks that Shrink removes irrelevant faults and settings, and that the result still
// fails.
func TestShrink(t *testing.T) {
	s := load(t, "testdata/bugs/writable-at-start.txt")
	s.Bug = "writable-at-start"
	s.Network, s.Nodes = "rough", 2
	s.Faults = append(s.Faults, sim.Fault{
		At: 9 * time.Second, Kind: "kill-agent", Targets: []string{"a-3"}, For: time.Second,
	})
	small := sim.Shrink(s)
	if len(small.Faults) > 1 || small.Network != "calm" || small.Nodes != 1 {
		t.Errorf("shrunk to\n%v", small)
	}
	if sim.Run(small).Err == nil {
		t.Error("the minimized script does not fail")
	}
}
