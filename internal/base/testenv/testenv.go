// Package testenv provides the two settings that all tests share: the tier, which selects the tests
// that run, and the seed, from which tests derive every random choice.
//
// Both come from the environment, where scripts/test.sh sets them. An invalid value causes a panic,
// so that a typing error cannot silently select other tests.
package testenv

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
)

// Tier is a set of tests. Each tier includes the tiers before it.
type Tier int

const (
	// Unit contains the tests that need no database server (make test-unit).
	Unit Tier = iota
	// Gate adds the simulator and one end-to-end path per capability on both flavors (make test).
	Gate
	// Full adds the remaining server tests, crash sweeps and fault matrices (make test-full).
	Full
	// Long runs sweeps exhaustively and extends outages and workloads (make test-long).
	Long
)

var tierNames = []string{Unit: "unit", Gate: "gate", Full: "full", Long: "long"}

// DeferredPrefix starts the skip message of a test that belongs to a higher tier. The report uses
// it to distinguish these tests from tests that the machine cannot run.
const DeferredPrefix = "runs with PELORUS_TIER="

// AtLeast reports whether this run includes tier. PELORUS_TIER names the tier of the run: unit,
// gate (the default), full or long.
func AtLeast(tier Tier) bool {
	name := cmp.Or(os.Getenv("PELORUS_TIER"), tierNames[Gate])
	current := slices.Index(tierNames, name)
	if current < 0 {
		panic(fmt.Sprintf("invalid PELORUS_TIER %q: use one of %v", name, tierNames))
	}
	return Tier(current) >= tier
}

// Require skips the test unless this run includes tier.
func Require(t testing.TB, tier Tier) {
	t.Helper()
	if !AtLeast(tier) {
		t.Skip(DeferredPrefix + tierNames[tier])
	}
}

// Seed returns PELORUS_SEED, a positive integer that defaults to 1.
func Seed() uint64 {
	text := cmp.Or(os.Getenv("PELORUS_SEED"), "1")
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil || seed == 0 {
		panic(fmt.Sprintf("invalid PELORUS_SEED %q: use a positive integer", text))
	}
	return seed
}

// Rand returns a generator that depends only on the seed, the test's name and the labels. A test
// therefore makes the same choices alone as in a whole run. Give each goroutine its own generator,
// with a label such as its index; a generator is not safe for concurrent use.
func Rand(t testing.TB, labels ...any) *rand.Rand {
	stream := fnv.New64a()
	fmt.Fprintln(stream, t.Name(), labels)
	return rand.New(rand.NewPCG(Seed(), stream.Sum64()))
}
