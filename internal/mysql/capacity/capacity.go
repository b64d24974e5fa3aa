// Package capacity divides a server's max_connections among the gateways that use it.
//
// Gateways do not coordinate. After each login, a gateway reads the server's own count of
// connections, and keeps the new one only if the count is within the limit for its priority. The
// limits are nested, so work in progress finds a connection when new work does not, and the last
// connections remain for agents, replicas and workflows. See docs/design/connections.md.
package capacity

import "time"

// Priority selects how far a gateway may fill a server with a new connection.
type Priority uint8

// The priorities, from the lowest.
const (
	// Bulk is for a user who already holds connections.
	Bulk Priority = iota
	// First is for a user who holds none, so that one user cannot lock out the others.
	First
	// Continuation is for a session that holds connections and has waited for one more. Otherwise
	// the transactions that fill one server could wait for those that fill another.
	Continuation
	// Auxiliary is for the short statements that a gateway runs outside a user's transaction.
	Auxiliary
	// Commit is for atomic commits in progress.
	Commit
)

// reservedPercent returns the part of max_connections that the priority must leave free.
func (p Priority) reservedPercent() int { return [...]int{14, 12, 10, 8, 4}[p] }

// Load is a sample of a server's connections. The zero value is unknown, and restricts nothing.
type Load struct {
	// Connected is Threads_connected, which includes the connection that took the sample. Max is
	// max_connections.
	Connected, Max int
	// Refused is true if the server has since refused a login because of a connection limit.
	Refused bool
}

// Known reports whether the server has reported its numbers.
func (l Load) Known() bool { return l.Max > 0 }

// Limit returns the highest count at which a new connection of priority p is kept.
func (l Load) Limit(p Priority) int {
	// Below 50 connections, rounding would merge the limits and leave nothing for the agent.
	reserved := max(l.Max, 50) * p.reservedPercent() / 100
	return max(l.Max-reserved, (l.Max+1)/2)
}

// Admits reports whether the new connection that took the sample may be kept.
func (l Load) Admits(p Priority) bool { return !l.Known() || l.Connected <= l.Limit(p) }

// Full reports whether one more connection of priority p would be refused.
func (l Load) Full(p Priority) bool { return l.Refused || l.Known() && l.Connected >= l.Limit(p) }

// Short reports whether so few connections are left that gateways should keep none in stock.
func (l Load) Short() bool { return l.Refused || l.Known() && l.Connected > l.Limit(Bulk)*3/4 }

// Logins returns how many logins of priority p one gateway may have in progress. A login occupies a
// connection before it is judged, so a burst from many gateways could take the reserved ones.
func (l Load) Logins(p Priority) int {
	switch {
	case l.Refused:
		return 1
	case !l.Known():
		return 4
	}
	// Several other gateways may be opening connections too.
	return min(max((l.Limit(p)-l.Connected)/16, 1), 32)
}

// Rank is Threads_connected at a connection's login, or 0 if that is unknown. However many gateways
// there are, at most n open connections have a rank of 1 to n: the youngest counted all the others.
// A rule for low ranks thus applies to a bounded number of connections, without any coordination.
type Rank int

// Exempt reports whether a connection is among the few that are never given up for others. They
// keep a small deployment working when clients that ignore the limits have filled the server.
func (l Load) Exempt(r Rank) bool { return int(r) <= l.Max/10 }

const (
	// ShortIdleTime is how long a connection stays idle on a server that is short of connections.
	ShortIdleTime = 200 * time.Millisecond
	// usualIdleTime applies otherwise. An idle gateway does not ask the server, so it cannot learn
	// of a later shortage. This time is well within the default wait of other gateways' clients.
	usualIdleTime = 3 * time.Second
	// maxDormant is the number of connections on a server that may stay idle for longer.
	maxDormant = 16
)

// IdleTime returns how long a connection may stay unused. longest is the operator's limit.
func (l Load) IdleTime(r Rank, longest time.Duration) time.Duration {
	switch {
	case l.Exempt(r) && r <= maxDormant:
		return max(longest, ShortIdleTime)
	case l.Exempt(r) || !l.Short():
		return max(min(longest, usualIdleTime), ShortIdleTime)
	}
	return ShortIdleTime
}

// SampleInterval returns the age at which a gateway that is using the server renews the sample.
func (l Load) SampleInterval() time.Duration {
	if l.Full(Bulk) {
		return 250 * time.Millisecond
	}
	return time.Second
}

// turnover is the time in which a gateway gives up as many connections as it has on a full server.
const turnover = 4 * time.Second

// YieldInterval returns how often a gateway with open connections on a full server closes one.
// Gateways thus lose connections in proportion to their number, and all that wait have the same
// chance to take a free one. Their shares converge without their knowing of each other.
func YieldInterval(open int) time.Duration { return turnover / time.Duration(max(open, 1)) }

// RetryDelay returns the least time between two logins on a full server, after that many refusals
// in a row. It grows only a little: logins load the server, but a gateway that tried much less
// often than the others would starve.
func RetryDelay(refusals int) time.Duration {
	const step = 50 * time.Millisecond
	return step * time.Duration(min(1+refusals/4, 4))
}
