package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// onlineFlags holds the flags of `schema apply` that concern online schema changes.
type onlineFlags struct {
	strategy, timeZone         string
	wait, postpone, noThrottle bool
	revertWindow               time.Duration
}

func (f *onlineFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.strategy, "strategy", ddl.Atomic, "how to run ALTER TABLE: atomic (on all shards or on none), "+
		"direct (on each shard by itself), online (with a shadow table) or auto (instant DDL if possible, "+
		"otherwise online)")
	flags.BoolVar(&f.wait, "wait", false, "wait until an online change has been cut over or, with --postpone, is ready")
	flags.BoolVar(&f.postpone, "postpone", false,
		"copy the table, but leave the cutover to \"pelorus workflow switch-traffic\"")
	flags.BoolVar(&f.noThrottle, "no-throttle", false, "copy at full speed, even if that slows applications down")
	flags.DurationVar(&f.revertWindow, "revert-window", ddl.DefaultRevertWindow,
		"how long an online change can be reverted after its cutover")
	flags.StringVar(&f.timeZone, "time-zone", "",
		"time zone in which an online change converts TIMESTAMP values (default: the servers')")
}

// isOnline validates the flags and reports whether they ask for online schema changes.
func (f *onlineFlags) isOnline(cmd *cobra.Command) (bool, error) {
	excluded := []string{"shards", "reassign-definers", "accept-code", "allow-blocking"}
	switch f.strategy {
	case ddl.Auto, ddl.Online:
	case ddl.Atomic, ddl.Direct:
		excluded = []string{"postpone", "no-throttle", "revert-window", "time-zone"}
	default:
		return false, usagef("--strategy must be atomic, direct, auto or online")
	}
	for _, name := range excluded {
		if cmd.Flags().Changed(name) {
			return false, usagef("--strategy %s excludes --%s", f.strategy, name)
		}
	}
	return f.strategy == ddl.Auto || f.strategy == ddl.Online, nil
}

// applyOnline runs statements in order. Those that alter a table become migrations, and direct runs
// the others.
func (a *app) applyOnline(
	cmd *cobra.Command, keyspace, text string, f *onlineFlags, dryRun bool, direct func(sql string) error,
) error {
	statements, err := parse.Statements(text)
	if err != nil || len(statements) == 0 {
		return usagef("%v", cmp.Or(err, errors.New("no SQL statements given")))
	}
	// Check all statements first, so that a refusal leaves none of them applied.
	online := make([]bool, len(statements))
	for i, sql := range statements {
		_, err := ddl.ParseAlter(sql, parse.Mode{})
		online[i] = !errors.Is(err, ddl.ErrDirect)
		if online[i] && err != nil {
			return &codedError{Code: exitRefused, Err: fmt.Errorf("statement %d: %w", i+1, err)}
		}
		unfinished := !dryRun && (!f.wait || f.postpone)
		if online[i] && unfinished && i < len(statements)-1 {
			return usagef("statement %d runs in the background, and the next may depend on it; add --wait and leave "+
				"out --postpone, or apply the statements one at a time", i+1)
		}
	}
	for i := 0; i < len(statements) && err == nil; i++ {
		if online[i] {
			err = a.createMigration(cmd, keyspace, statements[i], f, dryRun)
		} else {
			err = direct(statements[i])
		}
		if err != nil && len(statements) > 1 {
			err = fmt.Errorf("statement %d of %d: %w", i+1, len(statements), err)
		}
	}
	return err
}

func (a *app) createMigration(cmd *cobra.Command, keyspace, sql string, f *onlineFlags, dryRun bool) error {
	res, err := call(cmd.Context(), a, a.control().Migrations.CreateMigration, &controlv1.CreateMigrationRequest{
		By: new(currentUser()), DryRun: &dryRun, Spec: &migrationv1.Spec{
			Keyspace: &keyspace, Sql: &sql, PreferInstant: new(f.strategy == ddl.Auto), Postpone: &f.postpone,
			NoThrottle: &f.noThrottle, RevertWindow: durationpb.New(f.revertWindow),
			TimeZone: flagIfSet(cmd, "time-zone", f.timeZone),
		},
	})
	if err != nil {
		return err
	}
	return a.reportMigration(cmd, res, dryRun, f.wait)
}

