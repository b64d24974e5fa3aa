package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func (a *app) recoveryCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "recovery", Short: "Inspect and acknowledge failovers, reparents and repairs",
		RunE: helpOnly,
	}
	cmd.AddCommand(a.recoveryList(), a.recoveryShow(), a.recoveryAllow())
	return cmd
}

func (a *app) recoveryList() *cobra.Command {
	var where scopeFlags
	var action, since string
	var run, declined bool
	cmd := &cobra.Command{
		Use: "list [KEYSPACE[/SHARD]]", Short: "List running, finished and declined recoveries, newest first",
		Args: atMostOne("KEYSPACE[/SHARD]"),
		RunE: func(cmd *cobra.Command, args []string) error {
			scope, err := where.scope(args)
			if err != nil {
				return err
			}
			req := &controlv1.ListRecoveriesRequest{
				Keyspace: scope.Keyspace, Shard: scope.Shard, Action: flagIfSet(cmd, "action", action),
			}
			if req.Since, err = parseSince(since, time.Now()); err != nil {
				return err
			}
			switch {
			case run && declined:
				return usagef("--run and --declined are mutually exclusive; omit both to list all recoveries")
			case run:
				req.Outcome = controlv1.RecoveryOutcome_RECOVERY_OUTCOME_RUN.Enum()
			case declined:
				req.Outcome = controlv1.RecoveryOutcome_RECOVERY_OUTCOME_DECLINED.Enum()
			}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.ListRecoveries, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.recoveryTable(res.GetRecoveries())
		},
	}
	a.jsonFlag(cmd)
	where.register(cmd)
	cmd.Flags().StringVar(&action, "action", "", "list only recoveries with this action, such as emergency_reparent")
	cmd.Flags().StringVar(&since, "since", "",
		"omit recoveries that ended before this time (2026-11-21T15:04:05Z) or longer ago than this (2h)")
	cmd.Flags().BoolVar(&run, "run", false, "list only recoveries that were started")
	cmd.Flags().BoolVar(&declined, "declined", false, "list only recoveries that were considered but not started")
	return cmd
}

func (a *app) recoveryTable(list []*controlv1.Recovery) error {
	var rows [][]string
	for _, r := range list {
		state := workflow.StateName(r.GetState())
		if r.GetAcknowledged() {
			state += ", acknowledged"
		}
		rows = append(rows, []string{
			r.GetId(), r.GetKeyspace() + "/" + r.GetShard(), r.GetCause(), r.GetAction(), r.GetTablet(), state,
			formatTime(r.GetBeganAt()), recoveryDuration(r), recoveryOutage(r), recoveryReason(r),
		})
	}
	return a.printTable([]string{
		"RECOVERY", "SHARD", "CAUSE", "ACTION", "TABLET", "STATE", "STARTED", "TOOK", "OUTAGE", "REASON",
	},
		rows)
}

// recoveryReason returns the reason for a recovery's state. For a repeatedly declined recovery it
// adds the count and the last occurrence.
func recoveryReason(r *controlv1.Recovery) string {
	if r.GetState() != workflowv1.State_STATE_DECLINED || !r.GetEndedAt().AsTime().After(r.GetBeganAt().AsTime()) {
		return r.GetReason()
	}
	return fmt.Sprintf("%s (%s, last seen %s)", r.GetReason(), prose.Count(r.GetDeclineCount(), "time"),
		formatTime(r.GetEndedAt()))
}

// recoveryDuration formats the duration of a recovery. It returns "" if the recovery is still
// running or was declined.
func recoveryDuration(r *controlv1.Recovery) string {
	if r.GetState() == workflowv1.State_STATE_DECLINED || r.GetEndedAt() == nil ||
		!r.GetEndedAt().AsTime().After(r.GetBeganAt().AsTime()) {
		return ""
	}
	return formatDuration(durationpb.New(r.GetEndedAt().AsTime().Sub(r.GetBeganAt().AsTime())))
}

