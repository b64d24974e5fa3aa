package schematrack

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// group is what shards must have in common for one of them to be read on behalf of all.
type group struct {
	schema      *shardschema.Schema
	fingerprint uint64 // the announced one, or 0 if there is none yet
	uniform     bool
	// only is the shard, if it must be read by itself.
	only *shard
}

func groupOf(s *shard) group {
	g := group{schema: s.schema, uniform: s.pending.uniform}
	if summary := s.summary(); summary != nil {
		g.fingerprint = summary.Fingerprint
	}
	// Without a version, nothing would ever correct a wrong assumption about a shard. With neither
	// a schema nor a fingerprint, nothing suggests that it resembles another.
	isUnknown := s.version == nil || s.schema == nil && s.summary() == nil
	if isUnknown || s.pending.alone {
		g.only = s
	}
	return g
}

// read serves the requests of a group of shards through the server of one of them. Tracker.mu
// guards source. The other fields do not change once the read runs.
type read struct {
	group group
	request
	shards []*shard
	// versions has the version of each of the shards when the read began.
	versions []*bus.SchemaVersion
	// base is what the read starts from, and target what it is expected to arrive at. Both may be
	// nil.
	base   *shardschema.Schema
	target *shardschema.Summary
	// polled is true for a shard without a version.
	polled bool

	candidates []candidate
	source     *shard // nil until a server has accepted the connection
	startedAt  time.Time
	ctx        context.Context
	cancel     context.CancelFunc
}

// startReads returns the reads that serve the pending requests. The caller must run them.
func (db *database) startReads(ctx context.Context, now time.Time) (reads []*read) {
	// Announcements arrive one by one. A shard waits for a running read of its group, after which
	// it can usually take that read's result. It does not wait for servers that hang.
	running := map[group]bool{}
	for _, s := range db.shards {
		if r := s.read; r != nil && (r.source != nil || now.Sub(r.startedAt) < nextServerDelay) {
			running[r.group] = true
		}
	}
	byGroup := map[group]*read{}
	for _, s := range db.shards {
		g := groupOf(s)
		if s.read != nil || s.pending.ticket == 0 || running[g] {
			continue
		}
		r := byGroup[g]
		if r == nil {
			r = &read{group: g, base: s.schema, polled: s.version == nil, startedAt: now}
			r.ctx, r.cancel = context.WithCancel(ctx)
			byGroup[g] = r
			reads = append(reads, r)
		}
		r.shards = append(r.shards, s)
		r.versions = append(r.versions, s.version)
		r.add(s.pending)
		if s.schema == nil || s.compared != s.version {
			r.target = s.summary()
		}
		s.read = r
		s.taken = s.pending
		s.pending = request{}
	}

	for _, r := range reads {
		// A summary tells how a shard differs from any schema, not only from its own.
		if r.base == nil && r.target != nil {
			r.base = db.anySchema()
		}
		r.candidates = db.candidatesOf(r)
	}
	return reads
}

// anySchema returns a schema of the database, or nil.
func (db *database) anySchema() *shardschema.Schema {
	for _, schema := range db.knownSchemas() {
		return schema
	}
	return nil
}

// candidatesOf returns the servers that can answer a read, in the order in which to try
// them. It is random, so that the gateways spread over the shards.
func (db *database) candidatesOf(r *read) []candidate {
	var healthy, failed, replicas []candidate
	for _, i := range rand.Perm(len(r.shards)) {
		s := r.shards[i]
		if s.primary() != nil {
			primary := candidate{shard: s, server: db.servers.of(s.primary())}
			switch {
			case s.err != nil || !s.target.Primary.Healthy():
				failed = append(failed, primary)
			// A check looks for DDL that no gateway has announced. Stored code runs that at the
			// home.
			case r.throttled && s == db.home:
				healthy = slices.Insert(healthy, 0, primary)
			default:
				healthy = append(healthy, primary)
			}
		}
		// A replica may lack the latest DDL, so it serves only while there is no catalog at all.
		if db.merged == nil {
			for _, e := range s.target.Replicas {
				replicas = append(replicas, candidate{shard: s, server: db.servers.of(e.Pool), replica: true})
			}
		}
	}
	return append(append(healthy, failed...), replicas...)
}

