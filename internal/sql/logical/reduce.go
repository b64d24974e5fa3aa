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
		if c != nil && c.Source.Block == s.Block && !s.groupsBy(c) {
			out = append(out, c)
		}
	}
	for _, o := range s.Outputs {
		add(o.Column)
	}
	for _, e := range s.Exprs {
		if slices.ContainsFunc(s.Group, func(g semantics.Term) bool { return t.Same(s.Unit, g.Expr, e) }) {
			continue
		}
		s.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
			if c, ok := n.(*parse.ColumnRef); ok {
				add(u.Refs[c].Column)
			}
			f, _ := n.(*parse.FuncCall)
			return u.Aggregates[f] != s.Block
		})
	}
	return out
}

// ignoresDuplicates reports whether repeated input rows leave an aggregate unchanged.
func ignoresDuplicates(f *parse.FuncCall) bool {
	return f.Distinct && f.Name != "GROUP_CONCAT" && f.Name != "JSON_ARRAYAGG" ||
		slices.Contains([]string{"MIN", "MAX", "BIT_AND", "BIT_OR"}, f.Name)
}

// pushGrouping has routes combine rows that the final query cannot tell apart. If the number of
// such rows matters, only one route does so, and it computes partial aggregates.
func (p *Decomposition) pushGrouping(s *Select) {
	if len(p.Unresolved)+len(p.Whole) > 0 || p.Effect != Pure ||
		!s.Grouped() && (len(s.Windows) > 0 || !s.asSet && !s.Distinct()) {
		return
	}
	routes := slices.DeleteFunc(slices.Clone(p.Routes), func(r *Route) bool { return r.Select != s })
	slices.SortStableFunc(routes, func(a, b *Route) int { return cmp.Compare(b.size(), a.size()) })
	for _, r := range routes {
		if p.group(r) && !all(r.Partials, ignoresDuplicates) {
			return
		}
	}
}

func (p *Decomposition) group(r *Route) bool {
	s, trial := r.Select, *r
	for _, call := range s.Calls {
		f, _ := call.Node.(*parse.FuncCall)
		if call.Unit == s.Unit && p.decomposes(r, f) {
			trial.Partials = append(trial.Partials, f)
		} else if !ignoresDuplicates(f) {
			return false
		}
	}
	p.project(&trial)
	kept := func(c *semantics.Column) bool { return slices.Contains(trial.Columns, c) }
	if r.Inputs[0].Open || len(trial.Matches) > 0 || !all(trial.Columns, groupable) || hasUniqueKey(r.head, kept) ||
		r.size() < largeTable && slices.ContainsFunc(p.ungrouped(s), kept) {
		return false
	}
	*r = trial
	r.Grouped, r.Having = true, p.completesGroups(r)
	return true
}

// groupable reports whether GROUP BY can distinguish all values of c. Servers may compare only a
// prefix of a long string.
func groupable(c *semantics.Column) bool {
	switch semantics.Classify(c.Type).Class {
	case semantics.Exact, semantics.Temporal:
		return true
	case semantics.Text:
		return c.Type.Length > 0 && c.Type.Length <= 255
	}
	return c.Type != nil && (c.Type.Kind == value.KindEnum || c.Type.Kind == value.KindYear)
}

// decomposes reports whether the final query can compute f from partial results of r.
func (p *Decomposition) decomposes(r *Route, f *parse.FuncCall) bool {
	s := r.Select
	direct := false
	for _, e := range s.Exprs {
		parse.Walk(e, func(n parse.Node) bool {
			_, nested := n.(parse.Query)
			direct = direct || n == f
			return !nested
		})
	}
	if !direct || f.Distinct || f.ReservedArg || len(f.OrderBy) > 0 {
		return false
	}
	if len(f.Args) != 1 {
		return f.Star && f.Name == "COUNT"
	}
	column, class := s.ColumnOf(f.Args[0]), s.TypeOf(f.Args[0]).Class
	// An expression may have a value for the NULL row of an outer join.
	if !p.plain(s.Unit, f.Args[0], r.Sources()) || r.Optional() && column == nil {
		return false
	}
	switch f.Name {
	case "MIN", "MAX":
		return column != nil && class != semantics.Unknown
	case "SUM", "AVG":
		p.ctx.Guard(semantics.Expr{Unit: s.Unit, Node: f})
		if class == semantics.Exact {
			return f.Name == "SUM" || s.TypeOf(f.Args[0]).Scale <= 10 && p.UseOfAverage(s, f) != Computed
		}
		return class == semantics.Inexact && r.size() >= largeTable &&
			all(p.inspect(s.Unit, f.Args[0]).columns, func(c *semantics.Column) bool { // not FLOAT(M,D)
				return semantics.Classify(c.Type).Class != semantics.Inexact || c.Type.Length == 0
			})
	}
	return f.Name == "COUNT"
}

