package logical

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Target describes the shards that a statement or route runs on. With only Database set, it means
// all shards.
type Target struct {
	// Database is the default database of the query, or nil if no table of a database is used. The
	// shards have all the other databases of its tables too.
	Database *vschema.Database
	Any      bool // every shard has all the rows
	Pinned   []byte
	Key      *shardkey.Key
	Lookup   *vschema.Table   // the table behind Key, if that is a lookup vindex
	Values   []semantics.Expr // one per column of Key, or the alternatives if List is set
	List     bool
	In       *parse.InExpr // the conjunct of the statement that lists Values, or nil
	// Inputs is set for all shards. It lists sources without whose rows a shard has no result.
	Inputs []*semantics.Source
}

// key is a unique functional vindex on columns of a source. Their values determine the shard.
type key struct {
	*shardkey.Key
	columns []*semantics.Column
	partial bool // rows in which the columns are NULL may be on any shard
}

// keysOf returns the vindexes by which the planner can compute the shard of a row of s.
func (t *Tree) keysOf(s *semantics.Source) []key {
	t.Meter.Work(1)
	keys, cached := t.keys[s]
	if cached || s.Kind != semantics.Sharded {
		return keys
	}
	for i := range s.Table.ColumnVindexes {
		cv := &s.Table.ColumnVindexes[i]
		// Two tables can be compared only by a computed mapping to exactly one keyspace ID.
		if !cv.Vindex.Unique() || cv.Vindex.NeedsLookup() {
			continue
		}
		// Only the primary vindex places the rows. The others must agree with it, except for NULL.
		k := key{Key: t.ctx.Key(s.Table, cv), partial: i > 0}
		for _, name := range cv.Columns {
			k.columns = append(k.columns, s.Column(name))
		}
		// A collation may equate values that the vindex separates, and the table may lack a column
		// that the vschema names.
		if k.Routes() && !slices.Contains(k.columns, nil) {
			keys = append(keys, k)
		}
	}
	t.keys[s] = keys
	return keys
}

// distributed reports whether a shard may lack some rows of the table.
func distributed(s *semantics.Source) bool {
	return s.Kind == semantics.Sharded || s.Kind == semantics.Pinned
}