// recoveryOutage formats how long a shard acknowledged no write. It returns "" unless the recovery
// has restored writes.
func recoveryOutage(r *controlv1.Recovery) string {
	switch {
	case !r.GetRestoresWrites() || r.GetState() != workflowv1.State_STATE_DONE:
		return ""
	case r.GetOutage() == nil:
		return "unknown"
	}
	return formatDuration(r.GetOutage())
}

func (a *app) recoveryShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show ID", Short: "Show a recovery's evidence, decision, rejected alternatives and steps",
		Args: exactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Orchestrator.GetRecovery,
				&controlv1.GetRecoveryRequest{Id: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printRecovery(res)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// printRecovery prints a recovery's summary, its evidence and its steps.
func (a *app) printRecovery(res *controlv1.GetRecoveryResponse) error {
	r, w := res.GetRecovery(), res.GetWorkflow()
	state := workflow.StateName(r.GetState())
	if r.GetAcknowledged() {
		state += "; acknowledged"
	}
	a.printField("recovery", r.GetId())
	a.printField("title", r.GetTitle())
	a.printField("shard", fmt.Sprintf("%s/%s, term %d", r.GetKeyspace(), r.GetShard(), r.GetTerm()))
	a.printField("tablet", r.GetTablet())
	a.printField("cause", r.GetCause())
	a.printField("action", r.GetAction())
	a.printField("state", state)
	a.printField("reason", recoveryReason(r))
	a.printField("started", timeAndActor(formatTime(r.GetBeganAt()), r.GetCreatedBy()))
	a.printField("took", recoveryDuration(r))
	a.printField("outage", recoveryOutage(r))
	a.printField("node", r.GetNode())
	if err := a.printEvidence(w.GetEvidence()); err != nil {
		return err
	}
	rows := stepRows(w.GetOperation().GetSteps())
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"STEP", "STATE", "ATTEMPTS", "TOOK", "DESCRIPTION", "ERROR"}, rows)
}

// printField prints a name and its value, or nothing if the value is empty.
func (a *app) printField(name, value string) {
	if value != "" {
		fmt.Fprintf(a.Out, "%-12s%s\n", name, value)
	}
}

func (a *app) recoveryAllow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "acknowledge ID|KEYSPACE/SHARD", Short: "Acknowledge a failed recovery so that the next one can start",
		Example: "  pelorus orchestrator recovery acknowledge commerce/-80",
		Args:    exactArgs("ID|KEYSPACE/SHARD"),
		Long: "Acknowledge a failed recovery so that the next one can start.\n\nAfter an emergency reparent " +
			"fails, the orchestrator waits up to 4 minutes for\nnew evidence before it retries, or a day if the " +
			"primary still accepts writes.\nThis command ends that wait for all of the shard's failed recoveries.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.AcknowledgeRecoveryRequest{By: new(currentUser())}
			if strings.Contains(args[0], "/") {
				keyspace, shard, err := splitShard(args[0])
				if err != nil {
					return err
				}
				req.Keyspace, req.Shard = &keyspace, &shard
			} else {
				req.Id = &args[0]
			}
			res, err := call(cmd.Context(), a, a.control().Orchestrator.AcknowledgeRecovery, req)
			if err != nil {
				return err
			}
			c := res.GetAcknowledgement()
			return a.printOutcome(res, "recoveries of %s/%s are allowed again; acknowledged %s",
				c.GetKeyspace(), c.GetShard(), prose.Count(len(res.GetRecoveries()), "failure"))
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// parseSince parses an RFC 3339 time or a duration before now. It returns nil for an empty string.
func parseSince(text string, now time.Time) (*timestamppb.Timestamp, error) {
	if text == "" {
		return nil, nil
	}
	if ago, err := time.ParseDuration(text); err == nil {
		return timestamppb.New(now.Add(-ago.Abs())), nil
	}
	if ago, err := parseDays("since", text); err == nil {
		return timestamppb.New(now.Add(-ago)), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return nil, usagef("invalid time %q: expected a time such as 2026-11-21T15:04:05Z or a duration such as 2h",
			text)
	}
	return timestamppb.New(at), nil
}
