package reconcile

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A layout is a list of shards that cover every keyspace ID once. The layout for a number in the
// spec is chosen when the spec is applied, and then stored, because the sizes keep changing.

// maxEarlierLayouts limits the edits that a keyspace can go back.
const maxEarlierLayouts = 8

// Sizes has the bytes of a keyspace's shards by name. The size of a missing shard is unknown.
type Sizes map[string]uint64

// Sum returns the bytes of the shards, and whether all of them are known.
func (s Sizes) Sum(shards []string) (bytes uint64, isKnown bool) {
	for _, name := range shards {
		size, isKnown := s[name]
		if !isKnown {
			return 0, false
		}
		bytes += size
	}
	return bytes, true
}

// storedSpec returns the record's spec with the ranges that were chosen for its numbers.
func storedSpec(rec *reconcilev1.Record) (*spec.Spec, error) {
	s, err := spec.Parse(rec.GetDocument())
	if err != nil {
		return nil, err
	}
	for i, k := range s.Keyspaces {
		if chosen := rec.GetKeyspaces()[k.Name].GetShards(); k.IsIncremental() && len(chosen) == len(k.Shards.Ranges) {
			s.Keyspaces[i].Shards.Ranges = chosen
		}
	}
	return s, nil
}

// ChooseShards sets the key ranges of each keyspace for which next gives only a number. It calls
// measure for the keyspaces in which it has to select shards to split or merge.
func ChooseShards(rec *reconcilev1.Record, c *Cluster, next *spec.Spec, measure func(keyspace string) Sizes) {
	if rec.GetEpoch() != c.Epoch {
		rec = nil // its choices may be older than the last reshard
	}
	for i, k := range next.Keyspaces {
		if k.IsIncremental() {
			next.Keyspaces[i].Shards.Ranges = chooseLayout(rec.GetKeyspaces()[k.Name],
				cmp.Or(c.Keyspaces[k.Name], &Keyspace{}), len(k.Shards.Ranges), func() Sizes { return measure(k.Name) })
		}
	}
}

func chooseLayout(state *reconcilev1.Keyspace, seen *Keyspace, n int, measure func() Sizes) []string {
	current := seen.Serving()
	r := state.GetReshard()
	isChanging := r != nil || slices.Contains(state.GetTasks(), taskShards)
	isSameNumber := len(state.GetShards()) == n
	hasData := slices.ContainsFunc(current, func(name string) bool { return seen.Shards[name].Record.GetTerm() > 0 })
	switch {
	case isSameNumber && isChanging:
		return state.GetShards()
	case len(current) == n && isLayout(current): // also after a reshard by hand
		return current
	case isSameNumber:
		return state.GetShards()
	case !hasData || !isLayout(current):
		return spec.EvenShards(n)
	}

	// Both sides of an open reshard have rows already.
	base := current
	others := without(current, slices.Concat(r.GetSources(), r.GetTargets()))
	before := inRangeOrder(slices.Concat(others, r.GetSources()))
	after := inRangeOrder(slices.Concat(others, r.GetTargets()))
	goesFurther := cmp.Compare(n, len(after)) == cmp.Compare(len(after), len(before))
	switch {
	case !isLayout(before) || !isLayout(after): // an operator has resharded the range meanwhile
	case len(before) == n:
		return before
	case len(after) == n:
		return after
	case goesFurther:
		base = after
	}
	for _, earlier := range slices.Backward(state.GetEarlier()) {
		// Going back across an edit that has shifted the bounds could copy every row.
		if shards := earlier.GetShards(); len(shards) == n && (divides(shards, base) || divides(base, shards)) {
			return shards
		}
	}
	if !dependsOnSizes(base, n) {
		return resize(base, n, nil)
	}
	return resize(base, n, estimateSizes(base, current, measure()))
}

// rememberLayout records that an edit replaces the layout current with next. Going back forgets the
// layouts in between, so that the next split follows the sizes of its own time.
func rememberLayout(state *reconcilev1.Keyspace, current, next []string) {
	find := func(shards []string) int {
		return slices.IndexFunc(state.GetEarlier(), func(l *reconcilev1.Layout) bool {
			return len(without(l.GetShards(), shards)) == 0
		})
	}
	if isLayout(current) && find(current) < 0 {
		state.Earlier = append(state.Earlier, &reconcilev1.Layout{Shards: current})
	}
	if i := find(next); i >= 0 {
		state.Earlier = state.Earlier[:i]
	}
	state.Earlier = state.Earlier[max(0, len(state.Earlier)-maxEarlierLayouts):]
}

func isLayout(shards []string) bool { return vindex.CheckPartition(ranges(shards)) == nil }

func inRangeOrder(shards []string) []string {
	return slices.SortedFunc(slices.Values(shards), topo.CompareShards)
}

// divides reports whether splits alone lead from the layout coarse to fine.
func divides(fine, coarse []string) bool {
	wholes := ranges(coarse)
	for _, part := range ranges(fine) {
		if !slices.ContainsFunc(wholes, func(whole vindex.KeyRange) bool { return whole.Covers(part) }) {
			return false
		}
	}
	return true
}
