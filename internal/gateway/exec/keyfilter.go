package exec

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// filterBatch is the number of keys in one index lookup. With about three times as many, MySQL
	// exceeds range_optimizer_max_mem_size and scans the table.
	filterBatch = 10_000
	// maxFilterKeys and maxFilterBytes limit the keys of all key filters of one table.
	maxFilterKeys  = 100_000
	maxFilterBytes = 1 << 20
	// maxLookupKeys is the number of keys above which scattering is cheaper than a lookup vindex.
	maxLookupKeys = 100
)

// keyList has the distinct values of a key filter, as encoded by exact.Select. They share one
// buffer, because a slice header for each would be larger than most keys.
type keyList struct {
	*plan.KeyFilter
	data []byte
	ends []int32 // of each key in data
	// condition is set for a filter with Any, which cannot be divided by its keys.
	condition []byte
}

func (k *keyList) matchesNothing() bool { return k.count() == 0 && k.condition == nil }

func (k *keyList) count() int { return len(k.ends) }

// routes reports whether a key can select its shards.
func (k *keyList) routes() bool { return k.Vindex != nil || k.Search != nil }

func (k *keyList) add(v []byte) {
	k.data = append(k.data, v...)
	k.ends = append(k.ends, int32(len(k.data)))
}

func (k *keyList) at(i int32) []byte {
	var start int32
	if i > 0 {
		start = k.ends[i-1]
	}
	if start == k.ends[i] { // data can be nil, which would mean NULL
		return []byte{}
	}
	return k.data[start:k.ends[i]]
}

// all returns the indexes of all keys.
func (k *keyList) all() []int32 {
	indexes := make([]int32, k.count())
	for i := range indexes {
		indexes[i] = int32(i)
	}
	return indexes
}

// appendCondition appends the filter's condition for some of its keys. ranges is the number of
// index ranges that the server would derive from it and the other conditions.
func (k *keyList) appendCondition(dst []byte, keys []int32, ranges int) (_ []byte, err error) {
	if k.condition != nil {
		return append(dst, k.condition...), nil
	}
	if len(keys) == 0 { // IN () is a syntax error
		return append(dst, "FALSE"...), nil
	}
	// With too many ranges, MySQL gives up all index ranges, also those of the other conditions.
	// Inside a function call, the range optimizer does not see this one.
	hidden := ranges > filterBatch
	if hidden {
		dst = append(dst, "IF("...)
	}
	dst = append(dst, k.Column+" "+k.Operator+" ("...)
	for i, key := range keys {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst, err = appendKey(dst, k.at(key), k.Type)
		if err != nil {
			return nil, err
		}
	}
	dst = append(dst, ')')
	if hidden {
		dst = append(dst, ", 1, 0)"...)
	}
	return dst, nil
}

// appendKey appends the literal for a value of type t, as encoded by exact.Select.
func appendKey(dst, v []byte, t catalog.Type) ([]byte, error) {
	// MySQL would give the client a deprecation warning for each literal in utf8mb3, which is the
	// character set of information_schema. utf8mb4 encodes the same characters with the same bytes.
	if t.Charset == "utf8mb3" {
		t.Charset = "utf8mb4"
	}
	return exact.AppendLiteral(dst, v, &t)
}

// vindexValue converts key i for routing. ok is false if the key must go to all shards.
func (k *keyList) vindexValue(i int32) (_ vindex.Value, ok bool) {
	v := k.at(i)
	switch k.Type.Kind {
	case value.KindBytes:
		return vindex.Value{Kind: vindex.Binary, Raw: v}, true
	case value.KindString:
		// The key has the bytes of its column's character set, but a vindex needs UTF-8.
		charset := k.Type.Charset
		isUTF8 := strings.HasPrefix(charset, "utf8")
		if charset == "latin1" || charset == "ascii" {
			isUTF8 = !bytes.ContainsFunc(v, func(r rune) bool { return r > '~' })
		}
		return vindex.Value{Kind: vindex.Text, Raw: v, UTF8: true}, isUTF8
	case value.KindInt, value.KindUint:
		kind := vindex.Int
		if k.Type.Unsigned {
			kind = vindex.Uint
		}
		// A vindex that hashes text would map 007 to another shard than 7.
		digits, err := exact.Scalar(v)
		return vindex.Value{Kind: kind, Raw: digits}, err == nil && !k.Type.Zerofill
	}
	// The encodings of other types, such as dates and decimals, are not converted for a vindex.
	return vindex.Value{}, false
}

