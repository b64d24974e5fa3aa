package laghistory

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestHistory(t *testing.T) {
	a, b := Replica{"shop", "-80", "a"}, Replica{"shop", "80-", "b"}
	var h History
	at := func(n int) time.Time { return time.Unix(0, 0).Add(time.Duration(n) * Interval) }
	now := 2
	check := func(since int, group func(Replica) string, want string) {
		t.Helper()
		if _, series := h.Read(at(since), at(now), group); fmt.Sprint(series) != want {
			t.Errorf("got %v, want %s", series, want)
		}
	}
	byAlias := func(r Replica) string { return r.Alias }
	h.Add(at(0), map[Replica]time.Duration{a: time.Second})
	h.Add(at(1), map[Replica]time.Duration{a: 0, b: 2 * time.Second})
	h.Add(at(2), nil)
	check(0, byAlias, "[{a [1 0 NaN]} {b [NaN 2 NaN]}]")
	check(0, func(r Replica) string { return r.Keyspace }, "[{shop [1 2 NaN]}]")
	check(1, func(r Replica) string { return map[string]string{"b": "b"}[r.Alias] }, "[{b [2 NaN]}]")

	for n := 3; n < capacity+3; n++ {
		h.Add(at(n), map[Replica]time.Duration{a: time.Duration(n) * time.Second})
	}
	now = capacity + 2
	check(capacity+1, byAlias, "[{a [721 722]}]")
	if times, _ := h.Read(at(0), at(now), byAlias); len(times) != capacity || !times[0].Equal(at(3)) {
		t.Errorf("a full ring has %d samples from %v", len(times), times[0])
	}
}

func TestNodesShareTheHistory(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		began := time.Now()
		// Each node sees another lag, so a history shows whose samples it has.
		start := func(lag time.Duration, isResponsible bool) (_ *History, stop func()) {
			h := new(History)
			ctx, cancel := context.WithCancel(t.Context())
			sample := func() map[Replica]time.Duration {
				lags := map[Replica]time.Duration{{"shop", "-", "slowest"}: lag}
				for i := range maxStoredReplicas {
					lags[Replica{"shop", "-", fmt.Sprint(i)}] = 0
				}
				return lags
			}
			go h.Run(ctx, topo.New(store), sample, func() bool { return isResponsible })
			return h, func() { cancel(); synctest.Wait() }
		}
		advanceTo := func(seconds time.Duration) {
			_ = retry.Sleep(t.Context(), time.Until(began.Add(seconds*time.Second)))
		}
		expect := func(h *History, want string) {
			t.Helper()
			_, series := h.Read(began, time.Now(), func(r Replica) string { return r.Keyspace })
			if got := fmt.Sprint(series); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		advanceTo(41)
		_, stopFirst := start(time.Second, true)
		second, stopSecond := start(2*time.Second, false)
		advanceTo(66)
		expect(second, "[{shop [1 1 1 2 2]}]")
		stopFirst()
		stopSecond()

		advanceTo(76)
		restarted, stop := start(3*time.Second, true)
		defer stop()
		advanceTo(81)
		expect(restarted, "[{shop [1 1 1 1 1 NaN NaN 3]}]")
	})
}
