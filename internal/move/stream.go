package move

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// StreamTable is the table in which a target remembers, for each stream into it, how far it has come. A stream's rows and its position change in one transaction, so that each change is there
// exactly once whoever dies.
const StreamTable = "_pelorus.stream"

// StreamDefinition are the columns and keys of StreamTable. A stream's owner counts its epoch up when it takes the stream over; whoever has an older one
// changes no row any more.
const StreamDefinition = "id varbinary(190) NOT NULL PRIMARY KEY, epoch bigint unsigned NOT NULL, position longblob NOT NULL, " +
	"progress longblob NOT NULL, updated_at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)"

// CreateStream makes the row of a stream at a position, with what was copied before in the words of whoever copies. One that is there stays as it is.
func CreateStream(id string, epoch uint64, position, progress string) string {
	return "INSERT INTO " + StreamTable + " (id, epoch, position, progress) VALUES (" + value.String(id) + ", " + strconv.FormatUint(epoch, 10) + ", " + value.String(position) +
		", " + value.String(progress) + ") ON DUPLICATE KEY UPDATE id = VALUES(id)"
}

// ReadStream reads epoch, position and progress of a stream.
func ReadStream(id string) string {
	return "SELECT epoch, position, progress FROM " + StreamTable + " WHERE id = " + value.String(id)
}

// TakeStream gives a stream to the owner of an epoch, if that is newer than the present one; else it finds no row.
func TakeStream(id string, epoch uint64) string {
	n := strconv.FormatUint(epoch, 10)
	return "UPDATE " + StreamTable + " SET epoch = " + n + " WHERE id = " + value.String(id) + " AND epoch < " + n
}

// MoveStream writes the position up to which a stream was applied, and how much has been copied, in the words of whoever copies. It finds no row if the stream belongs to another epoch, or is no more: then nothing may be committed with it.
func MoveStream(id string, epoch uint64, position, progress string) string {
	return "UPDATE " + StreamTable + " SET position = " + value.String(position) + ", progress = " + value.String(progress) + ", updated_at = CURRENT_TIMESTAMP(6) WHERE id = " + value.String(id) +
		" AND epoch = " + strconv.FormatUint(epoch, 10)
}

// HoldStream finds a row if a stream still belongs to an epoch, and keeps it there until the transaction ends.
func HoldStream(id string, epoch uint64) string {
	return "SELECT 1 FROM " + StreamTable + " WHERE id = " + value.String(id) + " AND epoch = " + strconv.FormatUint(epoch, 10) + " LOCK IN SHARE MODE"
}

// AloneStream waits until no other session is alone among those that write the streams of a stream's movement to this server. LeaveStreams ends that, and so does the end of the session.
func AloneStream(id string) string { return "SELECT GET_LOCK(" + streamsLock(id) + ", 31536000)" }

// LeaveStreams ends what AloneStream has begun, if it has.
func LeaveStreams(id string) string { return "DO RELEASE_LOCK(" + streamsLock(id) + ")" }

// streamsLock is the name of a lock that all streams of a movement share. Servers take up to 64 characters.
func streamsLock(id string) string {
	movement, _, _ := strings.Cut(id, "/")
	return "SHA2(" + value.String(movement) + ", 224)"
}

// StopStream takes a stream from whoever has it, without giving it to anybody: what is written by it after that is refused. Who wants it back must take it.
func StopStream(id string) string {
	return "UPDATE " + StreamTable + " SET epoch = epoch + 1 WHERE id = " + value.String(id)
}

// ListStreams lists the ids of all streams.
func ListStreams() string { return "SELECT id FROM " + StreamTable }

// ListStreamsOf lists the ids of a workflow's streams, in all directions.
func ListStreamsOf(workflow string) string {
	begin := workflow + "#"
	return ListStreams() + " WHERE LEFT(id, " + strconv.Itoa(len(begin)) + ") = " + value.String(begin)
}

// DropStream removes a stream and its doubts, so that whoever still runs it is refused.
func DropStream(id string) string {
	return "DELETE FROM " + StreamTable + ", " + DoubtTable + " USING " + StreamTable + " LEFT JOIN " + DoubtTable + " ON " + DoubtTable + ".stream = " + StreamTable + ".id WHERE " +
		StreamTable + ".id = " + value.String(id)
}

// Remove are the statements that take tables away from a database, those in drop, and the rows of those in empty. They may be run again.
func Remove(database string, drop, empty []string) []string {
	out := []string{"SET foreign_key_checks = 0"}
	for _, t := range drop {
		out = append(out, "DROP TABLE IF EXISTS "+value.Ident(database)+"."+value.Ident(t))
	}
	for _, t := range empty {
		out = append(out, "TRUNCATE TABLE "+value.Ident(database)+"."+value.Ident(t))
	}
	return out
}

// Retired is what a table is called that is kept when its rows were moved.
func Retired(table string) string { return "_" + table + "_old" }

// Retire is the statement that gives a table that name.
func Retire(database, table string) string {
	return "RENAME TABLE " + value.Ident(database) + "." + value.Ident(table) + " TO " + value.Ident(database) + "." + value.Ident(Retired(table))
}

// Touch is a statement that does nothing, and fails if there is no such table.
func Touch(database, table string) string {
	return "DO (SELECT 1 FROM " + value.Ident(database) + "." + value.Ident(table) + " LIMIT 0)"
}
