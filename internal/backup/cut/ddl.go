package cut

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"
)

const (
	// MaxSpread is how far apart two shards may finish a direct DDL statement. Executions that are
	// further apart count as unrelated.
	MaxSpread = time.Hour
	// startDelay is the time within which all shards have begun a statement that one has finished.
	startDelay = 2 * time.Second
	// blindDelay replaces startDelay for an archive that does not say what a shard was executing.
	// A statement then counts as still running for this long.
	blindDelay = 30 * time.Second
	// maxLead is by how many executions of one statement a shard may be ahead of another.
	maxLead = 8
	// minRoutine is the number of executions from which a statement counts as one that an
	// application repeats.
	minRoutine = 16
	// Never is the position of something that is not in the log.
	Never = math.MaxInt64
)

// Statement is one shard's execution of a DDL statement. Times are Unix microseconds.
type Statement struct {
	// Key is equal for all executions of the same statement. Names lists the objects of Database
	// that it changes.
	Key, Database string
	Names         []string
	// At is its position in the log, and Time its commit time.
	At, Time int64
	// DoneAt and DoneTime describe the last transaction that belongs to it. They equal At and Time,
	// except after a swap that has to move foreign keys. DoneAt is Never if the log ends first.
	DoneAt, DoneTime int64
	// Swap is true for the swap of an online schema change, whose executions belong together
	// however far apart they are. Decided is true if the topology shows that all shards must
	// follow.
	Swap, Decided bool
}

// History is the DDL in a part of one shard's log.
type History struct {
	// Statements is in log order, and has every statement from the time From on.
	Statements []Statement
	From       int64
	// Periods has work that a cut must not divide, and that needs no counterpart on other shards.
	Periods []Statement
	// Until is the time at which the whole log ends.
	Until int64
	// End is the cut: statements at lower positions are restored.
	End int64
	// Running maps the objects that unfinished statements named at the cut to the start times of
	// these statements. It is nil if that is unknown.
	Running map[string]int64
}

// Execution is a statement on a shard.
type Execution struct {
	Shard string
	Statement
}

// WholeStatements finds the latest cut of a keyspace at which no schema change is in progress.
// histories is keyed by shard.
//
// omit lists the statements that must be removed from the given cuts, oldest first. Everything
// that is not older than the first must go too. partial lists the statements that stay although
// some shard never ran them, because they failed there or were meant for only some shards.
func WholeStatements(histories map[string]*History) (omit, partial []Execution) {
	type state struct {
		Execution
		// open is true if the given cuts lack a part of the change. last is when the parts that
		// they have were complete. lone is true if a shard has no part in it.
		open, lone bool
		last       int64
	}
	var restored []state
	for _, shard := range slices.Sorted(maps.Keys(histories)) {
		own := histories[shard]
		states := make([]state, len(own.Statements))
		for i, s := range own.Statements {
			states[i] = state{Execution: Execution{shard, s}, open: s.DoneAt >= own.End, last: s.DoneTime}
		}
		for name, other := range histories {
			if name == shard {
				continue
			}
			// A shard runs the statements of a script in order, so it cannot have begun one before
			// it finished the previous one.
			previous := int64(0)
			for i, j := range counterparts(own, other) {
				s := &states[i]
				switch {
				case j >= 0:
					partner := other.Statements[j]
					s.open = s.open || partner.DoneAt >= other.End
					s.last = max(s.last, partner.DoneTime)
					previous = partner.Time
				case s.Time < max(own.From, other.From): // the other shard's part may be older still
				case s.Decided || other.mayStillRun(s.Statement, max(s.Time, previous)):
					s.open = true
				default:
					s.lone = true
				}
			}
		}
		for _, s := range own.Periods {
			states = append(states, state{Execution: Execution{shard, s}, open: s.DoneAt >= own.End, last: s.DoneTime})
		}
		restored = append(restored, slices.DeleteFunc(states, func(s state) bool { return s.At >= own.End })...)
	}
	// Moving back before one change can land in the middle of an earlier one that overlaps it.
	slices.SortStableFunc(restored, func(a, b state) int { return cmp.Compare(a.Time, b.Time) })
	limit := int64(Never)
	for _, s := range slices.Backward(restored) {
		if s.open || s.last >= limit {
			limit = s.Time
		}
	}
	for _, s := range restored {
		if s.Time >= limit {
			omit = append(omit, s.Execution)
		} else if s.lone {
			partial = append(partial, s.Execution)
		}
	}
	return omit, partial
}

