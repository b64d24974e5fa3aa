package flavor

import "strings"

// StateQuery returns a cheap (0.1ms) single-row query for the server's state. Pass the row to
// ParseState.
func (f *Flavor) StateQuery() string {
	if f.IsMariaDB() {
		return "SELECT VERSION() AS version, @@GLOBAL.server_id AS server_id, @@GLOBAL.read_only AS read_only," +
			" @@GLOBAL.gtid_current_pos AS executed, @@GLOBAL.gtid_binlog_pos AS binlog_pos, @@GLOBAL.gtid_slave_pos " +
			"AS slave_pos," +
			" @@GLOBAL.gtid_binlog_state AS binlog_state"
	}
	return "SELECT VERSION() AS version, @@GLOBAL.server_id AS server_id, @@GLOBAL.server_uuid AS server_uuid, " +
		"@@GLOBAL.read_only AS read_only," +
		" @@GLOBAL.super_read_only AS super_read_only, @@GLOBAL.offline_mode AS offline_mode," +
		" @@GLOBAL.gtid_executed AS executed, @@GLOBAL.gtid_purged AS purged"
}

// State is the result of StateQuery. A nil field is unknown or does not exist in this flavor.
type State struct {
	Version       *string
	ServerID      *uint32
	ServerUUID    *string
	ReadOnly      *bool // MariaDB: also for the levels NO_LOCK and NO_LOCK_NO_ADMIN of newer versions
	SuperReadOnly *bool // MySQL
	OfflineMode   *bool // MySQL
	Executed      *string
	Purged        *string // MySQL
	BinlogPos     *string // MariaDB: last GTIDs in the binlog, including local writes
	SlavePos      *string // MariaDB: the last replicated transactions
	BinlogState   *string // MariaDB: last GTID of each server in the binlog history
}

// ParseState parses the row of StateQuery, keyed by column name with NULL columns omitted. It
// removes line breaks from MySQL GTID sets.
func (f *Flavor) ParseState(row map[string]string) State {
	r := statusRow(row)
	s := State{
		Version: r.text("version"), ServerID: r.uint32("server_id"), ServerUUID: r.text("server_uuid"),
		ReadOnly:      r.onOff("read_only"),
		SuperReadOnly: r.onOff("super_read_only"), OfflineMode: r.onOff("offline_mode"),
		Executed: r.oneLine("executed"),
		Purged:   r.oneLine("purged"), BinlogPos: r.text("binlog_pos"), SlavePos: r.text("slave_pos"),
		BinlogState: r.text("binlog_state"),
	}
	if v := r["read_only"]; s.ReadOnly == nil && strings.HasPrefix(strings.ToUpper(v), "NO_LOCK") {
		on := true
		s.ReadOnly = &on
	}
	return s
}

func (r statusRow) oneLine(name string) *string {
	v := r.text(name)
	if v != nil {
		*v = strings.ReplaceAll(*v, "\n", "")
	}
	return v
}

// IsStuckCommit reports whether a process list state belongs to a commit that waits for a semi-sync
// ACK or is queued behind one. Brief waits are normal; many long ones are not.
func (f *Flavor) IsStuckCommit(state string) bool {
	if f.IsMariaDB() {
		return f.AwaitsAck(state) || state == "Commit"
	}
	return f.AwaitsAck(state) || state == "waiting for handler commit"
}

// IsBlockedApplier reports whether a process list entry is an applier that waits for a lock. The
// process list does not show waits for row locks.
func (f *Flavor) IsBlockedApplier(user, state string) bool {
	return user == "system user" && f.LockWaitOf(state) != NoLockWait
}

// LockWait is the kind of lock that a session waits for.
type LockWait uint8

// Kinds of lock wait that the process list shows.
const (
	NoLockWait LockWait = iota
	// GlobalLockWait is for a global read lock or a backup lock.
	GlobalLockWait
	// MetadataLockWait is for a table, a view, a database or stored code.
	MetadataLockWait
	// OpenTableWait is for a session to close a flushed table, or to unlock one whose engine has no
	// row locks. No server shows which session that is.
	OpenTableWait
)

// LockWaitOf classifies a process list state.
func (f *Flavor) LockWaitOf(state string) LockWait {
	switch {
	// MariaDB's appliers pause for FLUSH TABLES WITH READ LOCK before they reach the lock itself.
	case f.IsWaitingForGlobalLock(state), state == "Waiting due to global read lock":
		return GlobalLockWait
	case strings.HasSuffix(state, " metadata lock"):
		return MetadataLockWait
	case state == "Waiting for table flush", state == "Waiting for table level lock":
		return OpenTableWait
	}
	return NoLockWait
}

// MayAwaitPageCopy reports whether a process list state belongs to DDL that a MySQL clone blocks
// while it copies pages. The server may show such DDL as running.
func (f *Flavor) MayAwaitPageCopy(state string) bool {
	return state == "altering table" || state == "Waiting for clone PAGE_COPY state"
}

// AwaitsCommitOrder reports whether a process list state belongs to a MySQL applier that has
// prepared its transaction and waits for earlier ones to commit.
func (f *Flavor) AwaitsCommitOrder(state string) bool {
	return state == "Waiting for preceding transaction to commit"
}

// AwaitsAck reports whether a process list state belongs to a commit that is itself waiting for a
// semi-sync ACK.
func (f *Flavor) AwaitsAck(state string) bool {
	return strings.HasPrefix(state, "Waiting for semi-sync ACK from ")
}

// PreparedXAQuery returns a query with one row per prepared XA transaction. A fenced server is
// quiescent only if there are none.
func (f *Flavor) PreparedXAQuery() string { return "XA RECOVER" }
