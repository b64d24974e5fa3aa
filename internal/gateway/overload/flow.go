package overload

import (
	"slices"
	"time"
)

const (
	// A flow is cheap or light if its statements take less than cheapCost or lightCost on a server
	// with room. It is slow while they take more than slowCost.
	cheapCost = 2 * time.Millisecond
	lightCost = 10 * time.Millisecond
	slowCost  = 50 * time.Millisecond
	// maxIdleFlows is the number of flows without statements whose costs are remembered.
	maxIdleFlows = 4096
)

// group counts the statements of a user, or of a user in one database.
type group struct {
	running int
	served  uint64 // Controller.admitted at its last admission
	// These are used only for a database; see flow.shedder.
	newFlows, knownFlows shedder
}

type groupKey struct {
	user, database string
	isDatabase     bool
}

type flow struct {
	Flow
	limit
	text             string
	mayLock, isByKey bool
	user, database   *group
	served           uint64    // as in group
	extras           int       // its tickets with isExtra
	queue            []*Waiter // oldest first

	// cost is the moving average of the time for which a statement holds its connection. baseline
	// is the same for the statements that ran while the server had room. Each is 0 while unknown.
	cost, baseline time.Duration
	// progressAt is when a statement last ended, or the only running one began.
	progressAt time.Time
	// idleSamples counts the samples in which few of its statements were busy. Any other sample
	// halves it.
	idleSamples int
	// isQuick is false for a flow that is slow or unknown.
	isQuick, isShared bool

	// heldUp counts its transactions that wait with a follow-up. backedUpAt is when a sample last
	// found too many of them.
	heldUp     int
	backedUpAt time.Time
	culprit    culprit

	lostAt time.Time // when a statement was last shed or given up
	recent shedCount
}

func (c *Controller) flowOf(s *Statement, now time.Time) *flow {
	if f := c.flows[s.Flow]; f != nil {
		return f
	}
	if len(c.flows) >= c.forgetAt {
		c.forgetIdleFlows()
	}
	f := &flow{
		Flow: s.Flow, text: s.Text, mayLock: s.MayLock || s.InTransaction, isByKey: s.IsByKey,
		isShared: !s.IsFollowUp, limit: limit{size: initialLimit, decayedAt: now},
		user: c.groupOf(s.userKey()), database: c.groupOf(s.databaseKey()),
	}
	c.flows[s.Flow] = f
	return f
}

func (f Flow) userKey() groupKey     { return groupKey{user: f.User} }
func (f Flow) databaseKey() groupKey { return groupKey{f.User, f.Database, true} }

func (c *Controller) groupOf(key groupKey) *group {
	if c.groups[key] == nil {
		c.groups[key] = &group{}
	}
	return c.groups[key]
}

// forgetIdleFlows removes the idle flows among the half that was served least recently.
func (c *Controller) forgetIdleFlows() {
	served := make([]uint64, 0, len(c.flows))
	for _, f := range c.flows {
		served = append(served, f.served)
	}
	slices.Sort(served)
	median := served[len(served)/2]
	clear(c.groups)
	for key, f := range c.flows {
		if f.isIdle() && f.served <= median {
			delete(c.flows, key)
			continue
		}
		c.groups[key.userKey()] = f.user
		c.groups[key.databaseKey()] = f.database
	}
	c.forgetAt = max(maxIdleFlows, len(c.flows)+maxIdleFlows/2)
}

func (f *flow) isIdle() bool  { return f.running == 0 && len(f.queue) == 0 }
func (f *flow) isCheap() bool { return f.baseline > 0 && f.baseline < cheapCost && f.isQuick }

func (f *flow) isLight() bool { return f.isByKey || f.baseline > 0 && f.baseline < lightCost }

func (f *flow) initialLimit() int {
	if f.isCheap() {
		return initialCheapLimit
	}
	if f.baseline >= lightCost && !f.InTransaction && !f.isByKey {
		return initialLimit / 2
	}
	return initialLimit
}

// measure records the duration of a statement.
func (f *flow) measure(held time.Duration, wasCalm bool, now time.Time) {
	f.progressAt = now
	f.cost = average(f.cost, held)
	if wasCalm {
		f.baseline = average(f.baseline, held)
	}
	// The baseline may be from a cold cache, or from before an index was added.
	f.baseline = min(f.baseline, 2*f.cost)
}

// average updates a moving average, which is 0 before its first value. One value cannot raise it by
// much, because a single lock wait would otherwise make a cheap flow slow for a long time.
func average(mean, value time.Duration) time.Duration {
	if mean == 0 {
		return value
	}
	return mean + (min(value, 8*mean)-mean)/8
}

// currentCost is cost, or more if the running statements have already taken longer.
func (f *flow) currentCost(now time.Time) time.Duration {
	if f.running == 0 {
		return f.cost
	}
	return max(f.cost, now.Sub(f.progressAt))
}

// isSlowedDown reports whether the flow's statements take twice their usual time. That is assumed
// of a flow that has never run on a server with room.
func (f *flow) isSlowedDown(now time.Time) bool {
	return f.baseline == 0 || f.currentCost(now) > 2*f.baseline
}

// mostlyWaits reports whether the flow's statements wait for locks or for their clients. They take
// long, but cost the server nothing.
func (f *flow) mostlyWaits() bool { return f.idleSamples >= 2 }

// classify decides whether f counts against the shared limit.
func (c *Controller) classify(f *flow, now time.Time) {
	allowed := slowCost
	// A flow that is usually light may be slow only because of others.
	if f.isLight() {
		allowed = max(allowed, 2*cheapCost*time.Duration(c.server.busy/c.server.cpus))
		// While it is kept out, it cannot show that it has recovered.
		if f.baseline > 0 && f.running == 0 && now.Sub(f.progressAt) > stallTime {
			f.cost = f.baseline
		}
	}
	f.isQuick = f.cost > 0 && f.currentCost(now) <= allowed
	isHeavy := (!f.isQuick || f.Batch) && !f.mostlyWaits()
	isShared := isHeavy && !f.IsFollowUp
	switch {
	case isShared && !f.isShared:
		c.shared.add(f.running)
		c.extras += f.extras
	case !isShared && f.isShared:
		c.shared.add(-f.running)
		c.extras -= f.extras
	}
	f.isShared = isShared
}
