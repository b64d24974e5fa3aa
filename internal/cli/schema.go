package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/cli/console"
)

func (a *App) vschemaCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "vschema", Short: "VSchemas: how tables are spread over shards", GroupID: console.GroupCluster, RunE: console.HelpOnly}
	show := &cobra.Command{
		Use: "show KEYSPACE", Short: "Print a keyspace's vschema", Args: console.ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Keyspaces.GetVSchema, &controlv1.GetVSchemaRequest{Keyspace: &args[0]})
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.Out, cmp.Or(strings.TrimSpace(res.GetJson()), "{}"))
			return err
		},
	}
	a.JSONFlag(show) // it is JSON in any case
	var file string
	var dryRun bool
	apply := &cobra.Command{
		Use: "apply KEYSPACE", Short: "Check a vschema and put it in place", Args: console.ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file == "" {
				return console.Usagef("which file? give --file F, or --file - for the standard input")
			}
			doc, err := a.readFile(file)
			if err != nil {
				return err
			}
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Keyspaces.ApplyVSchema, &controlv1.ApplyVSchemaRequest{Keyspace: &args[0], Json: &doc, DryRun: &dryRun})
			if err != nil {
				return err
			}
			if dryRun {
				return a.Done(res, "the vschema is valid; nothing was changed")
			}
			return a.Done(res, "vschema of %s applied", args[0])
		},
	}
	a.JSONFlag(apply)
	apply.Flags().StringVar(&file, "file", "", "the vschema as JSON; - for the standard input")
	apply.Flags().BoolVar(&dryRun, "dry-run", false, "only check it")
	cmd.AddCommand(show, apply)
	return cmd
}

func (a *App) routingRulesCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "routing-rules", Short: "Routing rules: which keyspace's table a name means", GroupID: console.GroupCluster, RunE: console.HelpOnly}
	show := &cobra.Command{
		Use: "show", Short: "Print the routing rules", Args: console.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Cluster.GetRoutingRules, &controlv1.GetRoutingRulesRequest{})
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.Out, cmp.Or(strings.TrimSpace(res.GetJson()), `{"rules": []}`))
			return err
		},
	}
	a.JSONFlag(show) // it is JSON in any case
	var file string
	var dryRun bool
	apply := &cobra.Command{
		Use: "apply", Short: "Check routing rules and put them in place", Args: console.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return console.Usagef("which file? give --file F, or --file - for the standard input")
			}
			doc, err := a.readFile(file)
			if err != nil {
				return err
			}
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Cluster.ApplyRoutingRules, &controlv1.ApplyRoutingRulesRequest{Json: &doc, DryRun: &dryRun})
			if err != nil {
				return err
			}
			if dryRun {
				return a.Done(res, "the routing rules are valid; nothing was changed")
			}
			return a.Done(res, "routing rules applied")
		},
	}
	a.JSONFlag(apply)
	apply.Flags().StringVar(&file, "file", "", "the rules as JSON; - for the standard input")
	apply.Flags().BoolVar(&dryRun, "dry-run", false, "only check them")
	cmd.AddCommand(show, apply)
	return cmd
}

func (a *App) schemaCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "schema", Short: "Schemas: the tables on the servers", GroupID: console.GroupCluster, RunE: console.HelpOnly}
	cmd.AddCommand(a.schemaShow(), a.schemaApply())
	return cmd
}

func (a *App) schemaShow() *cobra.Command {
	var shard string
	var tables []string
	cmd := &cobra.Command{
		Use: "show KEYSPACE", Short: "Print the CREATE statements of a keyspace's tables", Args: console.ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.GetSchemaRequest{Keyspace: &args[0], Shard: console.Given(cmd, "shard", shard), Tables: tables}
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Keyspaces.GetSchema, req)
			if err != nil {
				return err
			}
			if a.JSON {
				return a.PrintProto(res)
			}
			if len(res.GetTables()) == 0 {
				fmt.Fprintf(a.Err, "keyspace %s has no %s\n", args[0], cmp.Or(strings.Join(tables, ", "), "tables"))
			}
			for _, t := range res.GetTables() {
				fmt.Fprintf(a.Out, "%s;\n\n", t.GetCreateStatement())
			}
			return nil
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().StringVar(&shard, "shard", "", "read them from this shard")
	cmd.Flags().StringSliceVar(&tables, "tables", nil, "only these")
	return cmd
}

