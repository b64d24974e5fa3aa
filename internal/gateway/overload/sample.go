package overload

import "time"

const (
	// assumedCPUs applies to a server that does not report its processors.
	assumedCPUs = 8
	// maxIdleSamples lets three busy samples outweigh any number of idle ones.
	maxIdleSamples = 8
	// sampleLifetime is how long a sample is taken for the state of the server.
	sampleLifetime = 2 * time.Second
	// A server is sampled every quickInterval while the limits rise freely, and otherwise every
	// steadyInterval.
	quickInterval  = 10 * time.Millisecond
	steadyInterval = 100 * time.Millisecond
)

// Sample is the state of the server at one moment.
type Sample struct {
	// CPUs is the number of the server's processors, or 0 if it is unknown.
	CPUs int
	// Executing is the number of statements, of all gateways and other clients, that use a
	// processor or a disk, or wait for one or for a row lock. RowLockWaits counts the last kind,
	// which the process list does not tell apart.
	Executing, RowLockWaits int
	// Connections has an element for each ticket that has got its connection.
	Connections []Connection
	// PoolIsFull is true if the other tickets are not about to get one.
	PoolIsFull bool
	// TimedOut is true if the server has not answered in time.
	TimedOut bool
}

// Connection is a ticket's part of a Sample.
type Connection struct {
	Ticket      Ticket
	IsExecuting bool
}

// server is what the samples have shown.
type server struct {
	cpus, busy           int
	sampledAt, crowdedAt time.Time
	poolIsFull           bool
}

// comfortable is the number of busy statements up to which the server has room. Above it, the
// server is crowded. That alone does no harm if the statements are reading from a fast disk.
func (s *server) comfortable() int { return max(8, 2*s.cpus) }

// tolerable is the demand, in statements, up to which none is shed for its wait. A parallel dump or
// a few dozen reports keep a server busy for a long time, and should still all run.
func (s *server) tolerable() int { return 6 * s.comfortable() }

func (s *server) isCrowded() bool { return s.busy > s.comfortable() }

func (s *server) wasCrowdedLately(now time.Time) bool {
	if s.isCrowded() { // the next sample may be slow for that very reason
		return now.Sub(s.crowdedAt) < 4*sampleLifetime
	}
	return now.Sub(s.crowdedAt) < sampleLifetime
}

// isCalm reports whether statements can be assumed to run at their usual speed.
func (c *Controller) isCalm(now time.Time) bool {
	if now.Sub(c.server.sampledAt) < sampleLifetime {
		return !c.server.isCrowded()
	}
	return c.running <= c.server.comfortable()
}

// WantsSample reports whether the caller should sample the server now and call Observe. A server is
// never sampled while no statement waits.
func (c *Controller) WantsSample(now time.Time) bool {
	interval := quickInterval
	if c.server.wasCrowdedLately(now) || c.server.poolIsFull {
		interval = steadyInterval
	}
	// Many gateways share this server, and their samples add up.
	if c.server.busy > 4*c.running && c.server.busy < c.server.tolerable()/2 {
		interval *= 3
	}
	return c.waiting > 0 && now.Sub(c.server.sampledAt) >= interval
}

// usage is what a sample shows of the running statements of one limit.
type usage struct {
	busy       int // use a processor or a disk, or wait for one
	slowedDown int // those of busy whose flow takes twice its usual time
	connecting int // have yet to reach the server
	// guaranteed is the number of busy statements that the limit may always have.
	guaranteed int
	// cost is how long the slowest of the busy flows takes for a statement.
	cost time.Duration
}

