package reshard

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// copyCounters passes the sources' AUTO_INCREMENT counters on to the targets. The sources must be
// fenced. The rows alone lack the values that are on their way to other shards.
//
// It also copies the vschema generations that the sources require. After a reversal, a gateway that
// has been cut off from etcd since before the first switch uses the targets again.
// The positions of batched statements go along too, because the sources may be deleted next.
func (j *job) copyCounters(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	exported := make([][]autoinc.Exported, len(m.GetSources()))
	required := make([]map[gatewayfence.Key]uint64, len(m.GetSources()))
	positions := make([][]string, len(m.GetSources()))
	err := j.Each(ctx, w, m.GetSources(), "read the AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) (err error) {
			if required[at], err = gatewayfence.Export(ctx, conn); err != nil {
				return err
			}
			_, rows, err := conn.QueryAll(ctx, redo.ExportBatches())
			if err != nil {
				return err
			}
			for _, row := range rows {
				if !redo.IsExportedBatch(row[0].String()) {
					return errors.New("the server has sent a malformed position of a batched statement")
				}
				positions[at] = append(positions[at], row[0].String())
			}
			exported[at], err = autoinc.Export(ctx, conn)
			return err
		})
	if err != nil {
		return err
	}
	all := slices.Concat(exported...)
	batches := slices.Concat(positions...)
	return j.Each(ctx, w, m.GetTargets(), "store the AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			keys, err := vindex.ParseShardName(m.GetTargets()[at].GetShard())
			if err != nil {
				return err
			}
			var own []autoinc.Exported
			for _, c := range all {
				if keys.Contains(c.KeyspaceID) {
					own = append(own, c)
				}
			}
			if err := gatewayfence.Import(ctx, conn, required); err != nil {
				return err
			}
			// One shard is enough for a position, but after a reversal each has an epoch to reset.
			for some := range slices.Chunk(batches, 1000) {
				if _, err := conn.Exec(ctx, redo.ImportBatches(some)); err != nil {
					return err
				}
			}
			return autoinc.Import(ctx, conn, own)
		})
}
