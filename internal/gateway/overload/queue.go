package overload

import (
	"cmp"
	"slices"
	"time"
)

const (
	// longWait is the wait after which a queue is no longer taken for a burst. Shedding then
	// begins, and limits the wait to shortWait.
	longWait  = 2 * time.Second
	shortWait = 100 * time.Millisecond
	// See prefersNewest.
	staleWait   = 300 * time.Millisecond
	patientWait = 1500 * time.Millisecond
	// sheddingTime is how long a queue goes on shedding after it has last shed a statement.
	sheddingTime = time.Second
	// lossMemory is how long a flow counts as part of a flood after it has lost a statement.
	lossMemory = 5 * time.Second
	// maxFlowsInTurn is the number of waiting flows up to which they take turns in a long queue.
	maxFlowsInTurn = 6
	// maxAbandoned is how many clients may give up within sheddingTime before shedding begins.
	maxAbandoned = 8

	// TickInterval is how often the caller must call Tick while statements wait.
	TickInterval = 10 * time.Millisecond
)

// shedder is the state of a queue that may be too long to ever empty.
type shedder struct {
	shedsUntil     time.Time
	abandoned      int
	abandonedSince time.Time
}

// noteAbandoned counts a client that has given up. If the clients' timeout is below longWait, that
// is the only sign that the queue is too long.
func (f *flow) noteAbandoned(now time.Time) {
	f.lostAt = now
	s := f.shedder()
	if now.Sub(s.abandonedSince) > sheddingTime {
		s.abandoned = 0
		s.abandonedSince = now
	}
	s.abandoned++
	if s.abandoned > maxAbandoned {
		s.shedsUntil = now.Add(sheddingTime)
	}
}

// isNew reports whether f has only ever had the statement that it has now.
func (f *flow) isNew() bool { return f.cost == 0 && f.running+len(f.queue) <= 1 }

// shedder returns the state that f shares with other flows of its database. In a flood of many
// digests, no single one has a long queue.
func (f *flow) shedder() *shedder {
	if f.isNew() {
		return &f.database.newFlows
	}
	return &f.database.knownFlows
}

// isShedding reports whether the statements of f may wait only briefly. A flow that has been
// getting its turns is no part of the flood.
func (f *flow) isShedding(now time.Time) bool {
	if f.isLight() && len(f.queue) <= initialLimit {
		return false
	}
	return now.Before(f.shedder().shedsUntil) && (f.isNew() || now.Sub(f.lostAt) < lossMemory)
}

// prefersNewest reports whether the newest waiter of f goes before one that has waited since the
// given time. In a long queue, the oldest statement's client is about to give up, and the server's
// work would be wasted. A client that is still there much later evidently does not give up.
func (c *Controller) prefersNewest(f *flow, since, now time.Time) bool {
	if f.IsFollowUp { // the oldest is not shed, and keeps a connection
		return false
	}
	waited := now.Sub(since)
	isAboutToGiveUp := waited > staleWait && waited < patientWait
	return f.isShedding(now) || isAboutToGiveUp && c.server.wasCrowdedLately(now)
}

// Waiter is a statement in a queue.
type Waiter struct {
	statement *Statement
	flow      *flow
	since     time.Time
	done      func(t Ticket, isAdmitted bool)
}

// Enqueue queues a statement that TryAdmit has refused. A later call of a method of the controller
// calls done, with a ticket or to shed the statement. done must not call the controller.
func (c *Controller) Enqueue(s *Statement, now time.Time, done func(t Ticket, isAdmitted bool)) *Waiter {
	f := c.flowOf(s, now)
	w := &Waiter{statement: s, flow: f, since: now, done: done}
	if len(f.queue) == 0 {
		c.queues = append(c.queues, f)
	}
	f.queue = append(f.queue, w)
	c.waiting++
	c.queued++
	c.noteShare(f, len(f.queue), c.waiting, now)
	return w
}

// Waiting returns the number of statements in the queues.
func (c *Controller) Waiting() int { return c.waiting }

// dequeue reports whether w was still waiting.
func (c *Controller) dequeue(w *Waiter) bool {
	f := w.flow
	i := slices.Index(f.queue, w)
	if i < 0 {
		return false
	}
	f.queue = slices.Delete(f.queue, i, i+1)
	c.waiting--
	if len(f.queue) == 0 {
		f.queue = nil
		c.queues = slices.DeleteFunc(c.queues, func(other *flow) bool { return other == f })
	}
	return true
}

// Abandon removes a waiter whose client has given up. It returns false if done was already called.
func (c *Controller) Abandon(w *Waiter, now time.Time) bool {
	if !c.dequeue(w) {
		return false
	}
	// A statement that has started may just have been shed by another server.
	if !w.statement.HasStarted.Load() {
		w.flow.noteAbandoned(now)
	}
	return true
}

// NoteKilled records that the statement of a ticket was killed. While others wait, the usual reason
// is that its client has given up just after the statement left the queue.
func (c *Controller) NoteKilled(t Ticket, now time.Time) {
	if t.flow != nil && c.waiting > 0 && c.server.wasCrowdedLately(now) {
		t.flow.noteAbandoned(now)
	}
}

