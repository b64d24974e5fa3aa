package overload

import "time"

// A follow-up is a statement of a session that already has a connection. The connection's ticket
// belongs to the transaction's first statement, which says little about the later ones, so a
// follow-up takes a second ticket in a flow of its own. It is never shed. When follow-ups have to
// wait, the controller instead holds back the new transactions that would add to them.

// These are the numbers of a flow's transactions with a waiting follow-up from which the flow
// starts no more.
const (
	// usualHeldUp lets a few dozen reports wait without delaying other transactions.
	usualHeldUp = 48
	// lightHeldUp is higher, because most transactions of a flow with WasLight are harmless.
	lightHeldUp = 128
	// floodHeldUp keeps the wait short during a flood, whose clients are about to give up.
	floodHeldUp = 4
)

// culprit is the follow-up that has lately made a flow's transactions expensive.
type culprit struct {
	digest uint64
	text   string
	at     time.Time
}

// AsFollowUp returns the flow that f's statements have as follow-ups.
func (f Flow) AsFollowUp() Flow {
	return Flow{User: f.User, Database: f.Database, Digest: f.Digest, Batch: f.Batch, IsFollowUp: true}
}

// isExpensive reports whether a flow of follow-ups is worth limiting.
func (f *flow) isExpensive() bool {
	isTrivial := f.isQuick && (f.isLight() || f.cost < lightCost)
	return !isTrivial && !f.isByKey
}

// HoldUp records that the transaction with the ticket waits with a follow-up, for this server or
// for another. Resume must follow.
func (c *Controller) HoldUp(transaction Ticket, followUp *Statement, now time.Time) {
	if f := transaction.flow; f != nil {
		f.heldUp++
		f.culprit = culprit{followUp.Digest, followUp.Text, now}
	}
}

// Resume undoes HoldUp.
func (c *Controller) Resume(transaction Ticket, now time.Time) {
	if f := transaction.flow; f != nil {
		f.heldUp--
		c.dispatch(now)
	}
}

// ReleaseFollowUp is Release for the ticket of a follow-up. transaction is that of its connection.
// It reports whether the follow-up is among the server's heaviest.
func (c *Controller) ReleaseFollowUp(t, transaction Ticket, held time.Duration, now time.Time) (isHeavy bool) {
	c.Release(t, held, now)
	f := t.flow
	if f == nil || !f.isExpensive() {
		return false
	}
	if f.cost >= c.followUpCost || now.Sub(c.followUpCostAt) > lossMemory {
		c.followUpCost, c.followUpCostAt = f.cost, now
	}
	// A flood slows the cheap statements down too, but they remain much cheaper than its own.
	isHeavy = 4*f.cost > c.followUpCost && held > slowCost || len(f.queue) > initialLimit
	if whole := transaction.flow; isHeavy && whole != nil && 2*held > whole.cost {
		whole.culprit = culprit{f.Digest, f.text, now}
	}
	return isHeavy
}

func (f *flow) isBackedUp(now time.Time) bool { return f.heldUp > 0 && f.heldUp >= f.maxHeldUp(now) }

func (f *flow) maxHeldUp(now time.Time) int {
	switch {
	case f.WasLight:
		return lightHeldUp
	case f.isShedding(now):
		return floodHeldUp
	}
	return usualHeldUp
}

// mayShed reports whether a long wait of f's statements should end in shedding.
func (c *Controller) mayShed(f *flow, now time.Time) bool {
	return !f.IsFollowUp && c.isOverloadedFor(f, now)
}

// isOverloadedFor is like isOverloaded, but also considers the servers for which the follow-ups of
// f's transactions wait.
func (c *Controller) isOverloadedFor(f *flow, now time.Time) bool {
	wasHeldUpLately := now.Sub(f.backedUpAt) < sampleLifetime
	floodsOthers := wasHeldUpLately && f.running+len(f.queue) > c.server.tolerable()
	return floodsOthers || c.isOverloaded(now)
}
