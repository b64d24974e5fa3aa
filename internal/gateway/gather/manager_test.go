package gather

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
)

func statementOf(user string, digest uint64) *overload.Statement {
	return &overload.Statement{
		Flow: overload.Flow{User: user, Digest: digest}, HasStarted: new(atomic.Bool), HasLocks: new(atomic.Bool),
	}
}

func TestAdmission(t *testing.T) {
	m := NewManager(Limits{Concurrency: 1}, prometheus.NewRegistry())
	running, err := m.Admit(t.Context(), statementOf("app", 0), false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Admit(t.Context(), statementOf("app", 0), false); !errcode.Has(err, errcode.GatherBusy) {
		t.Errorf("a second statement gets %v, want GatherBusy", err)
	}

	// The running statement may be waiting for this session's locks.
	inTransaction, err := m.Admit(t.Context(), statementOf("app", 0), true)
	if err != nil {
		t.Fatalf("a session with connections gets %v", err)
	}
	inTransaction.Release()
	if _, err := m.Admit(t.Context(), statementOf("app", 0), false); err == nil {
		t.Error("a statement without a slot has released one")
	}

	m.limits.Wait = time.Hour
	killed := errors.New("killed")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(killed)
	if _, err := m.Admit(ctx, statementOf("app", 0), false); !errors.Is(err, killed) {
		t.Errorf("a killed statement gets %v", err)
	}

	go running.Release()
	if _, err := m.Admit(t.Context(), statementOf("app", 0), false); err != nil || m.Waiting() != 0 {
		t.Errorf("after a release: %v, with %d waiting", err, m.Waiting())
	}
}

// TestUsersShareTheSlots has one user try to take all slots, under various limits.
func TestUsersShareTheSlots(t *testing.T) {
	for limit := 2; limit <= 70; limit++ {
		m := NewManager(Limits{Concurrency: limit}, prometheus.NewRegistry())
		takeAll := func(user string) (held []*Quota) {
			for {
				quota, err := m.Admit(t.Context(), statementOf(user, 0), false)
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
		if m.slots.inUse != 0 || len(m.slots.byUser)+len(m.slots.byFlow) != 0 {
			t.Errorf("after all releases, the flows hold %v", m.slots.byFlow)
		}
	}
}

func TestFreeSlotGoesToTheUserWithTheFewest(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSlots(2)
		s.take(overload.Flow{User: "eve"})
		s.take(overload.Flow{User: "bob"})
		served := make(chan string, 4)
		for _, user := range []string{"eve", "eve", "eve", "alice"} {
			go func() {
				if s.acquire(t.Context(), statementOf(user, 0), time.Hour) == nil {
					served <- user
				}
			}()
			<-time.After(time.Second) // it has joined the queue
		}
		s.release(overload.Flow{User: "bob"})
		if user := <-served; user != "alice" || s.waiting() != 3 {
			t.Errorf("%s is served, and %d wait", user, s.waiting())
		}
	})
}

// TestOnlyFloodsAreShed starts many statements of one flow, and then a few of the same user's
// other flow, which must all run.
func TestOnlyFloodsAreShed(t *testing.T) {
	for name, tt := range map[string]struct {
		statements  int
		duration    time.Duration
		isProtected bool
		shed, busy  int64
	}{
		"a flood":               {statements: 300, duration: time.Minute, shed: 300 - 48},
		"protected statements":  {statements: 300, duration: time.Minute, isProtected: true, busy: 300 - 48},
		"a burst":               {statements: 300, duration: 100 * time.Millisecond},
		"a few dozen long ones": {statements: 48, duration: time.Minute},
		"a short queue":         {statements: 90, duration: 7 * time.Second},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			m := NewManager(Limits{Concurrency: 64, Wait: 10 * time.Second}, prometheus.NewRegistry())
			var shed, busy atomic.Int64
			var running sync.WaitGroup
			start := func(s *overload.Statement, duration time.Duration) {
				running.Go(func() {
					quota, err := m.Admit(t.Context(), s, false)
					switch {
					case err == nil:
						<-time.After(duration)
						quota.Release()
					case errors.Is(err, ErrShed):
						shed.Add(1)
					default:
						busy.Add(1)
					}
				})
				<-time.After(time.Microsecond) // it has a slot or has joined the queue
			}
			for i := range tt.statements {
				s := statementOf("app", 1)
				s.IsProtected = tt.isProtected
				start(s, tt.duration)
				// The other flow arrives while the queue is still growing.
				if i >= tt.statements-5 {
					start(statementOf("app", 2), time.Second)
				}
			}
			running.Wait()
			if shed.Load() != tt.shed || busy.Load() != tt.busy {
				t.Errorf("%s: %d were shed and %d timed out, want %d and %d",
					name, shed.Load(), busy.Load(), tt.shed, tt.busy)
			}
		})
	}
}