// mayStillRun reports whether the shard may have been about to finish a statement that its log
// lacks. due is the time by which it would have begun.
func (h *History) mayStillRun(s Statement, due int64) bool {
	if h.Running == nil {
		return h.Until < due+blindDelay.Microseconds()
	}
	due += startDelay.Microseconds()
	// A statement on the same object that began later is a different one.
	return h.Until < due || slices.ContainsFunc(s.Names, func(name string) bool {
		since, running := h.Running[name]
		return running && since <= due
	})
}

// counterparts returns, for each statement of a, the index of the same execution in b, or -1.
func counterparts(a, b *History) []int {
	type side struct {
		indexes []int
		times   []int64
	}
	from := max(a.From, b.From)
	byKey := func(h *History) map[string]side {
		out := map[string]side{}
		for i, s := range h.Statements {
			if s.Time >= from {
				out[s.Key] = side{append(out[s.Key].indexes, i), append(out[s.Key].times, s.Time)}
			}
		}
		return out
	}
	out := slices.Repeat([]int{-1}, len(a.Statements))
	others := byKey(b)
	for key, own := range byKey(a) {
		other := others[key]
		spread := min(spreadOf(own.times), spreadOf(other.times))
		if a.Statements[own.indexes[0]].Swap {
			const year = 365 * 24 * time.Hour
			spread = year.Microseconds()
		}
		for _, pair := range match(own.times, other.times, spread) {
			out[own.indexes[pair[0]]] = other.indexes[pair[1]]
		}
	}
	return out
}

// spreadOf returns how far apart two shards may finish a statement that one of them has run at the
// given times.
func spreadOf(times []int64) int64 {
	if len(times) < minRoutine {
		return MaxSpread.Microseconds()
	}
	// Suppose that one execution failed on a shard, and that the other shard's log ends just before
	// the last. With the full spread, match would pair each execution in between with the next one.
	// All of them would then overlap, and the cut would move back to the failure.
	interval := (slices.Max(times) - slices.Min(times)) / int64(len(times)-1)
	return min(MaxSpread.Microseconds(), max(maxLead*interval, startDelay.Microseconds()))
}

// match pairs the times at which two shards ran the same statement, and returns pairs of indexes.
//
// The log has no identifier for an execution. Pairing by order fails if one shard lacks an
// execution, and pairing the nearest fails if a slow shard finishes just before the statement is
// repeated. So match minimizes the sum of the distances within the pairs, where a time that stays
// single costs half of spread. This is a dynamic program over the merged times, whose state is the
// number of executions by which a leads b.
func match(a, b []int64, spread int64) (pairs [][2]int) {
	if len(a) == 0 || len(b) == 0 {
		return nil
	}
	type event struct {
		time        int64
		index, step int
	}
	var events []event
	for i, t := range a {
		events = append(events, event{t, i, 1})
	}
	for i, t := range b {
		events = append(events, event{t, i, -1})
	}
	slices.SortStableFunc(events, func(x, y event) int { return cmp.Compare(x.time, y.time) })

	const states = 2*maxLead + 1 // the index is the lead plus maxLead
	cost := slices.Repeat([]float64{math.Inf(1)}, states)
	cost[maxLead] = 0
	paired := make([][states]bool, len(events))
	for i, e := range events {
		gap := float64(e.time - events[max(i-1, 0)].time)
		for s := range cost {
			cost[s] += gap * math.Abs(float64(s-maxLead))
		}
		next := make([]float64, states)
		for s := range next {
			next[s] = cost[s] + float64(spread)/2
			if before := s - e.step; before >= 0 && before < states && cost[before] <= next[s] {
				next[s] = cost[before]
				paired[i][s] = true
			}
		}
		cost = next
	}
	var inA, inB []int
	s := maxLead
	for i, e := range slices.Backward(events) {
		if !paired[i][s] {
			continue
		}
		s -= e.step
		if e.step > 0 {
			inA = append(inA, e.index)
		} else {
			inB = append(inB, e.index)
		}
	}
	for i := range inA {
		pairs = append(pairs, [2]int{inA[i], inB[i]})
	}
	return pairs
}
