package reshard

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// copyCounters passes the AUTO_INCREMENT counters on if the keyspace's first shard is replaced. The
// sources must be fenced. The rows alone lack the values that are on their way to other shards.
func (j *job) copyCounters(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	first := func(shards []*reshardv1.MovementEnd) []*reshardv1.MovementEnd {
		return slices.DeleteFunc(slices.Clone(shards), func(e *reshardv1.MovementEnd) bool {
			keys, err := vindex.ParseShardName(e.GetShard())
			return err != nil || len(keys.Start) > 0
		})
	}
	if len(first(m.GetSources())) == 0 {
		return nil
	}
	var values []string
	err := j.Each(ctx, w, first(m.GetSources()), "read the AUTO_INCREMENT counters",
		func(ctx context.Context, _ int, _ *movement.Primary, conn *client.Conn) error {
			_, rows, err := conn.QueryAll(ctx, "SELECT name, value FROM "+autoinc.Store+" WHERE "+autoinc.IsCounter)
			for _, r := range rows {
				values = append(values, fmt.Sprintf("(X'%x', X'%x')", r[0].String(), r[1].String()))
			}
			return err
		})
	if err != nil || values == nil {
		return err
	}
	return j.Each(ctx, w, first(m.GetTargets()), "store the AUTO_INCREMENT counters",
		func(ctx context.Context, _ int, _ *movement.Primary, conn *client.Conn) error {
			_, err := conn.Exec(ctx, "REPLACE INTO "+autoinc.Store+" (name, value) VALUES "+strings.Join(values, ", "))
			return err
		})
}
