// Package share splits the shards among the control nodes: each shard is acted upon by one of the nodes that are registered in the
// topology. A node that joins or goes takes or leaves its part, and moves nobody else's.
//
// An owner may be deaf: it reaches the topology, and not the hosts of a shard's tablets. So each other node has a patience with it, the
// longer the later it would be the owner itself, after which it does what it has seen to be due all that time.
//
// It is no lock. Two nodes may take themselves for the owner for a moment, and what they then do is kept apart by the claims and
// locks of what they do. A node that cannot be sure that it is registered owns nothing.
package share

import (
	"hash/fnv"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// Patience is how long the node that comes second leaves to the owner what is due; the third waits twice as long, and so on. It is longer
// than an owner needs that is well: 0.1 s until it looks, 3 s for the slowest hook that may refuse, and 1 s for the record.
const Patience = 5 * time.Second

// Abandoned is how long nothing must have happened to a workflow for a node to take it over whose share it is not: the owner may be of a release that does not know its steps, or deaf.
const Abandoned = 10 * time.Second

// TakesOver says whether a node goes on with a workflow on which nobody works, and to which nothing has happened for so long. One that is deaf to the workflow's shard comes after all
// others, also if it is the owner: it would only make that fail.
func TakesOver(owner, deaf bool, idle time.Duration) bool {
	if deaf {
		return idle > 2*Abandoned
	}
	return owner || idle > Abandoned
}

// Deaf says that nothing comes from the hosts of a shard's tablets, not even that nobody listens there.
func Deaf(tablets []evidence.Observation) bool {
	return len(tablets) > 0 && !slices.ContainsFunc(tablets, func(o evidence.Observation) bool { return o.Unreachable == "" || o.Refused })
}

// Owner is which of the nodes owns a thing, such as KEYSPACE/SHARD; empty without nodes. Any node comes to the same answer from the
// same nodes, in whatever order. It is the highest random weight: of n nodes one that goes moves an n-th of the things.
func Owner(nodes []string, thing string) string {
	var best string
	for _, node := range nodes {
		if best == "" || before(node, best, thing) {
			best = node
		}
	}
	return best
}

// PatienceOf is how long a node leaves to the owner of a thing what is due; zero if it is the owner, or none of the nodes.
func PatienceOf(node string, nodes []string, thing string) time.Duration {
	var p time.Duration
	for _, other := range nodes {
		if before(other, node, thing) {
			p += Patience
		}
	}
	if !slices.Contains(nodes, node) {
		return 0
	}
	return p
}

// before says whether a node would own a thing rather than another one.
func before(a, b, thing string) bool {
	wa, wb := weight(a, thing), weight(b, thing)
	return wa > wb || wa == wb && a < b
}

// weight mixes the hash of both names: FNV alone spreads names that differ in their last byte too little.
func weight(node, thing string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(node)) // never fails
	_, _ = h.Write([]byte{0})
	_, _ = h.Write([]byte(thing))
	x := h.Sum64()
	// The finaliser of MurmurHash3: each bit of the input changes half of the output.
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}
