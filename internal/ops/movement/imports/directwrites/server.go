package directwrites

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// A thread is remembered for threadMemory after it has left the process list, unless there are
	// more than maxThreads.
	threadMemory = time.Minute
	maxThreads   = 50_000
	// slack allows for the server's times, which are in whole seconds.
	slack = 2 * time.Second
	// maxSuspects limits the clients that are named for a write whose thread is unknown.
	maxSuspects = 3
	// maxObjects limits the events and the routines that are read, and maxBody the characters of
	// each.
	maxObjects = 1000
	maxBody    = 64 << 10
)

// thread is a row of the process list.
type thread struct {
	user string
	// client is USER@HOST, without the port.
	client   string
	database string
	// runsEvent is true for a worker of the event scheduler.
	runsEvent bool
	// activeAt is when it last ran a statement. Both times are by the server's clock.
	activeAt, seenAt time.Time
}

// scheduledEvent is an event of an imported database that has run.
type scheduledEvent struct {
	database, name string
	// startedAt is when it last started, by the server's clock.
	startedAt time.Time
	// code is its body, followed by those of the routines that it uses.
	code string
}

// eventRun is one execution of an event.
type eventRun struct {
	startedAt time.Time
	thread    uint32
}

// server finds out who has made a transaction.
type server struct {
	conn  *client.Conn
	scope scope
	// user is the import's.
	user      string
	id        uint32
	startedAt time.Time
	// clockAhead is how far the server's clock is ahead of this process's.
	clockAhead time.Duration
	threads    map[uint32]thread
	// workers has the last seenAt of a worker of the event scheduler, by database.
	workers map[string]time.Time
	// guesses has the results of guess since the last look.
	guesses map[guessKey]string
	// threadsAt is the seenAt of the threads that were connected at the last look.
	threadsAt time.Time
	events    []scheduledEvent
	// runs has the latest run of each event to which a write was attributed, by DATABASE.NAME.
	runs map[string]eventRun
	// routines has the bodies of stored routines by name. routinesVersion changes with them.
	routines        map[string]string
	routinesVersion string
}

type guessKey struct {
	second  int64
	hasLeft bool
}

func newServer(ctx context.Context, conn *client.Conn, user string, databases []string) (*server, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.server_id, @@GLOBAL.lower_case_table_names, UNIX_TIMESTAMP()")
	if err != nil {
		return nil, fmt.Errorf("identify the source: %w", err)
	}
	s := &server{
		conn: conn, scope: newScope(databases, rows[0][1].String() != "0"), user: user,
		id: uint32(number(rows[0][0].String())), threads: map[uint32]thread{},
		workers: map[string]time.Time{}, guesses: map[guessKey]string{}, runs: map[string]eventRun{},
	}
	now := time.Unix(number(rows[0][2].String()), 0)
	s.clockAhead = time.Until(now)
	err = conn.EachRow(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'", func(row []string) {
		s.startedAt = now.Add(-time.Duration(number(row[1])) * time.Second)
	})
	return s, err
}

// number returns the integer part of a server's number, or 0 for NULL.
func number(text string) int64 {
	whole, _, _ := strings.Cut(text, ".")
	n, _ := strconv.ParseInt(whole, 10, 64)
	return n
}

// readThreads adds the process list to the threads, and forgets old ones.
func (s *server) readThreads(ctx context.Context) error {
	now := time.Now().Add(s.clockAhead)
	const query = "SELECT id, user, host, db, command, time FROM information_schema.processlist " +
		"WHERE id <> CONNECTION_ID() AND command NOT LIKE 'Binlog Dump%' AND command <> 'Daemon' " +
		"AND user NOT IN ('system user', 'unauthenticated user')"
	err := s.conn.EachRow(ctx, query, func(row []string) {
		host := row[2]
		if port := strings.LastIndexByte(host, ':'); port >= 0 {
			host = host[:port]
		}
		// A worker never gets a command from a client, so it keeps the one that every thread starts
		// with.
		t := thread{
			user: row[1], client: row[1] + "@" + host, database: row[3], runsEvent: row[4] == "Connect" && row[3] != "",
			activeAt: now, seenAt: now,
		}
		if row[4] == "Sleep" {
			t.activeAt = now.Add(-time.Duration(number(row[5])) * time.Second)
		}
		if t.runsEvent && s.scope.databases[s.scope.fold(t.database)] {
			s.workers[t.database] = now
		}
		s.threads[uint32(number(row[0]))] = t
	})
	if err != nil {
		return fmt.Errorf("read the process list: %w", err)
	}
	s.threadsAt = now
	clear(s.guesses)
	memory := threadMemory
	if len(s.threads) > maxThreads {
		memory = 0
	}
	maps.DeleteFunc(s.threads, func(_ uint32, t thread) bool { return now.Sub(t.seenAt) > memory })
	return nil
}

