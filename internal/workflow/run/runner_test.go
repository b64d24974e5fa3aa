package run_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// bubble runs a test with synctest's fake clock.
func bubble(t *testing.T, fn func(t *testing.T, tp *topo.Topo)) {
	t.Helper()
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		fn(t, topo.New(store).WithLogger(quiet))
	})
}

// If a node crashes while holding locks, another takes over exactly when they expire, without
// waiting for the next poll.
func TestTakeOverAfterCrash(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		k := singleOp(d.step("a"), d.step("b"))
		dead, stop := node(t, tp, "n1", k)
		stop()
		begin(t, dead)
		lease, err := tp.Grant(t.Context(), 2*time.Second) // never renewed
		must(t, err)
		_, err = tp.Txn(t.Context(), nil, []topo.Op{{Key: "locks/workflows/" + id, Value: []byte("n1"), Lease: lease}})
		must(t, err)
		second, err := run.New(run.Config{
			Topo: tp, Owner: "n2", Kinds: []run.Kind{k}, Log: quiet, PollInterval: time.Hour,
		})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { second.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		settle(1900 * time.Millisecond)
		wantSteps(t, d, "[]")
		settle(200 * time.Millisecond)
		wantSteps(t, d, "[a b]")
		if w := awaitState(t, second, done); w.GetOwner().GetName() != "n2" {
			t.Errorf("owner %v", w.GetOwner())
		}
	})
}

// settle advances the fake clock and waits until all goroutines are blocked.
func settle(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// A workflow that Admit rejects is not recorded. An admitted one is passed to OnStopped exactly
// once.
func TestAdmitAndOnStopped(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		refuse := errors.New("not today")
		r, err := run.New(run.Config{
			Topo: tp, Owner: "n1", Kinds: []run.Kind{singleOp(d.step("a"))}, Log: quiet,
			Admit: func(_ context.Context, req run.Request) error {
				d.add("admit " + req.ID)
				return refuse
			},
			OnStopped: func(_ context.Context, w *workflowv1.Workflow) {
				d.add(workflow.StateName(w.GetState()))
				w.State = nil // it is a copy
			},
		})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { r.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		if _, err := r.Begin(t.Context(), run.Request{ID: id, Kind: "script"}); !errors.Is(err, refuse) {
			t.Errorf("Begin returned %v, want the Admit error", err)
		}
		if _, err := r.Journal().Get(t.Context(), id); err == nil {
			t.Error("a rejected workflow was recorded")
		}
		refuse = nil
		begin(t, r)
		awaitState(t, r, done)
		synctest.Wait()
		wantSteps(t, d, "[admit "+id+" admit "+id+" a done]")
	})
}

func TestRetriesAndGivesUp(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		began := time.Now()
		flaky := d.step("b")
		flaky.Tries = 100
		flaky.Do = func(context.Context, *run.Work) error {
			d.add(fmt.Sprint("b@", time.Since(began)))
			return errors.New("not yet")
		}
		r, stop := node(t, tp, "n1", script{
			run.FirstOperation: {Timeout: 5 * time.Second, Steps: []run.Step{d.step("a"), flaky}},
		})
		defer stop()
		began = time.Now()
		begin(t, r)
		w := awaitState(t, r, failed)
		wantSteps(t, d, "[a b@0s b@250ms b@750ms b@1.75s b@3.75s unb una]")
		if !strings.Contains(w.GetOperation().GetError(), `timed out after 5s in step "b": not yet`) {
			t.Errorf("the error is %q", w.GetOperation().GetError())
		}
	})
}

// The operation's deadline cancels the context of the running step.
func TestDeadlineCancelsRunningStep(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		begun := make(chan struct{}, 1)
		r, stop := node(t, tp, "n1", singleOp(d.step("a"), d.blocked("b", begun, nil)))
		defer stop()
		began := time.Now()
		_, err := r.Begin(t.Context(), run.Request{ID: id, Kind: "script", Timeout: 3 * time.Second})
		must(t, err)
		awaitState(t, r, failed)
		wantSteps(t, d, "[a b stopped unb una]")
		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("it took %s", took)
		}
	})
}