func (a *App) schemaApply() *cobra.Command {
	var sql, file string
	var shards []string
	var dryRun bool
	cmd := &cobra.Command{
		Use: "apply KEYSPACE", Short: "Run statements on the primary of every shard", Args: console.ExactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := a.statements(sql, file)
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("timeout") {
				a.Timeout = alterTime
			}
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Keyspaces.ApplySchema, &controlv1.ApplySchemaRequest{Keyspace: &args[0], Sql: &text, Shards: shards, DryRun: &dryRun})
			if err != nil {
				return err
			}
			if a.JSON {
				err = a.PrintProto(res)
			} else {
				err = a.schemaResults(res)
			}
			if err == nil && !dryRun && !res.GetComplete() {
				err = fmt.Errorf("not every statement was done on every shard of %s", args[0])
			}
			return err
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().StringVar(&sql, "sql", "", "the statements, with semicolons between them")
	cmd.Flags().StringVar(&file, "file", "", "file with the statements; - for the standard input")
	cmd.Flags().StringSliceVar(&shards, "shards", nil, "only on these shards (default: all but those that follow others in a reshard)")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only say what would be run")
	return cmd
}

// alterTime is how long schema apply waits unless it is told otherwise: whoever gives up does not hear which shards have a statement, and a large table takes hours.
const alterTime = 7 * 24 * time.Hour

// statements takes SQL from exactly one of two flags.
func (a *App) statements(sql, file string) (string, error) {
	switch {
	case sql != "" && file != "":
		return "", console.Usagef("give either --sql or --file")
	case sql != "":
		return sql, nil
	case file != "":
		return a.readFile(file)
	}
	return "", console.Usagef("which statements? give --sql S or --file F")
}

func (a *App) schemaResults(res *controlv1.ApplySchemaResponse) error {
	for _, s := range res.GetStatements() {
		fmt.Fprintf(a.Out, "%s;\n", s)
	}
	var rows [][]string
	for _, r := range res.GetResults() {
		rows = append(rows, []string{
			r.GetShard(), r.GetTablet(), fmt.Sprintf("%d of %d", r.GetStatementsDone(), len(res.GetStatements())),
			r.GetDuration().AsDuration().Round(time.Millisecond).String(), r.GetError(),
		})
	}
	return a.Table([]string{"SHARD", "TABLET", "DONE", "TOOK", "ERROR"}, rows)
}

func (a *App) userCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "user", Short: "Logins of the gateways", GroupID: console.GroupCluster, RunE: console.HelpOnly}
	cmd.AddCommand(a.userSet(), a.userList(), a.userDelete())
	return cmd
}

func (a *App) userSet() *cobra.Command {
	var keyspaces []string
	var passwordFile string
	var readOnly, noPassword bool
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Make or change a user", Args: console.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.SetUserRequest{Name: &args[0], ReadOnly: console.Given(cmd, "read-only", readOnly)}
			if cmd.Flags().Changed("keyspaces") {
				if strings.Join(keyspaces, "") == "" {
					return console.Usagef("--keyspaces names none: name them, or '*' for all")
				}
				if slices.Equal(keyspaces, []string{"*"}) {
					keyspaces = nil
				}
				req.Keyspaces = &controlv1.KeyspaceList{Names: keyspaces}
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
					return console.Usagef("%s has no password: --no-password takes the user's away", passwordFile)
				}
				req.Password = &password
			}
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Users.SetUser, req)
			if err != nil {
				return err
			}
			return a.Done(res, "user %s set", args[0])
		},
	}
	a.JSONFlag(cmd)
	cmd.Flags().StringVar(&passwordFile, "password-file", "", "file with the password, - for the standard input (a flag's value would be seen by other users of the machine)")
	cmd.Flags().StringSliceVar(&keyspaces, "keyspaces", nil, "the keyspaces that the user may use, '*' for all, as for a new user")
	cmd.Flags().BoolVar(&noPassword, "no-password", false, "log in without one")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "may only read")
	return cmd
}

func (a *App) userList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the users", Args: console.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Users.ListUsers, &controlv1.ListUsersRequest{})
			if err != nil {
				return err
			}
			if a.JSON {
				return a.PrintProto(res)
			}
			var rows [][]string
			for _, u := range res.GetUsers() {
				keyspaces := strings.Join(u.GetKeyspaces(), ",")
				if keyspaces == "" {
					keyspaces = "all"
				}
				rows = append(rows, []string{u.GetName(), fmt.Sprint(u.GetHasPassword()), keyspaces, fmt.Sprint(u.GetReadOnly())})
			}
			return a.Table([]string{"USER", "PASSWORD", "KEYSPACES", "READ ONLY"}, rows)
		},
	}
	a.JSONFlag(cmd)
	return cmd
}

func (a *App) userDelete() *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete NAME", Short: "Delete a user", Args: console.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := console.Call(cmd.Context(), a.Console, a.Control().Users.DeleteUser, &controlv1.DeleteUserRequest{Name: &args[0]})
			if err != nil {
				return err
			}
			return a.Done(res, "user %s deleted", args[0])
		},
	}
	a.JSONFlag(cmd)
	return cmd
}
