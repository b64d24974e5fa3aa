package logical

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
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
	// SharesLimit is true if the LIMIT is that of a UNION ALL around the block. Count then includes
	// its OFFSET, because the skipped rows may all come from this block.
	SharesLimit bool
	// Uses are the block's references to WITH queries that are defined outside it. Each follows
	// those that it needs.
	Uses []*semantics.Source

	FirstRows int64 // the rows of the route to try first
	Indexed   bool  // a shard can probably return its first rows without reading the others
	// Competes is true if the ordinary plan can give the route a key filter, and so may need fewer
	// rows. WholeFirst is true if that is likely.
	Competes, WholeFirst bool

	routes []*Route // those that the block reads
}

// Reads reports whether the block reads r, in its own join or in a nested query.
func (p *Page) Reads(r *Route) bool { return slices.Contains(p.routes, r) }

// maxPageEnd is the greatest sum of LIMIT and OFFSET that is taken for a page. A greater one mostly
// stands for "all rows".
const maxPageEnd = 1 << 21

// FindPages returns the blocks that qualify as a Page, each after those that are nested in it.
// canMerge reports whether the gateway can merge the driving route of a candidate in its Order.
func (d *Decomposition) FindPages(canMerge func(*Page) bool) []*Page {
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
	var candidates []*Page
	for _, b := range d.Blocks {
		if p := d.pageOf(d.Selects[b]); p != nil && canMerge(p) {
			candidates = append(candidates, p)
		}
	}
	// A block has the routes of those that are nested in it, and its own driving route.
	slices.SortStableFunc(candidates, func(a, b *Page) int { return cmp.Compare(len(a.routes), len(b.routes)) })

	var pages []*Page
	for _, p := range candidates {
		// If pushLimit has limited the route, a Page adds only the join in the gateway, which must
		// produce the statement's whole result.
		mayJoinInGateway := len(pages) == 0 && p.Select.Query == d.Root.Unparen()
		if p.Route.Limit > 0 && !mayJoinInGateway {
			continue
		}
		if !d.isFilteredBy(p.Route, pages) {
			pages = append(pages, p)
		}
	}
	return pages
}

// isFilteredBy reports whether one of the pages can supply the keys of r. They are few, and looking
// them up is better than scanning r in order until their rows appear.
func (d *Decomposition) isFilteredBy(r *Route, pages []*Page) bool {
	for _, p := range pages {
		comesFromPage := func(f KeyFilter) bool { return f.joinsRoute() && all(f.After, p.Reads) }
		if slices.ContainsFunc(append(d.keyFilters(r), d.computedFilters(r)...), comesFromPage) {
			return true
		}
	}
	return false
}

// isolate returns the routes that s reads, and Page.Uses. ok is false unless s can run as a query
// of its own, as the executor runs it to count its rows.
func (d *Decomposition) isolate(s *Select) (routes []*Route, uses []*semantics.Source, ok bool) {
	if s.Query == d.Root.Unparen() {
		return slices.Clone(d.Routes), nil, true
	}
	inner := d.inspect(s.Unit, s.Node)
	inner.readsCTE = false // the planner repeats the definitions
	if !inner.over(nil) {
		return nil, nil, false
	}
	routes = slices.DeleteFunc(slices.Clone(d.Routes), func(r *Route) bool {
		return !slices.Contains(inner.tables, r.Inputs[0])
	})

	definedInside := map[*parse.CTE]bool{}
	s.Walk(s.Node, func(u *semantics.Unit, n parse.Node) bool {
		if q, isQuery := n.(parse.Query); isQuery && u.Queries[q].With != nil {
			definitions := u.Queries[q].With.CTEs
			for i := range definitions {
				definedInside[&definitions[i]] = true
			}
		}
		return true
	})
	// The walk has visited each use before the uses in its definition.
	for _, use := range slices.Backward(inner.tables) {
		if use.CTE == nil || definedInside[use.CTE] {
			continue
		}
		// The definitions of several scopes become one clause, in which a name has one meaning.
		clashes := func(other *semantics.Source) bool {
			return other.CTE != use.CTE && strings.EqualFold(other.CTE.Name.Name, use.CTE.Name.Name)
		}
		if slices.ContainsFunc(uses, clashes) {
			return nil, nil, false
		}
		uses = append(uses, use)
	}
	// A query cannot have two WITH clauses.
	return routes, uses, len(uses) == 0 || s.With == nil
}

// pageOf returns the Page for s, or nil.
func (d *Decomposition) pageOf(s *Select) *Page {
	limited := cmp.Or(s.union, s.Query)
	if limited.Limit == nil || !s.limitsRows() {
		return nil
	}
	routes, uses, ok := d.isolate(s)
	if !ok {
		return nil
	}
	order := s.Order
	if s.union != nil {
		order = d.unionOrder(s)
	}
	// MariaDB sorts by GROUP BY. On MySQL any groups will do, and this order completes them first.
	if len(order) == 0 {
		order = s.Group
	}
	p := &Page{Select: s, SharesLimit: s.union != nil, Uses: uses, routes: routes}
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
	p.Count, p.Offset, ok = d.Bounds(limited)
	if !ok || p.Count+p.Offset > maxPageEnd {
		return nil
	}
	if p.SharesLimit {
		p.Count += p.Offset
		p.Offset = 0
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
	t.Meter.Work(1)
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
	// The executor can also give the route a key filter that the schedule lacks.
	mayBeSelective := func(other *Route) bool { return other != r && d.selectivity(other) < 1 }
	hasOrFilter := slices.ContainsFunc(r.SpareFilters, KeyFilter.readsShards)
	if r.Capped && (hasOrFilter || slices.ContainsFunc(p.routes, mayBeSelective)) {
		p.Competes = true
	}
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

// SchedulePages orders the routes again and replaces their key filters. The routes of each page
// come together, beginning with its driving route, except for those of an earlier page.
func (d *Decomposition) SchedulePages(pages []*Page) {
	d.Pages = pages
	for _, r := range d.Routes {
		r.KeyFilters = nil
		r.SpareFilters = nil
	}
	for _, p := range pages {
		p.Route.Order = p.Order
		p.Route.Limit = p.FirstRows
	}
	d.schedule()
}

// urgent returns the routes among pending that must be fetched before the others, if there are any.
func (d *Decomposition) urgent(pending []*Route) []*Route {
	if located := d.RouteOf[d.Located]; slices.Contains(pending, located) {
		return []*Route{located}
	}
	// The routes outside the pages are not fetched for an attempt that finds too few rows.
	for _, p := range d.Pages {
		if slices.Contains(pending, p.Route) {
			return []*Route{p.Route}
		}
		own := slices.DeleteFunc(slices.Clone(pending), func(r *Route) bool { return !p.Reads(r) })
		if len(own) > 0 {
			return own
		}
	}
	return nil
}
