package logical

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Decomposition is a statement divided into routes, which the shards evaluate, and a final query over their
// results.
type Decomposition struct {
	*Tree
	Routes  []*Route // in the order in which to fetch them
	RouteOf map[*semantics.Source]*Route
	// Dependencies is true if the final query is valid under ONLY_FULL_GROUP_BY only through
	// functional dependencies. It then keeps its tables, unique keys and equalities.
	Dependencies bool

	pushed map[boundNode]bool        // conditions that the final query omits
	inside map[*semantics.Block]bool // subqueries of those conditions
}

// Route is a part of one block that shards evaluate without rows from other shards.
type Route struct {
	Join
	Select  *Select
	Target  Target
	Implied []Filter

	Columns    []*semantics.Column // those that the final query reads
	Matches    []*parse.Match      // full-text searches whose results the final query reads
	Grouped    bool                // one row per distinct value of Columns
	Partials   []*parse.FuncCall   // aggregates that are computed for each such row
	Having     bool                // the groups are complete, and the route applies HAVING
	Order      []semantics.Term
	Limit      int64 // rows needed from each shard; 0 means all
	KeyFilters []KeyFilter

	within *Join
	head   *semantics.Source // the route has at most one row per row of this table; may be nil
}

// Optional reports whether the route is on the inner side of an outer join.
func (r *Route) Optional() bool { return r.within != r.Select.Join }

// Filter is a condition that follows from the statement's conditions.
type Filter struct {
	Unit *semantics.Unit
	Any  [][]parse.Expr // a disjunction of conjunctions
	// Column, if set, replaces the only column that the condition refers to.
	Column *semantics.Column
}

// Decomposition divides the statement. fetch selects the sources that need a route. dependencies is true if
// the server recognizes functional dependencies. Decomposition modifies t and must be called at most once.
func (t *Tree) Decompose(fetch func(*semantics.Source) bool, dependencies bool) *Decomposition {
	p := &Decomposition{
		Tree: t, RouteOf: map[*semantics.Source]*Route{}, pushed: map[boundNode]bool{},
		inside: map[*semantics.Block]bool{},
	}
	for _, b := range t.Blocks {
		p.Dependencies = p.Dependencies ||
			dependencies && (len(t.ungrouped(t.Selects[b])) > 0 || t.Selects[b].comparesGroupExpr())
	}
	for _, b := range t.Blocks { // outer blocks come first
		if p.inside[b] {
			continue
		}
		s := t.Selects[b]
		routes := p.splitJoin(s, s.Join, fetch)
		for _, r := range routes {
			if p.isWhole(r.Inputs[0]) {
				r.Target = Target{Keyspace: r.Inputs[0].Table.Keyspace}
				continue
			}
			p.pushFilters(r)
			r.Target = t.target(r.Inputs)
		}
		p.Routes = append(p.Routes, routes...)
	}
	for _, r := range p.Routes {
		p.project(r)
	}
	for _, b := range t.Blocks {
		p.pushGrouping(t.Selects[b])
	}
	for _, r := range p.Routes {
		p.pushLimit(r)
	}
	p.schedule()
	return p
}

func (t *Tree) isWhole(s *semantics.Source) bool { return slices.Contains(t.Whole, s) }

// Omits reports whether n is a condition that the final query need not evaluate.
func (p *Decomposition) Omits(u *semantics.Unit, n parse.Node) bool { return p.pushed[boundNode{n, u}] }

// boundNode distinguishes the uses of a node in a common table expression.
type boundNode struct {
	parse.Node
	unit *semantics.Unit
}

