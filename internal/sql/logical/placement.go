package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Target describes the shards that a statement or route runs on. With only Keyspace set, it means
// all shards.
type Target struct {
	Keyspace *vschema.Keyspace // nil if no table of a keyspace is used
	Any      bool              // every shard has all the rows
	Pinned   []byte
	Key      *shardkey.Key
	Lookup   *vschema.Table   // the table behind Key, if that is a lookup vindex
	Values   []semantics.Expr // one per column of Key, or the alternatives if List is set
	List     bool
	In       *parse.InExpr // the conjunct of the statement that lists Values, or nil
}

// key is a unique functional vindex on columns of a source. Their values determine the shard.
type key struct {
	*shardkey.Key
	columns []*semantics.Column
	partial bool // rows in which the columns are NULL may be on any shard
}

func (t *Tree) keysOf(s *semantics.Source) []key {
	keys, ok := t.keys[s]
	if ok || s.Kind != semantics.Sharded {
		return keys
	}
	for i := range s.Table.ColumnVindexes {
		cv := &s.Table.ColumnVindexes[i]
		if !cv.Vindex.Unique() || cv.Vindex.NeedsLookup() {
			continue
		}
		k := key{Key: t.ctx.Key(s.Table, cv), partial: i > 0}
		for _, name := range cv.Columns {
			k.columns = append(k.columns, s.Column(name))
		}
		if k.Routes() && !slices.Contains(k.columns, nil) {
			keys = append(keys, k)
		}
	}
	t.keys[s] = keys
	return keys
}

// keyspaceOf returns the keyspace of the sources. ok is false if no server has all of them.
func keyspaceOf(sources []*semantics.Source) (keyspace *vschema.Keyspace, ok bool) {
	for _, s := range sources {
		if s.Table == nil {
			continue
		}
		// The copy of a view on the servers does not follow routing rules.
		if keyspace != nil && keyspace != s.Table.Keyspace ||
			s.Block.View != nil && s.Table.Name != s.Ref.Table.Name.Name {
			return nil, false
		}
		keyspace = s.Table.Keyspace
	}
	return keyspace, true
}

// distributed reports whether a shard may lack some rows of the table.
func distributed(s *semantics.Source) bool {
	return s.Kind == semantics.Sharded || s.Kind == semantics.Pinned
}

// constants returns the value of each column of k, or nil unless all are fixed.
func (t *Tree) constants(k key) (values []semantics.Expr) {
	for _, c := range k.columns {
		v, ok := t.Constant(c)
		if !ok {
			return nil
		}
		values = append(values, v)
	}
	return values
}

// SingleShard returns the one shard that has all relevant rows of the sources, or nil.
func (t *Tree) SingleShard(sources []*semantics.Source) *Target {
	keyspace, ok := keyspaceOf(sources)
	if !ok {
		return nil
	}
	at := slices.IndexFunc(sources, distributed)
	if at < 0 {
		return &Target{Keyspace: keyspace, Any: true}
	}
	first, rest := sources[at], sources[at+1:]
	if id := first.Table.Pinned; len(id) > 0 &&
		all(rest, func(s *semantics.Source) bool { return !distributed(s) || slices.Equal(s.Table.Pinned, id) }) {
		return &Target{Keyspace: keyspace, Pinned: id}
	}
	for _, k := range t.keysOf(first) {
		values := t.constants(k)
		same := func(o key) bool {
			return shardkey.Colocated(k.Key, o.Key) && slices.EqualFunc(values, t.constants(o), t.ctx.SameValue)
		}
		if values != nil &&
			all(rest, func(s *semantics.Source) bool {
				return !distributed(s) || slices.ContainsFunc(t.keysOf(s), same)
			}) {
			return &Target{Keyspace: keyspace, Key: k.Key, Values: values}
		}
	}
	return nil
}

// locality is a proof that sources can be read on one shard at a time. It starts from drivers,
// whose rows are divided among the shards. Another table is local if the facts equate its key with
// that of a local one.
type locality struct {
	*Tree
	local map[*semantics.Source]bool
	keys  []key // their values belong to the current shard
}

