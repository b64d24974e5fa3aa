package route

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
)

// replica returns a server of the session's tablet type, or nil. It does not allocate.
func (r *Router) replica(sh *discovery.Shard) *discovery.Endpoint {
	// The source of an import serves all tablet types.
	if sh.Primary != nil && sh.Keyspace.IsSource() {
		return sh.Primary
	}
	// A preference for one cell would keep every read on a replica that is down or far behind.
	// Measuring that costs queries on the servers, so it is done only if there is a choice of cell.
	if r.FreshReplica != nil && spansCells(sh, r.Scope.Type) {
		if ep := r.FreshReplica(sh); ep != nil {
			return ep
		}
	}
	return r.bestReplica(sh, nil)
}

// NextReplica returns another server of the session's tablet type, after ep has failed. It returns
// nil once the statement has tried them all.
func (r *Router) NextReplica(h *BufferState, sh *discovery.Shard, ep *discovery.Endpoint) *discovery.Endpoint {
	h.failedReplicas = append(h.failedReplicas, ep.Addr)
	return r.bestReplica(sh, h.failedReplicas)
}

// spansCells reports whether a shard has tablets of a type both in the gateway's cell and outside.
func spansCells(sh *discovery.Shard, tabletType string) bool {
	var local, remote bool
	for _, ep := range sh.Replicas {
		if ep.Type == tabletType {
			local = local || ep.Local
			remote = remote || !ep.Local
		}
	}
	return local && remote
}

// bestReplica returns one of the replicas with the highest rank, or nil. failed lists the addresses
// that it must not return.
func (r *Router) bestReplica(sh *discovery.Shard, failed []string) *discovery.Endpoint {
	best := make([]*discovery.Endpoint, 0, 16)
	for _, ep := range sh.Replicas {
		if ep.Type != r.Scope.Type || slices.Contains(failed, ep.Addr) || ep.Pool.Hung() != nil {
			continue
		}
		if len(best) > 0 && rank(ep) > rank(best[0]) {
			best = best[:0]
		}
		if len(best) == 0 || rank(ep) == rank(best[0]) {
			best = append(best, ep)
		}
	}
	if len(best) == 0 {
		return nil
	}
	return best[r.ReplicaSeed%uint32(len(best))]
}

// rank orders replicas by preference. Correct rows matter more than a short distance.
func rank(ep *discovery.Endpoint) int {
	n := 0
	if !ep.Unfit {
		n += 4
	}
	if !ep.Restarting {
		n += 2
	}
	if ep.Local {
		n++
	}
	return n
}
