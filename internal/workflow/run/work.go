package run

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// Work gives a step access to the workflow's spec and facts, and records the step's results. It is
// safe for concurrent use until the step returns.
type Work struct {
	// record is the workflow as it was when the step began.
	record *workflowv1.Workflow
	// locks is nil in a dry run.
	locks     *operationLocks
	stepFence []topo.Cmp
	dry       bool
	point     func(name string) error
	save      func(ctx context.Context, facts workflow.Facts) error
	claim     func(ctx context.Context, claims []*claim.Claim) error
	// progress is nil if the step has no ProgressTimeout.
	progress func()
	sealer   rowdata.Sealer // see Config

	mu       sync.Mutex
	facts    workflow.Facts // the record's facts merged with set
	size     int            // of facts
	set      workflow.Facts
	parts    []*workflowv1.Part
	evidence *workflowv1.Evidence
}

func newWork(record *workflowv1.Workflow) *Work {
	facts := make(workflow.Facts, len(record.GetFacts()))
	maps.Copy(facts, record.GetFacts())
	return &Work{
		record: record, facts: facts, size: facts.Size(), set: workflow.Facts{},
		point: func(string) error { return nil },
	}
}

// ID returns the workflow ID.
func (w *Work) ID() string { return w.record.GetId() }

// Attempt returns the number of this attempt in the current direction, starting at 1. On the first
// attempt, no other node has run the workflow since the previous step, and this one has held any
// Operation.Locks continuously.
func (w *Work) Attempt() int {
	if next := workflow.Next(w.record); next.Type == workflow.ToPerform {
		return int(next.Run.Attempt)
	}
	return 1 // a dry run
}

// Seal returns text in the form for a fact or a result, with its row values encrypted.
func (w *Work) Seal(text rowdata.Text) string { return text.Quote(w.sealer.Style) }

// SealCheckpoint returns the form for a fact of a checkpoint that contains row values. It adds only
// ASCII.
func (w *Work) SealCheckpoint(data []byte) []byte {
	if sealed, ok := w.sealer.SealData(data); ok {
		return sealed
	}
	return data
}

// OpenCheckpoint is the inverse of SealCheckpoint. It returns false if the passwords have been
// rotated since, and the step must then repeat that work.
func (w *Work) OpenCheckpoint(data []byte) ([]byte, bool) { return w.sealer.OpenData(data) }

// Spec unmarshals the workflow's spec into m.
func (w *Work) Spec(m proto.Message) error {
	if err := w.record.GetSpec().UnmarshalTo(m); err != nil {
		return Permanent(fmt.Errorf("workflow %s: decode spec: %w", w.ID(), err))
	}
	return nil
}

// Args unmarshals the operation's arguments into m. If there are none, m is unchanged.
func (w *Work) Args(m proto.Message) error {
	args := w.record.GetOperation().GetArgs()
	if args == nil {
		return nil
	}
	if err := args.UnmarshalTo(m); err != nil {
		return Permanent(fmt.Errorf("workflow %s: decode arguments of %s: %w",
			w.ID(), w.record.GetOperation().GetName(), err))
	}
	return nil
}

// CancelArgs unmarshals into m the arguments of the running cancel operation, or of a cancel
// request that is rolling back another operation. It returns false if the workflow is not being
// canceled.
func (w *Work) CancelArgs(m proto.Message) (bool, error) {
	if w.record.GetOperation().GetCancels() {
		return true, w.Args(m)
	}
	c := w.record.GetCancelling()
	if c.GetArgs() == nil {
		return c != nil, nil
	}
	if err := c.GetArgs().UnmarshalTo(m); err != nil {
		return true, Permanent(fmt.Errorf("workflow %s: decode cancel arguments: %w", w.ID(), err))
	}
	return true, nil
}

// Facts returns the facts set by this and earlier steps. The caller may modify the map but not its
// values. The map is a copy, so call Facts once and not for each shard.
func (w *Work) Facts() workflow.Facts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.facts)
}

// Set stores a fact for later steps and for Undo; nil deletes it. The fact is persisted when the
// step returns or is stopped, and lost if the node crashes first. Set facts that Undo depends on in
// an earlier step, or call Save. Set returns a permanent error if the fact is too large.
func (w *Work) Set(name string, v *workflowv1.Value) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	size, err := w.facts.SizeWith(w.size, name, v)
	if err != nil {
		return Permanent(fmt.Errorf("set fact %q: %w", name, err))
	}
	w.size = size
	w.set[name] = v
	w.facts[name] = v
	if v == nil {
		delete(w.facts, name)
	}
	return nil
}

