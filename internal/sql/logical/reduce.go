package logical

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// largeTable is the estimated number of rows from which shards also compute results that depend on
// the order of rows, such as floating-point sums. Smaller tables are gathered in primary key order,
// which reproduces the result of a table scan on one server.
const largeTable = 50_000

// ungrouped returns the columns that a grouped block uses outside of aggregates and grouping keys.
func (t *Tree) ungrouped(s *Select) (out []*semantics.Column) {
	if !s.Grouped() {
		return nil
	}
	add := func(c *semantics.Column) {
		// A column of an enclosing block is a constant here.
		if c != nil && c.Source.Block == s.Block && !s.groupsBy(c) {
			out = append(out, c)
		}
	}
	for _, o := range s.Outputs { // includes the columns of stars
		add(o.Column)
	}
	for _, e := range s.Exprs {
		// SELECT YEAR(d) ... GROUP BY YEAR(d) does not use d by itself.
		if slices.ContainsFunc(s.Group, func(key semantics.Term) bool { return t.Same(s.Unit, key.Expr, e) }) {
			continue
		}
		s.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
			if ref, ok := n.(*parse.ColumnRef); ok {
				add(u.Refs[ref].Column)
			}
			f, _ := n.(*parse.FuncCall)
			return u.Aggregates[f] != s.Block
		})
	}
	return out
}

// ignoresDuplicates reports whether repeated input rows leave an aggregate unchanged.
func ignoresDuplicates(f *parse.FuncCall) bool {
	switch f.Name {
	case "MIN", "MAX", "BIT_AND", "BIT_OR":
		return true
	case "GROUP_CONCAT", "JSON_ARRAYAGG": // even with DISTINCT, they show the order of the rows
		return false
	}
	return f.Distinct
}

// pushGrouping has routes combine rows that the final query cannot tell apart. If the number of
// such rows matters, only one route does so, and it computes partial aggregates.
func (d *Decomposition) pushGrouping(s *Select) {
	// The final query must not depend on individual rows: through a name that may mean anything, a
	// ranking, or a call such as RAND() that is evaluated once for each.
	if len(d.Unresolved) > 0 || len(d.Whole) > 0 || d.Effect != Pure {
		return
	}
	// Without grouping, duplicates must not matter. A window function counts them before DISTINCT.
	dropsDuplicates := (s.asSet || s.Distinct()) && len(s.Windows) == 0
	if !s.Grouped() && !dropsDuplicates {
		return
	}
	// The largest route gains the most.
	routes := slices.DeleteFunc(slices.Clone(d.Routes), func(r *Route) bool { return r.Select != s })
	slices.SortStableFunc(routes, func(a, b *Route) int { return cmp.Compare(b.size(), a.size()) })
	for _, r := range routes {
		// A partial SUM must be added once for each matching row of the other routes.
		if d.group(r) && !all(r.Partials, ignoresDuplicates) {
			return
		}
	}
}

// group makes r return one row for each distinct value of the columns that the final query reads.
// It leaves r unchanged and returns false if that would be wrong or useless.
func (d *Decomposition) group(r *Route) bool {
	s := r.Select
	grouped := *r
	addsDistinctCounts := d.addsDistinctCounts(r)
	for _, call := range s.Calls {
		f, _ := call.Node.(*parse.FuncCall)
		addsUp := !f.Distinct || addsDistinctCounts
		if call.Unit == s.Unit && addsUp && d.decomposes(r, f) {
			grouped.Partials = append(grouped.Partials, f)
		} else if !ignoresDuplicates(f) { // it would miss the rows that were combined
			return false
		}
	}
	d.project(&grouped)
	// GROUP BY must tell apart all values that the final query can, and a search score belongs to
	// one row.
	if r.Inputs[0].Open || len(grouped.Matches) > 0 || !all(grouped.Columns, groupable) {
		return false
	}
	isKey := func(c *semantics.Column) bool { return slices.Contains(grouped.Columns, c) }
	if hasUniqueKey(r.head, isKey) { // each group would have one row
		return false
	}
	// For a column that is not grouped, a server returns the first row's value; see largeTable.
	if r.size() < largeTable && slices.ContainsFunc(d.ungrouped(s), isKey) {
		return false
	}
	*r = grouped
	r.Grouped = true
	r.Having = d.completesGroups(r)
	return true
}

