package exec

import (
	"context"
	"errors"
	"fmt"
	"sort"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// ErrNeedsScatter is returned when a single-shard plan gets a value that its vindex cannot map, but
// that a server may coerce to a stored value. For example, 'abc' equals 0 in an integer column.
// Nothing was sent. The caller must plan the statement again, as a scatter or row by row.
var ErrNeedsScatter = errors.New("the value may be on any shard")

// Target is a statement for one shard.
type Target struct {
	Shard    ShardRef
	SQL      []byte
	bindings plan.Bindings // from which sql was rendered, for a route
}

// Targets returns the shards of a route with the SQL for each. It always returns at least one: if
// no row can match, an arbitrary shard produces the empty result.
func (r *Executor) Targets(ctx context.Context, route *plan.Route, numericKeys uint64) ([]Target, error) {
	if route.Dest.Kind == plan.DestEachKeyspace {
		return r.keyspaceTargets(route, numericKeys)
	}
	shards, err := r.s.Shards(route.Keyspace)
	if err != nil {
		return nil, err
	}
	if len(shards) == 0 {
		return nil, errcode.New(errcode.KeyspaceIncomplete, route.Keyspace, "any key")
	}
	chosen, lists, err := r.chooseShards(ctx, route, shards)
	if err != nil {
		return nil, err
	}
	out := make([]Target, 0, len(chosen))
	for i, n := range chosen {
		t := Target{Shard: ShardRef{route.Keyspace, shards[n].Name}, SQL: r.in.Src}
		if route.Text != nil {
			f := plan.Bindings{Src: r.in.Src, Slots: r.in.Slots, NumericKeys: numericKeys}
			if route.PerShardList && lists != nil {
				f.List = lists[i]
			}
			t.SQL, t.bindings = route.Text.Fill(nil, f), f
		}
		out = append(out, t)
	}
	return out, nil
}

// keyspaceTargets returns one shard of each serving keyspace that the client may see. On success it
// returns at least one.
func (r *Executor) keyspaceTargets(route *plan.Route, numericKeys uint64) ([]Target, error) {
	var out []Target
	var failed error
	for _, ks := range route.Dest.Keyspaces {
		shards, err := r.s.Shards(ks)
		if err != nil || len(shards) == 0 {
			failed = errcode.New(errcode.KeyspaceIncomplete, ks, "any key")
			continue
		}
		f := plan.Bindings{
			Src: r.in.Src, Slots: r.in.Slots, NumericKeys: numericKeys, Keyspace: ks, SystemSchemas: len(out) == 0,
		}
		if !r.s.MaySee(ks) {
			f.Keyspace = ""
			if !f.SystemSchemas {
				continue
			}
		}
		out = append(out, Target{Shard: ShardRef{ks, shards[0].Name}, SQL: route.Text.Fill(nil, f), bindings: f})
	}
	if len(out) == 0 {
		return nil, failed
	}
	return out, nil
}

// chooseShards returns the sorted shard indexes and, for each shard, the indexes of the IN list
// values that map to it.
func (r *Executor) chooseShards(
	ctx context.Context, route *plan.Route, shards []vschema.ShardInfo,
) (chosen []int, lists [][]int, err error) {
	d := &route.Dest
	switch d.Kind {
	case plan.DestAll:
		for i := range shards {
			chosen = append(chosen, i)
		}
		return chosen, nil, nil
	case plan.DestPinned:
		if i := vschema.Locate(shards, d.ID); i >= 0 {
			return []int{i}, nil, nil
		}
		return nil, nil, errcode.New(errcode.KeyspaceIncomplete, route.Keyspace, fmt.Sprintf("keyspace id %x", d.ID))
	case plan.DestOneShard:
		for i := range shards {
			if shards[i].Name == d.Shard {
				return []int{i}, nil, nil
			}
		}
		return nil, nil, errcode.New(errcode.NoSuchShard, route.Keyspace, d.Shard)
	case plan.DestValue, plan.DestIn:
		return r.shardsForValues(ctx, route, shards)
	}
	return []int{0}, nil, nil
}

// shardsForValues maps the values of a route to shards.
func (r *Executor) shardsForValues(
	ctx context.Context, route *plan.Route, shards []vschema.ShardInfo,
) ([]int, [][]int, error) {
	d := &route.Dest
	values := make([]vindex.Value, len(d.Values))
	for i := range d.Values {
		v, err := d.Values[i].Resolve(r.in.Src, r.in.Slots, r.in.Params)
		if err != nil {
			return nil, nil, err
		}
		values[i] = v
	}
	if d.Kind == plan.DestIn && len(values) > 1 && !shardkey.Separable(values) {
		all, err := shardsForDest(shards, vindex.Dest{Kind: vindex.DestRange}, route.Keyspace)
		return all, nil, err
	}
	groups := [][]vindex.Value{values}
	if d.Kind == plan.DestIn {
		groups = groups[:0]
		for i := range values {
			groups = append(groups, values[i:i+1])
		}
	}
	dests, err := r.MapValues(ctx, d.Vindex, d.Lookup, groups, route.Write || route.Lock)
	if err != nil {
		return nil, nil, err
	}
	if d.Kind == plan.DestValue && d.Vindex.Unique() && len(dests[0]) == 1 && dests[0][0].Kind == vindex.DestRange {
		return nil, nil, ErrNeedsScatter
	}
	members := map[int][]int{}
	for i, list := range dests {
		for _, dest := range list {
			found, err := shardsForDest(shards, dest, route.Keyspace)
			if err != nil {
				return nil, nil, err
			}
			for _, n := range found {
				if m := members[n]; len(m) == 0 || m[len(m)-1] != i {
					members[n] = append(m, i)
				}
			}
		}
	}
	if len(members) == 0 {
		if d.Strict {
			return nil, nil, errcode.New(errcode.NoShardForValue, route.Keyspace, vindex.Format(values), d.Vindex.Name())
		}
		return []int{0}, nil, nil
	}
	chosen := make([]int, 0, len(members))
	for n := range members {
		chosen = append(chosen, n)
	}
	sort.Ints(chosen)
	lists := make([][]int, 0, len(chosen))
	for _, n := range chosen {
		lists = append(lists, members[n])
	}
	return chosen, lists, nil
}

// shardsForDest returns the indexes of the shards that overlap a destination.
func shardsForDest(shards []vschema.ShardInfo, d vindex.Dest, keyspace string) ([]int, error) {
	switch d.Kind {
	case vindex.DestID:
		i := vschema.Locate(shards, d.ID)
		if i < 0 {
			return nil, errcode.New(errcode.KeyspaceIncomplete, keyspace, fmt.Sprintf("keyspace id %x", d.ID))
		}
		return []int{i}, nil
	case vindex.DestRange:
		var out []int
		for i := range shards {
			if shards[i].Range.Intersects(d.KeyRange()) {
				out = append(out, i)
			}
		}
		return out, nil
	}
	return nil, nil
}

// MapValues maps each group of values (one per vindex column) to its destinations. A group that the
// vindex cannot map goes to all shards. Lookup vindexes read their table; see readLookup for lock.
func (r *Executor) MapValues(
	ctx context.Context, v vindex.Vindex, table *vschema.Table, groups [][]vindex.Value, lock bool,
) ([][]vindex.Dest, error) {
	out := make([][]vindex.Dest, len(groups))
	if lk, ok := v.(vindex.Lookup); ok {
		return out, r.readLookup(ctx, lk, table, groups, lock, out)
	}
	for i, g := range groups {
		d, err := vindex.Compute(v, g)
		switch {
		case err != nil:
			out[i] = []vindex.Dest{{Kind: vindex.DestRange}}
		case d.Kind != vindex.DestNone:
			out[i] = []vindex.Dest{d}
		case len(g) != 1 || !vindex.NoRows(d, g[0]):
			// A server may coerce the value to a stored one, so query all shards. Inserts accept
			// only a single keyspace ID.
			out[i] = []vindex.Dest{{Kind: vindex.DestRange}}
		}
	}
	return out, nil
}
