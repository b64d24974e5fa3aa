package cli

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
)

func (a *app) importCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import", Short: "Move databases in from any MySQL or MariaDB server",
		RunE: helpOnly,
		Long: "Move databases in from a server that you run or rent, while the application keeps running.\n" +
			"The server needs no agent, no plugin and no SUPER.\n\n" +
			"  1. import create            Copy the databases and users, and keep replicating changes.\n" +
			"                              Then connect the applications to a gateway, which forwards to the " +
			"source.\n  2. workflow rehearse        Compare the answers of both sides to real reads.\n" +
			"  3. workflow switch-traffic  Verify the copy and serve it. The source is kept up to date.\n" +
			"  4. workflow complete        Disconnect from the source, which keeps its tables.\n\n" +
			"Before that, `pelorus workflow reverse-traffic` switches back. See docs/guides/import.md.",
	}
	cmd.AddCommand(a.importCreate(), a.importSetSource())
	return cmd
}

// importSourceFlags holds the flags that say how to reach a source.
type importSourceFlags struct{ url, passwordFile, caFile string }

func (f *importSourceFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.url, "source", "",
		"mysql://USER@HOST:PORT/DATABASE,... (required); ?ssl-mode= takes the modes of the mysql client, and "+
			"defaults to VERIFY_IDENTITY unless the host is a loopback address")
	cmd.Flags().StringVar(&f.passwordFile, "password-file", "", "file with the password of the source's account")
	cmd.Flags().StringVar(&f.caFile, "source-ca", "",
		"PEM file with the CAs of the source's certificate (default: those of each host's system)")
}

func (f *importSourceFlags) login() (*controlv1.SourceLogin, error) {
	if f.url == "" {
		return nil, usagef("--source is required")
	}
	// This keeps a password in the URL from leaving the machine.
	if _, _, err := external.ParseURL(f.url, f.caFile != ""); err != nil {
		return nil, usagef("%v", err)
	}
	login := &controlv1.SourceLogin{Url: &f.url}
	if f.passwordFile != "" {
		text, err := os.ReadFile(f.passwordFile)
		if err != nil {
			return nil, fmt.Errorf("read --password-file: %w", err)
		}
		login.Password = new(strings.TrimRight(string(text), "\r\n"))
	}
	if f.caFile != "" {
		var err error
		if login.Ca, err = os.ReadFile(f.caFile); err != nil {
			return nil, fmt.Errorf("read --source-ca: %w", err)
		}
	}
	return login, nil
}

func (a *app) importCreate() *cobra.Command {
	var source importSourceFlags
	var opts operationFlags
	var keyspace string
	var vschemaFiles []string
	var skipUsers, replaceDefiners, earlyIndexes, noThrottle bool
	cmd := &cobra.Command{
		Use:   "create NAME --source URL --password-file FILE --keyspace KEYSPACE",
		Short: "Check a server, and start copying its databases into a keyspace",
		Long: "Check a server, and start copying its databases into a keyspace. They keep their names.\n\n" +
			"One report lists every missing privilege or setting with its fix. Nothing is written to the\n" +
			"source. Until the switch, gateways forward the statements on these databases to it.",
		Example: "  pelorus import create legacy --source mysql://admin@db.example.com:3306/shop \\\n" +
			"    --password-file password.txt --keyspace commerce --wait",
		Args: exactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			login, err := source.login()
			if err != nil {
				return err
			}
			if keyspace == "" {
				return usagef("--keyspace is required")
			}
			vschemas, err := readVSchemas(vschemaFiles, source.url)
			if err != nil {
				return err
			}
			req := &controlv1.CreateImportRequest{
				Id: new(keyspace + "." + strings.TrimPrefix(args[0], keyspace+".")), Source: login, Vschemas: vschemas,
				DryRun: &opts.dryRun, By: new(currentUser()), SkipUsers: &skipUsers, ReplaceDefiners: &replaceDefiners,
				EarlyIndexes: &earlyIndexes, NoThrottle: &noThrottle,
			}
			res, err := call(cmd.Context(), a, a.control().Imports.CreateImport, req)
			if err != nil {
				return a.printObstacles(err)
			}
			a.warn(res.GetWarnings()...)
			return a.reportCopy(cmd, opts, res, res.GetWorkflow(), res.GetSteps())
		},
	}
	a.jsonFlag(cmd)
	source.register(cmd)
	flags := cmd.Flags()
	flags.StringVar(&keyspace, "keyspace", "", "keyspace that gets the databases (required)")
	flags.StringArrayVar(&vschemaFiles, "vschema", nil,
		"[DATABASE=]FILE with a vschema, to copy tables straight to their shards; can be repeated")
	flags.BoolVar(&skipUsers, "skip-users", false, "do not copy the source's users")
	flags.BoolVar(&replaceDefiners, "replace-definers", false,
		"let substitute accounts become the definers of the source's triggers and events, if necessary")
	flags.BoolVar(&earlyIndexes, "early-indexes", false,
		"maintain secondary indexes during the copy instead of building them afterward")
	flags.BoolVar(&noThrottle, "no-throttle", false, "disable throttling (the copy may slow down the source)")
	opts.register(cmd, "wait until the initial copy is complete")
	return cmd
}

