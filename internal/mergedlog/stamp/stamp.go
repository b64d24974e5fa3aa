// Package stamp defines what gateways write into the shards' binlogs so that those can be merged. A
// stamp is a time in microseconds since 1970, by a clock on which the gateways agree. 0 is unknown.
//
// A server logs two things that a gateway can choose without a privilege or a round trip: the text
// of a statement, which ends with a label, and the name of a savepoint. See
// docs/design/merged-binlog.md.
package stamp

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/undo/label"
)

// Role is a set of facts about why a gateway has sent a statement. The values are in binlogs.
type Role uint32

// Plain is the role of a statement about which nothing special is known.
const Plain Role = 0

// The facts.
const (
	// Routed means that a gateway has chosen the shard, so the statement writes no Copy unless it
	// says so. Without it, only the vschema can tell.
	Routed Role = 1 << iota
	// Original is the write of a reference table that stands for all its copies in one database.
	Original
	// Copy repeats an Original on another shard.
	Copy
	// Implied is work that a single server does as part of an earlier row change: the action of a
	// foreign key, or the move of an updated row to its new shard.
	Implied
	// Unordered means that a new row may precede its parent in the log.
	Unordered
	// Unchecked means that foreign keys must neither restrict the changes nor cascade them.
	Unchecked
	// Checked means that they must do both, although the shard had its checks turned off.
	Checked
)

// Has reports whether r includes any of the facts.
func (r Role) Has(facts Role) bool { return r&facts != 0 }

// Label is what a gateway has said about one statement.
type Label struct {
	// Stamp is when it sent the statement.
	Stamp int64
	Role  Role
}

// MaxMarkBytes is the greatest length of a result of AppendMark.
const MaxMarkBytes = 16 + 1 + 8

// AppendMark appends the mark for label.Append, which is STAMP.ROLE in hexadecimal. A Label without
// a stamp has none.
func (l Label) AppendMark(dst []byte) []byte {
	if l.Stamp == 0 {
		return dst
	}
	dst = strconv.AppendInt(dst, l.Stamp, 16)
	return strconv.AppendUint(append(dst, '.'), uint64(l.Role), 16)
}

// FromLabel reads the logged text of a statement. The result is zero if that has no valid label.
func FromLabel(logged []byte) Label {
	mark, labeled := label.Mark(logged)
	if !labeled {
		return Label{}
	}
	// A prepared statement has one text for all executions. It is forwarded to a single shard.
	if len(mark) == 0 {
		return Label{Role: Routed}
	}
	digits, roleDigits, _ := bytes.Cut(mark, []byte("."))
	stamp := parse(string(digits))
	role, err := strconv.ParseUint(string(roleDigits), 16, 32)
	if stamp == 0 || err != nil {
		return Label{}
	}
	return Label{Stamp: stamp, Role: Role(role)}
}

// IsImitated reports whether a client's text contains a label with a stamp. If that ends a
// statement in stored code, it is the last one that the server logs, and could hide the statement's
// rows.
func IsImitated(sql []byte) bool {
	for {
		end := bytes.Index(sql, []byte("*/"))
		if end < 0 {
			return false
		}
		end += len("*/")
		if FromLabel(sql[:end]).Stamp != 0 {
			return true
		}
		sql = sql[end:]
	}
}

// parse returns the stamp with the hexadecimal digits, or 0.
func parse(digits string) int64 {
	stamp, err := strconv.ParseUint(digits, 16, 63)
	if err != nil {
		return 0
	}
	return int64(stamp)
}

// Kind is the meaning of a savepoint, and the start of its name. Gateways refuse a client's
// statement that has such a name.
type Kind string

// The kinds of savepoints. A server logs one only after the transaction has logged rows, so each
// describes what precedes it.
const (
	// Commit has the time after a transaction's last check of other shards.
	Commit Kind = "_pelorus_commit_"
	// Run has the time of the preceding statements that have no stamps of their own.
	Run Kind = "_pelorus_run_"
	// LostLocks marks a replay that other transactions may have preceded on its rows.
	LostLocks Kind = "_pelorus_lost_locks_"
)

// Savepoint is a savepoint that exists only to be logged.
type Savepoint struct {
	Kind  Kind
	Stamp int64
}

// Name returns the name of the savepoint, which needs no quotes.
func (s Savepoint) Name() string { return string(s.Kind) + strconv.FormatInt(s.Stamp, 16) }

// SQL returns the statement that sets the savepoint.
func (s Savepoint) SQL() string { return "SAVEPOINT " + s.Name() }

// FromSavepoint reads the logged name of a savepoint. The result is zero for any other savepoint.
func FromSavepoint(logged string) Savepoint {
	// The quotes depend on ANSI_QUOTES and sql_quote_show_create.
	name := strings.Trim(logged, "`\"")
	for _, kind := range []Kind{Commit, Run, LostLocks} {
		if digits, isKind := strings.CutPrefix(name, string(kind)); isKind {
			return Savepoint{Kind: kind, Stamp: parse(digits)}
		}
	}
	return Savepoint{}
}

// OfTransaction returns the stamp in the ID of a cross-shard transaction, or 0 for another kind of
// ID.
func OfTransaction(id string) int64 {
	digits, _, _ := strings.Cut(id, "-")
	return parse(digits)
}

// ClockSQL reads a server's clock as a stamp.
const ClockSQL = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))"

// ClockKeyspace returns the keyspace that has the clock of the cluster, or "" if logs is empty.
// logs has the merged binlogs by keyspace.
//
// All logs share one clock, because a transaction has one ID for all its keyspaces. The oldest log
// supplies it, so that a new one changes nothing.
func ClockKeyspace(logs map[string]*topov1.MergedBinlog) (oldest string) {
	for keyspace, log := range logs {
		order := log.GetEnabledAt().AsTime().Compare(logs[oldest].GetEnabledAt().AsTime())
		if oldest == "" || cmp.Or(order, cmp.Compare(keyspace, oldest)) < 0 {
			oldest = keyspace
		}
	}
	return oldest
}

// ClockShard returns the shard of the ClockKeyspace whose primary has the clock. shards has the
// serving ones that have a primary, and must not be empty.
func ClockShard(shards []string) string { return slices.Min(shards) }
