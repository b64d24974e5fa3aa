package movement

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	primaryType = topov1.TabletType_TABLET_TYPE_PRIMARY
	// routingPropagationDelay lets gateways see a routing change and finish running queries before
	// the tables they read are removed. Propagation itself takes milliseconds.
	routingPropagationDelay = 500 * time.Millisecond
)

// readTypes lists the read-only tablet types.
var readTypes = []topov1.TabletType{topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY}

// tabletTypeNames maps the names used on the command line to tablet types.
var tabletTypeNames = map[string]topov1.TabletType{
	"primary": primaryType, "replica": readTypes[0], "rdonly": readTypes[1],
}

// parseTabletTypes parses a list of tablet types. An empty list means all types.
func parseTabletTypes(names []string) ([]topov1.TabletType, error) {
	if len(names) == 0 {
		return append([]topov1.TabletType{primaryType}, readTypes...), nil
	}
	var out []topov1.TabletType
	for _, w := range names {
		t, ok := tabletTypeNames[w]
		if !ok {
			return nil, errcode.New(errcode.WorkflowInvalid,
				fmt.Sprintf("unknown tablet type %q; use primary, replica or rdonly", w))
		}
		out = append(out, t)
	}
	return out, nil
}

// ProgressTimeout is the default for run.Step.ProgressTimeout in workflows that move or compare
// rows. It is twice the server's default row lock timeout, rounded up.
const ProgressTimeout = 2 * time.Minute

// WithProgressTimeouts sets ProgressTimeout on the steps that have no progress timeout of their
// own, and returns steps.
func WithProgressTimeouts(steps []run.Step) []run.Step {
	for i := range steps {
		if steps[i].ProgressTimeout == 0 {
			steps[i].ProgressTimeout = ProgressTimeout
		}
	}
	return steps
}

// StepIndex returns the position of one of the common steps, whose names never change.
func StepIndex(steps []run.Step, name string) int {
	at := slices.IndexFunc(steps, func(s run.Step) bool { return s.Name == name })
	if at < 0 {
		panic(fmt.Sprintf("the operation has no step %q", name))
	}
	return at
}

// Repeatable is the run.Step.Done of a step whose effect cannot be proved, but which is safe to
// repeat.
func Repeatable(context.Context, *run.Work) fact.Truth { return fact.Unknown }

// Operation builds an operation of a workflow.
func (j *Job) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	j.CreatedAt = w.GetCreatedAt().AsTime()
	op, err := j.buildOperation(w, name, args)
	op.Steps = WithProgressTimeouts(op.Steps)
	return op, err
}

func (j *Job) buildOperation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	refuse := func(reason string) (run.Operation, error) {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(),
			workflow.StateName(w.GetState()), reason)
	}
	stage := w.GetStage()
	switch name {
	case run.FirstOperation:
		return run.Operation{Steps: j.Switcher.Extend(name, j.createSteps()), NextStage: Running}, nil
	case Verify:
		return run.Operation{Steps: []run.Step{j.verifyStep(false)}, NextStage: stage}, nil
	case Pause:
		return run.Operation{Steps: []run.Step{{
			Step: workflow.Step{
				Name: "stop streams", Changes: "stops copying and replication until the streams are resumed",
				Tries: maxStepAttempts,
			},
			Do: j.stopStreams, Undo: j.startStreams,
		}}, NextStage: stage}, nil
	case Resume:
		resume := new(reshardv1.ResumeArgs)
		if err := unmarshalArgs(args, resume); err != nil {
			return run.Operation{}, err
		}
		return run.Operation{Steps: j.resumeSteps(resume), NextStage: stage}, nil
	case Switch, Reverse:
		return j.switchOperation(name, stage, args, refuse)
	case Complete:
		if stage != Switched {
			return refuse("its sources are still serving; run `switch-traffic` first, or `cancel`")
		}
		j.Completing = new(reshardv1.CompleteArgs)
		if err := unmarshalArgs(args, j.Completing); err != nil {
			return run.Operation{}, err
		}
		if j.Completing.GetRenameTables() && !j.Completing.GetKeepData() {
			return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "renaming tables requires keep_data")
		}
		return run.Operation{
			Steps:      j.Switcher.Extend(name, j.completeSteps()),
			CancelHint: "wait for it to finish; the targets are serving",
		}, nil
	case run.CancelOperation:
		if stage == Switched {
			return run.Operation{}, errcode.New(errcode.WorkflowNoReturn, w.GetId(), "its targets are serving",
				"run `reverse-traffic` and then cancel, or `complete` the workflow")
		}
		cancel := new(reshardv1.CancelArgs)
		if err := unmarshalArgs(args, cancel); err != nil {
			return run.Operation{}, err
		}
		keeps, err := hasKeepingSteps(w, cancel.GetKeepData())
		if err != nil {
			return run.Operation{}, err
		}
		return run.Operation{Steps: j.Switcher.Extend(name, j.cancelSteps(keeps)), Cancels: true}, nil
	}
	return refuse("it has no operation " + name)
}

