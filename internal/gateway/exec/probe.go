package exec

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// probeBatch is the number of keys in one index lookup. With about three times as many, MySQL
	// exceeds range_optimizer_max_mem_size and scans the table.
	probeBatch = 10_000
	// maxProbeKeys and maxProbeBytes limit the keys of all probes of one table.
	maxProbeKeys  = 100_000
	maxProbeBytes = 1 << 20
	// maxLookupKeys is the number of keys above which scattering is cheaper than a lookup vindex.
	maxLookupKeys = 100
)

// keyList holds the distinct values of a probe, as encoded by exact.Select.
type keyList struct {
	*plan.KeyFilter
	data []byte
	ends []int32
}

func (k *keyList) add(v []byte) {
	k.data = append(k.data, v...)
	k.ends = append(k.ends, int32(len(k.data)))
}

func (k *keyList) at(i int32) []byte {
	var start int32
	if i > 0 {
		start = k.ends[i-1]
	}
	if start == k.ends[i] {
		return []byte{}
	}
	return k.data[start:k.ends[i]]
}

func (k *keyList) all() []int32 {
	out := make([]int32, len(k.ends))
	for i := range out {
		out[i] = int32(i)
	}
	return out
}

// appendCondition appends the probe's condition for some of its keys. ranges is the number of
// index ranges that the server would derive from it and the other conditions.
func (k *keyList) appendCondition(dst []byte, keys []int32, ranges int) (_ []byte, err error) {
	if len(keys) == 0 {
		return append(dst, "FALSE"...), nil
	}
	end := ")"
	if ranges > probeBatch { // hide it from the range optimizer
		dst, end = append(dst, "IF("...), "), 1, 0)"
	}
	dst = append(dst, k.Column+" "+k.Operator+" ("...)
	for n, i := range keys {
		if n > 0 {
			dst = append(dst, ',')
		}
		if dst, err = exact.AppendLiteral(dst, k.at(i), &k.Type); err != nil {
			return nil, err
		}
	}
	return append(dst, end...), nil
}

// vindexValue converts key i for routing. ok is false if the key must go to all shards.
func (k *keyList) vindexValue(i int32) (_ vindex.Value, ok bool) {
	v := k.at(i)
	switch k.Type.Kind {
	case value.KindBytes:
		return vindex.Value{Kind: vindex.Binary, Raw: v}, true
	case value.KindString:
		ascii := !bytes.ContainsFunc(v, func(r rune) bool { return r > '~' })
		return vindex.Value{Kind: vindex.Text, Raw: v, UTF8: true},
			strings.HasPrefix(k.Type.Charset, "utf8") || ascii && (k.Type.Charset == "latin1" ||
				k.Type.Charset == "ascii")
	case value.KindInt, value.KindUint:
		kind := vindex.Int
		if k.Type.Unsigned {
			kind = vindex.Uint
		}
		v, err := exact.Scalar(v)
		return vindex.Value{Kind: kind, Raw: v}, err == nil && !k.Type.Zerofill
	}
	return vindex.Value{}, false
}

// readProbes reads the keys of a table's probes from the tables loaded so far. It leaves out the
// probes that have too many keys.
func (g *Gathering) readProbes(ctx context.Context, t *plan.GatherTable) ([]*keyList, error) {
	var out []*keyList
	keysLeft, bytesLeft := maxProbeKeys, maxProbeBytes
	for i := range t.KeyFilters {
		k, usable := &keyList{KeyFilter: &t.KeyFilters[i]}, true
		err := g.scanKeys(ctx, k.KeyFilter, keysLeft+1, func(v []byte) {
			usable = usable && len(k.ends) < keysLeft && len(k.data)+len(v) <= bytesLeft && exact.Comparable(v, &k.Type)
			if usable && v != nil {
				k.add(v)
			}
		})
		switch {
		case err != nil:
			return nil, err
		case !usable:
		case len(k.ends) == 0:
			return []*keyList{k}, nil
		default:
			out, keysLeft, bytesLeft = append(out, k), keysLeft-len(k.ends), bytesLeft-len(k.data)
		}
	}
	return out, nil
}