func TestPanicIsPermanentError(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		for _, step := range []run.Step{
			{Do: func(context.Context, *run.Work) error { panic("a bug") }},
			{Do: func(ctx context.Context, w *run.Work) error {
				return w.Each(ctx, []string{"x", "y"}, run.Quorum{}, "act", func(context.Context, string) error {
					panic("a bug")
				})
			}},
		} {
			step.Step = workflow.Step{Name: "b", Changes: "nothing", Tries: 50}
			step.Undo = func(context.Context, *run.Work) error { return nil }
			r, stop := node(t, tp, "n1", singleOp(d.step("a"), step))
			begin(t, r)
			w := awaitState(t, r, failed)
			if !strings.Contains(w.GetOperation().GetError(), "a bug") {
				t.Errorf("the error is %q", w.GetOperation().GetError())
			}
			stop()
			settle(time.Millisecond) // workflows with one ID need distinct start times
		}
		wantSteps(t, d, "[a una a una]")
	})
}

// A failed irreversible step is not repeated if it took effect, and the operation rolls back if it
// certainly did not. While the result is unknown, the operation neither advances nor rolls back.
func TestIrreversibleStepChecksResult(t *testing.T) {
	tests := []struct {
		found []fact.Truth // successive results of Done
		want  string
		end   workflowv1.State
	}{
		{[]fact.Truth{fact.True}, "[a swap c]", done},
		{[]fact.Truth{fact.False}, "[a swap una]", failed},
		{[]fact.Truth{fact.Unknown, fact.Unknown, fact.True}, "[a swap swap c]", done},
		{[]fact.Truth{fact.Unknown, fact.False, fact.False}, "[a swap swap una]", failed},
	}
	errs := []error{errors.New("no answer"), run.Permanent(errors.New("it is too late"))}
	for i := range 2 * len(tests) {
		tt, failure := tests[i/2], errs[i%2]
		bubble(t, func(t *testing.T, tp *topo.Topo) {
			d := &stepLog{}
			swap := d.step("swap")
			swap.NoReturn, swap.Undo = "it is written", nil
			swap.Do = func(context.Context, *run.Work) error { d.add("swap"); return failure }
			n := 0
			swap.Done = func(context.Context, *run.Work) fact.Truth {
				is := tt.found[n]
				n = min(n+1, len(tt.found)-1)
				return is
			}
			r, stop := node(t, tp, "n1", singleOp(d.step("a"), swap, d.step("c")))
			defer stop()
			begin(t, r)
			awaitState(t, r, tt.end)
			if got := d.String(); got != tt.want {
				t.Errorf("found %v: %s, want %s", tt.found, got, tt.want)
			}
		})
	}
}

func TestOversizedFacts(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		step := d.step("a")
		step.Do = func(_ context.Context, w *run.Work) error {
			if err := w.Set("small", workflow.Text("x")); err != nil {
				return err
			}
			return w.Set("huge", workflow.Data(make([]byte, workflow.MaxFactBytes)))
		}
		r, stop := node(t, tp, "n1", singleOp(step))
		defer stop()
		begin(t, r)
		if w := awaitState(t, r, failed); !strings.Contains(w.GetOperation().GetError(), "the limit is") {
			t.Errorf("the error is %q", w.GetOperation().GetError())
		}
	})
}

func TestUnknownStepsAreNotTakenOver(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		begun := make(chan struct{}, 1)
		later, stop := node(t, tp, "later",
			singleOp(d.step("a"), d.step("new in this release"), d.blocked("b", begun, nil)))
		begin(t, later)
		<-begun
		stop()
		earlier, stopEarlier := node(t, tp, "earlier", singleOp(d.step("a"), d.step("b")))
		defer stopEarlier()
		settle(time.Minute)
		w, err := earlier.Journal().Get(t.Context(), id)
		must(t, err)
		if w.GetState() != running || w.GetOwner().GetName() != "later" {
			t.Errorf("a node that does not know the steps took it: %v", w)
		}
		// Any node accepts a cancel, but only a node that knows the steps rolls them back.
		_, err = earlier.Cancel(t.Context(), id, nil, "ann")
		must(t, err)
		_, stopAgain := node(t, tp, "again", singleOp(d.step("a"), d.step("new in this release"), d.step("b")))
		defer stopAgain()
		awaitState(t, earlier, canceled)
		wantSteps(t, d, "[a new in this release b stopped unb unnew in this release una]")
	})
}

