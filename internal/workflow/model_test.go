package workflow_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

const (
	permanent = workflowv1.ErrorClass_ERROR_CLASS_PERMANENT
	retryable = workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE
)

// model is a naive reference implementation of the state machine. It keeps the steps that may have
// taken effect on a stack, and all other state in plain variables.
type model struct {
	steps           []workflow.Step
	deadline        time.Time
	started         []int // steps that may have happened, in order
	done            int   // how many of them are recorded as done
	active          bool  // the current step is recorded as begun
	back            bool
	state           string
	pausing         bool
	cancelRequested bool // by an operator
	failures        int
	retry           time.Time // zero: not waiting for a next attempt
}

func (w *model) pastNoReturn() bool {
	for _, i := range w.started {
		if w.steps[i].NoReturn != "" {
			return true
		}
	}
	return false
}

// at returns the current step, or -1 if none is left.
func (w *model) at() int {
	if w.back {
		return len(w.started) - 1
	}
	if w.done == len(w.steps) {
		return -1
	}
	return w.done
}

func (w *model) moving() bool { return w.state == "running" || w.state == "undoing" }

func (w *model) startRollback() {
	w.back, w.active, w.failures, w.retry = true, false, 0, time.Time{}
	if w.state != "paused" {
		w.state = "undoing"
	}
}

func (w *model) tryPause() {
	i := w.at()
	if !w.pausing || i < 0 {
		return
	}
	happened := len(w.started) > i
	if w.steps[i].Urgent && (happened || i > 0 && w.steps[i-1].Urgent) {
		return
	}
	w.state, w.pausing = "paused", false
}

// settle skips steps that need no undo and finishes the operation if none is left.
func (w *model) settle() {
	for w.back && len(w.started) > 0 && w.steps[w.started[len(w.started)-1]].ReadOnly {
		w.started, w.active = w.started[:len(w.started)-1], false
	}
	if w.at() >= 0 {
		return
	}
	switch {
	case !w.back:
		w.state = "done"
	case w.cancelRequested:
		w.state = "cancelled"
	default:
		w.state = "failed"
	}
	w.pausing = false
}

// advance runs after each event from the owner.
func (w *model) advance(now time.Time) {
	if !w.moving() {
		return
	}
	if !w.back && !w.pastNoReturn() && w.at() >= 0 && !now.Before(w.deadline) {
		w.startRollback()
	}
	w.settle()
	if w.moving() {
		w.tryPause()
	}
	if w.moving() && !w.active && w.retry.IsZero() {
		w.begin()
	}
}

func (w *model) begin() {
	if i := w.at(); !w.back && len(w.started) == i {
		w.started = append(w.started, i)
	}
	w.active, w.retry = true, time.Time{}
}

func (w *model) succeed() {
	w.active, w.failures = false, 0
	if w.back {
		w.started = w.started[:len(w.started)-1]
	} else {
		w.done++
	}
}

func (w *model) fail(class workflowv1.ErrorClass, happened fact.Truth, now time.Time) {
	s := w.steps[w.at()]
	w.failures++
	if !w.back && s.NoReturn != "" && happened == fact.True {
		w.succeed()
		return
	}
	if !w.back && s.NoReturn != "" && happened == fact.False {
		w.started, w.active = w.started[:len(w.started)-1], false
	}
	stuck := w.back || w.pastNoReturn()
	if !w.back && s.NoReturn != "" && happened == fact.Unknown {
		class = workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE // the result is unknown
	}
	switch {
	case class != permanent && (stuck || w.failures < s.Tries):
		pause := 250 * time.Millisecond
		for i := 1; i < w.failures; i++ {
			pause *= 2
			if s.Urgent {
				pause = min(pause, time.Second)
			}
			pause = min(pause, 30*time.Second)
		}
		w.retry = now.Add(pause)
	case stuck || s.WaitOnFailure:
		w.state, w.pausing = "waiting for an operator", false
	default:
		w.startRollback()
	}
}

func (w *model) resume(now time.Time) {
	w.state, w.pausing = "running", false
	if w.back {
		w.state = "undoing"
	}
	if w.active || w.failures > 0 {
		w.retry, w.failures = now, 0
	}
}

// view returns the state that must match the record.
func (w *model) view() string {
	return fmt.Sprintf("%s back=%v done=%d at=%d active=%v retry=%v pausing=%v",
		w.state, w.back, w.done, w.at(), w.active && w.retry.IsZero(), !w.retry.IsZero(), w.pausing)
}

