package lineage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
)

type bypassKey struct{}

// Bypass returns a context whose Get, List and Txn calls reach the store even if it is suspended.
// It serves the admin commands that inspect or recreate records.
func Bypass(ctx context.Context) context.Context { return context.WithValue(ctx, bypassKey{}, true) }

func bypassed(ctx context.Context) bool { return ctx.Value(bypassKey{}) != nil }

// significant reports whether losing a change to key can affect where statements are routed or who
// may run them.
func significant(key string) bool {
	switch topo.Classify(key) {
	case topo.ClassTransient, topo.ClassIndex, topo.ClassTablet, topo.ClassOpenWorkflow, topo.ClassFinishedWorkflow:
		return false
	default:
		return true
	}
}

// do repeats an idempotent request until one attempt runs entirely within a session. request
// returns the revision that it saw, and whether it found significant records to be absent.
func (g *Guard) do(ctx context.Context, request func() (revision int64, absent bool, err error)) error {
	for {
		s, err := g.await(ctx)
		if err != nil {
			return err
		}
		revision, absent, result := request()
		if result != nil && !errors.Is(result, topo.ErrNotFound) {
			return result
		}
		// A missing record may mean that all keys were deleted, and callers would act on its
		// absence.
		if absent {
			if err := g.confirm(ctx, s); err != nil {
				return err
			}
		}
		if g.observe(s, revision, "") {
			return result
		}
	}
}

// confirm ends the session if the State has changed. It distinguishes a deleted record from the
// deletion of all keys, which breaks no connection.
func (g *Guard) confirm(ctx context.Context, s *session) error {
	kv, err := g.store.Get(ctx, stateKey)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return err
	}
	if kv.ModRevision == s.header.StateRevision {
		return nil
	}
	return g.Check(ctx)
}

// isAbsenceSignificant reports whether a read that finds nothing at a key or prefix must confirm
// that the store has not lost its data. The names are only indexes, but a caller concludes from a
// missing one that the keyspace or database does not exist.
func isAbsenceSignificant(key string) bool {
	return significant(key) || key == topo.NamesRange || strings.HasPrefix(key, topo.DatabaseNamesRange)
}

// Get implements topo.Store.
func (g *Guard) Get(ctx context.Context, key string) (topo.KV, error) {
	if bypassed(ctx) {
		return g.store.Get(ctx, key)
	}
	var kv topo.KV
	if err := g.do(ctx, func() (_ int64, _ bool, err error) {
		kv, err = g.store.Get(ctx, key)
		return kv.ModRevision, err != nil && isAbsenceSignificant(key), err
	}); err != nil {
		return topo.KV{}, err
	}
	return kv, nil
}

// List implements topo.Store.
func (g *Guard) List(ctx context.Context, prefix string) (kvs []topo.KV, revision int64, _ error) {
	if bypassed(ctx) {
		return g.store.List(ctx, prefix)
	}
	if err := g.do(ctx, func() (_ int64, _ bool, err error) {
		kvs, revision, err = g.store.List(ctx, prefix)
		return revision, len(kvs) == 0 && isAbsenceSignificant(prefix), err
	}); err != nil {
		return nil, 0, err
	}
	return kvs, revision, nil
}

// Txn implements topo.Store. If the transaction has room, Txn makes it conditional on the State and
// adds a stamp.
func (g *Guard) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if bypassed(ctx) {
		return g.store.Txn(ctx, cmps, ops)
	}
	s, err := g.await(ctx)
	if err != nil {
		return 0, err
	}
	stampKey := ""
	if s.header.Cluster != "" && max(len(cmps), len(ops)) < topo.MaxTxnOps {
		// The condition keeps the write out of a store that was suspended after the check.
		cmps = append(slices.Clip(cmps), s.header.Unchanged())
		if slices.ContainsFunc(ops, func(op topo.Op) bool { return significant(op.Key) }) {
			stampKey = g.stampKey
			ops = append(slices.Clip(ops), topo.Op{Key: stampKey, Value: []byte{}})
		}
	}
	revision, err := g.store.Txn(ctx, cmps, ops)
	if err != nil || g.observe(s, revision, stampKey) {
		return revision, err
	}
	// The client reconnected, so the write may have gone to a restored store.
	now, err := g.check(ctx, false)
	if err != nil {
		return 0, err
	}
	if now.header.Suspended() || now.header.Epoch != s.header.Epoch {
		return 0, fmt.Errorf("the outcome of the write is unknown: %w", ErrSuspended)
	}
	return revision, nil
}

