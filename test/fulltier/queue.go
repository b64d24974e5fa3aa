package main

import (
	"slices"
	"time"
)

// queue decides which test starts next. It does no I/O, and reads no clock.
type queue struct {
	waiting []test // stalest first
	running []test
	// estimates has the last duration of each test that has run before.
	estimates map[test]time.Duration
	// alone has the directories whose tests must have the machine to themselves.
	alone    map[string]bool
	parallel int
	// deadline is the end of the budget. The zero value means that there is none.
	deadline time.Time
	started  int
}

// next removes and returns the test that should start now. It returns false if none can start
// before a running test ends, or if the run is over.
func (q *queue) next(now time.Time) (test, bool) {
	machineIsTaken := slices.ContainsFunc(q.running, func(t test) bool { return q.alone[t.dir] })
	if machineIsTaken || len(q.running) >= q.parallel {
		return test{}, false
	}
	for i, t := range q.waiting {
		// The stalest test always runs, because a test that is longer than the budget would
		// otherwise never get its turn.
		exceedsBudget := !q.deadline.IsZero() && now.Add(q.estimates[t]).After(q.deadline)
		if exceedsBudget && q.started > 0 {
			continue
		}
		// The tests of one package were written to run one after the other.
		if slices.ContainsFunc(q.running, func(other test) bool { return other.dir == t.dir }) {
			continue
		}
		if q.alone[t.dir] && len(q.running) > 0 {
			// Let the machine drain. If fresher tests went ahead, it would never be idle.
			return test{}, false
		}
		q.waiting = slices.Delete(q.waiting, i, i+1)
		q.running = append(q.running, t)
		q.started++
		return t, true
	}
	return test{}, false
}

// finish notes that a running test has ended.
func (q *queue) finish(t test) {
	q.running = slices.DeleteFunc(q.running, func(other test) bool { return other == t })
}
