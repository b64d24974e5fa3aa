package gatewayfence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file deals with what servers run without a gateway: events, and the DDL in stored code.

// eventPollInterval is how often a fence asks whether the events have stopped.
const eventPollInterval = 20 * time.Millisecond

// EventsSQL selects the enabled events that may use a database. dbName is its name on the server.
// Fences and agents must agree on these; see Change.Events.
func EventsSQL(dbName string) string {
	// A new primary is about to enable the events that have the status of a replica.
	return allEventsSQL(dbName) + " AND STATUS <> 'DISABLED'"
}

// allEventsSQL selects the database of each event that is in dbName, or that uses it as a qualifier
// in its own text or in a routine beside it.
func allEventsSQL(dbName string) string {
	qualifier := value.String("(?i)(^|[^a-z0-9_$])" + regexp.QuoteMeta(dbName) + "[`\"]?[[:space:]]*[.]")
	return "SELECT EVENT_SCHEMA FROM information_schema.EVENTS WHERE (EVENT_SCHEMA = " + value.String(dbName) +
		" OR EVENT_DEFINITION REGEXP " + qualifier + " OR EVENT_SCHEMA IN " +
		"(SELECT ROUTINE_SCHEMA FROM information_schema.ROUTINES WHERE ROUTINE_DEFINITION REGEXP " + qualifier + "))"
}

// runningEventsSQL relies on the command of an event's thread, which stays Connect.
const runningEventsSQL = "SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' AND " +
	"USER NOT IN ('system user', 'unauthenticated user') AND DB IS NOT NULL"

// HoldsUnknownCode reports whether a redefinition stops, in its whole keyspace, the scheduled
// events and the statements that may write any table.
func HoldsUnknownCode(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetUnknownCode() }

// awaitEvents returns when no event of the server's databases is running or can start.
func (s *server) awaitEvents(ctx context.Context) error {
	for _, d := range s.databases {
		mayStart := EventsSQL(d.DBName) + " AND @@GLOBAL.event_scheduler = 'ON' LIMIT 1"
		running := runningEventsSQL + " AND (DB = " + value.String(d.DBName) +
			" OR DB IN (" + allEventsSQL(d.DBName) + "))"
		if err := s.awaitNoRows(ctx, mayStart, running); err != nil {
			return fmt.Errorf("wait for the events of database %s to stop "+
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
	if err := s.awaitNoRows(ctx, runningEventsSQL); err != nil {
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
	const isOfClients = " NOT IN ('sys', 'mysql', '" + flavor.Sidecar + "')"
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

// GuardSwaps must follow when a workflow has brought stored code into a keyspace. If that code may
// rename tables, it marks the databases that have swaps; see topo.Topo.MarkRenamingCode. A later
// cutover finds the code by itself.
func (f Fence) GuardSwaps(ctx context.Context, keyspace string) error {
	databases, err := f.Topo.Databases(ctx, keyspace)
	if err != nil {
		return err
	}
	// The attempt that has stored a mark may have failed in its fence.
	isMarked := slices.ContainsFunc(databases, (*topo.Database).HasRenamingCode)
	databases = slices.DeleteFunc(databases, func(d *topo.Database) bool {
		return !d.IsVisible() || topo.LastSwap(d.Redefinitions) == 0 || isMarked && !d.HasRenamingCode()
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
