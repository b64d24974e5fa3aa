package schematrack

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

const (
	// nextServerDelay is how long a server may take to accept a connection before the next one is
	// tried as well. replicaDelay is the same for the first replica, which may be out of date.
	nextServerDelay = 200 * time.Millisecond
	replicaDelay    = 2 * time.Second
	dialTimeout     = 10 * time.Second
	// probeTimeout limits a query of the counters or the process list, and queryTimeout any other.
	probeTimeout = 10 * time.Second
	queryTimeout = time.Minute
)

// candidate is a server from which a shard can be read.
type candidate struct {
	shard   *shard
	server  *server
	replica bool
}

// outcome is the result of a read.
type outcome struct {
	from candidate // zero if no server accepted a connection
	err  error

	schema   *shardschema.Schema
	baseline shardschema.Baseline
	// estimated names the tables whose row estimates were due. rows is nil if they were not read.
	estimated    shardschema.Changes
	rows         map[string]estimate
	estimateTime time.Duration
}

// failure returns why the primary could not be read.
func (o outcome) failure() error {
	return cmp.Or(o.err, errors.New("the shard's primary does not accept a connection"))
}

// readServer does the I/O of a read. It is called without the lock.
func (t *Tracker) readServer(db *database, r *read) (out outcome) {
	var conn *serverConn
	if out.from, conn, out.err = dialFirst(r.ctx, r.candidates, db); out.err != nil {
		return out
	}
	// MariaDB can call a user's function to describe a view, and that function can change the
	// session's variables. They must not affect the read of another database.
	// That also holds for a schema without views, because one can exist during the read alone.
	mayHaveRunCode := false
	defer func() {
		reusable := out.err == nil && !out.from.replica
		if mayHaveRunCode {
			conn.onlyFor = db
			reusable = reusable && !hasViews(out.schema)
		}
		out.from.server.release(conn, reusable)
	}()

	t.mu.Lock()
	r.source = out.from.shard
	out.baseline = r.source.baseline
	out.estimated = db.estimates.take(r.estimates)
	sampled := sampledShard{shards: len(db.shards), isHome: r.source == db.home}
	t.mu.Unlock()

	query := func(timeout time.Duration) shardschema.Query {
		return func(sql string, row func([]string)) error {
			ctx, cancel := context.WithTimeout(r.ctx, timeout)
			defer cancel()
			return conn.EachRow(ctx, sql, row)
		}
	}
	changes := r.changes
	// A replica's counters say nothing about the primary's.
	if !out.from.replica {
		var found shardschema.Changes
		found, out.baseline, out.err = r.detect(query(probeTimeout), conn.IsMariaDB(), out.baseline)
		if out.err != nil {
			return out
		}
		changes.Add(found)
	}

	if r.base == nil || changes.All {
		select {
		case db.fullReads <- struct{}{}:
			defer func() { <-db.fullReads }()
		case <-r.ctx.Done(): // the first query fails
		}
	}
	reader := shardschema.Reader{DBName: db.dbName, Secondary: !db.isFirst, External: db.onSource}
	reader.Query = func(sql string, row func([]string)) error {
		mayHaveRunCode = conn.IsMariaDB()
		return query(queryTimeout)(sql, row)
	}
	if out.schema, out.err = r.update(reader, changes); out.err != nil || out.estimated.Empty() {
		return out
	}

	isMissing := func(name string) bool { return out.schema.Tables[name] == nil && !out.schema.FoldNames }
	names := slices.DeleteFunc(slices.Clone(out.estimated.Names), isMissing)
	if out.estimated.All {
		// The server opens each table for this. A large schema therefore waits for the first join.
		if !r.estimates && len(out.schema.Tables) > maxEagerEstimates {
			return out
		}
		names = slices.Collect(maps.Keys(out.schema.Tables))
	}
	began := time.Now()
	sampled.placements = t.targets.Current().VSchema.Database(db.name)
	out.rows = sampled.read(reader, names)
	out.estimateTime = time.Since(began)
	return out
}

// update reads the schema. A base from another shard is only a guess, because the sums in a summary
// are short. That shard could forge a view, and add tables until the sum matches again.
func (r *read) update(reader shardschema.Reader, changes shardschema.Changes) (*shardschema.Schema, error) {
	schema, err := reader.Update(r.base, changes, r.target)
	isBorrowed := r.base != nil && r.group.schema == nil
	if err == nil && isBorrowed && schema.Fingerprint != r.target.Fingerprint {
		return reader.Update(nil, changes, nil)
	}
	return schema, err
}

func hasViews(s *shardschema.Schema) bool {
	for _, t := range s.Tables {
		if t.View != nil {
			return true
		}
	}
	return false
}

// detect returns the changes that a server's counters reveal beyond those that r lists, and the
// baseline after reading both.
func (r *read) detect(
	query shardschema.Query, mariaDB bool, baseline shardschema.Baseline,
) (none shardschema.Changes, _ shardschema.Baseline, _ error) {
	if r.polled && r.announced != (shardschema.Counters{}) {
		counted, err := shardschema.ReadCounters(query)
		if err != nil {
			return none, baseline, err
		}
		baseline = baseline.Credit(r.announced, counted)
	}
	// Without a baseline from before this read, the next poll would have everything read again.
	lacksBaseline := r.polled && baseline.Started == 0
	if !r.check && !lacksBaseline {
		return none, baseline, nil
	}

	o, err := shardschema.Observe(query, mariaDB)
	if err != nil {
		return none, baseline, err
	}
	// An announcement or a running statement can take the place of one that has ended unnoticed.
	if r.strict && (baseline.Credited || len(o.Running) > 0) {
		baseline = shardschema.Baseline{}
	}
	found, next := baseline.Advance(o, shardschema.Counters{})
	return found, next, nil
}

// dialFirst returns a connection to the first of the candidates that accepts one. It tries the next
// as soon as one fails or is slow, so that a server that hangs delays it only briefly.
func dialFirst(ctx context.Context, candidates []candidate, db *database) (candidate, *serverConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	type attempt struct {
		to   candidate
		conn *serverConn
		err  error
	}
	attempts := make(chan attempt)
	dial := func(to candidate) {
		conn, err := to.server.connect(ctx, db)
		select {
		case attempts <- attempt{to, conn, err}:
		case <-ctx.Done():
			if err == nil {
				to.server.release(conn, false) // another server was faster
			}
		}
	}

	var firstErr error
	replicasAt := time.After(replicaDelay)
	for running := 0; running > 0 || len(candidates) > 0; {
		// A replica waits for the primaries that are still being tried.
		prefersPrimary := running > 0 && replicasAt != nil
		var next <-chan time.Time
		if len(candidates) > 0 && !(candidates[0].replica && prefersPrimary) {
			go dial(candidates[0])
			candidates = candidates[1:]
			running++
			next = time.After(nextServerDelay)
		}
		select {
		case a := <-attempts:
			if a.err == nil {
				return a.to, a.conn, nil
			}
			running--
			firstErr = cmp.Or(firstErr, a.err)
		case <-next:
		case <-replicasAt:
			replicasAt = nil
		case <-ctx.Done():
			return candidate{}, nil, cmp.Or(firstErr, ctx.Err())
		}
	}
	return candidate{}, nil, cmp.Or(firstErr, errors.New("the shard has no primary"))
}
