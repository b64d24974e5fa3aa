package exec

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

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
	bindings plan.Bindings // from which SQL was rendered
	keys     []listedKey   // in ascending order, or nil; see sortByKeys
}

// Targets returns the shards of a route with the SQL for each, in key range order unless it
// locks a list of keys. It always returns at least one: if no row can match, any healthy shard
// produces the empty result. See plan.Bindings for numericKeys.
func (e *Executor) Targets(ctx context.Context, route *plan.Route, numericKeys uint64) ([]Target, error) {
	earlierSearches := len(e.unconfirmed)
	targets, err := e.unwatchedTargets(ctx, route, numericKeys)
	// A write to a reference table goes to all copies, whatever its conditions.
	if err == nil && route.Dest.Kind == plan.DestAll && !route.CountOnce {
		err = e.admitScatter(len(targets))
	}
	takesSnapshots := len(targets) > 1 && !route.Lock && !route.Write
	if err == nil && takesSnapshots && e.input.Watch != nil {
		err = e.input.Watch.WillRead(targets, e.listedIDs(route))
	}
	needsWatch := route.Lock || route.Write || e.watchesReads
	if err != nil || !needsWatch {
		return targets, err
	}
	shards := make([]ShardRef, len(targets))
	for i, target := range targets {
		shards[i] = target.Shard
	}
	return targets, e.watchMoves(route, shards, e.unconfirmed[earlierSearches:], nil)
}

// admitScatter must be called before a route searches a number of shards without a usable key.
func (e *Executor) admitScatter(shards int) error {
	if shards < 2 {
		return nil
	}
	return e.session.AdmitScatter()
}

// watchMoves calls Locker.WatchMoves if a locking route can miss a row that moves between its
// shards. searches are those of global indexes that have chosen the shards. filter is the key
// filter that has divided its keys among them, or nil.
func (e *Executor) watchMoves(route *plan.Route, shards []ShardRef, searches []*Located, filter *keyList) error {
	dest := &route.Dest
	chooser := dest.Vindex
	if filter != nil && chooser == nil {
		chooser = filter.Vindex
	}
	// A move replaces a row of such a lookup table, whose scan can miss it too. The row's shard is
	// then not among the chosen ones.
	if chooser != nil && chooser.NeedsLookup() && !chooser.Unique() {
		all, err := e.session.Shards(route.Database)
		if err != nil {
			return err
		}
		shards = nil
		for _, shard := range all {
			shards = append(shards, ShardRef{route.Database, shard.Name})
		}
	}
	// The entries of a unique index show each move; see hasSameEntries. A route can have one search
	// for each alternative of its condition.
	hidesMoves := func(l *Located) bool { return l.places == nil || !l.mayMissMoves() }
	hasAllSearches := len(searches) > len(dest.Or)
	isWatchedByIndex := hasAllSearches && !slices.ContainsFunc(searches, hidesMoves)
	// Another route of an INSERT's query, as in a UNION, may read the same table on another shard.
	isPartOfCopy := e.watchesReads && chooser != nil
	if len(shards) < 2 && !isPartOfCopy || isWatchedByIndex {
		return nil
	}
	listsKeys := dest.Kind == plan.DestIn || filter != nil
	return e.session.WatchMoves(shards, listsKeys && chooser != nil && !chooser.NeedsLookup())
}

// unwatchedTargets is Targets without watchMoves.
func (e *Executor) unwatchedTargets(ctx context.Context, route *plan.Route, numericKeys uint64) ([]Target, error) {
	bindings := plan.Bindings{Src: e.input.Src, Slots: e.input.Slots, NumericKeys: numericKeys}
	bindings.Limit = e.rowLimit
	bindings.Located = e.located
	bindings.Sent = e.sent
	if route.Dest.Kind == plan.DestEachDatabase {
		return e.databaseTargets(route, bindings), nil
	}
	shards, err := e.session.Shards(route.Database)
	if err != nil {
		return nil, err
	}
	if len(shards) == 0 {
		return nil, errcode.New(errcode.KeyspaceIncomplete, route.Database, "any key")
	}
	chosen, lists, err := e.chooseShards(ctx, route, shards)
	if err != nil {
		return nil, err
	}
	targets := make([]Target, max(len(chosen), 1))
	for i := range targets {
		// Without a text, the plan needs no change to the client's statement.
		target := Target{Shard: AnyOf(route.Database, shards), SQL: e.input.Src}
		if len(chosen) > 0 {
			target.Shard = ShardRef{route.Database, shards[chosen[i]].Name}
		}
		if route.Text != nil {
			target.bindings = bindings
			// For id IN (1, 2, 3), a shard searches only for the values that it can have.
			if route.PerShardList && lists != nil {
				target.bindings.List = lists[i]
			}
			target.SQL = route.Text.Fill(nil, target.bindings)
		}
		targets[i] = target
	}
	locksList := route.Dest.Kind == plan.DestIn && (route.Lock || route.Write)
	if locksList && len(lists) > 1 {
		e.sortByKeys(route, targets, lists)
	}
	return targets, nil
}

