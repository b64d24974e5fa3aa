package logins

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	freeUserFailures    = 5
	freeAddressFailures = 50
	minDelay, maxDelay  = 100 * time.Millisecond, time.Second
	maxWait             = 5 * time.Second // half of the handshake timeout
	forgetAfter         = 5 * time.Minute
	maxSources          = 20_000 // about 8 MB
	maxUserBytes        = 128
)

// throttle slows down password guessing. It counts failures for each address and user, never for a
// user alone, so that a client elsewhere cannot lock a user out. The delay precedes the check.
// Neither parallel connections nor an early disconnect therefore reveal a result sooner.
type throttle struct {
	mu      sync.Mutex
	sources map[sourceKey]*source
}

type sourceKey struct {
	addr     netip.Addr
	user     string
	allUsers bool
}

type source struct {
	key  sourceKey
	turn chan struct{} // held during a check

	// throttle.mu guards these.
	refs        int
	failures    int
	lastFailure time.Time
	notBefore   time.Time
	succeeded   bool
}

func (t *throttle) run(ctx context.Context, addr netip.Addr, user string, check func() bool) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	network := addr
	if addr.Is6() { // a host can use any address of its /64
		network = netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	address := t.acquire(sourceKey{addr: network, allUsers: true})
	defer t.release(address)
	pair := t.acquire(sourceKey{addr: network, user: strings.Clone(user[:min(len(user), maxUserBytes)])})
	defer t.release(pair)
	// Attempts of one user from one address take turns, so concurrency does not speed up guessing.
	select {
	case pair.turn <- struct{}{}:
		defer func() { <-pair.turn }()
	case <-ctx.Done():
		return false, errcode.New(errcode.LoginThrottled, addr)
	}
	if wait := t.reserve(address, pair); wait >= maxWait || wait > 0 && retry.Sleep(ctx, wait) != nil {
		return false, errcode.New(errcode.LoginThrottled, addr)
	}
	ok := check()
	t.record(address, pair, ok)
	return ok, nil
}

// reserve returns how long a check must wait. An address with many failures gets ten checks per
// second for the users that have never logged in from it.
func (t *throttle) reserve(address, pair *source) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	var wait time.Duration
	if address.failures >= freeAddressFailures && !pair.succeeded {
		if wait = max(0, time.Until(address.notBefore)); wait < maxWait {
			address.notBefore = time.Now().Add(wait + minDelay)
		}
	}
	return max(wait, time.Until(pair.notBefore))
}

func (t *throttle) record(address, pair *source, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ok {
		pair.succeeded = true
		return
	}
	now := time.Now()
	address.failures++
	address.lastFailure = now
	pair.failures++
	pair.lastFailure = now
	if excess := pair.failures - freeUserFailures; excess >= 0 {
		pair.notBefore = now.Add(min(minDelay<<min(excess, 8), maxDelay))
	}
}

func (t *throttle) acquire(key sourceKey) *source {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.sources[key]
	if s == nil {
		if t.sources == nil {
			t.sources = map[sourceKey]*source{}
		}
		s = &source{key: key, turn: make(chan struct{}, 1)}
		t.sources[key] = s
	}
	s.refs++
	if time.Since(s.lastFailure) > forgetAfter {
		s.failures = 0
	}
	return s
}

// release keeps a source only if it has a history, so refused attempts displace nothing. In a full
// table it displaces a random idle one.
func (t *throttle) release(s *source) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s.refs--
	if s.refs == 0 && s.failures == 0 && !s.succeeded {
		delete(t.sources, s.key)
		return
	}
	if len(t.sources) > maxSources {
		for key, other := range t.sources {
			if other.refs == 0 && other != s {
				delete(t.sources, key)
				break
			}
		}
	}
}
