package moves

import (
	"context"
	"fmt"
	"slices"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

const (
	writes = topov1.TabletType_TABLET_TYPE_PRIMARY
	// hearTime is what gateways get to hear of a change, and statements under way to end, before what they read is removed. Hearing of it takes milliseconds.
	hearTime = 500 * time.Millisecond
)

// reads are the types of tablets that are only read from.
var reads = []topov1.TabletType{topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY}

// typeWords are the tablet types as people name them.
var typeWords = map[string]topov1.TabletType{"primary": writes, "replica": reads[0], "rdonly": reads[1]}

// tabletTypes reads a list of types; none is all.
func tabletTypes(words []string) ([]topov1.TabletType, error) {
	if len(words) == 0 {
		return append([]topov1.TabletType{writes}, reads...), nil
	}
	var out []topov1.TabletType
	for _, w := range words {
		t, ok := typeWords[w]
		if !ok {
			return nil, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf("there is no tablet type %q: name primary, replica or rdonly", w))
		}
		out = append(out, t)
	}
	return out, nil
}

// Operation builds an operation of a workflow.
func (j *Job) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	refuse := func(why string) (run.Operation, error) {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateWord(w.GetState()), why)
	}
	stage := w.GetStage()
	switch name {
	case run.FirstOperation:
		return run.Operation{Steps: j.Front.Extend(name, j.create()), Then: Running}, nil
	case Verify:
		return run.Operation{Steps: []run.Step{j.verifyStep(false)}, Then: stage}, nil
	case Pause:
		return run.Operation{Steps: []run.Step{{
			Step: workflow.Step{Name: "stop streams", Changes: "no row is copied or followed until they are resumed", Tries: tries},
			Do:   j.stopStreams, Undo: j.startStreams,
		}}, Then: stage}, nil
	case Resume:
		resume := new(reshardv1.ResumeArgs)
		if err := read(args, resume); err != nil {
			return run.Operation{}, err
		}
		return run.Operation{Steps: j.resume(resume), Then: stage}, nil
	case Switch, Reverse:
		return j.lead(name, stage, args, refuse)
	case Complete:
		if stage != Switched {
			return refuse("its sources still serve: `switch-traffic` first, or `cancel`")
		}
		j.Completing = new(reshardv1.CompleteArgs)
		if err := read(args, j.Completing); err != nil {
			return run.Operation{}, err
		}
		if j.Completing.GetRenameTables() && !j.Completing.GetKeepData() {
			return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "only tables that are kept can be renamed: say keep_data too")
		}
		return run.Operation{Steps: j.Front.Extend(name, j.complete()), WayOut: "let it end: the targets serve"}, nil
	case run.CancelOperation:
		if stage == Switched {
			return run.Operation{}, errcode.New(errcode.WorkflowNoReturn, w.GetId(), "its targets serve", "let the sources serve again with `reverse-traffic` and cancel then, or `complete` it")
		}
		cancel := new(reshardv1.CancelArgs)
		if err := read(args, cancel); err != nil {
			return run.Operation{}, err
		}
		return run.Operation{Steps: j.Front.Extend(name, j.cancel(cancel.GetKeepData())), Cancels: true}, nil
	}
	return refuse("it has no operation " + name)
}

// lead leads statements to the other side: all of them, or those for some types of tablet.
func (j *Job) lead(name, stage string, args *anypb.Any, refuse func(string) (run.Operation, error)) (run.Operation, error) {
	j.Switching = new(reshardv1.SwitchArgs)
	if err := read(args, j.Switching); err != nil {
		return run.Operation{}, err
	}
	var err error
	if j.types, err = tabletTypes(j.Switching.GetTypes()); err != nil {
		return run.Operation{}, err
	}
	there := map[string]string{Switch: Switched, Reverse: Running}[name]
	switch {
	case !slices.Contains(j.types, writes):
		// Who is written to has all rows; the others must have been copied first.
		if stage == there {
			return run.Operation{Steps: []run.Step{j.leadReads(j.types, false)}, Then: stage}, nil
		}
		return run.Operation{Steps: []run.Step{j.lookStep(), j.leadReads(j.types, true)}, Then: stage}, nil
	case stage == there && there == Switched:
		return refuse("its targets serve already")
	case stage == there:
		return refuse("its sources serve already")
	}
	return run.Operation{Steps: j.turn(), Then: there, WayOut: "let it end, and then turn the traffic back. If the side that served is gone for good, say it once more with --force-unreachable"}, nil
}

// read reads an operation's arguments, if there are any.
func read(args *anypb.Any, into proto.Message) error {
	if args == nil {
		return nil
	}
	if err := args.UnmarshalTo(into); err != nil {
		return errcode.Wrap(errcode.WorkflowInvalid, err, "the arguments cannot be read")
	}
	return nil
}

// leadReads leads the statements that only read, for some types of tablet, to the side that follows or to the one that is written to.
func (j *Job) leadReads(types []topov1.TabletType, followers bool) run.Step {
	to := func(followers bool) func(context.Context, *run.Work) error {
		return func(ctx context.Context, w *run.Work) error {
			m, _, err := j.Movement(ctx)
			if m == nil || err != nil {
				return err
			}
			change, err := j.Front.Lead(ctx, w, m, types, followers)
			if err != nil || len(change.Do) == 0 {
				return err
			}
			return w.Act(ctx, j.ID, "lead statements that only read", func(ctx context.Context) error {
				_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
				if err == nil && !followers {
					sleep(ctx, hearTime)
				}
				return err
			})
		}
	}
	what := "statements for replicas go to the side that is written to"
	if followers {
		what = "statements for replicas go to the side that follows"
	}
	undo := to(!followers)
	if !followers {
		undo = func(context.Context, *run.Work) error { return nil } // who is written to may always be read from
	}
	return run.Step{Step: workflow.Step{Name: "lead reads", Changes: what, Tries: tries}, Do: to(followers), Undo: undo}
}
