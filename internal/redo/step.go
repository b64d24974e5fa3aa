package redo

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// The accounts that run application statements have no privileges on the sidecar tables. They reach
// them through a procedure that requires a proof from a gateway or an agent.

// The procedures. CommitProcedure and RecoveryProcedure both have StepDefinition, but only the
// definer of the latter can write to a read-only server.
const (
	CommitProcedure   = "_pelorus.commit_step"
	RecoveryProcedure = "_pelorus.recovery_step"
	ProofProcedure    = "_pelorus.check_proof"
)

// KeysRow names the row of _pelorus.meta with the one or two keys that a server accepts, one after
// the other.
const KeysRow = "commit_keys"

// NoRecord is the error number of Steps.Lock and Steps.Delete if the record does not exist.
const NoRecord = errno.KeyNotFound

// NoSnapshotIsolation is the assignment that lets a MariaDB transaction lock rows which have
// changed since its first read.
const NoSnapshotIsolation = "innodb_snapshot_isolation = OFF"

// Steps builds the calls for one server connection. They fail on any other.
type Steps struct {
	Procedure string
	Key       []byte // see the function Key
	ConnID    uint32
	// SnapshotIsolation is true if the server has innodb_snapshot_isolation.
	SnapshotIsolation bool
}

// Lock returns the call that locks a record. If another session holds the lock, it fails at once
// with NoWaitMySQL or NoWaitMariaDB, except on MySQL 5.7, where it waits.
func (s Steps) Lock(txnID string) string {
	// MariaDB allows no NOWAIT in a procedure.
	return s.call("lock", txnID, "", "innodb_lock_wait_timeout = 0")
}

// Delete returns the call that does the work of DeleteRecord.
func (s Steps) Delete(txnID string) string { return s.call("delete", txnID, "") }

// Snapshot returns the call that makes an open REPEATABLE READ transaction take its snapshot.
func (s Steps) Snapshot() string { return s.call("snapshot", "", "") }

// Commit returns the call that inserts a commit decision, like InsertDecision, and commits.
func (s Steps) Commit(txnID string, participants []string) string {
	return s.call("commit", txnID, strings.Join(participants, ","))
}

// call returns the call of a step. settings are variable assignments that MariaDB applies for its
// duration.
func (s Steps) call(step, txnID, participants string, settings ...string) string {
	if s.SnapshotIsolation {
		// A step locks a record or meets a decision that was committed after the application's
		// first read. With snapshot isolation, the server would roll back the whole transaction.
		settings = append(settings, NoSnapshotIsolation)
	}
	prefix := ""
	if len(settings) > 0 {
		prefix = "/*M!100300 SET STATEMENT " + strings.Join(settings, ", ") + " FOR */ "
	}
	return fmt.Sprintf("%sCALL %s(x'%x', x'%x', x'%x', x'%x')", prefix, s.Procedure, step, txnID, participants,
		Proof(s.Key, s.ConnID, step, txnID, participants))
}

// Proof returns the value that ProofProcedure requires on the connection connID for its other three
// arguments. It is a nested hash, because the servers have no HMAC function.
func Proof(key []byte, connID uint32, step, txnID, argument string) [sha256.Size]byte {
	inner := sha256.Sum256(fmt.Appendf(nil, "%s%d:%X:%X:%X", key, connID, step, txnID, argument))
	return sha256.Sum256(slices.Concat(key, inner[:]))
}

const (
	meta     = "_pelorus.meta"
	readKeys = "SELECT MAX(value) INTO k FROM " + meta + " WHERE name = '" + KeysRow + "' LIMIT 1"
	// plainEnd overrides completion_type.
	plainEnd = " AND NO CHAIN NO RELEASE"
)

const stepParameters = "(step varbinary(8), id varbinary(64), shards longblob, proof varbinary(32)) "

// StepDefinition returns the parameter list and body of CommitProcedure and RecoveryProcedure.
func StepDefinition() string {
	const record = " FROM " + redoTable + " WHERE txn_id = id AND seq = 0"
	const decide = "INSERT INTO " + decisionTable + " (txn_id, state, participants) VALUES (id, 'commit', shards); "
	return stepParameters + "steps: BEGIN DECLARE n int DEFAULT 1; " +
		// This step changes and shows nothing, so it needs no proof.
		"IF step = 'snapshot' THEN SELECT COUNT(*) INTO n FROM " + meta + " WHERE name = '' LIMIT 1; " +
		"LEAVE steps; END IF; " +
		"CALL " + ProofProcedure + "(step, id, shards, proof); " +
		"CASE step WHEN 'hold' THEN " + insertReceipt + "DELETE" + record + "; IF ROW_COUNT() = 1 THEN " +
		holdBody() + " ELSE SET n = 0; END IF; " +
		"WHEN 'commit' THEN " + decide + "COMMIT" + plainEnd + "; LEAVE steps; " +
		"WHEN 'delete' THEN " + insertReceipt + "DELETE" + record + "; SET n = ROW_COUNT(); " +
		"WHEN 'batch' THEN " + advanceBatch + "IF ROW_COUNT() <> 1 THEN " +
		signal(NoRecord, "this attempt does not own the position") + " END IF; " +
		"WHEN 'lock' THEN SELECT COUNT(*) INTO n" + record +
		" LIMIT 1 FOR UPDATE /*!80001 NOWAIT */; " +
		"END CASE; IF n <> 1 THEN " + signal(NoRecord, "the redo record does not exist") + " END IF; END"
}

