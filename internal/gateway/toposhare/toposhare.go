// Package toposhare limits what one SQL user can make a gateway write to etcd. Failovers need etcd,
// and it refuses all writes once its quota is full, so no user may be able to fill it. See
// docs/design/topology-space.md.
package toposhare

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// RefillTime is the time in which a user may write its whole share again.
	RefillTime = 10 * time.Minute
	// DatabaseBytes is what a database counts for, apart from its vschema. It allows for the
	// record, its index entries and the agents' schema versions.
	DatabaseBytes = 4 << 10

	// maxWait is how long a statement waits for its user's share before it fails.
	maxWait = time.Minute
	// A user may run requestRate administrative statements per second, and requestBurst at once.
	requestRate, requestBurst = 10, 50
	// pruneAt is the number of users from which the Ledger forgets those with full buckets.
	pruneAt = 10_000
)

// Ledger records what each user has written recently. It is safe for concurrent use.
type Ledger struct {
	share int

	mu    sync.Mutex
	users map[string]*account
}

// account has a user's token buckets. That of bytes goes below zero if a statement writes more than
// is left.
type account struct{ bytes, requests *rate.Limiter }

// NewLedger returns a Ledger in which a user may write share bytes at once, and again in each
// RefillTime.
func NewLedger(share int) *Ledger { return &Ledger{share: share, users: map[string]*account{}} }

// accountOf needs l.mu.
func (l *Ledger) accountOf(user string) *account {
	if a := l.users[user]; a != nil {
		return a
	}
	if len(l.users) >= pruneAt {
		maps.DeleteFunc(l.users, func(_ string, a *account) bool { return isFull(a.bytes) && isFull(a.requests) })
	}
	l.users[user] = &account{
		bytes:    rate.NewLimiter(rate.Limit(float64(l.share)/RefillTime.Seconds()), l.share),
		requests: rate.NewLimiter(requestRate, requestBurst),
	}
	return l.users[user]
}

func isFull(bucket *rate.Limiter) bool { return bucket.Tokens() >= float64(bucket.Burst()) }

// Charge records a write. It never waits, because a statement that has begun to change the shards
// must finish. The user's next statement waits instead.
func (l *Ledger) Charge(user string, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.accountOf(user).bytes.ReserveN(time.Now(), min(bytes, l.share))
}

// Admit waits until a user has no deficit, and then charges a deposit of bytes. The deposit keeps
// many sessions from all starting large statements before the first of them has written anything.
// The error is errcode.TopoShareUsed, or the cause of ctx.
func (l *Ledger) Admit(ctx context.Context, user string, deposit int) error {
	deadline := time.Now().Add(maxWait)
	for {
		delay := l.tryAdmit(user, deposit)
		if delay == 0 {
			return nil
		}
		if time.Now().Add(delay).After(deadline) {
			return errcode.New(errcode.TopoShareUsed, user,
				fmt.Sprintf("its statements may write %s in %s", humanize.IBytes(uint64(l.share)), RefillTime))
		}
		if retry.Sleep(ctx, delay) != nil {
			return context.Cause(ctx)
		}
	}
}

// tryAdmit returns 0 after it has charged the deposit, and otherwise the time until the user's
// bucket is back at zero.
func (l *Ledger) tryAdmit(user string, deposit int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	bucket, now := l.accountOf(user).bytes, time.Now()
	if deficit := -bucket.TokensAt(now); deficit > 0 {
		return time.Millisecond + time.Duration(deficit/float64(bucket.Limit())*float64(time.Second))
	}
	bucket.ReserveN(now, min(deposit, l.share))
	return 0
}

// AdmitRequest is Admit for an administrative statement, which also counts against the user's rate
// of such statements. If ctx would end before that allows it, the error is errcode.UserLimit.
func (l *Ledger) AdmitRequest(ctx context.Context, user string) error {
	l.mu.Lock()
	requests := l.accountOf(user).requests
	l.mu.Unlock()
	if requests.Wait(ctx) != nil {
		return errcode.New(errcode.UserLimit, user, "administrative statements per second", requestRate)
	}
	return l.Admit(ctx, user, 0)
}

// CheckStored returns errcode.TopoShareUsed if the databases that are charged to a user would keep
// more than the user's share in etcd. bytes is the sum of DatabaseBytes and the vschemas' lengths.
func (l *Ledger) CheckStored(user string, bytes int) error {
	if bytes <= l.share {
		return nil
	}
	return errcode.New(errcode.TopoShareUsed, user,
		fmt.Sprintf("the databases that it has created may keep %s there", humanize.IBytes(uint64(l.share))))
}
