// Package lease is the state machine that decides whether a primary may keep accepting writes.
// Leadership is confirmed by an etcd lease or, while etcd is unreachable, by time-limited lease
// grants from a quorum of the shard's tablets. Core decides when to renew the lease, request grants
// and fence the server. Voter is the granting side.
//
// The package reads no clock and does no I/O; lease/keeper executes its actions. It does not elect
// a primary: the caller supplies the term.
package lease

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// Instant is a point in time measured from boot, including any time the host was suspended.
type Instant time.Duration

// Add returns the instant d later.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Sub returns the time from j to i.
func (i Instant) Sub(j Instant) time.Duration { return time.Duration(i - j) }

// RetryInterval is the interval between rounds of grant requests, and between retries of a failed
// topology request.
const RetryInterval = 500 * time.Millisecond

// Phase is the tablet's leadership state.
type Phase int

const (
	// Idle means that the tablet is not the designated primary.
	Idle Phase = iota
	// Acquiring means that the tablet is the designated primary but its leadership is unconfirmed.
	// Its server must be fenced.
	Acquiring
	// Leading means that leadership is confirmed for a limited time.
	Leading
)

// Event is an input to the state machine.
type Event interface{ event() }

// The events. A response to an action carries its attempt number or term, and is ignored if that is
// stale.
type (
	// Campaign designates the tablet as primary in a term. Writable means that the server already
	// accepts writes in this term because only the agent restarted. The server then stays writable
	// for up to one lease TTL. Repeating the same term has no effect.
	Campaign struct {
		Term     uint64
		Writable bool
	}
	// Resign reports that the tablet is no longer the designated primary, and that its server is
	// fenced or about to be.
	Resign struct{}
	// Peers lists the other tablets of the shard.
	Peers struct{ Aliases []string }
	// Tick only advances the time.
	Tick struct{}
	// Renewed reports that a request sent at Sent acquired or renewed the lease.
	Renewed struct {
		Attempt uint64
		Sent    Instant
	}
	// Failed reports that the topology did not respond.
	Failed struct{ Attempt uint64 }
	// Lost reports that the lease no longer exists in the topology.
	Lost struct{ Attempt uint64 }
	// Denied reports that the topology refused the lease. Deposed means that another tablet is
	// primary. Revoked means that a reparent has revoked the lease to end the term. Otherwise the
	// shard record does not have this term yet.
	Denied struct {
		Attempt          uint64
		Deposed, Revoked bool
		Reason           string
	}
	// Granted reports a lease grant that is valid until Sent plus For.
	Granted struct {
		Term  uint64
		Alias string
		Sent  Instant
		For   time.Duration
	}
	// Refused reports that a peer refused a grant or was unreachable. Newer is a newer term that
	// the peer has seen, if any.
	Refused struct {
		Term   uint64
		Alias  string
		Newer  uint64
		Reason string
	}
)

func (Campaign) event() {}
func (Resign) event()   {}
func (Peers) event()    {}
func (Tick) event()     {}
func (Renewed) event()  {}
func (Failed) event()   {}
func (Lost) event()     {}
func (Denied) event()   {}
func (Granted) event()  {}
func (Refused) event()  {}

// Action is an output of the state machine that the caller must execute.
type Action interface{ action() }

// The actions. Each Acquire or Renew must be answered with Renewed, Failed, Lost or Denied before
// the next is issued.
type (
	// Acquire requests the lease for a term from the topology.
	Acquire struct{ Attempt, Term uint64 }
	// Renew keeps the lease alive.
	Renew struct{ Attempt uint64 }
	// RequestGrants requests lease grants from the other tablets.
	RequestGrants struct {
		Term    uint64
		Aliases []string
	}
	// Fence fences the server immediately, regardless of other operations.
	Fence struct {
		Term   uint64
		Reason string
	}
	// Release releases the lease if one is held.
	Release struct{}
)

