package replicaread

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// batchMaxLag is well below DefaultMaxLag, so that batch work does not drive reads to
	// primaries.
	batchMaxLag = 2 * time.Second
	// Waiting does not help a replica that has not answered for maxSilence, or has applied nothing
	// for maxStall. The latter is longer, because a large transaction shows no progress either.
	maxSilence = 10 * time.Second
	maxStall   = time.Minute
)

// progress tells a replica that is catching up from one that is dead or stopped. Its times are
// those of the first bad poll, not the last good one, because polling pauses.
type progress struct {
	position    gtid.Position // the last known one
	silentSince time.Time     // zero if the last poll had an answer
	stuckSince  time.Time     // zero if the replica had caught up or advanced at its last answer
}

// note records the result of a poll. position is unknown if there was no answer.
func (p *progress) note(position gtid.Position, isBehind bool, now time.Time) {
	if !position.Known() {
		if p.silentSince.IsZero() {
			p.silentSince = now
		}
		return
	}
	p.silentSince = time.Time{}
	hasAdvanced := p.position.Contains(position) != fact.True
	if hasAdvanced || !isBehind {
		p.stuckSince = time.Time{}
	} else if p.stuckSince.IsZero() {
		p.stuckSince = now
	}
	p.position = position
}

// delaysBatch reports whether batch writes should wait for r. The caller must hold tracker.mu.
func (r *replica) delaysBatch(now time.Time) bool {
	p := &r.progress
	isDead := !p.silentSince.IsZero() && now.Sub(p.silentSince) > maxSilence
	isStopped := !p.stuckSince.IsZero() && now.Sub(p.stuckSince) > maxStall
	if isDead || isStopped || r.endpoint.Unfit {
		return false
	}
	return r.applied.at.IsZero() || now.Sub(r.applied.at) > batchMaxLag
}

// Lagging returns a tablet of the type replica for which batch writes to sh should wait, or nil.
// Its lag is unknown or above two seconds, and it is not known to be dead, stopped or unfit.
// Lagging starts to track the shard, and never waits.
func (m *Monitor) Lagging(sh *discovery.Shard) *discovery.Endpoint {
	t := m.tracker(shardKey{sh.Keyspace.Name, sh.Name, "replica"})
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.noteUse(now)
	for _, r := range t.replicas {
		if r.delaysBatch(now) {
			return r.endpoint
		}
	}
	return nil
}