// drives reports whether each row of r yields at least one row of its block's join.
func (r *Route) drives() bool {
	return !r.Optional() && len(r.within.Inputs) == len(r.Inputs) &&
		all(r.within.Conds, func(c *Cond) bool { return slices.Contains(r.Conds, c) })
}

// completesGroups reports whether r's groups are those of its block, and r can evaluate HAVING.
func (p *Decomposition) completesGroups(r *Route) bool {
	s := r.Select
	if s.Having() == nil || len(s.Group) == 0 || !r.drives() || len(s.Join.Outer) > 0 {
		return false
	}
	x := p.inspect(s.Unit, s.Having())
	x.aggregated = false
	return x.over(r.Sources()) && !x.subquery && p.colocate(r.Sources(), nil).stages(s).Groups &&
		all(r.Columns, func(c *semantics.Column) bool { return s.groupsBy(c) && c.Type.Collation == "" })
}

// CalcFound reports whether the statement has SQL_CALC_FOUND_ROWS.
func (t *Tree) CalcFound() bool {
	return slices.ContainsFunc(t.Blocks, func(b *semantics.Block) bool {
		return b.Select != nil && slices.ContainsFunc(b.Select.Options,
			func(o parse.SelectOption) bool { return o.Name == "SQL_CALC_FOUND_ROWS" })
	})
}

// Bounds returns the values of q's LIMIT clause. ok is false unless they are plain numbers.
func (t *Tree) Bounds(q *semantics.Query) (count, offset int64, ok bool) {
	if q.Limit == nil || q.Limit.Raw {
		return 0, 0, false
	}
	if count, ok = t.number(q.Unit, q.Limit.Count); ok && q.Limit.Offset != nil {
		offset, ok = t.number(q.Unit, q.Limit.Offset)
	}
	return count, offset, ok
}

// number returns the value of an integer literal, capped so that two can be added.
func (t *Tree) number(u *semantics.Unit, e parse.Expr) (int64, bool) {
	t.ctx.Guard(semantics.Expr{Unit: u, Node: e})
	n, err := strconv.ParseUint(string(e.Range().Text(u.Src)), 10, 64)
	return int64(min(n, 1<<61)), err == nil
}

// pushLimit has each shard return only the rows that can be within its block's LIMIT.
func (p *Decomposition) pushLimit(r *Route) {
	s := r.Select
	if r.Grouped && len(r.Columns)+len(r.Partials) == 0 {
		r.Grouped, r.Limit = false, 1
		return
	}
	if p.isWhole(r.Inputs[0]) {
		return
	}
	if !r.drives() || r.Grouped || s.Grouped() || s.Distinct() || len(s.Windows) > 0 || s.Having() != nil ||
		p.Effect == Serial || p.CalcFound() {
		return
	}
	order := s.Order
	if s.union != nil {
		order = p.unionOrder(s)
	}
	count, offset, ok := p.Bounds(cmp.Or(s.union, s.Query))
	if ok && all(order, func(o semantics.Term) bool {
		if o.Column != nil {
			return p.RouteOf[o.Column.Source] == r
		}
		return o.Expr != nil && p.plain(s.Unit, o.Expr, r.Sources()) && !p.plain(s.Unit, o.Expr, nil)
	}) {
		r.Order, r.Limit = order, max(count+offset, 1)
	}
}

// unionOrder translates the ORDER BY of a UNION ALL for one arm. A term is empty if that fails.
func (p *Decomposition) unionOrder(s *Select) (order []semantics.Term) {
	for _, item := range s.union.OrderBy {
		ref, _ := item.Expr.(*parse.ColumnRef)
		i := slices.Index(s.union.Outputs, s.Refs[ref].Output)
		if n, ok := p.number(s.Unit, item.Expr); ok {
			i = int(n) - 1
		}
		term := semantics.Term{Desc: item.Desc}
		if i >= 0 && s.union.OutputType(i) != nil {
			term.Column = s.Outputs[i].Column
		}
		order = append(order, term)
	}
	return order
}
