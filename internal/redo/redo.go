// Package redo defines the records that make a multi-shard transaction atomic, even if any process
// or server crashes at any point.
//
// The first participant is the coordinator. It inserts the commit decision into `_pelorus.decision`
// on its shard, inside its own transaction, so committing that transaction decides the outcome.
// Every other participant saves the statements it ran as a redo record in `_pelorus.redo` on its
// own shard.
//
// Before the decision, each participant deletes its record inside its transaction. A record that
// exists therefore means "not committed on this shard". A locked record means that the transaction,
// or a replay of it, is still open. To end an abandoned transaction, recovery inserts an "abort"
// decision. The primary key allows only one decision per transaction.
//
// A prepared participant waits for the decision inside a procedure; see Steps.Hold.
//
// A record is a single row, and every locking access specifies its full primary key. InnoDB thus
// takes only record locks, and no gap locks that would block other transactions' records. The
// statements of a large transaction are in further rows; see Manifest.
//
// The package builds SQL and encodes records, but performs no I/O. Gateways write the records and
// agents replay them.
package redo

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	enchex "encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// Kind says what a replay does with a Statement.
type Kind uint8

// The kinds. Checks follow all other statements of a record.
const (
	// Execute is for a write or a setting.
	Execute Kind = iota
	// RemoveNewRows is for a query that returns a DELETE statement for each row of a table. A
	// replay runs those of the rows that it has added itself, at most Affected of them.
	RemoveNewRows
	// CheckBefore and CheckAfter are for a query whose rows must have the statement's Digest, as
	// they are committed and as the replay has left them. See package rowcheck.
	CheckBefore
	CheckAfter
	// Unchecked has no SQL. It says that the checks do not cover all rows of the transaction, so
	// that only an operator can accept a replay.
	Unchecked
	// CheckChanges and CheckOverwritten are for a query that can also return rows which the
	// transaction has not touched. Digest covers only those that it has changed: their old and new
	// values, or only the old values and the number of new rows.
	CheckChanges
	CheckOverwritten
	// CheckOnDelete and CheckOnUpdate have the name of a table of Database in the place of SQL.
	// They count as Unchecked if such a change of that table cascades into another database.
	CheckOnDelete
	CheckOnUpdate
	kindCount
)

// IsCheck reports whether a statement of this kind changes nothing.
func (k Kind) IsCheck() bool { return k >= CheckBefore }

// Statement is one step of a replay, with the context that it needs.
type Statement struct {
	Kind Kind
	SQL  []byte
	// Database is the default database, or "" for that of the Record.
	Database string
	// InsertID is the first auto-increment value generated, or 0. A replay sets insert_id to it.
	InsertID uint64
	// UnixMicro is the gateway's time at the start of the statement, in microseconds, or 0. A
	// replay sets timestamp to it.
	UnixMicro int64
	// Affected is the number of rows changed, or matched if Found is set, which is for an UPDATE
	// with CLIENT_FOUND_ROWS. -1 means unknown.
	Affected int64
	Found    bool
	// Digest is the original result of a check.
	Digest uint64
}

// SetupSQL returns the SET statements that a replay runs before the statement.
func (s *Statement) SetupSQL() []string {
	var out []string
	if s.UnixMicro > 0 {
		out = append(out, fmt.Sprintf("SET timestamp = %d.%06d", s.UnixMicro/1e6, s.UnixMicro%1e6))
	}
	if s.InsertID > 0 {
		out = append(out, fmt.Sprintf("SET insert_id = %d", s.InsertID))
	}
	return out
}

// MatchesReplay reports whether a replay affected as many rows as the original execution. affected
// and info must come from a connection without CLIENT_FOUND_ROWS. A mismatch means that other
// transactions changed the rows in between.
func (s *Statement) MatchesReplay(affected uint64, info string) bool {
	// The words of an UPDATE's info string depend on lc_messages, but the matched rows come first.
	counts := strings.FieldsFunc(info, func(r rune) bool { return r < '0' || r > '9' })
	if s.Found && len(counts) > 0 {
		affected, _ = strconv.ParseUint(counts[0], 10, 64) // it has only digits
	}
	return s.Affected < 0 || uint64(s.Affected) == affected
}

