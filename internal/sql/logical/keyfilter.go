package logical

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// KeyFilter restricts a column of a route by values that earlier routes determine.
type KeyFilter struct {
	Column   *semantics.Column
	Operator string            // "IN", ">=" or "<="
	From     *semantics.Column // the values are those of this column of another route,
	Query    *semantics.Query  // or the result of this uncorrelated scalar subquery
	Type     *catalog.Type     // of the values; nil for a number that must be rounded outwards
	After    []*Route
}

// Guesses for ordering routes. They affect only speed.
const (
	minRows          = 1000 // statistics of small tables are often stale
	rowsPerKey       = 20   // rows with one value of a non-unique index
	equalSelectivity = 0.05
	otherSelectivity = 0.3
	maxProbes        = 3
)

func tableSize(s *semantics.Source) float64 {
	if s.Def == nil {
		return minRows
	}
	return float64(max(s.Def.Rows, minRows))
}

// size estimates the rows of the route without filters.
func (r *Route) size() (rows float64) {
	for _, s := range r.Inputs {
		rows = max(rows, tableSize(s))
	}
	return rows
}

// Indexed reports whether an index of c's table starts with c.
func Indexed(c *semantics.Column) bool {
	return c.Def != nil && slices.ContainsFunc(c.Source.Def.Indexes, func(x catalog.Index) bool {
		return x.Type != "FULLTEXT" && len(x.Parts) > 0 && strings.EqualFold(x.Parts[0].Column, c.Name)
	})
}

// selectivity estimates the fraction of rows that pass the route's own filters.
func (p *Decomposition) selectivity(r *Route) float64 {
	share := 1.0
	for range r.Implied {
		share *= otherSelectivity
	}
	for _, c := range r.Conds {
		if c.Equality()[0] == nil && len(p.inspectCond(c).columns) > 0 {
			share *= otherSelectivity
		}
	}
	for _, s := range r.Inputs {
		for _, c := range s.Columns {
			switch n := float64(len(p.facts(r.within).list(c).values)); {
			case n == 0:
			case hasUniqueKey(s, func(x *semantics.Column) bool { return x == c }):
				share = min(share, n/tableSize(s))
			case Indexed(c):
				share = min(share, n*rowsPerKey/tableSize(s))
			default:
				share *= min(1, n*equalSelectivity/otherSelectivity)
			}
		}
	}
	if r.Having {
		share *= equalSelectivity * equalSelectivity
	}
	if r.Limit > 0 {
		share = min(share, float64(r.Limit)/r.size())
	}
	return share
}

// schedule orders the routes, taking the smallest expected result first, and gives each the probes
// that the earlier ones make possible.
func (p *Decomposition) schedule() {
	pending := p.Routes
	p.Routes = nil
	own, fetched, candidates := map[*Route]float64{}, map[*Route]float64{}, map[*Route][]KeyFilter{}
	for _, r := range pending {
		own[r], candidates[r] = p.selectivity(r), p.probes(r)
	}
	gain := func(x KeyFilter) float64 {
		if x.Query != nil {
			return equalSelectivity
		}
		return fetched[x.After[0]]
	}
	ready := func(x KeyFilter) bool {
		return all(x.After, func(r *Route) bool { _, ok := fetched[r]; return ok })
	}
	share := func(r *Route) float64 {
		best := 1.0
		for _, x := range candidates[r] {
			if ready(x) {
				best = min(best, gain(x))
			}
		}
		return own[r] * best
	}
	rows := func(r *Route) float64 {
		if r.Grouped && len(r.Columns) == 0 {
			return 0
		}
		// Unfiltered routes wait for filtered ones, which may provide probes.
		if s := share(r); s < 1 {
			return s * r.size()
		}
		return r.size() * rowsPerKey
	}
	for len(pending) > 0 {
		r := slices.MinFunc(pending, func(a, b *Route) int { return cmp.Compare(rows(a), rows(b)) })
		usable := slices.DeleteFunc(slices.Clone(candidates[r]), func(x KeyFilter) bool { return !ready(x) })
		slices.SortStableFunc(usable, func(a, b KeyFilter) int { return cmp.Compare(gain(a), gain(b)) })
		for i, x := range usable {
			repeats := func(o KeyFilter) bool {
				return o.Operator == x.Operator && p.facts(r.within).equal(o.Column, x.Column)
			}
			if len(r.KeyFilters) < maxProbes && (i == 0 || gain(x) < 1) && !slices.ContainsFunc(r.KeyFilters, repeats) {
				r.KeyFilters = append(r.KeyFilters, x)
			}
		}
		fetched[r] = share(r)
		p.Routes, pending = append(p.Routes, r), slices.DeleteFunc(pending, func(o *Route) bool { return o == r })
	}
}

