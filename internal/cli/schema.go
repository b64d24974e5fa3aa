package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func (a *app) vschemaCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "vschema", Short: "Manage vschemas, which define how tables are sharded",
		RunE: helpOnly,
	}
	show := &cobra.Command{
		Use: "show DATABASE", Short: "Print a database's vschema", Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Keyspaces.GetVSchema,
				&controlv1.GetVSchemaRequest{Database: &args[0]})
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.Out, cmp.Or(strings.TrimSpace(res.GetJson()), "{}"))
			return err
		},
	}
	a.jsonFlag(show) // the output is always JSON
	var file string
	var dryRun bool
	var force bool
	apply := &cobra.Command{
		Use: "apply DATABASE", Short: "Validate and replace a database's vschema",
		Example: "  pelorus vschema apply commerce --file vschema.json",
		Args:    exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file == "" {
				return usagef("--file is required (use - for standard input)")
			}
			doc, err := a.readFile(file)
			if err != nil {
				return err
			}
			var warnings []string
			// The control node cannot read local files. If Import fails, it reports the same
			// problem.
			imported, err := vschema.Import(doc, vindex.Options{ReadFile: vindexFileReader(filepath.Dir(file))})
			if err == nil {
				doc, warnings = imported.Encode(), imported.Warnings
			} else if _, unreadable := errors.AsType[*fs.PathError](err); unreadable {
				return err
			}
			a.warn(warnings...)
			res, err := call(cmd.Context(), a, a.control().Keyspaces.ApplyVSchema,
				&controlv1.ApplyVSchemaRequest{Database: &args[0], Json: &doc, DryRun: &dryRun, Force: &force})
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			res.Warnings = append(warnings, res.GetWarnings()...)
			if dryRun {
				return a.printOutcome(res, "the vschema is valid; nothing was changed")
			}
			return a.printOutcome(res, "vschema of %s applied", args[0])
		},
	}
	a.jsonFlag(apply)
	apply.Flags().StringVar(&file, "file", "", "vschema JSON file, or - for standard input (required)")
	apply.Flags().BoolVar(&dryRun, "dry-run", false, "validate the vschema without applying it")
	apply.Flags().BoolVar(&force, "force", false, "apply it even if it hides existing rows or breaks constraints")
	cmd.AddCommand(show, apply, a.routingRulesCommand(), a.vindexCommand())
	return cmd
}

func (a *app) routingRulesCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "routing-rules", Short: "Manage routing rules, which map table names to databases",
		RunE: helpOnly,
	}
	show := &cobra.Command{
		Use: "show", Short: "Print the routing rules", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Cluster.GetRoutingRules,
				&controlv1.GetRoutingRulesRequest{})
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.Out, cmp.Or(strings.TrimSpace(res.GetJson()), `{"rules": []}`))
			return err
		},
	}
	a.jsonFlag(show) // the output is always JSON
	var file string
	var dryRun bool
	apply := &cobra.Command{
		Use: "apply", Short: "Validate and replace the routing rules",
		Example: "  pelorus vschema routing-rules apply --file rules.json",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return usagef("--file is required (use - for standard input)")
			}
			doc, err := a.readFile(file)
			if err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Cluster.ApplyRoutingRules,
				&controlv1.ApplyRoutingRulesRequest{Json: &doc, DryRun: &dryRun})
			if err != nil {
				return err
			}
			if dryRun {
				return a.printOutcome(res, "the routing rules are valid; nothing was changed")
			}
			return a.printOutcome(res, "routing rules applied")
		},
	}
	a.jsonFlag(apply)
	apply.Flags().StringVar(&file, "file", "", "routing rules JSON file, or - for standard input (required)")
	apply.Flags().BoolVar(&dryRun, "dry-run", false, "validate the rules without applying them")
	cmd.AddCommand(show, apply)
	return cmd
}

func (a *app) schemaCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "schema", Short: "Show and change table definitions", RunE: helpOnly,
	}
	cmd.AddCommand(a.schemaShow(), a.schemaDiff(), a.schemaApply(), a.schemaSuggest(), a.indexCommand())
	return cmd
}

