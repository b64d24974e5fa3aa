package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// MinLockTTL is the minimum TTL of a lock. etcd measures leases in whole seconds and must allow for
// a leader election.
const MinLockTTL = 2 * time.Second

const (
	// maxLockTTL limits the growth of a lock's TTL, and thus how long the work of a node that was
	// starved and then died waits for another node.
	maxLockTTL = time.Minute
	// lossMemory is how long the loss of a lock lengthens the TTL of new ones.
	lossMemory = 2 * time.Minute
	// maxListedLocks limits the names in an error.
	maxListedLocks = 3
)

// ErrLockLost is the cause with which Lock.Context is canceled.
var ErrLockLost = errors.New("was lost")

// lockLosses doubles the TTL of new locks after each loss. The store's latency does not explain
// every loss: a starved process can miss a renewal while none of its requests is in flight.
type lockLosses struct {
	mu sync.Mutex
	// ttl is the TTL of the lock that was lost last, at the time at.
	ttl time.Duration
	at  time.Time
}

func (l *lockLosses) add(ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ttl = ttl
	l.at = time.Now()
}

func (l *lockLosses) minTTL() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.at) >= lossMemory {
		return 0
	}
	return min(2*l.ttl, maxLockTTL)
}

// Lock is a named distributed lock backed by an etcd lease, which expires if the holder crashes or
// cannot reach the store. The holder must stop its work once Done is closed. For strict safety it
// can add Cmp to its transactions.
type Lock struct {
	topo *Topo
	// keys has one entry for each name. They are created together and share the lease, so the first
	// one stands for all.
	keys   []string
	lease  LeaseID
	token  int64
	cancel context.CancelFunc
	done   chan struct{}
	// lost says why the lease could not be renewed. It is set before done is closed.
	lost error
}

// Lock acquires the named lock, waiting until ctx is done. On timeout, the error names the current
// holder. owner identifies the caller to other waiters. Once acquired, the lock is independent of
// ctx and is held until Unlock or until its lease cannot be renewed within ttl. The TTL is
// longer while the store is slow, and after this process has lost a lock.
func (t *Topo) Lock(ctx context.Context, name, owner string, ttl time.Duration) (*Lock, error) {
	return t.LockAll(ctx, []string{name}, owner, ttl)
}

// LockAll is like Lock for one or more distinct names. It acquires all of them in one transaction
// and holds none while it waits, so it cannot deadlock. They are lost or released together.
func (t *Topo) LockAll(ctx context.Context, names []string, owner string, ttl time.Duration) (*Lock, error) {
	keys := make([]string, len(names))
	for i, name := range names {
		if err := validateLockName(name); err != nil {
			return nil, err
		}
		keys[i] = lockKey(name)
	}
	name := prose.List(names, maxListedLocks)
	if ttl < MinLockTTL {
		return nil, fmt.Errorf("lock %s: ttl %s is below the minimum of %s: %w", name, ttl, MinLockTTL, ErrInvalid)
	}
	ttl = t.LeaseTTL(max(ttl, t.losses.minTTL()))
	granted := time.Now() // the TTL may start before Grant returns
	lease, err := t.Grant(ctx, ttl)
	// This request may have been the first slow one. Its lease has no key yet, and is left to
	// expire.
	if needed := t.LeaseTTL(ttl); err == nil && needed > ttl {
		ttl = needed
		granted = time.Now()
		lease, err = t.Grant(ctx, ttl)
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", name, err)
	}
	keepAliveCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	l := &Lock{topo: t, keys: keys, lease: lease, cancel: cancel, done: make(chan struct{})}
	// The lease must also be renewed while this process waits for the lock.
	go l.keepAlive(keepAliveCtx, granted, ttl)
	if err := l.acquire(ctx, name, owner); err != nil {
		l.release()
		return nil, err
	}
	return l, nil
}

// acquire creates the lock's keys, retrying each time another holder's key is deleted.
func (l *Lock) acquire(ctx context.Context, name, owner string) error {
	free := make([]Cmp, len(l.keys))
	take := make([]Op, len(l.keys))
	for i, key := range l.keys {
		free[i] = Cmp{Key: key}
		take[i] = Op{Key: key, Value: []byte(owner), Lease: l.lease}
	}
	for ambiguous := false; ; {
		rev, err := l.topo.Txn(ctx, free, take)
		if err == nil {
			l.token = rev
			return nil
		}
		conflict := errors.Is(err, ErrConflict)
		rejected := errors.Is(err, ErrNotFound) || errors.Is(err, ErrInvalid)
		if !conflict && (ambiguous || rejected) {
			return fmt.Errorf("lock %s: %w", name, err)
		}
		// Tolerate one lost response. A delayed write cannot acquire the lock after it was
		// released, because its lease no longer exists.
		ambiguous = ambiguous || !conflict
		holder, rev, err := l.holder(ctx)
		if err != nil {
			return fmt.Errorf("lock %s: %w", name, err)
		}
		if holder == nil {
			continue
		}
		// The write whose response was lost has succeeded.
		if holder.Lease == l.lease {
			l.token = holder.ModRevision
			return nil
		}
		if err := l.waitChange(ctx, holder.Key, rev); err != nil {
			return fmt.Errorf("lock %s: it is held by %s: %w",
				strings.TrimPrefix(holder.Key, locksPrefix), holder.Value, err)
		}
	}
}

