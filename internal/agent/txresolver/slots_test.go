package txresolver

import (
	"strconv"
	"testing"
	"time"
)

// TestJobSlots checks admission when there are more transactions with unreachable coordinators than
// slots.
func TestJobSlots(t *testing.T) {
	r := New(Config{})
	defer r.Close()
	// fill requests many slots and returns how many it got.
	fill := func(coordinator string, opening bool) (got int) {
		for range 2 * maxJobs {
			j := &job{
				r: r, header: header{txnID: strconv.Itoa(len(r.jobs)), coordinator: coordinator}, opening: opening,
			}
			if r.admit(j) {
				r.jobs[j.header.txnID] = j
				got++
			}
		}
		return got
	}
	want := func(what string, got, want int) {
		t.Helper()
		if got != want {
			t.Errorf("%s: %d slots, want %d", what, got, want)
		}
	}
	want("a shard of which nothing is known yet", fill("k/a", false), maxWaiting)
	clear(r.jobs)
	want("a server that is being opened", fill("k/a", true), maxWaiting)
	r.recordReachability("k/a", false)
	want("more of a shard that does not answer", fill("k/a", false), 0)
	r.recordReachability("k/b", false)
	want("another such shard, just after it was asked", fill("k/b", false), 0)
	r.unreachable["k/b"] = time.Now().Add(-probeInterval)
	want("the same later", fill("k/b", false), 1)
	if n := len(r.awaitedShards()); n != 2 {
		t.Errorf("%d silent shards are waited for, want 2", n)
	}
	for _, j := range r.jobs {
		if j.header.coordinator == "k/b" && r.acquireWaitSlot(j) {
			t.Error("more than maxWaiting jobs may wait")
		}
	}
	want("a healthy shard", fill("k/c", false), maxJobs-maxWaiting-1)
	clear(r.jobs)
	r.recordReachability("k/a", true)
	want("a shard that answers again", fill("k/a", false), maxWaiting)
}
