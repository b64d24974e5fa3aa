package visibility

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// minLeaseReads is how many reads within one term make a lease worth its query.
	minLeaseReads = 4
	// renewAhead is how long before its end a lease is renewed, so that reads find no gap.
	renewAhead = redo.LeaseTerm / 3
)

// Leases has a gateway's read leases. While it holds one for a primary, no row that is visible
// there has a unique value which a commit has already given to another shard. See "Read leases" in
// docs/design/global-indexes.md.
//
// The zero value is ready for use, and is safe for concurrent use.
type Leases struct {
	mu      sync.Mutex
	servers map[*pool.Pool]*lease
	overrun time.Duration // see Overrun
}

// Overrun injects a fault, for a test that must show that it would notice one: reads go on relying
// on each lease for d after its end.
func (ls *Leases) Overrun(d time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.overrun = d
}

// lease is the state of one primary. Leases.mu guards it.
type lease struct {
	ends time.Time
	// asked is when the last query began, whether or not it has renewed the lease.
	asked      time.Time
	isRenewing bool
	// reads counts the calls of Holds since countedSince.
	reads        int
	countedSince time.Time
}

// Holds reports whether a read that is sent after this call can rely on the lease for a primary. It
// never waits. If it is called often, it obtains and renews the lease in the background.
func (ls *Leases) Holds(primary *pool.Pool) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	l := ls.servers[primary]
	if l == nil {
		if ls.servers == nil {
			ls.servers = map[*pool.Pool]*lease{}
		}
		maps.DeleteFunc(ls.servers, func(_ *pool.Pool, l *lease) bool { return now.Sub(l.countedSince) > maxIdle })
		l = new(lease)
		ls.servers[primary] = l
	}
	if l.countRead(now) {
		go ls.renew(primary, l)
	}
	return now.Before(l.ends.Add(ls.overrun))
}

// countRead reports whether the caller must now ask the server, and then call endRenewal.
func (l *lease) countRead(now time.Time) (mustRenew bool) {
	if now.Sub(l.countedSince) > redo.LeaseTerm {
		l.reads, l.countedSince = 0, now
	}
	l.reads++
	isDue := now.Sub(l.asked) >= redo.LeaseTerm-renewAhead
	if l.isRenewing || !isDue || l.reads < minLeaseReads {
		return false
	}
	l.isRenewing, l.asked = true, now
	l.reads, l.countedSince = 0, now
	return true
}

func (l *lease) endRenewal(isGranted bool) {
	l.isRenewing = false
	// The term counts from before the query, because a move can save its record just after the
	// server has looked, however late the response is.
	if isGranted {
		l.ends = l.asked.Add(redo.LeaseTerm)
	}
}

func (ls *Leases) renew(primary *pool.Pool, l *lease) {
	isGranted := requestLease(primary)
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l.endRenewal(isGranted)
}

// requestLease takes any error for a refusal, which only makes reads consult the index.
func requestLease(primary *pool.Pool) (isGranted bool) {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	c, err := primary.GetOverflow(ctx)
	if err != nil {
		return false
	}
	defer c.Release()
	_, rows, err := c.QueryAll(ctx, redo.SelectLease())
	return err == nil && len(rows) == 1
}
