package topo

import (
	"context"
	"errors"
)

// ErrFull means that the store has reached its quota. It then accepts only reads and deletions.
var ErrFull = errors.New("etcd has reached its quota and refuses writes; see \"pelorus doctor\"")

// Space describes how much of its quota a store uses.
type Space struct {
	// UsedBytes counts the records and their history. QuotaBytes is 0 if the store reports none.
	UsedBytes, QuotaBytes int64
	// IsFull is true while the store refuses writes.
	IsFull bool
}

// opOverheadBytes is about what etcd stores with each version of a key.
const opOverheadBytes = 256

type writeCounterKey struct{}

// CountWrites returns a context with which each successful Topo.Txn calls count with the number of
// bytes that it has added to the store's history. count must be safe for concurrent use.
func CountWrites(ctx context.Context, count func(bytes int)) context.Context {
	return context.WithValue(ctx, writeCounterKey{}, count)
}

// commit is Store.Txn with the counting that CountWrites describes.
func (t *Topo) commit(ctx context.Context, cmps []Cmp, ops []Op) (int64, error) {
	revision, err := t.Store.Txn(ctx, cmps, ops)
	if count, isCounted := ctx.Value(writeCounterKey{}).(func(int)); isCounted && err == nil {
		bytes := 0
		for _, op := range ops {
			bytes += opOverheadBytes + len(op.Key) + len(op.Value)
		}
		count(bytes)
	}
	return revision, err
}
