package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Page is a block whose LIMIT can be filled from the first rows of one route, the driving route.
// Each row of the block's join comes from one row of that route. So if the block yields Count rows
// when the route is cut off, they are a correct result. See docs/design/paging.md.
type Page struct {
	Select *Select
	Route  *Route
	Order  []semantics.Term // of the route; a prefix of the block's order, and empty if it has none
	// KeepsTies is true if the cut must not separate rows that are equal in Order.
	KeepsTies     bool
	Count, Offset int64

	FirstRows int64 // the rows of the route to try first
	Indexed   bool  // a shard can probably return its first rows without reading the others
	// Competes is true if the ordinary schedule gives the route a key filter, and so may need fewer
	// rows. WholeFirst is true if that is likely.
	Competes, WholeFirst bool

	routes []*Route // those that the block reads
}

// Routes returns how many routes the block reads. They are the first in the order of SchedulePage.
func (p *Page) Routes() int { return len(p.routes) }

// maxPageEnd is the greatest sum of LIMIT and OFFSET that is taken for a page. A greater one mostly
// stands for "all rows".
const maxPageEnd = 1 << 21

// FindPage returns the outermost block that qualifies as a Page, or nil.
func (d *Decomposition) FindPage() *Page {
	// A ranking and SQL_CALC_FOUND_ROWS need all rows.
	if len(d.Whole) > 0 || d.CalcFound() {
		return nil
	}
	// The block is evaluated more than once, which must not show.
	if d.Effect != Pure || d.Located != nil {
		return nil
	}
	// The routes of a recursion and of information_schema are loaded in their own ways.
	isSpecial := func(s *semantics.Source) bool {
		return s.Kind == semantics.Recursive || s.Kind == semantics.System
	}
	if slices.ContainsFunc(d.Sources, isSpecial) {
		return nil
	}
	if page := d.pageOf(d.Root.Unparen(), slices.Clone(d.Routes)); page != nil {
		return page
	}
	for _, s := range d.Sources {
		if s.Query == nil || s.Query.Unparen().Limit == nil {
			continue
		}
		// The executor runs the derived table alone, to count its rows.
		q := s.Query.Unparen()
		inner := d.inspect(q.Unit, q.Node)
		if !inner.over(nil) {
			continue
		}
		routes := slices.DeleteFunc(slices.Clone(d.Routes), func(r *Route) bool {
			return !slices.Contains(inner.tables, r.Inputs[0])
		})
		if page := d.pageOf(q, routes); page != nil {
			return page
		}
	}
	return nil
}

// pageOf returns the Page for q, which reads the given routes, or nil.
func (d *Decomposition) pageOf(q *semantics.Query, routes []*Route) *Page {
	s := d.Selects[q.Block]
	if s == nil || s.Limit == nil || !s.limitsRows() {
		return nil
	}
	order := s.Order
	// MariaDB sorts by GROUP BY. On MySQL any groups will do, and this order completes them first.
	if len(order) == 0 {
		order = s.Group
	}
	p := &Page{Select: s, routes: routes}
	for _, term := range order {
		r, routeTerm := d.sortedBy(s, term)
		isOtherRoute := r == nil || p.Route != nil && r != p.Route
		if isOtherRoute || !d.isConstantPerResultRow(s, term) {
			break
		}
		p.Route = r
		p.Order = append(p.Order, routeTerm)
	}
	if len(order) == 0 {
		p.Route = largestRequired(s, routes)
	}
	if p.Route == nil {
		return nil
	}

	// The later keys of ORDER BY may put any of the tied rows first. And an aggregate needs all
	// rows of its group, which tie because their keys are constant within it.
	groupsSeveralRows := s.Grouped() && !identifies(d.sourceColumns(s, s.Group), p.Route.head)
	p.KeepsTies = len(p.Order) < len(order) || groupsSeveralRows
	if p.KeepsTies && !all(p.Order, func(term semantics.Term) bool { return SortsByWholeValue(s.Unit, term) }) {
		return nil
	}
	var ok bool
	p.Count, p.Offset, ok = d.Bounds(q)
	if !ok || p.Count+p.Offset > maxPageEnd {
		return nil
	}
	d.estimate(p)
	return p
}

// limitsRows reports whether the rows within the block's LIMIT are independent of those after it.
func (s *Select) limitsRows() bool {
	if s.Select == nil || s.Select.Procedure.End > 0 || s.Select.Qualify != nil {
		return false
	}
	return len(s.Windows) == 0 && !s.Rollup() && !s.Scalar()
}

