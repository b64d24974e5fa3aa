package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	backupKeyHelp = "age identity file that encrypts the backups (see pelorus backup keygen)"
)

// backupFlags adds the flags that locate the backup storage.
func backupFlags(f *pflag.FlagSet, cfg *storage.Config) {
	f.StringVar(&cfg.URL, "backup-url", "",
		"backup storage, file:///DIRECTORY or s3://BUCKET/PREFIX; turns on binlog archiving")
	f.StringVar(&cfg.KeyFile, "backup-key-file", "", backupKeyHelp)
}

func (a *app) backupCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "backup", Short: "Create, verify and restore backups", RunE: helpOnly,
		Long: "Create, verify and restore backups.\n\nWith --backup-url on all agents and control nodes, each " +
			"primary archives its binlog\ncontinuously. A backup and the binlogs after it restore all shards to any " +
			"one instant.\nUse `pelorus workflow` to pause, resume or cancel an operation. See\n" +
			"docs/guides/backups.md.",
	}
	cmd.AddCommand(a.backupCreate(), a.backupList(), a.backupShow(), a.backupVerify(), a.backupFind(),
		a.backupRestore(), a.backupSchedule(), a.backupPrune(), a.backupDelete(), a.backupKeygen(), a.backupShardKey())
	return cmd
}

// reportBackupWork reports on a backup workflow or its dry run.
func (a *app) reportBackupWork(
	cmd *cobra.Command, opts operationFlags, res proto.Message, w *workflowv1.Workflow, steps []*controlv1.Step,
	what string,
) (err error) {
	switch {
	case opts.dryRun, opts.wait && a.JSON:
		return a.reportOperation(cmd, opts, res, w, steps, "")
	case !opts.wait:
		return a.reportStarted(cmd, res, w, what)
	}
	if w, err = a.follow(cmd, w); err != nil {
		return err
	}
	if err := outcomeError(w, false); err != nil {
		return err
	}
	result, _ := workflow.Facts(w.GetFacts()).Text(backups.FactResult)
	_, err = fmt.Fprintln(a.Out, result)
	return err
}

func (a *app) backupCreate() *cobra.Command {
	var opts operationFlags
	req := &controlv1.CreateBackupRequest{
		DryRun: &opts.dryRun, Limits: &backupv1.Limits{BytesPerSecond: new(uint64), ParallelShards: new(uint32)},
	}
	cmd := &cobra.Command{
		Use: "create KEYSPACE", Short: "Back up all shards of a keyspace", Args: exactArgs("KEYSPACE"),
		Example: "  pelorus backup create commerce --wait",
		Long: "Back up all shards of a keyspace, without stopping writes.\n\nEach shard is copied from " +
			"a replica if it has a healthy one. MySQL makes a temporary\ncopy on that host if the disk has room, " +
			"and otherwise streams to the storage. An\ninterrupted upload resumes.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Keyspace, req.By = &args[0], new(currentUser())
			res, err := call(cmd.Context(), a, a.control().Backups.CreateBackup, req)
			if err != nil {
				return err
			}
			return a.reportBackupWork(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "backup")
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the backup is complete, and show its progress")
	cmd.Flags().StringSliceVar(&req.Tablets, "tablets", nil, "comma-separated tablets to copy for their shards")
	cmd.Flags().Var(newSizeValue(req.Limits.BytesPerSecond), "bandwidth",
		"bytes per second to copy from each shard, such as 100MiB (default: the control node's --backup-bandwidth)")
	cmd.Flags().Uint32Var(req.Limits.ParallelShards, "parallel-shards", 0,
		"number of shards to copy at once (default: the control node's --backup-parallel-shards)")
	req.Limits.NoLocalCopy = cmd.Flags().Bool("no-local-copy", false,
		"stream MySQL servers to the storage even if their disks have room for a temporary copy")
	return cmd
}

// sourceFlags select a storage to read instead of the control node's.
type sourceFlags struct {
	storage.Config
	cluster string
}

func (s *sourceFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&s.URL, "from", "", "read this backup URL directly, without a control node")
	cmd.Flags().StringVar(&s.KeyFile, "backup-key-file", "", "key of the storage in --from")
	cmd.Flags().StringVar(&s.cluster, "cluster", "", "ID of the cluster in --from (default: the one that ran last)")
}

