// Package stamp defines what gateways write into the shards' binlogs so that those can be merged. A
// stamp is a time in microseconds since 1970, by a clock on which the gateways agree. 0 is unknown.
package stamp

import (
	"slices"
	"strconv"
	"strings"
)

// Role says why a gateway has sent a statement.
type Role uint32

// Plain is the role of a statement whose rows belong in the log as they are.
const Plain Role = 0

// Label is what a gateway has said about one statement.
type Label struct {
	Stamp int64
	Role  Role
}

// FromLabel reads the logged text of a statement.
func FromLabel([]byte) Label { return Label{} }

// FromSavepoint reads the logged name of a savepoint.
func FromSavepoint(string) (stamp int64, lostLocks bool) { return 0, false }

// OfTransaction returns the stamp in the ID of a cross-shard transaction.
func OfTransaction(id string) int64 {
	digits, _, _ := strings.Cut(id, "-")
	stamp, _ := strconv.ParseInt(digits, 16, 64) // 0 for another kind of ID
	return stamp
}

// ClockSQL reads a server's clock as a stamp.
const ClockSQL = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))"

// ClockShard returns the shard whose primary has the clock of a keyspace. shards has the serving
// ones that have a primary, and must not be empty.
func ClockShard(shards []string) string { return slices.Min(shards) }
