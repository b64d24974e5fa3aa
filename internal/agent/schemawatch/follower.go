package schemawatch

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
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
	// passTime is how long reads may go on before the binlog is looked at again.
	passTime = 500 * time.Millisecond
)

// follower keeps the hashes of a server's schemas up to date. The binlog names the objects that
// have changed. The server's counters prove that it has named them all.
type follower struct {
	db      *dba.DB
	mariaDB bool
	binlog  *binlogTail // nil if the server is not local
	log     *slog.Logger

	// databases is keyed by the names on the server. first is the keyspace's first database.
	databases map[string]*database
	first     string

	// baseline has the statements that have been read or are pending. settled is the last baseline
	// at which none was pending.
	baseline, settled shardschema.Baseline
	// observed is the last observation. It is nil if the next check must make one.
	observed *shardschema.Observation
	// logged counts the statements from the binlog that baseline does not have yet.
	logged shardschema.Counters
	// lastLogged has each session's last logged statement, until that is known to have ended.
	lastLogged map[uint32]shardschema.Logged
	// missedBinlog is true if a part of the binlog since the last observation could not be read.
	missedBinlog bool

	// urgent limits the reads of pending changes and new databases, and background all others.
	urgent, background budget
}

func newFollower(db *dba.DB, first string, mariaDB bool, log *slog.Logger) *follower {
	f := &follower{
		db: db, first: first, mariaDB: mariaDB, log: log, lastLogged: map[uint32]shardschema.Logged{},
		urgent: budget{factor: urgentFactor}, background: budget{factor: backgroundFactor},
	}
	f.setDatabases(nil)
	return f
}

// setDatabases selects the databases to follow besides the first.
func (f *follower) setDatabases(names []string) {
	next := make(map[string]*database, len(names)+1)
	for _, name := range append(slices.Clip(names), f.first) {
		next[name] = f.databases[name]
		if next[name] == nil {
			next[name] = &database{name: name}
		}
	}
	f.databases = next
}

// readBinlog notes the DDL that was logged since the last call.
func (f *follower) readBinlog() {
	if f.binlog == nil {
		return
	}
	err := f.binlog.read(func(q *event.Query) {
		mode := tailer.Statement{Session: *q, MariaDB: f.mariaDB}.Mode()
		statement := shardschema.ParseLogged(q.Text, string(q.Database), mode)
		if statement.Counted == (shardschema.Counters{}) {
			return
		}
		f.logged = f.logged.Plus(statement.Counted)
		// The session's previous statement is known to have ended only now.
		if previous, isOpen := f.lastLogged[q.Thread]; isOpen {
			f.noteLogged(previous)
		}
		f.lastLogged[q.Thread] = statement
		f.noteLogged(statement)
	})
	if err != nil {
		f.missedBinlog = true
		f.log.Debug("cannot follow DDL in the binlog; each change causes a read of the whole schema", "error", err)
	}
}

func (f *follower) noteLogged(statement shardschema.Logged) {
	now := time.Now()
	for _, d := range f.databases {
		var schema *shardschema.Schema
		if d.refersToOthers {
			schema = d.schema
		}
		if changes := statement.In(d.name, schema); !changes.Empty() {
			d.note(changes, now)
			d.retryAt = time.Time{} // the statement may have created the database
		}
	}
	if statement.Opaque {
		f.noteUnexplained(shardschema.Changes{All: true}, now)
	}
}

// noteUnexplained notes changes that may be in any database.
func (f *follower) noteUnexplained(changes shardschema.Changes, now time.Time) {
	if changes.Empty() {
		return
	}
	isBlind := f.binlog == nil || f.binlog.unreadable || f.missedBinlog
	for _, d := range f.databases {
		switch {
		case d.schema == nil: // its first read takes everything
		case isBlind || d.name == f.first:
			d.note(changes, now)
		// What a complete binlog does not explain is nearly always a statement that has failed, or
		// a temporary table. One tenant must not cause thousands of reads with those.
		default:
			d.suspected.Add(changes)
		}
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

// notice finds out what must be read. counted is a recent value of the server's counters, or nil.
// With it, an idle server gets no statement.
func (f *follower) notice(ctx context.Context, counted *shardschema.Counters, now time.Time) error {
	f.readBinlog()
	for _, d := range f.databases {
		if d.schema == nil {
			continue
		}
		isDue := now.Sub(d.fullReadAt) > fullReadInterval
		if isDue && d.name == f.first {
			d.note(shardschema.Changes{All: true}, now)
		} else if isDue {
			d.suspected.Add(shardschema.Changes{All: true})
		}
		if len(d.schema.Unreadable) > 0 && now.Sub(d.readAt) > unreadableRetry {
			d.note(shardschema.Changes{Names: d.schema.Unreadable}, now)
		}
	}
	// The counters do not change when a statement ends.
	if f.observed == nil || len(f.lastLogged) > 0 || len(f.observed.Running) > 0 {
		return f.observe(ctx)
	}
	if counted == nil {
		fresh, err := shardschema.ReadCounters(f.probe(ctx))
		if err != nil {
			return err
		}
		counted = &fresh
	}
	if *counted == f.observed.Counted {
		return nil
	}
	return f.observe(ctx)
}

// observe compares the server's counters with the binlog, and advances the baseline.
func (f *follower) observe(ctx context.Context) error {
	o, err := shardschema.Observe(f.probe(ctx), f.mariaDB)
	if err != nil {
		return err
	}
	previous := f.observed
	f.observed = &o

	// A statement is logged before it is visible, for example while it waits for a semi-sync ACK.
	// Its objects are read again until its session has been seen without DDL.
	someEnded := previous == nil || o.Finished != previous.Finished || !slices.Equal(o.Running, previous.Running)
	for session, statement := range f.lastLogged {
		running := slices.Contains(o.Running, session)
		if someEnded || !running {
			f.noteLogged(statement)
		}
		if !running {
			delete(f.lastLogged, session)
		}
	}

	// Every logged statement that o counts as finished is in the binlog by now. Those that appear
	// only now may also have started after o, so they stay in lastLogged.
	loggedBefore := f.logged
	f.readBinlog()
	atRest := len(o.Running) == 0 && f.logged == loggedBefore
	unexplained, next := f.baseline.Advance(o, f.logged)
	f.noteUnexplained(unexplained, time.Now())
	f.missedBinlog = f.missedBinlog && !atRest

	// The statements that o does not count as finished explain the next observation. At rest there
	// are none, and a surplus would hide a statement that is not logged.
	f.logged = f.baseline.Finished.Plus(f.logged).Minus(o.Finished)
	if atRest || unexplained.All {
		f.logged = shardschema.Counters{}
	}
	f.baseline = next
	return nil
}

// due returns the databases that the budgets allow reading now, in the order in which to read them.
func (f *follower) due(now time.Time) (list []*database) {
	for _, d := range f.databases {
		if b := f.budgetOf(d); b != nil && b.allows(now) && !now.Before(d.retryAt) {
			list = append(list, d)
		}
	}
	// Changes come before first reads, which take minutes if there are thousands.
	rank := func(d *database) int {
		switch {
		case !d.pending.Empty():
			return 0
		case d.schema == nil && d.name == f.first:
			return 1
		case d.schema == nil:
			return 2
		}
		return 3
	}
	slices.SortFunc(list, func(a, b *database) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), a.outdatedSince.Compare(b.outdatedSince),
			a.readAt.Compare(b.readAt))
	})
	return list
}

