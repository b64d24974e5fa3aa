package movement

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxNamedTables is the number of tables above which it is cheaper to ask for the sizes of all.
const maxNamedTables = 100

// Sizer returns a sizing.Sizer for the cluster.
func (d Deps) Sizer() sizing.Sizer { return sizing.Sizer{Topo: d.Topo, Agent: d.Agents.Agent} }

// CheckSize notes the estimate for a planned movement, and returns an obstacle if it does not fit
// on the targets. Pass the result to preflight.Report.
func (j *Job) CheckSize(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	work, err := j.WorkOf(shards.WithProgress(ctx, w.Progress), move.Parts(m), move.Reshards(m))
	if err != nil {
		return err
	}
	err = j.Sizer().Check(ctx, w, m.GetTargets()[0].GetKeyspace(), work)
	if shortage, ok := errors.AsType[*sizing.ShortageError](err); ok {
		return preflight.Obstacle("the target shards", shortage.Problem, shortage.Fix)
	}
	return err
}

// WorkOf measures the tables of a movement's parts on their sources. The targets need not exist.
func (j *Job) WorkOf(ctx context.Context, parts []*reshardv1.Movement, isReshard bool) (*estimate.Work, error) {
	moves := make([][]estimate.Move, len(parts))
	if err := cmp.Or(ForEachPart(ctx, parts, func(i int) (err error) {
		moves[i], err = j.measure(ctx, parts[i], isReshard)
		return err
	})...); err != nil {
		return nil, err
	}
	work := new(estimate.Work)
	for _, m := range slices.Concat(moves...) {
		work.AddMove(m)
	}
	return work, nil
}

func (j *Job) measure(ctx context.Context, part *reshardv1.Movement, isReshard bool) ([]estimate.Move, error) {
	sources := part.GetSources()
	names := TableNames(part)
	if len(names) == 0 || len(sources) == 0 {
		return nil, nil
	}
	if len(names) > maxNamedTables {
		names = nil
	}
	sizes := make([]map[string]estimate.Size, len(sources))
	if err := cmp.Or(shards.ForEach(ctx, len(sources), func(i int) error {
		p, err := j.Primary(ctx, sources[i].GetKeyspace(), sources[i].GetShard())
		if err == nil {
			sizes[i], err = j.Sizer().Tables(ctx, p, sources[i].GetDatabase(), names...)
		}
		return err
	})...); err != nil {
		return nil, err
	}

	from, to := shardsOfEnds(sources), shardsOfEnds(part.GetTargets())
	moves := make([]estimate.Move, len(part.GetTables()))
	// A reshard copies the index tables, but a keyspace with one shard has none yet.
	buildsIndexes := len(to) > 1 && (!isReshard || from[0].IsWholeKeyspace())
	indexed := map[string]*estimate.Move{}
	for i, t := range part.GetTables() {
		moves[i] = estimate.Move{Table: t, Sources: from, Targets: to, KeepsIDs: isReshard}
		isSharded := t.GetOnTargets() != nil && !move.IsPinned(t.GetOnTargets())
		for _, onSource := range sizes {
			size := onSource[t.GetName()]
			moves[i].Sizes = append(moves[i].Sizes, size)
			if buildsIndexes && isSharded && size.Rows > 0 {
				indexed[t.GetName()] = &moves[i]
			}
		}
	}
	if len(indexed) == 0 {
		return moves, nil
	}
	return moves, j.OnPrimary(ctx, sources[0], func(_ *shards.Primary, conn *client.Conn) error {
		definitions, err := tabledef.Definitions(ctx, conn, sources[0].GetDatabase(), slices.Sorted(maps.Keys(indexed)))
		for _, def := range definitions {
			if m := indexed[def.Name]; m != nil {
				m.GlobalIndexes = countGlobalIndexes(def, m.Table.GetOnTargets().GetColumns())
			}
		}
		return err
	})
}

func shardsOfEnds(ends []*reshardv1.MovementEnd) (out []estimate.Shard) {
	for _, e := range ends {
		out = append(out, estimate.Shard{Keyspace: e.GetKeyspace(), Name: e.GetShard()})
	}
	return out
}

// countGlobalIndexes returns how many global indexes a table is likely to get with these sharding
// columns. Package globalindex decides that later, from a vschema that does not exist yet.
func countGlobalIndexes(def *catalog.Table, sharding []string) (n int) {
	for _, index := range def.Indexes {
		lacks := func(column string) bool {
			return !slices.ContainsFunc(index.Parts,
				func(p catalog.IndexPart) bool { return strings.EqualFold(p.Column, column) })
		}
		if index.Global || index.Unique && slices.ContainsFunc(sharding, lacks) {
			n++
		}
	}
	return n
}
