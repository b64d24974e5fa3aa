package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// restoreFlags select what a restore reads and where it ends.
type restoreFlags struct {
	from, cluster, toTime, before, backup string
	keyspaces                             []string
	allowDrift                            bool
}

func (r *restoreFlags) register(f *pflag.FlagSet) {
	f.StringVar(&r.toTime, "to-time", "", "restore to this RFC 3339 time (default: the latest archived commit)")
	f.StringVar(&r.before, "before", "",
		"restore to just before the transaction with this GTID (see pelorus backup find)")
	f.StringVar(&r.backup, "backup", "", "start from this backup (default: the newest before the restore point)")
	f.StringVar(&r.cluster, "cluster", "", "ID of the cluster to restore, if several have used the storage")
	f.BoolVar(&r.allowDrift, "allow-drift", false,
		"keep the restore point even if a schema change had reached only some shards")
	f.StringSliceVar(&r.keyspaces, "keyspaces", nil,
		"comma-separated keyspaces to which a restore of the whole cluster is limited")
}

func (r *restoreFlags) spec() (spec *backupv1.RestoreSpec, err error) {
	spec = &backupv1.RestoreSpec{
		Source: &backupv1.Source{Url: &r.from, Cluster: &r.cluster}, Keyspaces: r.keyspaces, Before: &r.before,
		Backup: &r.backup,
	}
	if r.allowDrift { // a repeated `up` compares its spec with the saved one, which may lack the field
		spec.AllowDrift = &r.allowDrift
	}
	if r.toTime != "" && r.before != "" {
		return nil, usagef("--to-time and --before cannot be combined")
	}
	if err := (storage.Config{URL: r.from}).Validate(); err != nil {
		return nil, usagef("%v", err)
	}
	spec.ToTime, err = parseInstant("to-time", r.toTime)
	return spec, err
}