// colocate tries to prove that all sources are local to the drivers. It returns nil if it cannot.
func (t *Tree) colocate(drivers, sources []*semantics.Source) *locality {
	if _, ok := keyspaceOf(slices.Concat(drivers, sources)); !ok {
		return nil
	}
	l := &locality{Tree: t, local: map[*semantics.Source]bool{}}
	for _, s := range drivers {
		l.add(s)
	}
	for known := -1; known < len(l.local); {
		known = len(l.local)
		for _, s := range sources {
			if !l.local[s] && (slices.ContainsFunc(t.keysOf(s), l.tied) || pinnedWith(s, drivers)) {
				l.add(s)
			}
		}
	}
	if !all(sources, func(s *semantics.Source) bool {
		return l.local[s] || !distributed(s) && s.Kind != semantics.System
	}) {
		return nil
	}
	return l
}

func pinnedWith(s *semantics.Source, others []*semantics.Source) bool {
	return s.Kind == semantics.Pinned && slices.ContainsFunc(others, func(o *semantics.Source) bool {
		return o.Kind == semantics.Pinned && slices.Equal(o.Table.Pinned, s.Table.Pinned)
	})
}

func (l *locality) add(s *semantics.Source) {
	l.local[s] = true
	for _, k := range l.keysOf(s) {
		if k.Exact() {
			l.addKey(k)
		}
	}
}

// addKey records a local key, and the same key of a derived table that selects its columns.
func (l *locality) addKey(k key) {
	source := k.columns[0].Source
	s := l.Selects[source.Block]
	k.partial = k.partial || l.home[source] != s.Join
	l.keys = append(l.keys, k)
	at := slices.IndexFunc(l.Sources, func(d *semantics.Source) bool {
		return d.Query != nil && d.Query.Unparen() == s.Query && len(d.Columns) == len(s.Outputs)
	})
	if at < 0 || s.Open {
		return
	}
	exported := key{Key: k.Key, partial: k.partial || s.Rollup() || s.Grouped() && len(s.Group) == 0}
	for _, c := range k.columns {
		i := slices.IndexFunc(s.Outputs, func(o *semantics.Output) bool { return o.Column == c })
		if i < 0 {
			return
		}
		exported.columns = append(exported.columns, l.Sources[at].Columns[i])
	}
	l.addKey(exported)
}

func (l *locality) tied(k key) bool {
	j := l.home[k.columns[0].Source]
	f := l.facts(j)
	return slices.ContainsFunc(l.keys, func(o key) bool {
		return shardkey.Colocated(k.Key, o.Key) && slices.EqualFunc(k.columns,
			o.columns, func(x, y *semantics.Column) bool {
				if f.equal(x, y) {
					return true
				}
				a, b := f.list(x).values, f.list(y).values
				return len(a) == 1 && len(b) == 1 && l.ctx.SameValue(a[0], b[0])
			})
	})
}

// covers reports whether rows of s that agree in the columns come from one shard.
func (l *locality) covers(s *Select, columns []*semantics.Column) bool {
	f := l.facts(s.Join)
	return slices.ContainsFunc(l.keys, func(k key) bool {
		return !k.partial && k.columns[0].Source.Block == s.Block && all(k.columns, func(c *semantics.Column) bool {
			return slices.ContainsFunc(columns, func(x *semantics.Column) bool { return f.equal(c, x) })
		})
	})
}

// Stages says which stages of a block each shard can complete. A stage that is absent counts.
type Stages struct{ Groups, Windows, Distinct bool }

func (l *locality) stages(s *Select) Stages {
	var grouped, selected []*semantics.Column
	for _, g := range s.Group {
		grouped = append(grouped, g.Column)
	}
	for _, o := range s.Outputs {
		selected = append(selected, o.Column)
	}
	return Stages{
		Groups:   !s.Grouped() || !s.Rollup() && l.covers(s, grouped),
		Windows:  all(s.Windows, func(w *parse.Over) bool { return l.covers(s, s.partition(w)) }),
		Distinct: !s.Distinct() || l.covers(s, selected),
	}
}

// Scatter describes a statement whose joins and subqueries each shard can evaluate independently.
type Scatter struct {
	Target
	Stages // of the outermost block
}

// division is a choice of drivers, with the nested blocks whose results they divide among the
// shards.
type division struct {
	drivers []*semantics.Source
	blocks  []*Select
}

// Scatter returns nil if the statement combines rows of different shards before its outermost
// block's grouping. It does not consider the statement's own ORDER BY and LIMIT.
func (t *Tree) Scatter() *Scatter {
	root, complete := t.Root.Unparen(), Stages{true, true, true}
	for _, d := range t.divisions(root) {
		l := t.colocate(d.drivers, t.Sources)
		if l == nil || !all(d.blocks, func(s *Select) bool { return l.stages(s) == complete }) || t.repeatsEffect(d) {
			continue
		}
		out := &Scatter{Target{Keyspace: d.drivers[0].Table.Keyspace}, complete}
		if root.Block != nil {
			out.Stages = l.stages(t.Selects[root.Block])
		}
		if len(d.drivers) == 1 {
			out.Target = t.target(t.home[d.drivers[0]].Inputs)
		}
		return out
	}
	return nil
}