// addsDistinctCounts reports whether r can compute each COUNT(DISTINCT) of its block, so that the
// final query adds the results. No value may be counted in two rows that end up in one group.
func (d *Decomposition) addsDistinctCounts(r *Route) bool {
	s := r.Select
	grouped := *r
	for _, call := range s.Calls {
		f, _ := call.Node.(*parse.FuncCall)
		if call.Unit != s.Unit {
			return false
		}
		grouped.Partials = append(grouped.Partials, f)
	}
	if !grouped.CountsDistinct() {
		return false
	}
	// A join in the final query could repeat a row, and ROLLUP combines the rows of one shard.
	if !r.drives() || len(s.Join.Outer) > 0 || s.Rollup() {
		return false
	}
	if l := d.colocate(r.Sources(), nil); l == nil || !l.countsApart(s) {
		return false
	}
	if !all(grouped.Partials, func(f *parse.FuncCall) bool { return d.decomposes(r, f) }) {
		return false
	}
	// Each shard must return one row for each group.
	d.project(&grouped)
	return all(grouped.Columns, s.groupsBy) && all(s.Group, func(key semantics.Term) bool { return key.Column != nil })
}

// CountsDistinct reports whether r computes a COUNT(DISTINCT). Its groups must then be exactly
// those of its block, and must not separate 'a' from 'A'.
func (r *Route) CountsDistinct() bool { return slices.ContainsFunc(r.Partials, isDistinctCount) }

// groupable reports whether GROUP BY can distinguish all values of c. Servers may compare only a
// prefix of a long string.
func groupable(c *semantics.Column) bool {
	switch semantics.Classify(c.Type).Class {
	case semantics.Exact, semantics.Temporal:
		return true
	case semantics.Text:
		// TEXT and BLOB have no length.
		return c.Type.Length > 0 && c.Type.Length <= 255
	}
	return c.Type != nil && (c.Type.Kind == value.KindEnum || c.Type.Kind == value.KindYear)
}

// decomposes reports whether the final query can compute f from partial results of r. For
// COUNT(DISTINCT), that also depends on addsDistinctCounts.
func (d *Decomposition) decomposes(r *Route, f *parse.FuncCall) bool {
	s := r.Select
	// A block also owns the aggregates in its subqueries that use only its columns.
	inOwnClause := false
	for _, e := range s.Exprs {
		parse.Walk(e, func(n parse.Node) bool {
			d.Meter.Work(1)
			inOwnClause = inOwnClause || n == f
			_, isSubquery := n.(parse.Query)
			return !isSubquery
		})
	}
	otherDistinct := f.Distinct && !isDistinctCount(f)
	hasModifier := otherDistinct || f.ReservedArg || len(f.OrderBy) > 0
	if !inOwnClause || hasModifier {
		return false
	}
	// The final query computes COUNT and AVG by an expression over sums. With such an expression in
	// its select list, MySQL applies DISTINCT before HAVING, and loses rows.
	becomesExpression := f.Name == "COUNT" || f.Name == "AVG"
	filtersDistinctGroups := s.Distinct() && s.Having() != nil
	if becomesExpression && filtersDistinctGroups && !isWithin(f, s.Having()) {
		return false
	}
	if len(f.Args) != 1 {
		return f.Star && f.Name == "COUNT"
	}
	arg := f.Args[0]
	column := s.ColumnOf(arg)
	// COALESCE(a, 1) has a value for the row of NULLs that an outer join adds after the route.
	if !d.plain(s.Unit, arg, r.Sources()) || r.Optional() && column == nil {
		return false
	}
	argType := s.TypeOf(arg)
	switch f.Name {
	case "COUNT":
		return true
	case "MIN", "MAX": // the temporary table needs the exact type and collation
		return column != nil && argType.Class != semantics.Unknown
	case "SUM", "AVG":
		d.ctx.Guard(semantics.Expr{Unit: s.Unit, Node: f}) // the literals decide the scale
		if argType.Class == semantics.Exact {
			const maxAverageScale = 10
			return f.Name == "SUM" || argType.Scale <= maxAverageScale && d.UseOfAverage(s, f) != Computed
		}
		// A floating-point sum depends on the order of its terms; see largeTable. That of a
		// FLOAT(M,D) is also rounded to D digits, which a DOUBLE column would not reproduce.
		isRounded := func(c *semantics.Column) bool {
			return semantics.Classify(c.Type).Class == semantics.Inexact && c.Type.Length > 0
		}
		return argType.Class == semantics.Inexact && r.size() >= largeTable &&
			!slices.ContainsFunc(d.inspect(s.Unit, arg).columns, isRounded)
	}
	return false
}

// isWithin reports whether n is a part of e.
func isWithin(n parse.Node, e parse.Expr) (found bool) {
	parse.Walk(e, func(part parse.Node) bool {
		found = found || part == n
		return !found
	})
	return found
}

// drives reports whether each row of r yields at least one row of its block's join.
func (r *Route) drives() bool {
	// The outer joins that remain can add rows, but cannot remove any.
	hasAllInputs := !r.Optional() && len(r.within.Inputs) == len(r.Inputs)
	r.Select.Meter.Scan(len(r.within.Conds) * len(r.Conds))
	return hasAllInputs && all(r.within.Conds, func(cond *Cond) bool { return slices.Contains(r.Conds, cond) })
}