func (a *app) backupRestore() *cobra.Command {
	var opts operationFlags
	var f restoreFlags
	var into, table, intoTable, intoDatabase string
	var all bool
	var replicas int
	cmd := &cobra.Command{
		Use: "restore DATABASE --table TABLE --into-table NEW | DATABASE --into-database NEW | " +
			"KEYSPACE --into NEW | --all",
		Short: "Restore a table, a database, a keyspace or a whole cluster to one instant",
		Example: "  pelorus backup restore commerce --table orders --into-table orders_old " +
			"--before 0-101-5512 --wait\n" +
			"  pelorus backup restore shop --into-database shop_old --to-time 2027-01-05T14:30:00Z --wait\n" +
			"  pelorus backup restore commerce --into commerce_old --to-time 2027-01-05T14:30:00Z --wait\n" +
			"  pelorus backup restore --all --dry-run",
		Long: "Restore a table, a database, a keyspace or a whole cluster to one instant.\n\nNo cross-shard " +
			"transaction is half restored. A time in the middle of a schema change\nis moved to before it, and the " +
			"copies of open workflows are removed; the notes say so.\nA restore never overwrites data.\n\n" +
			"--into-table and --into-database create the copy on the live shards. The agents\nrebuild the old " +
			"shards in scratch servers, and remove those afterward. A restored\ntable has no triggers and no " +
			"foreign keys. A restored database has all its objects,\nwith its events disabled.\n\n" +
			"--into creates a keyspace, and --all needs a cluster without keyspaces. --all also\nrestores the " +
			"users and routing rules. Both wait for empty tablets in each new shard;\n--dry-run lists the shards. " +
			"In a local cluster, the command starts those tablets itself.",
		Args: rangeArgs(0, 1, "at most one DATABASE or KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec, err := f.spec()
			isPart := table+intoTable+intoDatabase != ""
			namesOne := len(args) == 1 && !all && len(f.keyspaces) == 0
			wholeCluster := len(args) == 0 && into == "" && all
			switch {
			case err != nil:
				return err
			case (table == "") != (intoTable == ""):
				return usagef("--table and --into-table must be used together")
			case namesOne && isPart && into == "":
				spec.Part = &backupv1.Part{
					Database: &args[0], Table: &table, IntoDatabase: &intoDatabase, IntoTable: &intoTable,
				}
			case namesOne && !isPart && into != "":
				spec.Keyspaces = args
				spec.Into = &into
			case !wholeCluster || isPart:
				return usagef("specify DATABASE with --table and --into-table, DATABASE with --into-database, "+
					"KEYSPACE with --into, or --all; see `%s --help`", cmd.CommandPath())
			}
			res, err := call(cmd.Context(), a, a.control().Backups.RestoreBackup,
				&controlv1.RestoreBackupRequest{Spec: spec, DryRun: &opts.dryRun, By: new(currentUser())})
			if err != nil {
				return err
			}
			// A repeated request has no plan if the restore has finished.
			if res.GetPlan() != nil {
				fmt.Fprintln(a.Err, "restore point:", backup.FormatTime(res.GetPlan().GetPoint().AsTime()))
			}
			for _, note := range res.GetPlan().GetNotes() {
				fmt.Fprintln(a.Err, "note:", note)
			}
			if !opts.dryRun && spec.Into != nil && res.GetPlan() != nil {
				err := a.addLocalTablets(cmd, spec, res.GetPlan(), replicas)
				id := res.GetWorkflow().GetId()
				if errors.Is(err, progress.ErrTimeout) {
					return fmt.Errorf("%w\nthe restore continues when its tablets are ready: follow it with "+
						"`pelorus workflow show %s --wait`", localError(err), id)
				}
				if err != nil {
					return fmt.Errorf("workflow %s is waiting for tablets, which could not be started: %w; "+
						"cancel it with `pelorus workflow cancel %[1]s`", id, localError(err))
				}
			}
			return a.reportBackupWork(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "restore")
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the restored data can be used, and show the progress")
	f.register(cmd.Flags())
	cmd.Flags().StringVar(&table, "table", "", "table to restore, by the name that it had at the restore point")
	cmd.Flags().StringVar(&intoTable, "into-table", "", "name of the table to create")
	cmd.Flags().StringVar(&intoDatabase, "into-database", "",
		"name of the database to create; with --table, the existing database that gets the copy")
	cmd.Flags().StringVar(&into, "into", "", "name of the keyspace to create")
	cmd.Flags().BoolVar(&all, "all", false, "restore all keyspaces, users and routing rules into an empty cluster")
	cmd.Flags().StringVar(&f.from, "from", "",
		"backup URL to read (default: this cluster's archive in its own storage)")
	cmd.Flags().IntVar(&replicas, "replicas", -1,
		"replicas per shard that are started in a local cluster; -1 means as many as the original has")
	return cmd
}

// addLocalTablets starts the tablets of a restored keyspace if the control node is part of a local
// cluster.
func (a *app) addLocalTablets(cmd *cobra.Command, spec *backupv1.RestoreSpec, plan *backupv1.Plan, replicas int) error {
	u, err := url.Parse(a.controlURL())
	if err != nil {
		return err
	}
	local, ok := devcluster.FindAccess(u.Host)
	if !ok {
		return nil
	}
	shards := slices.Sorted(maps.Keys(backups.RestoredShards(spec, plan)))
	for i := range shards {
		shards[i] = strings.TrimPrefix(shards[i], spec.GetInto()+"/")
	}
	return devcluster.AddRestoreTablets(cmd.Context(), local.Dir, spec.GetKeyspaces()[0], spec.GetInto(), shards,
		replicas, a.waiting(a.Err))
}

func (a *app) backupFind() *cobra.Command {
	var from sourceFlags
	var since, until string
	req := &controlv1.FindTransactionsRequest{Limit: new(uint32)}
	cmd := &cobra.Command{
		Use: "find KEYSPACE [PATTERN]", Short: "Find a DDL statement or bulk change in the archived binlogs",
		Example: "  pelorus backup find commerce 'DROP TABLE'\n  pelorus backup find commerce 'DELETE FROM orders'",
		Long: "Find a DDL statement or bulk change in the archived binlogs.\n\nPATTERN is a regular expression " +
			"that ignores case. A transaction that updates or\ndeletes at least 100 rows in total is listed as " +
			"UPDATE or DELETE FROM with its\nfirst table. Pass a GTID to `pelorus backup restore --before`, which " +
			"also omits the\nsame statement on the other shards.",
		Args: rangeArgs(1, 2, "a KEYSPACE and optionally a PATTERN"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			req.Keyspace, req.Match = &args[0], new(strings.Join(args[1:], ""))
			if req.Since, err = parseInstant("since", since); err != nil {
				return err
			}
			if req.Until, err = parseInstant("until", until); err != nil {
				return err
			}
			var res *controlv1.FindTransactionsResponse
			var archive backup.Archive
			if from.URL == "" {
				res, err = call(cmd.Context(), a, a.control().Backups.FindTransactions, req)
			} else if archive, err = from.open(cmd.Context(), cmp.Or(req.Until, req.Since)); err == nil {
				res, err = backups.Find(cmd.Context(), archive, req)
			}
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			var rows [][]string
			for _, t := range res.GetTransactions() {
				// The text comes from users, and must not control the terminal.
				text := strings.Join(strings.FieldsFunc(t.GetText(), func(r rune) bool {
					return unicode.IsSpace(r) || unicode.IsControl(r)
				}), " ")
				rows = append(rows, []string{
					backup.FormatTime(t.GetTime().AsTime()), t.GetShard(), t.GetGtid(), t.GetDatabase(),
					fmt.Sprintf("%.120s", text),
				})
			}
			return a.printTable([]string{"TIME", "SHARD", "GTID", "DATABASE", "STATEMENT"}, rows)
		},
	}
	a.jsonFlag(cmd)
	from.register(cmd)
	cmd.Flags().StringVar(&since, "since", "", "search only after this RFC 3339 time")
	cmd.Flags().StringVar(&until, "until", "", "search only before this RFC 3339 time")
	cmd.Flags().Uint32Var(req.Limit, "limit", 100, "number of newest matches to list")
	return cmd
}

// applyBackups sets the storage and the restore of `up`.
func (f *upFlags) applyBackups(changed func(string) bool, o *devcluster.Options) (err error) {
	if o.Backup = f.backup; o.Backup.KeyFile != "" {
		if o.Backup.KeyFile, err = readableFile(o.Backup.KeyFile); err != nil {
			return fmt.Errorf("--backup-key-file: %w", err)
		}
	}
	if err := o.Backup.Validate(); err != nil {
		return err
	}
	if f.restore.from == "" {
		if slices.ContainsFunc([]string{"to-time", "before", "backup", "cluster", "keyspaces", "allow-drift"},
			changed) {
			return errors.New("--to-time, --before, --backup, --cluster, --keyspaces and --allow-drift " +
				"need --restore-from")
		}
		return nil
	}
	if slices.ContainsFunc([]string{"keyspace", "shards", "schema", "vschema"}, changed) {
		return errors.New("--restore-from takes the keyspaces from the backup; select some with --keyspaces")
	}
	if changed("replicas") {
		o.Replicas = &f.replicas
	}
	o.Restore, err = f.restore.spec()
	return err
}

// fillFromBackup replaces the data of a new local tablet with the shard's backup.
func (a *app) fillFromBackup(cmd *cobra.Command, dir, alias string) error {
	local, err := devcluster.ReadAccess(dir)
	if err != nil {
		return localError(err)
	}
	a.ControlAddr = local.Control
	a.waits = true
	res, err := call(cmd.Context(), a, a.control().Fleet.CloneTablet,
		&controlv1.CloneTabletRequest{Alias: &alias, Donor: new(backup.Donor), By: new(currentUser())})
	if err != nil {
		return err
	}
	w, err := a.follow(cmd, res.GetWorkflow())
	if err != nil {
		return err
	}
	return outcomeError(w, false)
}
