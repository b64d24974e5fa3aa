package plan

import (
	"iter"
	"slices"
	"sort"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// routing describes the target shards of a whole statement.
type routing struct {
	keyspace string
	fast     *Fast     // set for a single shard
	dest     Dest      // otherwise, the shards that each return part of the result
	anchor   *relation // the table that determines the shards
	reason   string
}

// route determines the target shards of the statement. It returns an error if the shards cannot run
// the statement independently.
func (a *analysis) route() (*routing, error) {
	sharded, rest, err := a.keyspaces()
	if err != nil {
		return nil, err
	}
	if len(sharded) == 0 {
		return rest, nil
	}
	v := &routing{keyspace: sharded[0].table.Keyspace.Name, anchor: sharded[0]}
	if f := a.singleDestination(sharded); f != nil {
		f.Keyspace = v.keyspace
		v.fast, v.reason = f, "all tables are bound to one value"
		if f.Kind == Pinned {
			v.reason = "pinned table"
		}
		return v, nil
	}
	if err := a.routeColocated(v, sharded); err != nil {
		return nil, err
	}
	return v, nil
}

// keyspaces checks that all tables are in one keyspace and returns the sharded ones. If there are
// none, it returns the final routing.
func (a *analysis) keyspaces() (sharded []*relation, v *routing, err error) {
	names := map[string]bool{}
	var reference, unsharded string
	for _, i := range a.relations {
		if i.table == nil {
			continue
		}
		ks := i.table.Keyspace.Name
		switch i.kind {
		case relSharded, relPinned:
			sharded = append(sharded, i)
		case relUnsharded:
			unsharded = ks
		case relReference:
			reference = ks
		default:
			continue
		}
		names[ks] = true
	}
	if len(names) > 1 {
		var list []string
		for n := range sortedKeys(names) {
			list = append(list, n)
		}
		return nil, nil, errcode.New(errcode.CrossKeyspace, strings.Join(list, ", "))
	}
	if len(sharded) > 0 {
		return sharded, nil, nil
	}
	switch {
	case unsharded != "":
		return nil, &routing{
			keyspace: unsharded, fast: &Fast{Keyspace: unsharded, Kind: Unsharded}, reason: "unsharded keyspace",
		}, nil
	case reference != "":
		return nil, &routing{
			keyspace: reference, fast: &Fast{Keyspace: reference, Kind: AnyShard}, reason: "reference table",
		}, nil
	}
	ks := a.b.env.Keyspace
	if isSystemSchema(ks) {
		ks = ""
	}
	return nil, &routing{keyspace: ks, fast: a.b.anyShard(ks), reason: "no sharded table"}, nil
}

// anyShard returns a destination for an arbitrary shard of the keyspace.
func (b *builder) anyShard(keyspace string) *Fast {
	if ks := b.keyspace(keyspace); ks != nil && !ks.Sharded {
		return &Fast{Keyspace: keyspace, Kind: Unsharded}
	}
	return &Fast{Keyspace: keyspace, Kind: AnyShard}
}

func (b *builder) keyspace(name string) *vschema.Keyspace {
	if b.env.VSchema == nil || name == "" {
		return nil
	}
	return b.env.VSchema.Keyspace(name)
}

// singleDestination returns the destination to which all the tables are bound, or nil if there is
// none.
func (a *analysis) singleDestination(sharded []*relation) *Fast {
	var first *Fast
	for _, i := range sharded {
		f := a.boundDestination(i, first)
		if f == nil {
			return nil
		}
		if first == nil {
			first = f
		}
	}
	return first
}

// boundDestination returns a single-shard destination to which the table is bound, or nil. If want
// is not nil, the destination must equal it.
func (a *analysis) boundDestination(i *relation, want *Fast) *Fast {
	if i.kind == relPinned {
		if want != nil && (want.Kind != Pinned || string(want.ID) != string(i.table.Pinned)) {
			return nil
		}
		return &Fast{Kind: Pinned, ID: i.table.Pinned}
	}
	e := i.block.equalities()
	for _, v := range i.vindexes {
		f := fastOf(v, i, e)
		if f != nil && (want == nil || a.sameFast(f, want)) {
			return f
		}
	}
	return nil
}

// fastOf builds the destination of a vindex whose columns all equal constants.
func fastOf(v vindexColumns, i *relation, e *equalities) *Fast {
	values := make([]ValueRef, len(v.columns))
	for n, c := range v.columns {
		val, ok := e.value(colKey{i, c})
		if !ok {
			return nil
		}
		values[n] = val
	}
	switch x := v.vindex.(type) {
	case vindex.Functional:
		return &Fast{Kind: ByValue, Vindex: x, Value: values[0]}
	case vindex.MultiColumn:
		return &Fast{Kind: ByValue, Multi: x, Values: values}
	}
	return nil
}

// sameFast reports whether f and want resolve to the same shard. It adds guards so that this
// remains true when the plan is reused.
func (a *analysis) sameFast(f, want *Fast) bool {
	if f.Kind != want.Kind || f.Vindex != want.Vindex || f.Multi != want.Multi {
		return false
	}
	x, y := f.refs(), want.refs()
	if len(x) != len(y) {
		return false
	}
	for n := range x {
		same, guard := a.b.sameValue(x[n], y[n])
		if !same {
			return false
		}
		if guard {
			a.b.guardSlot(x[n].Slot)
			a.b.guardSlot(y[n].Slot)
		}
	}
	return true
}

// refs returns the values of a ByValue destination, one per column.
func (f *Fast) refs() []ValueRef {
	if f.Vindex != nil {
		return []ValueRef{f.Value}
	}
	return f.Values
}

// routeColocated checks that joined rows are always on the same shard, and determines the target
// shards.
func (a *analysis) routeColocated(v *routing, sharded []*relation) error {
	if a.top == nil {
		return errcode.New(errcode.Unsupported, "a set operation across shards",
			"run its queries separately, or filter all tables on the same sharding key value")
	}
	var tops []*relation
	for _, i := range a.top.relations {
		if i.kind == relSharded || i.kind == relDerived || i.kind == relPinned {
			tops = append(tops, i)
		}
	}
	if len(tops) == 0 {
		return a.crossShardError(sharded[0])
	}
	v.anchor = tops[0]
	connected := []*relation{tops[0]}
	pending := make([]*relation, 0, len(a.relations))
	for _, i := range a.relations {
		switch {
		case i == tops[0]:
		case i.kind == relOpaque:
			return a.crossShardError(i)
		case i.kind == relSharded || i.kind == relDerived || i.kind == relPinned:
			pending = append(pending, i)
		}
	}
	for progress := true; progress && len(pending) > 0; {
		progress = false
		for n := 0; n < len(pending); n++ {
			if a.isColocated(pending[n], connected) {
				connected = append(connected, pending[n])
				pending = slices.Delete(pending, n, n+1)
				progress = true
				n--
			}
		}
	}
	if len(pending) > 0 {
		return a.crossShardError(pending[0])
	}
	v.dest = a.destination(tops, connected)
	v.reason = "the joined rows are co-located"
	if len(connected) == 1 {
		v.reason = "the rows are on several shards"
	}
	return nil
}

// isColocated reports whether the rows of i are on the same shard as the matching rows of some
// relation in connected.
func (a *analysis) isColocated(i *relation, connected []*relation) bool {
	e := i.block.equalities()
	for _, c := range connected {
		if i.block.within(c.block) && a.b.sameShard(i, c, e) {
			return true
		}
		// In the other direction, a derived table is co-located if one of its underlying tables is.
		if c.block.within(i.block) && c.block != i.block && a.b.sameShard(i, c, c.block.equalities()) &&
			i.kind == relDerived {
			return true
		}
	}
	return false
}

// crossShardError returns the error for a table that is not co-located with the others.
func (a *analysis) crossShardError(i *relation) error {
	if i.block != nil && i.block.sub || i.kind == relOpaque {
		location := i.name
		if i.block != nil && i.block.location != "" {
			location = i.block.location
		}
		return errcode.New(errcode.CrossShardSubquery, location)
	}
	var names []string
	for _, x := range a.top.relations {
		names = append(names, x.name)
	}
	if !slices.Contains(names, i.name) {
		names = append(names, i.name)
	}
	return errcode.New(errcode.CrossShardJoin, strings.Join(names, ", "))
}

// destination narrows the set of shards using constant predicates on vindex columns.
func (a *analysis) destination(tops, connected []*relation) Dest {
	for _, i := range connected {
		if i.block != a.top || i.kind == relPinned {
			continue
		}
		e := i.block.equalities()
		for _, v := range i.vindexes {
			if f := fastOf(v, i, e); f != nil {
				return Dest{Kind: DestValue, Vindex: v.vindex, Values: f.refs()}
			}
			if len(v.columns) != 1 {
				continue
			}
			for _, c := range e.consts[e.root(colKey{i, v.columns[0]})] {
				if len(c.values) > 1 {
					return Dest{Kind: DestIn, Vindex: v.vindex, Values: c.values}
				}
			}
		}
	}
	for _, i := range tops {
		if d, ok := a.lookup(i); ok {
			return d
		}
	}
	if tops[0].kind == relPinned {
		return Dest{Kind: DestPinned, ID: tops[0].table.Pinned}
	}
	return Dest{Kind: DestAll}
}

// lookup finds a lookup vindex whose column is bound.
func (a *analysis) lookup(i *relation) (Dest, bool) {
	if i.table == nil {
		return Dest{}, false
	}
	e := i.block.equalities()
	for _, cv := range i.table.ColumnVindexes {
		lk, ok := cv.Vindex.(vindex.Lookup)
		if !ok || len(cv.Columns) == 0 || lk.Table().WriteOnly || cv.Lookup == nil {
			continue
		}
		for _, c := range e.consts[e.root(i.column(cv.Columns[0]))] {
			kind := DestValue
			if len(c.values) > 1 {
				kind = DestIn
			}
			return Dest{Kind: kind, Vindex: cv.Vindex, Lookup: cv.Lookup, Values: c.values}, true
		}
	}
	return Dest{}, false
}

// tableNames returns the sorted names of the tables that the statement uses.
func (b *builder) tableNames() []string {
	var out []string
	for n := range sortedKeys(b.seen) {
		out = append(out, n)
	}
	return out
}

// sortedKeys iterates over a map's keys in order.
func sortedKeys[V any](m map[string]V) iter.Seq[string] {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	return slices.Values(keys)
}
