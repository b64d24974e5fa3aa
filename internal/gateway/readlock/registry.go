// Package readlock implements FLUSH TABLES WITH READ LOCK for a keyspace with a merged binlog. The
// lock gives its session a snapshot at a known position of the log.
//
// All gateways pause the keyspace's commits for a moment. The pause only makes success likely,
// because running statements, events and streams ignore it. What proves the position is that the
// log has the same end before and after the snapshot. See docs/design/merged-binlog.md.
//
// LOCK TABLES uses the same announcements to delay new transactions; see DelayTransactions.
package readlock

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
)

const (
	// MaxPause is the longest time for which one message pauses commits.
	MaxPause = 2 * time.Second
	// maxWriteWait limits the wait of one write, however many locks follow each other. A lock has
	// one pause to find its position, and another once it is granted.
	maxWriteWait = 2 * MaxPause
	// lockTTL is how long a gateway remembers a lock whose holder has gone silent.
	lockTTL = 10 * time.Second
	// maxLocks limits the locks of the cluster.
	maxLocks = 1024
)

// Registry has the read locks of all gateways, as their holders have announced them. The zero value
// is empty. It is safe for concurrent use.
type Registry struct {
	// mayHaveLocks spares statements the mutex.
	mayHaveLocks atomic.Bool

	mu    sync.Mutex
	locks map[string]Announced // by ID
	// changed is closed and replaced by each message.
	changed chan struct{}
}

// Announced describes a lock of any gateway.
type Announced struct {
	ID, Keyspace string
	// Transactions is the lock's position in the log. It is nil until the lock is granted.
	Transactions *uint64

	user                 string
	databases            []string
	pausedUntil, expires time.Time
}

// Apply is the handler of busv1.ReadLock.
func (r *Registry) Apply(_ context.Context, m *busv1.ReadLock) (*busv1.Done, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.removeExpired(now)
	delete(r.locks, m.GetId())
	if r.changed != nil {
		close(r.changed)
	}
	r.changed = make(chan struct{})
	if m.Ttl == nil {
		r.mayHaveLocks.Store(len(r.locks) > 0)
		return &busv1.Done{}, nil
	}
	// LOCK TABLES needs no global privilege, so it must leave room for read locks.
	isFull := len(r.locks) >= maxLocks || len(m.GetDatabases()) > 0 && len(r.locks) >= maxLocks/2
	if isFull {
		return nil, fmt.Errorf("the cluster already has %d read locks", len(r.locks))
	}
	if r.locks == nil {
		r.locks = map[string]Announced{}
	}
	r.locks[m.GetId()] = Announced{
		ID: m.GetId(), Keyspace: m.GetKeyspace(), Transactions: m.Transactions, user: m.GetUser(),
		databases:   m.GetDatabases(),
		pausedUntil: now.Add(min(m.GetPause().AsDuration(), MaxPause)),
		expires:     now.Add(min(m.GetTtl().AsDuration(), lockTTL)),
	}
	r.mayHaveLocks.Store(true)
	return &busv1.Done{}, nil
}

// removeExpired must be called with r.mu held.
func (r *Registry) removeExpired(now time.Time) {
	maps.DeleteFunc(r.locks, func(_ string, l Announced) bool { return !now.Before(l.expires) })
	r.mayHaveLocks.Store(len(r.locks) > 0)
}

// MayHaveLocks reports whether any other method could find a lock. It costs one atomic load. r may
// be nil.
func (r *Registry) MayHaveLocks() bool { return r != nil && r.mayHaveLocks.Load() }

// AwaitWrites waits while the commits of a keyspace that writes accepts are paused, but for no more
// than a few seconds. It fails only if ctx ends.
func (r *Registry) AwaitWrites(ctx context.Context, writes func(keyspace string) bool) (waited bool, _ error) {
	return r.awaitPause(ctx, func(l Announced) bool { return writes(l.Keyspace) })
}

// AwaitTableLocks is AwaitWrites for the pauses of DelayTransactions in any of some databases.
func (r *Registry) AwaitTableLocks(ctx context.Context, databases []string) (waited bool, _ error) {
	return r.awaitPause(ctx, func(l Announced) bool {
		return slices.ContainsFunc(databases, func(name string) bool { return slices.Contains(l.databases, name) })
	})
}

func (r *Registry) awaitPause(ctx context.Context, matches func(Announced) bool) (waited bool, _ error) {
	limit := time.Now().Add(maxWriteWait)
	return r.await(ctx, func(l Announced) time.Time {
		switch {
		case !matches(l):
			return time.Time{}
		case l.pausedUntil.After(limit):
			return limit
		}
		return l.pausedUntil
	})
}

// AwaitUnlocked waits until none of the locks that matches accepts is left, or ctx ends.
func (r *Registry) AwaitUnlocked(ctx context.Context, matches func(Announced) bool) (waited bool, _ error) {
	return r.await(ctx, func(l Announced) time.Time {
		if matches(l) {
			return l.expires
		}
		return time.Time{}
	})
}

// await waits until the times that until returns for the locks are all in the past.
func (r *Registry) await(ctx context.Context, until func(Announced) time.Time) (waited bool, _ error) {
	for ; ; waited = true {
		r.mu.Lock()
		now := time.Now()
		r.removeExpired(now)
		var remaining time.Duration
		for _, l := range r.locks {
			remaining = max(remaining, until(l).Sub(now))
		}
		changed := r.changed
		r.mu.Unlock()
		if remaining == 0 {
			return waited, nil
		}
		select {
		case <-changed:
		case <-time.After(remaining):
		case <-ctx.Done():
			return true, context.Cause(ctx)
		}
	}
}

// GrantedTo returns the locks that the sessions of an account hold.
func (r *Registry) GrantedTo(user string) (locks []Announced) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.removeExpired(time.Now())
	for _, l := range r.locks {
		if l.user == user && l.Transactions != nil {
			locks = append(locks, l)
		}
	}
	return locks
}
