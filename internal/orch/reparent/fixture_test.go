package reparent_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const a, b, c = "zone1-101", "zone1-102", "zone2-103"

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

// fixture is a three-tablet shard and a control node.
type fixture struct {
	*orchtest.Model
	t     *testing.T
	topo  *topo.Topo
	store *faultyStore
	deps  reparent.Deps
	// partitioned holds the addresses at which connection attempts time out.
	partitioned map[string]bool
	node        *run.Runner
}

// faultyStore is a store that can inject a fault into the next write of the shard record.
type faultyStore struct {
	topo.Store
	// onRecord runs instead of the next record write; it gets the real write.
	onRecord func(write func() (int64, error)) (int64, error)
	// hangLeaseUnblock makes the removal of a lease block hang.
	hangLeaseUnblock bool
}

func (s *faultyStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	write := func() (int64, error) { return s.Store.Txn(ctx, cmps, ops) }
	if s.hangLeaseUnblock && slices.ContainsFunc(ops, func(op topo.Op) bool {
		return op.Delete && strings.Contains(op.Key, "lease_blocks/")
	}) {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	record := func(op topo.Op) bool { return strings.HasSuffix(op.Key, "/shards/0/record") }
	if fn := s.onRecord; fn != nil && slices.ContainsFunc(ops, record) {
		s.onRecord = nil
		return fn(write)
	}
	return write()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newIdleFixture creates a fixture without starting the control node. Unless fresh is set, a is the
// primary of term 1.
func newIdleFixture(t *testing.T, fresh bool) *fixture {
	t.Helper()
	store := &faultyStore{Store: mem.New()}
	site := orchtest.NewUninitialized(t, store, a, b, c)
	f := &fixture{Model: site.Model, t: t, topo: site.Topo, store: store, partitioned: map[string]bool{}}
	f.deps = reparent.Deps{
		Topo: f.topo, Agents: site.Agents,
		Refused: func(ctx context.Context, addr string) bool {
			if !f.partitioned[addr] {
				return f.Refused(ctx, addr)
			}
			<-ctx.Done()
			return false
		},
		SendsHandshake: func(context.Context, string) bool { return false },
		RepointTimeout: time.Minute, // simulated agents do not repoint themselves
	}
	if !fresh {
		site.InitPrimary(t, a)
	}
	return f
}

// newFixture creates a fixture with a running control node.
func newFixture(t *testing.T, fresh bool) *fixture {
	t.Helper()
	f := newIdleFixture(t, fresh)
	f.startRunner(t)
	return f
}

// startRunner starts the control node's workflow runner.
func (f *fixture) startRunner(t *testing.T) {
	t.Helper()
	var err error
	f.node, err = run.New(run.Config{Topo: f.topo, Owner: "test", Kinds: reparent.Kinds(f.deps), Log: quiet})
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); f.node.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
}

// request builds a reparent request for the shard's current term.
func (f *fixture) request(kind string, change func(*orchv1.RecoverySpec)) run.Request {
	f.t.Helper()
	spec := &orchv1.RecoverySpec{
		Keyspace: new("shop"), Shard: new("0"), Term: new(f.record().GetTerm()),
		Timeout: durationpb.New(20 * time.Second),
	}
	if change != nil {
		change(spec)
	}
	<-time.After(time.Millisecond) // IDs derive from the time, so the virtual clock must advance
	return run.Request{
		ID: run.NewID("shop", "test", time.Now()), Kind: kind, Title: "a test", Spec: spec,
		Reservations: []string{"recovery shop/0"}, By: "test",
	}
}

func to(alias string) func(*orchv1.RecoverySpec) {
	return func(s *orchv1.RecoverySpec) {
		if alias != "" {
			s.NewPrimary = &alias
		}
	}
}

func force(s *orchv1.RecoverySpec) { s.Force = new(true) }

// failure is the error of a failed workflow, with the code that its step stored.
type failure struct {
	text string
	code errcode.Code
}

func (e failure) Error() string { return e.text }

// perform starts a reparent and waits for it to finish.
func (f *fixture) perform(kind string, change func(*orchv1.RecoverySpec)) (*workflowv1.Workflow, error) {
	f.t.Helper()
	w, err := f.node.Begin(f.t.Context(), f.request(kind, change))
	must(f.t, err)
	w, err = f.node.Journal().Follow(f.t.Context(), w.GetId(), func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	must(f.t, err)
	switch w.GetState() {
	case workflowv1.State_STATE_DONE:
		return w, nil
	case workflowv1.State_STATE_FAILED:
		var code errcode.Code
		if e, ok := errcode.Of(apierr.From(w.GetOperation())); ok {
			code = e.Code()
		}
		return w, failure{w.GetOperation().GetError(), code}
	}
	return w, fmt.Errorf("it ended %s: %s", workflow.StateName(w.GetState()), w.GetWaitingFor())
}

// steps lists the recorded actions of a workflow as "STEP TARGET".
func steps(w *workflowv1.Workflow) []string {
	var out []string
	for _, s := range w.GetOperation().GetSteps() {
		for _, p := range s.GetParts() {
			out = append(out, s.GetName()+" "+p.GetTarget())
		}
	}
	return out
}

func (f *fixture) record() *topov1.Shard {
	f.t.Helper()
	rec, _, err := f.topo.Shard(f.t.Context(), "shop", "0")
	must(f.t, err)
	return rec
}

// wantPrimary checks that the shard record and all servers, except those listed, agree on the
// primary.
func (f *fixture) wantPrimary(alias string, term uint64, except ...string) {
	f.t.Helper()
	if rec := f.record(); rec.GetPrimary() != alias || rec.GetTerm() != term {
		f.t.Errorf("the record has %s in term %d, want %s in term %d", rec.GetPrimary(), rec.GetTerm(), alias, term)
	}
	for _, s := range []string{a, b, c} {
		v := f.Inspect(s)
		switch {
		case slices.Contains(except, s):
		case s == alias && (v.ReadOnly || v.Source != "" || v.Demoted >= term):
			f.t.Errorf("the primary %s: %+v", s, v)
		case s != alias && (!v.ReadOnly || v.Source != alias || !v.Receiver):
			f.t.Errorf("the replica %s: %+v", s, v)
		}
	}
}

func wantCode(t *testing.T, err error, code errcode.Code) {
	t.Helper()
	var f failure
	if !errors.As(err, &f) || f.code != code {
		t.Fatalf("got error %v, want PLR%d", err, code)
	}
}

// holdLease acquires the primary lease as an agent would. The returned function releases it.
func (f *fixture) holdLease(alias string, term uint64) (end func()) {
	f.t.Helper()
	id, err := f.acquire(alias, term, time.Minute)
	must(f.t, err)
	return func() { must(f.t, f.topo.Revoke(context.Background(), id)) }
}

// acquire tries to acquire the primary lease with the given TTL.
func (f *fixture) acquire(alias string, term uint64, ttl time.Duration) (topo.LeaseID, error) {
	f.t.Helper()
	id, err := f.topo.Grant(f.t.Context(), ttl)
	must(f.t, err)
	return id, f.topo.AcquireLease(f.t.Context(), "shop", "0", &topov1.Lease{Alias: &alias, Term: &term}, id)
}