// readVSchemas reads the values of --vschema, by database. url must be valid.
func readVSchemas(values []string, url string) (map[string]string, error) {
	_, databases, _ := external.ParseURL(strings.Split(url, "?")[0], false)
	vschemas := map[string]string{}
	for _, value := range values {
		database, file, isNamed := strings.Cut(value, "=")
		if !isNamed {
			if len(databases) != 1 {
				return nil, usagef("with several databases, write --vschema DATABASE=FILE")
			}
			database, file = databases[0], value
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("read --vschema: %w", err)
		}
		vschemas[database] = string(text)
	}
	return vschemas, nil
}

func (a *app) importSetSource() *cobra.Command {
	var source importSourceFlags
	var dryRun, force bool
	cmd := &cobra.Command{
		Use:   "set-source NAME --source URL --password-file FILE",
		Short: "Give an import another address, account or password",
		Long: "Give an import another address, account or password for the same data: after a failover\n" +
			"to a new address, or to turn from a replica to its primary. With GTIDs the streams continue.\n" +
			"Without them, another server's tables are copied again.\n\n" +
			"Another server is refused while the current source accepts writes. If the new one lacks\n" +
			"transactions that were copied, the copy is replaced with its data; --dry-run warns of that.",
		Example: "  pelorus import set-source legacy --source mysql://admin@db2 --password-file password.txt",
		Args:    exactArgs("NAME"), ValidArgsFunction: completeFirstArg(a.workflowIDs([]string{imports.Kind})),
		RunE: func(cmd *cobra.Command, args []string) error {
			login, err := source.login()
			if err != nil {
				return err
			}
			w, err := a.findWorkflow(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Imports.SetImportSource,
				&controlv1.SetImportSourceRequest{Id: &w.id, Source: login, DryRun: &dryRun, Force: &force})
			if err != nil {
				return a.printObstacles(err)
			}
			a.warn(res.GetWarnings()...)
			if dryRun {
				return a.printOutcome(res, "the server can be the source of %s; nothing was changed", w.id)
			}
			return a.printOutcome(res, "changed the source of %s", w.id)
		},
	}
	a.jsonFlag(cmd)
	source.register(cmd)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only check the server")
	cmd.Flags().BoolVar(&force, "force", false,
		"accept a server that lacks transactions of the current source, and copy its tables again")
	return cmd
}

func (a *app) listImports(ctx context.Context) (*controlv1.ListImportsResponse, error) {
	return call(ctx, a, a.control().Imports.ListImports, new(controlv1.ListImportsRequest))
}

// importStatus returns nil for an import that has ended.
func (a *app) importStatus(ctx context.Context, id string) (*controlv1.ImportStatus, error) {
	res, err := a.listImports(ctx)
	for _, status := range res.GetImports() {
		if status.GetRecord().GetWorkflow() == id {
			return status, nil
		}
	}
	return nil, err
}

func servingSide(status *controlv1.ImportStatus) string {
	if status.GetRecord().GetSourceServes() {
		return "source"
	}
	return "keyspace"
}

// printImports prints the listed workflows, with the source of each unfinished import.
func (a *app) printImports(ctx context.Context, list *controlv1.ListWorkflowsResponse) error {
	res, err := a.listImports(ctx)
	if err != nil {
		return err
	}
	res.Imports = slices.DeleteFunc(res.Imports, func(status *controlv1.ImportStatus) bool {
		return !isListed(list, status.GetRecord().GetWorkflow())
	})
	if a.JSON {
		return a.printMerged(list, res)
	}
	var rows [][]string
	for _, w := range list.GetWorkflows() {
		var source, databases, side string
		for _, status := range res.GetImports() {
			if rec := status.GetRecord(); rec.GetWorkflow() == w.GetId() {
				source = external.Addr(rec.GetSource())
				databases = strings.Join(rec.GetDatabases().GetList(), ",")
				side = servingSide(status)
			}
		}
		rows = append(rows, []string{w.GetId(), workflowState(w), source, databases, side, workflowReason(w)})
	}
	return a.printTable([]string{"IMPORT", "STATE", "SOURCE", "DATABASES", "SERVED BY", "REASON"}, rows)
}

// showImportSource prints the source of an unfinished import, and the clients that write to it
// directly.
func (a *app) showImportSource(ctx context.Context, id string) error {
	status, err := a.importStatus(ctx, id)
	if status == nil {
		return err
	}
	source := status.GetRecord().GetSource()
	fmt.Fprintf(a.Out, "\nsource\n  %s@%s (%s %s)\n  served by the %s: %s\n", source.GetUser(),
		external.Addr(source), source.GetFlavor(), source.GetServerVersion(), servingSide(status),
		strings.Join(status.GetRecord().GetDatabases().GetList(), ", "))
	_, err = fmt.Fprintln(a.Out, "\nwrites to the source without a gateway\n  "+
		strings.Join(directWriteLines(status.GetDirectWrites()), "\n  "))
	return err
}

func directWriteLines(rec *reshardv1.DirectWrites) (lines []string) {
	for _, writer := range rec.GetWriters() {
		line := directwrites.Describe(writer)
		if writer.GetAfterSwitch() {
			line += "; the keyspace lacks these changes"
		}
		lines = append(lines, line)
	}
	switch {
	case rec.GetError() != "":
		lines = append(lines, "unknown at present: "+rec.GetError())
	case rec.GetReadAt() == nil:
		lines = append(lines, "unknown: the binlog has not been read yet")
	case len(lines) == 0:
		lines = append(lines, "none")
	}
	if gap := rec.GetGapAt(); gap != nil {
		lines = append(lines, "a part of the binlog before "+formatTime(gap)+" could not be read")
	}
	return lines
}