// repeatsEffect reports whether each shard would compute its own version of a derived table.
func (t *Tree) repeatsEffect(d division) bool {
	return t.Effect != Pure && slices.ContainsFunc(t.Sources, func(s *semantics.Source) bool {
		return s.Query != nil && t.EffectOf(s.Query.Unit, s.Query.Node) != Pure &&
			!slices.Contains(d.blocks, t.Selects[s.Query.Unparen().Block])
	})
}

func (t *Tree) divisions(q *semantics.Query) (out []division) {
	if isUnionAll(q) {
		l, r := t.nestedDivisions(q.Arms[0]), t.nestedDivisions(q.Arms[1])
		if l == nil || r == nil {
			return nil
		}
		return []division{{slices.Concat(l[0].drivers, r[0].drivers), slices.Concat(l[0].blocks, r[0].blocks)}}
	}
	if q.Block == nil {
		return nil
	}
	inputs := t.Selects[q.Block].Join.Inputs
	if i := slices.IndexFunc(inputs, func(s *semantics.Source) bool { return s.Kind == semantics.Sharded }); i >= 0 {
		out = append(out, division{drivers: inputs[i : i+1]})
	}
	for _, s := range inputs {
		if s.Query != nil && !t.recursive(s) {
			out = append(out, t.nestedDivisions(s.Query)...)
		}
	}
	return out
}

func (t *Tree) nestedDivisions(q *semantics.Query) []division {
	// A server may pass the order of a derived table on to the result.
	if q = q.Unparen(); q.Limit != nil || len(q.OrderBy) > 0 && len(t.Root.OrderBy) == 0 {
		return nil
	}
	out := t.divisions(q)
	for i := 0; i < len(out) && q.Block != nil; i++ {
		out[i].blocks = append(out[i].blocks, t.Selects[q.Block])
	}
	return out
}

// target returns the shards that can contribute to an inner join of co-located sources.
func (t *Tree) target(inputs []*semantics.Source) Target {
	if one := t.SingleShard(inputs); one != nil {
		return *one
	}
	keyspace, _ := keyspaceOf(inputs)
	best := Target{Keyspace: keyspace}
	for _, s := range inputs {
		for _, k := range t.keysOf(s) {
			if values := t.constants(k); values != nil {
				return Target{Keyspace: keyspace, Key: k.Key, Values: values}
			}
		}
		for _, c := range s.Columns {
			l := t.facts(t.home[s]).list(c)
			if l.values == nil {
				continue
			}
			if k, lookup := t.VindexOn(c); k != nil && (best.Key == nil || best.Lookup != nil && lookup == nil) {
				best = Target{
					Keyspace: keyspace, Key: k, Lookup: lookup, Values: l.values, List: len(l.values) > 1, In: l.in,
				}
			}
		}
	}
	return best
}

// VindexOn returns a vindex that maps values of c to shards, or nil. For a lookup vindex it also
// returns the lookup table.
func (t *Tree) VindexOn(c *semantics.Column) (*shardkey.Key, *vschema.Table) {
	s := c.Source
	for _, k := range t.keysOf(s) {
		if len(k.columns) == 1 && k.columns[0] == c {
			return k.Key, nil
		}
	}
	for i := 0; s.Kind == semantics.Sharded && i < len(s.Table.ColumnVindexes); i++ {
		cv := &s.Table.ColumnVindexes[i]
		if lookup, ok := cv.Vindex.(vindex.Lookup); ok && !lookup.Table().WriteOnly && cv.Lookup != nil &&
			cv.Index(c.Name) == 0 {
			// A row with NULL in any of the columns has no lookup row.
			incomplete := slices.ContainsFunc(cv.Columns[1:], func(name string) bool {
				def := s.Def.Column(name)
				return def != nil && def.Nullable
			})
			if k := t.ctx.Key(s.Table, cv); k.Exact() && !incomplete {
				return k, cv.Lookup
			}
		}
	}
	return nil, nil
}

// SpansKeyspaces reports whether no server has the definitions of all tables.
func (t *Tree) SpansKeyspaces() bool {
	_, ok := keyspaceOf(t.Sources)
	return !ok
}
