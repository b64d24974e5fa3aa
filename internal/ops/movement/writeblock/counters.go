package writeblock

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// AdvanceAutoIncrements raises the AUTO_INCREMENT counters on the targets past those on the
// sources. It alters only the tables that are behind. Most are not, because they have received
// every row. It skips the tables in withSequence.
func (b Blocker) AdvanceAutoIncrements(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, withSequence []string,
) error {
	var mu sync.Mutex
	last := map[string]uint64{}
	err := b.Each(ctx, w, m.GetSources(), "read AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			all, err := tabledef.LastAutoIncrements(ctx, conn, m.GetSources()[at].GetDatabase(), movement.TableNames(m))
			mu.Lock()
			defer mu.Unlock()
			for name, n := range all {
				last[name] = max(last[name], n)
			}
			return err
		})
	if err != nil {
		return err
	}
	for _, name := range withSequence {
		delete(last, name)
	}
	return b.Each(ctx, w, m.GetTargets(), "advance AUTO_INCREMENT counters",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			database := m.GetTargets()[at].GetDatabase()
			// A gateway's counter has not seen the rows that the streams have written.
			if !movement.IsExternal(m.GetTargets()[at]) {
				if err := autoinc.Restart(ctx, conn, database, last); err != nil {
					return fmt.Errorf("restart the gateways' counters: %w", err)
				}
			}
			current, err := tabledef.LastAutoIncrements(ctx, conn, database, movement.TableNames(m))
			if err != nil {
				return err
			}
			behind := slices.DeleteFunc(movement.TableNames(m), func(name string) bool {
				n, hasAutoInc := current[name]
				return !hasAutoInc || n >= last[name]
			})
			if len(behind) == 0 {
				return nil
			}
			return b.eachTable(ctx, p, behind, maxConcurrentTables,
				func(ctx context.Context, conn *client.Conn, name string) error {
					defer w.Progress()
					return tabledef.RaiseAutoIncrement(ctx, conn, database, name, last[name])
				})
		})
}