// splitJoin returns the routes for the tables of j and of its outer joins.
func (p *Decomposition) splitJoin(s *Select, j *Join, fetch func(*semantics.Source) bool) (routes []*Route) {
	for _, src := range j.Inputs {
		if fetch(src) {
			routes = append(routes, &Route{
				Join: Join{Inputs: []*semantics.Source{src}}, Select: s, within: j, head: src,
			})
		}
	}
	mergeable := p.mergeable(s)
	for before := 0; mergeable && before != len(routes); {
		before, routes = len(routes), p.mergeOnce(routes)
	}
	var optional []*Route
	j.Outer = slices.DeleteFunc(j.Outer, func(o *Join) bool {
		if mergeable && slices.ContainsFunc(routes, func(r *Route) bool { return p.mergeOuter(r, o) }) {
			return true
		}
		optional = append(optional, p.splitJoin(s, o, fetch)...)
		return false
	})
	for _, r := range routes {
		for i, src := range r.Sources() {
			p.RouteOf[src], s.Merged = r, s.Merged || i > 0
		}
	}
	return append(routes, optional...)
}

// mergeable reports whether the block's tables can be reordered and its columns renamed.
func (p *Decomposition) mergeable(s *Select) bool {
	names := map[string]bool{}
	named := func(o *semantics.Output) bool { return o.Expr == nil || o.Column != nil || o.Item.Alias.Name != "" }
	return len(p.Unresolved)+len(p.Whole) == 0 && !p.Dependencies && all(s.Sources, func(src *semantics.Source) bool {
		repeated := names[src.Name]
		names[src.Name] = true
		return !repeated && !src.Open && !src.Lateral && (src.Query == nil || all(src.Query.Outputs, named))
	})
}

// mergeOnce merges two routes of an inner join, if any qualify. They must be joined by their
// sharding keys, or by a unique key so that the result is no larger than one of them.
func (p *Decomposition) mergeOnce(routes []*Route) []*Route {
	for _, r := range routes {
		for i, o := range routes {
			if r == o {
				continue
			}
			pairs := p.equalities(r, o)
			joined := func(c *semantics.Column) bool {
				return slices.ContainsFunc(pairs, func(x *Cond) bool { return x.Pair[1] == c })
			}
			left, right := slices.ContainsFunc(r.Inputs, distributed), slices.ContainsFunc(o.Inputs, distributed)
			unique := hasUniqueKey(o.head, joined)
			if len(pairs) == 0 || !unique && (!left || !right) ||
				p.colocate(r.Inputs, o.Inputs) == nil && p.colocate(o.Inputs, r.Inputs) == nil {
				continue
			}
			if !unique {
				r.head = nil
			}
			r.Inputs, r.Conds = append(r.Inputs, o.Inputs...), slices.Concat(r.Conds, o.Conds, pairs)
			return slices.Delete(routes, i, i+1)
		}
	}
	return routes
}

// equalities returns the stated and implied equalities between the columns of two routes.
func (p *Decomposition) equalities(r, o *Route) (out []*Cond) {
	for _, src := range o.Inputs {
		for _, c := range src.Columns {
			class := p.facts(r.within).classes[c]
			if i := slices.IndexFunc(class, func(x *semantics.Column) bool {
				return slices.Contains(r.Inputs, x.Source)
			}); i >= 0 {
				out = append(out, &Cond{Pair: [2]*semantics.Column{class[i], c}})
			}
		}
	}
	return out
}

// hasUniqueKey reports whether s, which may be nil, has a unique key whose columns all satisfy ok.
func hasUniqueKey(s *semantics.Source, ok func(*semantics.Column) bool) bool {
	return s != nil && s.Def != nil && slices.ContainsFunc(s.Def.Indexes, func(x catalog.Index) bool {
		return x.Unique && all(x.Parts, func(part catalog.IndexPart) bool { return ok(s.Column(part.Column)) })
	})
}

// mergeOuter moves an outer join into r if its tables are local to r and it depends only on r.
func (p *Decomposition) mergeOuter(r *Route, o *Join) bool {
	tables := o.Sources()
	visible, ok := append(r.Sources(), tables...), all(tables, (*semantics.Source).Stored)
	var conds []*Cond
	o.Each(func(j *Join) { conds = append(conds, j.Conds...) })
	for _, c := range conds {
		x := p.inspectCond(c)
		ok, tables = ok && x.over(visible), append(tables, x.tables...)
	}
	if !ok || p.colocate(r.Sources(), tables) == nil {
		return false
	}
	for _, c := range conds {
		p.omit(c)
	}
	r.Outer, r.head = append(r.Outer, o), nil
	return true
}

