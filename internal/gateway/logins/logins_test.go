package logins

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

func TestThrottle(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var th throttle
		ps := new(passwords).update(stored("right"))
		attacker, elsewhere := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
		login := func(addr netip.Addr, user string, within time.Duration) {
			t.Helper()
			start := time.Now()
			if v, err := th.check(t.Context(), addr, user, ps, cleartext("right")); v.proved == nil ||
				time.Since(start) > within {
				t.Errorf("%s from %s: %v after %v of simulated time", user, addr, err, time.Since(start))
			}
		}
		flood := func(user func(int) string) int64 {
			var checks atomic.Int64
			var wg sync.WaitGroup
			for i := range 1000 {
				wg.Go(func() {
					if _, err := th.check(t.Context(), attacker, user(i), ps, cleartext(fmt.Sprint(i))); err == nil {
						checks.Add(1)
					}
				})
				synctest.Wait()
			}
			login(elsewhere, "root", 0)
			login(attacker, "neighbor", 0)
			wg.Wait()
			return checks.Load()
		}
		if n := flood(func(int) string { return "root" }); n > 15 {
			t.Errorf("%d parallel guesses for one user were checked", n)
		}
		login(attacker, "root", maxDelay)
		if n := flood(func(i int) string { return fmt.Sprint(i) }); n > 100 {
			t.Errorf("%d parallel guesses for different users were checked", n)
		}
		for addr, i := elsewhere, 0; i < maxSources; addr, i = addr.Next(), i+1 {
			_, _ = th.check(t.Context(), addr, "root", ps, cleartext("wrong"))
		}
		if len(th.sources) > maxSources {
			t.Errorf("%d sources are kept", len(th.sources))
		}
	})
}

func TestPasswordChangeDuringLogin(t *testing.T) {
	d := NewDirectory(0)
	load := func(password string) {
		d.Load(map[string]*topov1.User{"u": userstest.Record("u", password, nil)})
	}
	load("old")
	for _, password := range []string{"old", "new"} {
		l := d.Begin(&net.TCPAddr{IP: net.IPv6loopback})
		l.Account("u")
		if ok, err := l.Check(t.Context(), cleartext("old")); !ok {
			t.Fatalf("the password was refused: %v", err)
		}
		load(password)
		if err := l.Admit(&wire.Login{User: "u"}); (err == nil) != (password == "old") {
			t.Errorf("with the %s password stored: %v", password, err)
		}
	}
}

func stored(password string) []*topov1.Password {
	return []*topov1.Password{userstest.Record("u", password, nil).GetAccounts()[0].GetPassword()}
}

func cleartext(password string) wire.Proof { return wire.Proof{Password: []byte(password)} }

func scramble(password string) wire.Proof {
	nonce := []byte(rand.Text()[:20])
	return wire.Proof{Plugin: wire.PluginNative, Nonce: nonce, Response: wire.ScrambleNative(password, nonce)}
}

// TestWrongClientsBlockNoOthers lets clients retry for ten simulated minutes, which includes the
// expiry of the throttle's records.
func TestWrongClientsBlockNoOthers(t *testing.T) {
	for name, c := range map[string]struct {
		clients int
		proof   func(client int) wire.Proof
	}{
		"one password":       {40, func(int) wire.Proof { return cleartext("wrong") }},
		"no password":        {40, func(int) wire.Proof { return cleartext("") }},
		"one password each":  {10, func(i int) wire.Proof { return cleartext(fmt.Sprint(i)) }},
		"former, scrambled":  {40, func(int) wire.Proof { return scramble("former") }},
		"unknown, scrambled": {10, func(int) wire.Proof { return scramble("wrong") }},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			var th throttle
			ps := new(passwords).update(stored("former")).update(stored("right"))
			ctx, cancel := context.WithTimeout(t.Context(), 2*forgetAfter)
			defer cancel()
			var wg sync.WaitGroup
			for i := range c.clients {
				wg.Go(func() {
					for ctx.Err() == nil {
						v, _ := th.check(ctx, netip.IPv6Loopback(), "u", ps, c.proof(i))
						if v.proved != nil {
							t.Errorf("%s: a wrong password was accepted", name)
						}
						_ = retry.Sleep(ctx, v.denialDelay+time.Millisecond)
					}
				})
			}
			var total, refused int
			for ; retry.Sleep(ctx, 300*time.Millisecond) == nil; total++ {
				if v, _ := th.check(t.Context(), netip.IPv6Loopback(), "u", ps, scramble("right")); v.proved == nil {
					refused++
				}
			}
			wg.Wait()
			if refused > 0 {
				t.Errorf("%s: %d of %d correct logins failed", name, refused, total)
			}
		})
	}
}

// TestGuessingStaysSlow mixes guesses with everything that the throttle does not count. The
// attacker ignores the delay of denials.
func TestGuessingStaysSlow(t *testing.T) {
	random := testenv.Rand(t)
	testenv.Bubble(t, func(t *testing.T) {
		var th throttle
		ps := new(passwords).update(stored("former")).update(stored("right"))
		const guesses, quickGuesses = 200, 10
		start := time.Now()
		for i := range guesses {
			attempts := []string{fmt.Sprint(i), fmt.Sprint(max(0, i-1)), "former", "right"}
			for _, password := range attempts[:1+random.IntN(len(attempts))] {
				if _, err := th.check(t.Context(), netip.IPv6Loopback(), "u", ps, cleartext(password)); err != nil {
					t.Fatal(err)
				}
			}
		}
		if took := time.Since(start); took < (guesses-quickGuesses)*maxDelay {
			t.Errorf("%d guesses took %v of simulated time", guesses, took)
		}
	})
}
