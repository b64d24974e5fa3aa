package backend

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file applies read/write splitting to read-only transactions. The first statement decides
// whether a transaction is split. Each shard then joins with a replica if it has a suitable one,
// and keeps that server until the end. See docs/design/read-splitting.md.

// IsSplit reports whether the transaction may have shards that have joined with a replica by
// read/write splitting.
func (t *Txn) IsSplit() bool { return t.isSplit && len(t.shardSessions) > 0 }

// UsesOnlyPrimaries reports whether neither the session's target nor its transaction has selected
// replicas. A single statement can still be split.
func (b *Backend) UsesOnlyPrimaries() bool { return b.Route.Scope.Primary() && !b.Tx.isSplit }

// MaySplitTxn reports whether p would run in a split transaction, which it may have yet to begin.
func (b *Backend) MaySplitTxn(p *plan.Plan) bool {
	t := &b.Tx
	if len(t.shardSessions) > 0 {
		return t.isSplit
	}
	// A query rule is about one statement, and must not take the others along.
	isWanted := b.ReplicaReads.Mode != replicaread.Off && b.Route.Scope.Type == ""
	if !isWanted || !t.clientControlled() || !b.isReadOnlyTxn() {
		return false
	}
	// Only primaries have snapshots that agree across shards, and locks that stop writers.
	needsSnapshot := t.begin.snapshot || b.Atomicity() == vschema.AtomicTransactions
	needsLocks := t.reserved || b.levelOf(p) == levelSerializable
	return p.ReplicaSafe && !needsSnapshot && !needsLocks
}

// isReadOnlyTxn reports whether the client has declared its transaction read-only.
func (b *Backend) isReadOnlyTxn() bool {
	t := &b.Tx
	switch {
	case t.begin.readOnly || t.begin.readWrite:
		return t.begin.readOnly
	case t.next.access != "":
		return t.next.access == readOnly
	}
	// JDBC's setReadOnly sends SET SESSION TRANSACTION READ ONLY.
	return b.Settings != nil && b.Settings.ReadOnly
}

// admitToSplitTxn must precede each statement. It refuses one that a replica would answer wrongly.
// Going on at the primary instead would give the transaction a second snapshot.
func (b *Backend) admitToSplitTxn(p *plan.Plan) error {
	t := &b.Tx
	if len(t.shardSessions) == 0 {
		t.isSplit = b.MaySplitTxn(p) && !b.Route.AvoidsReplicas
		if t.isSplit {
			b.settleWrites() // an earlier statement of the same command may have written
		}
		return nil
	}
	// These include SHOW, queries of system schemas, and queries that assign user variables.
	onlyReads := !p.Writes() && !p.Locks && !p.SameServer
	if t.isSplit && !p.ReplicaSafe && !onlyReads {
		return errcode.New(errcode.SplitTxnOnlyReads)
	}
	return nil
}

// txnEndpoint selects a server of sh for a statement of the session's transaction.
func (b *Backend) txnEndpoint(ctx context.Context, sh *discovery.Shard, write bool) (*discovery.Endpoint, error) {
	mayUseReplica := !write && !b.Route.AvoidsReplicas && !sh.Keyspace.IsSource()
	if b.Tx.isSplit && mayUseReplica {
		if ep := b.cfg.Replicas.Pick(ctx, sh, b.requirements()); ep != nil {
			return ep, nil
		}
	}
	return b.Route.Endpoint(ctx, sh, write)
}