// omit removes a condition from the final query.
func (p *Decomposition) omit(c *Cond) {
	c.Pushed, p.pushed[boundNode{c.Node, c.Unit}] = true, true
	for _, s := range p.inspectCond(c).tables {
		p.inside[s.Block] = true
	}
}

// pushFilters gives r the conditions that it can evaluate, and those that follow from the others.
func (p *Decomposition) pushFilters(r *Route) {
	sources := r.Sources()
	for _, c := range r.within.Conds {
		x := p.inspectCond(c)
		if c.Pushed || slices.ContainsFunc(x.tables, p.isWhole) {
			continue
		}
		if !x.over(sources) || x.subquery && (sources[0].Open || p.colocate(sources, x.tables) == nil) {
			p.pushDisjunction(r, c)
			continue
		}
		pair := c.Equality()
		r.Conds = append(slices.DeleteFunc(r.Conds, func(o *Cond) bool {
			return o.Node == nil && (o.Pair == pair || o.Pair == [2]*semantics.Column{pair[1], pair[0]})
		}), c)
		eq, _ := c.Node.(*parse.Binary)
		if (len(x.columns) > 0 || x.subquery) && (!p.Dependencies || eq == nil || eq.Op != "=") {
			p.omit(c)
		}
	}
	for j := r.within; j != nil; j = j.parent {
		for _, c := range j.Conds {
			if !slices.Contains(r.Conds, c) {
				p.pushComparison(r, c)
			}
		}
	}
}

// Equality returns the operands if the condition is column = column, and nil columns otherwise.
func (c *Cond) Equality() [2]*semantics.Column {
	if x, ok := c.Node.(*parse.Binary); ok && x.Op == "=" && c.ColumnOf(x.Left) != nil && c.ColumnOf(x.Right) != nil {
		return [2]*semantics.Column{c.ColumnOf(x.Left), c.ColumnOf(x.Right)}
	}
	return c.Pair
}

// pushDisjunction derives a OR c from (a AND b) OR (c AND d), if r can evaluate a and c.
func (p *Decomposition) pushDisjunction(r *Route, c *Cond) {
	f := Filter{Unit: c.Unit}
	for _, branch := range operands("OR", c.Node) {
		parts := slices.DeleteFunc(operands("AND", branch), func(e parse.Expr) bool {
			return !p.plain(c.Unit, e, r.Sources())
		})
		if len(parts) == 0 {
			return
		}
		f.Any = append(f.Any, parts)
	}
	if f.Any != nil {
		r.Implied = append(r.Implied, f)
	}
}

// comparison splits a condition that compares a column with constants and rejects NULL.
func (t *Tree) comparison(c *Cond) (column *semantics.Column, constants []parse.Expr) {
	switch x := c.Node.(type) {
	case *parse.Binary:
		if !isComparison(x.Op) {
			break
		}
		if column, constants = c.ColumnOf(x.Left), []parse.Expr{x.Right}; column == nil {
			column, constants = c.ColumnOf(x.Right), []parse.Expr{x.Left}
		}
	case *parse.Between:
		column, constants = c.ColumnOf(x.Expr), []parse.Expr{x.Low, x.High}
	case *parse.InExpr:
		column, constants = c.ColumnOf(x.Expr), x.List
	}
	if len(constants) == 0 || !all(constants, func(e parse.Expr) bool { return t.plain(c.Unit, e, nil) }) {
		return nil, nil
	}
	return column, constants
}

// pushComparison applies a comparison with constants to an equal column of r.
func (p *Decomposition) pushComparison(r *Route, c *Cond) {
	column, constants := p.comparison(c)
	if column == nil {
		return
	}
	literals := func(kinds ...parse.LitKind) bool {
		return all(constants, func(e parse.Expr) bool {
			lit, ok := e.(*parse.Literal)
			return ok && lit.Introducer == "" && slices.Contains(kinds, lit.Kind)
		})
	}
	for _, other := range p.facts(r.within).class(column) {
		ok := other == column
		switch class := semantics.Classify(column.Type).Class; {
		case ok:
		case class == semantics.Text: // other constants may not be compared in the column's collation
			ok = literals(parse.LitString)
		case class == semantics.Exact, class == semantics.Temporal:
			ok = column.Type.SQL == other.Type.SQL || class == semantics.Exact &&
				literals(parse.LitInt, parse.LitDecimal)
		}
		if ok && slices.Contains(r.Inputs, other.Source) {
			r.Implied = append(r.Implied, Filter{c.Unit, [][]parse.Expr{{c.Node}}, other})
			return
		}
	}
}

