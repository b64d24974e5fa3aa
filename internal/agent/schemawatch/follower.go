package schemawatch

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

const (
	probeTimeout = 5 * time.Second
	// queryTimeout limits one query of information_schema.
	queryTimeout = time.Minute
	// fullReadInterval limits the effect of a change that is no DDL, such as one of the default
	// time zone, or that neither the binlog nor the counters revealed.
	fullReadInterval = 15 * time.Minute
	// unreadableRetry is how often a table is read that the server could not open.
	unreadableRetry = 2 * time.Second
)

// follower keeps the hashes of one database's schema up to date. The binlog names the objects that
// have changed. The server's counters prove that it has named them all.
type follower struct {
	db       *dba.DB
	database string
	mariaDB  bool
	binlog   *binlogTail // nil if the server is not local
	log      *slog.Logger

	schema   *shardschema.Schema // nil until the first read
	baseline shardschema.Baseline
	// observed is the last observation. It is nil if the next check must make one.
	observed *shardschema.Observation
	// pending is what the next update must read.
	pending shardschema.Changes
	// logged counts the statements from the binlog that baseline does not have yet.
	logged shardschema.Counters
	// lastLogged has each session's last logged statement, until that is known to have ended.
	lastLogged map[uint32]shardschema.Changes

	fullReadAt, readAt time.Time
}

// readBinlog notes the DDL that was logged since the last call.
func (f *follower) readBinlog() {
	if f.binlog == nil {
		return
	}
	err := f.binlog.read(func(q *event.Query) {
		if f.schema == nil { // the first read takes everything
			return
		}
		mode := tailer.Statement{Session: *q, MariaDB: f.mariaDB}.Mode()
		changes, counted := f.schema.Logged(q.Text, string(q.Database), mode)
		f.logged = f.logged.Plus(counted)
		if !changes.Empty() {
			f.pending.Add(changes)
			f.lastLogged[q.Thread] = changes
		}
	})
	if err != nil {
		f.log.Debug("cannot follow DDL in the binlog; each change causes a read of the whole schema", "error", err)
	}
}

// probe returns a Query on the agent's pooled connections.
func (f *follower) probe(ctx context.Context) shardschema.Query {
	return func(sql string, row func([]string)) error {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return f.db.EachRow(ctx, sql, row)
	}
}

// needsUpdate reports whether the schema may have changed. counted is a recent value of the
// server's counters, or nil. With it, an idle server gets no statement.
func (f *follower) needsUpdate(ctx context.Context, counted *shardschema.Counters, now time.Time) (bool, error) {
	f.readBinlog()
	if f.schema == nil || f.observed == nil {
		return true, nil
	}
	if now.Sub(f.fullReadAt) > fullReadInterval {
		f.pending.Add(shardschema.Changes{All: true})
	}
	if now.Sub(f.readAt) > unreadableRetry {
		f.pending.Add(shardschema.Changes{Names: f.schema.Unreadable})
	}
	// The counters do not change when a statement ends.
	if !f.pending.Empty() || len(f.observed.Running) > 0 {
		return true, nil
	}
	if counted == nil {
		fresh, err := shardschema.ReadCounters(f.probe(ctx))
		if err != nil {
			return false, err
		}
		counted = &fresh
	}
	return *counted != f.observed.Counted, nil
}

// update brings the schema up to date. After an error, the next call does the remaining work.
func (f *follower) update(ctx context.Context) error {
	o, err := shardschema.Observe(f.probe(ctx), f.mariaDB)
	if err != nil {
		return err
	}
	previous := f.observed
	f.observed = &o

	// A statement is logged before it is visible, for example while it waits for a semi-sync ACK.
	// Its objects are read again until its session has been seen without DDL.
	changes := f.pending
	f.pending = shardschema.Changes{}
	someEnded := previous == nil || o.Finished != previous.Finished || !slices.Equal(o.Running, previous.Running)
	for session, c := range f.lastLogged {
		running := slices.Contains(o.Running, session)
		if someEnded || !running {
			changes.Add(c)
		}
		if !running {
			delete(f.lastLogged, session)
		}
	}

	// Every logged statement that o counts as finished is in the binlog by now. Those that appear
	// only now may also have started after o, so they stay pending.
	loggedBefore := f.logged
	f.readBinlog()
	atRest := len(o.Running) == 0 && f.logged == loggedBefore
	changes.Add(f.pending)
	unexplained, next := f.baseline.Advance(o, f.logged)
	changes.Add(unexplained)

	// The statements that o does not count as finished explain the next observation. At rest there
	// are none, and a surplus would hide a statement that is not logged.
	f.logged = f.baseline.Finished.Plus(f.logged).Minus(o.Finished)
	if atRest || unexplained.All {
		f.logged = shardschema.Counters{}
	}
	f.baseline = next

	if err := f.read(ctx, changes); err != nil {
		f.pending.Add(changes)
		return err
	}
	return nil
}

// read reads the changed objects.
func (f *follower) read(ctx context.Context, changes shardschema.Changes) error {
	if f.schema != nil && changes.Empty() {
		return nil
	}
	return f.db.Session(ctx, func(c *dba.Conn) error {
		query := func(sql string, row func([]string)) error {
			ctx, cancel := context.WithTimeout(ctx, queryTimeout)
			defer cancel()
			return c.EachRow(ctx, sql, row)
		}
		if err := query(shardschema.SessionSQL, func([]string) {}); err != nil {
			return err
		}
		reader := shardschema.Reader{DBName: f.database, Query: query, HashesOnly: true}
		schema, err := reader.Update(f.schema, changes, nil)
		if err != nil {
			return err
		}
		f.schema = schema
		f.readAt = time.Now()
		if changes.All {
			f.fullReadAt = f.readAt
		}
		return nil
	})
}
