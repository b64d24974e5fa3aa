package gatewayfence

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file deals with what servers run without a gateway: events, and the DDL in stored code.

// eventPollInterval is how often a fence asks whether the events have stopped.
const eventPollInterval = 20 * time.Millisecond

// isOfClients is a condition on a database's name.
const isOfClients = " NOT IN ('sys', 'mysql', '" + flavor.Sidecar + "')"

// enabledEventsSQL includes the events with the status of a replica, which a new primary is about
// to enable.
const enabledEventsSQL = "SELECT 1 FROM information_schema.EVENTS WHERE STATUS <> 'DISABLED'"

// EventQueries select the events of a server that may use a database. Fences and agents must agree
// on these; see Change.Events.
type EventQueries struct{ Enabled, Running string }

// FindEvents returns the queries for the database that a server calls dbName. An event elsewhere
// reaches it only through code outside it that has its name as a qualifier, or dynamic SQL. If the
// server has such code, all events count, so that no chain of calls has to be followed.
func FindEvents(ctx context.Context, eachRow unstopped.RowReader, dbName string) (EventQueries, error) {
	name := value.String(dbName)
	all := EventQueries{enabledEventsSQL, unstopped.RunningEventsSQL}
	own := EventQueries{all.Enabled + " AND EVENT_SCHEMA = " + name, all.Running + " AND DB = " + name}
	hasRows := func(query string) (isFound bool, err error) {
		err = eachRow(ctx, query+" LIMIT 1", func([]string) { isFound = true })
		return isFound, err
	}
	// The views and triggers of many databases take long to read.
	hasOthers, err := hasRows(all.Enabled + " AND EVENT_SCHEMA <> " + name + " UNION ALL " +
		all.Running + " AND DB <> " + name)
	if !hasOthers || err != nil {
		return own, err
	}
	// A comment can stand between a qualifier and its dot.
	qualifier := regexp.QuoteMeta(dbName) + "[`\"]?[[:space:]]*([.#]|/[*]|--)"
	pattern := value.String("(?i)(^|[^a-z0-9_$])(" + qualifier + "|execute[^a-z0-9_$])")
	for _, source := range []struct{ view, database, body string }{
		{"EVENTS", "EVENT_SCHEMA", "EVENT_DEFINITION"},
		{"ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_DEFINITION"},
		{"VIEWS", "TABLE_SCHEMA", "VIEW_DEFINITION"},
		{"TRIGGERS", "TRIGGER_SCHEMA", "ACTION_STATEMENT"},
	} {
		isFound, err := hasRows(fmt.Sprintf(
			"SELECT 1 FROM information_schema.%s WHERE %s AND %s <> %s AND %s REGEXP %s",
			source.view, source.database+isOfClients, source.database, name, source.body, pattern))
		if isFound || err != nil {
			return all, err
		}
	}
	return own, nil
}

// HoldsUnknownCode reports whether a redefinition stops, in its whole keyspace, the scheduled
// events and the statements that may write any table.
func HoldsUnknownCode(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetUnknownCode() }

// unknownCodeTTL is how long after its control node has died a statement counts as running.
const unknownCodeTTL = 15 * time.Second

func unknownCodeLocks(keyspace string) string { return "script/" + keyspace + "/" }