func (Acquire) action()       {}
func (Renew) action()         {}
func (RequestGrants) action() {}
func (Fence) action()         {}
func (Release) action()       {}

// Core is the primary's lease state machine. Create one with New. It is not safe for concurrent
// use.
type Core struct {
	lease time.Duration

	phase Phase
	term  uint64
	// until is when confirmed leadership expires, and fenceAt is when the server must be fenced to
	// be in time for that. They are valid in phase Leading.
	until, fenceAt Instant
	// leased is true if there is a lease to renew. renewedAt is when the last successful request
	// was sent, or when the campaign began.
	leased    bool
	renewedAt Instant
	// inFlight is true while topology request number attempt is outstanding. nextAttemptAt is when
	// the next request is due.
	inFlight      bool
	attempt       uint64
	nextAttemptAt Instant
	// reachable records whether the last request reached the topology. It is nil before the first
	// response.
	reachable          *bool
	nextGrantRequestAt Instant
	deposed            bool

	// peers is nil until they are known.
	peers    []string
	grants   map[string]Instant
	refusals map[string]string

	lapseReason string
	out         []Action
}

// New returns a Core in phase Idle. lease is the lease TTL.
func New(lease time.Duration) *Core {
	return &Core{lease: lease, grants: map[string]Instant{}, refusals: map[string]string{}}
}

// margin returns how long before leadership expires the server is fenced. Fencing takes
// milliseconds, or up to a second on a busy machine.
func (c *Core) margin() time.Duration { return c.lease / 6 }

// grantMargin is margin for leadership that rests on grants. Their TTL does not grow with the
// lease, so the margin of a long lease would consume all of it.
func (c *Core) grantMargin() time.Duration { return min(c.lease, leadership.LeaseTTL) / 6 }

// Step applies an event and returns the actions to execute.
func (c *Core) Step(now Instant, e Event) []Action {
	c.out = nil
	c.apply(now, e)
	if c.phase != Idle {
		// Grants are counted before the expiry check, so that one that has just arrived prevents a
		// fence.
		c.countGrants(now)
		if c.phase == Leading && now >= c.fenceAt {
			c.lapse(c.expiryReason(now))
		}
		c.maybeRequestGrants(now)
		c.maybeRenew(now)
	}
	return c.out
}

func (c *Core) apply(now Instant, e Event) {
	switch e := e.(type) {
	case Campaign:
		c.campaign(now, e)
	case Resign:
		c.resign()
	case Peers:
		// The copy is never nil, so that a shard without peers differs from unknown peers.
		c.peers = append([]string{}, e.Aliases...)
	case Renewed:
		if c.acceptResponse(e.Attempt, true) {
			// etcd restarted the TTL at some time after the request was sent. Counting from then
			// ends leadership no later than the lease.
			c.leased = true
			c.renewedAt = e.Sent
			c.nextAttemptAt = e.Sent.Add(c.lease / 3)
			c.extend(now, e.Sent.Add(c.lease), c.margin())
		}
	case Failed:
		if c.acceptResponse(e.Attempt, false) {
			c.nextAttemptAt = now.Add(RetryInterval)
		}
	case Lost:
		if c.acceptResponse(e.Attempt, true) {
			// A lost lease does not fence by itself: the time already confirmed still holds, and
			// the lease is acquired again at once.
			c.leased, c.nextAttemptAt = false, now
		}
	case Denied:
		if c.acceptResponse(e.Attempt, true) {
			c.leased, c.nextAttemptAt = false, now.Add(c.lease/3)
			switch {
			case e.Deposed:
				c.depose(e.Reason)
			// Unlike a deposed primary, this one may lead again: a rollback of the reparent
			// lifts the block.
			case e.Revoked && c.phase == Leading:
				c.lapse(e.Reason)
			}
		}
	case Granted:
		if c.phase != Idle && e.Term == c.term {
			// Responses can arrive out of order.
			c.grants[e.Alias] = max(c.grants[e.Alias], e.Sent.Add(e.For))
			delete(c.refusals, e.Alias)
		}
	case Refused:
		if c.phase != Idle && e.Term == c.term {
			c.refusals[e.Alias] = e.Reason
			if e.Newer > c.term {
				c.depose(fmt.Sprintf("%s has seen newer term %d", e.Alias, e.Newer))
			}
		}
	}
}