// constants returns the value of each column of k, or nil unless all are fixed.
func (t *Tree) constants(k key) (values []semantics.Expr) {
	for _, c := range k.columns {
		// A prefix of a multi-column key selects a range of shards, which is not used here.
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
	databases, ok := databasesOf(sources)
	if !ok {
		return nil
	}
	// The key or the home that selects the shard may not lead to the first one.
	if t.needsFirstCopy(sources) && (len(databases) > 1 || slices.ContainsFunc(sources, distributed)) {
		return nil
	}
	target := t.shardOfRows(sources, databases)
	if len(databases) < 2 {
		return target
	}
	// The shard must have every database. The first one comes last, so that it is the result's.
	for _, db := range slices.Backward(databases) {
		target = target.Through(db)
	}
	return target
}

// shardOfRows is SingleShard, but ignores that a compact database is only on its home.
func (t *Tree) shardOfRows(sources []*semantics.Source, databases []*vschema.Database) *Target {
	// Reference tables are on every shard, so only the others constrain the choice.
	placed := slices.DeleteFunc(slices.Clone(sources), func(s *semantics.Source) bool { return !distributed(s) })
	if len(placed) == 0 {
		return &Target{Database: cmp.Or(databases...), Any: true}
	}
	first, rest := placed[0], placed[1:]
	database := first.Table.Database
	if id := first.Table.Pinned; len(id) > 0 {
		isWithFirst := func(s *semantics.Source) bool {
			// Tables of one database that belong together have the same ID, whereas the homes of
			// two databases hardly ever do.
			if len(databases) == 1 || s.Kind != semantics.Pinned {
				return slices.Equal(s.Table.Pinned, id)
			}
			return vschema.ShareShard(database, id, s.Table.Database, s.Table.Pinned)
		}
		if all(rest, isWithFirst) {
			return &Target{Database: database, Pinned: id}
		}
	}
	// Every table must have a key that is fixed to the same values, and maps them in the same way.
	for _, k := range t.keysOf(first) {
		values := t.constants(k)
		if values == nil {
			continue
		}
		agrees := func(other key) bool {
			return shardkey.SameShard(k.Key, other.Key) && slices.EqualFunc(values, t.constants(other), t.ctx.SameValue)
		}
		if all(rest, func(s *semantics.Source) bool { return slices.ContainsFunc(t.keysOf(s), agrees) }) {
			return &Target{Database: database, Key: k.Key, Values: values}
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
	t.Meter.Work(len(drivers) + len(sources))
	// Every shard has all rows of a sent table.
	drivers, sources = t.resident(drivers), t.resident(sources)
	together := slices.Concat(drivers, sources)
	databases, ok := databasesOf(together)
	if !ok || len(sources) > 0 && t.needsFirstCopy(together) {
		return nil
	}
	l := &locality{Tree: t, local: map[*semantics.Source]bool{}}
	for _, s := range drivers {
		l.add(s)
	}
	// The drivers decide where the query goes, so one of them must lead to the common shard.
	if len(databases) > 1 && slices.ContainsFunc(drivers, isOnOneShard) && t.SingleShard(together) != nil {
		for _, s := range sources {
			l.local[s] = s.Kind != semantics.System
		}
	} else if len(databases) > 1 && len(sources) > 0 && slices.ContainsFunc(databases, isCompact) {
		return nil
	}
	// Each local table brings keys to which others may be tied, so repeat until none is added.
	for progress := true; progress; {
		progress = false
		t.Meter.Work(len(sources))
		for _, s := range sources {
			if !l.local[s] && (slices.ContainsFunc(t.keysOf(s), l.tied) || pinnedWith(s, drivers)) {
				l.add(s)
				progress = true
			}
		}
	}
	for _, s := range sources {
		// A system table is on every server too, but has other rows on each.
		sameEverywhere := !distributed(s) && s.Kind != semantics.System
		if !l.local[s] && !sameEverywhere {
			return nil
		}
	}
	return l
}

func pinnedWith(s *semantics.Source, others []*semantics.Source) bool {
	return s.Kind == semantics.Pinned && slices.ContainsFunc(others, func(o *semantics.Source) bool {
		return o.Kind == semantics.Pinned && slices.Equal(o.Table.Pinned, s.Table.Pinned)
	})
}

// add records that the relevant rows of s are on the current shard.
func (l *locality) add(s *semantics.Source) {
	l.local[s] = true
	for _, k := range l.keysOf(s) {
		if k.Exact() { // otherwise a local 'a' may equal an 'A' on another shard
			l.addKey(k)
		}
	}
}

// addKey records a local key, and the same key of a derived table that selects its columns.
func (l *locality) addKey(k key) {
	source := k.columns[0].Source
	s := l.Selects[source.Block]
	// An outer join adds rows with a NULL key on every shard.
	k.partial = k.partial || l.home[source] != s.Join
	l.keys = append(l.keys, k)

	l.Meter.Scan(2*len(l.Sources) + len(s.Outputs))
	at := slices.IndexFunc(l.Sources, func(derived *semantics.Source) bool {
		return derived.Query != nil && derived.Query.Unparen() == s.Query && len(derived.Columns) == len(s.Outputs)
	})
	if at < 0 || s.Open {
		return
	}
	// So do ROLLUP and an aggregate over no rows.
	exported := key{Key: k.Key, partial: k.partial || s.Rollup() || s.Scalar()}
	for _, c := range k.columns {
		i := slices.IndexFunc(s.Outputs, func(o *semantics.Output) bool { return o.Column == c })
		if i < 0 {
			return
		}
		exported.columns = append(exported.columns, l.Sources[at].Columns[i])
	}
	l.addKey(exported)
}

// tied reports whether the facts equate k with a local key that maps values in the same way.
func (l *locality) tied(k key) bool {
	// Only the facts of k's own join restrict its rows.
	f := l.facts(l.home[k.columns[0].Source])
	equal := func(x, y *semantics.Column) bool {
		if f.equal(x, y) {
			return true
		}
		// x = 5 AND y = 5 has the same effect. Two lists do not, because x and y may differ.
		valuesX, valuesY := f.list(x).values, f.list(y).values
		return len(valuesX) == 1 && len(valuesY) == 1 && l.ctx.SameValue(valuesX[0], valuesY[0])
	}
	l.Meter.Work(len(l.keys))
	return slices.ContainsFunc(l.keys, func(local key) bool {
		return shardkey.SameShard(k.Key, local.Key) && slices.EqualFunc(k.columns, local.columns, equal)
	})
}

// covers reports whether rows of s that agree in the columns come from one shard.
func (l *locality) covers(s *Select, columns []*semantics.Column) bool {
	f := l.facts(s.Join)
	isListed := func(c *semantics.Column) bool {
		return slices.ContainsFunc(columns, func(listed *semantics.Column) bool { return f.equal(c, listed) })
	}
	return slices.ContainsFunc(l.keys, func(k key) bool {
		// With a partial key, the group for NULL would span shards.
		return !k.partial && k.columns[0].Source.Block == s.Block && all(k.columns, isListed)
	})
}

// Stages says which stages of a block each shard can complete. A stage that is absent counts.
type Stages struct {
	Groups, Windows, Distinct bool
	// DistinctCounts is true if no two shards can count the same value in a COUNT(DISTINCT).
	DistinctCounts bool
}

// countsApart reports whether the arguments of each COUNT(DISTINCT) of s determine the shard.
func (l *locality) countsApart(s *Select) bool {
	return all(s.Calls, func(call semantics.Expr) bool {
		f, _ := call.Node.(*parse.FuncCall)
		if !isDistinctCount(f) {
			return true
		}
		var columns []*semantics.Column
		for _, arg := range f.Args {
			columns = append(columns, call.ColumnOf(arg))
		}
		// Without a column's collation, nothing proves that equal values are on one shard.
		return l.covers(s, columns) && !slices.ContainsFunc(columns, Uncataloged)
	})
}

func isDistinctCount(f *parse.FuncCall) bool { return f.Name == "COUNT" && f.Distinct }

// stages determines which stages of s combine only rows of one shard.
func (l *locality) stages(s *Select) Stages {
	var grouped, selected []*semantics.Column
	for _, term := range s.Group {
		grouped = append(grouped, term.Column)
	}
	for _, o := range s.Outputs {
		selected = append(selected, o.Column)
	}
	groups := !s.Grouped() || !s.Rollup() && l.covers(s, grouped) // the total of ROLLUP needs all shards
	return Stages{
		Groups:         groups,
		DistinctCounts: groups || l.countsApart(s),
		Windows:        all(s.Windows, func(w *parse.Over) bool { return l.covers(s, s.partition(w)) }),
		Distinct:       !s.Distinct() || l.covers(s, selected),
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
	root := t.Root.Unparen()
	complete := Stages{Groups: true, Windows: true, Distinct: true, DistinctCounts: true}
	for _, d := range t.divisions(root) {
		l := t.colocate(d.drivers, t.Sources)
		if l == nil {
			continue
		}
		// The gateway can finish the outermost block, but a nested one must be complete on the
		// shard.
		nestedComplete := all(d.blocks, func(s *Select) bool { return l.stages(s) == complete })
		if !nestedComplete || t.repeatsEffect(d) {
			continue
		}
		out := &Scatter{Target{Database: d.drivers[0].Table.Database}, complete}
		if root.Block != nil {
			out.Stages = l.stages(t.Selects[root.Block])
		}
		if len(d.drivers) == 1 { // the arms of a UNION ALL may each need other shards
			out.Target = t.target(t.home[d.drivers[0]].Inputs)
		}
		// The databases are all spread here, so any of them leads to the same shards.
		databases, _ := databasesOf(t.Sources)
		out.Database = databases[0]
		return out
	}
	return nil
}

// repeatsEffect reports whether each shard would compute its own version of a derived table, as in
// SELECT * FROM orders, (SELECT RAND()) AS r.
func (t *Tree) repeatsEffect(d division) bool {
	if t.Effect == Pure {
		return false
	}
	return slices.ContainsFunc(t.Sources, func(s *semantics.Source) bool {
		if s.Query == nil || t.EffectOf(s.Query.Unit, s.Query.Node) == Pure {
			return false
		}
		// If the table is divided among the shards, each of its rows is still computed once.
		return !slices.Contains(d.blocks, t.Selects[s.Query.Unparen().Block])
	})
}

// divisions returns the choices of drivers for which each row of q comes from exactly one shard.
func (t *Tree) divisions(q *semantics.Query) (out []division) {
	if isUnionAll(q) {
		// Every shard would return all rows of an arm that has no driver.
		left, right := t.nestedDivisions(q.Arms[0]), t.nestedDivisions(q.Arms[1])
		if left == nil || right == nil {
			return nil
		}
		return []division{{
			drivers: slices.Concat(left[0].drivers, right[0].drivers),
			blocks:  slices.Concat(left[0].blocks, right[0].blocks),
		}}
	}
	if q.Block == nil { // other set operations compare the rows of different shards
		return nil
	}
	// The inner side of an outer join cannot drive: each shard would add rows for its own misses.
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

// nestedDivisions is divisions for a derived table or an arm, whose result the gateway cannot
// finish.
func (t *Tree) nestedDivisions(q *semantics.Query) []division {
	q = q.Unparen()
	// A server may pass the order of a derived table on to the result.
	ordersResult := len(q.OrderBy) > 0 && len(t.Root.OrderBy) == 0
	if q.Limit != nil || ordersResult {
		return nil
	}
	out := t.divisions(q)
	if q.Block != nil {
		for i := range out {
			out[i].blocks = append(out[i].blocks, t.Selects[q.Block])
		}
	}
	return out
}

// target returns the shards that can contribute to an inner join of co-located sources.
func (t *Tree) target(inputs []*semantics.Source) Target {
	if one := t.SingleShard(inputs); one != nil {
		return *one
	}
	// The tables are co-located, so a condition on any of them selects the shards for all.
	databases, _ := databasesOf(inputs)
	database := cmp.Or(databases...)
	best := Target{Database: database, Inputs: inputs}
	for _, s := range inputs {
		for _, k := range t.keysOf(s) {
			// One fixed key selects one shard, which nothing can improve on.
			if values := t.constants(k); values != nil {
				return Target{Database: database, Key: k.Key, Values: values}
			}
		}
		for _, c := range s.Columns {
			list := t.facts(t.home[s]).list(c)
			if list.values == nil {
				continue
			}
			k, lookup := t.VindexOn(c)
			avoidsLookup := best.Lookup != nil && lookup == nil // which costs a query
			if k != nil && (best.Key == nil || avoidsLookup) {
				best = Target{
					Database: database, Key: k, Lookup: lookup, Values: list.values, List: len(list.values) > 1,
					In: list.in,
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
	if s.Kind != semantics.Sharded {
		return nil, nil
	}
	for _, k := range t.keysOf(s) {
		if len(k.columns) == 1 && k.columns[0] == c {
			return k.Key, nil
		}
	}
	for i := range s.Table.ColumnVindexes {
		// A lookup table is searched by its first column.
		cv := &s.Table.ColumnVindexes[i]
		lookup, isLookup := cv.Vindex.(vindex.Lookup)
		if !isLookup || cv.Lookup == nil || cv.Index(c.Name) != 0 {
			continue
		}
		// The table must have every row. A write_only one need not, and a row with NULL in any
		// of the columns has no lookup row.
		omitsNulls := slices.ContainsFunc(cv.Columns[1:], func(name string) bool {
			def := s.Def.Column(name)
			return def != nil && def.Nullable
		})
		if lookup.Table().WriteOnly || omitsNulls {
			continue
		}
		if k := t.ctx.Key(s.Table, cv); k.Exact() {
			return k, cv.Lookup
		}
	}
	return nil, nil
}

// SpansDatabases reports whether a server may lack the definition of one of the tables.
func (t *Tree) SpansDatabases() bool {
	databases, ok := databasesOf(t.Sources)
	return !ok || len(databases) > 1
}
