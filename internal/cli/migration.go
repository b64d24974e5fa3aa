package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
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
		"copy the table, but leave the cutover to \"pelorus migration cutover\"")
	flags.BoolVar(&f.noThrottle, "no-throttle", false, "copy at full speed, even if that slows applications down")
	flags.DurationVar(&f.revertWindow, "revert-window", ddl.DefaultRevertWindow,
		"how long an online change can be reverted after its cutover")
	flags.StringVar(&f.timeZone, "time-zone", "",
		"time zone in which an online change converts TIMESTAMP values (default: the servers')")
}

// isOnline validates the flags and reports whether they ask for online schema changes.
func (f *onlineFlags) isOnline(cmd *cobra.Command) (bool, error) {
	excluded := []string{"shards", "reassign-definers"}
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

// migrationResponse is the response to any request that changes a migration.
type migrationResponse interface {
	proto.Message
	GetWorkflow() *workflowv1.Workflow
	GetSteps() []*controlv1.Step
}

// reportMigration waits for an operation or for its checks, and prints the migration.
func (a *app) reportMigration(cmd *cobra.Command, res migrationResponse, dryRun, wait bool) (err error) {
	w := res.GetWorkflow()
	switch {
	case dryRun && a.JSON:
		return a.printProto(res)
	case dryRun:
		return a.printSteps(true, nil, res.GetSteps())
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
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"SHARD", "PHASE", "ROWS", "DETAIL"}, rows)
}

func nextMigrationStep(m *controlv1.Migration, w *workflowv1.Workflow) string {
	command := func(verb string) string { return "`pelorus migration " + verb + " " + m.GetId() + "`" }
	switch state := m.GetState(); {
	case workflow.Final(w.GetState()):
		return ""
	case state == "paused":
		return command("resume")
	case state == "failed":
		return "remove the cause, or run " + command("cancel")
	case state == "ready":
		return command("cutover")
	case state == "switched":
		return command("revert") + " is possible until " + formatTime(m.GetEndsAt())
	case state == "reverted":
		return command("cutover") + " is possible until " + formatTime(m.GetEndsAt())
	}
	return command("show") + " --wait"
}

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

func (a *app) migrationCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "migration", Short: "Follow and control online schema changes", GroupID: groupCluster, RunE: helpOnly,
		Long: "Follow and control online schema changes.\n\n" +
			"Start one with `pelorus schema apply --strategy auto|online`, or with SET ddl_strategy.\n" +
			"ALTER TABLE ... SHARD BY, and a plain ALTER TABLE that copies a large table, start one too.",
	}
	cmd.AddCommand(a.migrationList(), a.schemaChangeShow(),
		a.rehearseWorkflow("the new placement of a SHARD BY", "pelorus migration rehearse commerce.customer-k3x9qa"))
	type verb = func(context.Context, *string, *string, *bool, *migrationv1.CutoverArgs) (migrationResponse, error)
	add := func(name, short string, send verb) { cmd.AddCommand(a.migrationVerb(name, short, send)) }
	add("pause", "Stop copying and applying changes", func(
		ctx context.Context, id, by *string, dryRun *bool, _ *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.PauseMigration,
			&controlv1.PauseMigrationRequest{Id: id, By: by, DryRun: dryRun})
	})
	add("resume", "Continue a paused migration", func(
		ctx context.Context, id, by *string, dryRun *bool, _ *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.ResumeMigration,
			&controlv1.ResumeMigrationRequest{Id: id, By: by, DryRun: dryRun})
	})
	add("cutover", "Switch all shards to the new definition", func(
		ctx context.Context, id, by *string, dryRun *bool, args *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.CutOverMigration,
			&controlv1.CutOverMigrationRequest{Id: id, By: by, DryRun: dryRun, Args: args})
	})
	add("revert", "Switch all shards back to the old definition, keeping later writes", func(
		ctx context.Context, id, by *string, dryRun *bool, args *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.RevertMigration,
			&controlv1.RevertMigrationRequest{Id: id, By: by, DryRun: dryRun, Args: args})
	})
	add("complete", "End the revert window now and drop the table that no longer serves", func(
		ctx context.Context, id, by *string, dryRun *bool, _ *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.CompleteMigration,
			&controlv1.CompleteMigrationRequest{Id: id, By: by, DryRun: dryRun})
	})
	add("cancel", "Stop a migration before its cutover and drop its shadow tables", func(
		ctx context.Context, id, by *string, dryRun *bool, _ *migrationv1.CutoverArgs,
	) (migrationResponse, error) {
		return call(ctx, a, a.control().Migrations.CancelMigration,
			&controlv1.CancelMigrationRequest{Id: id, By: by, DryRun: dryRun})
	})
	return cmd
}