func TestImpatientClientsRevealAFlood(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		for _, waiters := range []int{floodWaiters, floodWaiters + 1} {
			s := newSlots(1)
			s.take(overload.Flow{})
			var wasShed atomic.Bool
			var running sync.WaitGroup
			for range waiters {
				running.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), overload.UpstreamWait/2)
					defer cancel()
					if errors.Is(s.acquire(ctx, statementOf("app", 1), time.Hour), ErrShed) {
						wasShed.Store(true)
					}
				})
				<-time.After(time.Millisecond)
			}
			running.Wait()
			if wasShed.Load() != (waiters > floodWaiters) || s.waiting() > 0 {
				t.Errorf("of %d waiters, %d remain; any shed: %t", waiters, s.waiting(), wasShed.Load())
			}
		}
	})
}

func TestQuota(t *testing.T) {
	m := NewManager(Limits{Rows: 10, Bytes: 100}, prometheus.NewRegistry())
	for flag, excess := range map[string][2]int64{"--gather-rows": {1, 0}, "--gather-bytes": {0, 1}} {
		quota, err := m.Admit(t.Context(), statementOf("app", 0), true)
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

func TestQuotaFollowsTheDisk(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		name string
		flag int
		// spare returns the agent's report after that many GiB were stored, or is nil.
		spare   func(stored uint64) uint64
		wantGiB uint64
	}{
		{"a filling disk", 0, func(stored uint64) uint64 { return (100 - stored) * gib }, 50},
		{"a silent agent", 0, func(uint64) uint64 { return 100 * gib }, 100},
		{"a full disk", 0, func(uint64) uint64 { return 0 }, 0},
		{"an unknown disk", 0, nil, 2},
		{"an unknown disk with a flag", 7 * gib, nil, 7},
	} {
		m := NewManager(Limits{Bytes: c.flag}, prometheus.NewRegistry())
		quota, err := m.Admit(t.Context(), statementOf("app", 0), true)
		if err != nil {
			t.Fatal(err)
		}
		var stored uint64
		if c.spare != nil {
			quota.SpareDisk = func() (uint64, bool) { return c.spare(stored), true }
		}
		if err := quota.Check(1000, 1<<20); err != nil {
			t.Errorf("%s: a small query: %v", c.name, err)
		}
		for stored < 1000 && quota.Add(0, gib) == nil {
			stored++
		}
		if stored != c.wantGiB {
			t.Errorf("%s: stored %d GiB, want %d", c.name, stored, c.wantGiB)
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

// TestFloodsOfManyFlows queues a bystander, and then statements that each have their own digest.
func TestFloodsOfManyFlows(t *testing.T) {
	for _, tt := range []struct {
		statements, users int
		isBatch           bool
		shed              int64
	}{
		{statements: 96, users: 1},
		{statements: 300, users: 1, shed: 300},
		{statements: 300, users: 1, isBatch: true},
		{statements: 127, users: 127},
		{statements: 300, users: 300, shed: 301}, // the bystander is like any other
	} {
		testenv.Bubble(t, func(t *testing.T) {
			s := newSlots(1)
			s.take(overload.Flow{})
			var shed atomic.Int64
			var running sync.WaitGroup
			start := func(statement *overload.Statement) {
				running.Go(func() {
					if errors.Is(s.acquire(t.Context(), statement, overload.UpstreamWait*3/2), ErrShed) {
						shed.Add(1)
					}
				})
				<-time.After(time.Microsecond) // it has joined the queue
			}
			start(statementOf("bystander", 0))
			for i := range tt.statements {
				statement := statementOf(fmt.Sprint(i%tt.users), uint64(i))
				statement.Batch = tt.isBatch
				start(statement)
			}
			running.Wait()
			if shed.Load() != tt.shed {
				t.Errorf("%+v: %d were shed", tt, shed.Load())
			}
		})
	}
}
