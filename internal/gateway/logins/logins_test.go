package logins

import (
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

func TestThrottle(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var th throttle
		attacker, elsewhere := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
		login := func(addr netip.Addr, user string, within time.Duration) {
			t.Helper()
			start := time.Now()
			if ok, err := th.run(t.Context(), addr, user, func() bool { return true }); !ok ||
				time.Since(start) > within {
				t.Errorf("%s from %s: %v after %v of simulated time", user, addr, err, time.Since(start))
			}
		}
		flood := func(user func(int) string) int64 {
			var checks atomic.Int64
			var wg sync.WaitGroup
			for i := range 1000 {
				wg.Go(func() {
					_, _ = th.run(t.Context(), attacker, user(i), func() bool { return checks.Add(1) < 0 })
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
			_, _ = th.run(t.Context(), addr, "root", func() bool { return false })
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
		load(password)
		if err := l.Admit(&wire.Login{User: "u"}); (err == nil) != (password == "old") {
			t.Errorf("with the %s password stored: %v", password, err)
		}
	}
}
