// Package trash has the names and settings of the trash, in which servers keep the tables that DROP
// and TRUNCATE remove. Package agent/trash moves the tables, and ops/trash coordinates the shards.
// See docs/design/trash.md.
package trash

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The kinds of entries.
const (
	DropTable    = "DROP TABLE"
	Truncate     = "TRUNCATE"
	DropDatabase = "DROP DATABASE"
)

const (
	// DefaultPeriod is how long tables are kept unless the keyspace has another setting.
	DefaultPeriod = 24 * time.Hour
	// IDPrefix starts the ID of every entry.
	IDPrefix = "drop-"
	// RecordTable is the table of the sidecar database that has a shard's records.
	RecordTable = "trash"

	databasePrefix = "_pelorus_trash_"
	markerComment  = "/* pelorus:keep "
)

// Period returns how long a keyspace keeps tables. It is 0 if the keyspace keeps none.
func Period(keyspace *topov1.Keyspace) time.Duration {
	if keyspace.GetTrashPeriod() == nil {
		return DefaultPeriod
	}
	return keyspace.GetTrashPeriod().AsDuration()
}

// undoPeriod is how long servers keep their binlogs by default.
const undoPeriod = 7 * 24 * time.Hour

// OldShardPeriod returns how long a shard is needed after it has stopped serving. By then its trash
// has expired, and its last transactions are too old to be undone on a serving shard too.
func OldShardPeriod(keyspace *topov1.Keyspace) time.Duration {
	return max(Period(keyspace), undoPeriod)
}

// DatabaseRecord returns what the trash must remember of a database.
func DatabaseRecord(d *topo.Database) *topov1.Database {
	return &topov1.Database{
		Name: &d.Name, Keyspace: &d.Keyspace, DbName: &d.DBName, Home: d.Home(), Sharding: d.Record.Sharding,
	}
}

// ID returns the ID of the entry of an operation, which is given by any unique name.
func ID(operation string) string {
	sum := sha256.Sum256([]byte(operation))
	return IDPrefix + hex.EncodeToString(sum[:6])
}

// CopyID returns the ID for the records of an entry's copy on other shards. name is random, and
// has at most 14 bytes.
func CopyID(entryID, name string) string { return entryID + "." + name }

// EntryID returns the ID of the entry to which a record belongs.
func EntryID(recordID string) string {
	id, _, _ := strings.Cut(recordID, ".")
	return id
}

// HoldingDatabase returns the database on the servers that has the tables which an entry has taken
// from one database. Each has its own, because the names of constraints are unique in a database.
func HoldingDatabase(id, database string) string {
	sum := sha256.Sum256([]byte(id + " " + database))
	return databasePrefix + hex.EncodeToString(sum[:8])
}

// IsHoldingDatabase reports whether a database on a server belongs to the trash.
func IsHoldingDatabase(name string) bool { return strings.HasPrefix(name, databasePrefix) }

// GuardSuffix follows the name of a holding database in that of the database with its guard tables.
// Their foreign keys refer to live tables, but only while a restore writes into a merged binlog.
const GuardSuffix = "_guards"

// IsGuardDatabase reports whether a database on a server has guard tables; see GuardSuffix.
func IsGuardDatabase(name string) bool {
	return IsHoldingDatabase(name) && strings.HasSuffix(name, GuardSuffix)
}

// Marker returns the comment that starts a shard's first statement for an entry. From there on the
// tables may be empty, so a point-in-time restore must take it for the user's statement. dbName is
// the database on the servers.
func Marker(dbName, statement string) string {
	return fmt.Sprintf("%s%x %x */ ", markerComment, dbName, statement)
}

// ParseMarker returns the arguments of Marker if a logged statement starts with its result.
func ParseMarker(text string) (dbName, statement string, found bool) {
	rest, isMarker := strings.CutPrefix(text, markerComment)
	if !isMarker {
		return "", "", false
	}
	fields := strings.SplitN(rest, " ", 3)
	if len(fields) < 3 {
		return "", "", false
	}
	name, nameErr := hex.DecodeString(fields[0])
	sql, sqlErr := hex.DecodeString(fields[1])
	if nameErr != nil || sqlErr != nil {
		return "", "", false
	}
	return string(name), string(sql), true
}

// RestoringComment and RestoredComment start the statements that each shard logs before and after a
// restore renames its tables. A point-in-time restore must not end between them. The name by which
// clients know the database follows in hexadecimal, and then " */ ".
const (
	RestoringComment = marker.RelatedComment + "restoring-"
	RestoredComment  = marker.RelatedComment + "restored-"
)