// holder returns one of the lock's keys that exists, or nil if all are free, and the store revision
// of the read.
func (l *Lock) holder(ctx context.Context) (*KV, int64, error) {
	prefix := locksPrefix
	if len(l.keys) == 1 {
		prefix = l.keys[0]
	}
	// List also returns a revision for an absent key, from which a watch misses no change.
	kvs, rev, err := l.topo.List(ctx, prefix)
	if err != nil {
		return nil, 0, err
	}
	for i := range kvs {
		if slices.Contains(l.keys, kvs[i].Key) {
			return &kvs[i], rev, nil
		}
	}
	return nil, rev, nil
}

// waitChange blocks until key may have changed since rev. It fails if ctx or the waiter's lease
// ends first.
func (l *Lock) waitChange(ctx context.Context, key string, rev int64) error {
	watch, stop := context.WithCancel(ctx)
	defer stop()
	events, err := l.topo.Watch(watch, key, rev)
	if err != nil && !errors.Is(err, ErrCompacted) {
		return err
	}
	if err != nil {
		// The revision has been compacted, so the caller must read the key again.
		return nil
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-l.done:
		return errors.New("the waiter's lease expired")
	case <-events:
		return ctx.Err()
	}
}

// keepAlive renews the lease every third of its TTL. It closes done once the lease has expired or
// may have.
func (l *Lock) keepAlive(ctx context.Context, granted time.Time, ttl time.Duration) {
	defer close(l.done)
	// Notify the holder a sixth of the TTL before another process can take over.
	end := granted.Add(ttl - ttl/6)
	tick := time.NewTicker(ttl / 3)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		sent := time.Now()
		attempt, cancel := context.WithDeadline(ctx, end)
		got, err := l.topo.KeepAlive(attempt, l.lease)
		cancel()
		switch {
		case err == nil:
			end = sent.Add(got - got/6)
		case ctx.Err() != nil:
			return
		// Give up now if the next attempt would come too late.
		case errors.Is(err, ErrNotFound) || !time.Now().Add(ttl/3).Before(end):
			l.lost = fmt.Errorf("the lock %s %w: it was not renewed within %s, because etcd or this node was too slow",
				l.keys[0], ErrLockLost, ttl)
			l.topo.losses.add(ttl)
			return
		}
	}
}

// HeldLocks returns the owners of all currently held locks, keyed by lock name.
func (t *Topo) HeldLocks(ctx context.Context) (map[string]string, error) {
	kvs, _, err := t.List(ctx, locksPrefix)
	if err != nil {
		return nil, fmt.Errorf("list locks: %w", err)
	}
	held := make(map[string]string, len(kvs))
	for _, kv := range kvs {
		held[strings.TrimPrefix(kv.Key, locksPrefix)] = string(kv.Value)
	}
	return held, nil
}

// WatchReleases signals shortly after any lock is released or expires. Signals are coalesced for a
// slow receiver. The channel is closed when ctx ends.
func (t *Topo) WatchReleases(ctx context.Context) <-chan struct{} {
	out := make(chan struct{}, 1)
	go func() {
		defer close(out)
		held := map[string]KV{}
		for snap := range t.watchPrefix(ctx, locksPrefix) {
			for key, kv := range held {
				// A new revision counts too, because a release and the next acquisition may be
				// coalesced.
				if snap.kvs[key].ModRevision == kv.ModRevision {
					continue
				}
				select {
				case out <- struct{}{}:
				default: // a signal is already pending
				}
				break
			}
			held = snap.kvs
		}
	}()
	return out
}

// Token returns the fencing token, which increases with each acquisition of the lock.
func (l *Lock) Token() int64 { return l.token }

// Cmp returns a transaction condition that the lock is still held.
func (l *Lock) Cmp() Cmp { return Cmp{Key: l.keys[0], Revision: l.token} }

// CheckLocksHeld returns ErrConflict unless all locks, given as results of Lock.Cmp, are still
// held. Use it before changing state outside the topology.
func (t *Topo) CheckLocksHeld(ctx context.Context, locks []Cmp) error {
	for _, l := range locks { // use Get, since a lagging member might serve a read-only transaction
		kv, err := t.Get(ctx, l.Key)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return fmt.Errorf("check whether lock %s is still held: %w", l.Key, err)
		}
		if err != nil || kv.ModRevision != l.Revision {
			return fmt.Errorf("the lock %s was lost: %w", l.Key, ErrConflict)
		}
	}
	return nil
}

// Done returns a channel that is closed when the lock is lost or released.
func (l *Lock) Done() <-chan struct{} { return l.done }

// Err returns nil while the lock is held. Afterward it returns an ErrLockLost that says why.
func (l *Lock) Err() error {
	select {
	case <-l.done:
	default:
		return nil
	}
	if l.lost != nil {
		return l.lost
	}
	return fmt.Errorf("the lock %s %w: it was released", l.keys[0], ErrLockLost)
}

// Context returns a context that is canceled when the lock is lost or released.
func (l *Lock) Context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := make(chan struct{})
	go func() {
		select {
		case <-l.done:
			cancel(l.Err())
		case <-ctx.Done():
		case <-stop:
		}
	}()
	return ctx, func() { close(stop); cancel(context.Canceled) }
}

// Unlock releases the lock. If the store is unreachable, the lock expires with its lease.
func (l *Lock) Unlock() { l.release() }

// unlockTimeout limits Unlock. The lease expires a few seconds later in any case.
const unlockTimeout = 2 * time.Second

func (l *Lock) release() {
	l.cancel()
	// The holder learns of the loss before another process can acquire the lock.
	<-l.done
	ctx, cancel := l.topo.WithTimeout(context.Background(), unlockTimeout, 1)
	defer cancel()
	if err := l.topo.Revoke(ctx, l.lease); err != nil && !errors.Is(err, ErrNotFound) {
		l.topo.log.Warn("failed to release lock; it will expire with its lease", "lock", l.keys[0], "error", err)
	}
}
