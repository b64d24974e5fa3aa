package backend

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
)

// This file has the snapshots that are at a position of a merged binlog. See package readlock.

// BeginSnapshot begins a REPEATABLE READ transaction with a consistent snapshot of a keyspace. The
// session must have no transaction other than that of an earlier call, whose connections it reuses.
// After an error, the caller must roll back.
func (b *Backend) BeginSnapshot(keyspace string) (terms map[string]uint64, _ error) {
	b.Tx.open(characteristics{isolation: repeatableRead}, beginOptions{snapshot: true})
	b.Tx.snapshot = newSnapshot(b.Route.Snapshot())
	return b.IncludeInSnapshot(keyspace)
}

// HasSnapshot reports whether the transaction has a consistent snapshot of whole keyspaces.
func (t *Txn) HasSnapshot() bool { return t.snapshot != nil }

// IncludeInSnapshot adds a keyspace to the transaction's snapshot, unless that has it already. It
// returns the term of each shard's server, and fails if a shard was left out. HasSnapshot must be
// true.
func (b *Backend) IncludeInSnapshot(keyspace string) (terms map[string]uint64, _ error) {
	s := b.Tx.snapshot
	if !s.keyspaces[keyspace] {
		if err := b.addToSnapshot([]string{keyspace}); err != nil {
			return nil, err
		}
	}
	ks := b.Route.Snapshot().Keyspaces[keyspace]
	if ks == nil {
		return nil, errors.New("the keyspace has been deleted")
	}
	terms = map[string]uint64{}
	for _, sh := range ks.Shards {
		if reason := s.missing[shardName(sh)]; reason != nil {
			return nil, fmt.Errorf("take a snapshot of shard %s: %w", shardName(sh), reason)
		}
		p := b.Tx.find(sh)
		if err := s.check(sh, p); err != nil {
			return nil, err
		}
		terms[sh.Name] = p.shard.Term
	}
	return terms, nil
}

// SetLogPosition records the position of the transaction's snapshot in a keyspace's merged binlog.
// HasSnapshot must be true.
func (t *Txn) SetLogPosition(keyspace string, position *binlogv1.Position) {
	if t.snapshot.logPositions == nil {
		t.snapshot.logPositions = map[string]*binlogv1.Position{}
	}
	t.snapshot.logPositions[keyspace] = position
}

// LogPosition returns what SetLogPosition has recorded for the open transaction, or nil.
func (t *Txn) LogPosition(keyspace string) *binlogv1.Position {
	if t.snapshot == nil {
		return nil
	}
	return t.snapshot.logPositions[keyspace]
}

// HasLogPosition reports whether LogPosition returns one for any keyspace.
func (t *Txn) HasLogPosition() bool { return t.snapshot != nil && len(t.snapshot.logPositions) > 0 }

// KeepSnapshot makes Commit do nothing, or undoes that. The transaction must not write meanwhile.
// Rollback still ends it.
func (t *Txn) KeepSnapshot(keep bool) {
	if t.snapshot != nil {
		t.snapshot.isKept = keep
	}
}

// KeepsSnapshot reports whether KeepSnapshot is in effect.
func (t *Txn) KeepsSnapshot() bool { return t.snapshot != nil && t.snapshot.isKept }

// awaitReadLocks delays a commit while a read lock pauses the keyspace of one of its writers.
func (b *Backend) awaitReadLocks(writers []*ShardSession) {
	// The wait is short, and nothing may interrupt a commit.
	_, _ = b.cfg.ReadLocks.AwaitWrites(b.ctx, func(keyspace string) bool {
		return slices.ContainsFunc(writers, func(p *ShardSession) bool { return p.shard.Keyspace.Name == keyspace })
	})
}