// open returns the archive of the cluster that ran at a time, or that ran last if at is nil.
func (s *sourceFlags) open(ctx context.Context, at *timestamppb.Timestamp) (backup.Archive, error) {
	repo, err := storage.Open(s.Config)
	if err != nil {
		return backup.Archive{}, usagef("%v", err)
	}
	return backup.OpenArchive(ctx, repo, s.cluster, at)
}

func (a *app) listBackups(
	ctx context.Context, from sourceFlags, keyspace string,
) (*controlv1.ListBackupsResponse, error) {
	if from.URL != "" {
		archive, err := from.open(ctx, nil)
		if err != nil {
			return nil, err
		}
		return backups.List(ctx, archive, keyspace)
	}
	res, err := call(ctx, a, a.control().Backups.ListBackups, &controlv1.ListBackupsRequest{Keyspace: &keyspace})
	if err == nil && res.Url == nil {
		return nil, &codedError{Code: exitRefused, Err: errcode.New(errcode.BackupsOff, "the cluster")}
	}
	return res, err
}

func (a *app) backupList() *cobra.Command {
	var from sourceFlags
	cmd := &cobra.Command{
		Use: "list [KEYSPACE]", Short: "List backups and the restorable time ranges",
		Example: "  pelorus backup list commerce\n  pelorus backup list --from s3://backups/prod",
		Args:    rangeArgs(0, 1, "at most one KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := a.listBackups(cmd.Context(), from, strings.Join(args, ""))
			if err != nil {
				return err
			}
			if a.JSON {
				return a.printProto(res)
			}
			return a.printBackups(res)
		},
	}
	a.jsonFlag(cmd)
	from.register(cmd)
	return cmd
}

func (a *app) printBackups(res *controlv1.ListBackupsResponse) error {
	encryption := map[bool]string{true: "encrypted", false: "not encrypted"}[res.GetEncrypted()]
	fmt.Fprintf(a.Out, "storage %s (%s), cluster %s\n\n", res.GetUrl(), encryption, res.GetCluster())
	var list, ranges [][]string
	var notes []string
	for _, k := range res.GetKeyspaces() {
		for _, b := range k.GetBackups() {
			m := b.GetManifest()
			list = append(list, []string{
				m.GetId(), formatTime(m.GetFinishedAt()), strconv.Itoa(len(m.GetBases())), formatSize(b.GetBytes()),
				formatSize(b.GetStoredBytes()), formatVerification(b.GetVerification()),
			})
		}
		lag := ""
		for longest, i := time.Duration(-1), 0; i < len(k.GetArchives()); i++ {
			s := k.GetArchives()[i]
			if d := s.GetLag().AsDuration(); s.Lag != nil && d > longest {
				longest, lag = d, d.Round(100*time.Millisecond).String()
			}
			if s.Problem != nil {
				notes = append(notes,
					fmt.Sprintf("%s/%s is not archived: %s", k.GetKeyspace(), s.GetShard(), s.GetProblem()))
			}
		}
		for _, r := range k.GetRestorable() {
			ranges = append(ranges, []string{
				k.GetKeyspace(), backup.FormatTime(r.GetFrom().AsTime()), backup.FormatTime(r.GetTo().AsTime()), lag,
			})
		}
		if len(k.GetRestorable()) == 0 {
			ranges = append(ranges, []string{k.GetKeyspace(), "", "", lag})
		}
		if k.Schedule != nil {
			notes = append(notes, formatSchedule(k.GetKeyspace(), k.GetSchedule(), k.GetNextBackupAt()))
		}
	}
	for _, c := range res.GetOtherClusters() {
		notes = append(notes, fmt.Sprintf(
			"cluster %s archived here from %s to %s; read it with --from URL --cluster %[1]s",
			c.GetId(), formatTime(c.GetActive().GetFrom()), formatTime(c.GetActive().GetTo())))
	}
	err := a.printTable([]string{"BACKUP", "FINISHED", "SHARDS", "SIZE", "STORED", "VERIFIED"}, list)
	fmt.Fprintln(a.Out)
	err = errors.Join(err, a.printTable([]string{"KEYSPACE", "RESTORABLE FROM", "TO", "ARCHIVE LAG"}, ranges))
	if len(notes) > 0 {
		fmt.Fprintf(a.Out, "\n%s\n", strings.Join(notes, "\n"))
	}
	return err
}