// reportMigration waits for an operation or for its checks, and prints the migration.
func (a *app) reportMigration(cmd *cobra.Command, res verbResponse, dryRun, wait bool) (err error) {
	w := res.GetWorkflow()
	switch {
	case dryRun && a.JSON:
		return a.printProto(res)
	case dryRun:
		return a.printSteps(true, nil, plannedSteps(res))
	case wait:
		cancels := isCanceling(w)
		if w, err = a.follow(cmd, w); err == nil {
			err = outcomeError(w, cancels)
		}
	case w.GetState() != workflowv1.State_STATE_IDLE:
		err = a.awaitAccepted(cmd, w)
	}
	return cmp.Or(err, a.showMigration(cmd.Context(), w.GetId()))
}

func (a *app) showMigration(ctx context.Context, id string) error {
	res, err := call(ctx, a, a.control().Migrations.GetMigration, &controlv1.GetMigrationRequest{Id: &id})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printProto(res)
	}
	m := res.GetMigration()
	for _, field := range [][2]string{
		{"Migration", m.GetId()}, {"Statement", m.GetSpec().GetSql()}, {"State", m.GetState()},
		{"Method", m.GetMethod()}, {"Detail", m.GetDetail()}, {"Next", nextMigrationStep(m, res.GetWorkflow())},
	} {
		a.printField(field[0], field[1])
	}
	var rows [][]string
	for _, s := range m.GetShards() {
		rows = append(rows, []string{s.GetShard(), cmp.Or(s.GetPhase(), "unknown"), migrationRows(s), s.GetDetail()})
	}
	if len(rows) > 0 {
		fmt.Fprintln(a.Out)
		err = a.printTable([]string{"SHARD", "PHASE", "ROWS", "DETAIL"}, rows)
	}
	if err != nil || !a.Verbose {
		return err
	}
	fmt.Fprintln(a.Out)
	return a.printWorkflow(res.GetWorkflow())
}

func nextMigrationStep(m *controlv1.Migration, w *workflowv1.Workflow) string {
	command := func(verb string) string { return "`pelorus workflow " + verb + " " + m.GetId() + "`" }
	switch state := m.GetState(); {
	case workflow.Final(w.GetState()):
		return ""
	case state == "paused":
		return command("resume")
	case state == "failed":
		return "remove the cause, or run " + command("cancel")
	case state == "ready":
		return command("switch-traffic")
	case state == "switched" && slices.ContainsFunc(m.GetShards(), hasProblem):
		return command("reverse-traffic") + " is possible until " + formatTime(m.GetEndsAt()) +
			", but not while the problem in the shards' details lasts"
	case state == "switched":
		return command("reverse-traffic") + " is possible until " + formatTime(m.GetEndsAt())
	case state == "reverted":
		return command("switch-traffic") + " is possible until " + formatTime(m.GetEndsAt())
	}
	return "`pelorus workflow show " + m.GetId() + " --wait`"
}

func hasProblem(s *controlv1.MigrationShard) bool { return s.GetDetail() != "" }

// migrationRows formats the progress of the current phase on some shards.
func migrationRows(shards ...*controlv1.MigrationShard) string {
	var done, total uint64
	for _, s := range shards {
		if phase := s.GetPhase(); phase == "copy" || phase == "verify" {
			done, total = done+s.GetRows(), total+max(s.GetRows(), s.GetTotalRows())
		}
	}
	if total == 0 {
		return ""
	}
	return fmt.Sprintf("%d of about %d", done, total)
}

// printMigrations prints the listed workflows with the details of their migrations. keyspace is
// empty for all keyspaces.
func (a *app) printMigrations(ctx context.Context, keyspace string, list *controlv1.ListWorkflowsResponse) error {
	res, err := call(ctx, a, a.control().Migrations.ListMigrations,
		&controlv1.ListMigrationsRequest{Keyspace: &keyspace})
	if err != nil {
		return err
	}
	res.Migrations = slices.DeleteFunc(res.Migrations, func(m *controlv1.Migration) bool {
		return !isListed(list, m.GetId())
	})
	if a.JSON {
		return a.printMerged(list, res)
	}
	var rows [][]string
	for _, m := range res.GetMigrations() {
		rows = append(rows, []string{
			m.GetId(), m.GetState(), m.GetMethod(), migrationRows(m.GetShards()...),
			formatTime(m.GetCreatedAt()),
			fmt.Sprintf("%.80s", strings.Join(strings.Fields(m.GetSpec().GetSql()), " ")), m.GetDetail(),
		})
	}
	return a.printTable([]string{"MIGRATION", "STATE", "METHOD", "ROWS", "CREATED", "STATEMENT", "DETAIL"}, rows)
}