func (c *Core) campaign(now Instant, e Campaign) {
	if c.phase != Idle && c.term == e.Term {
		return
	}
	c.resign()
	c.phase = Acquiring
	c.term = e.Term
	c.renewedAt, c.nextAttemptAt, c.nextGrantRequestAt = now, now, now
	c.deposed = false
	c.lapseReason = ""
	if e.Writable {
		c.extend(now, now.Add(c.lease), c.margin())
	}
}

func (c *Core) resign() {
	// A request in flight may yet acquire the lease.
	if c.phase != Idle && (c.leased || c.inFlight) {
		c.out = append(c.out, Release{})
	}
	c.phase = Idle
	c.leased, c.inFlight = false, false
	c.reachable = nil
	clear(c.grants)
	clear(c.refusals)
}

// acceptResponse records a topology response. It returns false if the response is stale.
func (c *Core) acceptResponse(attempt uint64, reached bool) bool {
	if !c.inFlight || attempt != c.attempt {
		return false
	}
	c.inFlight, c.reachable = false, &reached
	return true
}

// extend extends leadership to until, unless the tablet is deposed or until is already within the
// fencing margin.
func (c *Core) extend(now, until Instant, margin time.Duration) {
	fenceAt := until.Add(-margin)
	// Leadership within the margin would be fenced again immediately.
	if fenceAt <= now || c.deposed {
		return
	}
	// The old expiry is not valid in this phase, and may belong to an earlier term.
	if c.phase == Acquiring {
		c.phase = Leading
		c.until, c.fenceAt = until, fenceAt
	}
	c.until = max(c.until, until)
	c.fenceAt = max(c.fenceAt, fenceAt)
}

// countGrants extends leadership for as long as a quorum of grants is valid.
func (c *Core) countGrants(now Instant) {
	// While the peers are unknown, so is the size of a majority.
	if c.peers == nil {
		return
	}
	// The primary votes for itself.
	need := leadership.Quorum(len(c.peers)+1) - 1
	// A tablet without peers is its own majority.
	if need == 0 {
		if c.needsGrants(now) {
			c.extend(now, now.Add(leadership.GrantTTL), c.grantMargin())
		}
		return
	}
	var ends []Instant
	// Only current peers count, because the grant of a removed tablet is not part of this majority.
	for _, alias := range c.peers {
		if end, ok := c.grants[alias]; ok {
			ends = append(ends, end)
		}
	}
	if len(ends) < need {
		return
	}
	slices.Sort(ends)
	// The majority lasts until fewer than need grants remain.
	c.extend(now, ends[len(ends)-need], c.grantMargin())
}

// needsGrants reports whether grants must be requested in place of the lease. A leader starts at
// half the TTL, when renewal is overdue. That leaves the peers a third of the TTL to respond.
func (c *Core) needsGrants(now Instant) bool {
	if c.deposed {
		return false
	}
	// If etcd responds, its refusal is final. Grants replace the lease only while it does not.
	if c.phase == Acquiring {
		return c.reachable != nil && !*c.reachable
	}
	return now >= c.grantsFrom()
}

// grantsFrom returns when a leader starts to request grants.
func (c *Core) grantsFrom() Instant {
	overdue := c.renewedAt.Add(c.lease / 2)
	if c.lease <= leadership.LeaseTTL {
		return overdue
	}
	// Under a long lease, leadership that began with grants would lapse before half the TTL.
	return min(overdue, c.fenceAt.Add(-2*RetryInterval))
}

