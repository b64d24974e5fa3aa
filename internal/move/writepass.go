package move

import (
	"crypto/sha256"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// A write pass is a row that switches the write blocks of many tables off. A cutover can therefore
// create the triggers while applications write, and then stop all writes with one DELETE.
const (
	// WritePassTable has the passes of a server.
	WritePassTable = "_pelorus.write_pass"
	// WritePassTableDefinition lists the columns and keys of WritePassTable.
	WritePassTableDefinition = "id varbinary(32) NOT NULL, PRIMARY KEY (id)"
)

// WritePass returns the pass for one side of a workflow. side tells the two apart if they can be on
// the same server.
func WritePass(workflow, side string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(workflow+" "+side)))
}

// ListWritePassesSQL is a query for all passes of a server. It takes no row locks.
const ListWritePassesSQL = "SELECT id FROM " + WritePassTable

// GrantWritePassSQL returns an idempotent statement that stores a pass.
func GrantWritePassSQL(pass string) string {
	// Unlike REPLACE, this does not wait for the transactions that are using the pass.
	return "INSERT IGNORE INTO " + WritePassTable + " (id) VALUES (" + value.String(pass) + ")"
}

// RevokeWritePassSQL returns an idempotent statement that deletes a pass. It waits for all
// transactions that have written with the pass.
func RevokeWritePassSQL(pass string) string {
	return "DELETE FROM " + WritePassTable + " WHERE id = " + value.String(pass)
}

// unlessPassSQL returns the part of a trigger that runs a statement if a pass is missing.
func unlessPassSQL(pass, statement string) string {
	return "BEGIN DECLARE passes int DEFAULT 0; " +
		// A completed import can leave its write blocks on the source, but drops the table.
		fmt.Sprintf("DECLARE CONTINUE HANDLER FOR %d, %d SET passes = 0; ", errno.NoSuchTable, errno.NoSuchDatabase) +
		// A locking read ignores the transaction's snapshot, and makes the revocation wait.
		"SELECT COUNT(*) INTO passes FROM " + WritePassTable + " WHERE id = " + value.String(pass) +
		" LIMIT 1 LOCK IN SHARE MODE; IF passes = 0 THEN " + statement + " END IF; END;"
}
