package cli

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

func (a *app) binlogCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "binlog", Short: "Serve a keyspace as one binlog, to replicas and other consumers",
		RunE: helpOnly,
		Long: "A control node merges the binlogs of a keyspace's shards and stores the result. Gateways serve it\n" +
			"as a single server would, to users with the privilege REPLICATION SLAVE.",
	}
	cmd.AddCommand(a.binlogEnable(), a.binlogDisable(), a.binlogStatus())
	return cmd
}

func (a *app) binlogEnable() *cobra.Command {
	var retention, storageURL string
	var maxBytes uint64
	req := new(controlv1.EnableBinlogRequest)
	cmd := &cobra.Command{
		Use: "enable KEYSPACE", Short: "Start the merged binlog, or change its settings",
		Long: "Start the merged binlog, or change its settings. Every transaction that begins after the command\n" +
			"has returned is in the log.\n\n" + sizeHelp,
		Example: "  pelorus changes binlog enable commerce\n  pelorus changes binlog enable commerce --retention 7d " +
			"--max-size 100GiB",
		Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Keyspace = &args[0]
			req.MaxBytes = flagIfSet(cmd, "max-size", maxBytes)
			req.StorageUrl = flagIfSet(cmd, "storage-url", storageURL)
			if retention != "" {
				period, err := spec.Duration(retention).Parse()
				if err != nil {
					return usagef("--retention %v", err)
				}
				req.Retention = durationpb.New(period)
			}
			res, err := call(cmd.Context(), a, a.control().Binlogs.EnableBinlog, req)
			if err != nil {
				return err
			}
			verb := "enabled"
			switch {
			case res.GetWasEnabled() && req.GetDryRun():
				verb = "would update"
			case res.GetWasEnabled():
				verb = "updated"
			case req.GetDryRun():
				verb = "would enable"
			}
			if !res.GetWasEnabled() {
				a.warnOfOtherBinlogs(cmd.Context(), args[0])
			}
			settings := res.GetStatus().GetSettings()
			return a.printOutcome(res, "%s the merged binlog of %s, which keeps %s in %s", verb, args[0],
				describeRetention(settings), settings.GetStorageUrl())
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&retention, "retention", "",
		"how long transactions are kept, such as 12h or 7d (initially 3d)")
	cmd.Flags().Var(newSizeValue(&maxBytes), "max-size",
		"size at which the oldest files are deleted earlier (initially 20GiB)")
	cmd.Flags().StringVar(&storageURL, "storage-url", "",
		"file:///DIRECTORY or s3://BUCKET/PREFIX that all control nodes share "+
			"(default: their --binlog-url or --backup-url)")
	req.DryRun = cmd.Flags().Bool("dry-run", false, "check the request, and change nothing")
	return cmd
}

func describeRetention(settings *topov1.MergedBinlog) string {
	const day = 24 * time.Hour
	retention := settings.GetRetention().AsDuration()
	period := retention.String()
	if retention%day == 0 {
		period = prose.Count(int(retention/day), "day")
	}
	return period + " or " + humanize.IBytes(settings.GetMaxBytes())
}

func (a *app) binlogDisable() *cobra.Command {
	req := new(controlv1.DisableBinlogRequest)
	cmd := &cobra.Command{
		Use: "disable KEYSPACE", Short: "Disconnect the consumers and delete the merged binlog (irreversible)",
		Long: "Disconnect the consumers and delete the merged binlog. Their positions are not valid in a log that\n" +
			"is enabled later.",
		Example: "  pelorus changes binlog disable commerce", Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Keyspace = &args[0]
			res, err := call(cmd.Context(), a, a.control().Binlogs.DisableBinlog, req)
			if err != nil {
				return err
			}
			a.warn(res.GetWarnings()...)
			if res.Status == nil {
				return a.printOutcome(res, "keyspace %s has no merged binlog", args[0])
			}
			verb := "disabled"
			if req.GetDryRun() {
				verb = "would disable"
			}
			contents := ""
			if stored := res.GetStatus().GetStored(); stored != nil {
				contents = fmt.Sprintf(", with %s and %s", humanize.IBytes(stored.GetBytes()),
					prose.Count(len(res.GetStatus().GetConsumers()), "consumer"))
			}
			return a.printOutcome(res, "%s the merged binlog of %s%s", verb, args[0], contents)
		},
	}
	a.jsonFlag(cmd)
	req.DryRun = cmd.Flags().Bool("dry-run", false, "show what would be deleted, and change nothing")
	return cmd
}