func TestShouldTakeOver(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		k := singleOp(d.step("a"))
		gone, err := run.New(run.Config{Topo: tp, Owner: "gone", Kinds: []run.Kind{k}, Log: quiet})
		must(t, err)
		begin(t, gone) // this runner is never started
		none := func(*workflowv1.Workflow, time.Duration) bool { return false }
		r, err := run.New(run.Config{Topo: tp, Owner: "n1", Kinds: []run.Kind{k}, Log: quiet, ShouldTakeOver: none})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { r.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		settle(time.Minute)
		wantSteps(t, d, "[]") // left to another node
		_, stop := node(t, tp, "n2", k)
		defer stop()
		awaitState(t, r, done)
		begin(t, r) // a workflow started here runs here
		if w := awaitState(t, r, done); w.GetOwner().GetName() != "n1" {
			t.Errorf("owner %v", w.GetOwner())
		}
	})
}

// A node hands a workflow over after a failed attempt, and not before.
func TestShouldHandOver(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		working := d.step("b")
		working.Tries = 2
		failing := working
		failing.Do = func(context.Context, *run.Work) error { d.add("b failed"); return errors.New("unreachable") }
		r, err := run.New(run.Config{
			Topo: tp, Owner: "n1", Kinds: []run.Kind{singleOp(d.step("a"), failing)}, Log: quiet,
			ShouldTakeOver: func(*workflowv1.Workflow, time.Duration) bool { return false },
			ShouldHandOver: func(*workflowv1.Workflow) bool { return true },
		})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { r.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		begin(t, r)
		settle(5 * time.Second)
		_, stop := node(t, tp, "n2", singleOp(d.step("a"), working))
		defer stop()
		awaitState(t, r, done)
		wantSteps(t, d, "[a b failed b]")
	})
}

// Workflows above the limit wait for a free slot. Recoveries do not wait behind long-running
// workflows.
func TestMaxActive(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		begun, release := make(chan struct{}, 3), make(chan struct{})
		r, err := run.New(run.Config{
			Topo: tp, Owner: "n1", Kinds: []run.Kind{singleOp(d.blocked("a", begun, release))},
			Log: quiet, MaxActive: 1,
		})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { r.Run(ctx); close(stopped) }()
		defer func() { cancel(); <-stopped }()
		synctest.Wait()
		begin(t, r)
		other, err := r.Begin(t.Context(), run.Request{ID: "shop.v", Kind: "script"})
		must(t, err)
		settle(time.Minute)
		if w, err := r.Journal().Get(t.Context(), other.GetId()); err != nil || w.GetState() != pending {
			t.Errorf("the second is %v, %v", w, err)
		}
		recovery, err := r.Begin(t.Context(), run.Request{
			ID: "shop.r", Kind: "script", Reservations: []string{topo.RecoveryReservation("shop", "0")},
		})
		must(t, err)
		settle(time.Second)
		if w, err := r.Journal().Get(t.Context(), recovery.GetId()); err != nil || w.GetState() != running {
			t.Errorf("the recovery is %v, %v", w, err)
		}
		if _, err := r.Pause(t.Context(), recovery.GetId()); !errcode.Has(err, errcode.WorkflowRefused) {
			t.Errorf("pause of a recovery: %v", err)
		}
		close(release)
		settle(2 * run.DefaultPollInterval)
		wantSteps(t, d, "[a a a]")
	})
}

// outageStore fails all writes until a given time.
type outageStore struct {
	topo.Store
	until time.Time
}

func (a outageStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if time.Now().Before(a.until) {
		return 0, errConnectionLost
	}
	return a.Store.Txn(ctx, cmps, ops)
}