// Watch implements topo.Store. The channel is closed when the session ends, so the caller lists
// again after each reconnection.
func (g *Guard) Watch(ctx context.Context, prefix string, revision int64) (<-chan []topo.Event, error) {
	// Do not wait for the next session, in which the caller's revision may be meaningless.
	s := g.current()
	if !g.valid(s) || s.header.Suspended() || revision > g.Checkpoint().At.Revision {
		return nil, fmt.Errorf("watch %s: the connection to etcd has changed: %w", prefix, topo.ErrCompacted)
	}
	ctx, cancel := context.WithCancel(ctx)
	in, err := g.store.Watch(ctx, prefix, revision)
	if err != nil {
		cancel()
		return nil, err
	}
	out := make(chan []topo.Event)
	go func() {
		defer close(out)
		defer cancel()
		g.forward(ctx, s, in, out)
	}()
	return out, nil
}

func (g *Guard) forward(ctx context.Context, s *session, in <-chan []topo.Event, out chan<- []topo.Event) {
	for {
		var batch []topo.Event
		select {
		case batch = <-in:
		case <-s.ended:
		}
		deletes := slices.ContainsFunc(batch, func(e topo.Event) bool {
			return e.Deleted && topo.Classify(e.KV.Key) != topo.ClassTransient
		})
		if len(batch) == 0 {
			return
		}
		// A deletion may be part of a loss of data, on which watchers must not act.
		if deletes && g.confirm(ctx, s) != nil {
			return
		}
		if !g.observe(s, batch[0].KV.ModRevision, "") {
			return
		}
		select {
		case out <- batch:
		case <-ctx.Done():
			return
		}
	}
}

// Grant implements topo.Store.
func (g *Guard) Grant(ctx context.Context, ttl time.Duration) (id topo.LeaseID, err error) {
	err = g.do(ctx, func() (_ int64, _ bool, err error) {
		if id, err = g.store.Grant(ctx, ttl); err == nil {
			g.trackLease(id, ttl)
		}
		return 0, false, err
	})
	return id, err
}

// KeepAlive implements topo.Store.
func (g *Guard) KeepAlive(ctx context.Context, id topo.LeaseID) (ttl time.Duration, err error) {
	err = g.do(ctx, func() (_ int64, _ bool, err error) {
		if g.outlived(id) {
			return 0, false, fmt.Errorf("lease %x predates a rebuild: %w", int64(id), topo.ErrNotFound)
		}
		ttl, err = g.store.KeepAlive(ctx, id)
		return 0, false, err
	})
	return ttl, err
}

// outlived reports whether a lease was granted in an earlier epoch. Its keys may be gone although
// etcd still renews it, so the holder must acquire a new one.
func (g *Guard) outlived(id topo.LeaseID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	l, known := g.leases[id]
	if known {
		l.renewed = time.Now()
		g.leases[id] = l
	}
	return known && l.epoch != g.seen.At.Epoch
}

// trackLease records the epoch of a new lease, and forgets those that expired long ago.
func (g *Guard) trackLease(id topo.LeaseID, ttl time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.leases, func(_ topo.LeaseID, l grantedLease) bool {
		return time.Since(l.renewed) > l.ttl+time.Minute
	})
	g.leases[id] = grantedLease{epoch: g.seen.At.Epoch, ttl: ttl, renewed: time.Now()}
}

// TimeToLive implements topo.Store.
func (g *Guard) TimeToLive(ctx context.Context, id topo.LeaseID) (left, granted time.Duration, err error) {
	err = g.do(ctx, func() (_ int64, _ bool, err error) {
		left, granted, err = g.store.TimeToLive(ctx, id)
		return 0, false, err
	})
	return left, granted, err
}

// Revoke implements topo.Store. Giving up a lease is safe during a suspension too.
func (g *Guard) Revoke(ctx context.Context, id topo.LeaseID) error {
	return g.store.Revoke(ctx, id)
}

// Close closes the underlying store.
func (g *Guard) Close() error { return g.store.Close() }
