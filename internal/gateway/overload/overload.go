// Package overload decides which statements may start on a server that has more work than it can
// do, which must wait, and which are shed.
//
// Statements are grouped into flows. Each flow has a limit on its running statements, and the slow
// flows also share one. The limits rise while the server has room. When it is congested, only the
// limits of the flows that keep it busy fall, so the other flows never wait behind those. Every
// gateway sees the same process list, so gateways converge without talking to each other.
//
// The package is pure: the caller supplies the time and the samples of the server, and does the
// waiting. See docs/design/overload.md.
package overload

import "time"

// Flow identifies statements that are expected to cost about the same.
type Flow struct {
	User, Database string
	Digest         uint64
	// Batch work yields to all other flows.
	Batch bool
	// InTransaction is true if the connection stays in use after the statement. The cost of the
	// whole transaction is then attributed to the first statement that it runs on the server.
	InTransaction bool
	// WasLight is true if the session's recent transactions had no heavy follow-up. All
	// transactions of an application may begin alike, and this sets the harmless ones apart.
	WasLight bool
	// IsFollowUp is true for a later statement on a connection that has a ticket already.
	IsFollowUp bool
}

// Statement is a client's statement, which may need connections to several servers. Its fields must
// not change while it has a ticket in a queue.
type Statement struct {
	Flow
	// Text is the digest's text, without literals.
	Text string
	// MayLock is true unless the statement is a plain read.
	MayLock bool
	// IsByKey is true if the statement is known to use one row. However long its commit takes, it
	// then needs little of the server.
	IsByKey bool
	// IsProtected is true if the session has locks or a snapshot from earlier statements.
	IsProtected bool

	// HasStarted is set by the first controller that admits the statement. The caller sets HasLocks
	// if it locks rows for a read. Both are required by a controller.
	HasStarted, HasLocks Flag
}

// Flag is a value that the controllers of several servers share, such as an *atomic.Bool.
type Flag interface {
	Load() bool
	Store(bool)
}

// isExempt reports whether the statement must neither wait nor be shed. Others may be waiting for
// its locks, and a write that has started may have had an effect.
func (s *Statement) isExempt() bool {
	mayHaveLocks := s.MayLock && s.HasStarted.Load()
	return s.IsProtected || mayHaveLocks || s.HasLocks.Load()
}

// Ticket is the permission to use one connection. The zero value stands for work that admission
// does not count.
type Ticket struct {
	flow    *flow
	wasCalm bool // the server had room when the ticket was issued
	isExtra bool
}

// Standing returns how many tickets the ticket's database and flow have, including this one. Both
// are 0 for the zero Ticket.
func (t Ticket) Standing() (database, flow int) {
	if t.flow == nil {
		return 0, 0
	}
	return t.flow.database.running, t.flow.running
}

// IsQuick reports whether the statements of the ticket's flow have lately ended quickly.
func (t Ticket) IsQuick() bool { return t.flow != nil && t.flow.isQuick }

// IsBatch reports whether the ticket is for batch work.
func (t Ticket) IsBatch() bool { return t.flow != nil && t.flow.Batch }

// IsForTransaction reports whether the ticket's flow has InTransaction.
func (t Ticket) IsForTransaction() bool { return t.flow != nil && t.flow.InTransaction }

// Controller has the limits and the queues of one gateway for one server. It is not safe for
// concurrent use.
type Controller struct {
	flows  map[Flow]*flow
	groups map[groupKey]*group
	// forgetAt is the number of flows at which idle ones are next removed.
	forgetAt int

	// shared is the limit of all slow flows together.
	shared limit
	// extras counts their tickets that were issued beyond it; see mayExceedShared. sharedAt is when
	// a slow flow last got a ticket.
	extras   int
	sharedAt time.Time
	// sharedCost is the moving average of the cost of the statements within the shared limit.
	sharedCost time.Duration
	// overdrawnBy is the flow that last exceeded it with a statement that had started elsewhere.
	overdrawnBy *flow
	overdrawnAt time.Time

	// followUpCost is the highest cost of a flow of follow-ups in the last few seconds.
	followUpCost   time.Duration
	followUpCostAt time.Time

	// flood is the flow that last had most of the waiting or of the shed statements, and many.
	flood   *flow
	floodAt time.Time

	running int
	// queues has the flows with waiters.
	queues  []*flow
	waiting int

	server server

	admitted, queued, shed uint64
	recent                 shedCount
}

// New returns a controller for a server about which nothing is known.
func New() *Controller {
	return &Controller{
		flows: map[Flow]*flow{}, groups: map[groupKey]*group{}, forgetAt: maxIdleFlows,
		shared: limit{size: initialSharedLimit}, server: server{cpus: assumedCPUs},
	}
}

