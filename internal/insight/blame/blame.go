// Package blame decides what follows from the crashes of servers: whether a gateway may send a
// statement again, and which statements are blocked. It is pure, so all gateways and control nodes
// derive the same blocks from the same strikes. See docs/design/crashing-statements.md.
package blame

import (
	"slices"
	"time"
)

const (
	// BlockTime is how long a block lasts after its latest crash, from the third crash on.
	BlockTime = 15 * time.Minute
	// FirstBlockTime is how long a block lasts after two crashes. It gives both servers time to
	// recover before the statement can reach another one.
	FirstBlockTime = 3 * time.Minute
	// ShortBlockTime replaces FirstBlockTime for values that had been succeeding.
	ShortBlockTime = time.Minute
	// window is how long a crash counts toward a block.
	window = 30 * time.Minute
	// Retention is how long a strike can matter.
	Retention = window + BlockTime
)

// Subject is one digest of one tenant. No block is wider than that.
type Subject struct {
	User     string `json:"user"`
	Database string `json:"database"` // the session's default
	Digest   uint64 `json:"digest"`
}

func (s Subject) sharesTenant(other Subject) bool {
	return s.User == other.User && s.Database == other.Database
}

// Loss describes a connection that failed while a statement used it. The times are from the
// gateway's clock.
type Loss struct {
	Server string    `json:"server"` // host:port
	Opened time.Time `json:"opened"` // of the connection
	Sent   time.Time `json:"sent"`   // the statement began to use it
	Lost   time.Time `json:"lost"`
}

// SameCrash reports whether two connections went to the same server process. Comparing the times of
// the losses would not do, because an idle transaction notices a crash late.
func (l Loss) SameCrash(other Loss) bool {
	return l.Server == other.Server && !l.Opened.After(other.Lost) && !other.Opened.After(l.Lost)
}

// Rounds returns the length of a series of losses in which each statement was sent after the
// previous loss. A host that dies under a scatter takes several servers with it, but is one round.
func Rounds(losses []Loss) int {
	var series []Loss
	byTime := slices.SortedFunc(slices.Values(losses), func(a, b Loss) int { return a.Lost.Compare(b.Lost) })
	for _, l := range byTime {
		follows := len(series) == 0 || l.Sent.After(series[len(series)-1].Lost)
		if follows && !slices.ContainsFunc(series, l.SameCrash) {
			series = append(series, l)
		}
	}
	return len(series)
}

// Strike records that a statement was running on a server when that crashed. It is withdrawn if the
// same statement later succeeds.
type Strike struct {
	ID string `json:"-"`
	Subject
	Loss
	// Values is a keyed hash of the statement's literals and parameters. It is not 0.
	Values uint64 `json:"values"`
	// Text is the beginning of the normalized statement, which has no values.
	Text string `json:"text"`
	// Familiar is true if the digest had been succeeding on the gateway.
	Familiar bool `json:"familiar"`
	// FamiliarValues is true if it had been succeeding there with these very values.
	FamiliarValues bool `json:"familiar_values,omitzero"`
	// Resent is true if the same execution already had a strike.
	Resent bool `json:"resent"`
	// Succeeded is the digest's last success on the gateway since an earlier strike, or zero.
	Succeeded time.Time `json:"succeeded,omitzero"`
}

func rounds(strikes []Strike) int {
	losses := make([]Loss, len(strikes))
	for i, s := range strikes {
		losses[i] = s.Loss
	}
	return Rounds(losses)
}

// History is what has happened to a running statement. Connections that a living server has closed,
// as in a planned reparent, are no part of it.
type History struct {
	Familiar bool // see Strike
	// Simple is true for an unfamiliar read that uses only the most common features of a server.
	Simple bool
	// Crashes is empty if no server has crashed under this execution. Otherwise it also has the
	// strikes of earlier executions with the same values.
	Crashes []Loss
	// Silences are the servers that have stopped responding under this execution.
	Silences []Loss
}

// MayResend reports whether the statement may go to another server.
func (h History) MayResend() bool {
	if len(h.Crashes) > 0 && !h.Familiar && !h.Simple {
		return false
	}
	// A familiar or simple statement is almost always a bystander. So is any on a silent server,
	// because all that are sent until the failover get stuck there. Each gets one more server.
	return Rounds(slices.Concat(h.Crashes, h.Silences)) < 2
}
