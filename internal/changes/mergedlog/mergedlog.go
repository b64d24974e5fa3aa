// Package mergedlog has what all parts of a keyspace's merged binlog agree on: which tables it has,
// and the names of its files. See docs/design/merged-binlog.md.
package mergedlog

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// IsUserDatabase reports whether a database on a server belongs neither to it nor to Pelorus.
func IsUserDatabase(name string) bool {
	isSystem := slices.Contains([]string{"mysql", "sys", "information_schema", "performance_schema"}, name)
	return !isSystem && !strings.HasPrefix(name, flavor.Sidecar)
}

// IsUserTable reports whether the log has the rows of a table on a server.
func IsUserTable(database, table string) bool {
	// These become tables of the application, and a replica has no other source for their rows.
	isStaging := strings.HasPrefix(table, reserved.RestoreTablePrefix) ||
		strings.HasPrefix(table, reserved.RevertTablePrefix) || strings.HasPrefix(table, reserved.ResultTablePrefix)
	isHelper := reserved.IsHelperTable(table) && !isStaging
	return IsUserDatabase(database) && !isHelper && !reserved.IsIndexTable(table)
}

// SharedUUIDBytes is the length of the start that the UUIDs of a keyspace's successive logs share.
const SharedUUIDBytes = 6

// FileBase is the name of the log's files without their numbers.
const FileBase = "binlog"

// FileName returns the name by which consumers know a file.
func FileName(number uint32) string { return fmt.Sprintf("%s.%06d", FileBase, number) }

// ParseFileName is the inverse of FileName.
func ParseFileName(name string) (number uint32, ok bool) {
	n, err := strconv.ParseUint(strings.TrimPrefix(name, FileBase+"."), 10, 32)
	return uint32(n), err == nil && FileName(uint32(n)) == name
}

// TokenHeader is the HTTP header in which a gateway presents its Token to binlogv1.LogService.
const TokenHeader = "Pelorus-Binlog-Token"

// Token proves that a caller knows the password of the gateways' server account, with which it
// could read the same rows.
func Token(appPassword string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte("merged binlog\x00"+appPassword)))
}
