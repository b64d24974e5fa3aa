package movement

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// maxUngroupedShards is the number of shards up to which a table is compared on all at once.
const maxUngroupedShards = 16

// shardGroup holds the indexes of sources and targets of a reshard that cover the same key range.
type shardGroup struct{ sources, targets []int }

// shardGroups divides the shards of a reshard at each bound that sources and targets have in
// common. The groups are in the order of their key ranges.
func shardGroups(m *reshardv1.Movement) ([]shardGroup, error) {
	sources, err := move.KeyRanges(m.GetSources())
	if err != nil {
		return nil, err
	}
	targets, err := move.KeyRanges(m.GetTargets())
	if err != nil {
		return nil, err
	}
	var groups []shardGroup
	grouped := make([]bool, len(targets))
	targetOrder := inRangeOrder(targets)
	for _, source := range inRangeOrder(sources) {
		overlapping := slices.DeleteFunc(slices.Clone(targetOrder), func(target int) bool {
			return !sources[source].Intersects(targets[target])
		})
		// Only the first of these can also overlap an earlier source.
		continues := len(overlapping) > 0 && grouped[overlapping[0]]
		if !continues {
			groups = append(groups, shardGroup{})
		}
		group := &groups[len(groups)-1]
		group.sources = append(group.sources, source)
		for _, target := range overlapping {
			if !grouped[target] {
				grouped[target] = true
				group.targets = append(group.targets, target)
			}
		}
	}
	return groups, nil
}

// inRangeOrder returns the indexes of the ranges, sorted by range.
func inRangeOrder(ranges []vindex.KeyRange) []int {
	order := make([]int, len(ranges))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return vindex.CompareRanges(ranges[a], ranges[b]) })
	return order
}

// subset returns a movement with some of the shards of m. Its streams have the same IDs, and it
// shares the tables.
func subset(m *reshardv1.Movement, sources, targets []int) *reshardv1.Movement {
	return &reshardv1.Movement{
		Workflow: m.Workflow, Generation: m.Generation, Kind: m.Kind, Tables: m.GetTables(),
		Databases: m.GetDatabases(),
		Sources:   pick(m.GetSources(), sources), Targets: pick(m.GetTargets(), targets),
	}
}

func pick[T any](all []T, indexes []int) []T {
	out := make([]T, len(indexes))
	for i, at := range indexes {
		out[i] = all[at]
	}
	return out
}

// forTable divides the sessions into sets that can compare and recopy a table independently, and
// concurrently. They share the connections of s and must not be closed. A chunk has a limited
// number of rows however many servers it is read from, so a comparison on all shards at once would
// get slower with each shard.
func (s *Sessions) forTable(spec *reshardv1.MovedTable) ([]*Sessions, error) {
	sharded := spec.GetOnSources() != nil && spec.GetOnTargets() != nil
	if !sharded || !move.Reshards(s.Movement) || shardCount(s.Movement) <= maxUngroupedShards {
		return []*Sessions{s}, nil
	}
	var err error
	if s.groups == nil {
		if s.groups, err = shardGroups(s.Movement); err != nil {
			return nil, err
		}
	}
	out := make([]*Sessions, len(s.groups))
	for i, g := range s.groups {
		m := subset(s.Movement, g.sources, g.targets)
		// With a table that every target holds in full, the group's first source would count as
		// streaming to all of its targets.
		m.Tables = []*reshardv1.MovedTable{spec}
		m.Databases = nil
		into, err := move.StreamsInto(m)
		if err != nil {
			return nil, err
		}
		part := func(all *Sessions) *Sessions {
			return &Sessions{
				Movement: m, Sources: pick(all.Sources, g.sources), Targets: pick(all.Targets, g.targets),
				sourcesOf: into, reopen: all.reopen, frozen: all.frozen,
			}
		}
		out[i] = part(s)
		out[i].Second = part(s.Second)
	}
	return out, nil
}
