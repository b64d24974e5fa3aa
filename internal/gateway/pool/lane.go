package pool

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
)

// Use is the kind of work for which a connection is needed. Each has its own connections, limit and
// queue, so a caller that holds a connection never waits behind others that hold one of the same
// kind. A connection never changes its use, which would cost a login each time.
type Use uint8

// The uses.
const (
	// Session is for a client's statements and transactions.
	Session Use = iota
	// Held is for work outside the transaction that waits for other sessions or connections, such
	// as the temporary tables of a cross-shard query, or a lock wait.
	Held
	// Scratch is for a short statement outside the transaction. Its caller must release the
	// connection before it asks for another.
	Scratch
	// Overflow is for the steps of atomic commits and snapshots.
	Overflow
	uses
)

// String returns the use's label in metrics and errors.
func (u Use) String() string { return [...]string{"session", "held", "scratch", "overflow"}[u] }

// Holder counts the connections that a session has checked out, from all pools. The zero value is
// ready for use.
type Holder struct {
	// OnLoss, unless it is nil, is called from within the read that has failed.
	OnLoss func(Loss)
	// Client is the session's connection ID. It must be set before the first request.
	Client uint32
	// Statement is the session's running statement, or nil if its requests need no admission.
	Statement *overload.Statement

	conns, waits atomic.Int32
	// hasHeavyFollowUp is about the open transaction. Each that ends without one adds to
	// lightCredit, and each other takes from it.
	hasHeavyFollowUp atomic.Bool
	lightCredit      atomic.Int32
}

// IsQueued reports whether the session is waiting for admission or for a connection. It is safe for
// concurrent use.
func (h *Holder) IsQueued() bool { return h.waits.Load() > 0 }

func (h *Holder) addWaits(n int32) {
	if h != nil {
		h.waits.Add(n)
	}
}

// Holds reports whether h, which may be nil, has a connection.
func (h *Holder) Holds() bool { return h != nil && h.conns.Load() > 0 }

// Request describes the connection that a caller needs.
type Request struct {
	Use      Use
	Identity *Identity // nil for the gateway's account
	Class    Class
	Settings *Settings
	Database Database // the zero value stands for the keyspace's first database
	// DefaultLevel is the isolation level, such as "READ-COMMITTED", that replaces the server's
	// default if Settings has none. If it is empty, any will do.
	DefaultLevel string
	// Holder is the session that asks, or nil. A session that has a connection is served before
	// those that have none, because it frees several when it finishes.
	Holder *Holder
	// BriefWait, if not 0, replaces Config.Wait for a caller that can use another server. The end
	// of that wait is not counted as a timeout.
	BriefWait time.Duration
}

// claim is the state of one call to Acquire.
type claim struct {
	Request
	share   *share
	since   time.Time // when it first had to wait
	refusal error     // why its last login was of no use
	ticket  overload.Ticket
}

func (c *claim) needsTicket() bool {
	return c.Holder != nil && c.Holder.Statement != nil && c.ticket == overload.Ticket{}
}

// share is one user's part of a lane.
type share struct {
	inUse, waiting int
	served         uint64 // the lane's count of grants at the user's last one
}

// grant lets a claim proceed, with an idle connection or with a login.
type grant struct {
	// conn may have any class, identity, settings and database. If it is nil, the claim must log
	// in.
	conn     *Conn
	priority capacity.Priority
	err      error
}

type waiter struct {
	claim
	granted chan grant // buffered, so that the sender never blocks
}

// lane has the connections and the queue of one use. Pool.mu guards it, and its methods do no I/O.
type lane struct {
	use Use
	// limit is the number of connections that may be in use at once.
	limit int
	// spares is the number of idle connections from which one is reconfigured instead of another
	// being opened. A few users, settings or databases that alternate thus keep a connection each.
	spares int

	open   int     // in use, idle or logging in
	logins int     // in progress
	idle   []*Conn // most recently used last
	queue  []*waiter
	shares map[string]*share
	grants uint64
	// rowLockers counts the connections whose follow-up locks one row by its key.
	rowLockers int

	refusals   int       // logins in a row that found the server full
	retryAt    time.Time // no login starts before this time
	retry      *time.Timer
	releasedAt time.Time // when a working connection last came back
	yieldedAt  time.Time // when one was last closed for other gateways
}