// A workflow must not start if its evidence is too old or no longer holds.
func TestCreateTimeoutAndPrecondition(t *testing.T) {
	bubble(t, func(t *testing.T, _ *topo.Topo) {
		store := mem.New()
		defer store.Close()
		r, err := run.New(run.Config{
			Topo: topo.New(outageStore{store, time.Now().Add(8 * time.Second)}).WithLogger(quiet), Owner: "n1",
			Kinds: []run.Kind{singleOp((&stepLog{}).step("a"))}, Log: quiet,
		})
		must(t, err)
		req := run.Request{ID: id, Kind: "script", CreateTimeout: 5 * time.Second}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := r.Begin(ctx, req); err == nil {
			t.Error("workflow was created after its CreateTimeout")
		}
		settle(5 * time.Second)
		req.Precondition = func() error { return errors.New("the primary is back") }
		if _, err := r.Begin(ctx, req); err == nil || !strings.Contains(err.Error(), "the primary is back") {
			t.Errorf("Begin returned %v, want the precondition error", err)
		}
		if list, err := r.Journal().List(ctx, run.Filter{Finished: true}); err != nil || len(list) != 0 {
			t.Errorf("recorded: %v, %v", list, err)
		}
		req.Precondition = func() error { return nil }
		_, err = r.Begin(ctx, req)
		must(t, err)
	})
}

func TestEachStopsAtQuorum(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		step := d.step("stop receivers")
		slow := errors.New("")
		step.Do = func(ctx context.Context, w *run.Work) error {
			w.Note("e", "skipped: its agent does not answer")
			began := time.Now()
			err := w.Each(ctx, []string{"a", "b", "c", "d"}, run.Quorum{Count: 2, Grace: 500 * time.Millisecond},
				"stop", func(ctx context.Context, target string) error {
					switch target {
					case "c":
						return errors.New("refused")
					case "d": // hangs
						<-ctx.Done()
						slow = ctx.Err()
						return ctx.Err()
					}
					return nil
				})
			d.add(fmt.Sprint("after ", time.Since(began)))
			return err
		}
		r, stop := node(t, tp, "n1", singleOp(step))
		defer stop()
		begin(t, r)
		w := awaitState(t, r, done)
		wantSteps(t, d, "[after 500ms]")
		var lines []string
		for _, p := range w.GetOperation().GetSteps()[0].GetParts() {
			lines = append(lines, p.GetTarget()+": "+p.GetError())
		}
		want := map[string]bool{"a: ": true, "b: ": true, "c: refused": true, "d: context canceled": true, "e: ": true}
		for _, l := range lines {
			delete(want, l)
		}
		if len(want) > 0 || !errors.Is(slow, context.Canceled) {
			t.Errorf("parts %v, lacking %v", lines, want)
		}
	})
}

func TestEachFailsWithoutQuorum(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		d := &stepLog{}
		step := d.step("a")
		step.Do = func(ctx context.Context, w *run.Work) error {
			return w.Each(ctx, []string{"a", "b"}, run.Quorum{Count: 2},
				"stop", func(_ context.Context, target string) error {
					if target == "b" {
						return errors.New("it is gone")
					}
					return nil
				})
		}
		r, stop := node(t, tp, "n1", singleOp(step))
		defer stop()
		begin(t, r)
		if w := awaitState(t, r, failed); !strings.Contains(w.GetOperation().GetError(),
			"b: it is gone") {
			t.Errorf("the error is %q", w.GetOperation().GetError())
		}
	})
}

func TestDryRun(t *testing.T) {
	tp := newMem(t)
	d := &stepLog{}
	choose := run.Step{
		Step: workflow.Step{Name: "choose", Changes: "nothing", ReadOnly: true},
		Do: func(_ context.Context, w *run.Work) error {
			return w.Set("primary", workflow.Text("zone1-102"))
		},
	}
	promote := d.step("promote")
	promote.Do = func(ctx context.Context, w *run.Work) error {
		alias, known := w.Facts().Text("primary")
		if !known {
			return errors.New("no primary was chosen")
		}
		return w.Act(ctx, alias, "promote", func(context.Context) error { d.add("promoted"); return nil })
	}
	refused := d.step("refused")
	refused.Do = func(context.Context, *run.Work) error { return errors.New("the disk is full") }
	r, err := run.New(run.Config{Topo: tp, Owner: "n1", Log: quiet, Kinds: []run.Kind{script{
		run.FirstOperation: {Steps: []run.Step{choose, promote}}, "bad": {Steps: []run.Step{choose, refused, promote}},
	}}})
	must(t, err)
	steps, err := r.DryRun(t.Context(), run.Request{ID: id, Kind: "script"})
	must(t, err)
	if len(steps) != 2 || steps[1].GetParts()[0].GetTarget() != "zone1-102" ||
		steps[1].GetParts()[0].GetDetail() != "promote" {
		t.Errorf("steps %v", steps)
	}
	steps, err = r.DryRun(t.Context(), run.Request{ID: id, Kind: "script", Operation: "bad"})
	if err == nil || len(steps) != 2 || steps[1].GetLastError() != "the disk is full" {
		t.Errorf("steps %v, %v", steps, err)
	}
	wantSteps(t, d, "[]")
	if list, err := r.Journal().List(t.Context(), run.Filter{Finished: true}); err != nil || len(list) != 0 {
		t.Errorf("a dry run left %v, %v", list, err)
	}
}

