package schematrack

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// request is what must be read for a shard.
type request struct {
	// ticket is that of the oldest caller that it serves. It is 0 if nothing is due: a request that
	// has failed keeps its contents until the next attempt.
	ticket  uint64
	changes shardschema.Changes
	// announced counts the DDL statements whose objects are in changes.
	announced shardschema.Counters
	// check asks the server's counters whether anything else has changed. strict does not count
	// announcements as an explanation for them.
	check, strict bool
	estimates     bool // read all row estimates
	throttled     bool // its duration counts towards the shard's backlog

	// uniform is true if the changes have been made on all shards. Shards that had the same schema
	// then have the same again. alone is true if no other shard can answer for this one.
	uniform, alone bool
}

func (r *request) add(other request) {
	if r.ticket == 0 || other.ticket != 0 && other.ticket < r.ticket {
		r.ticket = other.ticket
	}
	r.changes.Add(other.changes)
	r.announced = r.announced.Plus(other.announced)
	r.check = r.check || other.check
	r.strict = r.strict || other.strict
	r.estimates = r.estimates || other.estimates
	r.throttled = r.throttled || other.throttled
	r.uniform = r.uniform || other.uniform
	r.alone = r.alone || other.alone
}

// needsServer reports whether r asks for more than the announced version can answer.
func (r *request) needsServer() bool { return !r.changes.Empty() || r.check || r.estimates }

// shard is the state of one serving shard. Its fields are guarded by Tracker.mu.
type shard struct {
	target *discovery.Shard
	// schema is nil until the shard has been read. Shards with the same schema share the pointer.
	schema *shardschema.Schema
	// baseline says which DDL statements on the current primary schema reflects.
	baseline shardschema.Baseline
	err      error // of the last attempt to read it

	// version is what the agent of the primary has announced. If it is nil, the shard is polled.
	version *bus.SchemaVersion
	// agent has the versions of all databases on the primary. It is nil if there are none.
	agent *bus.SchemaVersions
	// adopted is the last baseline of the agent that baseline was set to.
	adopted shardschema.Baseline
	// compared is the last version that schema was brought up to. They can still differ, because
	// the gateway may know of a change before the agent does.
	compared *bus.SchemaVersion
	// changedAt is the last time at which the gateway learned of a change from another source than
	// version. For bus.VersionDelay afterwards, even a new version may be older than schema.
	changedAt time.Time
	// recheck is true until schema has been compared with a version after that delay.
	recheck bool
	// hadVersion is true if the shard has ever had one. Its next primary is then given until
	// graceUntil to announce its own.
	hadVersion bool
	graceUntil time.Time

	pending request
	// read is the running read that includes the shard, or nil. It serves taken.
	read  *read
	taken request

	backlogUntil time.Time
	fullReadAt   time.Time
}

func (s *shard) request(r request) { s.pending.add(r) }

// primary returns the pool of the shard's primary, or nil.
func (s *shard) primary() *pool.Pool {
	if s.target.Primary == nil {
		return nil
	}
	return s.target.Primary.Pool
}

// summary returns the announced summary, or nil.
func (s *shard) summary() *shardschema.Summary {
	if s.version == nil {
		return nil
	}
	return s.version.Summary
}

// matchesVersion reports whether the shard's agent has announced the schema that the gateway has.
func (s *shard) matchesVersion() bool {
	return s.schema != nil && s.summary() != nil && s.schema.Fingerprint == s.summary().Fingerprint
}

// versionIsNewest reports whether the announced summary includes every change that the gateway has
// heard of.
func (s *shard) versionIsNewest(now time.Time) bool {
	if s.summary() == nil || s.version.Behind || s.agent.Behind {
		return false
	}
	return now.Sub(s.changedAt) > bus.VersionDelay
}

// isPolled reports whether the poll of the primary must reveal the shard's changes. One that has
// failed is read again instead.
func (s *shard) isPolled() bool { return s.version == nil && s.err == nil && s.primary() != nil }

// noteChange records that the gateway may now know more than the shard's agent has announced.
func (s *shard) noteChange(now time.Time) {
	s.changedAt = now
	s.recheck = true
}

// awaits reports whether the shard has yet to serve a request up to the ticket.
func (s *shard) awaits(ticket uint64) bool {
	covers := func(r request) bool { return r.ticket != 0 && r.ticket <= ticket }
	return covers(s.pending) || s.read != nil && covers(s.taken)
}

// leavePrimary forgets what is valid only for the shard's current primary.
func (s *shard) leavePrimary() {
	s.baseline = shardschema.Baseline{}
	s.adopted = shardschema.Baseline{}
	// A server that has failed may never answer. A read for several shards goes on, unless it uses
	// this one's server.
	if r := s.read; r != nil && (r.source == s || len(r.shards) == 1) {
		r.cancel()
	}
}
