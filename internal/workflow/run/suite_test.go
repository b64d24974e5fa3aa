package run_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// suite runs the tests that must pass on every store. open must return an empty store.
func suite(t *testing.T, sweep workflowtest.Options, open func(t *testing.T) topo.Store) {
	tests := []struct {
		name string
		test func(t *testing.T, store topo.Store)
	}{
		{"RunsToCompletion", testRunsToCompletion},
		{"ReservationsExclude", testReservationsExclude},
		{"ConcurrentReservations", testConcurrentReservations},
		{"ConcurrentClaims", testConcurrentClaims},
		{"ClaimsFollowTheRecord", testClaimsFollowTheRecord},
		{"Hold", testHold},
		{"PauseAndResume", testPauseAndResume},
		{"CancelFromAnotherNode", testCancelFromAnotherNode},
		{"NodeStops", testNodeStops},
		{"LockIsLost", testLockIsLost},
		{"LostResponses", testLostResponses},
		{"Operations", testOperations},
		{"SavedFactsOutliveTheNode", testSavedFacts},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) { tt.test(t, open(t)) })
	}
	t.Run("Sweep", func(t *testing.T) {
		workflowtest.Sweep(t, sweep, func(t *testing.T) workflowtest.Trial {
			return swapTrial(t, open(t), func(*run.Step) {})
		})
	})
}

func TestMem(t *testing.T) {
	suite(t, workflowtest.Options{Synctest: true}, func(t *testing.T) topo.Store {
		store := mem.New()
		t.Cleanup(func() { store.Close() })
		return store
	})
}

func TestEtcd(t *testing.T) {
	testenv.Require(t, testenv.Full)
	cfg := embed.DefaultConfig()
	cfg.DataDir = filepath.Join(t.TempDir(), "topo")
	cfg.ClientPort, cfg.PeerPort = servers.FreePort(t), servers.FreePort(t)
	etcdNode, err := embed.Start(t.Context(), cfg, quiet)
	must(t, err)
	defer etcdNode.Stop()
	var n atomic.Int64
	suite(t, workflowtest.Options{Every: 6, Random: 5}, func(t *testing.T) topo.Store {
		store, err := etcd.Open(etcd.Config{
			Endpoints: []string{cfg.Endpoint()}, Prefix: fmt.Sprintf("/suite%d", n.Add(1)), Logger: quiet,
		})
		must(t, err)
		t.Cleanup(func() { store.Close() })
		return store
	})
}

func testRunsToCompletion(t *testing.T, store topo.Store) {
	d := &stepLog{}
	r, _ := node(t, topo.New(store).WithLogger(quiet), "n1", singleOp(d.step("a"), d.step("b"), d.step("c")))
	began := time.Now()
	w := begin(t, r)
	if w.GetState() != pending || w.GetId() != id {
		t.Errorf("begun %v", w)
	}
	w = awaitState(t, r, done)
	t.Logf("three steps finished after %s", time.Since(began).Round(time.Microsecond))
	wantSteps(t, d, "[a b c]")
	if w.GetOwner().GetName() != "n1" || len(w.GetHistory()) != 1 ||
		w.GetHistory()[0].GetEnd() != workflowv1.End_END_DONE {
		t.Errorf("the record %v", w)
	}
	for _, s := range w.GetOperation().GetSteps() {
		if s.GetAttempts() != 1 || s.GetTook() == nil || s.GetBeganAt() == nil {
			t.Errorf("step %v", s)
		}
	}
	list, err := r.Journal().List(t.Context(), run.Filter{Keyspace: "shop", Finished: true})
	must(t, err)
	open, err := r.Journal().List(t.Context(), run.Filter{})
	must(t, err)
	if len(list) != 1 || len(open) != 0 {
		t.Errorf("%d are listed, %d of them open", len(list), len(open))
	}
	if _, err := r.Cancel(t.Context(), id, nil, "ann"); !errcode.Has(err, errcode.WorkflowRefused) {
		t.Errorf("cancel after the end: %v", err)
	}
	begin(t, r) // the id is free again
	awaitState(t, r, done)
}

