// Package hotrows queues the statements that lock the same row, so that they do not each occupy a
// server connection while they wait. A few statements per row have a turn and go to the server. The
// others get their turns in the order of their arrival. See docs/design/hot-rows.md.
//
// No deadlock detector sees this wait, so only a session without a server connection may enter it.
package hotrows

import (
	"container/list"
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// Turns is the number of statements per row that go to the server. More than one are there, so
	// that the lock passes on without a round trip.
	Turns = 4
	// sharedTurns replaces Turns for shared locks, whose statements can run at the same time.
	sharedTurns = 16
	// maxWaiters keeps one row from taking all of the gateway's client connections.
	maxWaiters = 2000

	// assumedTimeout is the servers' default for innodb_lock_wait_timeout. It applies if no server
	// reports the actual value.
	assumedTimeout = 50 * time.Second
	// timeoutMaxAge is how long a queue relies on the value that a server has reported.
	timeoutMaxAge = 10 * time.Second
)

// Queues has the turns and waiters of one gateway. It is safe for concurrent use.
type Queues struct {
	seed    maphash.Seed
	stripes [64]stripe // so that writes of different rows rarely share a mutex

	queued, timedOut, refused atomic.Uint64
}

type stripe struct {
	mu      sync.Mutex
	turns   map[Key]int    // has no zeros
	waiting map[Key]*queue // has no empty queues

	bypasses     map[uint64]bypass // by Turn.bypassID
	lastBypassID uint64
}

// bypass is a running statement that was not allowed to queue.
type bypass struct {
	Statement
	key   Key
	since time.Time
}

// queue has the waiters for one row. The mutex of its stripe guards it.
type queue struct {
	waiters           list.List // of *waiter, the oldest first
	timedOut, refused uint64
	timeout           time.Duration // the servers' innodb_lock_wait_timeout; 0 if unknown
	askedAt           time.Time     // when a waiter last began to read timeout
}

type waiter struct {
	Statement
	since   time.Time
	granted chan struct{} // closed under the stripe's mutex, as the waiter leaves the queue
}

// New returns Queues in which no statement has a turn.
func New() *Queues {
	q := &Queues{seed: maphash.MakeSeed()}
	for i := range q.stripes {
		q.stripes[i].turns = map[Key]int{}
		q.stripes[i].waiting = map[Key]*queue{}
		q.stripes[i].bypasses = map[uint64]bypass{}
	}
	return q
}

// Key identifies a queue. It has a hash instead of the row's values.
type Key struct {
	hash  uint64
	turns int
}

// Owner separates statements that can be delayed for reasons other than the row. A user whose part
// of the pool is full, or batch work that yields, must not keep the turns from others.
type Owner struct {
	User  string
	Batch bool
}

// KeyOf returns the key of a statement whose plan has the given row. ok is false if its values
// identify no row. The last three arguments are those of plan.ValueRef.Resolve.
func (q *Queues) KeyOf(
	owner Owner, row *plan.LockedRow, sql []byte, slots []parse.Slot, params []vindex.Value,
) (_ Key, ok bool) {
	var h maphash.Hash
	h.SetSeed(q.seed)
	for _, name := range [...]string{owner.User, row.Database, row.Table, row.Index} {
		maphash.WriteComparable(&h, maphash.String(q.seed, name))
	}
	maphash.WriteComparable(&h, owner.Batch)
	maphash.WriteComparable(&h, row.Kind)
	for i := range row.Values {
		v, err := row.Values[i].Resolve(sql, slots, params)
		isGenerated := row.ZeroGenerates && string(v.Raw) == "0"
		if err != nil || v.Kind == vindex.Null || isGenerated {
			return Key{}, false
		}
		// Without the kind, 7 and '7' are the same row. Other spellings merely get further turns.
		maphash.WriteComparable(&h, maphash.Bytes(q.seed, v.Raw))
	}
	if row.Kind == plan.SharedLock {
		return Key{h.Sum64(), sharedTurns}, true
	}
	return Key{h.Sum64(), Turns}, true
}

// Turn lets one statement go to the server. The zero value is no turn.
type Turn struct {
	stripe   *stripe
	key      Key
	bypassID uint64 // 0 unless the turn is from Bypass
}

// IsHeld reports whether t has yet to be released.
func (t *Turn) IsHeld() bool { return t.stripe != nil }

// Release passes the turn to the oldest waiter. It does nothing unless t is held.
func (t *Turn) Release() {
	s := t.stripe
	if s == nil {
		return
	}
	t.stripe = nil
	s.mu.Lock()
	defer s.mu.Unlock()
	switch row := s.waiting[t.key]; {
	case t.bypassID != 0:
		delete(s.bypasses, t.bypassID)
	case row != nil:
		close(s.remove(t.key, row.waiters.Front()).granted)
	case s.turns[t.key] == 1:
		delete(s.turns, t.key)
	default:
		s.turns[t.key]--
	}
}