func (a *app) binlogStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status KEYSPACE", Short: "Show the lag, position, size and consumers of the merged binlog",
		Example: "  pelorus changes binlog status commerce", Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Binlogs.GetBinlog,
				&controlv1.GetBinlogRequest{Keyspace: &args[0]})
			if err != nil {
				return err
			}
			if a.JSON || res.Status == nil {
				return a.printOutcome(res,
					"keyspace %s has no merged binlog; `pelorus changes binlog enable %[1]s` starts one",
					args[0])
			}
			return a.printBinlog(res.GetStatus())
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func formatBinlogState(log *controlv1.BinlogStatus) string {
	return formatEnum(log.GetState().String(), "BINLOG_STATE_")
}

// formatBinlogPosition returns FILE:OFFSET, or "" if the file is unknown.
func formatBinlogPosition(file string, offset uint64) string {
	if file == "" {
		return ""
	}
	return fmt.Sprintf("%s:%d", file, offset)
}

func (a *app) printBinlog(log *controlv1.BinlogStatus) error {
	line := func(label, value string) {
		if value != "" {
			fmt.Fprintf(a.Out, "%-13s%s\n", label+":", value)
		}
	}
	line("State", formatBinlogState(log))
	line("Problem", log.GetProblem())
	line("Writer", log.GetNode())
	line("Lag", formatDuration(log.GetLag()))
	line("Waiting for", log.GetWaitingFor())
	stored := log.GetStored()
	if stored != nil {
		line("Position", formatBinlogPosition(stored.GetFile(), stored.GetOffset()))
		line("GTIDs", cmp.Or(stored.GetGtids(), "none yet"))
		line("Size", fmt.Sprintf("%s, from %s of %s", humanize.IBytes(stored.GetBytes()), stored.GetFirstFile(),
			formatTime(stored.GetSince())))
	}
	line("Retention", describeRetention(log.GetSettings()))
	line("Storage", log.GetSettings().GetStorageUrl())
	if stored == nil {
		return nil
	}
	if len(log.GetConsumers()) == 0 {
		line("Consumers", "none")
		return nil
	}
	var rows [][]string
	for _, c := range log.GetConsumers() {
		behind := ""
		if c.TransactionsBehind != nil {
			behind = strconv.FormatUint(c.GetTransactionsBehind(), 10)
		}
		rows = append(rows, []string{
			c.GetUser(), c.GetAddress(), c.GetGateway(), fmt.Sprint(c.GetConnectionId()), fmt.Sprint(c.GetServerId()),
			formatBinlogPosition(c.GetFile(), c.GetOffset()), behind, formatDuration(c.GetLag()),
		})
	}
	fmt.Fprintln(a.Out)
	head := []string{"USER", "ADDRESS", "GATEWAY", "CONNECTION", "SERVER_ID", "SENT", "BEHIND", "LAG"}
	return a.printTable(head, rows)
}

// printBinlogs prints the section of `pelorus status` about merged binlogs, if there are any.
func (a *app) printBinlogs(keyspaces []*controlv1.KeyspaceStatus) error {
	var rows [][]string
	for _, k := range keyspaces {
		log := k.GetBinlog()
		if log == nil {
			continue
		}
		var size, consumers string
		stored := log.GetStored()
		if stored != nil {
			size = humanize.IBytes(stored.GetBytes())
			consumers = strconv.Itoa(len(log.GetConsumers()))
		}
		var slowest *durationpb.Duration
		for _, c := range log.GetConsumers() {
			if c.Lag != nil && c.GetLag().AsDuration() >= slowest.AsDuration() {
				slowest = c.GetLag()
			}
		}
		remarks := log.GetProblem()
		if log.WaitingFor != nil {
			remarks = "waiting for " + log.GetWaitingFor()
		}
		rows = append(rows, []string{
			k.GetName(), formatBinlogState(log), formatDuration(log.GetLag()),
			formatBinlogPosition(stored.GetFile(), stored.GetOffset()), size, consumers,
			formatDuration(slowest), remarks,
		})
	}
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(a.Out)
	return a.printTable([]string{"BINLOG", "STATE", "LAG", "POSITION", "SIZE", "CONSUMERS", "SLOWEST", "REMARKS"}, rows)
}

// warnOfOtherBinlogs tells what changes for the consumers of the first log when there is a second.
func (a *app) warnOfOtherBinlogs(ctx context.Context, keyspace string) {
	res, err := call(ctx, a, a.control().Keyspaces.ListKeyspaces, &controlv1.ListKeyspacesRequest{})
	if err != nil {
		return // the command itself has succeeded
	}
	for _, other := range res.GetKeyspaces() {
		if other.Binlog != nil && other.GetName() != keyspace {
			a.warn(fmt.Sprintf("keyspace %s has a merged binlog too. A replica or a dump names no keyspace, so it now "+
				"fails if its user has a replication privilege ON *.*; grant that ON %[1]s.* instead", other.GetName()))
			return
		}
	}
}
