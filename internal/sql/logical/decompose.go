package logical

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Decomposition is a statement divided into routes, which the shards evaluate, and a final query
// over their results.
type Decomposition struct {
	*Tree
	Routes  []*Route // in the order in which to fetch them
	RouteOf map[*semantics.Source]*Route
	// Dependencies is true if the final query is valid under ONLY_FULL_GROUP_BY only through
	// functional dependencies. It then keeps its tables, unique keys and equalities.
	Dependencies bool
	Recursions   []*Recursion // each precedes those that use it

	Pages []*Page // set by SchedulePages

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
	Recursion  *Recursion // set if the route is one of its steps
	Sent       []*Route   // one for each of its sources that is in Tree.Sent

	// SpareFilters are valid too, but the schedule does not use them. Capped is true if they, or
	// those of another route, may help when this one turns out large. See AllowReordering.
	SpareFilters []KeyFilter
	Capped       bool
	candidates   []KeyFilter    // all valid key filters
	computedKeys []*ComputedKey // those that the candidates of other routes need

	within *Join
	head   *semantics.Source // the route has at most one row per row of this table; may be nil
	share  float64           // the fraction of its rows that schedule expects it to return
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

// Decompose divides the statement. fetch selects the sources that need a route. dependencies is
// true if the server recognizes functional dependencies. It modifies t and must be called at most
// once.
func (t *Tree) Decompose(fetch func(*semantics.Source) bool, dependencies bool) *Decomposition {
	d := &Decomposition{
		Tree: t, RouteOf: map[*semantics.Source]*Route{}, pushed: map[boundNode]bool{},
		inside: map[*semantics.Block]bool{},
	}
	d.Dependencies = dependencies && slices.ContainsFunc(t.Blocks, func(b *semantics.Block) bool {
		return len(t.ungrouped(t.Selects[b])) > 0 || t.Selects[b].comparesGroupExpr()
	})
	// Outer blocks come first. A subquery that has moved with its condition needs no routes.
	for _, b := range t.Blocks {
		if d.inside[b] {
			continue
		}
		s := t.Selects[b]
		routes := d.routesOf(s, s.Join, fetch)
		for _, r := range routes {
			if d.isWhole(r.Inputs[0]) {
				// A ranking needs every row, so no condition may select rows or shards.
				r.Target = Target{Database: r.Inputs[0].Table.Database}
				continue
			}
			d.pushFilters(r)
			r.Target = t.target(t.resident(r.Inputs))
		}
		d.Routes = append(d.Routes, routes...)
	}
	// Each step needs the one before: pushed filters free columns, the remaining columns are the
	// grouping keys, and groups and limits determine the size of a route.
	for _, r := range d.Routes {
		d.project(r)
	}
	for _, b := range t.Blocks {
		d.pushGrouping(t.Selects[b])
	}
	for _, r := range d.Routes {
		d.pushLimit(r)
	}
	d.findRecursions()
	d.schedule()
	return d
}

func (t *Tree) isWhole(s *semantics.Source) bool { return slices.Contains(t.Whole, s) }

// Omits reports whether n is a condition that the final query need not evaluate.
func (d *Decomposition) Omits(u *semantics.Unit, n parse.Node) bool { return d.pushed[boundNode{n, u}] }

// boundNode distinguishes the uses of a node in a common table expression.
type boundNode struct {
	parse.Node
	unit *semantics.Unit
}

// routesOf returns the routes for the tables of j and of its outer joins.
func (d *Decomposition) routesOf(s *Select, j *Join, fetch func(*semantics.Source) bool) (routes []*Route) {
	for _, source := range j.Inputs {
		if fetch(source) && !d.IsSent(source) {
			routes = append(routes, &Route{
				Join: Join{Inputs: []*semantics.Source{source}}, Select: s, within: j, head: source,
			})
		}
	}
	// One merge can make another possible, so repeat until the number of routes stays the same.
	mergeable := d.mergeable(s)
	for before := 0; mergeable && before != len(routes); {
		before = len(routes)
		routes = d.mergeOnce(routes)
	}
	if len(routes) == 1 && j == s.Join {
		d.mergeSent(routes[0])
	}
	// An outer join either moves into a route or stays in the final query with routes of its own.
	var remaining []*Join
	var optional []*Route
	for _, outer := range j.Outer {
		if !mergeable || !d.mergeOuter(routes, outer) {
			remaining = append(remaining, outer)
			optional = append(optional, d.routesOf(s, outer, fetch)...)
		}
	}
	j.Outer = remaining
	for _, r := range routes {
		for _, source := range r.Sources() {
			d.RouteOf[source] = r
		}
		s.Merged = s.Merged || len(r.Sources()) > 1
	}
	return append(routes, optional...)
}

// mergeable reports whether the block's tables can be reordered and its columns renamed.
func (d *Decomposition) mergeable(s *Select) bool {
	// An unresolved name, a full-text index and a functional dependency each need the original
	// table.
	if len(d.Unresolved) > 0 || len(d.Whole) > 0 || d.Dependencies {
		return false
	}
	// The final query must be able to write the name of every column.
	hasName := func(o *semantics.Output) bool { return o.Expr == nil || o.Column != nil || o.Item.Alias.Name != "" }
	seen := map[string]bool{}
	for _, source := range s.Sources {
		// A lateral table depends on its position.
		if seen[source.Name] || source.Open || source.Lateral {
			return false
		}
		if source.Query != nil && !all(source.Query.Outputs, hasName) {
			return false
		}
		seen[source.Name] = true
	}
	return true
}

// mergeOnce merges two routes of an inner join, if any qualify. They must be joined by their
// sharding keys, or by a unique key so that the result is no larger than one of them.
func (d *Decomposition) mergeOnce(routes []*Route) []*Route {
	for _, r := range routes {
		for i, other := range routes {
			if r == other {
				continue
			}
			pairs := d.equalities(r, other)
			if len(pairs) == 0 { // a cross product is larger than its inputs
				continue
			}
			byUniqueKey := isJoinedByUniqueKey(other.head, pairs)
			// A reference table is co-located with anything, but may multiply the rows to transfer.
			bothPlaced := slices.ContainsFunc(r.Inputs, distributed) && slices.ContainsFunc(other.Inputs, distributed)
			if !byUniqueKey && !bothPlaced {
				continue
			}
			// Either side may drive. A reference table cannot, because every shard has its rows.
			if d.colocate(r.Inputs, other.Inputs) == nil && d.colocate(other.Inputs, r.Inputs) == nil {
				continue
			}
			if !byUniqueKey { // a row of the head may now appear several times
				r.head = nil
			}
			r.Inputs = append(r.Inputs, other.Inputs...)
			r.Conds = slices.Concat(r.Conds, other.Conds, pairs)
			return slices.Delete(routes, i, i+1)
		}
	}
	return routes
}

// equalities returns the stated and implied equalities between the columns of two routes.
func (d *Decomposition) equalities(r, other *Route) (out []*Cond) {
	inRoute := func(c *semantics.Column) bool { return slices.Contains(r.Inputs, c.Source) }
	for _, source := range other.Inputs {
		for _, c := range source.Columns {
			// With a.x = b.x AND b.x = c.x, the class also joins a and c.
			class := d.facts(r.within).classes[c]
			d.Meter.Scan(len(class) * len(r.Inputs))
			if i := slices.IndexFunc(class, inRoute); i >= 0 {
				out = append(out, &Cond{Pair: [2]*semantics.Column{class[i], c}})
			}
		}
	}
	return out
}

// isJoinedByUniqueKey reports whether the second columns of pairs include a unique key of s, which
// may be nil.
func isJoinedByUniqueKey(s *semantics.Source, pairs []*Cond) bool {
	return hasUniqueKey(s, func(c *semantics.Column) bool {
		return slices.ContainsFunc(pairs, func(cond *Cond) bool { return cond.Pair[1] == c })
	})
}

// hasUniqueKey reports whether s, which may be nil, has a unique key whose columns all satisfy ok.
func hasUniqueKey(s *semantics.Source, ok func(*semantics.Column) bool) bool {
	if s == nil || s.Def == nil {
		return false
	}
	// FOR SYSTEM_TIME can return several versions of a row, which have the same key.
	mayReadHistory := s.Def.Versioned && s.Ref != nil && s.Ref.Extra.End > s.Ref.Extra.Start
	return !mayReadHistory && slices.ContainsFunc(s.Def.Indexes, func(x catalog.Index) bool {
		return x.Unique && all(x.Parts, func(part catalog.IndexPart) bool { return ok(s.Column(part.Column)) })
	})
}

// mergeOuter moves an outer join into the first route to which its tables are local, and on which
// alone it depends. It reports whether there is such a route.
func (d *Decomposition) mergeOuter(routes []*Route, outer *Join) bool {
	tables := outer.Sources()
	// A derived table is evaluated by the final query.
	if !all(tables, (*semantics.Source).Stored) {
		return false
	}
	var conds []*Cond
	outer.Each(func(j *Join) { conds = append(conds, j.Conds...) })
	for _, r := range routes {
		// The whole ON must move. A part left for the final query could reject a match, and the row
		// of NULLs that takes its place would be missing.
		visible := append(r.Sources(), tables...)
		read := slices.Clone(tables) // with the tables of subqueries
		movable := true
		for _, cond := range conds {
			x := d.inspectCond(cond)
			movable = movable && x.over(visible) && !d.escapesLocks(x)
			read = append(read, x.tables...)
		}
		if !movable || d.colocate(r.Sources(), read) == nil {
			continue
		}
		for _, cond := range conds {
			d.omit(cond)
		}
		r.Outer = append(r.Outer, outer)
		r.head = nil
		return true
	}
	return false
}

// escapesLocks reports whether a shard that evaluates a condition could read rows without the locks
// that Tree.LocksAll requires. A server does not pass a locking clause on to all tables of a view.
func (d *Decomposition) escapesLocks(x traits) bool {
	return d.LocksAll && slices.ContainsFunc(x.tables, (*semantics.Source).IsView)
}

// omit removes a condition from the final query.
func (d *Decomposition) omit(cond *Cond) {
	cond.Pushed = true
	d.pushed[boundNode{cond.Node, cond.Unit}] = true
	for _, s := range d.inspectCond(cond).tables {
		d.inside[s.Block] = true
	}
}

// pushFilters gives r the conditions that it can evaluate, and those that follow from the others.
func (d *Decomposition) pushFilters(r *Route) {
	sources := r.Sources()
	// Only the conditions of r's own join qualify. WHERE o.qty IS NULL, applied to the inner side
	// of an outer join, would turn the rows that it rejects into rows of NULLs.
	for _, cond := range r.within.Conds {
		x := d.inspectCond(cond)
		// The condition has moved with its outer join, or its subquery needs a complete ranking.
		if cond.Pushed || slices.ContainsFunc(x.tables, d.isWhole) {
			continue
		}
		evaluable := x.over(sources)
		if evaluable && x.subquery { // the subquery's rows must be on the same shard
			evaluable = !sources[0].Open && !d.escapesLocks(x) && d.colocate(sources, x.tables) != nil
		}
		// A part of the condition may still reduce the rows.
		if !evaluable {
			d.pushDisjunction(r, cond)
			continue
		}
		// Merging may have added the same equality already.
		pair := cond.Equality()
		d.Meter.Scan(2 * len(r.Conds))
		r.Conds = slices.DeleteFunc(r.Conds, func(added *Cond) bool {
			return added.Node == nil && (added.Pair == pair || added.Pair == reversed(pair))
		})
		r.Conds = append(r.Conds, cond)

		// A constant condition stays, so that every route of the join gets it. So does an equality
		// from which the server derives a functional dependency.
		isConstant := len(x.columns) == 0 && !x.subquery
		operation, _ := cond.Node.(*parse.Binary)
		provesDependency := d.Dependencies && operation != nil && operation.Op == "="
		if !isConstant && !provesDependency {
			d.omit(cond)
		}
	}
	// Comparisons reject NULL, so those of the enclosing joins apply too.
	for j := r.within; j != nil; j = j.parent {
		for _, cond := range j.Conds {
			d.Meter.Scan(len(r.Conds))
			if !slices.Contains(r.Conds, cond) {
				d.pushComparison(r, d.resident(r.Inputs), cond)
			}
		}
	}
}

// Equality returns the operands if the condition is column = column, and nil columns otherwise.
func (c *Cond) Equality() [2]*semantics.Column {
	if x, ok := c.Node.(*parse.Binary); ok && x.Op == "=" {
		if left, right := c.ColumnOf(x.Left), c.ColumnOf(x.Right); left != nil && right != nil {
			return [2]*semantics.Column{left, right}
		}
	}
	return c.Pair
}

// pushDisjunction derives a OR c from (a AND b) OR (c AND d), if r can evaluate a and c.
func (d *Decomposition) pushDisjunction(r *Route, cond *Cond) {
	filter := Filter{Unit: cond.Unit}
	for _, branch := range operands("OR", cond.Node) {
		own := slices.DeleteFunc(operands("AND", branch), func(e parse.Expr) bool {
			return !d.plain(cond.Unit, e, r.Sources())
		})
		if len(own) == 0 { // any row of r may satisfy this branch
			return
		}
		filter.Any = append(filter.Any, own)
	}
	if filter.Any != nil {
		d.Meter.Allocate(len(filter.Any) * factBytes)
		r.Implied = append(r.Implied, filter)
	}
}

// comparison returns the operands of a condition that compares a column with constants and rejects
// NULL. It returns nil for any other condition.
func (t *Tree) comparison(cond *Cond) (column *semantics.Column, constants []parse.Expr) {
	switch x := cond.Node.(type) {
	case *parse.Binary:
		if !isComparison(x.Op) {
			return nil, nil
		}
		side, other := x.Left, x.Right
		if cond.ColumnOf(side) == nil { // 5 < a
			side, other = other, side
		}
		column = cond.ColumnOf(side)
		constants = []parse.Expr{other}
	case *parse.Between:
		column = cond.ColumnOf(x.Expr)
		constants = []parse.Expr{x.Low, x.High}
	case *parse.InExpr: // with a subquery, the list is empty
		column = cond.ColumnOf(x.Expr)
		constants = x.List
	}
	if len(constants) == 0 || !all(constants, func(e parse.Expr) bool { return t.plain(cond.Unit, e, nil) }) {
		return nil, nil
	}
	return column, constants
}

// pushComparison applies a comparison with constants to an equal column of one of inputs, which
// belong to r. Thus a.x = b.y AND a.x > 5 also filters b.
func (d *Decomposition) pushComparison(r *Route, inputs []*semantics.Source, cond *Cond) {
	column, constants := d.comparison(cond)
	if column == nil {
		return
	}
	areLiterals := func(kinds ...parse.LitKind) bool {
		return all(constants, func(e parse.Expr) bool {
			lit, ok := e.(*parse.Literal)
			return ok && lit.Introducer == "" && slices.Contains(kinds, lit.Kind)
		})
	}
	// A server converts the constants according to the column, so equal columns need not agree.
	comparesAlike := func(other *semantics.Column) bool {
		switch semantics.Classify(column.Type).Class {
		case semantics.Text: // other constants may not be compared in the column's collation
			return areLiterals(parse.LitString)
		case semantics.Exact:
			return column.Type.SQL == other.Type.SQL || areLiterals(parse.LitInt, parse.LitDecimal)
		case semantics.Temporal:
			return column.Type.SQL == other.Type.SQL
		}
		return false
	}
	for _, other := range d.facts(r.within).class(column) {
		d.Meter.Scan(len(inputs))
		if slices.Contains(inputs, other.Source) && (other == column || comparesAlike(other)) {
			d.Meter.Allocate(2 * factBytes)
			r.Implied = append(r.Implied, Filter{Unit: cond.Unit, Any: [][]parse.Expr{{cond.Node}}, Column: other})
			return
		}
	}
}

// project finds the values that the final query reads from r.
func (d *Decomposition) project(r *Route) {
	s := r.Select
	used := map[*semantics.Column]bool{}
	r.Columns = nil
	r.Matches = nil
	// The final query does not read the operands of what the route evaluates.
	s.Walk(s.Node, func(u *semantics.Unit, n parse.Node) bool {
		if d.Omits(u, n) {
			return false
		}
		switch x := n.(type) {
		case *parse.ColumnRef:
			used[u.Refs[x].Column] = true
		case *parse.FuncCall:
			d.Meter.Scan(len(r.Partials))
			return !slices.Contains(r.Partials, x)
		case *parse.Match: // only the shard has the full-text index
			if u == s.Unit && d.plain(u, x, r.Sources()) {
				r.Matches = append(r.Matches, x)
				return false
			}
		}
		return true
	})
	// Stars and USING read columns without naming them in a node.
	if !s.IgnoresStars() {
		d.Meter.Work(len(s.Outputs))
		for _, o := range s.Outputs {
			used[o.Column] = true
		}
	}
	s.Join.Each(func(j *Join) {
		for _, cond := range j.Conds {
			if !cond.Pushed {
				used[cond.Pair[0]] = true
				used[cond.Pair[1]] = true
			}
		}
	})
	for _, source := range r.Sources() {
		for _, c := range source.Columns {
			// The server must see every candidate for an unresolved name, to choose or to complain.
			if used[c] || d.Unresolved[strings.ToLower(c.Name)] {
				r.Columns = append(r.Columns, c)
			}
		}
	}
}

// IgnoresStars reports whether the columns that a star selects have no effect, as in EXISTS.
func (s *Select) IgnoresStars() bool {
	// These clauses can refer to the selected columns by name or position.
	mayReadOutputs := s.Grouped() || s.Having() != nil || len(s.Order) > 0
	return s.exists && !mayReadOutputs
}

// Equijoin returns the key columns of the first and the second route, if the final query does
// nothing but join two routes by integer keys and select columns. It returns nil otherwise.
func (d *Decomposition) Equijoin() (pairs [][2]*semantics.Column) {
	s := d.Selects[d.Root.Block]
	if s == nil || s.Select == nil || len(d.Routes) != 2 {
		return nil
	}
	// The gateway evaluates no expressions and no later clauses.
	combinesRows := s.Grouped() || s.Distinct() || s.Having() != nil
	// A page of the first route has the order of the result, and the gateway can count its rows.
	isPaged := len(d.Pages) == 1 && d.Pages[0].Select == s && !d.Pages[0].KeepsTies
	sortsOrLimits := len(s.Order) > 0 || s.Limit != nil
	finishesResult := sortsOrLimits && !isPaged || s.Select.Procedure.End > 0
	selectsColumns := !s.Open && all(s.Outputs, func(o *semantics.Output) bool { return o.Column != nil })
	if combinesRows || finishesResult || !selectsColumns {
		return nil
	}
	if !d.mergeable(s) || !all(s.Sources, (*semantics.Source).Stored) {
		return nil
	}
	return d.integerKeys(s)
}

// integerKeys returns the key columns of the two routes of s, if it joins them only by integers.
func (d *Decomposition) integerKeys(s *Select) (pairs [][2]*semantics.Column) {
	// The join keeps the unmatched rows of the first route only, and both must be in this block.
	left, right := d.Routes[0], d.Routes[1]
	if left.Optional() || right.Select != s {
		return nil
	}

	// The gateway compares text, which is equal for equal integers unless they are padded.
	isIntegerOf := func(r *Route, c *semantics.Column) bool {
		return c != nil && d.RouteOf[c.Source] == r && isInteger(c)
	}
	onlyKeys := true
	s.Join.Each(func(j *Join) {
		for _, cond := range j.Conds {
			// For Dependencies, the final query repeats equalities that a route has applied.
			isRepeated := d.Dependencies && (slices.Contains(left.Conds, cond) || slices.Contains(right.Conds, cond))
			if cond.Pushed || isRepeated {
				continue
			}
			pair := cond.Equality()
			if isIntegerOf(right, pair[0]) {
				pair = reversed(pair)
			}
			// After a LEFT JOIN, an equality in WHERE filters the result instead of pairing rows.
			isKey := j == right.within && isIntegerOf(left, pair[0]) && isIntegerOf(right, pair[1])
			onlyKeys = onlyKeys && isKey
			pairs = append(pairs, pair)
		}
	})
	// The first pair becomes a key filter, which cannot apply to a route's own outer join.
	if !onlyKeys || len(pairs) == 0 || !slices.Contains(right.Inputs, pairs[0][1].Source) {
		return nil
	}
	return pairs
}

// comparesGroupExpr reports whether s is a subquery, as of IN, that groups by an expression and has
// HAVING. MySQL adds the comparison to that clause, and then checks the expression's columns.
func (s *Select) comparesGroupExpr() bool {
	isSubquery := s.asSet && s.Parent != nil
	groupsByExpr := slices.ContainsFunc(s.Group, func(term semantics.Term) bool { return term.Column == nil })
	return isSubquery && groupsByExpr && s.Having() != nil
}
