package move

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// StreamTable is the table in which a target stores the position and progress of each incoming
// stream. Rows and position are committed in one transaction, so each change is applied exactly
// once despite crashes.
const StreamTable = "_pelorus.stream"

// StreamTableDefinition lists the columns and keys of StreamTable. A new owner raises the epoch
// when it acquires the stream, which fences writers with an older epoch.
const StreamTableDefinition = "id varbinary(190) NOT NULL PRIMARY KEY, epoch bigint unsigned NOT NULL, position " +
	"longblob NOT NULL, " +
	"progress longblob NOT NULL, updated_at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE " +
	"CURRENT_TIMESTAMP(6)"

// CreateStreamSQL returns a statement that creates a stream at a position, unless it already
// exists. The copier defines the format of progress.
func CreateStreamSQL(id string, epoch uint64, position, progress string) string {
	return "INSERT INTO " + StreamTable + " (id, epoch, position, progress) VALUES (" + value.String(id) + ", " +
		strconv.FormatUint(epoch, 10) + ", " + value.String(position) +
		", " + value.String(progress) + ") ON DUPLICATE KEY UPDATE id = VALUES(id)"
}

// ReadStreamSQL returns a query for the epoch, position and progress of a stream.
func ReadStreamSQL(id string) string {
	return "SELECT epoch, position, progress FROM " + StreamTable + " WHERE id = " + value.String(id)
}

// AcquireStreamSQL returns a statement that transfers a stream to a new epoch. It matches no row
// unless epoch is newer than the current one.
func AcquireStreamSQL(id string, epoch uint64) string {
	n := strconv.FormatUint(epoch, 10)
	return "UPDATE " + StreamTable + " SET epoch = " + n + " WHERE id = " + value.String(id) + " AND epoch < " + n
}

// AdvanceStreamSQL returns a statement that saves the applied position and the copy progress of a
// stream. It matches no row if the stream has another epoch or was removed. In that case the
// transaction must not commit.
func AdvanceStreamSQL(id string, epoch uint64, position, progress string) string {
	return "UPDATE " + StreamTable + " SET position = " + value.String(position) + ", progress = " +
		value.String(progress) + ", updated_at = CURRENT_TIMESTAMP(6) WHERE id = " + value.String(id) +
		" AND epoch = " + strconv.FormatUint(epoch, 10)
}

// CheckStreamOwnerSQL returns a query that finds a row if the stream still has the given epoch. Its
// shared lock prevents a change of owner until the transaction ends.
func CheckStreamOwnerSQL(id string, epoch uint64) string {
	return "SELECT 1 FROM " + StreamTable + " WHERE id = " + value.String(id) + " AND epoch = " +
		strconv.FormatUint(epoch, 10) + " LOCK IN SHARE MODE"
}

// LockStreamsSQL returns a query that waits for the named lock shared by all streams of a movement
// on this server. UnlockStreamsSQL or the end of the session releases the lock.
func LockStreamsSQL(id string) string {
	return "SELECT GET_LOCK(" + streamsLockName(id) + ", 31536000)"
}

// UnlockStreamsSQL returns a statement that releases the lock of LockStreamsSQL, if it is held.
func UnlockStreamsSQL(id string) string { return "DO RELEASE_LOCK(" + streamsLockName(id) + ")" }

// StreamsLockHoldersSQL returns a query for the connection IDs that hold a lock of LockStreamsSQL.
// It has a NULL if a lock is free.
func StreamsLockHoldersSQL() string {
	return "SELECT DISTINCT IS_USED_LOCK(SHA2(SUBSTRING_INDEX(id, '/', 1), 224)) FROM " + StreamTable
}

// streamsLockName returns an expression for the name of a movement's lock. The name is hashed
// because servers limit it to 64 characters.
func streamsLockName(id string) string {
	movement, _, _ := strings.Cut(id, "/")
	return "SHA2(" + value.String(movement) + ", 224)"
}

// StopStreamSQL returns a statement that fences the current owner of a stream without assigning a
// new one. Writes are rejected until the stream is acquired again.
func StopStreamSQL(id string) string {
	return "UPDATE " + StreamTable + " SET epoch = epoch + 1 WHERE id = " + value.String(id)
}

// ListStreamsSQL returns a query for the IDs of all streams.
func ListStreamsSQL() string { return "SELECT id FROM " + StreamTable }

// ListWorkflowStreamsSQL returns a query for the IDs of a workflow's forward and reverse streams.
func ListWorkflowStreamsSQL(workflow string) string {
	prefix := workflow + "#"
	return ListStreamsSQL() + " WHERE LEFT(id, " + strconv.Itoa(len(prefix)) + ") = " + value.String(prefix)
}

// DropStreamSQL returns a statement that deletes a stream and its conflict keys. This also fences
// its owner.
func DropStreamSQL(id string) string {
	return "DELETE FROM " + StreamTable + ", " + ConflictTable + " USING " + StreamTable + " LEFT JOIN " +
		ConflictTable + " ON " + ConflictTable + ".stream = " + StreamTable + ".id WHERE " +
		StreamTable + ".id = " + value.String(id)
}

// RemoveTablesSQL returns idempotent statements that drop and truncate the given tables.
func RemoveTablesSQL(database string, drop, truncate []string) []string {
	out := []string{"SET foreign_key_checks = 0"}
	for _, t := range drop {
		out = append(out, "DROP TABLE IF EXISTS "+value.Ident(database)+"."+value.Ident(t))
	}
	for _, t := range truncate {
		out = append(out, "TRUNCATE TABLE "+value.Ident(database)+"."+value.Ident(t))
	}
	return out
}

// RetiredName returns the name under which a source table is kept after its rows were moved.
func RetiredName(table string) string { return "_" + table + "_old" }

// RetireTableSQL returns a statement that renames a table to its RetiredName.
func RetireTableSQL(database, table string) string {
	return "RENAME TABLE " + value.Ident(database) + "." + value.Ident(table) + " TO " + value.Ident(database) + "." +
		value.Ident(RetiredName(table))
}

// CheckTableExistsSQL returns a no-op statement that fails if the table does not exist. For a view,
// it fails with errno.NoSuchIndex.
func CheckTableExistsSQL(database, table string) string {
	return "DO (SELECT 1 FROM " + value.Ident(database) + "." + value.Ident(table) + NoView + " LIMIT 0)"
}

// Values of StreamStatus.Remedy, which tells what can resolve a permanent stream error.
const (
	// RemedyApplyDDL means that the stream can run a DDL statement on the targets.
	RemedyApplyDDL = "apply_ddl"
	// RemedySkipDDL means that the operator must alter the targets, and the stream can then skip
	// the statement.
	RemedySkipDDL = "skip_ddl"
	// RemedyFixServer means that the stream continues once a server stops rejecting its statements.
	RemedyFixServer = "fix_server"
	// RemedyNone means that the stream cannot continue.
	RemedyNone = "none"
)
