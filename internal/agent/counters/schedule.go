package counters

import "time"

const (
	// busyInterval is the time between reports of a table that changes at every poll. Gateways are
	// its likely writers, and they advance the counter themselves.
	busyInterval = 10 * time.Second
	// retryInterval is the time between attempts of a report that fails.
	retryInterval = 2 * time.Second
	// spreadPerShard limits the reports that one counter gets to about 20 a second, however many
	// shards its table has.
	spreadPerShard = 100 * time.Millisecond
)

// observation is all that can call for a new report of a table.
type observation struct {
	// next and updated are the server's AUTO_INCREMENT and UPDATE_TIME. The latter shows a table
	// that was emptied and filled to the same value between two polls.
	next, updated string
	// shard and term locate the counter. A new primary may have lost an earlier report.
	shard string
	term  uint64
	// optOuts is the part of the vschema that decides whether gateways use the counter.
	optOuts [2]bool
}

// schedule decides when to report one table. The zero value has seen no poll.
type schedule struct {
	last       observation
	changed    bool // at the last poll
	unreported bool
	notBefore  time.Time
	reportedAt time.Time
}

// observe takes the result of a poll and reports whether a report is due. delay postpones the first
// report of a change.
func (s *schedule) observe(o observation, now time.Time, delay time.Duration) bool {
	changed := o != s.last
	moved := o.shard != s.last.shard || o.term != s.last.term || o.optOuts != s.last.optOuts
	busy := changed && s.changed && !moved
	s.last = o
	s.changed = changed
	if changed && !s.unreported {
		s.unreported = true
		s.notBefore = now.Add(delay)
	}
	if !s.unreported || now.Before(s.notBefore) {
		return false
	}
	return !busy || now.Sub(s.reportedAt) >= busyInterval
}

// finish takes the outcome of a report.
func (s *schedule) finish(succeeded bool, now time.Time, delay time.Duration) {
	if !succeeded {
		s.notBefore = now.Add(retryInterval + delay)
		return
	}
	s.unreported = false
	s.reportedAt = now
}
