package orch_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestMain(m *testing.M) {
	if n, err := strconv.Atoi(os.Getenv(agentsVariable)); err == nil {
		if err := runAgents(n); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// fixture runs an orchestrator over one simulated shard, with a topology that can be made
// unavailable. It uses the synctest clock.
type fixture struct {
	t     *testing.T
	store *outageStore
	topo  *topo.Topo
	loop  *orch.Orchestrator
	kill  func()
	// log holds the orchestrator's JSON log. Read it only while the synctest bubble is idle.
	log bytes.Buffer

	mu      sync.Mutex
	shard   *et.Shard
	deleted bool
	// notOwnerReason and takeoverDelay are the results of CheckOwner.
	notOwnerReason string
	takeoverDelay  time.Duration
	started        []run.Request
	// writes counts the calls of Decline. They fail while failWrites is set.
	writes     int
	failWrites bool
	fired      []hooks.Event
	probes     map[string]int
	// onPoll, if not nil, modifies the shard when an agent is polled.
	onPoll func(s *et.Shard, alias string)
	// startErr, if not nil, is returned for every recovery that is submitted.
	startErr error
	// onStart, if not nil, is called before a recovery is recorded.
	onStart func(run.Request) error
}

// outageStore is a store whose reads block while it is down.
type outageStore struct {
	topo.Store
	mu   sync.Mutex
	down bool
}

func (g *outageStore) set(down bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.down = down
}

func (g *outageStore) Get(ctx context.Context, key string) (topo.KV, error) {
	g.mu.Lock()
	down := g.down
	g.mu.Unlock()
	if down {
		<-ctx.Done()
		return topo.KV{}, ctx.Err()
	}
	return g.Store.Get(ctx, key)
}

// runFixture runs test on a fixture whose healthy shard has been watched for a few seconds.
func runFixture(t *testing.T, test func(b *fixture)) {
	testenv.Bubble(t, func(t *testing.T) {
		b := newFixture(t)
		b.start()
		defer func() { b.kill() }() // the test may replace b.kill
		b.advance(5 * time.Second)
		if n := len(b.recoveries()); n != 0 {
			t.Fatalf("%d recoveries of a healthy shard", n)
		}
		test(b)
	})
}

func newFixture(t *testing.T) *fixture {
	b := &fixture{t: t, store: &outageStore{Store: mem.New()}, shard: et.New("mysql"), probes: map[string]int{}}
	t.Cleanup(func() { b.store.Store.Close() })
	b.topo = topo.New(b.store).WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))
	ctx := t.Context()
	b.must(b.topo.CreateKeyspace(ctx, b.shard.Keyspace))
	b.must(b.topo.CreateShard(ctx, &topov1.Shard{Keyspace: new("shop"), Name: new("0")}))
	b.must(b.topo.UpdateShard(ctx, "shop", "0", func(rec *topov1.Shard) error {
		rec.Primary, rec.Term = proto.String(et.Primary), proto.Uint64(et.Term)
		return nil
	}))
	id, err := b.topo.Grant(ctx, 24*time.Hour)
	b.must(err)
	b.must(b.topo.AcquireLease(ctx, "shop", "0", &topov1.Lease{
		Alias: proto.String(et.Primary), Term: proto.Uint64(et.Term),
	}, id))
	return b
}

func (b *fixture) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// start starts a new orchestrator with no state.
func (b *fixture) start() {
	var err error
	b.loop, err = orch.New(orch.Config{
		Name: "c1", Release: "1.2.0", Topo: b.topo, Fleet: b, Ownership: b, Workflows: b, Journal: b, Servers: b,
		Hooks: b, Log: slog.New(slog.NewJSONHandler(&b.log, nil)),
	})
	b.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); b.loop.Run(ctx) }()
	b.kill = func() { cancel(); <-done }
}

