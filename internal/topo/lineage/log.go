package lineage

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/topo"
)

// logPosition returns the revision of one etcd member, and the number of entries that its Raft log
// had committed a moment later. entries is 0 if the store does not tell.
func logPosition(ctx context.Context, store topo.Store) (revision, entries int64, err error) {
	s, hasLog := store.(interface {
		LogPosition(context.Context) (revision, entries int64, err error)
	})
	if !hasLog {
		return 0, 0, nil
	}
	if revision, entries, err = s.LogPosition(ctx); errors.Is(err, errors.ErrUnsupported) {
		return 0, 0, nil
	}
	return revision, entries, err
}

// Unlogged returns an upper bound on how far the store's revision is ahead of the length of its
// Raft log. An entry of the log adds at most one revision, so the bound holds until a restore from
// a snapshot, which keeps the revision and starts a new log.
func Unlogged(ctx context.Context, store topo.Store) (int64, error) {
	// The log is measured first, so that concurrent writes can only raise the result.
	_, entries, err := logPosition(ctx, store)
	if err != nil {
		return 0, err
	}
	h, err := Read(ctx, store)
	return h.Revision - entries, err
}

// hasNewLog reports whether the store was restored from a snapshot during the epoch of h. Unlike a
// Checkpoint, this works for a process that has not seen any of the lost writes.
func hasNewLog(ctx context.Context, store topo.Store, h Header) (bool, error) {
	revision, entries, err := logPosition(ctx, store)
	// The bound says nothing about a member that has yet to apply the State.
	isComparable := entries > 0 && revision >= h.StateRevision
	return isComparable && revision-entries > h.Unlogged, err
}
