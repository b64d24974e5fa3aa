package crashguard

import (
	"hash/maphash"
	"math/rand/v2"
	"sync/atomic"
)

const (
	// familiarAfter is the number of successes that make a digest, or its values, familiar. It is
	// also the mask of the count in an entry, whose other bits are from the hash.
	familiarAfter = 3
	// maxHashedBytes limits the time that a success spends on each text and parameter.
	maxHashedBytes = 4096
)

// successes remembers which statements have been succeeding. The database is left out, because an
// application with thousands runs each statement rarely in any one of them.
type successes struct {
	seed maphash.Seed // secret, so that a client cannot aim at another's entry
	// digests counts by user and digest, and texts also by text and parameters. They are separate,
	// so that the many values of one digest cannot displace other digests.
	digests, texts *counts
}

func newSuccesses() successes {
	return successes{seed: maphash.MakeSeed(), digests: new(counts), texts: new(counts)}
}

func (t successes) add(s *Statement) {
	digest := t.hashDigest(s)
	t.digests.add(digest)
	if text, ok := t.hashText(digest, s); ok {
		t.texts.add(text)
	}
}

func (t successes) isFamiliar(s *Statement) bool { return t.digests.isFull(t.hashDigest(s)) }

// hasFamiliarValues is false for a statement whose comments differ each time, because finding
// them would cost every success a pass of the lexer.
func (t successes) hasFamiliarValues(s *Statement) bool {
	text, ok := t.hashText(t.hashDigest(s), s)
	return ok && t.texts.isFull(text)
}

func (t successes) hashDigest(s *Statement) uint64 {
	return maphash.Comparable(t.seed, maphash.String(t.seed, s.User)^s.Digest)
}

// hashText returns false if the statement is too large, or Watch.Detach has dropped its text.
func (t successes) hashText(digest uint64, s *Statement) (hash uint64, ok bool) {
	if s.SQL == nil || len(s.SQL) > maxHashedBytes {
		return 0, false
	}
	hash = digest ^ maphash.Bytes(t.seed, s.SQL)
	for i := range s.Params {
		value := s.Params[i].Raw
		if len(value) > maxHashedBytes {
			return 0, false
		}
		hash = maphash.Comparable(t.seed, hash) ^ maphash.Bytes(t.seed, value)
	}
	return hash, true
}

// counts counts about 100,000 hashes up to familiarAfter, in 1 MiB. Counting takes no lock, and
// writes nothing once a count is full.
type counts [1 << 14][8]atomic.Uint64

// find returns the entry of a hash and its value. If there is none, it returns the entry to replace
// and a value with the count 0.
func (c *counts) find(hash uint64) (*atomic.Uint64, uint64) {
	set, tag := &c[hash%uint64(len(c))], hash&^familiarAfter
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

func (c *counts) add(hash uint64) {
	if entry, value := c.find(hash); value&familiarAfter < familiarAfter {
		entry.Store(value + 1) // a count that is lost in a race is made up by the next success
	}
}

func (c *counts) isFull(hash uint64) bool {
	_, value := c.find(hash)
	return value&familiarAfter == familiarAfter
}
