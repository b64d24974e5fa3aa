package txresolver

import (
	"maps"
	"slices"
	"time"
)

// probeInterval is the minimum time between probes of an unreachable shard that no waiting job is
// querying.
const probeInterval = time.Second

// admit reports whether a slot is available for a new job. A job that waits for a coordinator
// occupies its slot for the whole outage. Jobs for an unreachable shard are therefore limited to
// the free maxWaiting slots. If none is free, one job is admitted periodically to probe the shard.
// The caller must hold r.mu.
func (r *Resolver) admit(j *job) bool {
	waiting, same := r.countJobs(j.header.coordinator)
	lastAttempt, unreachable := r.unreachable[j.header.coordinator]
	j.hasWaitSlot = (j.opening || unreachable) && waiting < maxWaiting
	switch {
	case len(r.jobs) >= maxJobs:
		return false
	case j.opening:
		return j.hasWaitSlot
	case unreachable:
		// Without such a job, the resolver would never learn that the shard is back.
		probeIsDue := same == 0 && time.Since(lastAttempt) >= probeInterval
		return j.hasWaitSlot || probeIsDue
	}
	return same < maxWaiting
}

// acquireWaitSlot reports whether a job may keep its locks and wait for an unreachable coordinator.
func (r *Resolver) acquireWaitSlot(j *job) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !j.hasWaitSlot {
		waiting, _ := r.countJobs("")
		j.hasWaitSlot = waiting < maxWaiting
	}
	return j.hasWaitSlot
}

// countJobs returns the number of jobs with a wait slot, and the number with the given coordinator.
// The caller must hold r.mu.
func (r *Resolver) countJobs(coordinator string) (waiting, same int) {
	for _, j := range r.jobs {
		if j.hasWaitSlot {
			waiting++
		}
		if j.header.coordinator == coordinator {
			same++
		}
	}
	return waiting, same
}

// recordReachability records whether a coordinator's shard responded.
func (r *Resolver) recordReachability(shard string, reachable bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if reachable {
		delete(r.unreachable, shard)
	} else {
		r.unreachable[shard] = time.Now()
	}
}

// awaitedShards lists the unreachable shards that running jobs are querying.
func (r *Resolver) awaitedShards() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]bool{}
	for _, j := range r.jobs {
		if _, unreachable := r.unreachable[j.header.coordinator]; unreachable {
			out[j.header.coordinator] = true
		}
	}
	return slices.Collect(maps.Keys(out))
}
