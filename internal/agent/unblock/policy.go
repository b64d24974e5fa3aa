package unblock

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// reportAfter is how long an applier must have waited to be reported. Shorter waits accompany
	// every schema change on a replica that serves reads.
	reportAfter = time.Second
	// suspiciousLag is above the lag that heartbeats at the default interval show on a replica that
	// keeps up.
	suspiciousLag = 2 * time.Second
	// maxSampleTime is the most that one search adds to an applier's waiting time. It covers two
	// status intervals, and keeps a pause of the agent from counting.
	maxSampleTime = time.Second
)

// Reasons for ending a session, as the metric and the log name them.
const (
	reasonTimeout  = "max_applier_wait"
	reasonReparent = "reparent"
	reasonDeadlock = "clone_deadlock"
)

// progress follows a replica's applier through its status reports.
type progress struct {
	// heldUp is true if a lock may be delaying the applier.
	heldUp  bool
	applied string
	// behindSince is when the applier was first seen at this position with work to do, or zero.
	behindSince time.Time
}

func (p *progress) observe(s *tabletv1.FullStatus, now time.Time) {
	r := s.GetReplication()
	behind := r.GetApplier() == "Yes" && hasUnapplied(s)
	if !behind || r.GetApplied() != p.applied {
		p.behindSince = time.Time{}
	}
	if behind && p.behindSince.IsZero() {
		p.behindSince = now
	}
	p.applied = r.GetApplied()
	// A wait for a row lock shows only as an applier that has stalled. A stream of readers that
	// each hold it up briefly shows only as lag.
	delay := r.GetDelay().AsDuration()
	stalled := behind && now.Sub(p.behindSince) >= reportAfter+min(delay, suspiciousLag)
	lagging := behind && s.GetLag().GetHeartbeatLag().AsDuration() >= delay+suspiciousLag
	p.heldUp = r.GetApplierBlocked() || stalled || lagging
}

// hasUnapplied reports whether a replica is known to have received more than it has applied.
func hasUnapplied(s *tabletv1.FullStatus) bool {
	r := s.GetReplication()
	if r.Received == nil || r.Applied == nil || r.GetReceived() == r.GetApplied() {
		return false
	}
	kind := gtid.MySQL
	if s.GetServer().GetFlavor() == gtid.MariaDB.String() {
		kind = gtid.MariaDB
	}
	received, errReceived := gtid.Parse(kind, r.GetReceived())
	applied, errApplied := gtid.Parse(kind, r.GetApplied())
	return errReceived == nil && errApplied == nil && applied.Contains(received) == fact.False
}

// observation is the result of one search. Most fields are those of blockers.Conflict.
type observation struct {
	lock     string
	holders  []blockers.Holder
	hidden   bool
	newestID uint64
	suspects func(waited time.Duration, newestID uint64) []blockers.Holder
	// deadlocked lists the holders that are clones and wait for the applier in turn.
	deadlocked []blockers.Holder
	// applied is the replica's position. urgent is true if a reparent waits for the server.
	applied string
	urgent  bool
}

// verdict is what to do after a search.
type verdict struct {
	// report is the value of the status field blocked_by.
	report string
	// end lists the sessions to end, for the given reason. certain is false if they are suspects.
	end     []blockers.Holder
	reason  string
	certain bool
}

// policy decides which sessions to end. It does no I/O.
type policy struct {
	maxWait time.Duration
	// waited is the time for which appliers have waited since the replica last kept up. It is not
	// counted for each lock, because a stream of readers could then delay the replica without
	// limit.
	waited   time.Duration
	lastSeen time.Time
	wait     wait
}

// wait is one uninterrupted wait for one lock.
type wait struct {
	lock, applied string
	since         time.Time
	// newestID is the highest connection ID when the wait was first seen.
	newestID uint64
	// sightings counts the searches since then, or since sessions were last ended.
	sightings int
	// deadlocks counts the consecutive searches that have found a deadlocked clone.
	deadlocks int
}

// reset starts over after the replica has caught up.
func (p *policy) reset() { *p = policy{maxWait: p.maxWait} }

func (p *policy) decide(o observation, now time.Time) verdict {
	if o.lock != "" && !p.lastSeen.IsZero() {
		p.waited += min(now.Sub(p.lastSeen), maxSampleTime)
	}
	p.lastSeen = now
	if o.lock != p.wait.lock || o.applied != p.wait.applied {
		p.wait = wait{lock: o.lock, applied: o.applied, since: now, newestID: o.newestID}
	}
	if o.lock == "" {
		return verdict{}
	}
	p.wait.sightings++
	p.wait.deadlocks++
	if len(o.deadlocked) == 0 {
		p.wait.deadlocks = 0
	}
	// The process list is not a snapshot, so one search is no reason to discard a long copy.
	if p.wait.deadlocks > 1 && p.maxWait > 0 {
		p.wait.deadlocks = 0
		return verdict{end: o.deadlocked, reason: reasonDeadlock, certain: true}
	}

	v := verdict{reason: reasonTimeout, certain: len(o.holders) > 0}
	if o.urgent {
		v.reason = reasonReparent
	}
	sessions := o.holders
	// If a server that shows its locks names no session, a prepared XA transaction holds the lock,
	// and ending sessions does not help. With a shard down, it is tried nevertheless.
	if !v.certain && (o.hidden || o.urgent) {
		sessions = o.suspects(now.Sub(p.wait.since), p.wait.newestID)
	}
	// A backup that every schema change aborted might never finish. The applier stays blocked until
	// then, so ending the other holders would gain nothing.
	awaitsBackup := !o.urgent && slices.ContainsFunc(sessions, func(h blockers.Holder) bool { return h.Backup })
	// A wait that ends between two queries of a search also seems to have no holder.
	confirmed := v.certain || p.wait.sightings > 1
	due := p.maxWait > 0 && (o.urgent || p.waited >= p.maxWait)
	if due && confirmed && !awaitsBackup {
		v.end = sessions
		p.wait.sightings = 0
	}
	if p.waited < reportAfter {
		return v
	}

	v.report = "the applier waits for " + o.lock
	switch {
	case len(sessions) == 0:
		v.report += ", which no session is known to hold; look for a rollback in SHOW PROCESSLIST, and for a " +
			"prepared transaction in XA RECOVER"
		return v
	case v.certain:
		v.report += ", held by " + blockers.Names(sessions)
	default:
		v.report += "; the server does not show who holds it, but it may be " + blockers.Names(sessions)
	}
	switch {
	case p.maxWait == 0:
		v.report += "; the agent ends no session, because --max-applier-wait is 0"
	case awaitsBackup:
		v.report += "; that is a backup or clone, which may finish unless a reparent needs this tablet"
	default:
		v.report += fmt.Sprintf("; the agent ends such sessions after %v (--max-applier-wait)", p.maxWait)
	}
	return v
}
