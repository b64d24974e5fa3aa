// Package blockers finds the connections whose locks hold up Pelorus: those that keep a cutover
// from locking tables, and those for which a replication applier waits.
package blockers

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// MinAge is how long a transaction, statement or idle period must last for its session to
	// count.
	MinAge = time.Second
	// pageRows is the number of sessions that one query reads.
	pageRows = 1000
	// maxListed limits the connections and tables that a description names.
	maxListed = 4
)

// Query runs a statement as the server's administrator and returns up to 1,000 rows.
type Query func(ctx context.Context, sql string) ([][]string, error)

// Session is a connection that holds one of the tables or has an old transaction.
type Session struct {
	id, user, host, database, statement string
	idle, inTransaction                 bool
	// tables lists the tables that the session is known to use.
	tables []string
}

func (s Session) isBlocker() bool { return len(s.tables) > 0 }

// IsAgentSnapshot reports whether a session with this default database is the one in which an agent
// keeps a snapshot to record cascades. It is always in a transaction, but holds no lock while idle.
func IsAgentSnapshot(database string, idle bool) bool { return idle && database == flavor.Sidecar }

// Find returns the known blockers of the tables and the other old transactions. It omits sessions
// that wait for a table, because the cutover itself blocks them.
func Find(ctx context.Context, query Query, database string, tables []string) (out []Session, _ error) {
	seconds := strconv.Itoa(int(MinAge.Seconds()))
	list := "SELECT p.id, p.user, p.host, COALESCE(p.db, ''), COALESCE(p.info, ''), p.command, t.trx_id IS NOT NULL " +
		"FROM information_schema.processlist p " +
		"LEFT JOIN information_schema.innodb_trx t ON p.id = t.trx_mysql_thread_id " +
		"WHERE COALESCE(p.state, '') <> 'Waiting for table metadata lock' AND (p.time >= " + seconds +
		" OR t.trx_started <= CONVERT_TZ(NOW(), @@SESSION.time_zone, 'SYSTEM') - INTERVAL " + seconds +
		" SECOND) ORDER BY p.id"
	var rows [][]string
	for more := true; more; {
		page, err := query(ctx, fmt.Sprintf("%s LIMIT %d, %d", list, len(rows), pageRows))
		if err != nil {
			return nil, fmt.Errorf("list open transactions: %w", err)
		}
		rows, more = append(rows, page...), len(page) == pageRows
	}
	locks := tableLocks(ctx, query, database)
	for _, r := range rows {
		s := Session{
			id: r[0], user: r[1], host: r[2], database: r[3], statement: r[4], idle: r[5] == "Sleep",
			inTransaction: r[6] == "1",
		}
		inDatabase := s.database == database || move.Mentions(s.statement, database)
		for _, name := range tables {
			locked := locks[tableLock{s.id, value.Ident(database) + "." + value.Ident(name)}]
			// The server may reveal no locks. The running statement is then the only evidence.
			named := s.inTransaction && inDatabase && move.Mentions(s.statement, name)
			if locked || named {
				s.tables = append(s.tables, name)
			}
		}
		if s.inTransaction && !IsAgentSnapshot(s.database, s.idle) || s.isBlocker() {
			out = append(out, s)
		}
	}
	return out, nil
}

// Kill kills the blockers among sessions and returns the other sessions. If no blocker is known, it
// kills the idle transactions in suspectDatabase, unless that is "". It spares the exempt users.
func Kill(ctx context.Context, query Query, sessions []Session, suspectDatabase string, exempt []string) []Session {
	return KillWith(sessions, suspectDatabase, exempt, func(_, id string) error {
		_, err := query(ctx, "KILL CONNECTION "+id)
		return err
	})
}

// KillWith is like Kill. kill ends the connection of an account that has the given ID.
func KillWith(sessions []Session, suspectDatabase string, exempt []string, kill func(user, id string) error) []Session {
	suspects := suspectDatabase != "" && !slices.ContainsFunc(sessions, Session.isBlocker)
	// A prepared cross-shard transaction runs under the definer of the commit procedure. It must
	// keep its row locks until it commits.
	exempt = append([]string{"system user", "event_scheduler", flavor.CommitAccount}, exempt...)
	return slices.DeleteFunc(sessions, func(s Session) bool {
		suspected := suspects && s.idle && s.database == suspectDatabase
		blocks := s.isBlocker() || suspected
		if !blocks || slices.Contains(exempt, s.user) {
			return false
		}
		return kill(s.user, s.id) == nil
	})
}

// KillLockHolders kills the users' sessions among the holders of a workflow's named locks, and
// returns their number. All accounts of a server share the names, so any user can take such a lock.
// holders is a query for connection IDs, which may be NULL.
func KillLockHolders(ctx context.Context, query Query, holders string) (killed int, _ error) {
	rows, err := query(ctx, holders)
	if err != nil {
		return 0, fmt.Errorf("find the holders of named locks: %w", err)
	}
	for _, r := range rows {
		id, err := strconv.ParseUint(r[0], 10, 64)
		if err != nil { // the lock is free
			continue
		}
		users, err := query(ctx, fmt.Sprintf("SELECT 1 FROM information_schema.processlist WHERE id = %d AND %s",
			id, flavor.HasPrefixSQL("user", flavor.AccountPrefix)))
		if err == nil && len(users) > 0 {
			killed++
			_, err = query(ctx, fmt.Sprint("KILL CONNECTION ", id))
		}
		if err != nil && !errno.Is(err, errno.NoSuchThread) {
			return killed, fmt.Errorf("kill connection %d, which holds the named lock of a workflow: %w", id, err)
		}
	}
	return killed, nil
}