func testReservationsExclude(t *testing.T, store topo.Store) {
	d := &stepLog{}
	begun, release := make(chan struct{}), make(chan struct{})
	r, _ := node(t, topo.New(store).WithLogger(quiet), "n1", singleOp(d.blocked("a", begun, release)))
	begin(t, r, "shard shop/-80", "shard shop/80-")
	<-begun
	_, err := r.Begin(t.Context(), run.Request{ID: id, Kind: "script"})
	if !errcode.Has(err, errcode.RecordExists) {
		t.Errorf("the same id: %v", err)
	}
	_, err = r.Begin(t.Context(), run.Request{ID: "shop.other", Kind: "script",
		Reservations: []string{"shard shop/80-"}})
	if !errcode.Has(err, errcode.WorkflowConflict) ||
		err.Error() != "PLR2004: cannot claim shard shop/80-: workflow shop.w has not finished; "+
			"see `pelorus workflow show shop.w`" {
		t.Errorf("conflicting reservation: %v", err)
	}
	close(release)
	awaitState(t, r, done)
	_, err = r.Begin(t.Context(), run.Request{ID: id, Kind: "script", Reservations: []string{"shard shop/80-"}})
	must(t, err)
	<-begun
	awaitState(t, r, done)
}

func testConcurrentReservations(t *testing.T, store topo.Store) {
	d := &stepLog{}
	tp := topo.New(store).WithLogger(quiet)
	begun, release := make(chan struct{}), make(chan struct{})
	k := singleOp(d.blocked("a", begun, release))
	var won atomic.Int64
	var wg sync.WaitGroup
	for i := range 4 {
		r, _ := node(t, tp, fmt.Sprint("n", i), k)
		wg.Go(func() {
			_, err := r.Begin(t.Context(), run.Request{
				ID: fmt.Sprintf("shop.w%d", i), Kind: "script", Reservations: []string{"it"},
			})
			switch {
			case err == nil:
				won.Add(1)
			case !errcode.Has(err, errcode.WorkflowConflict):
				t.Errorf("begin: %v", err)
			}
		})
	}
	wg.Wait()
	if won.Load() != 1 {
		t.Errorf("%d of four have the reservation", won.Load())
	}
	<-begun
	close(release)
}

func testPauseAndResume(t *testing.T, store topo.Store) {
	d := &stepLog{}
	begun, release := make(chan struct{}), make(chan struct{})
	tp := topo.New(store).WithLogger(quiet)
	k := singleOp(d.step("a"), d.blocked("b", begun, release), d.step("c"))
	r, _ := node(t, tp, "n1", k)
	begin(t, r)
	<-begun
	other, err := run.New(run.Config{Topo: tp, Owner: "n2", Kinds: []run.Kind{k}, Log: quiet}) // only sends requests
	must(t, err)
	_, err = other.Pause(t.Context(), id)
	must(t, err)
	awaitState(t, r, paused)
	waitFor(t, "the step to stop", func() bool { return d.String() == "[a b stopped]" })
	// A paused workflow holds no locks.
	waitFor(t, "the locks", func() bool {
		held, err := tp.HeldLocks(t.Context())
		return err == nil && len(held) == 0
	})
	close(release)
	_, err = other.Resume(t.Context(), id)
	must(t, err)
	<-begun
	awaitState(t, r, done)
	wantSteps(t, d, "[a b stopped b c]")
}

func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(waitTimeout)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
		<-tick.C
	}
}

func testCancelFromAnotherNode(t *testing.T, store topo.Store) {
	d := &stepLog{}
	begun := make(chan struct{})
	tp := topo.New(store).WithLogger(quiet)
	k := singleOp(d.step("a"), d.blocked("b", begun, nil))
	r, _ := node(t, tp, "n1", k)
	begin(t, r)
	<-begun
	other, _ := node(t, tp, "n2", k)
	for range 2 {
		_, err := other.Cancel(t.Context(), id, nil, "bob")
		must(t, err)
	}
	w := awaitState(t, r, canceled)
	wantSteps(t, d, "[a b stopped unb una]")
	if w.GetOwner().GetName() != "n1" {
		t.Errorf("rolled back by %s, want n1", w.GetOwner().GetName())
	}
	if _, err := other.Cancel(t.Context(), id, nil, "bob"); err != nil {
		t.Errorf("cancel of a canceled workflow: %v", err)
	}
}

