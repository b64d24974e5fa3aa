package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/insight"
)

func (a *app) queryRuleCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rule", Short: "Manage query rules, which block, limit or redirect statements", RunE: helpOnly,
	}
	cmd.AddCommand(a.queryRuleSet(), a.queryRuleList(), a.queryRuleDelete())
	return cmd
}

func (a *app) queryRuleSet() *cobra.Command {
	var digest, user, keyspace, comment, expiresIn string
	var block, replicas, batch, noScatter, scatterOverride, warnOnly bool
	var concurrency uint32
	var timeout, maxAge time.Duration
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or replace a query rule", Args: exactArgs("NAME"),
		Long: "Create or replace a query rule.\n\nA rule needs --digest or --user, and at least one action. It " +
			"applies to the next\nstatement of every session. It does not stop running statements.",
		Example: "  pelorus queries rule set bad-report --digest 5f0c2a9e41b7d3c8 --block --comment 'incident 412'\n" +
			"  pelorus queries rule set by-key --user web --no-scatter --warn-only --expires-in 24h\n" +
			"  pelorus queries rule set analysts --user analyst --max-concurrency 4 --query-timeout 30s --use-replicas",
		RunE: func(cmd *cobra.Command, args []string) error {
			rule := &topov1.QueryRule{
				Name: &args[0], Digest: flagIfSet(cmd, "digest", digest), User: flagIfSet(cmd, "user", user),
				Keyspace: flagIfSet(cmd, "keyspace", keyspace), Block: flagIfSet(cmd, "block", block),
				MaxConcurrency: flagIfSet(cmd, "max-concurrency", concurrency),
				UseReplicas:    flagIfSet(cmd, "use-replicas", replicas), Comment: flagIfSet(cmd, "comment", comment),
				Batch: flagIfSet(cmd, "batch", batch), NoScatter: flagIfSet(cmd, "no-scatter", noScatter),
				ScatterOverride: flagIfSet(cmd, "scatter-override", scatterOverride),
				WarnOnly:        flagIfSet(cmd, "warn-only", warnOnly),
			}
			if maxAge != 0 {
				rule.MaxTransactionAge = durationpb.New(maxAge)
			}
			if cmd.Flags().Changed("expires-in") {
				lifetime, err := parseDays("expires-in", expiresIn)
				if err != nil {
					return err
				}
				rule.ExpiresAt = timestamppb.New(time.Now().Add(lifetime))
			}
			if timeout != 0 {
				rule.Timeout = durationpb.New(timeout)
			}
			if err := insight.CheckRule(rule); err != nil {
				return usagef("%v", err)
			}
			res, err := call(cmd.Context(), a, a.control().Queries.SetQueryRule,
				&controlv1.SetQueryRuleRequest{Rule: rule, By: new(currentUser())})
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			return a.printOutcome(res, "query rule %s is set for %s: %s", args[0], ruleConditions(rule),
				insight.RuleActions(rule, time.Now()))
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	f.StringVar(&digest, "digest", "", "match the statements with this digest")
	f.StringVar(&user, "user", "", "match the statements of this user name")
	f.StringVar(&keyspace, "keyspace", "", "match only in sessions with this default database")
	f.BoolVar(&block, "block", false, "reject the statements")
	f.Uint32Var(&concurrency, "max-concurrency", 0,
		"run at most this many at once on each gateway; others wait for a second and fail, unless they hold locks")
	f.DurationVar(&timeout, "query-timeout", 0, "abort reads after this long; writes never time out")
	f.BoolVar(&replicas, "use-replicas", false,
		"send reads outside transactions to replicas, which may return stale rows")
	f.BoolVar(&batch, "batch", false, "treat the statements as batch work, which yields to others and to replica lag")
	f.BoolVar(&noScatter, "no-scatter", false, "reject statements that would search all shards of a table")
	f.BoolVar(&scatterOverride, "scatter-override", false,
		"with --no-scatter, exempt statements that have the comment directive ALLOW_SCATTER")
	f.DurationVar(&maxAge, "max-transaction-age", 0, "roll back transactions of this age and close their connections")
	f.BoolVar(&warnOnly, "warn-only", false, "count the statements that would fail and give them a warning instead")
	f.StringVar(&expiresIn, "expires-in", "", "stop applying the rule after this long, such as 1h or 7d")
	f.StringVar(&comment, "comment", "", "reason for the rule")
	return cmd
}

func ruleConditions(r *topov1.QueryRule) string {
	var parts []string
	for _, c := range [][2]string{{"digest", r.GetDigest()}, {"user", r.GetUser()}, {"keyspace", r.GetKeyspace()}} {
		if c[1] != "" {
			parts = append(parts, c[0]+" "+inert(c[1]))
		}
	}
	return strings.Join(parts, ", ")
}

// ruleCount formats a count that no gateway may have reported.
func ruleCount(n *uint64) string {
	if n == nil {
		return "unknown"
	}
	return fmt.Sprint(*n)
}

func (a *app) queryRuleList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the query rules and the statements that they have matched", Args: noArgs,
		Example: "  pelorus queries rule list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Queries.ListQueryRules, &controlv1.ListQueryRulesRequest{})
			if err != nil {
				return err
			}
			a.warnOfMissing(res.GetGateways())
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, st := range res.GetRules() {
				r := st.GetRule()
				rows = append(rows, []string{
					r.GetName(), ruleConditions(r), insight.RuleActions(r, time.Now()), ruleCount(st.Matched),
					ruleCount(st.Rejected), ruleCount(st.Warned), inert(r.GetUpdatedBy()), inert(r.GetComment()),
				})
			}
			return a.printTable(
				[]string{"NAME", "MATCHES", "ACTION", "MATCHED", "REJECTED", "WARNED", "SET BY", "COMMENT"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) queryRuleDelete() *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete NAME", Short: "Delete a query rule", Args: exactArgs("NAME"),
		Example: "  pelorus queries rule delete bad-report",
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Queries.DeleteQueryRule,
				&controlv1.DeleteQueryRuleRequest{Name: &args[0]})
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			return a.printOutcome(res, "query rule %s deleted", args[0])
		},
	}
	a.jsonFlag(cmd)
	return cmd
}