// scanKeys calls f for the keys of a probe. It may stop after limit keys.
func (g *Gathering) scanKeys(ctx context.Context, p *plan.KeyFilter, limit int, f func(key []byte)) error {
	if p.Copied != "" {
		from := g.tables[p.After[0]]
		at := slices.IndexFunc(from.table.Columns, func(c gather.Column) bool { return c.Name == p.Copied })
		if at >= 0 && int64(len(from.kept)) == from.rows {
			seen := map[string]bool{}
			for _, row := range from.kept {
				if v := row[at]; v != nil && !seen[string(v)] {
					seen[string(v)] = true
					f(v)
				}
			}
			return nil
		}
	}
	sql := fmt.Appendf(g.Fill(p.Values), " LIMIT %d", limit)
	return g.finisher.Workspace().Scan(ctx, sql, func(row [][]byte) { f(row[0]) })
}

// sources returns the queries that read the rows of a route that match all probes. It returns at
// least one, so that a server checks the query and describes its columns.
func (r *Executor) sources(ctx context.Context, route *plan.Route, probes []*keyList) ([]source, error) {
	// One probe is divided among shards and batches. The others are sent in full.
	lead := slices.IndexFunc(probes, func(k *keyList) bool {
		return len(k.ends) == 0 || k.Operator == "IN" && (k.Indexed || k.Vindex != nil)
	})
	ranges := 1
	if lead >= 0 {
		ranges = min(len(probes[lead].ends), probeBatch)
	}
	var filter []byte
	var err error
	for i, k := range probes {
		r.measure(route, measurement{keys: len(k.ends)})
		if i == lead {
			continue
		}
		ranges = min(ranges*len(k.ends), probeBatch+1) // lists on the columns of one index multiply
		if filter, err = k.appendCondition(filter, k.all(), ranges); err != nil {
			return nil, err
		}
		filter = append(filter, " AND "...)
	}
	targets, err := r.Targets(ctx, route, 0)
	if err != nil {
		return nil, err
	}
	var out []source
	if lead < 0 {
		for _, t := range targets {
			out = append(out, source{t.Shard, [][]byte{t.filtered(route, bytes.TrimSuffix(filter, []byte(" AND ")))}})
		}
		return out, nil
	}
	k, batch := probes[lead], maxProbeKeys
	if k.Indexed {
		batch = probeBatch
	}
	lists, err := r.keysByTarget(ctx, route, k, len(targets))
	if err != nil {
		return nil, err
	}
	total := 0
	for i, t := range targets {
		s := source{shard: t.Shard}
		for keys := range slices.Chunk(lists[i], batch) {
			condition, err := k.appendCondition(filter, keys, len(keys))
			if err != nil {
				return nil, err
			}
			s.queries, total = append(s.queries, t.filtered(route, condition)), total+len(condition)
		}
		if len(s.queries) > 0 {
			out = append(out, s)
		}
	}
	if len(out) == 0 {
		out = []source{{targets[0].Shard, [][]byte{targets[0].filtered(route, []byte("FALSE"))}}}
	}
	return out, r.mem.Add(0, total)
}

// filtered returns the target's query with the condition of its probes.
func (t *Target) filtered(route *plan.Route, condition []byte) []byte {
	if len(condition) == 0 {
		return t.SQL
	}
	f := t.bindings
	f.Filter = condition
	return route.Text.Fill(nil, f)
}

// keysByTarget returns the keys that each of a route's n targets may have rows for.
func (r *Executor) keysByTarget(ctx context.Context, route *plan.Route, k *keyList, n int) ([][]int32, error) {
	all := k.all()
	everywhere := slices.Repeat([][]int32{all}, n)
	if k.Vindex == nil || route.Dest.Kind != plan.DestAll || n == 1 || k.Lookup != nil && len(all) > maxLookupKeys {
		return everywhere, nil
	}
	shards, err := r.s.Shards(route.Keyspace)
	if err != nil {
		return nil, err
	}
	lists := make([][]int32, n)
	for keys := range slices.Chunk(all, maxLookupKeys) {
		groups := make([][]vindex.Value, len(keys))
		for i, key := range keys {
			v, ok := k.vindexValue(key)
			if !ok {
				return everywhere, nil
			}
			groups[i] = []vindex.Value{v}
		}
		dests, err := r.MapValues(ctx, k.Vindex, k.Lookup, groups, route.Lock)
		if err != nil {
			return nil, err
		}
		for i, key := range keys {
			for _, dest := range dests[i] {
				found, err := shardsForDest(shards, dest, route.Keyspace)
				if err != nil {
					return nil, err
				}
				for _, at := range found {
					if l := lists[at]; len(l) == 0 || l[len(l)-1] != key {
						lists[at] = append(l, key)
					}
				}
			}
		}
	}
	return lists, nil
}
