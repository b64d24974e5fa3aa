package exec

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// listedKey is a member of a list of integer sharding keys.
type listedKey struct {
	value  int64
	at     int // its index in the list
	target int // the index of its shard's target; only runsOf sets it
}

func compareListed(a, b listedKey) int { return cmp.Compare(a.value, b.value) }

// sortByKeys gives the targets of a route their keys and sorts them by the smallest, if all keys
// are integers. lists has the indexes of each target's values. One server locks the rows of
// id IN (5, 4) in ascending order, whichever shards have them here.
func (e *Executor) sortByKeys(route *plan.Route, targets []Target, lists [][]int) {
	values := make([]int64, len(route.Dest.Values))
	for i := range values {
		v, err := route.Dest.Values[i].Resolve(e.input.Src, e.input.Slots, e.input.Params)
		isNumberOrText := v.Kind == vindex.Int || v.Kind == vindex.Uint || v.Kind == vindex.Text
		if err != nil || !isNumberOrText {
			return
		}
		// Many drivers send a number as a string.
		if values[i], err = strconv.ParseInt(string(v.Raw), 10, 64); err != nil {
			return
		}
	}
	for i, list := range lists {
		for _, at := range list {
			targets[i].keys = append(targets[i].keys, listedKey{value: values[at], at: at})
		}
		slices.SortFunc(targets[i].keys, compareListed)
	}
	slices.SortStableFunc(targets, func(a, b Target) int { return compareListed(a.keys[0], b.keys[0]) })
}

// runsOf divides the keys of the targets, in ascending order, into runs that are on one shard. For
// id IN (1, 2, 4, 5) with only 4 on another shard, these are (1, 2), (4) and (5). Each run is a
// copy of its shard's target with fewer keys.
func runsOf(targets []Target) (runs []Target) {
	var keys []listedKey
	for i, target := range targets {
		for _, key := range target.keys {
			key.target = i
			keys = append(keys, key)
		}
	}
	// A value can be on several shards. Its repetitions must stay in one run on each, or a write
	// would change its rows twice.
	slices.SortStableFunc(keys, compareListed)
	for len(keys) > 0 {
		first := keys[0]
		length := slices.IndexFunc(keys, func(key listedKey) bool { return key.target != first.target })
		if length < 0 {
			length = len(keys)
		}
		run := targets[first.target]
		run.keys = keys[:length:length]
		runs = append(runs, run)
		keys = keys[length:]
	}
	return runs
}

// divideIntoRuns returns the statements of a route that visit its list of keys in ascending order.
// After maxOrderedRows of them, each shard gets one more with the rest of its keys.
func divideIntoRuns(route *plan.Route, targets []Target) (parts []Target) {
	for i, run := range runsOf(targets) {
		if i >= maxOrderedRows {
			rest := parts[maxOrderedRows:]
			if at := slices.IndexFunc(rest, func(t Target) bool { return t.Shard == run.Shard }); at >= 0 {
				rest[at].keys = append(rest[at].keys, run.keys...)
				continue
			}
		}
		parts = append(parts, run)
	}
	for i := range parts {
		part := &parts[i]
		part.bindings.List = nil
		for _, key := range part.keys {
			part.bindings.List = append(part.bindings.List, key.at)
		}
		part.SQL = route.Text.Fill(nil, part.bindings)
	}
	return parts
}