// If a node shuts down during a step, another node takes over immediately.
func testNodeStops(t *testing.T, store topo.Store) {
	d := &stepLog{}
	begun, release := make(chan struct{}), make(chan struct{})
	tp := topo.New(store).WithLogger(quiet)
	k := singleOp(d.step("a"), d.blocked("b", begun, release))
	first, stop := node(t, tp, "n1", k)
	begin(t, first)
	<-begun
	second, _ := node(t, tp, "n2", k)
	stop()
	<-begun
	close(release)
	w := awaitState(t, second, done)
	wantSteps(t, d, "[a b stopped b]")
	if w.GetOwner().GetName() != "n2" || w.GetOwner().GetTakeovers() != 2 {
		t.Errorf("owner %v", w.GetOwner())
	}
}

// An owner that has lost its lock unnoticed cannot write to the journal, even if its step keeps
// running.
func testLockIsLost(t *testing.T, store topo.Store) {
	d := &stepLog{}
	tp := topo.New(store).WithLogger(quiet)
	begun, release := make(chan struct{}, 2), make(chan struct{})
	uncancelable := d.step("a")
	uncancelable.Do = func(context.Context, *run.Work) error { // ignores its context
		begun <- struct{}{}
		<-release
		d.add("a")
		return nil
	}
	first, _ := node(t, tp, "n1", singleOp(uncancelable, d.step("b")))
	begin(t, first)
	<-begun
	_, err := store.Txn(t.Context(), nil, []topo.Op{{Key: "locks/workflows/" + id, Delete: true}})
	must(t, err)
	second, _ := node(t, tp, "n2", singleOp(d.step("a"), d.step("b")))
	w := awaitState(t, second, done)
	wantSteps(t, d, "[a b]")
	close(release)
	waitFor(t, "the uncancelable step", func() bool { return d.String() == "[a b a]" })
	now, err := second.Journal().Get(t.Context(), id)
	must(t, err)
	if now.GetUpdatedAt().AsTime() != w.GetUpdatedAt().AsTime() || now.GetOwner().GetName() != "n2" {
		t.Errorf("the former owner wrote: %v", now)
	}
}

// lossyStore fails two of every three workflow writes: one before it commits and one after.
type lossyStore struct {
	topo.Store
	n atomic.Int64
}

var errConnectionLost = errors.New("the connection was lost")

func (f *lossyStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if len(cmps) < 2 {
		return f.Store.Txn(ctx, cmps, ops) // a lock transaction
	}
	switch f.n.Add(1) % 3 {
	case 1:
		return 0, errConnectionLost
	case 2:
		if _, err := f.Store.Txn(ctx, cmps, ops); err != nil {
			return 0, err
		}
		return 0, errConnectionLost
	}
	return f.Store.Txn(ctx, cmps, ops)
}

func testLostResponses(t *testing.T, store topo.Store) {
	d := &stepLog{}
	f := &lossyStore{Store: store}
	r, _ := node(t, topo.New(f).WithLogger(quiet), "n1",
		singleOp(d.step("a"), d.step("b"), d.step("c"), d.step("d"), d.step("e")))
	begin(t, r)
	w := awaitState(t, r, done)
	wantSteps(t, d, "[a b c d e]") // each step runs once despite the lost responses
	for _, s := range w.GetOperation().GetSteps() {
		if s.GetAttempts() != 1 {
			t.Errorf("%s was begun %d times", s.GetName(), s.GetAttempts())
		}
	}
	begin(t, r) // the response to the create is lost too
	awaitState(t, r, done)
	wantSteps(t, d, "[a b c d e a b c d e]")
	if f.n.Load() < 18 {
		t.Errorf("only %d writes met the fault", f.n.Load())
	}
}