// sortedBy returns the route whose rows determine a sort key of s, and the key as that route
// computes it. The route is nil if there is none, or if an outer join can add rows without it.
func (d *Decomposition) sortedBy(s *Select, term semantics.Term) (*Route, semantics.Term) {
	if term.Column != nil {
		column := d.sourceColumn(s, term.Column)
		if column == nil {
			return nil, term
		}
		return d.RouteOf[column.Source], semantics.Term{Column: column, Output: -1, Desc: term.Desc}
	}
	// In the route's ORDER BY, a constant could be taken for a position.
	if term.Expr == nil || d.plain(s.Unit, term.Expr, nil) {
		return nil, term
	}
	for _, r := range d.Routes {
		if r.Select == s && !r.Optional() && d.plain(s.Unit, term.Expr, r.Sources()) {
			return r, term
		}
	}
	return nil, term
}

// sourceColumn follows a column of s through views and derived tables that only join and filter. It
// returns the column of a route that has a row for each row of s, or nil.
func (d *Decomposition) sourceColumn(s *Select, c *semantics.Column) *semantics.Column {
	if c == nil || c.Source.Block != s.Block {
		return nil
	}
	source := c.Source
	if r := d.RouteOf[source]; r != nil {
		if r.Optional() || source.Open {
			return nil
		}
		return c
	}
	if source.Query == nil || source.Open || source.Lateral {
		return nil
	}
	inner := d.Selects[source.Query.Unparen().Block]
	if inner == nil || d.home[source] != s.Join || !inner.limitsRows() {
		return nil
	}
	at := slices.Index(source.Columns, c)
	combinesRows := inner.Grouped() || inner.Distinct()
	if combinesRows || inner.Limit != nil {
		return nil
	}
	if at < 0 || at >= len(inner.Outputs) { // the server reports the error
		return nil
	}
	return d.sourceColumn(inner, inner.Outputs[at].Column)
}

// sourceColumns returns sourceColumn for each of the keys.
func (d *Decomposition) sourceColumns(s *Select, keys []semantics.Term) (columns []*semantics.Column) {
	for _, key := range keys {
		columns = append(columns, d.sourceColumn(s, key.Column))
	}
	return columns
}

// identifies reports whether the columns, of which some may be nil, tell all rows of s apart.
func identifies(columns []*semantics.Column, s *semantics.Source) bool {
	// A unique key allows any number of NULLs, and repeats among the versions of a row.
	isKey := func(c *semantics.Column) bool { return c != nil && !c.Def.Nullable && slices.Contains(columns, c) }
	return hasUniqueKey(s, isKey) && !s.Def.Versioned
}

// outputTerms returns the result columns of s, which are the keys of DISTINCT.
func (s *Select) outputTerms() (terms []semantics.Term) {
	for i, o := range s.Outputs {
		terms = append(terms, semantics.Term{Expr: o.Expr, Column: o.Column, Output: i})
	}
	return terms
}

// isConstantPerResultRow reports whether the rows that GROUP BY or DISTINCT combines agree in term.
func (d *Decomposition) isConstantPerResultRow(s *Select, term semantics.Term) bool {
	followsFrom := func(keys []semantics.Term) bool {
		if slices.ContainsFunc(keys, func(key semantics.Term) bool { return d.SameTerm(s.Unit, key, term) }) {
			return true
		}
		// GROUP BY p.id fixes all columns of p.
		operands := []*semantics.Column{term.Column}
		if term.Column == nil {
			operands = d.inspect(s.Unit, term.Expr).columns
		}
		keyColumns := d.sourceColumns(s, keys)
		return all(operands, func(c *semantics.Column) bool {
			c = d.sourceColumn(s, c)
			return c != nil && identifies(keyColumns, c.Source)
		})
	}
	if s.Grouped() && !followsFrom(s.Group) {
		return false
	}
	return !s.Distinct() || followsFrom(s.outputTerms())
}

// SameTerm reports whether two keys of a block have the same value.
func (t *Tree) SameTerm(u *semantics.Unit, x, y semantics.Term) bool {
	if x.Column != nil || y.Column != nil { // a column from * has no expression
		return x.Column == y.Column
	}
	return t.Same(u, x.Expr, y.Expr)
}

