package gather

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

func TestAdmission(t *testing.T) {
	m := NewManager(Limits{Concurrency: 1}, prometheus.NewRegistry())
	running, err := m.Admit(t.Context(), "app", false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Admit(t.Context(), "app", false); !errcode.Has(err, errcode.GatherBusy) {
		t.Errorf("a second statement gets %v, want GatherBusy", err)
	}

	// The running statement may be waiting for this session's locks.
	inTransaction, err := m.Admit(t.Context(), "app", true)
	if err != nil {
		t.Fatalf("a session with connections gets %v", err)
	}
	inTransaction.Release()
	if _, err := m.Admit(t.Context(), "app", false); err == nil {
		t.Error("a statement without a slot has released one")
	}

	m.limits.Wait = time.Hour
	killed := errors.New("killed")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(killed)
	if _, err := m.Admit(ctx, "app", false); !errors.Is(err, killed) {
		t.Errorf("a killed statement gets %v", err)
	}

	go running.Release()
	if _, err := m.Admit(t.Context(), "app", false); err != nil || m.Waiting() != 0 {
		t.Errorf("after a release: %v, with %d waiting", err, m.Waiting())
	}
}

// TestUsersShareTheSlots has one user try to take all slots, under various limits.
func TestUsersShareTheSlots(t *testing.T) {
	for limit := 2; limit <= 70; limit++ {
		m := NewManager(Limits{Concurrency: limit}, prometheus.NewRegistry())
		takeAll := func(user string) (held []*Quota) {
			for {
				quota, err := m.Admit(t.Context(), user, false)
				if err != nil {
					return held
				}
				held = append(held, quota)
			}
		}
		first, second := takeAll("eve"), takeAll("alice")
		if len(first) < limit/2 || len(second) == 0 || len(first)+len(second) > limit {
			t.Errorf("of %d slots, the users get %d and %d", limit, len(first), len(second))
		}
		for _, quota := range append(first, second...) {
			quota.Release()
		}
		if m.slots.inUse != 0 || len(m.slots.held) != 0 {
			t.Errorf("after all releases, the users hold %v", m.slots.held)
		}
	}
}

func TestFreeSlotGoesToTheUserWithTheFewest(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &slots{limit: 2, held: map[string]int{}}
		s.take("eve")
		s.take("bob")
		served := make(chan string, 4)
		for _, user := range []string{"eve", "eve", "eve", "alice"} {
			go func() {
				if s.acquire(t.Context(), user, time.Hour) {
					served <- user
				}
			}()
			<-time.After(time.Second) // it has joined the queue
		}
		s.release("bob")
		if user := <-served; user != "alice" || s.waiting() != 3 {
			t.Errorf("%s is served, and %d wait", user, s.waiting())
		}
	})
}

func TestQuota(t *testing.T) {
	m := NewManager(Limits{Rows: 10, Bytes: 100}, prometheus.NewRegistry())
	for flag, excess := range map[string][2]int64{"--gather-rows": {1, 0}, "--gather-bytes": {0, 1}} {
		quota, err := m.Admit(t.Context(), "app", true)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(quota.Add(4, 40), quota.Add(6, 60)); err != nil {
			t.Errorf("exactly the limit: %v", err)
		}
		err = quota.Add(excess[0], excess[1])
		if !errcode.Has(err, errcode.GatherLimit) || !strings.Contains(err.Error(), flag) {
			t.Errorf("over %s: %v", flag, err)
		}
		quota.Release()
	}
}

func TestTypeCache(t *testing.T) {
	m := NewManager(Limits{}, prometheus.NewRegistry())
	described := 0
	get := func(key string, width int, failure error) []Column {
		t.Helper()
		columns, err := m.Types([]byte(key), func() ([]Column, error) {
			described++
			return make([]Column, width), failure
		})
		if !errors.Is(err, failure) {
			t.Fatalf("got %v, want %v", err, failure)
		}
		return columns
	}
	get("a", 1, errors.New("lost"))
	get("a", 1, nil)[0].Name = "changed"
	get("a", 1, nil)[0].Name = "changed"
	if name := get("a", 1, nil)[0].Name; described != 2 || name != "" {
		t.Errorf("described %d times, name %q; want a failure, one success, and no shared slice", described, name)
	}
	get("wide", maxCachedColumns, nil)
	get("a", 1, nil)
	if described != 4 {
		t.Errorf("described %d times; a full cache must be cleared", described)
	}
}