func (a *app) migrationVerb(
	name, short string,
	send func(ctx context.Context, id, by *string, dryRun *bool, args *migrationv1.CutoverArgs) (migrationResponse,
		error),
) *cobra.Command {
	var wait, dryRun, unverified, force, rehearsed bool
	cmd := &cobra.Command{
		Use: name + " KEYSPACE.NAME", Short: short, Args: exactArgs("KEYSPACE.NAME"),
		Example: "  pelorus migration " + name + " commerce.customer-k3x9qa",
		RunE: func(cmd *cobra.Command, args []string) error {
			if rehearsed {
				if err := a.requireCleanRehearsal(cmd.Context(), args[0]); err != nil {
					return err
				}
			}
			res, err := send(cmd.Context(), &args[0], new(currentUser()), &dryRun,
				&migrationv1.CutoverArgs{Unverified: &unverified, Force: &force})
			if err != nil {
				return err
			}
			// The workflow's record shows neither a pause nor, if it is idle, a resume.
			idle := res.GetWorkflow().GetStage() != ""
			unfollowedResume := name == "resume" && (!wait || idle)
			if !dryRun && (name == "pause" || unfollowedResume) {
				return a.showMigration(cmd.Context(), args[0])
			}
			return a.reportMigration(cmd, res, dryRun, wait)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the steps without running them")
	if name != "pause" {
		cmd.Flags().BoolVar(&wait, "wait", false, "wait until the operation has finished")
	}
	if name == "cutover" {
		cmd.Flags().BoolVar(&rehearsed, "require-rehearsal", false,
			"refuse unless the last rehearsal of this SHARD BY is clean")
	}
	if name == "cutover" || name == "revert" {
		cmd.Flags().BoolVar(&unverified, "no-verify", false, "do not compare all rows again first")
		cmd.Flags().BoolVar(&force, "force", false, "kill the connections that hold the table; their transactions fail")
	}
	return cmd
}

func (a *app) migrationList() *cobra.Command {
	var keyspace string
	cmd := &cobra.Command{
		Use: "list [KEYSPACE]", Short: "List online schema changes, newest first", Args: cobra.MaximumNArgs(1),
		Example: "  pelorus migration list commerce",
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Migrations.ListMigrations,
				&controlv1.ListMigrationsRequest{Keyspace: new(cmp.Or(append(args, keyspace)...))})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, m := range res.GetMigrations() {
				rows = append(rows, []string{
					m.GetId(), m.GetState(), m.GetMethod(), migrationRows(m.GetShards()...),
					formatTime(m.GetCreatedAt()),
					fmt.Sprintf("%.80s", strings.Join(strings.Fields(m.GetSpec().GetSql()), " ")), m.GetDetail(),
				})
			}
			return a.printTable([]string{"MIGRATION", "STATE", "METHOD", "ROWS", "CREATED", "STATEMENT", "DETAIL"},
				rows)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&keyspace, "keyspace", "", "list only the migrations of this keyspace")
	return cmd
}

func (a *app) schemaChangeShow() *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use: "show KEYSPACE.NAME", Short: "Show a migration's state and its progress on each shard",
		Args: exactArgs("KEYSPACE.NAME"), Example: "  pelorus migration show commerce.customer-k3x9qa --wait",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !wait {
				return a.showMigration(cmd.Context(), args[0])
			}
			res, err := call(cmd.Context(), a, a.control().Migrations.GetMigration,
				&controlv1.GetMigrationRequest{Id: &args[0]})
			if err == nil {
				_, err = a.follow(cmd, res.GetWorkflow())
			}
			if err != nil {
				return err
			}
			return a.showMigration(cmd.Context(), args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the migration is ready, cut over or has ended")
	return cmd
}
