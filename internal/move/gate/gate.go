// Package gate knows the triggers that keep applications from writing to single tables of a server whose other tables go on serving.
//
// It runs no statement, and does not decide when a table is closed.
package gate

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Prefix begins the names of the triggers that close a table.
const Prefix = "pelorus_closed_"

// Pass lets a session change closed tables: one that finishes what was promised before they were closed.
const Pass = "SET @_pelorus_passes = 1"

// events are what the triggers of a closed table refuse, by the last letter of their names. What changes a definition they do not.
var events = []struct{ letter, event string }{{"i", "INSERT"}, {"u", "UPDATE"}, {"d", "DELETE"}}

func trigger(database, table, letter string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(table)) // it never fails
	return value.Ident(database) + "." + value.Ident(fmt.Sprintf("%s%016x_%s", Prefix, h.Sum64(), letter))
}

// Close are the statements that keep all accounts but some from changing the rows of a table. Each waits until the transactions have ended that use the table. Who is
// refused gets the error of a server that is read-only, so that gateways try again until they hear where the table is now.
func Close(database, table string, but ...string) []string {
	names := make([]string, len(but))
	for i, n := range but {
		names[i] = value.String(n)
	}
	var out []string
	for _, e := range events {
		out = append(out, "CREATE TRIGGER "+trigger(database, table, e.letter)+" BEFORE "+e.event+" ON "+value.Ident(database)+"."+value.Ident(table)+
			" FOR EACH ROW IF @_pelorus_passes IS NULL AND SUBSTRING_INDEX(USER(), '@', 1) NOT IN ("+strings.Join(names, ", ")+
			") THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1836, MESSAGE_TEXT = 'The table is read-only here: its rows are being moved'; END IF")
	}
	return out
}

// PauseInserts is the statement that keeps everybody from putting rows into a table before a time, in UTC by the server's clock as it writes it, and ResumeInserts undoes it before that. Who is
// refused gets the error of a server that is read-only.
func PauseInserts(database, table string, until string) string {
	return "CREATE TRIGGER " + trigger(database, table, "i") + " BEFORE INSERT ON " + value.Ident(database) + "." + value.Ident(table) +
		" FOR EACH ROW IF UTC_TIMESTAMP() < " + value.String(until) + " THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1836, MESSAGE_TEXT = 'The table is read-only for a moment: other servers take its rows'; END IF"
}

// ResumeInserts is the statement that undoes PauseInserts. It may be run again.
func ResumeInserts(database, table string) string {
	return "DROP TRIGGER IF EXISTS " + trigger(database, table, "i")
}

// IsOwn says whether a statement of a replication stream is one of Close or Open, which changes no row.
func IsOwn(statement string) bool {
	before, _, found := strings.Cut(statement, "`"+Prefix)
	words := strings.Fields(strings.ToUpper(before))
	return found && len(words) > 1 && (words[0] == "CREATE" || words[0] == "DROP") && slices.Contains(words[1:min(len(words), 4)], "TRIGGER")
}

// Open are the statements that undo Close. They may be run again.
func Open(database, table string) []string {
	var out []string
	for _, e := range events {
		out = append(out, "DROP TRIGGER IF EXISTS "+trigger(database, table, e.letter))
	}
	return out
}

// ListClosed lists the databases and tables that are closed, and for how many seconds they have been. A pause of inserts into Pelorus' own tables ends by itself, and is none of them.
func ListClosed() string {
	return "SELECT trigger_schema, event_object_table, MIN(TIMESTAMPDIFF(SECOND, created, NOW())) FROM information_schema.triggers WHERE LEFT(trigger_name, " +
		fmt.Sprint(len(Prefix)) + ") = " + value.String(Prefix) + " AND trigger_schema <> " + value.String(flavor.Sidecar) + " GROUP BY trigger_schema, event_object_table"
}