func viewOf(rec *workflowv1.Workflow) string {
	op := rec.GetOperation()
	done, at, active, retry := 0, -1, false, false
	counting := true
	for i, s := range op.GetSteps() {
		st := s.GetState()
		// The current step is the first that is not done or, during a rollback, the last that is
		// not pending.
		if !op.GetRollback() && at < 0 && st != workflowv1.StepState_STEP_STATE_DONE ||
			op.GetRollback() && st != workflowv1.StepState_STEP_STATE_PENDING {
			at = i
		}
		if counting = counting && st == workflowv1.StepState_STEP_STATE_DONE; counting {
			done++
		}
	}
	if at >= 0 {
		s := op.GetSteps()[at]
		retry = s.GetRetryAt() != nil
		active = !retry && (s.GetState() == workflowv1.StepState_STEP_STATE_UNDOING ||
			!op.GetRollback() && s.GetState() == workflowv1.StepState_STEP_STATE_BEGUN)
	}
	return fmt.Sprintf("%s back=%v done=%d at=%d active=%v retry=%v pausing=%v",
		workflow.StateName(rec.GetState()), op.GetRollback(), done, at, active, retry, rec.GetPausing())
}

// simulation holds the real record, the model and the simulated effects of the steps.
type simulation struct {
	t          *rapid.T
	rec        *workflowv1.Workflow
	model      model
	effect     []bool
	now        time.Time
	token      int64
	zombies    []workflow.Outcome // unreported outcomes of crashed owners
	lastFact   int64              // the last fact set by a step
	noRequests bool               // the operator sends no more requests
}

func (w *simulation) apply(ev workflow.Event) error {
	next, err := workflow.Apply(w.rec, ev, w.now)
	if err == nil {
		w.rec = next
	}
	return err
}

// compare checks that the record matches the model and that the invariants hold.
func (w *simulation) compare(after string) {
	got, want := viewOf(w.rec), w.model.view()
	if w.model.back {
		// The number of completed steps is irrelevant once a rollback has started.
		var x int
		if _, err := fmt.Sscanf(got[index(got, "done="):], "done=%d", &x); err == nil {
			w.model.done = x
		}
		if want = w.model.view(); got != want {
			w.t.Fatalf("after %s:\nrecord %s\nmodel  %s", after, got, want)
		}
	} else if got != want {
		w.t.Fatalf("after %s:\nrecord %s\nmodel  %s", after, got, want)
	}
	switch w.rec.GetState() {
	case workflowv1.State_STATE_DONE:
		for i, e := range w.effect {
			if !e {
				w.t.Fatalf("done, and step %d has not happened", i)
			}
		}
	case workflowv1.State_STATE_CANCELLED, workflowv1.State_STATE_FAILED:
		for i, e := range w.effect {
			if e && !w.model.steps[i].ReadOnly {
				w.t.Fatalf("%s, but step %d was not rolled back", workflow.StateName(w.rec.GetState()), i)
			}
		}
	}
}

func index(s, sub string) int {
	for i := range len(s) - len(sub) + 1 {
		if s[i:i+len(sub)] == sub {
			return i
		}
	}
	return 0
}

// perform applies a step's effect, fully or partly, and checks that the record allows it.
func (w *simulation) perform(r workflow.Run, completely bool) {
	for i := range w.effect {
		if !r.Rollback && i < r.Step &&
			(!w.effect[i] || w.rec.GetOperation().GetSteps()[i].GetState() != workflowv1.StepState_STEP_STATE_DONE) {
			w.t.Fatalf("step %d is performed, and step %d before it is not recorded as done", r.Step, i)
		}
		if r.Rollback && i > r.Step && w.effect[i] && !w.model.steps[i].ReadOnly {
			w.t.Fatalf("step %d is rolled back while later step %d is still in effect", r.Step, i)
		}
		if r.Rollback && w.model.steps[i].NoReturn != "" && w.effect[i] {
			w.t.Fatalf("step %d is rolled back after the point of no return %d", r.Step, i)
		}
	}
	want := workflowv1.StepState_STEP_STATE_BEGUN
	if r.Rollback {
		want = workflowv1.StepState_STEP_STATE_UNDOING
	}
	if got := w.rec.GetOperation().GetSteps()[r.Step].GetState(); got != want {
		w.t.Fatalf("step %d is performed in state %s", r.Step, got)
	}
	if completely {
		w.effect[r.Step] = !r.Rollback
	}
}