// budgetOf returns the budget for the next read of d, or nil if it needs none.
func (f *follower) budgetOf(d *database) *budget {
	switch {
	case d.schema == nil || !d.pending.Empty():
		return &f.urgent
	case !d.suspected.Empty():
		return &f.background
	}
	return nil
}

// read reads the first of the databases, for about passTime. It fails only if the server does. What
// is left stays due.
func (f *follower) read(ctx context.Context, list []*database) error {
	var began time.Time
	hasTime := func(d *database) bool {
		now := time.Now()
		if began.IsZero() { // a slow login must not use up the time of every pass
			began = now
		}
		return now.Sub(began) <= passTime && f.budgetOf(d).allows(now)
	}
	if !f.mariaDB {
		return f.readInSession(ctx, list, hasTime)
	}
	// MariaDB can call a user's function to describe a view, and that function can change the
	// session's variables. They must not affect the read of another database.
	for _, d := range list {
		if !hasTime(d) {
			continue
		}
		if err := f.readInSession(ctx, []*database{d}, func(*database) bool { return true }); err != nil {
			return err
		}
	}
	return nil
}

// readInSession reads the databases for which hasTime is true, on one new connection.
func (f *follower) readInSession(ctx context.Context, list []*database, hasTime func(*database) bool) error {
	return f.db.Session(ctx, func(c *dba.Conn) error {
		query := func(sql string, row func([]string)) error {
			ctx, cancel := context.WithTimeout(ctx, queryTimeout)
			defer cancel()
			return c.EachRow(ctx, sql, row)
		}
		setUp := func() error { return query(shardschema.SessionSQL, func([]string) {}) }
		if err := setUp(); err != nil {
			return err
		}
		for _, d := range list {
			if !hasTime(d) {
				continue
			}
			b := f.budgetOf(d)
			now := time.Now()
			before := d.schema
			err := d.read(query)
			b.charge(now, time.Now())
			if err == nil {
				f.noteSettings(before, d)
				continue
			}
			// A table that is dropped during a read causes a single failure. A shard that a reshard
			// is about to fill lacks its databases.
			if d.failures == 3 && (d.schema != nil || d.name == f.first) {
				f.log.Warn("cannot read a schema; gateways poll the server meanwhile", "database", d.name, "error", err)
			}
			if setUp() != nil { // the connection is lost
				return err
			}
		}
		return nil
	})
}

// noteSettings has all databases read again if the first has revealed other defaults of the server.
// Their own turn may be hours away.
func (f *follower) noteSettings(before *shardschema.Schema, d *database) {
	if d.name != f.first || before == nil {
		return
	}
	if before.UTC == d.schema.UTC && before.Isolation == d.schema.Isolation {
		return
	}
	for _, other := range f.databases {
		if other != d && other.schema != nil {
			other.note(shardschema.Changes{All: true}, time.Now())
		}
	}
}

// states returns what is known about the databases, and a baseline that is valid for all of them.
func (f *follower) states(now time.Time) ([]databaseState, shardschema.Baseline) {
	list := make([]databaseState, 0, len(f.databases))
	isSettled := true
	for _, d := range f.databases {
		list = append(list, databaseState{name: d.name, progress: d.progress})
		if d.schema != nil && !d.pending.Empty() && !d.isUnknown(now) {
			isSettled = false
		}
	}
	if isSettled {
		f.settled = f.baseline
	}
	return list, f.settled
}