// RunUnknownCode calls run, which sends a statement to a keyspace's servers without a gateway. It
// fails with errcode.HeldByWorkflow if HoldsUnknownCode is true of a redefinition there.
func RunUnknownCode(ctx context.Context, t *topo.Topo, keyspace string, run func(context.Context) error) error {
	// The lock precedes the check, and a hold precedes AwaitUnknownCode, so one sees the other.
	name := unknownCodeLocks(keyspace) + strings.ToLower(rand.Text())
	lock, err := t.Lock(ctx, name, "schema apply", unknownCodeTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	databases, err := t.Databases(ctx, keyspace)
	if err != nil {
		return err
	}
	for _, d := range databases {
		for _, r := range d.Redefinitions.GetList() {
			if HoldsUnknownCode(r) {
				return errcode.New(errcode.HeldByWorkflow, "a table that this statement may reach", r.GetWorkflow())
			}
		}
	}
	ctx, release := lock.Context(ctx)
	defer release()
	return run(ctx)
}

// AwaitUnknownCode returns when no call of RunUnknownCode is in progress for the keyspace.
func AwaitUnknownCode(ctx context.Context, t *topo.Topo, keyspace string) error {
	err := retry.Poll(ctx, eventPollInterval, func() (bool, error) {
		held, err := t.HeldLocks(ctx)
		for name := range held {
			if strings.HasPrefix(name, unknownCodeLocks(keyspace)) {
				return false, nil
			}
		}
		return err == nil, err
	})
	if err != nil {
		return fmt.Errorf("wait for `schema apply` in keyspace %s (try again when it has ended): %w", keyspace, err)
	}
	return nil
}

// awaitEvents returns when no event that may use the server's databases is running or can start.
func (s *server) awaitEvents(ctx context.Context) error {
	for _, d := range s.databases {
		events, err := FindEvents(ctx, s.conn.EachRow, d.DBName)
		if err != nil {
			return fmt.Errorf("find the events that may use database %s: %w", d.Name, err)
		}
		mayStart := events.Enabled + " AND @@GLOBAL.event_scheduler = 'ON' LIMIT 1"
		if err := s.awaitNoRows(ctx, mayStart, events.Running); err != nil {
			return fmt.Errorf("wait for the events that may use database %s to stop "+
				"(disable them, or try again when none is running): %w", d.Name, err)
		}
	}
	return nil
}

// awaitAllEvents returns when the server's scheduler is off and no event is running.
func (s *server) awaitAllEvents(ctx context.Context) error {
	if err := s.awaitNoRows(ctx, "SELECT 1 FROM DUAL WHERE @@GLOBAL.event_scheduler = 'ON'"); err != nil {
		return fmt.Errorf("wait for the agent to stop the event scheduler (check that the agent is up): %w", err)
	}
	if err := s.awaitNoRows(ctx, unstopped.RunningEventsSQL); err != nil {
		return fmt.Errorf("wait for the running events to end (try again when none is running): %w", err)
	}
	return nil
}

// awaitNoRows repeats each query in turn until its result is empty.
func (s *server) awaitNoRows(ctx context.Context, queries ...string) error {
	for _, query := range queries {
		if err := retry.Poll(ctx, eventPollInterval, func() (bool, error) {
			_, rows, err := s.conn.QueryAll(ctx, query)
			return err == nil && len(rows) == 0, err
		}); err != nil {
			return err
		}
	}
	return nil
}

// FindsRenamingCode reports whether a primary of the databases has a procedure or an event that may
// rename tables, in any database. Fence.Dial must use the account of administrators.
func (f Fence) FindsRenamingCode(ctx context.Context, databases ...*topo.Database) (bool, error) {
	servers, err := f.findServers(ctx, make([]Change, len(databases)), databases)
	if err != nil {
		return false, err
	}
	var isFound atomic.Bool
	each(ctx, servers, func(ctx context.Context, s *server) (err error) {
		if s.conn, err = f.Dial(ctx, s.primary); err != nil {
			return err
		}
		defer s.close()
		for _, query := range []string{
			"SELECT ROUTINE_DEFINITION, SQL_MODE FROM information_schema.ROUTINES " +
				"WHERE ROUTINE_TYPE <> 'FUNCTION' AND ROUTINE_SCHEMA" + isOfClients,
			"SELECT EVENT_DEFINITION, SQL_MODE FROM information_schema.EVENTS WHERE EVENT_SCHEMA" + isOfClients,
		} {
			err = errors.Join(err, s.conn.EachRow(ctx, query, func(row []string) {
				code := parse.Lexemes([]byte(row[0]), ddl.ModeOf(row[1], s.conn.ServerVersion()))
				if isHidden := row[0] == ""; isHidden || props.MayRenameTables(code) {
					isFound.Store(true)
				}
			}))
		}
		return err
	})
	for _, s := range servers {
		if s.err != nil {
			return false, fmt.Errorf("read the stored code on %s: %w", s.path(), s.err)
		}
	}
	return isFound.Load(), nil
}

// ExpectCode must precede the creation of stored objects in a database that clients can use. If one
// may rename tables, it marks the database; see topo.Topo.MarkRenamingCode.
func (f Fence) ExpectCode(ctx context.Context, database string, objects []*stored.Object) error {
	if !slices.ContainsFunc(objects, stored.MayRenameTables) {
		return nil
	}
	if err := f.Topo.MarkRenamingCode(ctx, database); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ApplyTimeout)
	defer cancel()
	return f.Require(ctx, Change{Database: database, Redefined: true})
}

// GuardSwaps is like ExpectCode for code that is on a keyspace's servers but cannot run yet. It
// marks the databases that have swaps. A later cutover finds the code by itself.
func (f Fence) GuardSwaps(ctx context.Context, keyspace string) error {
	databases, err := f.Topo.Databases(ctx, keyspace)
	if err != nil {
		return err
	}
	// The attempt that has stored a mark may have failed in its fence.
	isMarked := slices.ContainsFunc(databases, (*topo.Database).HasRenamingCode)
	databases = slices.DeleteFunc(databases, func(d *topo.Database) bool {
		hasSwaps := d.IsVisible() && topo.LastSwap(d.Redefinitions) > 0
		isCoveredByOther := isMarked && !d.HasRenamingCode()
		return !hasSwaps || isCoveredByOther
	})
	if isFound, err := f.FindsRenamingCode(ctx, databases...); !isFound {
		return err
	}
	var changes []Change
	for _, d := range databases {
		if err := f.Topo.MarkRenamingCode(ctx, d.Name); err != nil {
			return err
		}
		changes = append(changes, Change{Database: d.Name, Redefined: true})
	}
	ctx, cancel := context.WithTimeout(ctx, ApplyTimeout)
	defer cancel()
	return f.Require(ctx, changes...)
}