// Record is the redo record of one participant in a transaction.
type Record struct {
	TxnID string // at most 64 bytes
	// Participant and Coordinator are KEYSPACE/SHARD.
	Participant, Coordinator string
	Term                     uint64
	// ConnID is the server connection ID of the participant's transaction. CoordConnID is the same
	// for the coordinator, on the coordinator's server.
	ConnID, CoordConnID uint64
	// Database is the default database of the statements that name none.
	Database string
	// Settings is the SET statement that the statements ran under, "" for none.
	Settings   string
	Statements []Statement
	// Manifest replaces Statements if they have been saved in parts. Otherwise it is nil.
	Manifest *Manifest
	// Branches is the number of the transaction's shards in the participant's keyspace, or 0 if the
	// coordinator is one of them. A reader of that keyspace's binlogs cannot see the decision, and
	// needs the number to know when it has the whole transaction.
	Branches int
	// Account is the server account that has run the statements, or "" if it is not a user's.
	Account string
	// Footprint is the encoded footprint.Footprint of the whole transaction.
	Footprint string
	// Key is the signing key (see the function Key). If it is nil, the record is unsigned.
	Key []byte
}

// Decision is the outcome of a transaction: commit or abort.
type Decision string

// The two decisions.
const (
	Commit Decision = "commit"
	Abort  Decision = "abort"
)

// Table and DecisionTable are the names of the redo and decision tables in the sidecar database.
const Table, DecisionTable = "redo", "decision"

const (
	redoTable     = "_pelorus." + Table
	decisionTable = "_pelorus." + DecisionTable
)

// InsertRecord returns the statement that saves a record.
func InsertRecord(r *Record) []byte { return AppendRecord(nil, RecordValues(r)) }

// RecordValues encodes a record for AppendRecord.
func RecordValues(r *Record) []byte {
	packed := pack(r.Statements, r.Database)
	settings := r.Settings
	if r.Account != "" {
		settings = cmp.Or(settings, noSettings) + accountBegin + r.Account + signEnd
	}
	if r.Branches > 1 {
		settings = cmp.Or(settings, noSettings) + branchesBegin + strconv.Itoa(r.Branches) + signEnd
	}
	if r.Manifest != nil {
		packed = r.Manifest.pack()
	}
	if r.Key != nil {
		settings = r.sign(settings, packed)
	}
	b := fmt.Appendf(make([]byte, 0, 2*(len(packed)+len(settings))+256), "(%s, 0, %d, %s, %s, %d, %d, %s, %s, %s, x'",
		hex(r.TxnID), r.Term, hex(r.Participant), hex(r.Coordinator), r.ConnID, r.CoordConnID, hex(r.Database),
		hex(settings), hex(r.Footprint))
	return append(enchex.AppendEncode(b, packed), "')"...)
}

// branchesBegin starts the comment after the settings that has Record.Branches.
const branchesBegin = " /* branches "

// Branches returns Record.Branches from the settings column of a record whose coordinator is in
// another keyspace.
func Branches(settings string) int {
	// The settings can have a client's strings, so only their end counts.
	if at := strings.LastIndex(settings, signBegin); at >= 0 {
		settings = settings[:at]
	}
	at := strings.LastIndex(settings, branchesBegin)
	if at < 0 {
		return 1
	}
	n, _ := strconv.Atoi(strings.TrimSuffix(settings[at+len(branchesBegin):], signEnd)) // 0 if it is no number
	return max(n, 1)
}

// accountBegin starts the comment after the settings that has Record.Account.
const accountBegin = " /* account "

// accountPattern is anchored at the end of the settings, because they can have a client's strings.
var accountPattern = regexp.MustCompile(regexp.QuoteMeta(accountBegin) + `(\w+) \*/(?: /\* \w+ \w+ \*/)*$`)

// Account returns Record.Account from the settings column of a record.
func Account(settings string) string {
	if match := accountPattern.FindStringSubmatch(settings); match != nil {
		return match[1]
	}
	return ""
}

// AppendRecord adds a record to a statement that saves records. An empty insert starts a new one.
func AppendRecord(insert, values []byte) []byte {
	separator := ", "
	if len(insert) == 0 {
		separator = "INSERT INTO " + redoTable +
			" (txn_id, seq, term, participant, coordinator, conn_id, coord_conn_id, db, settings, footprint, " +
			"statement) VALUES "
	}
	return append(append(slices.Grow(insert, len(separator)+len(values)), separator...), values...)
}