// Expire ends the wait of w, unless it has ended. It sheds the statement only if the server is
// known to be overloaded.
func (c *Controller) Expire(w *Waiter, now time.Time) {
	if c.mayShed(w.flow, now) && !w.statement.isExempt() {
		c.refuse(w, now)
	} else {
		c.serve(w, now)
	}
}

func (c *Controller) serve(w *Waiter, now time.Time) {
	if c.dequeue(w) {
		w.done(c.issue(w.flow, w.statement, now), true)
	}
}

func (c *Controller) refuse(w *Waiter, now time.Time) {
	queue := w.flow.shedder()
	if !c.dequeue(w) {
		return
	}
	c.countShed(w.flow, queue, now)
	w.done(Ticket{}, false)
}

func (c *Controller) countShed(f *flow, queue *shedder, now time.Time) {
	c.shed++
	f.lostAt = now
	queue.shedsUntil = now.Add(sheddingTime)
	c.recent.add(now)
	f.recent.add(now)
	c.noteShare(f, int(f.recent.count), int(c.recent.count), now)
}

// noteShare updates Controller.flood, given that f has a part of some total of statements.
func (c *Controller) noteShare(f *flow, part, total int, now time.Time) {
	isLarge := part > c.server.tolerable() && 2*part > total
	goesOn := f == c.flood && now.Sub(c.floodAt) < lossMemory && f.isShedding(now)
	if isLarge || goesOn {
		c.flood, c.floodAt = f, now
	}
}

func (c *Controller) isOverloaded(now time.Time) bool {
	return c.server.wasCrowdedLately(now) && c.server.busy+c.waiting > c.server.tolerable()
}

// dispatch serves waiters for as long as the limits allow.
func (c *Controller) dispatch(now time.Time) {
	for {
		var best *Waiter
		for _, f := range c.queues {
			if w := c.nextOf(f, now); w != nil && (best == nil || c.precedes(w, best, now)) {
				best = w
			}
		}
		if best == nil {
			return
		}
		c.serve(best, now)
	}
}

// nextOf returns the waiter of f that may start now, or nil.
func (c *Controller) nextOf(f *flow, now time.Time) *Waiter {
	if !c.hasRoom(f, false, now) {
		return nil
	}
	if c.prefersNewest(f, f.queue[0].since, now) {
		return f.queue[len(f.queue)-1]
	}
	return f.queue[0]
}

// precedes orders the waiters of two flows. Users take turns, then the databases of a user, and
// then the digests in a database.
func (c *Controller) precedes(a, b *Waiter, now time.Time) bool {
	f, g := a.flow, b.flow
	if f.Batch != g.Batch {
		return g.Batch
	}
	byAge := a.since.Compare(b.since)
	byTurn := cmp.Compare(f.turn(c.admitted), g.turn(c.admitted))
	if c.prefersNewest(f, c.queues[0].queue[0].since, now) {
		byAge = -byAge
		// With many digests, a turn comes too late for a client with a timeout.
		if len(c.queues) > maxFlowsInTurn {
			byTurn = 0
		}
	}
	return cmp.Or(
		f.user.compare(g.user),
		f.database.compare(g.database),
		cmp.Compare(f.running, g.running),
		byTurn,
		byAge,
	) < 0
}

func (g *group) compare(other *group) int {
	return cmp.Or(cmp.Compare(g.running, other.running), cmp.Compare(g.served, other.served))
}

// turn is lower for the flow that was served less recently. A new flow does not get the first turn,
// or a flood of new digests would keep all known ones waiting.
func (f *flow) turn(admitted uint64) uint64 { return cmp.Or(f.served, admitted-1) }

// Tick serves the waiters that another server has admitted meanwhile, and sheds those that have
// waited for too long.
func (c *Controller) Tick(now time.Time) {
	var started, expired []*Waiter
	for _, f := range c.queues {
		for _, w := range f.queue {
			hasStarted := w.statement.HasStarted.Load()
			if hasStarted {
				started = append(started, w)
			}
			waited := now.Sub(w.since)
			switch {
			case f.Batch, f.IsFollowUp: // it is meant to wait, until the caller expires it
			case waited > longWait && c.mayShed(f, now),
				waited > shortWait && !hasStarted && f.isShedding(now):
				expired = append(expired, w)
			}
		}
	}
	for _, w := range started {
		if w.statement.isExempt() || c.hasRoom(w.flow, true, now) {
			c.serve(w, now)
		}
	}
	c.dispatch(now)
	for _, w := range expired {
		c.refuse(w, now)
	}
}

// admitOverdue lets one statement exceed the limits if it has waited for long although the demand
// is tolerable. It is called once for each sample, so that many gateways do not overshoot together.
func (c *Controller) admitOverdue(now time.Time) {
	if c.server.poolIsFull {
		return
	}
	for _, f := range c.queues {
		oldest := f.queue[0]
		isOverdue := now.Sub(oldest.since) > longWait && !f.Batch
		if isOverdue && !c.isOverloadedFor(f, now) {
			c.serve(oldest, now)
			return
		}
	}
}
