package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// scopeFlags selects a keyspace or shard, as an alternative to a positional argument.
type scopeFlags struct{ keyspace, shard string }

func (p *scopeFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.keyspace, "keyspace", "", "limit the command to this keyspace")
	cmd.Flags().StringVar(&p.shard, "shard", "", "limit the command to this shard (requires --keyspace)")
}

// scope returns the scope given by the KEYSPACE[/SHARD] argument or, without one, by the flags.
func (p *scopeFlags) scope(args []string) (*orchv1.Scope, error) {
	keyspace, shard := p.keyspace, p.shard
	if len(args) > 0 {
		if keyspace != "" || shard != "" {
			return nil, usagef("argument %s cannot be combined with --keyspace or --shard", args[0])
		}
		keyspace, shard, _ = strings.Cut(args[0], "/")
		if keyspace == "" || strings.HasSuffix(args[0], "/") {
			return nil, usagef("invalid scope %q: expected KEYSPACE or KEYSPACE/SHARD", args[0])
		}
	}
	if keyspace == "" && shard != "" {
		return nil, usagef("--shard requires --keyspace")
	}
	s := new(orchv1.Scope)
	if keyspace != "" {
		s.Keyspace = &keyspace
	}
	if shard != "" {
		s.Shard = &shard
	}
	return s, nil
}

// formatScope formats a scope for display.
func formatScope(s *orchv1.Scope) string {
	switch {
	case s.GetKeyspace() == "":
		return "cluster"
	case s.GetShard() == "":
		return s.GetKeyspace()
	}
	return s.GetKeyspace() + "/" + s.GetShard()
}

// atMostOne rejects more than one positional argument.
func atMostOne(name string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 {
			return usagef("%s takes at most one argument, %s; see `%s --help`",
				cmd.CommandPath(), name, cmd.CommandPath())
		}
		return nil
	}
}

func (a *app) orchestratorCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "orchestrator", Short: "Inspect failure detection and control automatic recovery",
		RunE: helpOnly,
	}
	cmd.AddCommand(a.orchestratorMode(), a.orchestratorAnalyze(), a.recoveryCommand(), a.maintenanceCommand())
	return cmd
}

func (a *app) orchestratorMode() *cobra.Command {
	var where scopeFlags
	cmd := &cobra.Command{
		Use:   "mode [observe|act|inherit] [KEYSPACE[/SHARD]]",
		Short: "Show or set whether the orchestrator recovers automatically",
		Example: "  pelorus orchestrator mode\n" +
			"  pelorus orchestrator mode observe commerce/-80",
		Long: "Show or set whether the orchestrator recovers automatically.\n\nModes:\n  act      Detect problems " +
			"and run recoveries. This is the default.\n  observe  Detect and record problems, but run no recovery, " +
			"not even a failover.\n  inherit  Remove the setting and use the mode of the keyspace or cluster.\n\nA " +
			"mode applies to the cluster, a keyspace or a shard, and the most specific setting\nwins. Without " +
			"arguments, the command lists all settings. Operator commands such as\n`pelorus reparent` work in " +
			"every mode.",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 2 {
				return usagef("%s takes at most a mode and a scope; see `%s --help`",
					cmd.CommandPath(), cmd.CommandPath())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if where != (scopeFlags{}) {
					return usagef("--keyspace and --shard require a mode; omit them to list all settings")
				}
				return a.showModes(cmd)
			}
			scope, err := where.scope(args[1:])
			if err != nil {
				return err
			}
			req := &controlv1.SetModeRequest{Scope: scope, By: new(currentUser())}
			switch args[0] {
			case "observe":
				req.Observe = new(true)
			case "act":
				req.Observe = new(false)
			case "inherit":
			default:
				return usagef("invalid mode %q: must be observe, act or inherit", args[0])
			}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.SetMode, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "%s: %s", formatScope(scope), args[0])
		},
	}
	a.jsonFlag(cmd)
	where.register(cmd)
	return cmd
}

func (a *app) showModes(cmd *cobra.Command) error {
	res, err := call(cmd.Context(), a, a.control().Orchestrator.GetPolicy, &controlv1.GetPolicyRequest{})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(&controlv1.GetPolicyResponse{Modes: res.GetModes()})
	}
	rows := [][]string{{"cluster", "act", "", ""}}
	for _, m := range res.GetModes() {
		row := []string{formatScope(m.GetScope()), formatMode(m), m.GetBy(), formatTime(m.GetAt())}
		if row[0] == "cluster" {
			rows[0] = row
			continue
		}
		rows = append(rows, row)
	}
	return a.printTable([]string{"SCOPE", "MODE", "BY", "SINCE"}, rows)
}

func formatMode(m *orchv1.Mode) string {
	switch {
	case m.Observe == nil:
		return "unknown"
	case m.GetObserve():
		return "observe"
	}
	return "act"
}