// TryAdmit returns a ticket if the statement may start at once. Otherwise the caller should call
// Enqueue. It allocates only for a new flow.
func (c *Controller) TryAdmit(s *Statement, now time.Time) (Ticket, bool) {
	f := c.flowOf(s, now)
	f.decay(f.initialLimit(), now)
	// A digest that used to be trivial can stop ending, and no sample is taken until one waits.
	if f.IsFollowUp {
		c.classify(f, now)
	}
	if f.isShared {
		c.shared.decay(initialSharedLimit, now)
	}
	// Waiters are served as soon as there is room, so a statement that finds room overtakes none.
	if !s.isExempt() && !c.hasRoom(f, s.HasStarted.Load(), now) {
		return Ticket{}, false
	}
	return c.issue(f, s, now), true
}

// hasRoom reports whether the limits allow another statement of f.
func (c *Controller) hasRoom(f *flow, hasStarted bool, now time.Time) bool {
	if f.IsFollowUp {
		return f.running < f.size || !f.isExpensive()
	}
	own, shared := f.size, c.shared.size
	// Other servers have worked for this statement already. It cannot be exempt, however, because
	// an idle shard would then let a flood of scatters through to a busy one.
	if hasStarted {
		own = 2*own + maxExtras
		shared = 2*shared + maxExtras
	}
	if f.running >= own || f.isBackedUp(now) {
		return false
	}
	return !f.isShared || c.shared.running < shared || c.mayExceedShared(f, now)
}

const (
	// maxExtras is the usual limit of Controller.extras.
	maxExtras = 4
	// stallTime is how long a flow has to wait for its turn under the shared limit.
	stallTime = 500 * time.Millisecond
)

// mayExceedShared reports whether f may start a statement although the shared limit is
// reached. That limit can be taken by statements that run for minutes.
func (c *Controller) mayExceedShared(f *flow, now time.Time) bool {
	if c.isMinor(f) {
		return c.extras < 6*maxExtras
	}
	if c.isBystander(f, now) && c.extras < 3*maxExtras {
		return true
	}
	if f.running > 0 || f.Batch {
		return false
	}
	allowed := maxExtras
	if f.database.running == 0 {
		allowed += maxExtras / 2
	}
	// A new flow may well turn out to be cheap, unless the flood consists of new flows.
	if f.cost == 0 && !f.isShedding(now) {
		return c.extras < allowed+maxExtras/2
	}
	isStalled := now.Sub(c.sharedAt) > stallTime && c.server.busy <= c.server.tolerable()
	// A flood that other shards admit keeps the shared limit exceeded, so no turn ever comes.
	isOverdrawn := now.Sub(c.overdrawnAt) < stallTime && c.overdrawnBy != f
	return c.extras < allowed && (isStalled || isOverdrawn)
}

// isBystander reports whether f asks for little beside a flood that is clearly another flow's. Its
// cost may say otherwise, if it has only ever run on the flooded server.
func (c *Controller) isBystander(f *flow, now time.Time) bool {
	isOthersFlood := c.flood != f && now.Sub(c.floodAt) < lossMemory
	asksForLittle := f.running < 2 && len(f.queue) <= initialLimit
	return isOthersFlood && asksForLittle && !f.Batch
}

// isMinor reports whether the statements of f cost much less than those that fill the shared limit.
func (c *Controller) isMinor(f *flow) bool {
	// On a swamped server, a low cost is usually just one from before the flood.
	isCheaper := f.cost > 0 && 4*f.cost < c.sharedCost && c.server.busy <= c.server.tolerable()
	return !f.Batch && (f.isLight() || isCheaper)
}

func (c *Controller) issue(f *flow, s *Statement, now time.Time) Ticket {
	t := Ticket{flow: f, wasCalm: c.isCalm(now)}
	switch {
	case !f.isShared:
	case c.shared.running < c.shared.size:
		c.sharedAt = now
	case s.IsProtected || s.HasStarted.Load():
		c.overdrawnBy, c.overdrawnAt = f, now
	default:
		t.isExtra = true
		c.extras++
		f.extras++
		if !c.isMinor(f) {
			c.sharedAt = now
		}
	}
	s.HasStarted.Store(true)
	if f.running == 0 {
		f.progressAt = now
	}
	c.count(f, 1)
	c.admitted++
	f.served, f.database.served, f.user.served = c.admitted, c.admitted, c.admitted
	return t
}

// count adds n running statements to f and to everything that includes it.
func (c *Controller) count(f *flow, n int) {
	f.add(n)
	if f.IsFollowUp { // its connection is counted already
		return
	}
	c.running += n
	f.user.running += n
	f.database.running += n
	if f.isShared {
		c.shared.add(n)
	}
}

// Release returns a ticket, and serves the waiters that it has kept out. held is how long the
// connection was in use, or 0 if the ticket never got one.
func (c *Controller) Release(t Ticket, held time.Duration, now time.Time) {
	f := t.flow
	if f == nil {
		return
	}
	if t.isExtra {
		f.extras--
	}
	if t.isExtra && f.isShared {
		c.extras--
	}
	wasShared := f.isShared
	if held > 0 {
		f.measure(held, t.wasCalm && c.isCalm(now), now)
	}
	if held > 0 && wasShared && !t.isExtra {
		c.sharedCost = average(c.sharedCost, held)
	}
	c.count(f, -1)
	c.classify(f, now)
	if wasShared || len(f.queue) > 0 {
		c.dispatch(now)
	}
}
