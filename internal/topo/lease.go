package topo

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"google.golang.org/protobuf/proto"
)

// Reasons why a tablet cannot acquire the primary lease.
var (
	// ErrDeposed indicates that the shard record names a different primary or a newer term.
	ErrDeposed = errors.New("the tablet is no longer the primary")
	// ErrTermNotStarted indicates that the shard record has not yet reached the requested term.
	ErrTermNotStarted = errors.New("the primary term has not started yet")
	// ErrLeaseRevoked indicates that a failover has revoked the lease and is ending the primary
	// term.
	ErrLeaseRevoked = errors.New("a failover is ending the primary term")
)

// Lease returns a shard's primary lease and its revision, or ErrNotFound if the lease is not held.
func (t *Topo) Lease(ctx context.Context, keyspace, shard string) (*topov1.Lease, int64, error) {
	rec := new(topov1.Lease)
	rev, err := t.read(ctx, "lease of "+keyspace+"/"+shard, leaseKey(keyspace, shard), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// LeaseAt returns a condition that a shard's primary lease has not been acquired since it was read
// at revision. Revision 0 means that it was not held. The condition guards a shard record update
// that replaces a primary without its cooperation.
func LeaseAt(keyspace, shard string, revision int64) Cmp {
	return Cmp{Key: leaseKey(keyspace, shard), Revision: revision}
}

// AcquireLease stores rec under an etcd lease as proof of leadership. The shard record must name
// the same primary and term. Otherwise it returns ErrDeposed, or ErrTermNotStarted if the record
// still has an older term. ErrConflict means that a record changed concurrently and the caller
// should retry.
func (t *Topo) AcquireLease(ctx context.Context, keyspace, shard string, rec *topov1.Lease, lease LeaseID) error {
	name := keyspace + "/" + shard
	record, recordRev, err := t.Shard(ctx, keyspace, shard)
	if err != nil {
		return err
	}
	if record.GetPrimary() != rec.GetAlias() || record.GetTerm() != rec.GetTerm() {
		cause := ErrDeposed
		if record.GetTerm() < rec.GetTerm() {
			cause = ErrTermNotStarted
		}
		return fmt.Errorf("acquire the lease of %s for %s in term %d: the shard record has primary %s in term %d: %w",
			name, rec.GetAlias(), rec.GetTerm(), record.GetPrimary(), record.GetTerm(), cause)
	}
	_, heldRev, err := t.Lease(ctx, keyspace, shard)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	op, err := encode(leaseKey(keyspace, shard), rec)
	if err != nil {
		return err
	}
	op.Lease = lease
	// The first comparison keeps a primary that has just been replaced from acquiring the lease.
	// The third requires that no failover has blocked this term.
	_, err = t.Txn(ctx, []Cmp{
		{Key: shardKey(keyspace, shard), Revision: recordRev},
		{Key: leaseKey(keyspace, shard), Revision: heldRev},
		{Key: leaseBlockKey(keyspace, shard, rec.GetTerm())},
	}, []Op{op})
	if errors.Is(err, ErrConflict) {
		// A conflict does not say which comparison failed.
		if _, getErr := t.Get(ctx, leaseBlockKey(keyspace, shard, rec.GetTerm())); getErr == nil {
			err = fmt.Errorf("the lease of term %d was revoked: %w", rec.GetTerm(), ErrLeaseRevoked)
		}
	}
	if err != nil {
		return fmt.Errorf("acquire the lease of %s: %w", name, err)
	}
	return nil
}

// RevokePrimaryLease revokes a primary lease that is still being renewed. The lease cannot be
// acquired again in that term until UnblockLease is called or the etcd lease block expires. It
// fails unless conds hold and ctx lasts at least as long as the holder may rely on the revoked
// lease; see RevokedLeaseTTL.
func (t *Topo) RevokePrimaryLease(
	ctx context.Context, keyspace, shard string, term uint64, block LeaseID, conds ...Cmp,
) error {
	if err := t.revokePrimaryLease(ctx, keyspace, shard, term, block, conds); err != nil &&
		!errors.Is(err, ErrNotFound) {
		return fmt.Errorf("revoke the lease of %s/%s: %w", keyspace, shard, err)
	}
	return nil
}

// revokePrimaryLease returns ErrNotFound if the lease no longer exists.
func (t *Topo) revokePrimaryLease(
	ctx context.Context, keyspace, shard string, term uint64, block LeaseID, conds []Cmp,
) error {
	held, err := t.Get(ctx, leaseKey(keyspace, shard))
	if err != nil {
		return err
	}
	rec := new(topov1.Lease)
	// A lease of a later term belongs to a successor, which a delayed failover must not fence.
	if err := proto.Unmarshal(held.Value, rec); err != nil || rec.GetTerm() > term {
		return fmt.Errorf("the lease belongs to term %d: %w", rec.GetTerm(), errors.Join(ErrConflict, err))
	}
	remaining, granted, err := t.TimeToLive(ctx, held.Lease)
	if err != nil {
		return err
	}
	if remaining+time.Second < granted/2 { // the holder renews it every third of its TTL
		return errors.New("the lease is not being renewed and will expire")
	}
	// The caller could not wait out the lease, so revoking it would cause an outage without ending
	// the term.
	if end, ok := ctx.Deadline(); ok && time.Until(end) < granted {
		return fmt.Errorf("the holder may rely on the lease for another %v, which exceeds the deadline", granted)
	}
	conds = append(conds, Cmp{Key: held.Key, Revision: held.ModRevision})
	// The block is written before the lease is revoked, or the agent would acquire a new one at
	// once. It stores the TTL for a control node that takes over.
	if _, err := t.Txn(ctx, conds, []Op{
		{Key: leaseBlockKey(keyspace, shard, term), Value: []byte(granted.String()), Lease: block},
	}); err != nil {
		return err
	}
	return t.Revoke(ctx, held.Lease)
}

// RevokedLeaseTTL returns how long the holder may still rely on a lease after it was observed to be
// gone. The agent may have renewed it just before it was revoked. The result is 0 if the lease was
// not revoked in this term.
func (t *Topo) RevokedLeaseTTL(ctx context.Context, keyspace, shard string, term uint64) (time.Duration, error) {
	block, err := t.Get(ctx, leaseBlockKey(keyspace, shard, term))
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("check whether the lease of %s/%s was revoked: %w", keyspace, shard, err)
	}
	granted, err := time.ParseDuration(string(block.Value))
	if err != nil {
		return 0, fmt.Errorf("check whether the lease of %s/%s was revoked: %w", keyspace, shard, err)
	}
	return granted, nil
}

// UnblockLease allows a lease that was revoked in the given term to be acquired again.
func (t *Topo) UnblockLease(ctx context.Context, keyspace, shard string, term uint64) error {
	if _, err := t.Txn(ctx, nil, []Op{{Key: leaseBlockKey(keyspace, shard, term), Delete: true}}); err != nil {
		return fmt.Errorf("unblock the lease of %s/%s: %w", keyspace, shard, err)
	}
	return nil
}

// ReparentInProgress reports whether a shard's primary may be about to change. This is the case if
// a recovery is unfinished or the shard lock is held.
func (t *Topo) ReparentInProgress(ctx context.Context, keyspace, shard string) (bool, error) {
	for _, key := range []string{
		reservationKey(RecoveryReservation(keyspace, shard)), lockKey(ShardLock(keyspace, shard)),
	} {
		_, err := t.Get(ctx, key)
		if err == nil {
			return true, nil
		}
		if !errors.Is(err, ErrNotFound) {
			return false, fmt.Errorf("check for a reparent in progress on shard %s/%s: %w", keyspace, shard, err)
		}
	}
	return false, nil
}

// WatchLease sends a shard's primary lease, or nil if it is not held, initially and after each
// change until ctx ends. It sends nothing while the store is unreachable, so the last value may be
// stale.
func (t *Topo) WatchLease(ctx context.Context, keyspace, shard string) <-chan *topov1.Lease {
	key := leaseKey(keyspace, shard)
	return views(ctx, t.watchPrefix(ctx, key), func(s snapshot) (*topov1.Lease, bool) {
		kv, ok := s.kvs[key]
		if !ok {
			return nil, true
		}
		rec := new(topov1.Lease)
		if err := proto.Unmarshal(kv.Value, rec); err != nil {
			t.log.Error("cannot decode shard lease; keeping the previous view", "key", key, "error", err)
			return nil, false
		}
		return rec, true
	})
}

// WatchLeases sends all primary leases, keyed by KEYSPACE/SHARD, initially and after each change
// until ctx ends. Receivers must not modify the map. It sends nothing while the store is
// unreachable, so the last value may be stale.
func (t *Topo) WatchLeases(ctx context.Context) <-chan map[string]*topov1.Lease {
	records := newDecoder[topov1.Lease](t.log)
	return views(ctx, t.watchPrefix(ctx, leasesPrefix), func(s snapshot) (map[string]*topov1.Lease, bool) {
		out := make(map[string]*topov1.Lease, len(s.kvs))
		for key, kv := range s.kvs {
			putNotNil(out, strings.TrimPrefix(key, leasesPrefix), records.get(kv))
		}
		records.prune(s.kvs)
		return out, true
	})
}
