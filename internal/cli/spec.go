package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

const (
	specPollInterval = 250 * time.Millisecond
	// specFailureGrace is how long a step must keep failing before --wait gives up. The reconciler
	// retries, and a provider may still report the failure that a new spec has corrected.
	specFailureGrace = 15 * time.Second
	// shownEvents is the number of events that `cluster spec show` lists.
	shownEvents = 15
)

func (a *app) applyCommand() *cobra.Command {
	var file string
	req := &controlv1.ApplySpecRequest{DryRun: new(false), CorrectDrift: new(false)}
	cmd := &cobra.Command{
		Use: "apply --file FILE", Short: "Make the cluster match a file", Args: noArgs,
		Long: "Store a file as the cluster's spec. A control node then adds, reshards, restarts and\nremoves " +
			"whatever is needed, while the cluster serves queries.\n\nChanging the file back reverts the work. " +
			"A keyspace that the file lacks keeps running.\n`pelorus cluster spec show` reports the progress.",
		Example: "  pelorus apply --file cluster.yaml --dry-run\n  pelorus apply --file cluster.yaml --wait",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return usagef("--file is required")
			}
			document, err := a.readFile(file)
			if err != nil {
				return err
			}
			if _, err := spec.Parse(document); err != nil {
				return usagef("%s: %v", file, err)
			}
			req.Document = &document
			return a.applySpec(cmd.Context(), req)
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	f.StringVarP(&file, "file", "f", "", "YAML file that describes the cluster, or - for standard input")
	f.BoolVar(req.DryRun, "dry-run", false, "print the whole plan and change nothing")
	f.Bool("wait", false, "wait until the cluster matches the file, a step fails, or a cutover needs approval")
	f.BoolVar(req.CorrectDrift, "correct-drift", false,
		"also undo manual changes and retry failed work; this can reshard a keyspace and remove tablets")
	f.StringSliceVar(&req.DeleteKeyspaces, "delete-keyspace", nil,
		"delete a keyspace that the file lacks; its data is lost, and its files are deleted after retire_after")
	return cmd
}

func (a *app) applySpec(ctx context.Context, req *controlv1.ApplySpecRequest) error {
	before, err := call(ctx, a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
	if err != nil {
		return err
	}
	res, err := call(ctx, a, a.control().Spec.ApplySpec, req)
	if err != nil {
		return err
	}
	for _, note := range res.GetNotes() {
		if !req.GetDryRun() { // a dry run prints them after its plan
			a.warn(note.GetMessage())
		}
	}
	a.flushWarnings() // after the wait, it would be too late to change the file
	switch {
	case a.waits && !req.GetDryRun():
		return a.awaitSpec(ctx, res.GetGeneration(), before.GetEvents())
	case !req.GetDryRun() && res.GetGeneration() == before.GetGeneration():
		return a.printOutcome(res, "the spec is unchanged; see `pelorus cluster spec show`")
	case !req.GetDryRun():
		return a.printOutcome(res, "stored spec %d; follow the work with `pelorus cluster spec show --wait`",
			res.GetGeneration())
	case a.JSON:
		return a.printProto(res)
	case len(res.GetPlan()) == 0:
		fmt.Fprintln(a.Out, "nothing would be changed")
		return a.printNotes(res.GetNotes())
	}
	var rows [][]string
	for i, step := range res.GetPlan() {
		rows = append(rows, []string{fmt.Sprint(i + 1), step.GetScope(), step.GetMessage()})
	}
	if err := a.printTable([]string{"STEP", "OBJECT", "ACTION"}, rows); err != nil {
		return err
	}
	return a.printNotes(res.GetNotes())
}

// awaitSpec shows progress until a generation of the spec needs no more work or needs an operator.
// With --verbose, it prints the events after those in seen.
func (a *app) awaitSpec(ctx context.Context, generation uint64, seen []*specv1.Event) error {
	ctx, cancel := progress.WithTimeout(ctx, a.Timeout)
	defer cancel()
	var res *controlv1.GetSpecResponse
	var failingSince time.Time
	line := a.startProgress()
	err := retry.Poll(ctx, specPollInterval, func() (done bool, err error) {
		res, err = call(ctx, a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
		if connect.IsWireError(err) && isTopologyDown(err) { // a rollout also restarts etcd
			a.reportWait(formatError(err))
			return false, retry.Sleep(ctx, time.Second)
		}
		if err != nil {
			return false, err
		}
		if res.GetGeneration() != generation {
			return false, &codedError{Code: exitRefused, Err: errors.New("another spec has been applied meanwhile")}
		}
		for _, e := range res.GetEvents() {
			isNew := len(seen) == 0 || e.GetSequence() > seen[len(seen)-1].GetSequence()
			if isNew && a.Verbose {
				line.end()
				printEvent(a.Err, e)
			}
		}
		seen = res.GetEvents()
		notes := res.GetStatus().GetNotes() // the most urgent is first
		if res.GetStatus().GetConverged() || len(notes) == 0 {
			return res.GetStatus().GetConverged(), nil
		}
		text := notes[0].GetScope() + ": " + notes[0].GetMessage()
		switch {
		case notes[0].GetKind() != specv1.NoteKind_NOTE_KIND_FAILED:
			failingSince = time.Time{}
		case failingSince.IsZero():
			failingSince = time.Now()
		case time.Since(failingSince) > specFailureGrace:
			return false, errors.New(text)
		}
		// Work in progress often waits for what a later note names, such as a free host.
		if i := indexOfNote(notes, specv1.NoteKind_NOTE_KIND_WAITING); i > 0 {
			text += "; " + notes[i].GetScope() + ": " + notes[i].GetMessage()
		}
		if notes[0].GetKind() == specv1.NoteKind_NOTE_KIND_FAILED {
			line.update("retrying", text)
		} else {
			line.update(text, "")
		}
		isWorking := indexOfNote(notes, specv1.NoteKind_NOTE_KIND_WORKING) >= 0
		return notes[0].GetKind() == specv1.NoteKind_NOTE_KIND_APPROVAL && !isWorking, nil
	})
	line.end()
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w; the work continues: see `pelorus cluster spec show`", context.Cause(ctx))
	}
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(res)
	}
	return a.printSpecStatus(res.GetStatus())
}

