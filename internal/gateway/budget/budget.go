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
// An account's first reservation must fit within three quarters of the budget. The last quarter is
// for accounts that already hold memory, so that they can finish instead of waiting for each other.
type Budget struct {
	limit, admissionLimit int64
	timeout               time.Duration

	mu      sync.Mutex
	used    int64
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
	return &Budget{limit: limit, admissionLimit: limit / 4 * 3, timeout: timeout}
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
	b        *Budget
	reserved int64 // guarded by the budget's lock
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
	if a.reserved+w.n > b.limit {
		defer b.mu.Unlock()
		return b.refuse()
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
	if b.used+int64(n) > b.limit {
		return b.refuse()
	}
	b.used += int64(n)
	a.reserved += int64(n)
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
	a.reserved -= int64(n)
	b.used -= int64(n)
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
// large reservations do not starve. It blocks later waiters for at most the timeout. The caller
// must hold b.mu.
func (b *Budget) grant() {
	for len(b.waiters) > 0 {
		w := b.waiters[0]
		limit := b.limit
		if w.a.reserved == 0 && b.used > 0 { // if the budget is unused, one account may take all of it
			limit = b.admissionLimit
		}
		if b.used+w.n > limit {
			return
		}
		b.used += w.n
		w.a.reserved += w.n
		b.waiters = slices.Delete(b.waiters, 0, 1)
		close(w.ready)
	}
}
