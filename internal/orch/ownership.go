package orch

import (
	"hash/fnv"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// TakeoverDelay is how long the second-ranked node leaves a due recovery to the owner. The third
// waits twice as long, and so on. It exceeds what a healthy owner needs: 0.1 s for analysis, 3 s
// for the slowest veto hook, and 1 s to record the workflow.
const TakeoverDelay = 5 * time.Second

// AbandonedAfter is how long a workflow must be idle before a non-owner resumes it. The owner may
// be partitioned, or may run a release that does not know the workflow's steps.
const AbandonedAfter = 10 * time.Second

// ShouldResume reports whether a node should resume an unattended workflow that has been idle for
// the given time. A node that is partitioned from the workflow's shard waits longest, even if it is
// the owner, because the workflow would fail there.
func ShouldResume(owner, partitioned bool, idle time.Duration) bool {
	if partitioned {
		return idle > 2*AbandonedAfter
	}
	return owner || idle > AbandonedAfter
}

// Partitioned reports whether none of a shard's tablet hosts responds, not even by refusing a
// connection.
func Partitioned(tablets []evidence.Observation) bool {
	return len(tablets) > 0 && CountSilent(tablets) == len(tablets)
}

// CountSilent returns how many of the tablets' hosts do not respond, not even by refusing a
// connection.
func CountSilent(tablets []evidence.Observation) (silent int) {
	for _, o := range tablets {
		if o.Unreachable != "" && !o.Refused {
			silent++
		}
	}
	return silent
}

// ShouldResumeClone replaces ShouldResume for a node that does not reach some tablets of a clone's
// shard. A clone needs its tablet, a donor, the primary and another replica. Unlike a failover, it
// has time to wait for the node that reaches the most of them.
func ShouldResumeClone(silent int, idle time.Duration) bool {
	return idle > time.Duration(1+silent)*AbandonedAfter
}

// Owner returns the node that owns key, such as KEYSPACE/SHARD, or "" if there are no nodes. The
// result does not depend on the order of nodes. It uses rendezvous (highest random weight) hashing,
// so removing one of n nodes moves 1/n of the keys.
func Owner(nodes []string, key string) string {
	var best string
	for _, node := range nodes {
		if best == "" || outranks(node, best, key) {
			best = node
		}
	}
	return best
}

// TakeoverDelayFor returns how long node waits before it acts in place of the owner of key. It
// returns zero if node is the owner or is not in nodes.
func TakeoverDelayFor(node string, nodes []string, key string) time.Duration {
	var p time.Duration
	for _, other := range nodes {
		if outranks(other, node, key) {
			p += TakeoverDelay
		}
	}
	if !slices.Contains(nodes, node) {
		return 0
	}
	return p
}

// outranks reports whether node a takes precedence over node b as the owner of key.
func outranks(a, b, key string) bool {
	wa, wb := rendezvousWeight(a, key), rendezvousWeight(b, key)
	return wa > wb || wa == wb && a < b
}

// rendezvousWeight hashes node and key. It mixes the result because FNV alone poorly separates
// names that differ only in their last byte.
func rendezvousWeight(node, key string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(node)) // never fails
	// The separator keeps "ab", "c" and "a", "bc" apart.
	_, _ = h.Write([]byte{0})
	_, _ = h.Write([]byte(key))
	x := h.Sum64()
	// This is the MurmurHash3 finalizer, in which each input bit flips about half of the output
	// bits.
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}