// rowAgeMicros is the age of a record, part or decision. A difference of local times would jump by
// an hour when daylight saving time begins, and recovery would delete what a running commit needs.
const rowAgeMicros = "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))" +
	" - CAST(UNIX_TIMESTAMP(created_at) * 1000000 AS SIGNED))"

// SelectHeaders returns a query for the oldest records, without their statements. The columns are
// txn_id, participant, coordinator, term, conn_id, coord_conn_id and the age in microseconds.
// Records of the excluded coordinators are omitted.
func SelectHeaders(limit int, excluded ...string) string {
	where := " WHERE seq = 0"
	if len(excluded) > 0 {
		where += " AND coordinator NOT IN (" + literals(excluded) + ")"
	}
	return fmt.Sprintf(
		"SELECT txn_id, participant, coordinator, term, conn_id, coord_conn_id, "+rowAgeMicros+
			" FROM "+redoTable+where+" ORDER BY created_at LIMIT %d", limit)
}

// LockRecord returns a query that locks a record and reads db, settings and statement (see Unpack).
// If another session holds the lock, the query fails immediately with NoWaitMySQL or NoWaitMariaDB,
// except on MySQL 5.7, where it waits. An empty result means that the transaction is finished on
// this shard.
func LockRecord(txnID string) string {
	return SelectRecord(txnID) + forUpdate
}

const forUpdate = " FOR UPDATE /*!80001 NOWAIT *//*M!100300 NOWAIT */"

// SelectRecord is like LockRecord but neither takes nor waits for the lock.
func SelectRecord(txnID string) string {
	return "SELECT db, settings, statement FROM " + redoTable + whereTxn(txnID) + " AND seq = 0"
}

// CountByCoordinators returns a query that counts the records awaiting a decision from the given
// coordinators. The list must not be empty.
func CountByCoordinators(coordinators []string) string {
	return "SELECT COUNT(*) FROM " + redoTable + " WHERE seq = 0 AND coordinator IN (" + literals(coordinators) + ")"
}

// DeleteRecord returns the statement that deletes a record. Inside the participant's transaction it
// must affect exactly one row. Zero rows means that recovery has ended the transaction.
func DeleteRecord(txnID string) string {
	return "DELETE FROM " + redoTable + whereTxn(txnID) + " AND seq = 0"
}

// Reassign returns the statement that makes a shard both participant and coordinator of a restored
// record, and detaches it from its connections. It invalidates the signature.
func Reassign(txnID, shard string) string {
	return "UPDATE " + redoTable + " SET participant = " + hex(shard) + ", coordinator = " + hex(shard) +
		", conn_id = 0, coord_conn_id = 0" + whereTxn(txnID) + " AND seq = 0"
}

// CountRecord returns a query that checks whether a participant still has a transaction's record,
// locked or not.
func CountRecord(txnID string) string {
	return "SELECT COUNT(*) FROM " + redoTable + whereTxn(txnID) + " AND seq = 0"
}

// InsertDecision returns the statement that records a decision. A duplicate key error (1062) means
// that a decision already exists.
func InsertDecision(txnID string, v Decision, participants []string) string {
	return fmt.Sprintf("INSERT INTO "+decisionTable+" (txn_id, state, participants) VALUES (%s, '%s', %s)",
		hex(txnID), v, hex(strings.Join(participants, ",")))
}

// ConfirmCommit returns an UPDATE that affects one row if the decision is commit, and none if it is
// abort or missing. The UPDATE waits for a commit in progress. Because it is a write, its semi-sync
// ACK also covers the decision. A restarted server therefore cannot confirm a decision that no
// replica has received.
func ConfirmCommit(txnID string) string {
	return "UPDATE " + decisionTable + " SET created_at = created_at + INTERVAL 1 MICROSECOND" + whereTxn(txnID) +
		" AND state = '" + string(Commit) + "'"
}

// SelectOldDecisions returns a query for the oldest decisions: txn_id, state and participants
// (comma-separated). It includes commits older than commitAge and aborts older than abortAge, both
// in seconds. The row of MarkFailing stays as long as its record.
func SelectOldDecisions(commitAge, abortAge, limit int) string {
	return fmt.Sprintf("SELECT txn_id, state, participants FROM "+decisionTable+
		" WHERE "+rowAgeMicros+" > IF(state = 'commit', %d, %d) * 1000000 AND txn_id NOT IN (SELECT CAST(CONCAT('"+
		failingPrefix+"', SHA2(r.txn_id, 224)) AS BINARY) FROM "+redoTable+" r) ORDER BY created_at LIMIT %d",
		commitAge, abortAge, limit)
}

