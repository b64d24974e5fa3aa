package crashguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// fakeEtcd is an in-memory store whose writes can fail.
type fakeEtcd struct {
	topo.Store
	isDown atomic.Bool
}

func (s *fakeEtcd) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if s.isDown.Load() {
		return 0, errors.New("etcd is down")
	}
	return s.Store.Txn(ctx, cmps, ops)
}

// withGateways runs f in fake time, with a session on each of two gateways.
func withGateways(t *testing.T, f func(t *testing.T, etcd *fakeEtcd, a, b *Watch)) {
	testenv.Bubble(t, func(t *testing.T) {
		etcd := &fakeEtcd{Store: mem.New()}
		t.Cleanup(func() { _ = etcd.Close() })
		start := func() *Watch {
			g := New(Config{Topo: topo.New(etcd), Secret: t.Name, Log: slog.New(slog.DiscardHandler)})
			go g.Run(t.Context())
			return &Watch{Guard: g}
		}
		f(t, etcd, start(), start())
	})
}

// run executes a statement under which up to crashes servers die, and checks its error.
func run(t *testing.T, w *Watch, value, crashes int, want errcode.Code) {
	t.Helper()
	runText(t, w, fmt.Sprintf("SELECT f(%d) /* %s */", value, time.Now()), crashes, want)
}

func runText(t *testing.T, w *Watch, sql string, crashes int, want errcode.Code) {
	t.Helper()
	err := w.Begin(Statement{Subject: blame.Subject{User: "app", Digest: 1}, SQL: []byte(sql)})
	for ; crashes > 0 && err == nil; crashes-- {
		now := <-time.After(time.Millisecond)
		w.NoteCrash(blame.Loss{Server: "s", Opened: now, Sent: now, Lost: now}, nil)
		err = w.Check()
	}
	w.End(err == nil)
	if (err != nil || want != 0) && !errcode.Has(err, want) {
		t.Fatalf("got %v, want %d", err, want)
	}
}

func TestRetryThroughAnotherGateway(t *testing.T) {
	withGateways(t, func(t *testing.T, etcd *fakeEtcd, a, b *Watch) {
		run(t, a, 1, 1, errcode.CrashSuspected)
		run(t, b, 1, 1, errcode.CrashBlocked)
		<-time.After(time.Second)
		run(t, a, 2, 0, errcode.CrashBlocked)
		if err := insight.DeleteRule(t.Context(), topo.New(etcd), a.Guard.Status()[0].GetRule().GetName()); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Second)
		run(t, a, 2, 0, 0)
		run(t, b, 2, 0, 0)
	})
}

func TestBlockWithoutEtcd(t *testing.T) {
	withGateways(t, func(t *testing.T, etcd *fakeEtcd, a, b *Watch) {
		etcd.isDown.Store(true)
		for range familiarAfter {
			run(t, a, 1, 0, 0)
		}
		run(t, a, 2, 2, errcode.CrashBlocked)
		run(t, a, 1, 0, 0)
		etcd.isDown.Store(false)
		<-time.After(5 * time.Second)
		run(t, b, 2, 0, errcode.CrashBlocked)
		<-time.After(blame.BlockTime)
		run(t, b, 2, 0, 0)
	})
}

// TestTrialAfterTwoFailures has a statement that is running when a primary fails, and has been sent
// again when the successor fails too. Its block must end soon, and return if it is the cause.
func TestTrialAfterTwoFailures(t *testing.T) {
	const poll = "SELECT f(1)"
	for name, tt := range map[string]struct {
		successes int // of the poll
		blocked   string
		blockTime time.Duration
	}{
		"values that had been succeeding": {familiarAfter, poll, blame.ShortBlockTime},
		"new values":                      {familiarAfter, "SELECT f(2)", blame.FirstBlockTime},
		"a new digest":                    {0, poll, blame.FirstBlockTime},
	} {
		for _, isCause := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/cause=%t", name, isCause), func(t *testing.T) {
				withGateways(t, func(t *testing.T, _ *fakeEtcd, a, b *Watch) {
					for range tt.successes {
						runText(t, a, poll, 0, 0)
					}
					if tt.successes == 0 { // a new digest is not resent, so the client retries it
						runText(t, a, tt.blocked, 1, errcode.CrashSuspected)
						runText(t, a, tt.blocked, 1, errcode.CrashBlocked)
					} else {
						runText(t, a, tt.blocked, 2, errcode.CrashBlocked)
					}
					<-time.After(tt.blockTime - 5*time.Second)
					runText(t, b, tt.blocked, 0, errcode.CrashBlocked)
					<-time.After(10 * time.Second)
					crashes, want := 0, errcode.Code(0)
					if isCause {
						crashes, want = 1, errcode.CrashBlocked
					}
					runText(t, b, tt.blocked, crashes, want)
					<-time.After(blame.BlockTime - 5*time.Second)
					runText(t, a, tt.blocked, 0, want)
				})
			})
		}
	}
}

func TestRepeatedFailoversBlockNothing(t *testing.T) {
	withGateways(t, func(t *testing.T, _ *fakeEtcd, a, b *Watch) {
		for range familiarAfter {
			run(t, a, 1, 0, 0)
			run(t, b, 1, 0, 0)
		}
		rng := testenv.Rand(t)
		for range 200 {
			run(t, []*Watch{a, b}[rng.IntN(2)], rng.IntN(3), 1, 0)
			<-time.After(time.Duration(rng.IntN(3000)) * time.Millisecond)
		}
	})
}