func formatSize(n uint64) string { return strings.ReplaceAll(humanize.IBytes(n), " ", "") }

func formatVerification(v *backupv1.Verification) string {
	switch {
	case v == nil:
		return "never"
	case v.GetDamaged():
		return "damaged"
	case v.Error != nil:
		return "failed"
	}
	return formatTime(v.GetAt())
}

func formatSchedule(keyspace string, s *topov1.BackupSchedule, next *timestamppb.Timestamp) string {
	text := fmt.Sprintf("%s is backed up on schedule %q", keyspace, s.GetWhen())
	if next != nil {
		text += ", next at " + formatTime(next)
	}
	if s.GetVerify() {
		text += "; each backup is verified"
	}
	if s.Keep != nil {
		text += fmt.Sprintf("; the newest %d are kept", s.GetKeep())
	}
	if s.KeepFor != nil {
		text += fmt.Sprintf("; the last %s stay restorable", s.GetKeepFor().AsDuration())
	}
	return text
}

func (a *app) backupShow() *cobra.Command {
	var from sourceFlags
	cmd := &cobra.Command{
		Use: "show BACKUP|KEYSPACE", Short: "Show a backup, or a keyspace's newest backup", Args: exactArgs("BACKUP"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, _, isID := strings.Cut(args[0], ".")
			res, err := a.listBackups(cmd.Context(), from, keyspace)
			if err != nil {
				return err
			}
			var found *controlv1.Backup
			for _, b := range res.GetKeyspaces()[0].GetBackups() {
				if !isID || b.GetManifest().GetId() == args[0] {
					found = b
				}
			}
			switch {
			case found == nil:
				return &codedError{Code: exitRefused, Err: fmt.Errorf("%s names no complete backup; "+
					"`pelorus workflow list` shows those in progress", args[0])}
			case a.JSON:
				return a.printProto(found)
			}
			m, v := found.GetManifest(), found.GetVerification()
			fmt.Fprintf(a.Out, "backup %s\nstarted %s, finished %s\nverified: %s\n\n", m.GetId(),
				formatTime(m.GetStartedAt()), formatTime(m.GetFinishedAt()),
				strings.TrimSuffix(formatVerification(v)+": "+v.GetError(), ": "))
			var rows [][]string
			for _, b := range m.GetBases() {
				rows = append(rows, []string{
					b.GetShard().GetName(), b.GetTablet(), b.GetServerVersion(), formatSize(b.GetStream().GetBytes()),
					formatSize(b.GetStream().GetStoredBytes()), backup.FormatTime(b.GetReadyAt().AsTime()),
				})
			}
			return a.printTable([]string{"SHARD", "TABLET", "SERVER", "SIZE", "STORED", "DATA AS OF"}, rows)
		},
	}
	a.jsonFlag(cmd)
	from.register(cmd)
	return cmd
}