func TestInvalidOperations(t *testing.T) {
	tp := newMem(t)
	d := &stepLog{}
	noUndo, noCheck, noCode := d.step("a"), d.step("a"), d.step("a")
	noUndo.Undo, noCheck.NoReturn, noCode.Do = nil, "it is written", nil
	many := make([]string, 91)
	for i := range many {
		many[i] = fmt.Sprint("lock", i)
	}
	for want, op := range map[string]run.Operation{
		"has no Undo function":  {Steps: []run.Step{noUndo}},
		"needs a Done function": {Steps: []run.Step{noCheck}},
		"has no Do function":    {Steps: []run.Step{noCode}},
		"two steps are named":   {Steps: []run.Step{d.step("a"), d.step("a")}},
		"91 locks":              {Steps: []run.Step{d.step("a")}, Locks: many},
		"lock TTL 1s":           {Steps: []run.Step{d.step("a")}, LockTTL: time.Second},
		"cannot have the next stage \"there\"": {
			Steps: []run.Step{d.step("a")}, Cancels: true, NextStage: "there",
		},
		"this control node does not know the steps": {},
	} {
		r, err := run.New(run.Config{
			Topo: tp, Owner: "n1", Log: quiet, Kinds: []run.Kind{script{run.FirstOperation: op}},
		})
		must(t, err)
		kind := "script"
		if op.Steps == nil {
			kind = "unheard of"
		}
		if _, err := r.Begin(t.Context(), run.Request{ID: id, Kind: kind}); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	r, err := run.New(run.Config{Topo: tp, Owner: "n1", Log: quiet, Kinds: []run.Kind{singleOp(d.step("a"))}})
	must(t, err)
	for _, bad := range []string{"", "shop", "shop.", "shop.a b", ".x", "shop." + strings.Repeat("x", 65)} {
		if _, err := r.Begin(t.Context(), run.Request{ID: bad, Kind: "script"}); !errors.Is(err, topo.ErrInvalid) {
			t.Errorf("id %q: %v", bad, err)
		}
	}
	if _, err := r.Journal().Get(t.Context(), "shop.none"); !errcode.Has(err, errcode.RecordMissing) {
		t.Errorf("Get of a missing workflow: %v", err)
	}
	for _, cfg := range []run.Config{
		{}, {Topo: tp, Owner: "n", Log: quiet, LockTTL: time.Second},
		{Topo: tp, Owner: "n", Log: quiet, Kinds: []run.Kind{script{}, script{}}},
	} {
		if _, err := run.New(cfg); err == nil {
			t.Errorf("accepted %+v", cfg)
		}
	}
}

func TestDeclineAndPrune(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		j := run.NewJournal(tp, quiet)
		seen := &workflowv1.Evidence{
			Problem: new("dead_primary"), Scope: new("shop/-80"),
			Unknown: []string{"zone1-102: receiver: never reported"},
			Observations: []*workflowv1.Observation{
				{
					Fact: new("server answers"), Value: new("no"), Source: new("zone1-101"),
					At: timestamppb.Now(),
				},
			},
			Decision: new("no action: the replica's state is unknown"),
		}
		must(t, j.Decline(t.Context(), workflow.Plan{ID: "shop.old", Kind: "recovery", Evidence: seen}, 1))
		settle(run.KeepFinishedFor)
		const more = 5
		for i := range run.KeepFinished + more {
			settle(time.Second)
			must(t,
				j.Decline(t.Context(), workflow.Plan{ID: fmt.Sprintf("shop.r%d", i), Kind: "recovery", Evidence: seen},
					1))
		}
		// DDL statements have a limit of their own, and displace no other record.
		for i := range run.KeepFinishedDDL + more {
			id := topo.DDLWorkflowID("shop", fmt.Sprint(i))
			must(t, j.Decline(t.Context(), workflow.Plan{ID: id, Kind: topo.DDLKind, Evidence: seen}, 1))
		}
		must(t, j.Prune(t.Context()))
		if ended, err := tp.FinishedDDL(t.Context(), "shop", ""); err != nil || len(ended) != run.KeepFinishedDDL {
			t.Errorf("%d statements are kept, %v", len(ended), err)
		}
		list, err := j.List(t.Context(), run.Filter{Kind: "recovery", Finished: true})
		must(t, err)
		if len(list) != run.KeepFinished || list[0].GetId() != fmt.Sprintf("shop.r%d", run.KeepFinished+more-1) {
			t.Errorf("%d are kept, the newest is %s", len(list), list[0].GetId())
		}
		if list[0].GetState() != workflowv1.State_STATE_DECLINED || !proto.Equal(list[0].GetEvidence(), seen) {
			t.Errorf("kept %v", list[0])
		}
		settle(2 * run.KeepFinishedFor)
		must(t, j.Prune(t.Context()))
		if list, err = j.List(t.Context(), run.Filter{Finished: true}); err != nil || len(list) != 0 {
			t.Errorf("%d expired records were kept, %v", len(list), err)
		}
	})
}