// owner takes the action returned by Next. succeed selects whether the step succeeds.
func (w *simulation) owner(succeed bool, class workflowv1.ErrorClass, halfway bool) {
	a := workflow.Next(w.rec)
	switch a.Type {
	case workflow.ToTakeOver:
		w.takeOver()
	case workflow.ToBegin:
		if a.At.After(w.now) {
			if err := w.apply(workflow.Begin{Token: w.token}); !errors.Is(err, workflow.ErrSuperseded) {
				w.t.Fatalf("begun before the retry was due: %v", err)
			}
			w.now = a.At
		}
		if w.token == 0 {
			w.takeOver()
			return
		}
		if err := w.apply(workflow.Begin{Token: w.token}); err != nil {
			w.t.Fatalf("begin: %v", err)
		}
		reached := !w.model.retry.IsZero()
		w.model.advance(w.now)
		if w.model.moving() && reached && !w.model.retry.IsZero() {
			w.model.begin()
		}
		w.compare("begin")
	case workflow.ToPerform:
		w.perform(a.Run, succeed || halfway)
		out := workflow.Outcome{Run: a.Run, Took: time.Second, Happened: w.probe(a.Run.Step)}
		if !succeed {
			out.Err, out.Class = "it broke", class
		}
		// An operator request may arrive while the step is running.
		if !w.noRequests {
			if command := rapid.SampledFrom([]string{"", "", "", "pause", "cancel", "resume"}).Draw(w.t,
				"meanwhile"); command != "" {
				w.request(command)
			}
		}
		w.report(out, succeed)
	}
}

// report applies an outcome. It counts unless an operator has started a rollback or interrupted the
// step.
func (w *simulation) report(out workflow.Outcome, succeed bool) {
	tw := &w.model
	final := workflow.Final(w.rec.GetState())
	counts := !final && tw.back == out.Run.Rollback && tw.active && tw.retry.IsZero() &&
		(tw.moving() || tw.state == "paused")
	reversed := !final && tw.back != out.Run.Rollback
	w.lastFact++
	out.Facts = workflow.Facts{"learnt": workflow.Number(w.lastFact)}
	err := w.apply(out)
	fact, _ := workflow.Facts(w.rec.GetFacts()).Number("learnt")
	switch {
	case (err == nil) != (counts || reversed), (fact == w.lastFact) != (counts || reversed):
		w.t.Fatalf("outcome of step %d (counts %v, reversed %v): %v; fact is %d, latest %d",
			out.Run.Step, counts, reversed, err, fact, w.lastFact)
	case !counts:
		w.compare("an outcome that does not count")
		return
	case succeed:
		tw.succeed()
	default:
		tw.fail(out.Class, out.Happened, w.now)
	}
	tw.advance(w.now)
	w.compare(fmt.Sprintf("outcome %v of step %d", succeed, out.Run.Step))
	if err := w.apply(out); !errors.Is(err, workflow.ErrSuperseded) &&
		w.rec.GetOperation().GetRollback() == out.Run.Rollback {
		w.t.Fatalf("the same outcome counted twice: %v", err)
	}
	w.compare("the same outcome again")
}

// probe reports whether a step has taken effect, and sometimes returns Unknown.
func (w *simulation) probe(step int) fact.Truth {
	if rapid.IntRange(0, 3).Draw(w.t, "blind") == 0 {
		return fact.Unknown
	}
	return fact.Of(w.effect[step])
}

func (w *simulation) takeOver() {
	before := workflow.Next(w.rec)
	err := w.apply(workflow.TakeOver{Owner: fmt.Sprint("node", w.token+1), Token: w.token + 1})
	if before.Type == workflow.Nothing {
		if !errors.Is(err, workflow.ErrSuperseded) {
			w.t.Fatalf("took over where there was nothing to do: %v", err)
		}
		return
	}
	if err != nil {
		w.t.Fatalf("take over: %v", err)
	}
	w.token++
	if w.model.state == "pending" {
		w.model.state = "running"
	}
	w.model.advance(w.now)
	w.compare("take over")
}

// crash kills the owner in the middle of a step. Its outcome arrives late or never.
func (w *simulation) crash(completely bool) {
	a := workflow.Next(w.rec)
	if a.Type == workflow.ToPerform {
		w.perform(a.Run, completely)
		w.zombies = append(w.zombies, workflow.Outcome{Run: a.Run})
	}
	w.takeOver()
}

// zombie delivers the late outcome of a crashed owner.
func (w *simulation) zombie(i int) {
	if len(w.zombies) == 0 {
		return
	}
	before := proto.Clone(w.rec)
	if err := w.apply(w.zombies[i%len(w.zombies)]); !errors.Is(err, workflow.ErrSuperseded) ||
		!proto.Equal(before, w.rec) {
		w.t.Fatalf("a crashed owner's outcome was accepted: %v", err)
	}
}