// advance advances time by d and waits until all goroutines are idle.
func (b *fixture) advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// locked runs f under the fixture's mutex.
func (b *fixture) locked(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// change modifies the shard and notifies the orchestrator.
func (b *fixture) change(f func(s *et.Shard)) {
	b.mu.Lock()
	f(b.shard)
	b.mu.Unlock()
	if b.loop != nil {
		b.loop.Notify("shop", "0")
	}
}

// recoveries returns and clears the list of started recoveries.
func (b *fixture) recoveries() []run.Request {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := b.started
	b.started = nil
	return out
}

// Keyspaces implements orch.Fleet.
func (b *fixture) Keyspaces() map[string]*topo.KeyspaceView {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.deleted {
		return nil
	}
	v := &topo.KeyspaceView{
		Name: "shop", Record: b.shard.Keyspace, Shards: map[string]*topov1.Shard{"0": b.shard.Shard},
		Tablets: map[string]*topov1.Tablet{},
	}
	for _, t := range b.shard.Tablets {
		v.Tablets[t.GetAlias()] = t
	}
	return map[string]*topo.KeyspaceView{"shop": v}
}

// Observe implements orch.Fleet. Reports from live agents are always fresh.
func (b *fixture) Observe(t *topov1.Tablet) evidence.Observation {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.shard.Tick(time.Since(b.shard.Now))
	o := b.shard.Reports[t.GetAlias()]
	o.Status = proto.CloneOf(o.Status)
	return o
}

// Poll implements orch.Fleet.
func (b *fixture) Poll(_ context.Context, t *topov1.Tablet) {
	b.mu.Lock()
	onPoll := b.onPoll
	b.mu.Unlock()
	if onPoll != nil {
		b.change(func(s *et.Shard) { onPoll(s, t.GetAlias()) })
	}
}

// CheckOwner implements orch.Ownership.
func (b *fixture) CheckOwner(string) (string, time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.notOwnerReason, b.takeoverDelay
}

// Probe implements orch.ServerProber.
func (b *fixture) Probe(_ context.Context, t *topov1.Tablet) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.probes[t.GetAlias()]++
	c, _ := b.shard.Servers[t.GetAlias()].Get()
	switch c.Reachability {
	case evidence.Refused:
		return syscall.ECONNREFUSED
	case evidence.Silent:
		return errors.New("no response")
	}
	return nil
}

// Fire implements orch.Hooks.
func (b *fixture) Fire(_ context.Context, e hooks.Event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fired = append(b.fired, e)
}

// Begin implements orch.Workflows. It records the workflow, which keeps running until the test
// calls end.
func (b *fixture) Begin(ctx context.Context, req run.Request) (*workflowv1.Workflow, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.startErr != nil {
		return nil, b.startErr
	}
	if b.onStart != nil {
		if err := b.onStart(req); err != nil {
			return nil, err
		}
	}
	w := b.record(req.ID, req.Kind, req.Spec)
	w.Reservations, w.State = req.Reservations, workflowv1.State_STATE_RUNNING.Enum()
	if _, err := b.topo.CreateWorkflow(ctx, w); err != nil {
		return nil, err
	}
	b.started = append(b.started, req)
	return w, nil
}

func (b *fixture) record(id, kind string, spec proto.Message) *workflowv1.Workflow {
	packed, err := anypb.New(spec)
	if err != nil {
		b.t.Error(err)
	}
	now := timestamppb.Now()
	return &workflowv1.Workflow{Id: &id, Kind: &kind, Spec: packed, CreatedAt: now, UpdatedAt: now}
}

// end ends a recovery.
func (b *fixture) end(id string, state workflowv1.State) {
	b.t.Helper()
	w, rev, err := b.topo.Workflow(b.t.Context(), id)
	b.must(err)
	w.State, w.UpdatedAt = &state, timestamppb.Now()
	_, err = b.topo.FinishWorkflow(b.t.Context(), w, rev)
	b.must(err)
}

// Decline implements orch.Journal.
func (b *fixture) Decline(ctx context.Context, p workflow.Plan, times uint32) error {
	b.mu.Lock()
	b.writes++
	fail := b.failWrites
	b.mu.Unlock()
	if fail {
		return errors.New("the topology is unavailable")
	}
	return run.NewJournal(b.topo, slog.New(slog.DiscardHandler)).Decline(ctx, p, times)
}

// declined returns the records of declined recoveries, newest first.
func (b *fixture) declined() []*workflowv1.Workflow {
	b.t.Helper()
	all, err := run.NewJournal(b.topo, slog.New(slog.DiscardHandler)).List(b.t.Context(), run.Filter{Finished: true})
	b.must(err)
	return slices.DeleteFunc(all, func(w *workflowv1.Workflow) bool {
		return w.GetState() != workflowv1.State_STATE_DECLINED
	})
}

// setPolicy replaces the policy record.
func (b *fixture) setPolicy(p *orchv1.Policy) {
	b.t.Helper()
	b.must(b.topo.UpdatePolicy(b.t.Context(), func(rec *orchv1.Policy) error {
		proto.Reset(rec)
		proto.Merge(rec, p)
		return nil
	}))
}
