package cli

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// errOrphansFound gives `workflow doctor` a nonzero exit code for scripts.
var errOrphansFound = errors.New("orphaned objects were found, or some shards could not be checked")

func (a *app) workflowDoctor() *cobra.Command {
	var fix bool
	cmd := &cobra.Command{
		Use: "doctor", Short: "Find orphaned streams, tables and write blocks left by workflows",
		Example: "  pelorus workflow doctor --fix",
		Args:    noArgs,
		Long: "Find orphaned streams, tables and write blocks left by workflows.\n\nThe command checks the " +
			"topology, the servers of every shard and the sources of\nfinished imports, and shows how to remove " +
			"each orphan. The exit code is 1 if any\norphan remains or a shard could not be checked. Tables kept " +
			"with --keep-data are\nlisted but do not count as orphans.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Reshards.FindOrphans,
				&controlv1.FindOrphansRequest{Remove: &fix})
			if err != nil {
				return err
			}
			remaining := len(res.GetUnknown()) > 0
			var rows [][]string
			for _, l := range res.GetOrphans() {
				action := l.GetHint()
				switch {
				case l.GetRemoved():
					action = "removed"
				case l.GetError() != "":
					action = "not removed: " + l.GetError()
				}
				remaining = remaining || !l.GetRemoved() && !l.GetKept()
				rows = append(rows, []string{l.GetLocation(), l.GetKind(), l.GetDescription(), action})
			}
			switch {
			case a.JSON:
				err = a.printProto(res)
			case len(rows) == 0 && !remaining:
				fmt.Fprintln(a.Out, "no orphans found")
			case len(rows) > 0:
				err = a.printTable([]string{"LOCATION", "KIND", "OBJECT", "ACTION"}, rows)
			}
			if !a.JSON {
				for _, u := range res.GetUnknown() {
					fmt.Fprintln(a.Out, "could not be checked: "+u)
				}
			}
			if err == nil && remaining {
				err = errOrphansFound
			}
			return err
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&fix, "fix", false, "remove the orphans that can be removed without data loss")
	return cmd
}

func (a *app) workflowStreams() *cobra.Command {
	cmd := &cobra.Command{
		Use: "streams [KEYSPACE.NAME]", Args: rangeArgs(0, 1, "at most one KEYSPACE.NAME"),
		Short: "List the streams of all workflows, or those of one with the position of each target",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := new(controlv1.ListStreamsRequest)
			if len(args) > 0 {
				w, err := a.findWorkflow(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				req.Workflow = &w.id
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.ListStreams, req)
			switch {
			case err != nil:
				return err
			case a.JSON:
				return a.printProto(res)
			case len(args) > 0:
				a.printStreamTargets(res)
				return nil
			}
			var rows [][]string
			for _, s := range res.GetStreams() {
				rows = append(rows, []string{s.GetWorkflow(), s.GetSource().GetShard(), streamState(s)})
			}
			return a.printTable([]string{"WORKFLOW", "FROM", "STATE"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func streamState(s *controlv1.WorkflowStream) string {
	if s.GetStopped() {
		return "paused"
	}
	if c := s.GetSource().GetCondition(); c.GetCritical() {
		return formatStream(s.GetSource()) + "; " + c.GetHint()
	}
	return formatStream(s.GetSource())
}

func (a *app) printStreamTargets(res *controlv1.ListStreamsResponse) {
	for _, s := range res.GetStreams() {
		fmt.Fprintf(a.Out, "from %s (%s): %s\n", s.GetSource().GetShard(), s.GetSource().GetTablet(),
			streamState(s))
		for _, t := range s.GetTargets() {
			if t.GetError() != "" {
				fmt.Fprintf(a.Out, "  to %s: unknown: %s\n", t.GetShard(), t.GetError())
				continue
			}
			fmt.Fprintf(a.Out, "  to %s: at %.300s (epoch %d)\n", t.GetShard(), t.GetPosition(), t.GetEpoch())
		}
	}
	if len(res.GetStreams()) == 0 {
		fmt.Fprintln(a.Out, "no streams")
	}
}