// probeable reports whether values of c can be written as literals that compare like the column.
func probeable(c *semantics.Column) bool {
	class := semantics.Classify(c.Type).Class
	return class == semantics.Exact || class == semantics.Text ||
		class == semantics.Temporal && strings.HasPrefix(c.Type.Base, "date")
}

// probes returns the probes that would be valid for r if their routes were fetched first.
func (p *Decomposition) probes(r *Route) (out []KeyFilter) {
	if r.Limit > 0 || p.isWhole(r.Inputs[0]) {
		return nil
	}
	known := []*facts{p.facts(r.within)}
	for _, c := range r.within.Conds {
		if c.Pushed {
			continue
		}
		if s := p.semijoin(c); s != nil {
			known = append(known, p.facts(s.Join))
		}
		out = append(out, p.scalarProbes(r, c)...)
	}
	for _, s := range r.Inputs {
		for _, c := range s.Columns {
			for _, f := range known {
				for _, other := range f.classes[c] {
					from := other.Origin()
					if o := p.RouteOf[from.Source]; o != nil && o != r && probeable(c) &&
						slices.Contains(o.Columns, from) {
						out = append(out, KeyFilter{
							Column: c, Operator: "IN", From: from, Type: from.Type, After: []*Route{o},
						})
					}
				}
			}
		}
	}
	return out
}

// semijoin returns the subquery whose join must have a row for c to be true, or nil.
func (p *Decomposition) semijoin(c *Cond) *Select {
	var q parse.Query
	if x, ok := c.Node.(*parse.InExpr); ok && !x.Not {
		q = x.Query
	} else if x, ok := c.Node.(*parse.Subquery); ok && x.Kind == "EXISTS" {
		q = x.Query
	}
	if q == nil {
		return nil
	}
	s := p.Selects[c.Queries[q].Unparen().Block]
	if s == nil || s.Rollup() || s.Grouped() && len(s.Group) == 0 {
		return nil
	}
	return s
}

// scalarProbes handles a comparison of a column with an uncorrelated subquery of at most one row.
func (p *Decomposition) scalarProbes(r *Route, c *Cond) []KeyFilter {
	x, ok := c.Node.(*parse.Binary)
	if !ok {
		return nil
	}
	probe := KeyFilter{
		Column:   c.ColumnOf(x.Left),
		Operator: map[string]string{"=": "IN", ">": ">=", ">=": ">=", "<": "<=", "<=": "<="}[x.Op],
	}
	sub, ok := semantics.Unparen(x.Right).(*parse.Subquery)
	if !ok || probe.Operator == "" || probe.Column == nil || !probeable(probe.Column) ||
		!slices.Contains(r.Inputs, probe.Column.Source) || sub.Kind != "" {
		return nil
	}
	q, inner := c.Queries[sub.Query], p.inspect(c.Unit, sub)
	if !inner.over(nil) || q.Block == nil || len(q.Outputs) != 1 {
		return nil
	}
	result := q.Outputs[0]
	if from := result.Column; from != nil && x.Op == "=" && semantics.Comparable(from.Type, probe.Column.Type) {
		// With several rows the statement must fail, even if no row of r matches any of them.
		count, _, _ := p.Bounds(q)
		fixed := func(k *semantics.Column) bool { _, ok := p.Constant(k); return ok }
		if o := p.RouteOf[from.Source]; o != nil &&
			(count == 1 || len(q.Block.Sources) == 1 && hasUniqueKey(from.Source, fixed)) {
			probe.From, probe.Type, probe.After = from, from.Type, []*Route{o}
			return []KeyFilter{probe}
		}
	}
	if s := p.Selects[q.Block]; !s.Grouped() || len(s.Group) > 0 || len(p.ungrouped(s)) > 0 {
		return nil
	}
	probe.Query = q
	for _, s := range inner.tables {
		if o := p.RouteOf[s]; o != nil && !slices.Contains(probe.After, o) {
			probe.After = append(probe.After, o)
		}
	}
	if f, ok := result.Expr.(*parse.FuncCall); ok && (f.Name == "MIN" || f.Name == "MAX") && len(f.Args) == 1 {
		if from := q.ColumnOf(f.Args[0]); from != nil && semantics.Comparable(from.Type, probe.Column.Type) {
			probe.Type = from.Type
			return []KeyFilter{probe}
		}
	}
	if class := q.TypeOf(result.Expr).Class; class != semantics.Exact && class != semantics.Quotient || x.Op == "=" ||
		semantics.Classify(probe.Column.Type).Class != semantics.Exact {
		return nil
	}
	p.ctx.Guard(semantics.Expr{Unit: q.Unit, Node: result.Expr})
	return []KeyFilter{probe}
}