func (a *app) backupVerify() *cobra.Command {
	var opts operationFlags
	spec := new(backupv1.VerifySpec)
	cmd := &cobra.Command{
		Use: "verify BACKUP|KEYSPACE", Short: "Restore a backup into scratch servers and check it",
		Example: "  pelorus backup verify commerce --wait", Args: exactArgs("BACKUP or KEYSPACE"),
		Long: "Restore a backup, or a keyspace's newest backup, into scratch servers and check it.\n\nFor each " +
			"shard, an agent restores the files next to its own server, replays the\narchived binlog to its end, and " +
			"runs CHECK TABLE on every table. Its host needs\nfree disk space for that copy. Restores skip a backup " +
			"that is found damaged.",
		RunE: func(cmd *cobra.Command, args []string) error {
			spec.Keyspace = &args[0]
			if strings.Contains(args[0], ".") {
				spec.Keyspace, spec.Id = nil, &args[0]
			}
			res, err := call(cmd.Context(), a, a.control().Backups.VerifyBackup,
				&controlv1.VerifyBackupRequest{Spec: spec, DryRun: &opts.dryRun, By: new(currentUser())})
			if err != nil {
				return err
			}
			return a.reportBackupWork(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "verification")
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait for the result, and exit with a nonzero code if the backup fails")
	cmd.Flags().StringSliceVar(&spec.Tablets, "tablets", nil,
		"comma-separated tablets whose hosts run the scratch servers (default: a replica of each shard)")
	return cmd
}

// parseDays parses a positive Go duration, or a number of days such as 7d.
func parseDays(flag, text string) (time.Duration, error) {
	hours, isDays := strings.CutSuffix(text, "d")
	d, err := time.ParseDuration(text)
	if isDays {
		d, err = time.ParseDuration(hours + "h")
		d = min(d, 100_000*time.Hour) * 24
	}
	if err != nil || d <= 0 {
		return 0, usagef("--%s %s: use a positive duration such as 90m, 12h or 7d", flag, text)
	}
	return d, nil
}

// retentionFlags are the flags that say which backups to keep.
type retentionFlags struct {
	keep    uint32
	keepFor string
}

func (r *retentionFlags) register(cmd *cobra.Command) {
	cmd.Flags().Uint32Var(&r.keep, "keep", 0, "number of newest backups to keep; older ones are deleted")
	cmd.Flags().StringVar(&r.keepFor, "keep-for", "",
		"period that stays restorable, such as 7d; older backups and binlogs are deleted")
}

func (r *retentionFlags) parse(cmd *cobra.Command) (*uint32, *durationpb.Duration, error) {
	keep := flagIfSet(cmd, "keep", r.keep)
	if keep != nil && r.keep == 0 {
		return nil, nil, usagef("--keep must be at least 1")
	}
	if r.keepFor == "" {
		return keep, nil, nil
	}
	d, err := parseDays("keep-for", r.keepFor)
	return keep, durationpb.New(d), err
}

func (a *app) backupSchedule() *cobra.Command {
	var retention retentionFlags
	var every, cron string
	var verify, off, dryRun bool
	cmd := &cobra.Command{
		Use: "schedule KEYSPACE", Short: "Set or remove a keyspace's backup schedule and retention",
		Example: "  pelorus backup schedule commerce --cron '0 3 * * *' --keep-for 14d --verify\n" +
			"  pelorus backup schedule commerce --every 6h --keep 8\n  pelorus backup schedule commerce --off",
		Args: exactArgs("KEYSPACE"),
		Long: "Set or remove a keyspace's backup schedule and retention.\n\nThe flags replace the whole schedule. A " +
			"keyspace without a backup gets its first one\nat once. Without --keep or --keep-for, nothing is " +
			"deleted. `pelorus backup list`\nshows the schedule.",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			given := 0
			for _, set := range []bool{every != "", cron != "", off} {
				if set {
					given++
				}
			}
			if given != 1 {
				return usagef("specify one of --every, --cron and --off; `pelorus backup list` shows the schedule")
			}
			req := &controlv1.SetBackupScheduleRequest{Keyspace: &args[0], DryRun: &dryRun}
			if every != "" {
				d, err := parseDays("every", every)
				cron = "@every " + d.String()
				if err != nil {
					return err
				}
			}
			if !off {
				req.Schedule = &topov1.BackupSchedule{When: &cron, Verify: &verify}
				if req.Schedule.Keep, req.Schedule.KeepFor, err = retention.parse(cmd); err != nil {
					return err
				}
			}
			res, err := call(cmd.Context(), a, a.control().Backups.SetBackupSchedule, req)
			if err != nil {
				return err
			}
			text := args[0] + " has no backup schedule; its binlogs are still archived"
			if !off {
				text = formatSchedule(args[0], req.GetSchedule(), res.GetNextBackupAt())
			}
			return a.printOutcome(res, "%s%s", text, map[bool]string{true: "\nnothing was changed"}[dryRun])
		},
	}
	a.jsonFlag(cmd)
	retention.register(cmd)
	cmd.Flags().StringVar(&every, "every", "", "interval between backups, such as 6h or 1d")
	cmd.Flags().StringVar(&cron, "cron", "", "times of the backups as a five-field cron expression in UTC")
	cmd.Flags().BoolVar(&verify, "verify", false, "verify each backup before older ones are deleted")
	cmd.Flags().BoolVar(&off, "off", false, "remove the schedule")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "check the schedule without saving it")
	return cmd
}

