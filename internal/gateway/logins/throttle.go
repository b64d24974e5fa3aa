package logins

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	freeUserFailures    = 5
	freeAddressFailures = 50
	minDelay, maxDelay  = 100 * time.Millisecond, time.Second
	maxWait             = 5 * time.Second // half of the handshake timeout
	forgetAfter         = 5 * time.Minute
	maxSources          = 20_000 // at most about 30 MB
	maxWrongPasswords   = 16     // per address and user
	maxDenialDelay      = 20 * time.Second
	maxUserBytes        = 128
)

// throttle slows down password guessing. It counts failures for each address and user, never for a
// user alone, so that a client elsewhere cannot lock a user out. The delay precedes the check.
// Neither parallel connections nor an early disconnect therefore reveal a result sooner.
//
// Only a new guess counts as a failure. A client that repeats a wrong password learns nothing, and
// must not delay the others at its address. See docs/design/users.md.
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
	denials     int // failures and repetitions
	// wrong has the wire.HashSHA2 of passwords that wrongFor has refused, the oldest first.
	wrong    [][]byte
	wrongFor *passwords
	delayed  []time.Time // when the denials of spaceRetries are due
}

// verdict is the result of a check.
type verdict struct {
	proved      *password     // nil if the password is wrong
	denialDelay time.Duration // how long the client should wait to hear that
}

func (t *throttle) check(
	ctx context.Context, addr netip.Addr, user string, ps *passwords, proof wire.Proof,
) (verdict, error) {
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
	if proof.Continues { // the guess has had its turn, and has been counted
		return t.judge(address, pair, ps, proof), nil
	}
	// Attempts of one user from one address take turns, so concurrency does not speed up guessing.
	select {
	case pair.turn <- struct{}{}:
		defer func() { <-pair.turn }()
	case <-ctx.Done():
		return verdict{}, errcode.New(errcode.LoginThrottled, addr)
	}
	if wait := t.reserve(address, pair); wait >= maxWait || wait > 0 && retry.Sleep(ctx, wait) != nil {
		return verdict{}, errcode.New(errcode.LoginThrottled, addr)
	}
	// A repetition waits like a guess. Otherwise an attacker could search at full speed for the
	// wrong passwords of other clients, which may be right elsewhere.
	return t.judge(address, pair, ps, proof), nil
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

// judge compares the password and records the result.
func (t *throttle) judge(address, pair *source, ps *passwords, proof wire.Proof) (v verdict) {
	isRepeated := t.isKnownWrong(pair, ps, proof)
	if !isRepeated {
		v.proved = ps.find(proof)
	}
	isGuess := v.proved == nil && !isRepeated && !ps.isNoGuess(proof)

	t.mu.Lock()
	defer t.mu.Unlock()
	if v.proved != nil {
		pair.succeeded = true
		return v
	}
	if proof.IsCleartext() && !isRepeated {
		pair.rememberWrong(ps, proof.Password)
	}
	if !proof.Continues {
		if pair.denials == 0 {
			pair.lastFailure = time.Now() // see forgetAfter
		}
		pair.denials++
		if isGuess {
			countFailure(address, pair)
		}
	}
	// An attacker need not wait for the denial. Its delay only slows the retries of honest clients.
	switch {
	case isGuess && !proof.IsCleartext() && pair.failures > 1:
		// The answer to a challenge differs each time, so every retry will use up a turn. Quick
		// retries would spend the free failures before the other failing clients have had theirs.
		v.denialDelay = pair.spaceRetries()
	case pair.denials > freeUserFailures:
		v.denialDelay = maxDelay
	}
	return v
}

// spaceRetries returns a denial's delay with which the failing clients together use half of the
// turns, so that the queue stays short for the others.
func (s *source) spaceRetries() time.Duration {
	now := time.Now()
	s.delayed = slices.DeleteFunc(s.delayed, func(due time.Time) bool { return !due.After(now) })
	delay := min(time.Duration(len(s.delayed)+1)*2*maxDelay, maxDenialDelay)
	s.delayed = append(s.delayed, now.Add(delay))
	return delay
}

func (t *throttle) isKnownWrong(pair *source, ps *passwords, proof wire.Proof) bool {
	t.mu.Lock()
	wrong, wrongFor := pair.wrong, pair.wrongFor
	t.mu.Unlock()
	// A password that was wrong may have become the right one.
	return wrongFor == ps && slices.ContainsFunc(wrong, func(hash []byte) bool {
		known := wire.Account{SHA2Hash: hash}
		if proof.IsCleartext() { // unlike Proof.Matches, this also compares an empty password
			return known.Matches(proof.Password)
		}
		return proof.Matches(known)
	})
}

// rememberWrong overwrites no element of s.wrong, which isKnownWrong reads without the lock.
func (s *source) rememberWrong(ps *passwords, password []byte) {
	if s.wrongFor != ps {
		s.wrong, s.wrongFor = nil, ps
	}
	hash := wire.HashSHA2(string(password))
	// Several clients can fail with the same password at once.
	if !slices.ContainsFunc(s.wrong, func(h []byte) bool { return slices.Equal(h, hash) }) {
		s.wrong = append(s.wrong[max(0, len(s.wrong)+1-maxWrongPasswords):], hash)
	}
}

func countFailure(address, pair *source) {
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
		s.failures, s.denials, s.wrong = 0, 0, nil
	}
	return s
}

// release keeps a source only if it has a history, so refused attempts displace nothing. In a full
// table it displaces a random idle one.
func (t *throttle) release(s *source) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s.refs--
	hasHistory := s.failures > 0 || s.denials > 0 || s.succeeded
	if s.refs == 0 && !hasHistory {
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
