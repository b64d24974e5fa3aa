package indexes

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// checkSize notes the estimate for a rebuild that an operator has asked for, and refuses one that
// does not fit. Other builds complete a change that has been made already, so they only pause.
func (b *build) checkSize(ctx context.Context, w *run.Work) error {
	if !b.spec.GetRebuild() || b.spec.GetAutomatic() {
		return nil
	}
	database := b.spec.GetKeyspace()
	s, err := b.survey(ctx, database)
	if err != nil {
		return err
	}
	table := b.spec.GetTables()[0]
	wanted := s.wantedOf(table)
	if len(wanted) == 0 {
		return run.Refused("table %s has no global index; see `pelorus schema index list %s`", table, database)
	}
	table = wanted[0].Def.Name
	stored, err := b.Topo.Database(ctx, database)
	if err != nil {
		return err
	}
	primaries, err := shards.Primaries(ctx, b.Topo, database, nil)
	if err != nil {
		return err
	}
	sizes := make([]map[string]estimate.Size, len(primaries))
	if err := cmp.Or(shards.ForEach(ctx, len(primaries), func(i int) (err error) {
		sizes[i], err = b.Sizer().Tables(ctx, &primaries[i], stored.DBName, table)
		return err
	})...); err != nil {
		return err
	}
	work := new(estimate.Work)
	var all []estimate.Shard
	for i, p := range primaries {
		all = append(all, sizing.ShardOf(p.Tablet))
		work.Rows += sizes[i][table].Rows
	}
	work.AddEntries(all, work.Rows*uint64(len(wanted)))
	return sizing.Refused(b.Sizer().Check(ctx, w, stored.Keyspace, work))
}