// Describe names the locked tables and says who holds them. blocked lists the tables whose locks
// were not granted. byClient is false if the server shows no sign of a client that is in the way.
func Describe(
	ctx context.Context, query Query, database string, sessions []Session, blocked []string,
) (tableList, cause string, byClient bool) {
	known := slices.ContainsFunc(sessions, Session.isBlocker)
	var tables, connections []string
	for _, s := range sessions {
		if s.isBlocker() == known {
			tables = append(tables, s.tables...)
			connections = append(connections, fmt.Sprintf("connection %s (%s@%s)", s.id, s.user, s.host))
		}
	}
	cause = "it is in use by " + prose.List(connections, maxListed)
	byClient = true
	switch {
	case len(connections) == 0:
		tables = blocked
		cause, byClient = describeUnlisted(ctx, query, database, blocked)
	case !known:
		tables = blocked
		cause = "the server does not show who uses it, but transactions are open on " +
			prose.List(connections, maxListed)
	}
	return prose.List(slices.Compact(slices.Sorted(slices.Values(tables))), maxListed), cause, byClient
}

// describeUnlisted looks for the holders of tables that Find cannot see, because they have no
// session or no transaction. Each source is optional, so errors are ignored.
func describeUnlisted(ctx context.Context, query Query, database string, tables []string) (cause string, found bool) {
	// A table also counts as in use while a statement runs on it. On an overloaded server that may
	// be a statement of the cutover itself.
	running, _ := query(ctx, "SELECT info FROM information_schema.processlist WHERE info IS NOT NULL "+
		"AND id <> CONNECTION_ID() AND COALESCE(state, '') <> 'Waiting for table metadata lock'")
	open, _ := query(ctx, "SHOW OPEN TABLES FROM "+value.Ident(database)+" WHERE In_use > 0")
	for _, row := range open {
		table := row[1]
		inStatement := slices.ContainsFunc(running, func(r []string) bool { return move.Mentions(r[0], table) })
		if slices.Contains(tables, table) && !inStatement {
			return "it is held by LOCK TABLES (see SHOW OPEN TABLES and SHOW PROCESSLIST)", true
		}
	}
	if prepared, _ := query(ctx, "XA RECOVER"); len(prepared) > 0 {
		return "the server does not show who uses it, but it has " +
			prose.Count(len(prepared), "prepared XA transaction") + " (see XA RECOVER)", true
	}
	rollbacks, _ := query(ctx, "SELECT trx_id FROM information_schema.innodb_trx WHERE trx_state = 'ROLLING BACK'")
	if len(rollbacks) > 0 {
		return "the server does not show who uses it, but it is rolling back a transaction", true
	}
	return "the wait for its metadata lock timed out, but the server shows no client that holds it; " +
		"the server may be overloaded", false
}

// Without returns the sessions that do not belong to user.
func Without(sessions []Session, user string) []Session {
	return slices.DeleteFunc(sessions, func(s Session) bool { return s.user == user })
}

// tableLock is a lock of a connection on a table, which is named as `database`.`table`.
type tableLock struct{ connection, table string }

// tableLocks returns the locks that the server reveals. Each source is optional, so errors are
// ignored. InnoDB lists only transactions that have written or locked rows. Metadata locks also
// cover readers, but need the Performance Schema or MariaDB's metadata_lock_info plugin.
func tableLocks(ctx context.Context, query Query, database string) map[tableLock]bool {
	locks := innoDBLocks(ctx, query)
	for _, sql := range []string{
		"SELECT t.processlist_id, l.object_name FROM performance_schema.metadata_locks l " +
			"JOIN performance_schema.threads t ON t.thread_id = l.owner_thread_id " +
			"WHERE l.lock_status = 'GRANTED' AND l.object_type = 'TABLE' AND l.object_schema = ",
		"SELECT thread_id, table_name FROM information_schema.metadata_lock_info WHERE table_schema = ",
	} {
		rows, _ := query(ctx, sql+value.String(database))
		for _, r := range rows {
			locks[tableLock{r[0], value.Ident(database) + "." + value.Ident(r[1])}] = true
		}
	}
	return locks
}

// innoDBLocks returns the table locks that InnoDB prints, or none if it cannot be asked.
func innoDBLocks(ctx context.Context, query Query) map[tableLock]bool {
	rows, _ := query(ctx, "SHOW ENGINE INNODB STATUS")
	if len(rows) != 1 {
		return map[tableLock]bool{}
	}
	return parseInnoDBLocks(rows[0][len(rows[0])-1])
}

var (
	threadLine    = regexp.MustCompile(`^(?:MySQL|MariaDB) thread id (\d+),`)
	tableLockLine = regexp.MustCompile("^TABLE LOCK table ((?:`[^`]*`)+\\.(?:`[^`]*`)+) ")
)

// parseInnoDBLocks reads the table locks from the TRANSACTIONS section of SHOW ENGINE INNODB
// STATUS. With innodb_status_output_locks, the server prints up to ten locks per transaction.
func parseInnoDBLocks(status string) map[tableLock]bool {
	locks := map[tableLock]bool{}
	for _, transaction := range strings.Split(status, "\n---TRANSACTION ")[1:] {
		connection := ""
		for line := range strings.Lines(transaction) {
			if m := threadLine.FindStringSubmatch(line); m != nil && connection == "" {
				connection = m[1]
			}
			if m := tableLockLine.FindStringSubmatch(line); m != nil && connection != "" {
				locks[tableLock{connection, m[1]}] = true
			}
		}
	}
	return locks
}
