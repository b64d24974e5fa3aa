package redo

import (
	"bytes"
	"crypto/aes"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// A gateway that runs stored code must use the definer's privileges on the caller's connection.
// Each user therefore has a procedure that runs a statement as that user, if a gateway has sealed
// it. See docs/design/privileges.md.

const (
	// DispatchProcedure calls the procedure of a user. Without it, each user would need EXECUTE on
	// the procedure of every other.
	DispatchProcedure = "_pelorus.run_as"
	// UnsealProcedure decrypts a statement and checks its proof.
	UnsealProcedure = "_pelorus.unseal_statement"
	// UserProcedurePrefix precedes the account's name in the name of its procedure.
	UserProcedurePrefix = "as_"
	// OutcomeColumn names the first column of the last result of a DefinerCall. The columns have
	// ROW_COUNT(), LAST_INSERT_ID() and FOUND_ROWS() of the statement.
	OutcomeColumn = "_pelorus_outcome"
)

// SecretVariable has the key of the next DefinerCall on a connection. NewSecret assigns it.
//
// The caller's other sessions can see every statement of the connection, but no result. They never
// learn the key, and the call clears the variable. They can therefore neither read nor repeat it.
const (
	SecretVariable = "@_pelorus_secret"
	NewSecret      = "SET " + SecretVariable + " = RANDOM_BYTES(16)"
)

// definerStatement names the prepared statement on MySQL, and the variable that has its text.
const definerStatement = "_pelorus_definer"

// DefinerCall is a statement that runs with the privileges of another user than the connection's.
type DefinerCall struct {
	// Account is the server account of that user.
	Account string
	// SQL must qualify its tables and routines. It runs in the session's sql_mode and character
	// set.
	SQL []byte
	// Locks is true if SQL must not take the transaction's snapshot.
	Locks bool
	// ListsWarnings adds the result of SHOW WARNINGS after the results of SQL.
	ListsWarnings bool
}

// Text returns the call for the server connection connID, whose SecretVariable has the value
// secret. If the call fails, the statements of AfterFailedCall must precede any of the user's.
func (d DefinerCall) Text(key []byte, connID uint32, secret []byte) ([]byte, error) {
	step := readStep
	if d.Locks {
		step = writeStep
	}
	sealed, err := seal(secret, d.SQL)
	if err != nil {
		return nil, err
	}
	proof := Proof(key, connID, step, d.Account+string(secret), string(d.SQL))
	return fmt.Appendf(nil, "CALL %s(x'%x', x'%x', x'%x', x'%x', %t, @@SESSION.sql_mode, "+
		"@@SESSION.character_set_client, @@SESSION.collation_connection)",
		DispatchProcedure, d.Account, step, sealed, proof, d.ListsWarnings), nil
}

// seal encrypts text for FROM_BASE64(AES_DECRYPT(...)).
//
// MariaDB 10.11 has only the mode ECB, in which equal blocks stay equal. A caller could pass
// guesses as an argument, and look for the block of a secret value among them. Each block
// therefore starts with its number, written in the white space that FROM_BASE64 skips.
func seal(secret, text []byte) ([]byte, error) {
	cipher, err := aes.NewCipher(secret)
	if err != nil {
		return nil, fmt.Errorf("encrypt a statement of stored code: %w", err)
	}
	const digits = " \t\r\n"
	encoded := base64.StdEncoding.AppendEncode(nil, text)
	width := aes.BlockSize / 2 // of the number; a long text needs more digits
	for width < aes.BlockSize-1 && len(encoded) > (aes.BlockSize-width)<<(2*width) {
		width++
	}
	out := make([]byte, 0, 2*len(encoded)+2*aes.BlockSize)
	for number := 0; len(encoded) > 0; number++ {
		for i := range width {
			out = append(out, digits[number>>(2*i)%len(digits)])
		}
		n := min(aes.BlockSize-width, len(encoded))
		out = append(out, encoded[:n]...)
		encoded = encoded[n:]
	}
	padding := aes.BlockSize - len(out)%aes.BlockSize
	out = append(out, bytes.Repeat([]byte{byte(padding)}, padding)...)
	for at := 0; at < len(out); at += aes.BlockSize {
		cipher.Encrypt(out[at:], out[at:])
	}
	return out, nil
}

// Conceal returns sql in a form that performance_schema.processlist does not reveal. On MySQL, that
// table shows a user the first 1,024 bytes of whatever its connections run, even as a definer.
func Conceal(sql []byte, mariaDB bool) []byte {
	if mariaDB {
		return sql
	}
	return fmt.Appendf(nil, "/*%1024s*/ %s", "", sql)
}

// AfterFailedCall returns the statements that remove the key and the text which a failed
// DefinerCall can leave in the session. A handler could not do that, because none catches KILL.
func AfterFailedCall() []string {
	statements := []string{"SET " + SecretVariable + " = NULL, @" + definerStatement + " = NULL, " +
		"@_pelorus_statement = NULL, @_pelorus_probe = NULL"}
	for _, name := range []string{definerStatement, "_pelorus_statement"} {
		// DEALLOCATE alone would fail if there is no such statement.
		statements = append(statements, "PREPARE "+name+" FROM 'DO 0'", "DEALLOCATE PREPARE "+name)
	}
	return statements
}

// UserProcedure returns the name of the procedure of a user's account.
func UserProcedure(account string) string { return "_pelorus." + UserProcedurePrefix + account }

const callParameters = "step varbinary(8), sealed longblob, proof varbinary(32), lists_warnings bool, " +
	"caller_mode blob, caller_charset blob, caller_collation blob"

// DispatchDefinition returns the parameter list and body of DispatchProcedure. It checks nothing,
// because a user can also call its own procedure directly.
func DispatchDefinition() string {
	quoted := func(name string) string { return "'x''', HEX(" + name + "), ''''" }
	arguments := []string{
		quoted("step"), quoted("sealed"), quoted("proof"), "lists_warnings IS TRUE",
		quoted("caller_mode"), quoted("caller_charset"), quoted("caller_collation"),
	}
	return "(account varbinary(32), " + callParameters + ") BEGIN SET @_pelorus_call = CONCAT('CALL _pelorus.`" +
		UserProcedurePrefix + "', REPLACE(CONVERT(account USING ascii), '`', ''), '`(', " +
		strings.Join(arguments, ", ', ', ") + ", ')'); PREPARE _pelorus_call FROM @_pelorus_call; " +
		"SET @_pelorus_call = NULL; EXECUTE _pelorus_call; DEALLOCATE PREPARE _pelorus_call; END"
}

// UserDefinition returns the parameter list and the body of UserProcedure.
func UserDefinition(account string, mariaDB bool) (parameters, body string) {
	prepare, execute, deallocate := "", "EXECUTE IMMEDIATE statement_text; ", ""
	if !mariaDB {
		const name = definerStatement
		prepare = "SET @" + name + " = statement_text; PREPARE " + name + " FROM @" + name + "; " +
			"SET @" + name + " = NULL; "
		execute = "EXECUTE " + name + "; "
		deallocate = "DEALLOCATE PREPARE " + name + "; "
	}
	// The OK packet of a CALL has neither the statement's insert ID nor, on MariaDB, its count. Any
	// statement but this one would clear the warnings, and so would IF.
	execute += "GET DIAGNOSTICS n = ROW_COUNT; "
	// A procedure starts with the settings of its creator, and restores the caller's when it ends.
	// The server parses a binary text in character_set_client, without converting it.
	return "(" + callParameters + ")", "BEGIN DECLARE statement_text longblob; DECLARE n bigint; " +
		"CALL " + UnsealProcedure + "(step, " + value.String(account) + ", sealed, proof, statement_text); " +
		"SET SESSION character_set_client = caller_charset, SESSION collation_connection = caller_collation, " +
		"SESSION sql_mode = caller_mode; " + prepare +
		"IF lists_warnings THEN " + execute + "SHOW WARNINGS; ELSE " + execute + "END IF; " + deallocate +
		"SELECT CAST(n AS BINARY) AS " + OutcomeColumn + ", CAST(LAST_INSERT_ID() AS BINARY), " +
		"CAST(FOUND_ROWS() AS BINARY) LIMIT 1; END"
}

// UnsealDefinition returns the parameter list and body of UnsealProcedure. Its definer must lack
// the UPDATE privilege.
func UnsealDefinition(mariaDB bool) string {
	// The proof covers the decrypted text, so a wrong key or mode cannot run anything else.
	decrypt := "SET shards = FROM_BASE64(AES_DECRYPT(sealed, secret)); "
	check := proofDeclarations
	if mariaDB {
		check += requireGenuine(meta, "name")
	} else {
		decrypt = "BEGIN DECLARE previous blob DEFAULT @@SESSION.block_encryption_mode; " +
			"SET SESSION block_encryption_mode = 'aes-128-ecb'; " + decrypt +
			"SET SESSION block_encryption_mode = previous; END; "
	}
	// proofDeclarations reads the variables step, id and shards.
	return "(step varbinary(8), account varbinary(32), sealed longblob, proof varbinary(32), OUT shards longblob) " +
		"BEGIN DECLARE secret varbinary(16) DEFAULT " + SecretVariable + "; " +
		"DECLARE id varbinary(64) DEFAULT CONCAT(account, secret); SET " + SecretVariable + " = NULL; " + decrypt +
		check + readKeysIfReading + requireProof() + " END; END"
}