// run makes a read and stores its outcome.
func (t *Tracker) run(db *database, r *read) {
	defer r.cancel()
	out := t.readServer(db, r)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.finish(db, r, out, time.Now())
	t.wakeUp(db) // Run starts what follows from the outcome, and signals the waiters
}

// finish applies the outcome of a read to its shards.
func (t *Tracker) finish(db *database, r *read, out outcome, now time.Time) {
	source := out.from.shard
	// The outcome is not that of the shard's primary if a reparent has intervened.
	reparented := source != nil && !out.from.replica && out.from.server.pool != source.primary()
	obsolete := reparented || r.ctx.Err() != nil
	succeeded := !obsolete && out.err == nil
	for _, s := range r.shards {
		s.read = nil
	}
	if succeeded {
		db.storeEstimates(out, now)
	} else {
		db.estimates.due.Add(out.estimated)
	}

	if !succeeded || out.from.replica {
		if succeeded && source.schema == nil {
			source.schema = out.schema
		}
		for _, s := range r.shards {
			// If only the chosen server has failed, another shard of the group takes its place.
			wasTried := s == source || source == nil || out.from.replica
			if wasTried && !obsolete {
				t.fail(db, s, out.failure())
				s.taken.ticket = 0
			}
			s.request(s.taken)
		}
		return
	}

	schema := out.schema
	if schema != r.group.schema && len(schema.Unreadable) == 0 {
		if same := db.knownSchemas()[schema.Fingerprint]; same != nil {
			schema = same
		}
	}
	source.baseline = out.baseline
	changed := r.group.schema == nil || schema.Fingerprint != r.group.schema.Fingerprint
	// Any other result may be due to DDL that only the source has run, so far.
	// Code gets no credit from an announcement, because the source could have altered it since.
	isUniform := r.group.uniform && !needsConfirmation(r.group.schema, schema)
	isForAll := !changed || schema.Fingerprint == r.group.fingerprint || isUniform
	var difference shardschema.Changes
	if !isForAll && r.group.schema != nil {
		difference = schema.Diff(r.group.schema)
	}
	for i, s := range r.shards {
		if s != source && !isForAll {
			// The source's counters have told what to look for.
			s.taken.check = false
			s.request(s.taken)
			s.request(request{changes: difference, alone: true})
			continue
		}
		if r.throttled && s.err == nil {
			backlog := max(s.backlogUntil.Sub(now), 0) + costFactor*max(now.Sub(r.startedAt), minCost)
			s.backlogUntil = now.Add(min(backlog, maxBacklog))
		}
		s.schema = schema
		s.err = nil
		// A matching version is left to review, which also takes its baseline.
		if schema.Fingerprint == r.group.fingerprint {
			continue
		}
		s.compared = r.versions[i]
		// The source shows that its own version is outdated. The others' may still be right.
		contradicted := s != source && r.target != nil
		if changed || contradicted {
			s.noteChange(now)
		}
	}
}

// fail records that a shard cannot be read. The next tick tries again.
func (t *Tracker) fail(db *database, s *shard, err error) {
	if s.err == nil {
		t.log.Info("cannot read the schema of a shard", "database", db.name, "shard", s.target.Name, "error", err)
	}
	s.err = err
}

// storeEstimates records the row estimates that a read has taken along.
func (db *database) storeEstimates(out outcome, now time.Time) {
	switch {
	case out.rows == nil:
	case out.estimated.All:
		db.estimates.recordAll(out.rows, out.estimateTime, now)
	default:
		db.estimates.record(out.rows, true)
		db.estimates.expectChanges(now)
	}
}