// A cancel during the second operation rolls it back and then undoes the first through the kind's
// cancel operation.
func testOperations(t *testing.T, store topo.Store) {
	d := &stepLog{}
	begun := make(chan struct{})
	k := script{
		"create": {NextStage: "created", Steps: []run.Step{d.step("table"), d.step("stream")}},
		"switch": {
			NextStage: "switched", Locks: []string{"shards/shop/-80", "shards/shop/80-"},
			Steps: []run.Step{d.step("fence"), d.blocked("reach", begun, nil)},
		},
		run.CancelOperation: {Cancels: true, Steps: []run.Step{d.step("drop")}},
	}
	tp := topo.New(store).WithLogger(quiet)
	r, _ := node(t, tp, "n1", k)
	_, err := r.Begin(t.Context(), run.Request{ID: id, Kind: "script", Operation: "create"})
	must(t, err)
	w := awaitState(t, r, idle)
	if w.GetStage() != "created" {
		t.Errorf("idle in stage %q", w.GetStage())
	}
	if _, err := r.Pause(t.Context(), id); !errcode.Has(err, errcode.WorkflowRefused) {
		t.Errorf("pause while idle: %v", err)
	}
	_, err = r.Operate(t.Context(), id, "switch", nil, "ann", 0)
	must(t, err)
	<-begun
	without, err := run.New(run.Config{Topo: tp, Owner: "n2", Log: quiet, Kinds: []run.Kind{script{}}})
	must(t, err)
	if _, err := without.Cancel(t.Context(), id, nil, "ann"); err == nil || err.Error() != "no such operation" {
		t.Errorf("cancel without a cancel operation: %v", err)
	}
	if _, err := r.Operate(t.Context(), id, "switch", nil, "ann", 0); !errcode.Has(err, errcode.WorkflowRefused) {
		t.Errorf("a second operation: %v", err)
	}
	held, err := tp.HeldLocks(t.Context())
	must(t, err)
	if held["shards/shop/-80"] != "n1" || held["shards/shop/80-"] != "n1" || len(held) != 2 {
		t.Errorf("locks %v", held)
	}
	_, err = r.Cancel(t.Context(), id, nil, "ann")
	must(t, err)
	w = awaitState(t, r, canceled)
	wantSteps(t, d, "[table stream fence reach stopped unreach unfence drop]")
	var ends []string
	for _, e := range w.GetHistory() {
		ends = append(ends, e.GetName()+" "+e.GetEnd().String())
	}
	if fmt.Sprint(ends) != "[create END_DONE switch END_CANCELLED cancel END_DONE]" {
		t.Errorf("history %v", ends)
	}
}

func testSavedFacts(t *testing.T, store topo.Store) {
	tp := topo.New(store).WithLogger(quiet)
	d := &stepLog{}
	begun := make(chan struct{})
	step := d.step("a")
	step.Do = func(ctx context.Context, w *run.Work) error {
		if n, known := w.Facts().Number("made"); known {
			d.add(fmt.Sprint("made ", n, " before"))
			return nil
		}
		if err := w.Set("made", workflow.Number(3)); err != nil {
			return err
		}
		if err := w.Save(ctx); err != nil {
			return err
		}
		begun <- struct{}{}
		<-ctx.Done()
		return context.Cause(ctx)
	}
	first, stop := node(t, tp, "n1", singleOp(step))
	begin(t, first)
	<-begun
	stop()
	second, _ := node(t, tp, "n2", singleOp(step))
	awaitState(t, second, done)
	wantSteps(t, d, "[made 3 before]")
}

