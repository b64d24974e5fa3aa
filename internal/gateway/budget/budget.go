// Package budget limits the gateway memory used by large objects: packets, statements that need
// parsing, rows being sorted or grouped, and prepared statement data. Callers reserve memory before
// they allocate it. If none is free, a reservation waits and fails after a timeout.
//
// The package only does accounting and does not measure memory. Small allocations are not counted,
// because the connection limit bounds them.
package budget

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Budget is a number of bytes shared by accounts. It is safe for concurrent use.
//
// The last eighth of the budget is for users who hold little, so that no user's statements can keep
// out those of another. Connection pools and gathers divide their limits in the same way. A further
// quarter is for accounts that already hold memory, so that they can finish instead of waiting for
// each other.
type Budget struct {
	limit   int64
	timeout time.Duration

	mu   sync.Mutex
	used int64
	// held has the bytes of the users who hold any.
	held    map[string]int64
	waiters []*waiter // accounts that hold memory first, then FIFO
	stats   Stats
}

// Stats is a snapshot of a Budget's counters.
type Stats struct {
	Limit, Used int64 // bytes
	Waiting     int
	Waits       uint64 // reservations that had to wait
	Refused     uint64
}

type waiter struct {
	a     *Account
	n     int64
	ready chan struct{} // closed when the bytes are granted
}

// New creates a budget of limit bytes. A reservation waits for at most timeout.
func New(limit int64, timeout time.Duration) *Budget {
	return &Budget{limit: limit, timeout: timeout, held: map[string]int64{}}
}

// Stats returns the current counters.
func (b *Budget) Stats() Stats {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.stats
	s.Limit, s.Used, s.Waiting = b.limit, b.used, len(b.waiters)
	return s
}

// Account tracks the reservations of one session. It is safe for concurrent use. The zero Account
// is unlimited.
type Account struct {
	b *Budget
	// The budget's lock guards these fields. user is empty until SetUser is called.
	reserved int64
	user     string
}

// SetUser charges the account's present and future reservations to a user.
func (a *Account) SetUser(user string) {
	if a.b == nil {
		return
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	reserved := a.reserved
	a.add(-reserved)
	a.user = user
	a.add(reserved)
}

// add counts n more bytes, or fewer if n is negative. The caller must hold the budget's lock.
func (a *Account) add(n int64) {
	b := a.b
	a.reserved += n
	b.used += n
	b.held[a.user] += n
	if b.held[a.user] == 0 {
		delete(b.held, a.user)
	}
}

// holdsLittle reports whether the account's user may take n more bytes from the last eighth of the
// budget. The caller must hold the budget's lock.
func (a *Account) holdsLittle(n int64) bool {
	return a.user != "" && a.b.held[a.user]+n <= a.b.limit/16
}

// ceiling returns the use of the budget up to which the account may take n more bytes. The caller
// must hold the budget's lock.
func (a *Account) ceiling(n int64) int64 {
	if a.user == "" || a.holdsLittle(n) {
		return a.b.limit
	}
	return a.b.limit - a.b.limit/8
}

// Account returns a new, empty account. If b is nil, the account is unlimited.
func (b *Budget) Account() Account { return Account{b: b} }

// Reserved returns the bytes that the account holds.
func (a *Account) Reserved() int64 {
	if a.b == nil {
		return 0
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	return a.reserved
}

// Reserve reserves n bytes, waiting if necessary. Use it when the total size is known in advance,
// because incremental blocking reservations could deadlock. It fails with errcode.MemoryLimit.
func (a *Account) Reserve(n int) error {
	if a.b == nil || n <= 0 {
		return nil
	}
	b, w := a.b, &waiter{a: a, n: int64(n), ready: make(chan struct{})}
	b.mu.Lock()
	if a.reserved+w.n > a.ceiling(w.n) {
		defer b.mu.Unlock()
		return b.refuse()
	}
	// The queue may consist of another user's statements.
	if a.holdsLittle(w.n) && b.used+w.n <= b.limit {
		defer b.mu.Unlock()
		a.add(w.n)
		return nil
	}
	b.enqueue(w)
	b.grant()
	if !slices.Contains(b.waiters, w) {
		b.mu.Unlock()
		return nil
	}
	b.stats.Waits++
	b.mu.Unlock()
	timer := time.NewTimer(b.timeout)
	defer timer.Stop()
	select {
	case <-w.ready:
		return nil
	case <-timer.C:
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	at := slices.Index(b.waiters, w)
	if at < 0 {
		return nil // granted just before the timeout
	}
	b.waiters = slices.Delete(b.waiters, at, at+1)
	b.grant() // later waiters may fit now
	return b.refuse()
}

// TryReserve reserves n bytes if they are free, without waiting. Use it for incremental
// allocations.
func (a *Account) TryReserve(n int) error {
	if a.b == nil || n <= 0 {
		return nil
	}
	b := a.b
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used+int64(n) > a.ceiling(int64(n)) {
		return b.refuse()
	}
	a.add(int64(n))
	return nil
}

// Release releases n bytes, which the account must have reserved.
func (a *Account) Release(n int) {
	if a.b == nil || n <= 0 {
		return
	}
	b := a.b
	b.mu.Lock()
	defer b.mu.Unlock()
	if int64(n) > a.reserved {
		panic(fmt.Sprintf("budget: released %d bytes but only %d are reserved", n, a.reserved))
	}
	a.add(-int64(n))
	b.grant()
}

// Close releases all of the account's reservations.
func (a *Account) Close() {
	if a.b == nil {
		return
	}
	a.Release(int(a.Reserved()))
}

// refuse counts a rejected reservation and returns its error. The caller must hold b.mu.
func (b *Budget) refuse() error {
	b.stats.Refused++
	return errcode.New(errcode.MemoryLimit, b.limit)
}

// enqueue queues w in FIFO order, with accounts that already hold memory ahead of the others. The
// caller must hold b.mu.
func (b *Budget) enqueue(w *waiter) {
	at := len(b.waiters)
	if w.a.reserved > 0 {
		at = slices.IndexFunc(b.waiters, func(x *waiter) bool { return x.a.reserved == 0 })
		if at < 0 {
			at = len(b.waiters)
		}
	}
	b.waiters = slices.Insert(b.waiters, at, w)
}

// grant grants reservations in queue order until one does not fit. That one is not overtaken, so
// large reservations do not starve, except by users who hold little. It blocks later waiters for at
// most the timeout. The caller must hold b.mu.
func (b *Budget) grant() {
	isBlocked := false
	b.waiters = slices.DeleteFunc(b.waiters, func(w *waiter) bool {
		holdsLittle := w.a.holdsLittle(w.n)
		if isBlocked && !holdsLittle {
			return false
		}
		ceiling := w.a.ceiling(w.n)
		// If the budget is unused, one account may take all of it.
		if isNewcomer := w.a.reserved == 0 && b.used > 0; isNewcomer && !holdsLittle {
			ceiling -= b.limit / 4
		}
		if b.used+w.n > ceiling {
			isBlocked = true
			return false
		}
		w.a.add(w.n)
		close(w.ready)
		return true
	})
}
