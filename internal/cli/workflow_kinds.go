package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
)

// switchingMovements returns the kinds of workflow that copy rows with streams, and then route
// queries to the copy.
func switchingMovements() []string {
	return []string{reshard.Kind, imports.Kind, movedatabase.Kind, movetables.Kind}
}

// movementKinds returns the kinds of workflow that the API's ReshardService controls.
func movementKinds() []string { return append(switchingMovements(), materialize.Kind) }

// cutoverKinds returns the kinds of workflow that have a cutover.
func cutoverKinds() []string { return append(switchingMovements(), onlineddl.Kind) }

// copyingKinds returns the kinds of workflow whose operations have a dry run.
func copyingKinds() []string { return append(movementKinds(), onlineddl.Kind) }

// workflowRef identifies the workflow to which a verb is applied. id is KEYSPACE.NAME.
type workflowRef struct {
	id, kind string
	// needsOperator is set if the workflow is known to have stopped at a step that it cannot
	// finish.
	needsOperator bool
}

func refOf(w *workflowv1.Workflow) workflowRef {
	return workflowRef{id: w.GetId(), kind: w.GetKind(), needsOperator: w.GetState() == workflowv1.State_STATE_WAITING}
}

func (w workflowRef) isMovement() bool  { return slices.Contains(movementKinds(), w.kind) }
func (w workflowRef) isMigration() bool { return w.kind == onlineddl.Kind }

// verb is a command that acts on one workflow.
type verb struct {
	// cmd has the name, the help and the flags. workflowVerbs adds the rest.
	cmd *cobra.Command
	// kinds lists the kinds of workflow that have the verb. It is empty if all do.
	kinds []string
	// examples holds the flags of each example.
	examples []string
	run      func(w workflowRef) error
}

// kindsAnnotation is the key under which a flag lists the kinds of workflow that it applies to.
const kindsAnnotation = "kinds"

// limitFlags declares that some flags of a verb apply only to the given kinds of workflow.
func limitFlags(cmd *cobra.Command, kinds []string, names ...string) {
	for _, name := range names {
		cmd.Flags().Lookup(name).Annotations = map[string][]string{kindsAnnotation: kinds}
	}
}

func appliesTo(kinds []string, kind string) bool {
	return len(kinds) == 0 || slices.Contains(kinds, kind)
}

// workflowVerbs returns the verbs as subcommands of parent. If kind is empty, a verb asks the
// control node for the kind of its workflow.
func (a *app) workflowVerbs(parent, kind string) []*cobra.Command {
	var commands []*cobra.Command
	for _, v := range []verb{
		a.showVerb(), a.pauseVerb(), a.resumeVerb(), a.verifyVerb(), a.rehearseVerb(), a.switchVerb(), a.reverseVerb(),
		a.completeVerb(), a.cancelVerb(),
	} {
		v.describe(parent, kind)
		a.jsonFlag(v.cmd)
		v.cmd.Args = exactArgs("KEYSPACE.NAME")
		offered := v.kinds
		if kind != "" {
			offered = []string{kind}
		}
		v.cmd.ValidArgsFunction = completeFirstArg(a.workflowIDs(offered))
		v.cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
			w := workflowRef{id: args[0], kind: kind}
			if kind == "" {
				if w, err = a.findWorkflow(cmd.Context(), args[0]); err != nil {
					return err
				}
			}
			if err := v.check(w); err != nil {
				return err
			}
			return v.run(w)
		}
		commands = append(commands, v.cmd)
	}
	return commands
}

// describe completes the help of a verb. It names the kinds that each flag applies to or, for a
// single kind, hides the flags that do not apply.
func (v verb) describe(parent, kind string) {
	var examples []string
	for _, flags := range v.examples {
		words := []string{"pelorus", parent, v.cmd.Name(), "main.split", flags}
		examples = append(examples, "  "+strings.TrimSpace(strings.Join(words, " ")))
	}
	v.cmd.Example = strings.Join(examples, "\n")
	v.cmd.Use += " KEYSPACE.NAME"
	if kind == "" && len(v.kinds) > 0 {
		v.cmd.Long += "\n\nKinds of workflow: " + strings.Join(v.kinds, ", ") + "."
	}
	v.cmd.Long = v.cmd.Short + "." + v.cmd.Long
	v.cmd.Flags().VisitAll(func(f *pflag.Flag) {
		kinds := f.Annotations[kindsAnnotation]
		if kind != "" {
			f.Hidden = !appliesTo(kinds, kind)
		} else if len(kinds) > 0 {
			f.Usage += " [" + strings.Join(kinds, ", ") + "]"
		}
	})
}

// check returns a usage error if the verb, or a flag that was given, does not apply to a workflow.
// Ignoring a flag such as --keep-data or --dry-run would destroy what the user meant to keep.
func (v verb) check(w workflowRef) (err error) {
	refuse := func(what string, kinds []string) error {
		return usagef("%s does not apply to workflow %s, whose kind is %s; it applies to: %s; see `%s --help`",
			what, w.id, w.kind, strings.Join(kinds, ", "), v.cmd.CommandPath())
	}
	if !appliesTo(v.kinds, w.kind) {
		return refuse(v.cmd.Name(), v.kinds)
	}
	v.cmd.Flags().Visit(func(f *pflag.Flag) {
		if kinds := f.Annotations[kindsAnnotation]; !appliesTo(kinds, w.kind) {
			err = refuse("--"+f.Name, kinds)
		}
	})
	return err
}

// findWorkflow returns the workflow that KEYSPACE.NAME, or a NAME that only one keyspace uses,
// stands for. An unfinished workflow hides the finished ones of that NAME.
func (a *app) findWorkflow(ctx context.Context, name string) (workflowRef, error) {
	if strings.Contains(name, ".") {
		res, err := call(ctx, a, a.control().Workflows.GetWorkflow, &controlv1.GetWorkflowRequest{Id: &name})
		return refOf(res.GetWorkflow()), err
	}
	for _, all := range []bool{false, true} {
		res, err := call(ctx, a, a.control().Workflows.ListWorkflows, &controlv1.ListWorkflowsRequest{Finished: &all})
		if err != nil {
			return workflowRef{}, err
		}
		var found workflowRef
		var ids []string
		for _, w := range res.GetWorkflows() {
			if strings.HasSuffix(w.GetId(), "."+name) && !slices.Contains(ids, w.GetId()) {
				found = refOf(w)
				ids = append(ids, w.GetId())
			}
		}
		if len(ids) > 1 {
			return workflowRef{}, usagef("several workflows are named %s; use one of %s", name, strings.Join(ids, ", "))
		}
		if len(ids) == 1 {
			return found, nil
		}
	}
	return workflowRef{}, errcode.New(errcode.RecordMissing, "workflow", name)
}