// swapTrial returns a trial whose point of no return is a topology write fenced by the operation's
// locks.
func swapTrial(t *testing.T, store topo.Store, vary func(swap *run.Step)) workflowtest.Trial {
	tp := topo.New(store).WithLogger(quiet)
	get := func(ctx context.Context, key string) (string, error) {
		kv, err := store.Get(ctx, key)
		if errors.Is(err, topo.ErrNotFound) {
			return "absent", nil
		}
		return string(kv.Value), err
	}
	set := func(key, value string) func(context.Context, *run.Work) error {
		return func(ctx context.Context, w *run.Work) error {
			return w.Act(ctx, key, "set to "+value, func(ctx context.Context) error {
				op := topo.Op{Key: key, Value: []byte(value)}
				if value == "absent" {
					op = topo.Op{Key: key, Delete: true}
				}
				_, err := store.Txn(ctx, w.Fence(), []topo.Op{op})
				return err
			})
		}
	}
	is := func(key, value string) func(context.Context, *run.Work) fact.Truth {
		return func(ctx context.Context, _ *run.Work) fact.Truth {
			now, err := get(ctx, key)
			if err != nil {
				return fact.Unknown // for example, canceled after taking effect
			}
			return fact.Of(now == value)
		}
	}
	step := func(name string, urgent bool) workflow.Step {
		return workflow.Step{Name: name, Changes: "a key of the topology", Urgent: urgent}
	}
	swap := run.Step{Step: step("swap", true), Do: set("world/record", "new"), Done: is("world/record", "new")}
	swap.NoReturn = "the record names the new one"
	vary(&swap)
	k := singleOp(
		run.Step{
			Step: step("mark", false), Do: set("world/mark", "here"), Undo: set("world/mark", "absent"),
			Done: is("world/mark", "here"),
		},
		run.Step{Step: step("fence", true), Do: set("world/fence", "up"), Undo: set("world/fence", "absent")},
		swap,
		run.Step{Step: step("open", true), Do: set("world/fence", "absent")},
	)
	req := run.Request{ID: id, Kind: "script"}
	return workflowtest.Trial{
		Topo: tp, Kind: func() run.Kind { return k },
		Start: func(ctx context.Context, r *run.Runner) (string, error) {
			w, err := r.Begin(ctx, req)
			return w.GetId(), err
		},
		DryRun: func(ctx context.Context, r *run.Runner) error { _, err := r.DryRun(ctx, req); return err },
		State: func(t *testing.T) string {
			t.Helper()
			var state []string
			for _, key := range []string{"world/mark", "world/fence", "world/record"} {
				now, err := get(t.Context(), key)
				must(t, err)
				state = append(state, now)
			}
			return fmt.Sprint(state)
		},
	}
}

// BenchmarkEtcd measures the journal's overhead for an operation of ten empty steps, from the
// request until completion is observed. etcd syncs to disk.
func BenchmarkEtcd(b *testing.B) {
	cfg := embed.DefaultConfig()
	cfg.DataDir = filepath.Join(b.TempDir(), "topo")
	cfg.ClientPort, cfg.PeerPort = servers.FreePort(b), servers.FreePort(b)
	etcdNode, err := embed.Start(b.Context(), cfg, quiet)
	if err != nil {
		b.Fatal(err)
	}
	defer etcdNode.Stop()
	store, err := etcd.Open(etcd.Config{Endpoints: []string{cfg.Endpoint()}, Logger: quiet})
	if err != nil {
		b.Fatal(err)
	}
	defer store.Close()
	d := &stepLog{}
	const steps = 10
	var list []run.Step
	for i := range steps {
		list = append(list, d.step(fmt.Sprint("s", i)))
	}
	r, stop := node(b, topo.New(store).WithLogger(quiet), "n1", singleOp(list...))
	defer stop()
	var hot time.Duration
	for b.Loop() {
		w, err := r.Begin(b.Context(), run.Request{ID: id, Kind: "script"})
		if err == nil {
			w, err = r.Journal().Follow(b.Context(), id, func(*workflowv1.Workflow) bool { return false })
		}
		if err != nil || w.GetState() != done {
			b.Fatal(err, w)
		}
		recorded := w.GetOperation().GetSteps()
		hot += recorded[steps-1].GetBeganAt().AsTime().Sub(recorded[0].GetBeganAt().AsTime())
	}
	b.ReportMetric(float64(hot.Microseconds())/float64(b.N)/(steps-1)/1000, "ms/step")
}