// ProofDefinition returns the parameter list and body of ProofProcedure. Its definer must lack the
// UPDATE privilege.
func ProofDefinition(mariaDB bool) string {
	body := proofDeclarations
	if mariaDB {
		body += requireGenuine(meta, "name") + "IF step = 'commit' THEN " + requireGenuine(decisionTable, "txn_id") +
			"ELSE " + requireGenuine(redoTable, "txn_id") + "END IF; "
	}
	read := readKeys
	if mariaDB {
		// MariaDB adds the row of a SELECT ... INTO to the affected rows of the CALL, which the
		// client of that step sees. The subquery locks the row, so the other steps avoid it.
		read = "IF step = '" + RoutineStep + "' THEN SET k = (SELECT MAX(value) FROM " + meta + " WHERE name = '" +
			KeysRow + "'); ELSE " + readKeys + "; END IF"
	}
	return stepParameters + body + read + "; " + requireProof() + " " + refuseWhileDraining() + " END"
}

// drainName follows the key in the name of the lock that an agent holds before a planned fence.
const drainName = "drain"

// Drain returns the statement after which no participant can be prepared, for as long as its
// connection stays open. keys must be all that the server accepts.
func Drain(keys ...[]byte) string {
	names := make([]string, len(keys))
	for i, key := range keys {
		names[i] = fmt.Sprintf("%x", sha256.Sum256([]byte(string(key)+drainName)))
	}
	return ChangeLocks(names, nil)
}

// refuseWhileDraining returns a statement that fails a hold step after Drain, with the error of a
// fenced server. The variable k must have the keys.
func refuseWhileDraining() string {
	return "IF step = 'hold' AND IS_USED_LOCK(SHA2(CONCAT(LEFT(k, 32), '" + drainName + "'), 256)) THEN " +
		signal(errno.OptionPrevents, "The server is about to become read-only") + " END IF;"
}

// RoutineStep is the first argument of ProofProcedure for a statement that changes a routine.
const RoutineStep = "routine"

const proofDeclarations = "BEGIN DECLARE k varbinary(64); DECLARE message longblob DEFAULT " +
	"CONCAT(CONNECTION_ID() & 4294967295, ':', HEX(step), ':', HEX(id), ':', HEX(shards)); "

// requireGenuine returns a block that fails if a temporary table hides a table. On MariaDB, any
// user can rename one to that name. Only a temporary table lets the UPDATE pass.
func requireGenuine(table, column string) string {
	tableDenied := fmt.Sprintf("%d, %d", errno.TableAccessDenied, errno.OptionPrevents) // by privileges or by read_only
	return "BEGIN DECLARE EXIT HANDLER FOR " + tableDenied + " BEGIN END; UPDATE " + table + " SET " + column +
		" = '' WHERE 0; " + signal(errno.PrivilegeNeeded, "Access denied; a temporary table hides "+table) + " END; "
}

// requireProof returns a statement that fails unless the proof matches one of the server's keys. It
// reads them only if those in the variable k do not match.
func requireProof() string {
	deny := signal(errno.PrivilegeNeeded, "Access denied; the proof does not match the app password of this server")
	matches := func(key string) string {
		return "proof = UNHEX(SHA2(CONCAT(" + key + ", UNHEX(SHA2(CONCAT(" + key + ", message), 256))), 256))"
	}
	ifWrong := "IF (" + matches("LEFT(k, 32)") + " OR " + matches("RIGHT(k, 32)") + ") IS NOT TRUE THEN "
	// The transaction's snapshot may be older than the key. A locking read sees the newest row.
	return ifWrong + readKeys + " LOCK IN SHARE MODE; " + ifWrong + deny + " END IF; END IF;"
}

func signal(number int, text string) string {
	return fmt.Sprintf("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %d, MESSAGE_TEXT = '%s';", number, text)
}