func (a *app) schemaShow() *cobra.Command {
	var shard string
	var tables []string
	cmd := &cobra.Command{
		Use: "show DATABASE", Short: "Print the CREATE statements of a database's tables", Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.GetSchemaRequest{
				Database: &args[0], Shard: flagIfSet(cmd, "shard", shard), Tables: tables,
			}
			res, err := call(cmd.Context(), a, a.control().Keyspaces.GetSchema, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			if len(res.GetTables()) == 0 {
				fmt.Fprintf(a.Err, "database %s has no %s\n", args[0], cmp.Or(strings.Join(tables, ", "), "tables"))
			}
			for _, t := range res.GetTables() {
				fmt.Fprintf(a.Out, "%s;\n\n", t.GetCreateStatement())
			}
			return nil
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&shard, "shard", "",
		"shard whose own definitions to print, without SHARD BY and the foreign keys that gateways enforce")
	cmd.Flags().StringSliceVar(&tables, "tables", nil, "comma-separated tables to show (default: all)")
	return cmd
}

func (a *app) schemaApply() *cobra.Command {
	var sql, file, acceptCode string
	var shards []string
	var dryRun, reassign, allowBlocking bool
	var online onlineFlags
	cmd := &cobra.Command{
		Use: "apply DATABASE", Short: "Run DDL statements on all shards of a database",
		Long: "Run DDL statements on all shards of a database.\n\n" +
			"The statements run in order, as they would through a gateway: each changes all shards and\n" +
			"the vschema, or nothing. The command stops at the first error, and shows how far it got.\n" +
			"A command that is repeated with the same --request-id skips the statements that have run.\n" +
			"The command returns when the global indexes that the statements add are readable.\n\n" +
			"With --strategy direct or --shards, each shard succeeds or fails by itself. --shards also\n" +
			"skips all checks and leaves the vschema alone; use it to repair shards that differ.\n\n" +
			"With --strategy auto or online, each ALTER TABLE, CREATE INDEX and DROP INDEX becomes a\n" +
			"migration, which can run in the background and be reverted. See `pelorus workflow`.",
		Example: "  pelorus schema apply commerce --file schema.sql\n" +
			"  pelorus schema apply commerce --strategy auto --sql 'ALTER TABLE customer ADD phone VARCHAR(20)'",
		Args: exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := a.readStatements(sql, file)
			needsNoSQL := reassign || acceptCode != ""
			if needsNoSQL && sql+file != "" {
				return usagef("--reassign-definers and --accept-code exclude --sql and --file")
			} else if err != nil && !needsNoSQL {
				return err
			}
			direct := func(text string) error {
				return a.applyDirect(cmd, &controlv1.ApplySchemaRequest{
					Database: &args[0], Sql: &text, Shards: shards, DryRun: &dryRun, ReassignDefiners: &reassign,
					Direct:        flagIfSet(cmd, "strategy", online.strategy == ddl.Direct),
					AllowBlocking: &allowBlocking, AcceptCode: flagIfSet(cmd, "accept-code", acceptCode),
				})
			}
			switch isOnline, err := online.isOnline(cmd); {
			case err != nil:
				return err
			case isOnline:
				return a.applyOnline(cmd, args[0], text, &online, dryRun, direct)
			}
			return direct(text)
		},
	}
	online.register(cmd)
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&sql, "sql", "", "SQL statements to run, separated by semicolons")
	cmd.Flags().StringVar(&file, "file", "", "file of SQL statements to run, or - for standard input")
	cmd.Flags().StringSliceVar(&shards, "shards", nil,
		"comma-separated shards to change (default: all except those that a reshard is replicating to)")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the statements and the size of their copies, and run nothing")
	cmd.Flags().BoolVar(&allowBlocking, "allow-blocking", false,
		"let an ALTER TABLE that cannot run online block the writes of a large table")
	cmd.Flags().BoolVar(&reassign, "reassign-definers", false,
		"give the database's owner the views, routines, triggers and events of foreign or dropped definers")
	cmd.Flags().StringVar(&acceptCode, "accept-code", "",
		"print and accept the views and stored code that an operation has refused with this digest")
	cmd.MarkFlagsMutuallyExclusive("reassign-definers", "accept-code")
	return cmd
}

func (a *app) applyDirect(cmd *cobra.Command, req *controlv1.ApplySchemaRequest) error {
	res, err := call(cmd.Context(), a, a.control().Keyspaces.ApplySchema, req)
	if err != nil {
		return err
	}
	a.warn(res.GetWarnings()...)
	if a.JSON {
		err = a.printProto(res)
	} else {
		err = a.printSchemaResults(res)
	}
	if err == nil && !req.GetDryRun() && !res.GetComplete() {
		err = fmt.Errorf("schema change of %s is incomplete: a statement has failed",
			req.GetDatabase())
	}
	return err
}

// readStatements returns the SQL from --sql or --file. Exactly one of them must be set.
func (a *app) readStatements(sql, file string) (string, error) {
	switch {
	case sql != "" && file != "":
		return "", usagef("--sql and --file are mutually exclusive")
	case sql != "":
		return sql, nil
	case file != "":
		return a.readFile(file)
	}
	return "", usagef("either --sql or --file is required")
}