func (a *app) prune(cmd *cobra.Command, opts operationFlags, spec *backupv1.PruneSpec) error {
	res, err := call(cmd.Context(), a, a.control().Backups.PruneBackups,
		&controlv1.PruneBackupsRequest{Spec: spec, DryRun: &opts.dryRun, By: new(currentUser())})
	if err != nil {
		return err
	}
	return a.reportBackupWork(cmd, opts, res, res.GetWorkflow(), res.GetSteps(), "prune")
}

func (a *app) backupPrune() *cobra.Command {
	var opts operationFlags
	var retention retentionFlags
	cmd := &cobra.Command{
		Use: "prune KEYSPACE", Short: "Delete old backups and the binlogs that only they need",
		Example: "  pelorus backup prune commerce --keep 3 --dry-run", Args: exactArgs("KEYSPACE"),
		Long: "Delete old backups and the binlogs that only they need.\n\nThe times before the oldest remaining " +
			"backup can no longer be restored. The newest\nusable backup is always kept. The retention defaults to " +
			"that of the schedule.\nWithout any, only the objects of interrupted backups are deleted.",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			spec := &backupv1.PruneSpec{Keyspace: &args[0]}
			if spec.Keep, spec.KeepFor, err = retention.parse(cmd); err != nil {
				return err
			}
			return a.prune(cmd, opts, spec)
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the objects are deleted")
	retention.register(cmd)
	return cmd
}

func (a *app) backupDelete() *cobra.Command {
	var opts operationFlags
	var force bool
	cmd := &cobra.Command{
		Use: "delete BACKUP", Short: "Delete one backup, but no archived binlogs", Args: exactArgs("BACKUP"),
		Example: "  pelorus backup delete commerce.backup-20270105T030000-000000",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.prune(cmd, opts, &backupv1.PruneSpec{Id: &args[0], Force: &force})
		},
	}
	a.jsonFlag(cmd)
	opts.register(cmd, "wait until the backup is deleted")
	cmd.Flags().BoolVar(&force, "force", false,
		"also delete a keyspace's only usable backup (its data may become unrecoverable)")
	return cmd
}

func (a *app) backupKeygen() *cobra.Command {
	return &cobra.Command{
		Use: "keygen FILE", Short: "Create a key for encrypted backups", Args: exactArgs("FILE"),
		Example: "  pelorus backup keygen /etc/pelorus/backup.key",
		Long: "Create a key for encrypted backups.\n\nThe file is an age identity. Give it to all control nodes " +
			"with --backup-key-file,\nand keep a copy outside the cluster. Without it, nothing can be restored. " +
			"Agents need\nonly the keys of their shard; see pelorus backup shard-key.",
		RunE: func(_ *cobra.Command, args []string) error {
			if err := storage.GenerateKey(args[0]); err != nil {
				return err
			}
			_, err := fmt.Fprintf(a.Out, "wrote %s; keep a copy outside the cluster\n", args[0])
			return err
		},
	}
}

// parseInstant parses an RFC 3339 time. It returns nil for "".
func parseInstant(flag, text string) (*timestamppb.Timestamp, error) {
	t, err := time.Parse(time.RFC3339Nano, cmp.Or(text, time.Time{}.Format(time.RFC3339)))
	if err != nil {
		return nil, usagef("--%s %s: use RFC 3339 with a time zone, such as 2027-01-05T14:30:00Z", flag, text)
	}
	if text == "" {
		return nil, nil
	}
	return timestamppb.New(t), nil
}

func (a *app) backupShardKey() *cobra.Command {
	return &cobra.Command{
		Use: "shard-key FILE KEYSPACE/SHARD OUTPUT", Short: "Write the backup key for the agents of one shard",
		Args:    exactArgs("FILE", "KEYSPACE/SHARD", "OUTPUT"),
		Example: "  pelorus backup shard-key backup.key commerce/-80 low-backup.key",
		Long: "Write the backup key for the agents of one shard.\n\nOUTPUT derives from the cluster's key in FILE, " +
			"and decrypts no rows of other shards.\nIt must not exist.",
		RunE: func(_ *cobra.Command, args []string) error {
			if _, _, err := splitShard(args[1]); err != nil {
				return err
			}
			if err := storage.WriteShardKey(args[0], args[1], args[2]); err != nil {
				return err
			}
			_, err := fmt.Fprintf(a.Out, "wrote %s\n", args[2])
			return err
		},
	}
}