func indexOfNote(notes []*specv1.Note, kind specv1.NoteKind) int {
	return slices.IndexFunc(notes, func(n *specv1.Note) bool { return n.GetKind() == kind })
}

func printEvent(w io.Writer, e *specv1.Event) {
	fmt.Fprintf(w, "%s  %s: %s\n", formatTime(e.GetTime()), e.GetScope(), e.GetMessage())
}

func (a *app) printSpecStatus(status *specv1.Status) error {
	state := "is being applied"
	switch {
	case indexOfNote(status.GetNotes(), specv1.NoteKind_NOTE_KIND_FAILED) >= 0:
		state = "is not applied, because a step has failed"
	case status.GetConverged():
		state = "is applied"
	}
	fmt.Fprintf(a.Out, "spec %d %s\n", status.GetGeneration(), state)
	return a.printNotes(status.GetNotes())
}

func (a *app) printNotes(notes []*specv1.Note) error {
	if len(notes) == 0 {
		return nil
	}
	var rows [][]string
	for _, n := range notes {
		rows = append(rows, []string{formatEnum(n.GetKind().String(), "NOTE_KIND_"), n.GetScope(), n.GetMessage()})
	}
	fmt.Fprintln(a.Out)
	if err := a.printTable([]string{"STATE", "OBJECT", "DETAIL"}, rows); err != nil {
		return err
	}
	if indexOfNote(notes, specv1.NoteKind_NOTE_KIND_DRIFT) >= 0 {
		fmt.Fprintln(a.Out, "\nDrift stays until you change the file, or run `pelorus apply --correct-drift`.")
	}
	return nil
}

func (a *app) specCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "spec", Short: "Follow and approve the work of `pelorus apply`", RunE: helpOnly,
	}
	var documentOnly bool
	show := &cobra.Command{
		Use: "show", Short: "Show progress, drift and what the reconciler waits for", Args: noArgs,
		Example: "  pelorus cluster spec show --wait\n  pelorus cluster spec show --document",
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.showSpec(cmd.Context(), documentOnly) },
	}
	show.Flags().BoolVar(&documentOnly, "document", false, "print only the stored file")
	approve := &cobra.Command{
		Use: "approve KEYSPACE", Short: "Let a keyspace's reshard switch traffic as soon as it is ready",
		Args: exactArgs("KEYSPACE"), Example: "  pelorus cluster spec approve shop --wait",
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Spec.ApproveCutover,
				&controlv1.ApproveCutoverRequest{Keyspace: &args[0]})
			if err != nil {
				return err
			}
			if a.waits {
				return a.showSpec(cmd.Context(), false)
			}
			return a.printOutcome(res, "approved the cutover of %s", res.GetWorkflow())
		},
	}
	for _, sub := range []*cobra.Command{show, approve} {
		a.jsonFlag(sub)
		sub.Flags().Bool("wait", false, "wait until the cluster matches the spec, or needs an operator")
		cmd.AddCommand(sub)
	}
	return cmd
}

func (a *app) showSpec(ctx context.Context, documentOnly bool) error {
	res, err := call(ctx, a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
	switch {
	case err != nil:
		return err
	case res.GetDocument() == "":
		return &codedError{Code: exitRefused, Err: errors.New("the cluster has no spec; see `pelorus apply`")}
	case documentOnly:
		_, err := io.WriteString(a.Out, res.GetDocument())
		return err
	case a.waits:
		return a.awaitSpec(ctx, res.GetGeneration(), res.GetEvents())
	case a.JSON:
		return a.printProto(res)
	}
	if err := a.printSpecStatus(res.GetStatus()); err != nil {
		return err
	}
	events := res.GetEvents()
	fmt.Fprintln(a.Out, "\nLatest steps:")
	for _, e := range events[max(0, len(events)-shownEvents):] {
		printEvent(a.Out, e)
	}
	return nil
}
