package flavor

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// FenceStep is one statement in a fence sequence, which uses two administrative connections.
type FenceStep struct {
	Conn int // 1 or 2
	SQL  string
	// MayBlock is true if the statement may block until later steps run on the other connection.
	// Start it asynchronously and wait for it last.
	MayBlock bool
}

// Fence returns the steps that quickly disconnect the application users and make the server
// read-only. No client receives OK for a commit without a semi-sync ACK.
//
// If release is true, commits that wait for an ACK are unblocked after their clients are
// disconnected. Their rows then become visible on this server only. Otherwise the read-only step
// waits for them, and no commit can complete meanwhile.
//
// MariaDB continues to accept logins, so gateways must not route to the server.
func (f *Flavor) Fence(users []string, sync *SemiSync, release bool) []FenceStep {
	if f.IsMariaDB() {
		steps := []FenceStep{{Conn: 1, SQL: "SET GLOBAL read_only=ON", MayBlock: true}}
		for _, sql := range f.DisconnectClients(users) {
			steps = append(steps, FenceStep{Conn: 2, SQL: sql})
		}
		if release && sync != nil {
			steps = append(steps, FenceStep{Conn: 2, SQL: sync.DisableSource()[0]})
		}
		return steps
	}
	steps := []FenceStep{
		{Conn: 1, SQL: "SET GLOBAL offline_mode=ON"}, {Conn: 2, SQL: "SET GLOBAL super_read_only=ON", MayBlock: true},
	}
	if release && sync != nil {
		steps = append(steps, FenceStep{Conn: 1, SQL: sync.DisableSource()[0]})
	}
	return steps
}

// ReadOnly returns the statements that make the server read-only without disconnecting clients.
func (f *Flavor) ReadOnly() []string {
	return []string{f.pick("SET GLOBAL super_read_only=ON", "SET GLOBAL read_only=ON")}
}

// Unfence returns the statements that allow clients to connect and write.
func (f *Flavor) Unfence() []string {
	if f.IsMariaDB() {
		return []string{"SET GLOBAL read_only=OFF"}
	}
	return []string{"SET GLOBAL super_read_only=OFF", "SET GLOBAL read_only=OFF", "SET GLOBAL offline_mode=OFF"}
}

// AdmitClients returns the statements that allow clients to connect while the server stays
// read-only, as on a replica.
func (f *Flavor) AdmitClients() []string {
	if f.IsMariaDB() {
		return nil
	}
	return []string{"SET GLOBAL offline_mode=OFF"}
}

// DisconnectClients returns the statements that kill the sessions in SessionsQuery. MySQL
// disconnects all non-administrative clients and rejects them until AdmitClients or Unfence. On
// MariaDB, commits that wait for an ACK stay blocked; see Kill.
func (f *Flavor) DisconnectClients(users []string) []string {
	if !f.IsMariaDB() {
		return []string{"SET GLOBAL offline_mode=ON"}
	}
	out := make([]string, len(users))
	for i, u := range users {
		out[i] = "KILL SOFT USER " + value.String(u)
	}
	// The handler skips a session that has ended meanwhile.
	return append(out, "BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR "+strconv.Itoa(errno.NoSuchThread)+
		" BEGIN END; FOR s IN ("+
		f.SessionsQuery(users)+") DO KILL SOFT CONNECTION s.ID; END FOR; END")
}

// Kill returns the statement that kills a session.
//
// On MariaDB, one session waits for the semi-sync ACK on behalf of its whole commit group. A plain
// KILL ends that wait, and the other clients receive OK for unacknowledged commits. KILL SOFT
// disconnects the client immediately but leaves the commit waiting. Otherwise it behaves like KILL,
// except that it does not interrupt REPAIR on legacy engines.
func (f *Flavor) Kill(id uint64) string {
	return f.pick("KILL ", "KILL SOFT CONNECTION ") + strconv.FormatUint(id, 10)
}

// KillQuery returns the statement that kills a session's current query. A commit that waits for an
// ACK stays blocked.
func (f *Flavor) KillQuery(id uint64) string {
	return f.pick("KILL QUERY ", "KILL SOFT QUERY ") + strconv.FormatUint(id, 10)
}

