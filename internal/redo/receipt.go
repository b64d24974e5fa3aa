package redo

import (
	"fmt"
	"strings"
)

// A participant deletes its record when it commits, so a reader cannot tell a transaction that has
// just ended from one that never was. The same transaction therefore inserts a receipt, which has
// the record's footprint. See "Atomic reads" in docs/design/isolation.md.

const (
	// ReceiptTable is the name of their table in the sidecar database.
	ReceiptTable = "receipt"
	// KeptReceipts is how many of a server's newest receipts always remain.
	KeptReceipts = 1000

	receiptTable = "_pelorus." + ReceiptTable
)

// insertReceipt is the statement of a commit step. UUID_SHORT() increases on each server. Unlike
// AUTO_INCREMENT, it neither uses nor changes the state of the client's session.
const insertReceipt = "INSERT INTO " + receiptTable + " (server_id, number, footprint) " +
	"SELECT @@server_id, UUID_SHORT(), footprint FROM " + redoTable + " WHERE txn_id = id AND seq = 0 FOR UPDATE; "

// The kinds of rows of Probe.
const (
	ProbeServer  = "server"  // has a number above those of all receipts, and read_only
	ProbeRecord  = "record"  // has 0, and a footprint
	ProbeReceipt = "receipt" // has its number, and a footprint
)

// Probe returns a query for all records, and for the newest KeptReceipts receipts above a number.
// Each row has its kind and two further columns.
func Probe(above uint64) string {
	return fmt.Sprintf("SELECT '%s', UUID_SHORT(), CAST(@@GLOBAL.read_only AS BINARY) "+
		"UNION ALL SELECT '%s', 0, footprint FROM "+redoTable+" WHERE seq = 0 "+
		"UNION ALL (SELECT '%s', number, footprint FROM "+receiptTable+
		" WHERE server_id = @@server_id AND number > %d ORDER BY number DESC LIMIT %d)",
		ProbeServer, ProbeRecord, ProbeReceipt, above, KeptReceipts)
}

// SelectOldReceipts returns a query for server_id and number of up to twice limit receipts that no
// reader needs. Those of another server are from earlier primaries, and those from the future
// precede a restart with an earlier time.
func SelectOldReceipts(limit int) string {
	const from = "(SELECT server_id, number FROM " + receiptTable
	const isCurrent = "server_id = @@server_id AND number < UUID_SHORT()"
	return fmt.Sprintf(from+" WHERE "+isCurrent+" ORDER BY number DESC LIMIT %d, %d) UNION ALL "+
		from+" WHERE NOT ("+isCurrent+") LIMIT %[2]d)", KeptReceipts, limit)
}

// DeleteReceipts returns the statement that deletes rows of SelectOldReceipts. It names each key,
// because a range would wait for the receipts of prepared transactions.
func DeleteReceipts(rows [][]string) string {
	keys := make([]string, len(rows))
	for i, row := range rows {
		keys[i] = "server_id = " + row[0] + " AND number = " + row[1]
	}
	// Only the syntax for several tables accepts an index hint.
	where := strings.Join(keys, " OR ")
	return "DELETE " + receiptTable + " FROM " + receiptTable + " FORCE INDEX (PRIMARY) WHERE " + where
}
