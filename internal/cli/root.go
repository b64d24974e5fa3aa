// Package cli implements the pelorus command line: the server roles (`pelorus run gateway`), the
// client of the control API (`pelorus keyspace list`), the local cluster (`pelorus up`) and offline
// tools (`pelorus vschema vindex map`).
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
	a.flushWarnings()
	return exitCode(err)
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "pelorus",
		Short: "Run many MySQL or MariaDB servers as one sharded database",
		Long: "Pelorus runs many MySQL or MariaDB servers as one sharded database.\n\nTo get started, run " +
			"`pelorus up`, which starts a complete cluster on this machine.\nCluster commands connect to a control " +
			"node (--control), and SQL commands connect\nto a gateway (--gateway).\n\nExit codes: 0 success, 1 " +
			"failure, 2 invalid usage, 3 refused because of the\ncluster's state, 4 timeout.\n\n" +
			"For shell completion, see `pelorus completion --help`.",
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
	flags.BoolVar(&a.Verbose, "verbose", false, "print the steps of a long operation, and not only its progress")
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
	a.addCommands(root)
	a.addCompletions(root)
	return root
}

// addCommands adds the top-level commands, under the tasks by which the help lists them.
func (a *app) addCommands(root *cobra.Command) {
	task := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
		}
		root.AddCommand(commands...)
	}
	task("Try it on this machine", a.upCommand("pelorus up"), a.downCommand("pelorus down"), a.localCommand())
	task("Work with data", a.sqlCommand(), a.explainCommand(), a.databaseCommand(), a.schemaCommand(),
		a.vschemaCommand(), a.userCommand())
	task("Move data in, around and out", a.importCommand(), a.reshardCommand(), a.workflowCommand(),
		group("changes", "Stream row changes to other systems, as JSON or as a binlog",
			a.feedCommand(), a.binlogCommand()))
	task("Find problems", a.statusCommand(), a.doctorCommand(), a.queriesCommand(), a.verifyCommand())
	task("Recover from mistakes and failures", a.undoCommand(), a.backupCommand(), a.reparentCommand(),
		a.orchestratorCommand())
	topology := group("topo", "Export, import and rebuild the topology",
		a.topoExportCommand(), a.topoImportCommand(), a.topoResumeCommand())
	task("Deploy and upgrade", a.applyCommand(), a.hostCommand(), a.versionCommand(),
		group("cluster", "Monitor the cluster, follow rollouts and upgrades, and save its state",
			a.topCommand(), a.specCommand(), a.upgradeCommand(), a.supportBundleCommand(), topology),
		group("security", "Manage certificates, internal passwords, API tokens and the audit log",
			a.certsCommand(), a.credentialsCommand(), a.tokenCommand(), a.auditCommand(),
			a.loginCommand(), a.logoutCommand()))
	task("Manage the parts by hand", a.keyspaceCommand(), a.shardCommand(), a.tabletCommand(),
		group("run", "Run a server process in the foreground",
			a.gatewayCommand(), a.tabletRole(), a.controlCommand(), a.topoCommand(), a.hostRun()))
}

// group returns a command that only holds subcommands.
func group(name, short string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: short, RunE: helpOnly}
	cmd.AddCommand(commands...)
	return cmd
}