// UnblockSemiSyncWaiters returns a MariaDB statement that disables semi-sync to release the commits
// that block read_only, sets read_only, and enables semi-sync again. The server stays writable if
// read_only cannot be set within one second. Any waiting client that is still connected receives
// OK.
//
// It is a single compound statement so that the server always runs it to completion and no write
// starts midway, even with concurrent callers.
func (f *Flavor) UnblockSemiSyncWaiters() string {
	return "BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; SET SESSION lock_wait_timeout=1;" +
		" SET GLOBAL rpl_semi_sync_master_enabled=OFF; SET GLOBAL read_only=ON; SET GLOBAL " +
		"rpl_semi_sync_master_enabled=ON;" +
		" SET SESSION lock_wait_timeout=DEFAULT; END"
}

// RestoreSemiSync returns the MariaDB statement that makes commits wait for an ACK again.
func (f *Flavor) RestoreSemiSync() string { return "SET GLOBAL rpl_semi_sync_master_enabled=ON" }

// WritersQuery returns a query for the ID and state of each session with an open transaction,
// excluding system threads.
func (f *Flavor) WritersQuery() string {
	return "SELECT ID, COALESCE(STATE, '') FROM information_schema.PROCESSLIST WHERE USER <> 'system user'" +
		" AND ID IN (SELECT trx_mysql_thread_id FROM information_schema.INNODB_TRX)"
}

// AdjustMaxConnections returns the statement that adds n, which may be negative, to
// max_connections.
func (f *Flavor) AdjustMaxConnections(n int) string {
	return fmt.Sprintf("SET GLOBAL max_connections=@@GLOBAL.max_connections%+d", n)
}

// IsWaitingForGlobalLock reports whether a process list state is a wait for a server-wide lock, as
// when setting read_only is queued behind commits. No new write can start during such a wait.
func (f *Flavor) IsWaitingForGlobalLock(state string) bool {
	return state == "Waiting for backup lock" || state == "Waiting for global read lock" ||
		state == "Waiting for commit lock"
}

// SessionsQuery returns a query for the IDs of application sessions: those of users, which must not
// be empty, and those of all accounts with AccountPrefix.
func (f *Flavor) SessionsQuery(users []string) string { return sessions("ID", users, true) }

// AccountSessionsQuery returns a query for the ID and command of one account's sessions.
func (f *Flavor) AccountSessionsQuery(user string) string {
	return sessions("ID, COMMAND", []string{user}, false)
}

// SessionCommandsQuery returns a query for the ID and command of application sessions, active ones
// first. users must not be empty. The command is Sleep once the server has sent the response to the
// session's last statement.
func (f *Flavor) SessionCommandsQuery(users []string) string {
	return sessions("ID, COMMAND", users, true) + " ORDER BY COMMAND = 'Sleep'"
}

// StatesQuery returns a query for the ID and thread state of all sessions, for use with
// IsStuckCommit.
func (f *Flavor) StatesQuery() string {
	return "SELECT ID, COALESCE(STATE, '') FROM information_schema.PROCESSLIST"
}

func sessions(columns string, users []string, prefixed bool) string {
	quoted := make([]string, len(users))
	for i, u := range users {
		quoted[i] = value.String(u)
	}
	where := "USER IN (" + strings.Join(quoted, ", ") + ")"
	if prefixed {
		where = "(" + where + " OR " + HasPrefixSQL("USER", AccountPrefix) + ")"
	}
	return "SELECT " + columns + " FROM information_schema.PROCESSLIST WHERE " + where
}

// FencedStart returns the startup options that keep a server fenced until its role is decided.
// Every server is started with them. If asReplica is true, MariaDB truncates unacknowledged
// transactions during crash recovery. Never set it for a server that may resume as primary.
func (f *Flavor) FencedStart(asReplica bool) []string {
	if !f.IsMariaDB() {
		return []string{"read_only=ON", "super_read_only=ON", "offline_mode=ON", f.Option("skip_replica_start") + "=ON"}
	}
	out := []string{"read_only=ON", "skip_slave_start=ON"}
	if asReplica {
		out = append(out, "init_rpl_role=SLAVE", "rpl_semi_sync_slave_enabled=ON")
	}
	return out
}
