package schemawatch

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// database is the state of one database that a follower follows.
type database struct {
	name   string              // on the server
	schema *shardschema.Schema // nil until the first read
	// refersToOthers is schema.RefersToOthers, which is needed for every DDL statement.
	refersToOthers bool
	progress

	// pending has changes that have been made, and suspected those that only may have been.
	pending, suspected shardschema.Changes
	fullReadAt, readAt time.Time
	failures           int
	retryAt            time.Time
}

// progress is the part of a database's state from which its version follows.
type progress struct {
	summary *shardschema.Summary
	// outdatedSince is when a change was noticed that summary lacks, or zero.
	outdatedSince time.Time
	// failingSince is the time of the first of the reads that have failed in a row, or zero.
	failingSince time.Time
}

// isUnknown reports whether gateways must watch the database themselves.
func (p progress) isUnknown(now time.Time) bool {
	return !p.failingSince.IsZero() && now.Sub(p.failingSince) >= blindTimeout
}

// note adds to the pending changes.
func (d *database) note(changes shardschema.Changes, now time.Time) {
	d.pending.Add(changes)
	if d.outdatedSince.IsZero() {
		d.outdatedSince = now
	}
}

// read brings the schema up to date. After an error, the next call does the same work.
func (d *database) read(query shardschema.Query) error {
	changes := d.pending
	// Suspicions wait for their own budget, or each change would cost a whole schema.
	takesSuspected := changes.Empty() || changes.All
	if takesSuspected {
		changes.Add(d.suspected)
	}
	schema, err := shardschema.Reader{DBName: d.name, Query: query, HashesOnly: true}.Update(d.schema, changes, nil)
	now := time.Now()
	if err != nil {
		d.failures++
		d.retryAt = now.Add(retry.Backoff{Min: checkInterval, Max: time.Minute}.Delay(d.failures))
		if d.failingSince.IsZero() {
			d.failingSince = now
		}
		return err
	}
	if d.schema == nil || changes.All {
		d.fullReadAt = now
	}
	summary := d.summary
	if schema != d.schema {
		summary = schema.Summary()
		d.refersToOthers = schema.RefersToOthers()
	}
	d.schema = schema
	d.progress = progress{summary: summary}
	d.pending = shardschema.Changes{}
	if takesSuspected {
		d.suspected = shardschema.Changes{}
	}
	d.readAt = now
	d.failures = 0
	return nil
}

const (
	// Reads of changes use at most a tenth of one server connection, and the others a hundredth.
	urgentFactor, backgroundFactor = 10, 100
	// burst is how long reads may run before a budget applies.
	burst = 2 * time.Second
)

// budget limits the share of time that reads take. Each adds factor times its duration to a
// backlog, which shrinks in real time.
type budget struct {
	factor       time.Duration
	backlogUntil time.Time
}

func (b *budget) allows(now time.Time) bool { return b.backlogUntil.Sub(now) <= b.factor*burst }

// charge records a read. The limit keeps a very long one from stopping all others for hours.
func (b *budget) charge(began, ended time.Time) {
	backlog := max(b.backlogUntil.Sub(ended), 0) + b.factor*ended.Sub(began)
	b.backlogUntil = ended.Add(min(backlog, 3*b.factor*burst))
}
