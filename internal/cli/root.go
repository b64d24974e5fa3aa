// Package cli implements the pelorus command line: the server roles (`pelorus gateway`), the client
// of the control API (`pelorus keyspace list`), the local cluster (`pelorus up`) and offline tools
// (`pelorus vindex map`).
//
// Commands parse arguments, call the API, print the result and map errors to exit codes. All
// decisions about the cluster are made by the control node.
package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/request"
)

// Main runs the command line and returns the exit code. SIGINT, SIGTERM and SIGHUP (unless ignored,
// as under nohup) cancel the command's context. A second signal terminates the process.
func Main(args []string, in io.Reader, out, errOut io.Writer) int {
	signals := []os.Signal{syscall.SIGINT, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	defer stop()
	context.AfterFunc(ctx, stop)
	return Run(ctx, args, in, out, errOut)
}

// Run is like Main but does not handle signals.
func Run(ctx context.Context, args []string, in io.Reader, out, errOut io.Writer) int {
	a := &app{Name: os.Args[0], In: in, Out: out, Err: errOut}
	root := a.root()
	root.SetArgs(escapeKeyRanges(args))
	root.SetIn(in)
	root.SetOut(out)
	root.SetErr(errOut)
	err := root.ExecuteContext(ctx)
	if err != nil {
		fmt.Fprintln(errOut, formatError(err))
	}
	return exitCode(err)
}

// Command groups in the help output.
const (
	groupLocal   = "local"
	groupCluster = "cluster"
	groupSQL     = "sql"
	groupRoles   = "roles"
)

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "pelorus",
		Short: "Run many MySQL or MariaDB servers as one sharded database",
		Long: "Pelorus runs many MySQL or MariaDB servers as one sharded database.\n\nTo get started, run " +
			"`pelorus up`, which starts a complete cluster on this machine.\nCluster commands connect to a control " +
			"node (--control), and SQL commands connect\nto a gateway (--gateway).\n\nExit codes: 0 success, 1 " +
			"failure, 2 invalid usage, 3 refused because of the\ncluster's state, 4 timeout.",
		SilenceUsage:  true,
		SilenceErrors: true,
		Args:          cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usagef("unknown command %q; see `pelorus help`", args[0])
			}
			return cmd.Help()
		},
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return usagef("%v; see `%s --help`", err, cmd.CommandPath())
	})
	root.CompletionOptions.HiddenDefaultCmd = true
	root.AddGroup(&cobra.Group{ID: groupLocal, Title: "Local cluster:"},
		&cobra.Group{ID: groupCluster, Title: "Cluster management:"},
		&cobra.Group{ID: groupSQL, Title: "SQL:"}, &cobra.Group{ID: groupRoles, Title: "Server roles:"})
	flags := root.PersistentFlags()
	flags.StringVar(&a.ControlAddr, "control", envOr("PELORUS_CONTROL", defaultControl),
		"HOST:PORT of a control node (env PELORUS_CONTROL)")
	flags.StringVar(&a.Token, "token", "", "authentication token for the control API (env PELORUS_TOKEN)")
	flags.StringVar(&a.CA, "control-ca", envOr("PELORUS_CA", ""),
		"PEM file of the CAs that verify the control node; enables TLS (env PELORUS_CA)")
	flags.StringVar(&a.Cert, "control-cert", envOr("PELORUS_CERT", ""),
		"client certificate to use instead of a token (env PELORUS_CERT)")
	flags.StringVar(&a.Key, "control-key", envOr("PELORUS_KEY", ""), "private key of --control-cert (env PELORUS_KEY)")
	flags.DurationVar(&a.Timeout, "timeout", 0,
		"stop waiting after this long, and leave the work running (default: wait while it makes progress)")
	flags.StringVar(&a.RequestID, "request-id", "",
		"identify the command, so that repeating it finishes its work instead of starting it again")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		a.waits, _ = cmd.Flags().GetBool("wait") // false for a command without the flag
		if a.Timeout < 0 {
			return usagef("--timeout must not be negative")
		}
		// Each call appends its number to the ID.
		if err := request.CheckID(a.RequestID + ".999999"); err != nil {
			return usagef("--request-id: %v", err)
		}
		return nil
	}
	// These are shortcuts for `local up` and `local down`.
	up, down := a.upCommand("pelorus up"), a.downCommand("pelorus down")
	up.GroupID, down.GroupID = groupLocal, groupLocal
	root.AddCommand(up, down, a.localCommand())
	root.AddCommand(a.databaseCommand(), a.moveDatabaseCommand(), a.trashCommand())
	root.AddCommand(a.statusCommand(), a.doctorCommand(), a.keyspaceCommand(), a.shardCommand(), a.tabletCommand(),
		a.transactionCommand(), a.vschemaCommand(),
		a.routingRulesCommand(), a.schemaCommand(), a.reparentCommand(), a.userCommand())
	root.AddCommand(a.migrationCommand(), a.applyCommand(), a.specCommand())
	root.AddCommand(a.workflowCommand(), a.recoveryCommand(), a.orchestratorCommand(), a.maintenanceCommand(),
		a.topCommand(), a.verifyCommand(), a.indexCommand())
	root.AddCommand(a.reshardCommand(), a.moveTablesCommand(), a.materializeCommand(), a.streamCommand(),
		a.changesCommand(), a.binlogCommand(), a.backupCommand(), a.importCommand())
	root.AddCommand(a.sqlCommand(), a.explainCommand(), a.queriesCommand(), a.activityCommand(), a.undoCommand(),
		a.vindexCommand())
	root.AddCommand(a.gatewayCommand(), a.controlCommand(), a.topoCommand())
	root.AddCommand(a.hostCommand(), a.certsCommand(), a.tokenCommand(), a.auditCommand())
	root.AddCommand(a.credentialsCommand(), a.versionCommand(), a.upgradeCommand(), a.supportBundleCommand())
	return root
}