// databaseTargets returns the targets of a query on information_schema, of which there is at least
// one. Each database is reported by one of them, whichever other shards may have it.
func (e *Executor) databaseTargets(route *plan.Route, bindings plan.Bindings) []Target {
	describers := e.session.Describers(route.Dest.Databases)
	// MariaDB compares names without regard to case, so a shard would also report App for app.
	bindings.ExactNames = e.session.MariaDB() && len(describers) > 1
	targets := make([]Target, len(describers))
	for i, describer := range describers {
		// Every server has the system schemas, so only the first reports them.
		bindings.SystemSchemas = i == 0
		bindings.Databases = describer.Databases
		targets[i] = Target{Shard: describer.Shard, SQL: route.Text.Fill(nil, bindings), bindings: bindings}
	}
	return targets
}

// chooseShards returns the sorted indexes of a route's shards, or none if any shard will do. For an
// IN list, it may also return the indexes of the values that map to each of them.
func (e *Executor) chooseShards(
	ctx context.Context, route *plan.Route, shards []vschema.ShardInfo,
) (chosen []int, lists [][]int, err error) {
	dest := &route.Dest
	switch dest.Kind {
	case plan.DestAll:
		return allShards(shards), nil, nil
	case plan.DestPinned:
		chosen, err = shardsForDest(shards, vindex.Dest{Kind: vindex.DestID, ID: dest.ID}, route.Database)
		return chosen, nil, err
	case plan.DestOneShard:
		// The client has named the shard, which a reshard may have replaced since.
		at := slices.IndexFunc(shards, func(shard vschema.ShardInfo) bool { return shard.Name == dest.Shard })
		if at < 0 {
			return nil, nil, errcode.New(errcode.NoSuchShard, route.Database, dest.Shard)
		}
		return []int{at}, nil, nil
	case plan.DestValue, plan.DestIn:
		return e.shardsForValues(ctx, route, shards)
	case plan.DestIndex:
		for _, search := range append([]*plan.IndexSearch{dest.Search}, dest.Or...) {
			tuples, err := e.resolveTuples(search)
			if err != nil {
				return nil, nil, err
			}
			located, err := e.narrow(ctx, route, search, tuples)
			if err != nil {
				return nil, nil, err
			}
			chosen = append(chosen, located.Shards()...)
		}
		slices.Sort(chosen)
		return slices.Compact(chosen), nil, nil
	}
	// Sessions exclude each other from a reference row only if all lock the same copy.
	if route.Lock || route.Write {
		return []int{0}, nil, nil
	}
	return nil, nil, nil
}

func allShards(shards []vschema.ShardInfo) []int {
	indexes := make([]int, len(shards))
	for i := range indexes {
		indexes[i] = i
	}
	return indexes
}

// shardsForValues is chooseShards for column = value and column IN (values).
func (e *Executor) shardsForValues(
	ctx context.Context, route *plan.Route, shards []vschema.ShardInfo,
) (chosen []int, lists [][]int, err error) {
	dest := &route.Dest
	values := make([]vindex.Value, len(dest.Values))
	for i := range dest.Values {
		values[i], err = dest.Values[i].Resolve(e.input.Src, e.input.Slots, e.input.Params)
		if err != nil {
			return nil, nil, err
		}
	}
	// The values of an equality are the columns of one key. Those of a list are one key each.
	keys := [][]vindex.Value{values}
	if dest.Kind == plan.DestIn {
		// A server can choose one type for a whole list. In IN ('90071992547409921', 1.5), the
		// first value then matches rows that it would not match alone, so the list stays whole.
		if len(values) > 1 && !shardkey.Separable(values) {
			return allShards(shards), nil, e.admitScatter(len(shards))
		}
		keys = slices.Collect(slices.Chunk(values, 1))
	}
	// A write reads the latest rows, so like a locking read it must lock its lookup rows.
	dests, err := e.MapValues(ctx, dest.Vindex, dest.Lookup, keys, route.Write || route.Lock)
	if err != nil {
		return nil, nil, err
	}
	for i, found := range dests {
		if len(found) == 1 && found[0].Kind == vindex.DestID {
			e.session.HotKeys().Count(route.Database, dest.Vindex, keys[i], found[0].ID)
		}
	}
	// The planner counted on one shard, so the plan does not merge, group or limit across several.
	if dest.Kind == plan.DestValue && dest.Vindex.Unique() {
		if len(dests[0]) == 1 && dests[0][0].Kind == vindex.DestRange {
			return nil, nil, ErrNeedsScatter
		}
	}
	if slices.ContainsFunc(dests, isEveryShard) {
		if err := e.admitScatter(len(shards)); err != nil {
			return nil, nil, err
		}
	}

	byShard, err := keysByShard(shards, dests, route.Database)
	if err != nil {
		return nil, nil, err
	}
	for at, list := range byShard {
		if len(list) > 0 {
			chosen = append(chosen, at)
			lists = append(lists, list)
		}
	}
	switch {
	case len(chosen) > 0:
		return chosen, lists, nil
	case dest.Strict:
		return nil, nil, errcode.New(errcode.NoShardForValue, route.Database, vindex.Format(values), dest.Vindex.Name())
	}
	// No row can match, as for id = NULL. A server must still supply the columns, or COUNT(*) = 0.
	return nil, nil, nil
}

