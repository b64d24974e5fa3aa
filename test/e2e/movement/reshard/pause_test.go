package reshard

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// pausingStore simulates a paused control node. Once armed, it blocks the next read of a shard
// record and lets the node's locks expire.
type pausingStore struct {
	topo.Store
	armed, paused        atomic.Bool
	pauseStarted, resume chan struct{}
}

func (s *pausingStore) Get(ctx context.Context, key string) (topo.KV, error) {
	if strings.Contains(key, "/shards/") && s.armed.CompareAndSwap(true, false) {
		s.paused.Store(true)
		close(s.pauseStarted)
		<-s.resume
	}
	return s.Store.Get(ctx, key)
}

func (s *pausingStore) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	if s.paused.Load() {
		return 0, errors.New("the node is paused")
	}
	return s.Store.KeepAlive(ctx, id)
}

// TestPausedControlDoesNotUnblockWrites pauses a control node while it blocks writes on the
// sources. A second node takes over and blocks them. The first node must not unblock them when it
// resumes.
func TestPausedControlDoesNotUnblockWrites(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for i, source := range []string{"shop", mainKeyspace} {
		flavor := servers.Flavors()[i%len(servers.Flavors())]
		t.Run(flavor+" "+source, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, source)
			w.create()
			store := &pausingStore{Store: w.store, pauseStarted: make(chan struct{}), resume: make(chan struct{})}
			tp := topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
			startRunner := func(owner string, tp *topo.Topo, hook func(run.Point) error) (r *run.Runner, end func()) {
				r, err := run.New(run.Config{
					Topo: tp, Owner: owner, Kinds: []run.Kind{w.kindOn(tp)}, Log: slog.New(slog.DiscardHandler),
					LockTTL: topo.MinLockTTL, PollInterval: 50 * time.Millisecond, Failpoint: hook,
				})
				must(t, err)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan struct{})
				go func() { defer close(done); r.Run(ctx) }()
				return r, func() { cancel(); <-done }
			}
			first, end := startRunner("first", tp, func(p run.Point) error {
				if p.Step == "stop writes" && p.At == run.BeforeDo {
					store.armed.Store(true)
				}
				return nil
			})
			_, err := first.Operate(t.Context(), workflowID, movement.Switch, skipVerify(), "", 0)
			must(t, err)
			<-store.pauseStarted
			blocked, checked := make(chan struct{}), make(chan struct{})
			acceptsWrites := func() bool {
				c, err := w.dial(sourceShard, w.creds.App)
				if err == nil {
					_, err = c.Exec(t.Context(), "UPDATE item SET name = name WHERE id = 1")
					_ = c.Close()
				}
				return err == nil
			}
			waitForCheck := sync.OnceFunc(func() { close(blocked); <-checked })
			second, endSecond := startRunner("second", w.topo, func(p run.Point) error {
				if p.Step == "stop writes" && p.At == run.AfterDo && !acceptsWrites() {
					// Failed attempts also reach this point.
					waitForCheck()
				}
				return nil
			})
			defer endSecond()
			<-blocked
			close(store.resume)
			end()
			if acceptsWrites() {
				t.Error("the first node unblocked writes that the second had blocked")
			}
			close(checked)
			w.waitIdle(t.Context(), second, workflowID, workflowv1.State_STATE_IDLE, nil)
		})
	}
}
