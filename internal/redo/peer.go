package redo

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// An agent settles a transaction on the servers of other shards as flavor.ClusterPeerAccount. Every
// agent has that password, so the account can only call the two procedures in this file. They show
// no rows and no statements, list no transactions, and cannot record a commit.
const (
	// PeerQueryProcedure needs a definer who may see all sessions and call flavor.KillProcedure.
	PeerQueryProcedure = flavor.Sidecar + ".peer_query"
	// PeerAbortProcedure needs a definer who is subject to read_only, so that a former primary
	// refuses it.
	PeerAbortProcedure = flavor.Sidecar + ".peer_abort"
)

// PeerQueryDefinition returns the parameters and the body of PeerQueryProcedure.
func PeerQueryDefinition(fl *flavor.Flavor) string {
	return `(question VARBINARY(16), wanted_txn VARBINARY(64), wanted_conn BIGINT UNSIGNED, min_micros BIGINT)
CASE question
WHEN 'decision' THEN SELECT state FROM ` + decisionTable + ` WHERE txn_id = wanted_txn;
WHEN 'record' THEN SELECT COUNT(*) FROM ` + redoTable + ` WHERE txn_id = wanted_txn AND seq = 0;
WHEN 'slow commits' THEN ` + fl.StatesQuery() + ` WHERE TIME >= 2 AND INFO = 'COMMIT';
WHEN 'session' THEN SELECT ID FROM information_schema.PROCESSLIST WHERE ID = wanted_conn;
WHEN 'kill' THEN
  IF EXISTS (SELECT 1 FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = wanted_conn
      AND TIMESTAMPDIFF(MICROSECOND, trx_started, NOW(6)) >= min_micros) THEN
    CALL ` + flavor.KillProcedure + `(wanted_conn, TRUE);
    SELECT wanted_conn;
  END IF;
END CASE`
}

// PeerAbortDefinition returns the parameters and the body of PeerAbortProcedure.
func PeerAbortDefinition() string {
	return `(wanted_txn VARBINARY(64), its_shards BLOB, is_kept BOOL)
BEGIN
  INSERT INTO ` + decisionTable + ` (txn_id, state, participants)
    VALUES (wanted_txn, '` + string(Abort) + `', its_shards);
  IF NOT is_kept THEN DELETE FROM ` + decisionTable + ` WHERE txn_id = wanted_txn; END IF;
END`
}

func peerQuery(question, txnID string, connID uint64, micros int64) string {
	return fmt.Sprintf("CALL %s('%s', %s, %d, %d)", PeerQueryProcedure, question, hex(txnID), connID, micros)
}

// PeerSelectDecision returns a call that yields the state of a decision, if there is one.
func PeerSelectDecision(txnID string) string { return peerQuery("decision", txnID, 0, 0) }

// PeerCountRecord is CountRecord for a peer.
func PeerCountRecord(txnID string) string { return peerQuery("record", txnID, 0, 0) }

// PeerSelectSlowCommits returns a call that yields the connection ID and the state of each COMMIT
// that has run for two seconds.
func PeerSelectSlowCommits() string { return peerQuery("slow commits", "", 0, 0) }

// PeerSelectSession returns a call that yields a row if a connection exists.
func PeerSelectSession(connID uint64) string { return peerQuery("session", "", connID, 0) }

// PeerKillTransaction returns a call that kills an application's connection and yields a row, if
// the connection has an open transaction that is at least ageMicros old. The session's time zone
// must be SYSTEM, which InnoDB uses for these times. InnoDB caches its list of transactions for
// 100 ms or more, so the call can miss one.
func PeerKillTransaction(connID uint64, ageMicros int64) string {
	return peerQuery("kill", "", connID, ageMicros)
}

// PeerInsertAbort is InsertDecision of an abort for a peer.
func PeerInsertAbort(txnID string, participants []string) string {
	return fmt.Sprintf("CALL %s(%s, %s, TRUE)", PeerAbortProcedure, hex(txnID), hex(strings.Join(participants, ",")))
}

// PeerBarrier is Barrier for a peer.
func PeerBarrier(id string) []string {
	return []string{"BEGIN", fmt.Sprintf("CALL %s(%s, '', FALSE)", PeerAbortProcedure, hex(id)), "COMMIT"}
}