// keyRoom is what remains of the limits on the key filters of one table.
type keyRoom struct {
	keys, bytes int
	sampled     int64 // limits the rows of each plan.KeyFilter.Sample
}

func (r *keyRoom) take(k *keyList) {
	r.keys -= k.count()
	r.bytes -= len(k.data)
}

// readKeyFilters reads the keys of a table's key filters from the tables loaded so far. sampled is
// for keyRoom, and matters only for spare filters.
func (g *Gathering) readKeyFilters(ctx context.Context, planned []plan.KeyFilter, sampled int64) ([]*keyList, error) {
	var filters []*keyList
	room := keyRoom{keys: maxFilterKeys, bytes: maxFilterBytes, sampled: sampled}
	for i := range planned {
		filter, err := g.readKeys(ctx, &planned[i], room)
		if err != nil {
			return nil, err
		}
		// A filter only saves work, because the final query repeats the join condition. It may be
		// left out, but never cut short: that would lose rows.
		if filter == nil {
			continue
		}
		if filter.matchesNothing() { // whatever the other filters say
			return []*keyList{filter}, nil
		}
		filters = append(filters, filter)
		room.take(filter)
	}
	return filters, nil
}

// readKeys returns all keys of a filter, or nil if they do not fit or one has no literal.
func (g *Gathering) readKeys(ctx context.Context, planned *plan.KeyFilter, room keyRoom) (_ *keyList, err error) {
	if len(planned.Any) > 0 {
		return g.readOrFilter(ctx, planned, room)
	}
	filter := &keyList{KeyFilter: planned}
	usable := true
	add := func(v []byte) {
		fits := filter.count() < room.keys && len(filter.data)+len(v) <= room.bytes
		// The session's sql_mode can reject a zero date as a literal.
		if !fits || !exact.Comparable(v, &filter.Type) {
			usable = false
		}
		if usable && v != nil {
			filter.add(v)
		}
	}
	isComplete := true
	if planned.Sample != nil {
		isComplete, err = g.executor.sampleKeys(ctx, planned.Sample, room.sampled, add)
	} else {
		// One key more than fits is enough to show that there are too many.
		err = g.scanKeys(ctx, planned, room.keys+1, add)
	}
	if err != nil || !isComplete || !usable {
		return nil, err
	}
	return filter, nil
}

// scanKeys calls f for the keys of a filter. It may stop after limit keys.
func (g *Gathering) scanKeys(ctx context.Context, filter *plan.KeyFilter, limit int, f func(key []byte)) error {
	// If the keys are a column of a small table, the gateway still has them. That saves a round
	// trip, and lets the table's statements stay queued.
	if filter.Copied != "" {
		from := g.tables[filter.After[0]]
		at := slices.IndexFunc(from.table.Columns, func(c gather.Column) bool { return c.Name == filter.Copied })
		keptAll := int64(len(from.kept)) == from.rows
		if at >= 0 && keptAll {
			forEachDistinct(from.kept, at, f)
			return nil
		}
	}
	// The server removes duplicates under the column's collation, so no row matches two keys.
	sql := fmt.Appendf(g.Fill(filter.Values), " LIMIT %d", limit)
	return g.finisher.Workspace().Scan(ctx, sql, func(row [][]byte) { f(row[0]) })
}

