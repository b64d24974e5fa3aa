package undolog

// origin is the evidence in a binlog of who has written a transaction. The binlog does not name the
// account.
type origin struct {
	// isLabeled is true if a statement has the label of a gateway.
	isLabeled bool
	// isBranch is true if the transaction is a part of a gateway's atomic commit, or its replay.
	isBranch bool
	// checksKeys is true if it has changed a user's table with foreign_key_checks on.
	checksKeys bool
	// isStream is true if it has saved the position of a stream.
	isStream bool
}

// isClient reports whether the transaction is known to be a client's. No other may be listed or
// undone: the undo of a batch that a workflow has copied would delete live rows.
//
// Only gateways write labels and commit records. That leaves stored code and clients that bypass
// the gateways, which the foreign key checks tell from Pelorus's own writers. Those copy rows in
// any order, so all of them have the checks off; see applier.SessionSQL. A transaction without any
// of the three signs may still be a client's, but nothing shows it.
func (o origin) isClient() bool {
	hasEvidence := o.isLabeled || o.isBranch || o.checksKeys
	return hasEvidence && !o.isStream
}
