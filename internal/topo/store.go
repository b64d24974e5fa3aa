// Package topo provides typed access to the cluster topology: cells, keyspaces, databases, shards
// with their terms and primaries, tablets, vschemas, routing rules and users. It defines the key
// layout and encoding, and implements reads, watches and compare-and-swap updates.
//
// All state is in a Store, which is implemented by topo/etcd and, for tests, by topo/mem.
package topo

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Errors returned by a Store. After any other error, the outcome of the operation is unknown.
var (
	// ErrNotFound indicates that the key does not exist.
	ErrNotFound = errors.New("not found")
	// ErrConflict indicates that a transaction's condition failed and nothing was changed.
	ErrConflict = errors.New("modified concurrently")
	// ErrCompacted indicates that a watch's start revision has been compacted. The caller must list
	// again.
	ErrCompacted = errors.New("revision compacted")
)

// KV is a key and its value at one revision.
type KV struct {
	Key   string
	Value []byte
	// ModRevision is the revision of the key's last modification. Transactions compare against it.
	ModRevision int64
	Lease       LeaseID
}

// LeaseID identifies a lease. Zero means no lease.
type LeaseID int64

// Cmp is a transaction condition: the key's ModRevision must equal Revision. Zero requires that the
// key does not exist.
type Cmp struct {
	Key      string
	Revision int64
	// Prefix requires instead that no key that starts with Key has a ModRevision above Revision. It
	// does not notice deletions.
	Prefix bool
}

// Op is a put or delete in a transaction.
type Op struct {
	Key    string
	Value  []byte // nil with Delete
	Delete bool
	Lease  LeaseID
}

// Limits of a transaction. They follow from etcd's default settings; see package etcd.
const (
	// MaxTxnOps limits the operations, and separately the comparisons.
	MaxTxnOps = 4096
	// MaxTxnBytes is etcd's limit of 1.5 MiB for a request, less room for its header.
	MaxTxnBytes = 1520 << 10
	// txnItemBytes allows for the cluster prefix and the encoding of an operation or a comparison.
	txnItemBytes = 32
)

// CheckTxn returns ErrInvalid if a transaction exceeds MaxTxnOps or MaxTxnBytes.
func CheckTxn(cmps []Cmp, ops []Op) error {
	if len(ops) > MaxTxnOps || len(cmps) > MaxTxnOps {
		return fmt.Errorf("transaction with %d comparisons and %d operations exceeds the limit of %d: %w",
			len(cmps), len(ops), MaxTxnOps, ErrInvalid)
	}
	size := 0
	for _, c := range cmps {
		size += txnItemBytes + len(c.Key)
	}
	for _, op := range ops {
		size += txnItemBytes + len(op.Key) + len(op.Value)
	}
	if size > MaxTxnBytes {
		return fmt.Errorf("transaction of %d bytes exceeds etcd's limit of %d: %w", size, MaxTxnBytes, ErrInvalid)
	}
	return nil
}

// Event is one change seen by a watch.
type Event struct {
	KV      KV
	Deleted bool
}

// CurrentRevision makes Store.Watch send the changes that follow its return. etcd delays a watch by
// up to 100 ms if any key has changed since the revision from which it starts.
const CurrentRevision = -1

// Store is the subset of etcd that Pelorus uses. Keys are paths without a leading slash, and the
// store prepends the cluster prefix. All methods are safe for concurrent use and return when ctx is
// done.
type Store interface {
	Get(ctx context.Context, key string) (KV, error)
	// List returns all keys with the prefix in sorted order, and the store revision of the read.
	List(ctx context.Context, prefix string) ([]KV, int64, error)
	// Txn atomically applies ops, in order, if all comparisons hold. Otherwise it returns
	// ErrConflict. The transaction must pass CheckTxn.
	Txn(ctx context.Context, cmps []Cmp, ops []Op) (revision int64, err error)
	// Watch sends the changes to keys with the prefix after revision, one batch per revision. It
	// reconnects transparently. The channel is closed when ctx ends or the watch is lost, after
	// which the caller must list and watch again.
	Watch(ctx context.Context, prefix string, revision int64) (<-chan []Event, error)
	// Grant creates a lease that expires ttl after the last KeepAlive. Its keys are then deleted.
	Grant(ctx context.Context, ttl time.Duration) (LeaseID, error)
	KeepAlive(ctx context.Context, id LeaseID) (ttl time.Duration, err error)
	// TimeToLive returns a lease's remaining TTL, which etcd rounds down to seconds, and its
	// granted TTL.
	TimeToLive(ctx context.Context, id LeaseID) (left, granted time.Duration, err error)
	Revoke(ctx context.Context, id LeaseID) error
	Close() error
}