const (
	// maxOverflowConns is enough for thousands of commits per second, because redo records are
	// saved in batches. One of them is the signal connection.
	maxOverflowConns = 9
	// continuationDelay is how long a session with connections waits before it may use the reserve.
	// If it did so at once, the reserve would be as full under overload as the rest of the server.
	continuationDelay = 100 * time.Millisecond
	// maxOvertaking is how much later than another of its user a request may come and still pass
	// it.
	maxOvertaking = 2 * time.Second
)

// newLanes returns the lanes of a pool in which sessions may use size connections.
func newLanes(size int) [uses]lane {
	lanes := [uses]lane{
		Session: {limit: size, spares: 4},
		Held:    {limit: max(size/4, 8), spares: 4},
		// A write keeps its session's connection during a scratch statement and a commit, so a
		// third as many scratch connections do not slow the sessions down by much.
		Scratch:  {limit: max(size/3, 2), spares: 8},
		Overflow: {limit: maxOverflowConns, spares: 1},
	}
	for use := range uses {
		lanes[use].use = use
		lanes[use].shares = map[string]*share{}
	}
	return lanes
}

func (l *lane) inUse() int { return l.open - len(l.idle) }

// forClients reports whether the lane's connections are kept for as long as a client wants.
func (l *lane) forClients() bool { return l.use == Session || l.use == Held }

// shareOf returns the share of an identity's user.
func (l *lane) shareOf(id *Identity) *share {
	user := ""
	if id != nil {
		user = id.User
	}
	if l.shares[user] == nil {
		l.shares[user] = &share{}
	}
	return l.shares[user]
}

// admits reports whether the lane's own limit lets the claim have a connection.
func (l *lane) admits(c *claim) bool {
	limit := l.limit
	// Transactions that fill the pools of two servers could otherwise wait for each other.
	if c.Holder.Holds() {
		limit += l.limit / 20
	}
	// The last tenth is for those who hold less than a quarter of that. A user may have all of it,
	// a database of a busy user two thirds, and a digest in a busy database one third.
	reserve := l.limit / 10
	few := max(1, reserve/4)
	database, flow := c.ticket.Standing()
	switch {
	case c.ticket.IsBatch() && !c.Holder.Holds():
		limit -= l.limit / 2
	case c.share.inUse < few:
	case database > 0 && database <= few:
		limit -= reserve / 3
	case flow > 0 && flow <= few, c.ticket.IsQuick():
		limit -= reserve * 2 / 3
	default:
		limit -= reserve
	}
	return l.inUse()-l.uncounted() < limit
}

// lowestPriority returns the priority below which no login of the lane is made.
func (l *lane) lowestPriority() capacity.Priority {
	return [...]capacity.Priority{
		Session: capacity.Bulk, Held: capacity.Bulk, Scratch: capacity.Auxiliary, Overflow: capacity.Commit,
	}[l.use]
}

// priority returns the priority of a login for the claim.
func (l *lane) priority(c *claim, now time.Time) capacity.Priority {
	waitedLong := !c.since.IsZero() && now.Sub(c.since) >= continuationDelay
	switch {
	case !l.forClients():
		return l.lowestPriority()
	case waitedLong && c.Holder.Holds():
		return capacity.Continuation
	case c.share.inUse == 0:
		return capacity.First
	}
	return capacity.Bulk
}

// next returns the waiter to serve first among those that the lane admits, or nil.
func (l *lane) next() (best *waiter) {
	for _, w := range l.queue {
		if l.admits(&w.claim) && (best == nil || w.precedes(best)) {
			best = w
		}
	}
	return best
}

func (w *waiter) precedes(other *waiter) bool {
	holds := w.Holder.Holds()
	database, flow := w.ticket.Standing()
	otherDatabase, otherFlow := other.ticket.Standing()
	switch {
	case holds != other.Holder.Holds():
		return holds
	case w.ticket.IsBatch() != other.ticket.IsBatch():
		return other.ticket.IsBatch()
	case w.share.inUse != other.share.inUse:
		return w.share.inUse < other.share.inUse
	// With fewer connections than users, most hold none. They take turns, so that a user gains
	// nothing from having many sessions in the queue.
	case w.share.served != other.share.served:
		return w.share.served < other.share.served
	// A small database or digest passes a much larger one, but only for a while, so that a steady
	// supply of small ones cannot starve it.
	case w.since.Sub(other.since).Abs() > maxOvertaking:
	case differsWidely(database, otherDatabase):
		return database < otherDatabase
	case differsWidely(flow, otherFlow):
		return flow < otherFlow
	}
	return w.since.Before(other.since)
}

