package redo

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// A user's account has no privileges on a lookup table that the user may not use directly, because
// stored code could use them too. The gateway's statements on such a table must still run in the
// user's transaction. They go through a procedure that requires a proof, as the commit steps do.

// StatementProcedure runs a statement with the privileges of its definer. StatementProofProcedure
// checks the proof for it, so that this definer need not be able to read the keys.
const (
	StatementProcedure      = "_pelorus.run_statement"
	StatementProofProcedure = "_pelorus.check_statement"
)

const (
	readStep  = "read"
	writeStep = "write"
)

// CallStatement returns the call that runs sql on the server connection connID, and fails on any
// other. The response is that of sql, if it returns rows, followed by an OK packet. locks says
// whether sql writes or locks rows.
//
// sql must be UTF-8 and qualify its tables. It runs in the session's sql_mode, which the proof does
// not cover. It must therefore have the same tokens in every mode, and so no quoted strings that
// contain outside bytes.
func CallStatement(key []byte, connID uint32, sql []byte, locks bool) []byte {
	step := readStep
	if locks {
		step = writeStep
	}
	return fmt.Appendf(nil, "CALL %s(x'%x', x'%x', x'%x', @@SESSION.sql_mode)",
		StatementProcedure, step, sql, Proof(key, connID, step, "", string(sql)))
}

// StatementDefinition returns the parameter list and body of StatementProcedure.
func StatementDefinition(mariaDB bool) string {
	const text = "CONVERT(statement_text USING utf8mb4)"
	run := []string{"EXECUTE IMMEDIATE " + text}
	if !mariaDB {
		// MySQL prepares only from a user variable. If EXECUTE fails, the statement stays prepared.
		// That is harmless, because the server checks the privileges at each execution.
		const name = "_pelorus_statement"
		run = []string{
			"SET @" + name + " = " + text, "PREPARE " + name + " FROM @" + name, "SET @" + name + " = NULL",
			"EXECUTE " + name, "DEALLOCATE PREPARE " + name,
		}
	}
	// A procedure starts in the sql_mode of its creator, and restores the caller's when it ends.
	return "(step varbinary(8), statement_text longblob, proof varbinary(32), caller_mode text CHARSET ascii) " +
		"BEGIN CALL " + StatementProofProcedure + "(step, '', statement_text, proof); " +
		"SET SESSION sql_mode = caller_mode; " + strings.Join(run, "; ") + "; END"
}

// StatementProofDefinition returns the parameter list and body of StatementProofProcedure. Its
// definer must lack the UPDATE privilege, and all privileges on the tables of the statement.
func StatementProofDefinition(mariaDB bool) string {
	body := proofDeclarations
	if mariaDB {
		body += requireGenuine(meta, "name")
	}
	return stepParameters + body + readKeysIfReading + requireProof() + " " + requireDenied() + " END"
}

// readKeysIfReading precedes requireProof. A plain read would take the transaction's snapshot,
// which a write must not do: a later SELECT would miss the commits in between.
const readKeysIfReading = "IF step = '" + readStep + "' THEN " + readKeys + "; END IF; "

// requireDenied returns a block that fails if a temporary table hides the table of the statement.
// It would receive the lookup rows, so duplicates would pass and the user could read the values.
// Temporary tables skip privilege checks, so only they let this definer prepare the statement.
func requireDenied() string {
	// The procedure has the parameters of a commit step, and gets the statement in the third.
	const text = "CONVERT(shards USING utf8mb4)"
	// The user must not find the values in the variable or in a statement that stays prepared.
	const forget = "SET @_pelorus_probe = NULL; "
	return fmt.Sprintf("BEGIN DECLARE EXIT HANDLER FOR %d ", errno.TableAccessDenied) + forget +
		"DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN " + forget + "RESIGNAL; END; " +
		"SET @_pelorus_probe = " + text + "; " +
		"PREPARE _pelorus_probe FROM @_pelorus_probe; DEALLOCATE PREPARE _pelorus_probe; " +
		signal(errno.PrivilegeNeeded, "Access denied; a temporary table hides a lookup table") + " END;"
}