// DeleteDecision returns the statement that deletes a decision. Run it only when no participant has
// a record of the transaction.
func DeleteDecision(txnID string) string { return "DELETE FROM " + decisionTable + whereTxn(txnID) }

// DeleteDecisions is like DeleteDecision for several transactions. The list must not be empty.
func DeleteDecisions(txnIDs []string) string {
	return "DELETE FROM " + decisionTable + " WHERE txn_id IN (" + literals(txnIDs) + ")"
}

// Barrier returns a transaction with no net effect. Once it commits, everything previously visible
// on the server is acknowledged as the shard's durability policy requires. This matters because a
// restarted server exposes commits that may not have reached any replica. id must be unused.
func Barrier(id string) []string {
	return []string{"BEGIN", InsertDecision(id, Abort, nil), DeleteDecision(id), "COMMIT"}
}

// SelectSessions returns a query that lists which of the connection IDs exist. The list must not be
// empty.
func SelectSessions(connIDs []uint64) string {
	b := []byte("SELECT ID FROM information_schema.PROCESSLIST WHERE ID IN (")
	for i, id := range connIDs {
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendUint(b, id, 10)
	}
	return string(append(b, ')'))
}

// packVersion is the first byte of a record that has its statements in its own row. They follow in
// the encoding of AppendStatement.
const packVersion = 7

// ErrInvalidEncoding means that a record's statements cannot be decoded.
var ErrInvalidEncoding = errors.New("cannot decode the redo record's statements")

// Pack encodes statements for a record.
func Pack(statements []Statement) []byte { return pack(statements, "") }

// pack omits the database of the statements for which it is the record's.
func pack(statements []Statement, recordDatabase string) []byte {
	b := []byte{packVersion}
	for _, s := range statements {
		if s.Database == recordDatabase {
			s.Database = ""
		}
		b = AppendStatement(b, &s)
	}
	return b
}

// Unpack decodes the output of Pack.
func Unpack(b []byte) ([]Statement, error) {
	if len(b) == 0 || b[0] != packVersion {
		return nil,
			fmt.Errorf("%w: the data is empty or was written by another release; resolve the transaction with an "+
				"agent of that release", ErrInvalidEncoding)
	}
	statements, err := ReadStatements(bytes.NewReader(b[1:]))
	if err != nil && !errors.Is(err, ErrInvalidEncoding) { // a varint has overflowed
		return nil, fmt.Errorf("%w: %w", ErrInvalidEncoding, err)
	}
	return statements, err
}

// failingPrefix starts the ID of a row of the decision table which says that a record cannot be
// replayed. The rest is the SHA-224 of the record's ID. Like any abort, the row is deleted when it
// is an hour old, and the next attempt then inserts it again.
const failingPrefix = "failing-"

func failingID(txnID string) string {
	return fmt.Sprintf("%s%x", failingPrefix, sha256.Sum224([]byte(txnID)))
}

// MarkFailing returns the statement that tells gateways that a record may stay for long.
func MarkFailing(txnID string) string {
	return InsertDecision(failingID(txnID), Abort, nil) + " ON DUPLICATE KEY UPDATE state = state"
}

// isFailing is a condition on a row of the redo table. It holds if MarkFailing has run.
const isFailing = "EXISTS (SELECT 1 FROM " + decisionTable + " d WHERE d.txn_id = CAST(CONCAT('" + failingPrefix +
	"', SHA2(" + Table + ".txn_id, 224)) AS BINARY))"

// SelectAwaited returns a query for the IDs of the records for which work on some tables must wait.
// It omits the failing records of other tables, which may stay for long.
func SelectAwaited(tables footprint.Set) string {
	return "SELECT txn_id FROM " + redoTable + " WHERE seq = 0 AND (" + tables.Condition("footprint") + " OR NOT " +
		isFailing + ")"
}

func whereTxn(txnID string) string { return " WHERE txn_id = " + hex(txnID) }

// literals formats the values of an IN list.
func literals(list []string) string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = hex(s)
	}
	return strings.Join(out, ", ")
}

// hex formats bytes as a literal that is independent of sql_mode and character set.
func hex[T string | []byte](s T) string {
	if len(s) == 0 {
		return "''"
	}
	return "x'" + enchex.EncodeToString([]byte(s)) + "'"
}
