package crashguard

import (
	"hash/maphash"
	"math/rand/v2"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/insight/blame"
)

// familiarAfter is the number of successes that make a digest familiar. It is also the mask of the
// count in an entry, whose other bits are from the hash.
const familiarAfter = 3

// successes counts the successes of about 100,000 pairs of user and digest, in 1 MiB. The database
// is left out, because an application with thousands runs each digest rarely in any one of them.
// Counting takes no lock, and writes nothing once a digest is familiar.
type successes struct {
	seed maphash.Seed // secret, so that a client cannot aim at another's entry
	sets *[1 << 14][8]atomic.Uint64
}

func newSuccesses() successes {
	return successes{seed: maphash.MakeSeed(), sets: new([1 << 14][8]atomic.Uint64)}
}

// find returns the subject's entry and its value. If there is none, it returns the entry to replace
// and a value with the count 0.
func (t successes) find(s blame.Subject) (*atomic.Uint64, uint64) {
	hash := maphash.Comparable(t.seed, maphash.String(t.seed, s.User)^s.Digest)
	set, tag := &t.sets[hash%uint64(len(t.sets))], hash&^familiarAfter
	for i := range set {
		if value := set[i].Load(); value&^familiarAfter == tag {
			return &set[i], value
		}
	}
	// A stream of unique statements must not displace the familiar ones.
	victim := &set[rand.N(len(set))]
	for i := range set {
		if set[i].Load()&familiarAfter < victim.Load()&familiarAfter {
			victim = &set[i]
		}
	}
	return victim, tag
}

func (t successes) add(s blame.Subject) {
	if entry, value := t.find(s); value&familiarAfter < familiarAfter {
		entry.Store(value + 1) // a count that is lost in a race is made up by the next success
	}
}

func (t successes) isFamiliar(s blame.Subject) bool {
	_, value := t.find(s)
	return value&familiarAfter == familiarAfter
}
