package movetables

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/migrate"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// errLockWaitTimeout is the server error for a lock that was not granted in time.
	errLockWaitTimeout = 1205
	// maxListed limits the connections and tables that an error names.
	maxListed = 4
)

// drain runs an action that needs exclusive locks on tables of one server. It kills the connections
// that are known to hold one of the tables for longer than drainTimeout.
type drain struct {
	*job
	primary  *migrate.Primary
	database string
	tables   []string
	// killSuspects also kills idle transactions in the database if no holder is known. It is for
	// removing a write block, where giving up would leave the tables unwritable.
	killSuspects bool

	// pending holds the tables whose action is in progress.
	pending sync.Map
	// blocked lists the tables that were pending after drainTimeout, and sessions the possible
	// causes.
	blocked  []string
	sessions []session
}

// session is a connection whose transaction, statement or idle period is older than drainTimeout.
type session struct {
	id, user, host, database, statement string
	idle, inTransaction                 bool
	// holds lists the drained tables that the session is known to use.
	holds []string
}

// run calls fn for each table, like eachTable.
func (d *drain) run(ctx context.Context, fn func(ctx context.Context, conn *client.Conn, name string) error) error {
	done := make(chan error, 1)
	go func() {
		done <- d.eachTable(ctx, d.primary, d.tables, func(ctx context.Context, conn *client.Conn, name string) error {
			d.pending.Store(name, true)
			defer d.pending.Delete(name)
			return fn(ctx, conn, name)
		})
	}()
	timer := time.NewTimer(drainTimeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
	}
	for _, name := range d.tables {
		if _, ok := d.pending.Load(name); ok {
			d.blocked = append(d.blocked, name)
		}
	}
	findErr := d.findSessions(ctx)
	d.kill(ctx)
	if err := <-done; err != nil {
		return errors.Join(err, findErr)
	}
	return nil
}

// findSessions sets d.sessions to the known holders of the tables and the other old transactions.
// It omits sessions that wait for a table, because the drain itself blocks them.
func (d *drain) findSessions(ctx context.Context) error {
	seconds := strconv.Itoa(int(drainTimeout.Seconds()))
	rows, err := d.PagedAdminQuery(ctx, d.primary)(
		"SELECT p.id, p.user, p.host, COALESCE(p.db, ''), COALESCE(p.info, ''), p.command, t.trx_id IS NOT NULL " +
			"FROM information_schema.processlist p " +
			"LEFT JOIN information_schema.innodb_trx t ON p.id = t.trx_mysql_thread_id " +
			"WHERE COALESCE(p.state, '') <> 'Waiting for table metadata lock' AND (p.time >= " + seconds +
			" OR t.trx_started <= CONVERT_TZ(NOW(), @@SESSION.time_zone, 'SYSTEM') - INTERVAL " + seconds +
			" SECOND) ORDER BY p.id")
	if err != nil {
		return fmt.Errorf("list open transactions: %w", err)
	}
	locks := d.tableLocks(ctx)
	for _, r := range rows {
		s := session{
			id: r[0], user: r[1], host: r[2], database: r[3], statement: r[4], idle: r[5] == "Sleep",
			inTransaction: r[6] == "1",
		}
		inDatabase := s.database == d.database || move.Mentions(s.statement, d.database)
		for _, name := range d.tables {
			if locks[tableLock{s.id, value.Ident(d.database) + "." + value.Ident(name)}] ||
				s.inTransaction && inDatabase && move.Mentions(s.statement, name) {
				s.holds = append(s.holds, name)
			}
		}
		if s.inTransaction || len(s.holds) > 0 {
			d.sessions = append(d.sessions, s)
		}
	}
	return nil
}

// tableLock is a lock of a connection on a table, which is named as `database`.`table`.
type tableLock struct{ connection, table string }

// tableLocks returns the locks that the server reveals. Each source is optional, so errors are
// ignored. InnoDB lists only transactions that have written or locked rows. Metadata locks also
// cover readers, but need the Performance Schema or MariaDB's metadata_lock_info plugin.
func (d *drain) tableLocks(ctx context.Context) map[tableLock]bool {
	locks := map[tableLock]bool{}
	if rows, _ := d.AdminQuery(ctx, d.primary, "SHOW ENGINE INNODB STATUS"); len(rows) == 1 {
		locks = parseInnoDBLocks(rows[0][len(rows[0])-1])
	}
	for _, query := range []string{
		"SELECT t.processlist_id, l.object_name FROM performance_schema.metadata_locks l " +
			"JOIN performance_schema.threads t ON t.thread_id = l.owner_thread_id " +
			"WHERE l.lock_status = 'GRANTED' AND l.object_type = 'TABLE' AND l.object_schema = ",
		"SELECT thread_id, table_name FROM information_schema.metadata_lock_info WHERE table_schema = ",
	} {
		rows, _ := d.AdminQuery(ctx, d.primary, query+value.String(d.database))
		for _, r := range rows {
			locks[tableLock{r[0], value.Ident(d.database) + "." + value.Ident(r[1])}] = true
		}
	}
	return locks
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

func (s session) isHolder() bool { return len(s.holds) > 0 }

// kill kills the application connections that block the drain, and removes them from d.sessions.
func (d *drain) kill(ctx context.Context) {
	suspects := d.killSuspects && !slices.ContainsFunc(d.sessions, session.isHolder)
	exempt := append([]string{"system user", "event_scheduler"}, d.deps.Trusted...)
	d.sessions = slices.DeleteFunc(d.sessions, func(s session) bool {
		blocks := s.isHolder() || suspects && s.idle && s.database == d.database
		if !blocks || slices.Contains(exempt, s.user) {
			return false
		}
		_, err := d.AdminQuery(ctx, d.primary, "KILL CONNECTION "+s.id)
		return err == nil
	})
}

// explain turns a lock timeout of run into a refusal that names the tables and connections. The
// refusal is permanent, because every further attempt would stall the other writers again.
func (d *drain) explain(err error) error {
	e, ok := errors.AsType[*wire.MySQLError](err)
	timedOut := ok && e.Errno == errLockWaitTimeout || errors.Is(err, context.DeadlineExceeded) && len(d.sessions) > 0
	if !timedOut || len(d.blocked) == 0 {
		return err
	}
	known := slices.ContainsFunc(d.sessions, session.isHolder)
	var tables, connections []string
	for _, s := range d.sessions {
		if s.isHolder() == known {
			tables = append(tables, s.holds...)
			connections = append(connections, fmt.Sprintf("connection %s (%s@%s)", s.id, s.user, s.host))
		}
	}
	cause := "it is in use by " + abbreviate(connections)
	switch {
	case len(connections) == 0:
		tables, cause = d.blocked,
			"it is held by LOCK TABLES, a prepared XA transaction or a rollback (see SHOW PROCESSLIST and XA RECOVER)"
	case !known:
		tables, cause = d.blocked, "the server does not show who uses it, but transactions are open on "+
			abbreviate(connections)
	}
	slices.Sort(tables)
	return refused("cannot lock table %s on %s: %s; end the transaction or KILL its connection on that server, then "+
		"switch traffic again",
		abbreviate(slices.Compact(tables)), d.primary.Tablet.GetAlias(), cause)
}

// abbreviate joins the first maxListed items.
func abbreviate(items []string) string {
	if len(items) <= maxListed {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:maxListed], ", "), len(items)-maxListed)
}