func (q *Queues) stripeOf(key Key) *stripe { return &q.stripes[key.hash%uint64(len(q.stripes))] }

// take returns a free turn, or none. No turn is free while a statement waits, because Release
// passes turns on directly. The caller must hold s.mu.
func (s *stripe) take(key Key) Turn {
	if s.turns[key] == key.turns {
		return Turn{}
	}
	s.turns[key]++
	return Turn{stripe: s, key: key}
}

// remove takes a waiter out of its queue. The caller must hold s.mu.
func (s *stripe) remove(key Key, e *list.Element) *waiter {
	row := s.waiting[key]
	if row.waiters.Len() == 1 {
		delete(s.waiting, key)
	}
	return row.waiters.Remove(e).(*waiter)
}

// Try returns a turn if one is free, and otherwise the zero Turn. It does not allocate.
func (q *Queues) Try(key Key) Turn {
	s := q.stripeOf(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.take(key)
}

// Bypass returns an extra turn for a statement that must not wait here. Its only effect is that
// Report knows of the statement. It does not allocate in the steady state.
func (q *Queues) Bypass(key Key, st Statement) Turn {
	s := q.stripeOf(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastBypassID++
	s.bypasses[s.lastBypassID] = bypass{st, key, time.Now()}
	return Turn{s, key, s.lastBypassID}
}

// Request describes a statement that is about to wait.
type Request struct {
	Statement
	// Timeout is the innodb_lock_wait_timeout that the session has set, or 0.
	Timeout time.Duration
	// ServerTimeout reads the value for sessions that have set none. One waiter calls it for all
	// those of its row, and only after a second, which is the lowest value.
	ServerTimeout func() (time.Duration, error)
}

// Wait returns a turn, which the caller must release. If the wait has used a considerable part of
// the timeout, left is the remainder, a whole number of seconds. Otherwise it is 0. The error is
// errcode.HotRowTimeout, errcode.HotRowFull or the cause of ctx.
func (q *Queues) Wait(ctx context.Context, key Key, r Request) (_ Turn, left time.Duration, _ error) {
	s := q.stripeOf(key)
	s.mu.Lock()
	if turn := s.take(key); turn.IsHeld() {
		s.mu.Unlock()
		return turn, 0, nil
	}
	row := s.waiting[key]
	if row == nil {
		row = new(queue)
		s.waiting[key] = row
	}
	if row.waiters.Len() == maxWaiters {
		row.refused++
		s.mu.Unlock()
		q.refused.Add(1)
		return Turn{}, 0, errcode.New(errcode.HotRowFull, maxWaiters, r.Table)
	}
	w := &waiter{Statement: r.Statement, since: time.Now(), granted: make(chan struct{})}
	place := row.waiters.PushBack(w)
	s.mu.Unlock()
	q.queued.Add(1)

	timeout := r.Timeout
	for pause := max(timeout, time.Second); pause > 0 && w.sleep(ctx, pause); {
		if timeout == 0 {
			timeout = s.serverTimeout(row, r.ServerTimeout)
		}
		pause = timeout - time.Since(w.since)
		if timeout == 0 { // another waiter is reading it
			pause = time.Second / 4
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-w.granted:
		return Turn{stripe: s, key: key}, remainder(timeout, time.Since(w.since)), nil
	default:
	}
	s.remove(key, place)
	if ctx.Err() != nil {
		return Turn{}, 0, context.Cause(ctx)
	}
	row.timedOut++
	q.timedOut.Add(1)
	return Turn{}, 0, errcode.New(errcode.HotRowTimeout, r.Table)
}

// sleep reports whether d has passed without a turn and without the end of ctx.
func (w *waiter) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-w.granted:
	case <-ctx.Done():
	}
	return false
}

// serverTimeout returns the timeout of a queue, or 0 while another waiter reads the first value.
func (s *stripe) serverTimeout(row *queue, read func() (time.Duration, error)) time.Duration {
	s.mu.Lock()
	if time.Since(row.askedAt) < timeoutMaxAge {
		defer s.mu.Unlock()
		return row.timeout
	}
	row.askedAt = time.Now()
	s.mu.Unlock()
	timeout, err := read()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil { // the statement may have been killed, so the next waiter tries again
		row.askedAt = time.Time{}
		return assumedTimeout
	}
	row.timeout = max(timeout, time.Second) // MariaDB allows 0
	return row.timeout
}

// remainder returns the result left of Wait. Another timeout on the server costs round trips, which
// a queue that is moving must not pay for.
func remainder(timeout, waited time.Duration) time.Duration {
	left := max((timeout - waited).Round(time.Second), time.Second)
	if waited < timeout/5 || left >= timeout {
		return 0
	}
	return left
}
