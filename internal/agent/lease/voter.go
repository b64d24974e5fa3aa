package lease

import (
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// Voter tracks the lease grants that a tablet has given to its shard's primary. Grants are not
// persisted, so a new Voter assumes that the previous agent process has just given one.
type Voter struct {
	// term is the term of the latest grant, and until is when that grant expires.
	term  uint64
	until Instant
}

// NewVoter creates a Voter when the agent starts.
func NewVoter(now Instant) *Voter { return &Voter{until: now.Add(leadership.GrantTTL)} }

// TermState is the part of the voter's state that the caller must persist.
type TermState struct {
	// Seen is the highest known term. Revoked is the highest term that must not be granted again.
	Seen, Revoked uint64
}

// Grant returns the duration of a new lease grant, which attests that this tablet has not helped to
// end the term. If the term is stale or revoked, it returns the reason for refusing instead.
func (v *Voter) Grant(now Instant, term uint64, terms TermState) (grant time.Duration, refusal string) {
	switch {
	case term < terms.Seen:
		return 0, fmt.Sprintf("this tablet has seen newer term %d", terms.Seen)
	case term <= terms.Revoked:
		return 0, fmt.Sprintf("this tablet stopped its receiver to end term %d", terms.Revoked)
	}
	v.term, v.until = term, max(v.until, now.Add(leadership.GrantTTL))
	return leadership.GrantTTL, ""
}

// Remaining returns how long grants for any term may remain valid, or 0 if there are none.
func (v *Voter) Remaining(now Instant) time.Duration { return max(0, v.until.Sub(now)) }

// ActiveGrant returns the term and remaining duration of the latest grant. ok is false if no grant
// is active.
func (v *Voter) ActiveGrant(now Instant) (term uint64, left time.Duration, ok bool) {
	// Term 0 is the grant that a new Voter merely assumes.
	if now >= v.until || v.term == 0 {
		return 0, 0, false
	}
	return v.term, v.until.Sub(now), true
}
