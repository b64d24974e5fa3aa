package pool

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
)

// followUpWaits is the longest wait of a follow-up, as a multiple of Config.Wait. It then runs
// whatever the load is, so a short wait would let a whole flood through.
const followUpWaits = 3

// followUp is the state of a connection between BeginFollowUp and EndFollowUp. Pool.mu guards it.
type followUp struct {
	isActive, locksOneRow bool
	ticket                overload.Ticket // zero during the wait
	since                 time.Time
}

// BeginFollowUp waits until the server has room for s, a statement of a session that has kept
// connections from earlier statements. first is the oldest of those, and may be c. began is when s
// began. Further calls before EndFollowUp do nothing. The only error is that of ctx.
func (c *Conn) BeginFollowUp(ctx context.Context, s *overload.Statement, first *Conn, began time.Time) error {
	if c.tryFollowUp(s) {
		return nil
	}
	defer first.holdUp(s)()
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	// A statement can wait for several shards in turn, and the limit is for all of them together.
	limit := followUpWaits*p.cfg.Wait - time.Since(began)
	// A closed pool ends the wait too, but its connections still work.
	ticket, _ := p.awaitTicket(ctx, c.holder, s, limit)
	c.followUp.ticket, c.followUp.since = ticket, time.Now()
	// A concurrent query of the statement can have discarded the connection.
	if !c.followUp.isActive {
		c.endFollowUp(time.Now())
	}
	return ctx.Err()
}

// tryFollowUp reports whether s may run at once.
func (c *Conn) tryFollowUp(s *overload.Statement) (isAdmitted bool) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.followUp.isActive || c.holder == nil {
		return true
	}
	now := time.Now()
	c.followUp = followUp{isActive: true, locksOneRow: s.IsByKey, since: now}
	if s.IsByKey {
		c.lane.rowLockers++
		p.dispatch(c.lane, now)
	}
	c.followUp.ticket, isAdmitted = p.admission.TryAdmit(s, now)
	return isAdmitted
}

// holdUp tells the admission of c's server that c's transaction waits with s, until resume.
func (c *Conn) holdUp(s *overload.Statement) (resume func()) {
	p, ticket := c.pool, c.owner.currentTicket()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.admission.HoldUp(ticket, s, time.Now())
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.admission.Resume(ticket, time.Now())
	}
}

// EndFollowUp ends the statement of BeginFollowUp, if there is one. Releasing c does so too.
func (c *Conn) EndFollowUp() {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	if c.followUp.isActive {
		c.endFollowUp(time.Now())
	}
}

// endFollowUp requires Pool.mu.
func (c *Conn) endFollowUp(now time.Time) {
	f := c.followUp
	c.followUp = followUp{}
	if f.locksOneRow {
		c.lane.rowLockers--
	}
	isHeavy := c.pool.admission.ReleaseFollowUp(f.ticket, c.owner.currentTicket(), now.Sub(f.since), now)
	if isHeavy && c.holder != nil {
		c.holder.hasHeavyFollowUp.Store(true)
	}
}

// lightMemory is the number of transactions that WasLight considers. With one, a single delay would
// put a harmless session among the flood, where it gets no chance to prove otherwise.
const lightMemory = 4

// WasLight reports whether most of the session's recent transactions had no heavy follow-up.
func (h *Holder) WasLight() bool { return h.lightCredit.Load() > 0 }

// noteRelease counts a connection less, which had the ticket.
func (h *Holder) noteRelease(ticket overload.Ticket) {
	if h.conns.Add(-1) > 0 || !ticket.IsForTransaction() {
		return
	}
	change := int32(1)
	if h.hasHeavyFollowUp.Swap(false) {
		change = -1
	}
	h.lightCredit.Store(min(max(h.lightCredit.Load()+change, 0), lightMemory))
}

// minCountedRowLockers lets the limit of a very small pool mean what it says.
const minCountedRowLockers = 16

// uncounted returns how many connections do not count against the lane's limit. A transaction
// that waits for a hot row must keep its connection, which has its snapshot, and may not be shed.
// Such transactions use no processor, so they are charged for at most half of the lane.
func (l *lane) uncounted() int {
	counted := max(l.limit/2, minCountedRowLockers)
	return min(max(l.rowLockers-counted, 0), 2*l.limit)
}