// request applies an operator's pause, resume or cancel.
func (w *simulation) request(command string) {
	tw := &w.model
	final := workflow.Final(w.rec.GetState())
	var ev workflow.Event
	refused := final
	switch command {
	case "pause":
		ev, refused = workflow.Pause{}, refused || tw.state == "waiting for an operator"
	case "resume":
		ev = workflow.Resume{}
	case "cancel":
		ev, refused = workflow.Cancel{By: "ann"}, refused || tw.pastNoReturn()
	}
	err := w.apply(ev)
	if refused != (err != nil) {
		w.t.Fatalf("%s of a %s workflow: %v", command, tw.state, err)
	}
	if err != nil {
		return
	}
	switch {
	case command == "pause" && tw.state == "pending":
		tw.state = "paused"
	case command == "pause" && tw.moving():
		tw.pausing = true
		tw.tryPause()
	case command == "resume" && (tw.state == "paused" || tw.state == "waiting for an operator"):
		tw.deadline = w.now.Add(1_000_000 * time.Hour)
		tw.resume(w.now)
		if w.token == 0 {
			tw.state = "pending"
		}
	case command == "resume" && tw.moving():
		tw.pausing = false
		if !tw.retry.IsZero() {
			tw.retry = w.now
		}
	case command == "cancel":
		tw.cancelRequested = true
		if tw.state == "paused" || tw.state == "waiting for an operator" {
			tw.resume(w.now)
		}
		tw.pausing = false
		if !tw.back {
			tw.startRollback()
			tw.settle()
		}
	}
	w.compare(command)
}

func drawSteps(t *rapid.T) []workflow.Step {
	steps := make([]workflow.Step, rapid.IntRange(1, 6).Draw(t, "steps"))
	for i := range steps {
		s := workflow.Step{
			Name: fmt.Sprint("s", i), Changes: "sets a bit", Tries: rapid.IntRange(1, 3).Draw(t, "tries"),
			Urgent: rapid.Bool().Draw(t, "urgent"),
		}
		switch rapid.IntRange(0, 5).Draw(t, "sort") {
		case 0:
			s.ReadOnly = true
		case 1:
			s.NoReturn = "it is written"
		case 2:
			s.WaitOnFailure = !s.Urgent
		}
		steps[i] = s
	}
	return steps
}

// Under any sequence of crashes and operator requests, the machine must match the model and end
// with either all steps in effect or none.
func TestAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &simulation{t: t, now: time.Unix(1_700_000_000, 0).UTC()}
		w.model = model{
			steps: drawSteps(t), state: "pending",
			deadline: w.now.Add(time.Duration(rapid.IntRange(1, 120).Draw(t, "seconds")) * time.Second),
		}
		w.effect = make([]bool, len(w.model.steps))
		rec, err := workflow.New(workflow.Plan{
			ID: "shop.w", Kind: "bits", Operation: workflow.Operation{
				Name: "run", Steps: w.model.steps, Deadline: w.model.deadline,
			},
		}, w.now)
		if err != nil {
			t.Fatal(err)
		}
		w.rec = rec
		w.compare("the beginning")
		for range rapid.IntRange(0, 40).Draw(t, "events") {
			w.now = w.now.Add(time.Duration(rapid.IntRange(0, 3000).Draw(t, "ms")) * time.Millisecond)
			half := rapid.Bool().Draw(t, "half")
			switch rapid.SampledFrom([]string{
				"succeeds", "succeeds", "succeeds", "fails", "permanent", "dies", "zombie", "pause", "resume", "cancel",
			}).Draw(t, "event") {
			case "succeeds":
				w.owner(true, 0, true)
			case "fails":
				w.owner(false, retryable, half)
			case "permanent":
				w.owner(false, permanent, half)
			case "dies":
				w.crash(half)
			case "zombie":
				w.zombie(rapid.IntRange(0, 10).Draw(t, "which"))
			case "pause":
				w.request("pause")
			case "resume":
				w.request("resume")
			case "cancel":
				w.request("cancel")
			}
		}
		w.noRequests = true
		// No more faults from here on. The bound allows each step to run and be undone, with one
		// write before a retry.
		for n := 0; !workflow.Final(w.rec.GetState()); n++ {
			if n > 8*len(w.effect)+10 {
				t.Fatalf("workflow did not finish: %s", viewOf(w.rec))
			}
			if workflow.Next(w.rec).Type == workflow.Nothing {
				w.request("resume")
			}
			w.owner(true, 0, true)
		}
		w.zombie(0)
	})
}