// forEachDistinct calls f once for each value of a column that is not NULL. It compares bytes.
func forEachDistinct(rows [][][]byte, column int, f func([]byte)) {
	seen := map[string]bool{}
	for _, row := range rows {
		v := row[column]
		if v != nil && !seen[string(v)] {
			seen[string(v)] = true
			f(v)
		}
	}
}

// sources returns the queries that read the rows of a route that match all filters. It returns at
// least one, so that a server checks the query and describes its columns.
func (e *Executor) sources(ctx context.Context, route *plan.Route, filters []*keyList) ([]source, error) {
	// One filter is divided among shards and batches. The others are sent in full, because dividing
	// two would need a query for each pair of their parts. Dividing pays only if each part reads
	// less, through an index or by going to fewer shards.
	leadAt := slices.IndexFunc(filters, func(k *keyList) bool {
		divisible := k.Operator == "IN" && (k.Indexed || k.routes())
		return divisible || k.matchesNothing()
	})
	ranges := 1
	if leadAt >= 0 {
		ranges = min(filters[leadAt].count(), filterBatch)
	}
	const and = " AND "
	var others []byte // the conditions of the other filters, each followed by AND
	for i, filter := range filters {
		e.measure(route, measurement{keys: filter.count()})
		if i == leadAt {
			continue
		}
		// Lists on the columns of one index multiply. The cap prevents an overflow.
		ranges = min(ranges*max(filter.count(), 1), filterBatch+1)
		condition, err := filter.appendCondition(others, filter.all(), ranges)
		if err != nil {
			return nil, err
		}
		others = append(condition, and...)
	}
	earlierSearches := len(e.unconfirmed)
	targets, err := e.unwatchedTargets(ctx, route, 0)
	if err != nil {
		return nil, err
	}

	var sources []source
	// Only the shards that get keys are queried, so the statement must depend on no others.
	admit := func(lead *keyList) error {
		isRoutedByKeys := lead != nil && lead.routes()
		if route.Dest.Kind == plan.DestAll && !isRoutedByKeys {
			if err := e.admitScatter(len(sources)); err != nil {
				return err
			}
		}
		if !route.Lock && !e.watchesReads {
			return nil
		}
		var shards []ShardRef
		for _, s := range sources {
			shards = append(shards, s.shard)
		}
		return e.watchMoves(route, shards, e.unconfirmed[earlierSearches:], lead)
	}
	// Nothing is divided, so each shard gets one query.
	if leadAt < 0 {
		condition := bytes.TrimSuffix(others, []byte(and))
		for _, target := range targets {
			sources = append(sources, source{target.Shard, [][]byte{target.filtered(route, condition)}})
		}
		return sources, admit(nil)
	}

	// Without an index each batch would scan the table, so all keys go in one.
	lead := filters[leadAt]
	batchSize := maxFilterKeys
	if lead.Indexed {
		batchSize = filterBatch
	}
	lists, err := e.keysByTarget(ctx, route, lead, targets)
	if err != nil {
		return nil, err
	}
	conditionBytes := 0
	for i, target := range targets {
		var queries [][]byte
		for keys := range slices.Chunk(lists[i], batchSize) {
			condition, err := lead.appendCondition(others, keys, len(keys))
			if err != nil {
				return nil, err
			}
			queries = append(queries, target.filtered(route, condition))
			conditionBytes += len(condition)
		}
		if len(queries) > 0 { // a shard without keys is not queried
			sources = append(sources, source{target.Shard, queries})
		}
	}
	// No row can match. One shard is still asked, for the columns.
	if len(sources) == 0 {
		shard := targets[0].Shard
		if len(targets) > 1 && route.Dest.Kind != plan.DestEachDatabase {
			shard = AnyShard(route.Database)
		}
		sources = []source{{shard, [][]byte{targets[0].filtered(route, []byte("FALSE"))}}}
	}
	if err := admit(lead); err != nil {
		return nil, err
	}
	// Keys that go to every shard take memory once for each.
	return sources, e.memory.Add(0, conditionBytes)
}