// switchOperation builds the operation that switches or reverses traffic for all or some tablet
// types.
func (j *Job) switchOperation(
	name, stage string, args *anypb.Any, refuse func(string) (run.Operation, error),
) (run.Operation, error) {
	j.Switching = new(reshardv1.SwitchArgs)
	if err := unmarshalArgs(args, j.Switching); err != nil {
		return run.Operation{}, err
	}
	if j.Switching.GetDiscardLateChanges() && j.Switching.GetUnverified() {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"--discard-late-changes cannot be combined with --no-verify, because the verification restores the rows")
	}
	var err error
	if j.types, err = parseTabletTypes(j.Switching.GetTypes()); err != nil {
		return run.Operation{}, err
	}
	nextStage := map[string]string{Switch: Switched, Reverse: Running}[name]
	switch {
	case !slices.Contains(j.types, primaryType):
		// The shards that take writes have all rows. Reads can move to the others only after the
		// copy is complete.
		if stage == nextStage {
			return run.Operation{Steps: []run.Step{j.switchReadsStep(j.types, false)}, NextStage: stage}, nil
		}
		return run.Operation{
			Steps: []run.Step{j.precheckStep(), j.switchReadsStep(j.types, true)}, NextStage: stage,
		}, nil
	case stage == nextStage && nextStage == Switched:
		return refuse("its targets are already serving")
	case stage == nextStage:
		return refuse("its sources are already serving")
	}
	return run.Operation{
		Steps: j.cutoverSteps(), NextStage: nextStage,
		CancelHint: "wait for it to finish and then reverse traffic; if the previously serving shards are " +
			"permanently lost, repeat the command with --force-unreachable",
	}, nil
}

// unmarshalArgs decodes the arguments of an operation, if it has any.
func unmarshalArgs(args *anypb.Any, into proto.Message) error {
	if args == nil {
		return nil
	}
	if err := args.UnmarshalTo(into); err != nil {
		return errcode.Wrap(errcode.WorkflowInvalid, err, "the arguments cannot be read")
	}
	return nil
}

// switchReadsStep returns a step that routes the given read-only tablet types. They go to the
// movement's current targets if toTargets is true, and otherwise to the shards that take writes.
func (j *Job) switchReadsStep(types []topov1.TabletType, toTargets bool) run.Step {
	to := func(toTargets bool) func(context.Context, *run.Work) error {
		return func(ctx context.Context, w *run.Work) error {
			m, rev, err := j.Movement(ctx)
			if m == nil || err != nil {
				return err
			}
			if toTargets && move.MovesObjects(m) {
				if err := j.refreshTargets(ctx, w); err != nil {
					return err
				}
				if m, rev, err = j.Movement(ctx); m == nil || err != nil {
					return err
				}
			}
			change, err := j.Switcher.RoutingChange(ctx, w, m, types, toTargets)
			if err != nil || len(change.Do) == 0 {
				return err
			}
			if m.ReadsRestored != nil {
				m.ReadsRestored = nil
				record, err := topo.MovementChange(m, rev)
				if err != nil {
					return err
				}
				change.If = append(change.If, record.If...)
				change.Do = append(change.Do, record.Do...)
			}
			return w.Act(ctx, j.ID, "switch read traffic", func(ctx context.Context) error {
				_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
				// The next steps may stop the streams or drop the tables that the gateways were
				// reading.
				if err == nil && !toTargets {
					_ = retry.Sleep(ctx, routingPropagationDelay)
				}
				return err
			})
		}
	}
	changes := "routes replica reads to the shards that take writes"
	if toTargets {
		changes = "routes replica reads to the shards that receive the streams"
	}
	undo := to(!toTargets)
	if !toTargets {
		// The shards that take writes are always safe to read.
		undo = func(context.Context, *run.Work) error { return nil }
	}
	return run.Step{
		Step: workflow.Step{Name: "switch reads", Changes: changes, Tries: maxStepAttempts},
		Do:   to(toTargets), Undo: undo,
	}
}

// MergeCancelArgs returns the arguments for a cancel of w. A field that update lacks keeps its
// value from an earlier request, so that repeating the command does not drop the data to keep.
func MergeCancelArgs(w *workflowv1.Workflow, update *reshardv1.CancelArgs) (*reshardv1.CancelArgs, error) {
	before := w.GetCancelling().GetArgs()
	if w.GetOperation().GetCancels() {
		before = w.GetOperation().GetArgs()
	}
	args := new(reshardv1.CancelArgs)
	if before != nil {
		if err := before.UnmarshalTo(args); err != nil {
			return nil, fmt.Errorf("decode the cancel's previous arguments: %w", err)
		}
	}
	proto.Merge(args, update)
	return args, nil
}

// hasKeepingSteps reports whether a cancel of w has the steps of --keep-data. A running cancel
// retains its steps. It refuses a change of keepData, except that an operator may give up the
// tables for which keepStep waits. No client has seen them then, and no attempt is running.
func hasKeepingSteps(w *workflowv1.Workflow, keepData bool) (bool, error) {
	if !w.GetOperation().GetCancels() {
		return keepData, nil
	}
	before := new(reshardv1.CancelArgs)
	if err := unmarshalArgs(w.GetOperation().GetArgs(), before); err != nil {
		return false, err
	}
	isKeepStep := func(s *workflowv1.Step) bool { return s.GetName() == keepStep }
	givesUp := !keepData && w.GetState() == workflowv1.State_STATE_WAITING && isKeepStep(workflow.CurrentStep(w))
	if keepData != before.GetKeepData() && !givesUp {
		return false, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"its cancel has begun, and another value of --keep-data would change its steps")
	}
	return slices.ContainsFunc(w.GetOperation().GetSteps(), isKeepStep), nil
}