// project finds the values that the final query reads from r.
func (p *Decomposition) project(r *Route) {
	s, used := r.Select, map[*semantics.Column]bool{}
	r.Columns, r.Matches = nil, nil
	s.Walk(s.Node, func(u *semantics.Unit, n parse.Node) bool {
		if p.Omits(u, n) {
			return false
		}
		switch x := n.(type) {
		case *parse.ColumnRef:
			used[u.Refs[x].Column] = true
		case *parse.FuncCall:
			return !slices.Contains(r.Partials, x)
		case *parse.Match:
			if u == s.Unit && p.plain(u, x, r.Sources()) {
				r.Matches = append(r.Matches, x)
				return false
			}
		}
		return true
	})
	for _, o := range s.Outputs {
		used[o.Column] = used[o.Column] || !s.IgnoresStars()
	}
	s.Join.Each(func(j *Join) {
		for _, c := range j.Conds {
			if !c.Pushed {
				used[c.Pair[0]], used[c.Pair[1]] = true, true
			}
		}
	})
	for _, src := range r.Sources() {
		for _, c := range src.Columns {
			if used[c] || p.Unresolved[strings.ToLower(c.Name)] {
				r.Columns = append(r.Columns, c)
			}
		}
	}
}

// IgnoresStars reports whether the columns that a star selects have no effect, as in EXISTS.
func (s *Select) IgnoresStars() bool {
	return s.exists && !s.Grouped() && s.Having() == nil && len(s.Order) == 0
}

// Equijoin returns the key columns of the first and the second route, if the final query does
// nothing but join two routes by integer keys and select columns. It returns nil otherwise.
func (p *Decomposition) Equijoin() (pairs [][2]*semantics.Column) {
	s := p.Selects[p.Root.Block]
	if s == nil || s.Select == nil || len(p.Routes) != 2 || len(p.Unresolved) > 0 || s.Open || s.Grouped() ||
		s.Distinct() || s.Having() != nil || len(s.Order) > 0 || s.Limit != nil || s.Select.Procedure.End > 0 ||
		!p.mergeable(s) ||
		!all(s.Sources, (*semantics.Source).Stored) ||
		!all(s.Outputs, func(o *semantics.Output) bool { return o.Column != nil }) {
		return nil
	}
	left, right := p.Routes[0], p.Routes[1]
	integerIn := func(r *Route, c *semantics.Column) bool {
		return c != nil && p.RouteOf[c.Source] == r && !c.Type.Zerofill &&
			(c.Type.Kind == value.KindInt || c.Type.Kind == value.KindUint)
	}
	ok := !left.Optional() && right.Select == s
	s.Join.Each(func(j *Join) {
		for _, c := range j.Conds {
			pair := c.Equality()
			if integerIn(right, pair[0]) {
				pair[0], pair[1] = pair[1], pair[0]
			}
			if !c.Pushed {
				pairs, ok = append(pairs, pair), ok && j == right.within && integerIn(left, pair[0]) &&
					integerIn(right, pair[1])
			}
		}
	})
	if !ok || len(pairs) == 0 || !slices.Contains(right.Inputs, pairs[0][1].Source) {
		return nil
	}
	return pairs
}

// comparesGroupExpr reports whether s is a subquery, as of IN, that groups by an expression and has
// HAVING. MySQL adds the comparison to that clause, and then checks the expression's columns.
func (s *Select) comparesGroupExpr() bool {
	return s.asSet && s.Parent != nil && s.Having() != nil &&
		slices.ContainsFunc(s.Group, func(g semantics.Term) bool { return g.Column == nil })
}