// Save persists the facts set so far, so that they survive a crash. It costs one topology write.
func (w *Work) Save(ctx context.Context) error {
	w.Progress()
	w.mu.Lock()
	set := maps.Clone(w.set)
	w.mu.Unlock()
	if w.dry || len(set) == 0 {
		return nil
	}
	return w.save(ctx, set)
}

// Dry reports whether this is a dry run, in which the step must change nothing. Act and Each check
// this themselves.
func (w *Work) Dry() bool { return w.dry }

// Fence returns comparisons that succeed only while this node holds the operation's locks. A step
// adds them to its own topology transactions.
func (w *Work) Fence() []topo.Cmp {
	if w.locks == nil {
		return nil
	}
	return w.locks.current().fence()
}

// StepFence is like Fence for Step.Locks. Two steps get equal results only if the locks were not
// released in between.
func (w *Work) StepFence() []topo.Cmp { return slices.Clone(w.stepFence) }

// Point declares a failpoint inside a step. The step must return a non-nil result immediately. In
// production the result is always nil.
func (w *Work) Point(name string) error { return w.point(name) }

// Note records a remark about a target without acting on it.
func (w *Work) Note(target, detail string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.parts = append(w.parts, &workflowv1.Part{Target: &target, Detail: &detail})
}

// Warn records something that the operator must know although the step succeeds. Unlike a note,
// commands print it also when they leave out the steps.
func (w *Work) Warn(text string) { w.Note(workflow.WarningTarget, text) }

// Explain replaces the workflow's evidence with a step's newer decision, unknown facts and rejected
// alternatives. The evidence is persisted when the step returns, even with an error, and is
// truncated if it is too large.
func (w *Work) Explain(e *workflowv1.Evidence) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.evidence = proto.Clone(e).(*workflowv1.Evidence)
}

// Act calls fn to change one target and records the result. A dry run only records the intended
// action. The returned error is prefixed with the target.
func (w *Work) Act(ctx context.Context, target, detail string, fn func(ctx context.Context) error) error {
	// The part is added first, so that concurrent actions are listed in the order in which they
	// began.
	part := &workflowv1.Part{Target: &target, Detail: &detail}
	w.mu.Lock()
	w.parts = append(w.parts, part)
	w.mu.Unlock()
	if w.dry {
		return nil
	}
	began := time.Now()
	err := fn(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	part.Took = durationpb.New(time.Since(began))
	if err != nil {
		part.Error = new(w.sealer.Seal(err))
		return fmt.Errorf("%s: %w", target, err)
	}
	w.Progress()
	return nil
}

// Quorum defines when an action on several targets has succeeded.
type Quorum struct {
	// Count is the number of targets that must succeed. Zero means all.
	Count int
	// Grace is how long the remaining targets may continue before their contexts are canceled.
	Grace time.Duration
}

// Each acts on all targets concurrently and waits for all calls to return. It fails if the quorum
// is not reached. Once it is reached, a slow target adds at most Quorum.Grace, provided that fn
// honors its context.
func (w *Work) Each(
	ctx context.Context, targets []string, quorum Quorum, detail string,
	fn func(ctx context.Context, target string) error,
) error {
	need := quorum.Count
	if need <= 0 {
		need = len(targets)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(targets))
	for _, target := range targets {
		go func() {
			// An unrecovered panic would crash this node and then the node that takes over.
			defer func() {
				if p := recover(); p != nil {
					results <- panicError(p)
				}
			}()
			results <- w.Act(ctx, target, detail, func(ctx context.Context) error { return fn(ctx, target) })
		}()
	}
	var grace <-chan time.Time
	var errs []error
	for done, succeeded := 0, 0; done < len(targets); {
		select {
		case err := <-results:
			done++
			if err != nil {
				errs = append(errs, err)
				continue
			}
			succeeded++
			if succeeded == need && done < len(targets) {
				timer := time.NewTimer(quorum.Grace)
				defer timer.Stop()
				grace = timer.C
			}
		case <-grace:
			// The loop goes on, so that no call is still running when Each returns.
			cancel()
		}
	}
	if quorum.Count <= 0 {
		return errors.Join(errs...)
	}
	if succeeded := len(targets) - len(errs); succeeded < need {
		return fmt.Errorf("%d of %d targets succeeded, %d required: %w",
			succeeded, len(targets), need, errors.Join(errs...))
	}
	return nil
}

// fillOutcome copies the facts, per-target results and evidence into out. Goroutines that outlive
// the step cannot modify the copies.
func (w *Work) fillOutcome(out *workflow.Outcome) {
	w.mu.Lock()
	defer w.mu.Unlock()
	out.Facts, out.Evidence = maps.Clone(w.set), w.evidence
	out.Parts = make([]*workflowv1.Part, len(w.parts))
	for i, p := range w.parts {
		out.Parts[i] = proto.Clone(p).(*workflowv1.Part)
	}
}
