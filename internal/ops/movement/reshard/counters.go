package reshard

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// copyCounters passes the sources' AUTO_INCREMENT counters on to the targets. The sources must be
// fenced. The rows alone lack the values that are on their way to other shards.
func (j *job) copyCounters(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	exported := make([][]autoinc.Exported, len(m.GetSources()))
	err := j.Each(ctx, w, m.GetSources(), "read the AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *movement.Primary, conn *client.Conn) (err error) {
			exported[at], err = autoinc.Export(ctx, conn)
			return err
		})
	if err != nil {
		return err
	}
	all := slices.Concat(exported...)
	return j.Each(ctx, w, m.GetTargets(), "store the AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *movement.Primary, conn *client.Conn) error {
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
			return autoinc.Import(ctx, conn, own)
		})
}