// knows reports whether attribute can name the client of a transaction without a refresh.
func (s *server) knows(origin tailer.Origin) bool {
	t, isKnown := s.threads[origin.Thread]
	return origin.Server != s.id || isKnown && !t.runsEvent
}

// refresh reads what attribute needs for the transactions that have been read so far.
func (s *server) refresh(ctx context.Context) error {
	if err := s.readThreads(ctx); err != nil {
		return err
	}
	return s.readEvents(ctx)
}

// readEvents reads the events that have run, and the routines that they may use.
func (s *server) readEvents(ctx context.Context) error {
	s.events = nil
	query := fmt.Sprintf("SELECT event_schema, event_name, UNIX_TIMESTAMP(CONVERT_TZ(last_executed, time_zone, "+
		"'+00:00')), LEFT(event_definition, %d) FROM information_schema.events WHERE last_executed IS NOT NULL "+
		"ORDER BY 3 DESC LIMIT %d", maxBody, maxObjects)
	err := s.conn.EachRow(ctx, query, func(row []string) {
		if s.scope.databases[s.scope.fold(row[0])] {
			s.events = append(s.events, scheduledEvent{row[0], row[1], time.Unix(number(row[2]), 0), row[3]})
		}
	})
	if err == nil && len(s.events) > 0 {
		err = s.readRoutines(ctx)
	}
	if err != nil {
		return fmt.Errorf("read the scheduled events: %w", err)
	}
	for i := range s.events {
		s.events[i].code = withRoutines(s.events[i].code, s.routines)
	}
	return nil
}

// readRoutines reads the bodies of the routines, if any has changed.
func (s *server) readRoutines(ctx context.Context) error {
	const from = " FROM information_schema.routines WHERE routine_schema NOT IN ('sys', 'mysql')"
	_, rows, err := s.conn.QueryAll(ctx, "SELECT CONCAT_WS(' ', COUNT(*), MAX(last_altered))"+from)
	if err != nil || rows[0][0].String() == s.routinesVersion {
		return err
	}
	s.routinesVersion = rows[0][0].String()
	s.routines = map[string]string{}
	query := fmt.Sprintf("SELECT routine_name, LEFT(routine_definition, %d)%s LIMIT %d", maxBody, from, maxObjects)
	return s.conn.EachRow(ctx, query, func(row []string) { s.routines[row[0]] += " " + row[1] })
}

// withRoutines appends to some code the bodies of the routines that it mentions, also through
// others.
func withRoutines(code string, routines map[string]string) string {
	used := map[string]bool{}
	bodies := []string{code}
	for i := 0; i < len(bodies); i++ {
		for name, body := range routines {
			if !used[name] && move.Mentions(bodies[i], name) {
				used[name] = true
				bodies = append(bodies, body)
			}
		}
	}
	return strings.Join(bodies, " ")
}

// isOwnAccount reports whether Pelorus logs in as user.
func (s *server) isOwnAccount(user string) bool {
	return user == s.user || external.IsForwardingAccount(user) || external.IsSubstitute(user)
}

// isOtherAccount reports whether a transaction is known to be from a session of an account that
// Pelorus does not use. at is by the server's clock.
func (s *server) isOtherAccount(origin tailer.Origin, at time.Time) bool {
	t, isKnown := s.threads[origin.Thread]
	// A restarted server uses the same thread IDs again.
	isSameThread := isKnown && origin.Server == s.id && !at.Before(s.startedAt.Add(-slack))
	return isSameThread && !t.runsEvent && !s.isOwnAccount(t.user)
}