func differsWidely(a, b int) bool { return max(a, b) > 2*min(a, b) }

func (l *lane) enqueue(w *waiter) {
	l.queue = append(l.queue, w)
	w.share.waiting++
}

// dequeue reports whether w was still in the queue.
func (l *lane) dequeue(w *waiter) bool {
	i := slices.Index(l.queue, w)
	if i < 0 {
		return false
	}
	l.queue = slices.Delete(l.queue, i, i+1)
	w.share.waiting--
	return true
}

// search looks among the idle connections of the request's class. It returns the index of one that
// matches. Otherwise it returns that of the best one to reconfigure, or -1, and how many it saw.
func (l *lane) search(r *Request, short bool) (index int, matches bool, seen int) {
	index = -1
	similar := 0 // connections that differ only in their database, which is the cheapest to change
	for i := len(l.idle) - 1; i >= 0; i-- {
		c := l.idle[i]
		if c.class != r.Class {
			continue
		}
		isSimilar := c.identity == r.Identity && c.settings == r.Settings && c.hasLevelOf(r)
		if isSimilar && c.database == r.Database {
			return i, true, seen
		}
		// Taking the least recently used of all would rotate through them, and none would ever
		// reach its idle time.
		switch {
		case isSimilar && similar < l.spares:
			index = i
			similar++
		case similar == 0 && seen < l.spares:
			index = i
		}
		seen++
		// Likewise, many users would each keep their own connection alive.
		if short && seen == l.spares {
			break
		}
	}
	return index, false, seen
}

// tryGrant gives an admitted claim an idle connection or a login. It returns false if there is no
// idle connection and a login is not allowed yet.
func (l *lane) tryGrant(c *claim, load capacity.Load, now time.Time) (grant, bool) {
	index, matches, seen := l.search(&c.Request, load.Short())
	priority := l.priority(c, now)
	if !matches {
		// The gateway's own statements have only a few kinds of connection, and nearly every
		// statement of an application can need one. They keep their spares during a shortage.
		keepsSpares := !load.Short() || !l.forClients()
		wantsLogin := seen == 0 || keepsSpares && seen < l.spares
		hasRoom := l.open < l.limit || len(l.idle) == 0
		mayLogIn := l.logins < load.Logins(priority) && !now.Before(l.retryAt)
		if wantsLogin && hasRoom && mayLogIn {
			return l.grantLogin(c, priority), true
		}
		if len(l.idle) == 0 {
			return grant{}, false
		}
		index = max(index, 0) // one of another class, which the caller replaces
	}
	conn := l.idle[index]
	l.idle = slices.Delete(l.idle, index, index+1)
	l.charge(c.share)
	conn.share = c.share
	return grant{conn: conn, priority: priority}, true
}

func (l *lane) grantLogin(c *claim, priority capacity.Priority) grant {
	l.open++
	l.logins++
	l.charge(c.share)
	return grant{priority: priority}
}

func (l *lane) charge(s *share) {
	l.grants++
	s.inUse++
	s.served = l.grants
}

// mustYield reports whether a released connection should be closed, so that another gateway or
// work of a higher priority can have its place on the server.
func (l *lane) mustYield(c *Conn, load capacity.Load, now time.Time) bool {
	if load.Exempt(c.rank) || !load.Full(l.lowestPriority()) {
		return false
	}
	// The reserve for continuations would be used up if its connections passed to new work.
	fromReserve := l.forClients() && int(c.rank) > load.Limit(capacity.First)
	if fromReserve && load.Full(capacity.First) {
		next := l.next()
		return next == nil || !next.Holder.Holds()
	}
	// The last one stays, because clients that ignore the limits might take its place for good.
	interval := capacity.YieldInterval(l.open)
	return l.open > 1 && now.Sub(c.openedAt) >= interval && now.Sub(l.yieldedAt) >= interval
}