// filtered returns the target's query with the condition of its key filters.
func (t *Target) filtered(route *plan.Route, condition []byte) []byte {
	if len(condition) == 0 {
		return t.SQL
	}
	bindings := t.bindings
	bindings.Filter = condition
	return route.Text.Fill(nil, bindings)
}

// keysByTarget returns the keys that each of a route's targets may have rows for. Sending a key to
// more targets than necessary is always correct.
func (e *Executor) keysByTarget(
	ctx context.Context, route *plan.Route, filter *keyList, targets []Target,
) ([][]int32, error) {
	everywhere := slices.Repeat([][]int32{filter.all()}, len(targets))
	// A vindex that has chosen the route's shards leaves little to save.
	unrouted := route.Dest.Kind == plan.DestAll || route.Dest.Kind == plan.DestIndex
	if !filter.routes() || !unrouted || len(targets) == 1 {
		return everywhere, nil
	}
	shards, err := e.session.Shards(route.Database)
	if err != nil {
		return nil, err
	}
	var byShard [][]int32
	if filter.Search != nil {
		byShard, err = e.searchKeys(ctx, route, filter, len(shards))
	} else {
		byShard, err = e.mapKeys(ctx, route, filter, shards)
	}
	if byShard == nil || err != nil {
		return everywhere, err
	}
	// The targets are some of the shards, in the same order.
	lists := make([][]int32, 0, len(targets))
	for at, shard := range shards {
		if len(lists) < len(targets) && targets[len(lists)].Shard.Shard == shard.Name {
			lists = append(lists, byShard[at])
		}
	}
	return lists, nil
}

// vindexKeys converts some keys for routing. It returns nil if one must go to all shards.
func (k *keyList) vindexKeys(indexes []int32) [][]vindex.Value {
	keys := make([][]vindex.Value, len(indexes))
	for i, key := range indexes {
		v, ok := k.vindexValue(key)
		if !ok {
			return nil
		}
		keys[i] = []vindex.Value{v}
	}
	return keys
}

// mapKeys returns the keys of each shard according to the filter's vindex, or nil.
func (e *Executor) mapKeys(
	ctx context.Context, route *plan.Route, filter *keyList, shards []vschema.ShardInfo,
) ([][]int32, error) {
	if filter.Lookup != nil && filter.count() > maxLookupKeys {
		return nil, nil
	}
	// Mapping in batches bounds the memory for the converted keys and their destinations.
	lists := make([][]int32, len(shards))
	for batch := range slices.Chunk(filter.all(), maxLookupKeys) {
		keys := filter.vindexKeys(batch)
		if keys == nil {
			return nil, nil
		}
		dests, err := e.MapValues(ctx, filter.Vindex, filter.Lookup, keys, route.Lock)
		if err != nil {
			return nil, err
		}
		byShard, err := keysByShard(shards, dests, route.Database)
		if err != nil {
			return nil, err
		}
		for at, positions := range byShard {
			for _, i := range positions {
				lists[at] = append(lists[at], batch[i])
			}
		}
	}
	return lists, nil
}

// searchKeys is like mapKeys for the filter's global index.
func (e *Executor) searchKeys(ctx context.Context, route *plan.Route, filter *keyList, shards int) ([][]int32, error) {
	if filter.count() > globalindex.MaxBatch { // this saves converting them
		return nil, nil
	}
	keys := filter.vindexKeys(filter.all())
	if len(keys) == 0 {
		return nil, nil
	}
	located, err := e.narrow(ctx, route, filter.Search, keys)
	if err != nil || located.places == nil {
		return nil, err
	}
	lists := make([][]int32, shards)
	for key, positions := range located.places {
		for _, at := range positions {
			lists[at] = append(lists[at], int32(key))
		}
	}
	return lists, nil
}