func (a *app) orchestratorAnalyze() *cobra.Command {
	var where scopeFlags
	var all bool
	cmd := &cobra.Command{
		Use:   "analyse [KEYSPACE[/SHARD]]",
		Short: "Show current findings with their evidence and recovery actions",
		Long: "Show each shard's current findings, the facts behind them, and whether a recovery\nwill start.\n\nA " +
			"finding is unknown if facts needed to confirm it are missing. The orchestrator\ndoes not act on unknown " +
			"findings. They are summarized last, grouped by the missing\nfacts; use --all to show them in full.",
		Args: atMostOne("KEYSPACE[/SHARD]"),
		RunE: func(cmd *cobra.Command, args []string) error {
			scope, err := where.scope(args)
			if err != nil {
				return err
			}
			req := &controlv1.ListFindingsRequest{Keyspace: scope.Keyspace, Shard: scope.Shard}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.ListFindings, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printFindings(res, all)
		},
	}
	a.jsonFlag(cmd)
	where.register(cmd)
	cmd.Flags().BoolVar(&all, "all", false, "show unknown findings in full, including their missing facts")
	return cmd
}

func (a *app) printFindings(res *controlv1.ListFindingsResponse, all bool) error {
	for i, s := range res.GetShards() {
		if i > 0 {
			fmt.Fprintln(a.Out)
		}
		fmt.Fprintf(a.Out, "%s/%s: %s\n", s.GetKeyspace(), s.GetShard(), summarizeFindings(s))
		if s.GetStandbyReason() != "" {
			fmt.Fprintf(a.Out, "  this node only observes: %s\n", s.GetStandbyReason())
		}
		if s.GetRunning() != "" {
			fmt.Fprintf(a.Out, "  in progress: %s\n", s.GetRunning())
		}
		unknown := map[string][]string{}
		for _, f := range s.GetFindings() {
			if f.GetStatus() == controlv1.FindingStatus_FINDING_STATUS_UNKNOWN && !all {
				key := describeMissingFacts(f)
				unknown[key] = append(unknown[key], f.GetCode())
				continue
			}
			if err := a.printFinding(f); err != nil {
				return err
			}
		}
		for _, key := range slices.Sorted(maps.Keys(unknown)) {
			fmt.Fprintf(a.Out, "\n  unknown, no action taken: %s\n    %s\n",
				key, strings.Join(slices.Compact(unknown[key]), ", "))
		}
	}
	_, err := fmt.Fprintf(a.Out, "\n%s, as seen by %s\n", prose.Count(len(res.GetShards()), "shard"), res.GetNode())
	return err
}

// describeMissingFacts lists the subjects for which a finding lacks facts, with the reason for
// each.
func describeMissingFacts(f *controlv1.ShardFinding) string {
	why := map[string]string{}
	for _, u := range f.GetFacts() {
		if _, ok := why[u.GetSubject()]; !u.GetKnown() && !ok {
			why[u.GetSubject()] = strings.TrimPrefix(u.GetText(), "unknown: ")
		}
	}
	var out []string
	for _, subject := range slices.Sorted(maps.Keys(why)) {
		out = append(out, "facts about "+subject+" are missing ("+why[subject]+")")
	}
	if len(out) == 0 {
		return f.GetReason()
	}
	return strings.Join(out, ", ")
}

// summarizeFindings returns a one-line summary of a shard's findings.
func summarizeFindings(s *controlv1.ShardFindings) string {
	if s.GetAnalyzedAt() == nil {
		return "not analyzed yet"
	}
	certain, unknown := 0, 0
	for _, f := range s.GetFindings() {
		if f.GetStatus() == controlv1.FindingStatus_FINDING_STATUS_UNKNOWN {
			unknown++
		} else {
			certain++
		}
	}
	switch {
	case certain == 0 && unknown == 0:
		return "no problems found"
	case unknown == 0:
		return prose.Count(certain, "finding")
	}
	return fmt.Sprintf("%s, plus %d unknown", prose.Count(certain, "finding"), unknown)
}

// printFinding prints a finding and the facts it is based on, missing facts first.
func (a *app) printFinding(f *controlv1.ShardFinding) error {
	about := f.GetTablet()
	if about == "" {
		about = "the shard"
	}
	fmt.Fprintf(a.Out, "\n  %s, %s: %s\n", f.GetCode(), about, f.GetDescription())
	fmt.Fprintf(a.Out, "    %s: %s\n",
		strings.ReplaceAll(formatEnum(f.GetStatus().String(), "FINDING_STATUS_"), "_", " "),
		f.GetReason())
	switch {
	case f.GetAction() == "":
	case f.GetStarts():
		fmt.Fprintf(a.Out, "    %s is starting\n", f.GetAction())
	case f.GetBlockedReason() != "" && f.GetBlockedReason() != f.GetReason():
		fmt.Fprintf(a.Out, "    %s not started: %s\n", f.GetAction(), f.GetBlockedReason())
	default:
		fmt.Fprintf(a.Out, "    %s not started\n", f.GetAction())
	}
	for _, known := range []bool{false, true} {
		for _, u := range f.GetFacts() {
			if u.GetKnown() == known {
				if _, err := fmt.Fprintf(a.Out, "      %s %s: %s\n",
					u.GetSubject(), u.GetName(), u.GetText()); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