// keysByShard returns, for each shard, the indexes of the keys that it may have rows for. dests is
// the result of MapValues.
func keysByShard(shards []vschema.ShardInfo, dests [][]vindex.Dest, database string) ([][]int, error) {
	lists := make([][]int, len(shards))
	for key, keyDests := range dests {
		for _, dest := range keyDests {
			found, err := shardsForDest(shards, dest, database)
			if err != nil {
				return nil, err
			}
			for _, at := range found {
				// A non-unique lookup can give one key several rows on the same shard.
				list := lists[at]
				if len(list) == 0 || list[len(list)-1] != key {
					lists[at] = append(list, key)
				}
			}
		}
	}
	return lists, nil
}

// shardsForDest returns the indexes of the shards that overlap a destination.
func shardsForDest(shards []vschema.ShardInfo, dest vindex.Dest, database string) (indexes []int, err error) {
	switch dest.Kind {
	case vindex.DestID:
		at := vschema.Locate(shards, dest.ID)
		if at < 0 { // the serving shards do not cover the whole key range
			return nil, errcode.New(errcode.KeyspaceIncomplete, database, fmt.Sprintf("keyspace id %x", dest.ID))
		}
		return []int{at}, nil
	case vindex.DestRange:
		// A prefix of a multi-column key gives a range. The zero range covers all shards.
		for at := range shards {
			if shards[at].Range.Intersects(dest.KeyRange()) {
				indexes = append(indexes, at)
			}
		}
	}
	return indexes, nil
}

// everyShard is the destination of a value that may match rows anywhere.
func everyShard() []vindex.Dest { return []vindex.Dest{{Kind: vindex.DestRange}} }

func isEveryShard(dests []vindex.Dest) bool {
	if len(dests) != 1 || dests[0].Kind != vindex.DestRange {
		return false
	}
	keys := dests[0].KeyRange()
	return len(keys.Start) == 0 && len(keys.End) == 0
}

// MapValues returns the destinations of each key, which has one value per vindex column. A key has
// none if no row can match, and an unbounded range if the vindex cannot tell. A lookup vindex reads
// table; lock is set if the rows that it leads to are about to be locked.
func (e *Executor) MapValues(
	ctx context.Context, v vindex.Vindex, table *vschema.Table, keys [][]vindex.Value, lock bool,
) ([][]vindex.Dest, error) {
	if lookup, ok := v.(vindex.Lookup); ok {
		dests, _, err := e.readLookup(ctx, lookup, table, keys, lock)
		isWatched := !lock && e.input.Watch != nil
		if err == nil && isWatched && len(slices.Concat(dests...)) > 0 {
			e.input.Watch.Searched(Search{IsLookup: true, HasMissedRow: func(ctx context.Context) (bool, error) {
				now, _, err := e.readLookup(ctx, lookup, table, keys, false)
				return !reflect.DeepEqual(now, dests), err
			}})
		}
		return dests, err
	}
	dests := make([][]vindex.Dest, len(keys))
	for i, key := range keys {
		dest, err := vindex.Compute(v, key)
		switch {
		case err == nil && dest.Kind != vindex.DestNone:
			dests[i] = []vindex.Dest{dest}
		case err == nil && len(key) == 1 && vindex.NoRows(dest, key[0]):
			// Nothing equals the value.
		default:
			// The vindex rejects the value, but a server may coerce it to a stored one, as it does
			// in id = '1abc'.
			dests[i] = everyShard()
		}
	}
	return dests, nil
}