// completesGroups reports whether r's groups are those of its block, and r can evaluate HAVING.
func (d *Decomposition) completesGroups(r *Route) bool {
	s := r.Select
	if s.Having() == nil || len(s.Group) == 0 {
		return false
	}
	// A join in the final query would change the counts and sums that HAVING tests.
	if !r.drives() || len(s.Join.Outer) > 0 {
		return false
	}
	having := d.inspect(s.Unit, s.Having())
	having.aggregated = false // the route computes the same aggregates
	if !having.over(r.Sources()) || having.subquery {
		return false
	}
	// Each group must be on one shard and in one row. A route separates 'a' from 'A'.
	onOneShard := d.colocate(r.Sources(), nil).stages(s).Groups
	isExactKey := func(c *semantics.Column) bool { return s.groupsBy(c) && c.Type.Collation == "" }
	return onOneShard && all(r.Columns, isExactKey)
}

// CalcFound reports whether the statement has SQL_CALC_FOUND_ROWS.
func (t *Tree) CalcFound() bool { return t.hasOption("SQL_CALC_FOUND_ROWS") }

// Bounds returns the values of q's LIMIT clause. ok is false unless they are plain numbers.
func (t *Tree) Bounds(q *semantics.Query) (count, offset int64, ok bool) {
	if q.Limit == nil || q.Limit.Raw {
		return 0, 0, false
	}
	// In (... LIMIT 1) LIMIT 1 OFFSET 5, MySQL replaces the inner clause and returns row 6.
	t.Meter.Scan(len(t.offsetAgain))
	if slices.Contains(t.offsetAgain, q) {
		return 0, 0, false
	}
	count, ok = 1, true // FETCH FIRST ROW ONLY
	if q.Limit.Count != nil {
		count, ok = t.number(q.Unit, q.Limit.Count)
	}
	if ok && q.Limit.Offset != nil && !t.SkipsOffset(q) {
		offset, ok = t.number(q.Unit, q.Limit.Offset)
	}
	return count, offset, ok
}

// number returns the value of an integer literal, capped so that two can be added.
func (t *Tree) number(u *semantics.Unit, e parse.Expr) (int64, bool) {
	// The value becomes part of the plan.
	t.ctx.Guard(semantics.Expr{Unit: u, Node: e})
	n, err := strconv.ParseUint(string(e.Range().Text(u.Src)), 10, 64)
	return int64(min(n, 1<<61)), err == nil
}

// pushLimit has each shard return only the rows that can be within its block's LIMIT.
func (d *Decomposition) pushLimit(r *Route) {
	s := r.Select
	// If nothing is read from the route, as in EXISTS, one row tells whether there are any.
	if r.Grouped && len(r.Columns) == 0 && len(r.Partials) == 0 {
		r.Grouped = false
		r.Limit = 1
		return
	}
	// Each row of the route must become a row of the result.
	combinesRows := r.Grouped || s.Grouped() || s.Distinct()
	rejectsRows := !r.drives() || s.Having() != nil
	// These also depend on the rows beyond the limit.
	seesAllRows := len(s.Windows) > 0 || d.Effect == Serial || d.CalcFound()
	if combinesRows || rejectsRows || seesAllRows {
		return
	}
	if d.isWhole(r.Inputs[0]) {
		return
	}

	order := s.Order
	// An arm of UNION ALL ... LIMIT n contributes at most its own first n rows.
	if s.union != nil {
		order = d.unionOrder(s)
	}
	count, offset, ok := d.Bounds(cmp.Or(s.union, s.Query))
	canSortBy := func(term semantics.Term) bool {
		if term.Column != nil {
			return d.RouteOf[term.Column.Source] == r
		}
		// In the route's ORDER BY, a constant could be taken for a position.
		return term.Expr != nil && d.plain(s.Unit, term.Expr, r.Sources()) && !d.plain(s.Unit, term.Expr, nil)
	}
	if ok && all(order, canSortBy) {
		// The skipped rows may all be on one shard.
		r.Order = order
		r.Limit = max(count+offset, 1) // 0 would mean no limit
	}
}

// unionOrder translates the ORDER BY of a UNION ALL for one arm. A term is empty if that fails.
func (d *Decomposition) unionOrder(s *Select) (order []semantics.Term) {
	for _, item := range s.union.OrderBy {
		d.Meter.Scan(len(s.union.Outputs))
		// A key is the name or the position of a result column.
		ref, _ := item.Expr.(*parse.ColumnRef)
		at := slices.Index(s.union.Outputs, s.Refs[ref].Output)
		if position, ok := d.number(s.Unit, item.Expr); ok {
			at = int(position) - 1
		}
		// If the arms have different types, the union may sort this arm's numbers as strings.
		term := semantics.Term{Desc: item.Desc}
		if at >= 0 && s.union.OutputType(at) != nil {
			term.Column = s.Outputs[at].Column
		}
		order = append(order, term)
	}
	return order
}
