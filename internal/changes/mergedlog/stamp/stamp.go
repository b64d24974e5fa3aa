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
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/undo/label"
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
	// Place is where it sent the statement. It is zero for a prepared statement.
	Place Place
}

// Place identifies a database on one shard.
type Place [12]byte

// PlaceOf returns the Place of a database, which is given by its name on the servers.
func PlaceOf(shard, database string) Place {
	d := marker.Sum("place", []byte(shard), []byte(database))
	return Place(d[:])
}

// At returns the label for the rows that its statement has changed in one place. A client can see
// the gateway's statement, and have stored code repeat it in another database or on another shard.
// The role therefore counts only where the gateway has sent it.
func (l Label) At(rows Place) Label {
	if l.Place != (Place{}) && l.Place != rows {
		l.Role = Plain
	}
	return l
}

// MaxMarkBytes is the greatest length of a result of AppendMark.
const MaxMarkBytes = 16 + 1 + 8 + 1 + 2*len(Place{})

// AppendMark appends the mark for a label.Author, which is STAMP.ROLE.PLACE in hexadecimal. A Label
// without a stamp has none.
func (l Label) AppendMark(dst []byte) []byte {
	if l.Stamp == 0 {
		return dst
	}
	dst = strconv.AppendInt(dst, l.Stamp, 16)
	dst = strconv.AppendUint(append(dst, '.'), uint64(l.Role), 16)
	return hex.AppendEncode(append(dst, '.'), l.Place[:])
}

// FromLabel reads the logged text of a statement. The result is zero if that has no authentic
// label.
func FromLabel(keys marker.Keyring, logged []byte) Label {
	parsed, labeled := label.Parse(keys, logged)
	if !labeled {
		return Label{}
	}
	// A prepared statement has one text for all executions. It is forwarded to a single shard.
	if len(parsed.Mark) == 0 {
		return Label{Role: Routed}
	}
	digits, rest, _ := bytes.Cut(parsed.Mark, []byte("."))
	roleDigits, placeDigits, _ := bytes.Cut(rest, []byte("."))
	stamp := parse(string(digits))
	role, roleErr := strconv.ParseUint(string(roleDigits), 16, 32)
	place, placeErr := hex.AppendDecode(nil, placeDigits)
	isValid := stamp != 0 && len(place) == len(Place{})
	if !isValid || roleErr != nil || placeErr != nil {
		return Label{}
	}
	return Label{Stamp: stamp, Role: Role(role), Place: Place(place)}
}

// parse returns the stamp with the hexadecimal digits, or 0.
func parse(digits string) int64 {
	stamp, err := strconv.ParseUint(digits, 16, 63)
	if err != nil {
		return 0
	}
	return int64(stamp)
}

// Kind is the meaning of a savepoint, and the start of its name.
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

// Name returns the name of the savepoint, which needs no quotes. It is the kind, the stamp in
// hexadecimal and a tag, and has at most the 64 characters that a server allows.
func (s Savepoint) Name(key *marker.Key) string {
	name := strconv.AppendInt([]byte(s.Kind), s.Stamp, 16)
	return string(key.Sign(marker.Sum("savepoint", name)).Append(name))
}

// SQL returns the statement that sets the savepoint.
func (s Savepoint) SQL(key *marker.Key) string { return "SAVEPOINT " + s.Name(key) }

// FromSavepoint reads the logged name of a savepoint. The result is zero for any savepoint that
// none of the keys has signed.
func FromSavepoint(keys marker.Keyring, logged string) Savepoint {
	// The quotes depend on ANSI_QUOTES and sql_quote_show_create.
	quoted := strings.Trim(logged, "`\"")
	tagAt := max(0, len(quoted)-marker.TagLength)
	name, tag := quoted[:tagAt], quoted[tagAt:]
	for _, kind := range []Kind{Commit, Run, LostLocks} {
		digits, isKind := strings.CutPrefix(name, string(kind))
		if isKind && marker.Verify(keys, marker.Sum("savepoint", []byte(name)), []byte(tag)) {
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
