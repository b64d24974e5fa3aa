package gather

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
)

// floodWaiters is the number of a flow's waiters above which they count as a flood. A few dozen
// reports stay below it, however long they take.
const floodWaiters = 64

// extent says which waiters form a flood. A greater value is narrower.
type extent int

const (
	noFlood extent = iota
	allUsers
	oneUser
	oneFlow
)

// joins reports whether a flood of this extent that includes f also includes g.
func (e extent) joins(f, g overload.Flow) bool {
	switch {
	case e == noFlood, g.Batch: // batch work is meant to wait
		return false
	case e == oneFlow:
		return f == g
	}
	return e == allUsers || f.User == g.User
}

// maxWaiters is higher for a wider extent. A growing flood of one flow or user is thus recognized
// as that before its bystanders are counted with it.
func (e extent) maxWaiters() int { return floodWaiters + int(oneFlow-e)*floodWaiters/2 }

// ErrShed means that a statement has waited for too long among a flood of statements like it.
var ErrShed = errors.New("too many statements like this one are waiting to gather rows")

// slots limits the statements that gather at once, and divides the limit among users and their
// flows by the rules of the connection pools. It is safe for concurrent use.
type slots struct {
	limit int

	mu    sync.Mutex
	inUse int
	// byUser and byFlow count the slots of those that hold any.
	byUser map[string]int
	byFlow map[overload.Flow]int
	// queue is in the order of arrival. It has only waiters that admits refuses.
	queue []*waiter
}

func newSlots(limit int) *slots {
	return &slots{limit: limit, byUser: map[string]int{}, byFlow: map[overload.Flow]int{}}
}

// waiter is a statement that waits for a slot.
type waiter struct {
	flow overload.Flow
	// flood is the narrowest one of which the statement has been a part during this wait.
	flood extent
	// woken has room for one signal, after which the waiter holds a slot or may be shed.
	woken chan struct{}
}

func (w *waiter) wake() {
	select {
	case w.woken <- struct{}{}:
	default:
	}
}

// admits reports whether a flow may take another slot. The last quarter of the slots is for users
// who hold less than a quarter of that, so no user's statements can keep out those of another. A
// busy user gets a quarter of that reserve for the flows that have no slot.
func (s *slots) admits(f overload.Flow) bool {
	limit, reserve := s.limit, (s.limit+2)/4
	switch {
	case s.byUser[f.User] < max(1, reserve/4):
	case s.byFlow[f] == 0 && !f.Batch:
		limit -= reserve - reserve/4
	default:
		limit -= reserve
	}
	return s.inUse < limit
}

func (s *slots) take(f overload.Flow) {
	s.inUse++
	s.byUser[f.User]++
	s.byFlow[f]++
}

// acquire takes a slot. It fails with ErrShed, with errcode.GatherBusy after the timeout, or with
// the cause of ctx.
func (s *slots) acquire(ctx context.Context, statement *overload.Statement, timeout time.Duration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.admits(statement.Flow) {
		s.take(statement.Flow)
		return nil
	}
	w := s.enqueue(statement.Flow)
	expired := time.After(timeout)
	for {
		var err error
		s.mu.Unlock()
		select {
		case <-w.woken:
		case <-time.After(overload.UpstreamWait):
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-expired:
			err = errcode.New(errcode.GatherBusy, s.limit)
		}
		s.mu.Lock()
		// Only the queue shows whether a release has granted the slot since the wait ended.
		at := slices.Index(s.queue, w)
		if at < 0 {
			return nil
		}
		if err == nil && w.flood != noFlood && statement.MayShedUpstream() {
			err = ErrShed
		}
		if err == nil {
			continue
		}
		s.queue = slices.Delete(s.queue, at, at+1)
		// Clients with a short timeout never wait long enough to be shed. When one gives up, the
		// next is about to, and shedding that one tells admission of the flood.
		if ctx.Err() != nil {
			isAlike := func(other *waiter) bool { return other.flood == w.flood && w.flood.joins(w.flow, other.flow) }
			if next := slices.IndexFunc(s.queue, isAlike); next >= 0 {
				s.queue[next].wake()
			}
		}
		return err
	}
}

func (s *slots) enqueue(f overload.Flow) *waiter {
	w := &waiter{flow: f, woken: make(chan struct{}, 1)}
	s.queue = append(s.queue, w)
	for e := oneFlow; e > noFlood && w.flood == noFlood; e-- {
		s.markFlood(f, e)
	}
	return w
}

// markFlood marks the waiters that e joins with f, if they are too many. Those of a narrower flood
// do not count, or it would get all others shed too.
func (s *slots) markFlood(f overload.Flow, e extent) {
	var members []*waiter
	for _, w := range s.queue {
		if w.flood <= e && e.joins(f, w.flow) {
			members = append(members, w)
		}
	}
	if len(members) > e.maxWaiters() {
		for _, w := range members {
			w.flood = e
		}
	}
}

// release frees a slot, and serves the waiters that are admitted then.
func (s *slots) release(f overload.Flow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse--
	decrement(s.byUser, f.User)
	decrement(s.byFlow, f)
	for {
		next := -1
		for i, w := range s.queue {
			isBetter := next < 0 || s.precedes(w.flow, s.queue[next].flow)
			if isBetter && s.admits(w.flow) {
				next = i
			}
		}
		if next < 0 {
			return
		}
		s.take(s.queue[next].flow)
		s.queue[next].wake()
		s.queue = slices.Delete(s.queue, next, next+1)
	}
}

// precedes puts batch work last, and otherwise prefers the user and then the flow with fewer slots.
func (s *slots) precedes(f, g overload.Flow) bool {
	if f.Batch != g.Batch {
		return g.Batch
	}
	return cmp.Or(s.byUser[f.User]-s.byUser[g.User], s.byFlow[f]-s.byFlow[g]) < 0
}

func decrement[K comparable](counts map[K]int, key K) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
	}
}

func (s *slots) waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue)
}
