package move

import (
	"fmt"
	"hash/fnv"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// BypassWriteBlockSQL lets a session write to blocked tables. It is used to complete transactions
// that were prepared before the block. It has no effect for the account of a gateway user,
// and on the source of an import it has one only for the account of the streams.
const BypassWriteBlockSQL = "SET @_pelorus_bypass = 1"

// blockedEvents lists the operations that a write block rejects, with the suffix of each trigger
// name. DDL is not blocked.
var blockedEvents = []struct{ letter, event string }{{"i", "INSERT"}, {"u", "UPDATE"}, {"d", "DELETE"}}

// SchemaChangeBlockPrefix is the name prefix of the write blocks of online schema changes. Package
// shadow manages them, and ListWriteBlocksSQL omits them.
const SchemaChangeBlockPrefix = reserved.WriteBlockPrefix + "plr_"

// ReplaceTriggerPrefix is the name prefix of the empty triggers that make a server log each REPLACE
// as a delete and an insert, while a migration can be reverted. They block nothing. They share the
// prefix so that all code which skips the write blocks of migrations skips them too.
const ReplaceTriggerPrefix = SchemaChangeBlockPrefix + "replace_"

// IsReplaceTrigger reports whether the name of a trigger starts with ReplaceTriggerPrefix.
func IsReplaceTrigger(name string) bool { return strings.HasPrefix(name, ReplaceTriggerPrefix) }

func writeBlockName(table string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(table)) // never fails
	return fmt.Sprintf("%s%016x", reserved.WriteBlockPrefix, h.Sum64())
}

func writeBlockTrigger(database, table, letter string) string {
	return value.Ident(database) + "." + value.Ident(writeBlockName(table)+"_"+letter)
}

// BlockWritesSQL returns the statements that block row changes to a table for all accounts except
// exemptUsers. Each statement waits for the transactions that use the table. A rejected write gets
// the server's read-only error, so gateways retry until they learn the table's new location.
//
// Unless pass is empty, the block lets all writes through while WritePassTable has that pass.
func BlockWritesSQL(database, table, pass string, exemptUsers ...string) []string {
	return writeBlockSQL(writeBlockName(table), database, table, pass, isBlockedSQL(exemptUsers))
}

// NamedWriteBlockSQL is like BlockWritesSQL for triggers whose names start with name.
func NamedWriteBlockSQL(name, database, table string, exemptUsers []string) []string {
	return writeBlockSQL(name, database, table, "", isBlockedSQL(exemptUsers))
}

func isBlockedSQL(exemptUsers []string) string {
	names := make([]string, len(exemptUsers))
	for i, n := range exemptUsers {
		names[i] = value.String(n)
	}
	return "(@_pelorus_bypass IS NULL OR " + flavor.HasPrefixSQL("USER()", flavor.UserAccountPrefix) +
		") AND SUBSTRING_INDEX(USER(), '@', 1) NOT IN (" + strings.Join(names, ", ") + ")"
}

// BlockSourceWritesSQL is BlockWritesSQL for the source of an import, whose own users can set any
// variable. It exempts only the sessions of streamUser that have run BypassWriteBlockSQL.
func BlockSourceWritesSQL(database, table, pass, streamUser string) []string {
	// A user name can contain @, but a host cannot.
	const user = "LEFT(USER(), CHAR_LENGTH(USER()) - LOCATE('@', REVERSE(USER())))"
	isBlocked := "@_pelorus_bypass IS NULL OR CAST(" + user + " AS BINARY) <> " + value.String(streamUser)
	return writeBlockSQL(writeBlockName(table), database, table, pass, isBlocked)
}

// writeBlockSQL creates triggers that reject a write if the SQL condition isBlocked is true.
func writeBlockSQL(name, database, table, pass, isBlocked string) []string {
	reject := "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = " + strconv.Itoa(errno.ReadOnlyMode) +
		", MESSAGE_TEXT = 'The table is read-only here: its rows are being moved';"
	if pass != "" {
		reject = unlessPassSQL(pass, reject)
	}
	var out []string
	for _, e := range blockedEvents {
		out = append(out, "CREATE TRIGGER "+value.Ident(database)+"."+value.Ident(name+"_"+e.letter)+
			" BEFORE "+e.event+" ON "+value.Ident(database)+"."+value.Ident(table)+
			" FOR EACH ROW IF "+isBlocked+" THEN "+reject+" END IF")
	}
	return out
}

// PauseInsertsSQL returns a statement that rejects all inserts into a table with the server's
// read-only error. The pause ends at until, a UTC DATETIME by the server's clock, or earlier with
// ResumeInsertsSQL.
func PauseInsertsSQL(database, table string, until string) string {
	return "CREATE TRIGGER " + writeBlockTrigger(database, table, "i") + " BEFORE INSERT ON " + value.Ident(database) +
		"." + value.Ident(table) +
		" FOR EACH ROW IF UTC_TIMESTAMP() < " + value.String(until) +
		" THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = " + strconv.Itoa(errno.ReadOnlyMode) +
		", MESSAGE_TEXT = 'The table is read-only for a moment: " +
		"other servers take its rows'; END IF"
}

// ResumeInsertsSQL returns an idempotent statement that undoes PauseInsertsSQL.
func ResumeInsertsSQL(database, table string) string {
	return "DROP TRIGGER IF EXISTS " + writeBlockTrigger(database, table, "i")
}

// IsWriteBlockStatement reports whether a binlog statement creates or drops a write block trigger.
// Such a statement changes no rows.
func IsWriteBlockStatement(statement string) bool {
	x := parse.ParseHeader([]byte(statement), parse.Mode{ANSIQuotes: true})
	return x != nil && x.Object == "TRIGGER" && strings.HasPrefix(x.Name.Name.Name, reserved.WriteBlockPrefix)
}

// UnblockWritesSQL returns idempotent statements that undo BlockWritesSQL.
func UnblockWritesSQL(database, table string) []string {
	var out []string
	for _, e := range blockedEvents {
		out = append(out, "DROP TRIGGER IF EXISTS "+writeBlockTrigger(database, table, e.letter))
	}
	return out
}

// ListWriteBlocksSQL returns a query for the database, table and age in seconds of each write
// block. It omits paused inserts on sidecar tables, which expire on their own.
func ListWriteBlocksSQL() string { return listWriteBlocksSQL("") }

// ListWriteBlocksInSQL is ListWriteBlocksSQL for one database. Without that restriction, MariaDB
// visits every table of the server.
func ListWriteBlocksInSQL(database string) string {
	return listWriteBlocksSQL("event_object_schema = " + value.String(database) + " AND ")
}

func listWriteBlocksSQL(restriction string) string {
	return "SELECT trigger_schema, event_object_table, MIN(TIMESTAMPDIFF(SECOND, created, NOW())) FROM " +
		"information_schema.triggers WHERE " + restriction +
		flavor.HasPrefixSQL("trigger_name", reserved.WriteBlockPrefix) +
		" AND trigger_schema <> " + value.String(flavor.Sidecar) +
		" AND NOT " + flavor.HasPrefixSQL("trigger_name", SchemaChangeBlockPrefix) +
		" GROUP BY trigger_schema, event_object_table"
}
