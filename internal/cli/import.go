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
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
)

var importHelp = movementHelp{
	command: "import", exampleID: "legacy", source: "source server", target: "keyspace",
	cancel:      "Remove the copy from the keyspace, and leave the source as it was",
	unusedFlags: []string{"keep-routing-rules", "tablet-types"},
}

func (a *app) importCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import", Short: "Move databases in from any MySQL or MariaDB server", GroupID: groupCluster,
		RunE: helpOnly,
		Long: "Move databases in from a server that you run or rent, while the application keeps running.\n" +
			"The server needs no agent, no plugin and no SUPER.\n\n" +
			"  1. create          Copy the databases and users, and keep replicating changes.\n" +
			"                     Then connect the applications to a gateway, which forwards to the source.\n" +
			"  2. rehearse        Compare the answers of both sides to real reads.\n" +
			"  3. switch-traffic  Verify the copy and serve it. The source is kept up to date.\n" +
			"  4. complete        Disconnect from the source, which keeps its tables.\n\n" +
			"Before `complete`, `reverse-traffic` switches back. See docs/guides/import.md.",
	}
	h := importHelp
	cmd.AddCommand(a.importCreate(), a.importList())
	switchTraffic := a.movementSwitch(h)
	switchTraffic.Long = "Serve the databases from the keyspace.\n\nThe switch is refused while clients write to the " +
		"source without a gateway. Gateways buffer\nwrites for a moment. Afterward the source rejects writes, and " +
		"reverse replication keeps it\nup to date, so that `reverse-traffic` can switch back."
	switchTraffic.Example = h.example("switch-traffic", "--wait")
	cancel := a.movementCancel(h)
	cancel.Long = h.cancel + ".\n\nGateways then no longer forward to the source, so first connect the applications " +
		"to it again.\nThe copied users remain."
	cancel.Flags().Lookup("keep-data").Usage = "keep the copy, which gateways then serve; it has no triggers, and " +
		"its events are disabled"
	cancel.Flags().Lookup("force-unreachable").Usage = "finish even if the source is unreachable"
	for _, sub := range []*cobra.Command{
		a.importShow(), a.movementPause(h), a.movementResume(h), a.movementVerify(h), switchTraffic,
		a.movementReverse(h), a.importComplete(), cancel, a.importSetSource(),
		a.rehearseWorkflow("the imported copy", "pelorus import rehearse legacy"),
	} {
		cmd.AddCommand(a.byImportName(sub))
	}
	return cmd
}

// byImportName makes a command of a movement take the name of an import without its keyspace.
func (a *app) byImportName(cmd *cobra.Command) *cobra.Command {
	cmd.Use = strings.Replace(cmd.Use, "KEYSPACE.NAME", "NAME", 1)
	cmd.Args = exactArgs("NAME")
	importHelp.hideFlags(cmd)
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := a.importID(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		return run(cmd, []string{id})
	}
	return cmd
}

// importID returns the ID of the workflow that NAME or KEYSPACE.NAME stands for. An unfinished
// import hides the finished ones of that name.
func (a *app) importID(ctx context.Context, name string) (string, error) {
	if strings.Contains(name, ".") {
		return name, nil
	}
	for _, all := range []bool{false, true} {
		res, err := call(ctx, a, a.control().Workflows.ListWorkflows,
			&controlv1.ListWorkflowsRequest{Kind: new(imports.Kind), Finished: &all})
		if err != nil {
			return "", err
		}
		var ids []string
		for _, w := range res.GetWorkflows() {
			if strings.HasSuffix(w.GetId(), "."+name) && !slices.Contains(ids, w.GetId()) {
				ids = append(ids, w.GetId())
			}
		}
		if len(ids) > 1 {
			return "", usagef("several imports are named %s; use one of %s", name, strings.Join(ids, ", "))
		}
		if len(ids) == 1 {
			return ids[0], nil
		}
	}
	return "", errcode.New(errcode.RecordMissing, "import", name)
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

func (a *app) printWarnings(warnings []string) {
	for _, warning := range warnings {
		fmt.Fprintln(a.Err, "warning: "+warning)
	}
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
			a.printWarnings(res.GetWarnings())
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
		RunE: func(cmd *cobra.Command, args []string) error {
			login, err := source.login()
			if err != nil {
				return err
			}
			res, err := call(cmd.Context(), a, a.control().Imports.SetImportSource,
				&controlv1.SetImportSourceRequest{Id: &args[0], Source: login, DryRun: &dryRun, Force: &force})
			if err != nil {
				return a.printObstacles(err)
			}
			a.printWarnings(res.GetWarnings())
			if dryRun {
				return a.printOutcome(res, "the server can be the source of %s; nothing was changed", args[0])
			}
			return a.printOutcome(res, "changed the source of %s", args[0])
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

func (a *app) importList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the unfinished imports", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := a.listImports(cmd.Context())
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, status := range res.GetImports() {
				rec := status.GetRecord()
				rows = append(rows, []string{
					rec.GetWorkflow(), external.Addr(rec.GetSource()), strings.Join(rec.GetDatabases().GetList(), ","),
					servingSide(status),
				})
			}
			return a.printTable([]string{"IMPORT", "SOURCE", "DATABASES", "SERVED BY"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) importShow() *cobra.Command {
	cmd := a.movementShow()
	cmd.Short = "Show the progress of an import, and the clients that write to its source directly"
	show := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := show(cmd, args); err != nil || a.JSON {
			return err
		}
		status, err := a.importStatus(cmd.Context(), args[0])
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
	return cmd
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

func (a *app) importComplete() *cobra.Command {
	var opts operationFlags
	var keepBlock, force bool
	cmd := &cobra.Command{
		Use: "complete NAME", Short: "Stop reverse replication and disconnect from the source (irreversible)",
		Long: "Stop reverse replication and disconnect from the source.\n\nThe source keeps its tables and gets its " +
			"triggers back. Its events stay disabled. It accepts\nwrites again, which nothing reads, so shut it down " +
			"or pass --keep-write-block.",
		Example: importHelp.example("complete", "--wait"),
		RunE: func(cmd *cobra.Command, args []string) error {
			status, err := a.importStatus(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			for _, writer := range status.GetDirectWrites().GetWriters() {
				if writer.GetAfterSwitch() {
					a.printWarnings([]string{"only the source has these changes: " + directwrites.Describe(writer)})
				}
			}
			res, err := call(cmd.Context(), a, a.control().Reshards.CompleteReshard, &controlv1.CompleteReshardRequest{
				Id: &args[0], DryRun: &opts.dryRun, By: new(currentUser()),
				Args: &reshardv1.CompleteArgs{
					KeepWriteBlock:   flagIfSet(cmd, "keep-write-block", keepBlock),
					ForceUnreachable: flagIfSet(cmd, "force-unreachable", force),
				},
			})
			if err != nil {
				return err
			}
			return a.reportOperation(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "is completing")
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&keepBlock, "keep-write-block", false, "leave the triggers that reject writes on the source")
	cmd.Flags().BoolVar(&force, "force-unreachable", false, "finish even if the source is unreachable")
	opts.register(cmd, "wait until the import is complete")
	return cmd
}