// SortsByWholeValue reports whether only equal values of term tie in a server's sort, which
// compares no more than max_sort_length bytes of a string.
func SortsByWholeValue(u *semantics.Unit, term semantics.Term) bool {
	if term.Column == nil {
		return u.TypeOf(term.Expr).Class != semantics.Text
	}
	return semantics.Classify(term.Column.Type).Class != semantics.Text || groupable(term.Column)
}

// largestRequired returns the route that drives a block without an order, or nil. It is the largest
// outside of outer joins, because each of its rows is likely to match few rows of the others.
func largestRequired(s *Select, routes []*Route) (largest *Route) {
	for _, r := range routes {
		if r.Select != s || r.Optional() || r.Inputs[0].Open {
			continue
		}
		// Of two equal routes, the earlier one is expected to be small if the later one is
		// filtered.
		if largest == nil || r.size() > largest.size() {
			largest = r
		} else if r.size() == largest.size() && r.share < 1 {
			largest = r
		}
	}
	return largest
}

// estimate makes the choices for p that affect only speed.
func (d *Decomposition) estimate(p *Page) {
	s, r := p.Select, p.Route
	needed := float64(max(p.Count+p.Offset, 1))
	p.FirstRows = int64(needed)
	switch {
	case r.Limit > 0: // pushLimit has shown that each of its rows yields a row of the result
	case d.onlyLooksUp(p):
		p.FirstRows += p.FirstRows / 10
	default:
		// A few authors fill a page with their posts, and all of those posts are fetched.
		fanOut := 1.0
		for _, other := range p.routes {
			if other.Select == r.Select && !s.Grouped() && !s.Distinct() {
				fanOut = max(fanOut, other.size()/r.size())
			}
		}
		// The margin saves a second attempt if the other routes reject a few rows.
		p.FirstRows = int64((needed*1.5+10)/fanOut) + 1
	}
	p.Indexed = len(p.Order) == 0 || isInIndex(p.Order[0].Column)
	p.Competes = len(r.KeyFilters) > 0

	// If the key filter keeps one row in k, the ordered scan reads k rows for each that it needs.
	// Without an index, it reads them all.
	keptByFilter := r.share / d.selectivity(r)
	filteredIsSmaller := r.share*r.size() < needed/keptByFilter
	p.WholeFirst = p.Competes && (filteredIsSmaller || !p.Indexed)
}

// onlyLooksUp reports whether each driving row probably yields one row of the result, as a post
// does with its author. That is a guess, because the author may be missing.
func (d *Decomposition) onlyLooksUp(p *Page) bool {
	s := p.Select
	combinesRows := s.Grouped() || s.Distinct()
	if combinesRows || p.KeepsTies {
		return false
	}
	return all(p.routes, func(r *Route) bool {
		if r == p.Route {
			return true
		}
		// A subquery or an outer join that pushLimit has not accepted is there to reject rows.
		isInnerJoin := r.Select == s && !r.Optional()
		return isInnerJoin && r.size() <= p.Route.size() && d.selectivity(r) == 1
	})
}

// isInIndex reports whether c, which may be nil, is a part of an index. A later part gives the
// order too, if conditions fix the earlier ones.
func isInIndex(c *semantics.Column) bool {
	if c == nil {
		return false
	}
	for _, index := range c.Source.Def.Indexes {
		for _, part := range index.Parts {
			if c.Source.Column(part.Column) == c {
				return true
			}
		}
	}
	return false
}

// SchedulePage orders the routes again, beginning with the driving route, and replaces their key
// filters.
func (d *Decomposition) SchedulePage(p *Page) {
	d.Page = p
	for _, r := range d.Routes {
		r.KeyFilters = nil
	}
	p.Route.Order = p.Order
	p.Route.Limit = p.FirstRows
	d.schedule()
}

// urgent returns the routes among pending that must be fetched before the others, if there are any.
func (d *Decomposition) urgent(pending []*Route) []*Route {
	if located := d.RouteOf[d.Located]; slices.Contains(pending, located) {
		return []*Route{located}
	}
	if d.Page == nil {
		return nil
	}
	if slices.Contains(pending, d.Page.Route) {
		return []*Route{d.Page.Route}
	}
	// The routes outside the block are not fetched for an attempt that finds too few rows.
	return slices.DeleteFunc(slices.Clone(pending), func(r *Route) bool { return !slices.Contains(d.Page.routes, r) })
}
