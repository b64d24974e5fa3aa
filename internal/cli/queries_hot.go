package cli

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

func (a *app) queriesHot() *cobra.Command {
	req := &controlv1.GetHotSpotsRequest{Database: new("")}
	var window time.Duration
	cmd := &cobra.Command{
		Use: "hot", Short: "List the most used sharding keys and databases, merged over all gateways", Args: noArgs,
		Long: `List the most used sharding keys with their shards, and the databases whose statements took the
most time. The uses of a key are estimated from a sample. Only an admin sees the values of the keys.`,
		Example: "  pelorus queries hot\n  pelorus queries hot --since 30m --database shop",
		RunE: func(cmd *cobra.Command, _ []string) error {
			req.Window = durationpb.New(window)
			res, err := call(cmd.Context(), a, a.control().Queries.GetHotSpots, req)
			if err != nil {
				return err
			}
			a.warnOfMissing(res.GetGateways())
			if a.JSON {
				return a.printProto(res)
			}
			fmt.Fprintf(a.Err, "Since %s.\n", formatTime(res.GetSince()))
			if err := a.printHotKeys(res.GetKeys()); err != nil {
				return err
			}
			fmt.Fprintln(a.Out)
			var rows [][]string
			for _, db := range res.GetDatabases() {
				rows = append(rows, []string{
					cmp.Or(inert(db.GetDatabase()), "-"), fmt.Sprint(db.GetCalls()), formatLatency(db.GetTotalTime()),
					fmt.Sprintf("%.1f%%", 100*db.GetShare()),
				})
			}
			return a.printTable([]string{"DATABASE", "CALLS", "TOTAL", "SHARE"}, rows)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().DurationVar(&window, "since", 5*time.Minute, "length of the period, at most 1h")
	req.Limit = cmd.Flags().Uint32("limit", 10, "number of keys and of databases to list, at most 200")
	databaseFlag(cmd, req.Database, "list only this database and its keys")
	return cmd
}

func (a *app) printHotKeys(keys []*controlv1.HotKey) error {
	if len(keys) == 0 {
		fmt.Fprintln(a.Out, "No sharding key stands out.")
		return nil
	}
	var rows [][]string
	for _, key := range keys {
		shard := "unknown"
		if key.Shard != nil {
			shard = key.GetKeyspace() + "/" + key.GetShard()
		}
		rows = append(rows, []string{
			inert(key.GetDatabase() + "." + key.GetTable()), inert(strings.Join(key.GetColumns(), ", ")),
			cmp.Or(inert(key.GetValue()), "(hidden)"), shard, fmt.Sprint(key.GetUses()),
			fmt.Sprintf("%.1f%%", 100*key.GetShare()),
		})
	}
	return a.printTable([]string{"TABLE", "KEY", "VALUE", "SHARD", "USES", "SHARE"}, rows)
}