func (a *app) printSchemaResults(res *controlv1.ApplySchemaResponse) error {
	for _, s := range res.GetStatements() {
		fmt.Fprintf(a.Out, "%s;\n", s)
	}
	for _, line := range res.GetEstimates() {
		fmt.Fprintln(a.Out, "--", line)
	}
	if len(res.GetResults()) == 0 { // as for --accept-code
		return nil
	}
	var rows [][]string
	for _, r := range res.GetResults() {
		rows = append(rows, []string{
			r.GetShard(), r.GetTablet(), fmt.Sprintf("%d of %d", r.GetStatementsDone(), len(res.GetStatements())),
			r.GetDuration().AsDuration().Round(time.Millisecond).String(), r.GetError(),
		})
	}
	return a.printTable([]string{"SHARD", "TABLET", "DONE", "TOOK", "ERROR"}, rows)
}

func (a *app) userCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "user", Short: "Manage the users that can log in to gateways", RunE: helpOnly,
	}
	cmd.AddCommand(a.userSet(), a.userList(), a.userShow(), a.userRename(), a.userDelete(),
		a.userGrant("grant", "Grant privileges on *.*, DATABASE.* or DATABASE.TABLE"),
		a.userGrant("revoke", "Revoke privileges"), a.userConnections(), a.userKill())
	return cmd
}

func (a *app) userSet() *cobra.Command {
	var keyspaces []string
	var passwordFile string
	var readOnly, noPassword bool
	var splitting splitFlags
	var extra func() *controlv1.SetUserRequest
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or update a user",
		Example: "  pelorus user set app --password-file app.pw --keyspaces commerce",
		Args:    exactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.SetUserRequest{Name: &args[0], ReadOnly: flagIfSet(cmd, "read-only", readOnly)}
			if cmd.Flags().Changed("keyspaces") {
				if strings.Join(keyspaces, "") == "" {
					return usagef("--keyspaces must not be empty: list the databases, or use '*' for all")
				}
				if slices.Equal(keyspaces, []string{"*"}) {
					keyspaces = nil
				}
				req.Keyspaces = &controlv1.KeyspaceList{Names: keyspaces}
			}
			if err := splitting.apply(cmd, req); err != nil {
				return err
			}
			if noPassword && passwordFile != "" {
				return usagef("--no-password and --password-file exclude each other")
			}
			if noPassword {
				req.Password = new(string)
			}
			if passwordFile != "" {
				text, err := a.readFile(passwordFile)
				if err != nil {
					return err
				}
				password := strings.TrimRight(text, "\r\n")
				if password == "" {
					return usagef("password file %s is empty; use --no-password to remove the user's password",
						passwordFile)
				}
				req.Password = &password
			}
			return a.setUser(cmd, req, extra())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&passwordFile, "password-file", "",
		"file containing the password, or - for standard input (keeps the password out of the process list)")
	cmd.Flags().StringSliceVar(&keyspaces, "keyspaces", nil,
		"comma-separated databases that the user may access, or '*' for all (a new user may access all)")
	cmd.Flags().BoolVar(&noPassword, "no-password", false, "allow the user to log in without a password")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "restrict the user to read-only statements")
	splitting.register(cmd)
	extra = accountFlags(cmd)
	return cmd
}

func (a *app) userList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List users", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Users.ListUsers, &controlv1.ListUsersRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, u := range res.GetUsers() {
				keyspaces := strings.Join(u.GetKeyspaces(), ",")
				if keyspaces == "" {
					keyspaces = "all"
				}
				rows = append(rows, []string{
					u.GetName(), fmt.Sprint(u.GetHasPassword()), keyspaces, fmt.Sprint(u.GetReadOnly()),
					splittingText(u),
					cmp.Or(u.GetHost(), "%"), u.GetRequire(), fmt.Sprint(u.GetLocked()), u.GetAuthPlugin(),
					reportedBool(u.HasOldPassword),
				})
			}
			return a.printTable([]string{
				"USER", "PASSWORD", "KEYSPACES", "READ ONLY", "READ SPLITTING", "HOST", "REQUIRE", "LOCKED", "PLUGIN",
				"OLD PASSWORD",
			}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) userDelete() *cobra.Command {
	var host string
	cmd := &cobra.Command{
		Use: "delete NAME", Short: "Delete a user",
		Example: "  pelorus user delete app",
		Args:    exactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Users.DeleteUser,
				&controlv1.DeleteUserRequest{Name: &args[0], Host: flagIfSet(cmd, "host", host)})
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			return a.printOutcome(res, "user %s deleted", args[0])
		},
	}
	cmd.Flags().StringVar(&host, "host", "", "delete only the account with this host part")
	a.jsonFlag(cmd)
	return cmd
}