// Observe adjusts the limits to a sample, and serves the waiters that they now admit. If the server
// cannot be sampled, the caller passes a sample in which nothing executes: admission must not be
// what keeps statements from a server.
func (c *Controller) Observe(sample Sample, now time.Time) {
	s := &c.server
	// A crowded server that falls silent has not become idle.
	if sample.TimedOut && s.wasCrowdedLately(now) {
		s.sampledAt, s.crowdedAt = now, now
		return
	}
	if sample.CPUs > 0 {
		s.cpus = sample.CPUs
	}
	s.busy = max(0, sample.Executing-sample.RowLockWaits)
	s.sampledAt = now
	s.poolIsFull = sample.PoolIsFull
	if s.isCrowded() {
		s.crowdedAt = now
	}

	flows := c.usageOfFlows(sample, now)
	shared := usage{guaranteed: 1}
	heaviest := 0
	for f, u := range flows {
		expected := u.connecting
		if sample.PoolIsFull {
			expected = 0
		}
		if 3*(u.busy+expected) < f.running {
			f.idleSamples = min(f.idleSamples+1, maxIdleSamples)
		} else if f.running > 0 {
			f.idleSamples /= 2
		}
		c.classify(f, now)
		if f.isShared {
			shared.busy += u.busy
			shared.slowedDown += u.slowedDown
			shared.cost = max(shared.cost, u.cost)
			shared.connecting += expected
		}
		heaviest = max(heaviest, u.busy, shared.busy)
	}
	for f, u := range flows {
		if f.Batch && s.isCrowded() {
			f.cut(f.running/2, now)
			continue
		}
		// Transactions that wait with a follow-up look idle, which must not raise their limit.
		if f.isBackedUp(now) {
			f.backedUpAt = now
			f.cut(f.heldUp-f.maxHeldUp(now), now)
			continue
		}
		s.adjust(&f.limit, u, heaviest, now)
	}
	s.adjust(&c.shared, shared, heaviest, now)
	c.dispatch(now)
	c.admitOverdue(now)
}

// usageOfFlows returns the usage of each flow that has connections or waiters.
func (c *Controller) usageOfFlows(sample Sample, now time.Time) map[*flow]usage {
	flows := map[*flow]usage{}
	for _, f := range c.flows {
		if !f.isIdle() {
			flows[f] = usage{connecting: f.running, guaranteed: 1}
		}
	}
	for _, conn := range sample.Connections {
		u := flows[conn.Ticket.flow]
		u.connecting--
		if conn.IsExecuting {
			u.busy++
		}
		flows[conn.Ticket.flow] = u
	}
	for f, u := range flows {
		// It is not known whose statements wait for rows, so each flow gets the benefit of the
		// doubt.
		if f.mayLock {
			u.busy = max(0, u.busy-sample.RowLockWaits)
		}
		if u.busy > 0 {
			u.cost = f.cost
		}
		if f.isSlowedDown(now) {
			u.slowedDown = u.busy
		}
		// The load may be that of another gateway, and cheap statements are not what causes it.
		if f.isCheap() || f.isByKey {
			u.guaranteed = c.server.comfortable()
		}
		flows[f] = u
	}
	return flows
}

// adjust cuts or raises one limit. heaviest is the highest usage.busy of any limit.
func (s *server) adjust(l *limit, u usage, heaviest int, now time.Time) {
	room := s.comfortable() - s.busy
	isSlowedDown := 2*u.slowedDown > u.busy
	isCongested := s.isCrowded() && (isSlowedDown || s.busy > s.tolerable())
	isCause := isCongested && 2*u.busy >= heaviest && u.busy >= u.guaranteed
	switch {
	case isCause && u.busy == u.guaranteed:
		l.cut(0, now)
	case isCause && isSlowedDown && s.busy > s.tolerable():
		l.cut(u.busy*3/4, now)
	// Every gateway gives up the same fraction, and together they remove half of the excess.
	case isCause:
		excess := -room
		l.cut(max(1, u.busy*excess/(2*s.busy)), now)
	// Whether the last raise has slowed the statements down shows only when they end.
	case s.isCrowded() && 2*u.busy > l.running && now.Sub(l.raisedAt) < u.cost:
	// Nor does the sample show the effect of statements that are still logging in.
	case 4*u.connecting <= l.running:
		l.raise(u.busy+u.connecting, room, now)
	}
}