// attribute names the client of a transaction that lacks the mark. at is by the server's clock.
// isDirect is false if the transaction is a gateway's after all.
func (s *server) attribute(origin tailer.Origin, at time.Time, changed changes) (w write, isDirect bool) {
	w = write{tables: changed.tables, at: at.Add(-s.clockAhead)}
	if now := time.Now(); w.at.After(now) {
		w.at = now
	}
	// A gateway cannot mark a MySQL session whose application needs other names of months.
	mayBeGateway := origin.TimeNames != 0 && !s.conn.IsMariaDB()
	if origin.Server != s.id {
		w.client = fmt.Sprintf("a client of the source's primary (server_id %d)", origin.Server)
		return w, true
	}
	t, isKnown := s.threads[origin.Thread]
	// A restarted server uses the same thread IDs again.
	isKnown = isKnown && !at.Before(s.startedAt.Add(-slack))
	if isKnown && !t.runsEvent {
		w.client = t.client
		return w, !mayBeGateway || !s.isOwnAccount(t.user)
	}
	e, fitsEvent := s.findEvent(at, changed)
	if fitsEvent && (isKnown || s.claimRun(e, origin.Thread, at)) {
		w.client = "event " + e.database + "." + e.name
		w.isEvent = true
		return w, true
	}
	switch {
	case isKnown:
		w.client = "a scheduled event of database " + t.database
		w.isEvent = s.scope.databases[s.scope.fold(t.database)]
	case origin.Thread != 0:
		w.client = "a client that has disconnected"
	default:
		w.client = "an unknown client"
	}
	if !isKnown {
		w.client += s.guess(at, origin.Thread != 0)
	}
	return w, true
}

// guess returns a remark that names the suspects, or "". It is cached, because a batch can have
// thousands of transactions and the server thousands of threads.
func (s *server) guess(at time.Time, hasLeft bool) string {
	key := guessKey{at.Unix(), hasLeft}
	text, ok := s.guesses[key]
	if ok {
		return text
	}
	if suspects := s.suspects(at, hasLeft); len(suspects) > 0 {
		text = " (possibly " + prose.List(suspects, maxSuspects) + ")"
	}
	s.guesses[key] = text
	return text
}

// findEvent returns the event that has probably made a transaction. The binlog does not say so, and
// a worker is often gone before it can be looked up. The event must have been running, and have the
// statement, or else the name of a changed table.
func (s *server) findEvent(at time.Time, changed changes) (scheduledEvent, bool) {
	// A server may replace a local variable with NAME_CONST when it logs a statement.
	statement, _, _ := strings.Cut(changed.statement, "NAME_CONST")
	for _, e := range s.events {
		since := at.Add(-slack)
		if e.startedAt.Before(since) && s.workers[e.database].Before(since) {
			continue
		}
		mentions := func(table string) bool { return move.Mentions(e.code, table[strings.IndexByte(table, '.')+1:]) }
		matches := slices.ContainsFunc(changed.tables, mentions)
		if statement != "" {
			matches = strings.Contains(withoutSpaces(e.code), withoutSpaces(statement))
		}
		if matches {
			return e, true
		}
	}
	return scheduledEvent{}, false
}

// claimRun reports whether a thread that has left can have been the worker of an event. A run has
// one worker, so any further thread is a client's. thread is 0 if the binlog does not name it.
func (s *server) claimRun(e scheduledEvent, thread uint32, at time.Time) bool {
	// The server remembers only the latest run.
	if thread == 0 || at.Before(e.startedAt) {
		return true
	}
	name := e.database + "." + e.name
	if !s.runs[name].startedAt.Equal(e.startedAt) {
		s.runs[name] = eventRun{e.startedAt, thread}
	}
	return s.runs[name].thread == thread
}

func withoutSpaces(text string) string { return strings.Join(strings.Fields(text), "") }

// suspects returns the clients that were active at a time, the most likely first. hasLeft is true
// if the writer has disconnected, which makes other short-lived sessions the only evidence.
func (s *server) suspects(at time.Time, hasLeft bool) []string {
	// Lower ranks are more likely. The accounts of gateways are always active.
	const inDatabase, elsewhere, sameAccount = 0, 1, 2
	ranks := map[string]int{}
	for _, t := range s.threads {
		fits := !t.activeAt.Before(at.Add(-slack))
		if hasLeft {
			fits = t.seenAt.Before(s.threadsAt) && !s.isOwnAccount(t.user)
		}
		if !fits || t.runsEvent {
			continue
		}
		rank := elsewhere
		if s.isOwnAccount(t.user) {
			rank = sameAccount
		} else if s.scope.databases[s.scope.fold(t.database)] {
			rank = inDatabase
		}
		if earlier, ok := ranks[t.client]; !ok || rank < earlier {
			ranks[t.client] = rank
		}
	}
	return slices.SortedFunc(maps.Keys(ranks), func(a, b string) int {
		return cmp.Or(cmp.Compare(ranks[a], ranks[b]), cmp.Compare(a, b))
	})
}