// TestRepeatedDeclinesAreMerged checks that declines share one record until DeclineMergeWindow
// passes without one.
func TestRepeatedDeclinesAreMerged(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		j := run.NewJournal(tp, quiet)
		decline := func(why string, times uint32) {
			t.Helper()
			must(t,
				j.Decline(t.Context(), workflow.Plan{
					ID: "shop.a", Kind: "recovery", Evidence: &workflowv1.Evidence{Decision: &why},
				}, times))
		}
		began := time.Now()
		decline("frozen", 1)
		settle(run.DeclineMergeWindow - time.Minute)
		decline("frozen by ann", 2)
		settle(run.DeclineMergeWindow - time.Minute)
		decline("frozen by bob", 0)
		list, err := j.List(t.Context(), run.Filter{Finished: true})
		must(t, err)
		if len(list) != 1 || list[0].GetDeclineCount() != 3 || list[0].GetEvidence().GetDecision() != "frozen by bob" ||
			!list[0].GetCreatedAt().AsTime().Equal(began) || !list[0].GetUpdatedAt().AsTime().Equal(time.Now()) {
			t.Errorf("kept: %v", list)
		}
		settle(run.DeclineMergeWindow)
		decline("frozen", 1)
		if list, err = j.List(t.Context(), run.Filter{Finished: true}); err != nil || len(list) != 2 ||
			list[0].GetDeclineCount() != 1 {
			t.Errorf("after a while: %v, %v", list, err)
		}
	})
}

// Evidence from a step replaces the initial evidence, even if the step fails.
func TestExplain(t *testing.T) {
	bubble(t, func(t *testing.T, tp *topo.Topo) {
		choose := run.Step{
			Step: workflow.Step{Name: "choose", Changes: "nothing", ReadOnly: true},
			Do: func(_ context.Context, w *run.Work) error {
				w.Explain(&workflowv1.Evidence{Decision: new("no replica has all transactions")})
				return run.Permanent(errors.New("no replica can be promoted"))
			},
		}
		r, stop := node(t, tp, "n1", singleOp(choose))
		defer stop()
		_, err := r.Begin(t.Context(), run.Request{
			ID: id, Kind: "script", Evidence: &workflowv1.Evidence{Decision: new("replace it")},
		})
		must(t, err)
		if w := awaitState(t, r, failed); w.GetEvidence().GetDecision() != "no replica has all transactions" {
			t.Errorf("evidence %v", w.GetEvidence())
		}
	})
}

func TestFollowEndsWithItsContext(t *testing.T) {
	tp := newMem(t)
	d := &stepLog{}
	r, err := run.New(run.Config{Topo: tp, Owner: "n1", Log: quiet, Kinds: []run.Kind{singleOp(d.step("a"))}})
	must(t, err)
	begin(t, r)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	w, err := r.Journal().Follow(ctx, id, func(*workflowv1.Workflow) bool { return false })
	if !errors.Is(err, context.DeadlineExceeded) || w.GetState() != pending {
		t.Errorf("%v, %v", w, err)
	}
}