func (c *Core) maybeRequestGrants(now Instant) {
	if !c.needsGrants(now) || now < c.nextGrantRequestAt {
		return
	}
	c.nextGrantRequestAt = now.Add(RetryInterval)
	if len(c.peers) > 0 {
		c.out = append(c.out, RequestGrants{Term: c.term, Aliases: slices.Clone(c.peers)})
	}
}

func (c *Core) maybeRenew(now Instant) {
	if c.inFlight || now < c.nextAttemptAt {
		return
	}
	c.inFlight = true
	c.attempt++
	if c.leased {
		c.out = append(c.out, Renew{Attempt: c.attempt})
	} else {
		c.out = append(c.out, Acquire{Attempt: c.attempt, Term: c.term})
	}
}

func (c *Core) depose(reason string) {
	c.deposed = true
	if c.phase == Leading {
		c.lapse(reason)
	}
}

func (c *Core) lapse(reason string) {
	c.phase, c.lapseReason = Acquiring, reason
	c.out = append(c.out, Fence{Term: c.term, Reason: reason})
}

func (c *Core) expiryReason(now Instant) string {
	reason := fmt.Sprintf("the topology has not renewed the lease of term %d for %v",
		c.term, now.Sub(c.renewedAt).Round(time.Millisecond))
	if len(c.peers) == 0 {
		return reason
	}
	return fmt.Sprintf("%s, and fewer than %d of %d other tablets granted a lease",
		reason, leadership.Quorum(len(c.peers)+1)-1, len(c.peers))
}

// Next returns the time at which Step must be called with a Tick if no other event occurs. It
// returns false if no tick is needed.
func (c *Core) Next() (Instant, bool) {
	if c.phase == Idle {
		return 0, false
	}
	var at []Instant
	if !c.inFlight {
		at = append(at, c.nextAttemptAt)
	}
	if c.phase == Leading {
		at = append(at, c.fenceAt)
	}
	if !c.deposed {
		grantsAt := c.grantsFrom()
		// This mirrors needsGrants. A tick that is due but causes no action would spin the caller.
		if c.phase == Acquiring || grantsAt < c.nextGrantRequestAt {
			grantsAt = c.nextGrantRequestAt
		}
		if c.phase == Leading || c.reachable != nil && !*c.reachable {
			at = append(at, grantsAt)
		}
	}
	if len(at) == 0 {
		return 0, false
	}
	return slices.Min(at), true
}

// Holds reports whether the server may accept writes in term at time now.
func (c *Core) Holds(now Instant, term uint64) bool {
	return c.phase == Leading && c.term == term && now < c.fenceAt
}

// View is a snapshot of a Core for status reports.
type View struct {
	Phase Phase
	Term  uint64
	// Leased is true if the lease is believed to exist in the topology. LeaseEnd is when it
	// expires.
	Leased   bool
	LeaseEnd Instant
	// Until is when confirmed leadership expires. It is valid in phase Leading.
	Until Instant
	// Reachable records whether the last request reached the topology. It is nil before the first
	// response.
	Reachable *bool
	// Grants and Refusals are the latest responses of the other tablets.
	Grants   map[string]Instant
	Refusals map[string]string
	// LapseReason explains why leadership last lapsed in this term. It is empty if it has not
	// lapsed.
	LapseReason string
}

// View returns a snapshot of the state.
func (c *Core) View() View {
	v := View{
		Phase: c.phase, Term: c.term, Leased: c.leased, LeaseEnd: c.renewedAt.Add(c.lease), Until: c.until,
		Reachable: c.reachable, LapseReason: c.lapseReason,
		Grants: make(map[string]Instant, len(c.grants)), Refusals: make(map[string]string, len(c.refusals)),
	}
	maps.Copy(v.Grants, c.grants)
	maps.Copy(v.Refusals, c.refusals)
	return v
}
