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
	Computed *ComputedKey      // or those of an expression that another route returns,
	Query    *semantics.Query  // or the result of this uncorrelated scalar subquery
	Type     *catalog.Type     // of the values; nil for a number that must be rounded outwards
	After    []*Route
	// Recursion is set if From is a column of a recursive query. The values are then those of its
	// rows that satisfy Conds, and After may be empty.
	Recursion *Recursion
	Conds     []*Cond
	// Or, if set, replaces all fields but After.
	Or *OrFilter
	// Where can be set in OrFilter.Keys. The values are then read from the shards, from those rows
	// of the route of From that satisfy it, and After is empty.
	Where *Filter
}

// joinsRoute reports whether each row of another route supplies a value of f.
func (f KeyFilter) joinsRoute() bool { return f.From != nil || f.Computed != nil }

// Guesses for ordering routes. They affect only speed.
const (
	minRows          = 1000 // statistics of small tables are often stale
	rowsPerKey       = 20   // rows with one value of a non-unique index that has no statistics
	equalSelectivity = 0.05
	otherSelectivity = 0.3
	maxKeyFilters    = 3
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
func (d *Decomposition) selectivity(r *Route) float64 {
	share := 1.0
	for range r.Implied {
		share *= otherSelectivity
	}
	for _, cond := range r.Conds {
		// A join of merged tables, or a constant condition, is assumed to keep all rows.
		if cond.Equality()[0] == nil && len(d.inspectCond(cond).columns) > 0 {
			share *= otherSelectivity
		}
	}
	// A list of constants allows a better estimate for its condition.
	for _, s := range r.Inputs {
		listed, hasStatistics := d.listedRows(r, s)
		if hasStatistics {
			share = min(share, listed/tableSize(s))
		}
		for _, c := range s.Columns {
			switch values := float64(len(d.facts(r.within).list(c).values)); {
			case values == 0:
			case hasUniqueKey(s, func(x *semantics.Column) bool { return x == c }):
				share = min(share, values/tableSize(s))
			case Indexed(c) && hasStatistics:
			case Indexed(c):
				share = min(share, values*rowsPerKey/tableSize(s))
			default: // replaces the factor that was applied above
				share *= min(1, values*equalSelectivity/otherSelectivity)
			}
		}
	}
	// Another route that went first would lock the rows of its whole table.
	if d.BoundedLocks && r.leadsLocks() {
		share = min(share, rowsPerKey/r.size())
	}
	if r.Having {
		share *= equalSelectivity * equalSelectivity
	}
	if slices.Contains(r.Inputs, d.Located) {
		share = min(share, rowsPerKey/r.size())
	}
	if r.Limit > 0 {
		share = min(share, float64(r.Limit)/r.size())
	}
	return share
}

// schedule orders the routes, taking the smallest expected result first, and gives each the key
// filters that the earlier ones make possible. All shares are fractions of a route's rows.
func (d *Decomposition) schedule() {
	// The steps of a recursion already have their filters, and stay together.
	pending := slices.DeleteFunc(d.Routes, func(r *Route) bool { return r.Recursion != nil })
	d.Routes = nil
	ownShare := map[*Route]float64{}
	for _, r := range pending {
		ownShare[r] = d.selectivity(r)
		r.candidates = slices.Concat(d.keyFilters(r), d.computedFilters(r), d.orFilters(r))
	}

	// If an earlier route returns a tenth of its rows, its keys are assumed to match a tenth here.
	filterShare := func(f KeyFilter) float64 {
		if f.Query != nil || f.Recursion != nil {
			return equalSelectivity
		}
		share := 0.0
		for _, input := range f.After { // one for each branch of an OR
			share += input.share
		}
		return share
	}
	const sortComparisons = 64 // for each filter, including the copying
	// usable returns the filters whose inputs are scheduled, the most selective first.
	usable := func(r *Route) (out []KeyFilter) {
		d.Meter.Work(1)
		for _, f := range r.candidates {
			if f.readsShards() { // a small join must not pay for that query
				continue
			}
			d.Meter.Scan(len(f.After) * (sortComparisons + len(d.Routes)))
			if all(f.After, func(input *Route) bool { return slices.Contains(d.Routes, input) }) {
				out = append(out, f)
			}
		}
		slices.SortStableFunc(out, func(a, b KeyFilter) int { return cmp.Compare(filterShare(a), filterShare(b)) })
		return out
	}
	share := func(r *Route) float64 {
		if filters := usable(r); len(filters) > 0 {
			return ownShare[r] * min(1, filterShare(filters[0]))
		}
		return ownShare[r]
	}
	cost := func(r *Route) float64 {
		if r.Grouped && len(r.Columns) == 0 { // one row from each shard
			return 0
		}
		if s := share(r); s < 1 {
			return s * r.size()
		}
		// Unfiltered routes wait for filtered ones, which may provide key filters.
		return r.size() * rowsPerKey
	}

	d.scheduleSteps()
	for len(pending) > 0 {
		// A recursive query gains nothing from the routes outside it, but may supply their keys.
		choices := slices.DeleteFunc(slices.Clone(pending), func(r *Route) bool { return !d.feedsRecursion(r) })
		if urgent := d.urgent(pending); len(urgent) > 0 {
			choices = urgent
		} else if len(choices) == 0 {
			choices = pending
		}
		next := slices.MinFunc(choices, func(a, b *Route) int { return cmp.Compare(cost(a), cost(b)) })
		for i, f := range usable(next) {
			repeats := slices.ContainsFunc(next.KeyFilters, func(chosen KeyFilter) bool {
				return chosen.Operator == f.Operator && d.facts(next.within).equal(chosen.Column, f.Column)
			})
			// Even the keys of a whole table may be few, so the first filter is always tried.
			promising := i == 0 || filterShare(f) < 1
			if promising && !repeats && len(next.KeyFilters) < maxKeyFilters {
				next.KeyFilters = append(next.KeyFilters, f)
			}
		}
		next.share = share(next)
		d.Routes = append(d.Routes, next)
		pending = slices.DeleteFunc(pending, func(r *Route) bool { return r == next })
		d.scheduleSteps()
	}
}

// filterable reports whether values of c can be written as literals that compare like the column.
func filterable(c *semantics.Column) bool {
	switch semantics.Classify(c.Type).Class {
	case semantics.Exact, semantics.Text:
		return true
	case semantics.Temporal: // DATE and DATETIME; a TIMESTAMP literal is ambiguous in a repeated hour
		return strings.HasPrefix(c.Type.Base, "date")
	}
	return false
}

// acceptsKeys reports whether r can have key filters. They would change which rows are within a
// limit, or the word counts of a ranking. Each batch of keys would repeat the sent tables.
func (d *Decomposition) acceptsKeys(r *Route) bool {
	isHost := len(d.Sent) > 0 && d.RouteOf[d.Sent[0]] == r
	return r.Limit == 0 && !d.isWhole(r.Inputs[0]) && !isHost
}

// keyFilters returns the key filters that would be valid for r if their routes were fetched first.
func (d *Decomposition) keyFilters(r *Route) (out []KeyFilter) {
	if !d.acceptsKeys(r) {
		return nil
	}
	joins := d.restrictingJoins(r)
	for _, cond := range r.within.Conds {
		if cond.Pushed {
			continue
		}
		if f, ok := d.scalarFilter(r, cond); ok {
			out = append(out, f)
		}
	}
	for _, s := range r.Inputs {
		for _, c := range s.Columns {
			if !filterable(c) {
				continue
			}
			for _, j := range joins {
				for _, equal := range d.facts(j).classes[c] {
					// The values come from a temporary table, which must contain the column.
					from := equal.Origin()
					input := d.RouteOf[from.Source]
					if input == nil {
						d.Meter.Work(1)
						continue
					}
					d.Meter.Scan(len(input.Columns))
					if input != r && slices.Contains(input.Columns, from) {
						d.Meter.Allocate(2 * factBytes)
						out = append(out, KeyFilter{
							Column: c, Operator: "IN", From: from, Type: from.Type, After: []*Route{input},
						})
					}
				}
			}
		}
	}
	return append(out, d.recursionFilters(r, joins)...)
}

// restrictingJoins returns the joins whose equalities a row of r must satisfy to affect the result.
func (d *Decomposition) restrictingJoins(r *Route) []*Join {
	joins := append([]*Join{r.within}, d.matchedJoins(r.within, r.within.Conds)...)
	// Facts do not leave a subquery in general. But a row passes IN or EXISTS only if the subquery
	// has a match, so that subquery's equalities restrict the row as well.
	for _, cond := range r.within.Conds {
		if s := d.semijoin(cond); s != nil && !cond.Pushed {
			joins = append(joins, s.Join)
		}
	}
	return joins
}

// semijoin returns the subquery whose join must have a row for cond to be true, or nil.
func (d *Decomposition) semijoin(cond *Cond) *Select {
	// NOT IN and NOT EXISTS keep exactly the rows that have no match.
	var q parse.Query
	if x, ok := cond.Node.(*parse.InExpr); ok && !x.Not {
		q = x.Query
	} else if x, ok := cond.Node.(*parse.Subquery); ok && x.Kind == "EXISTS" {
		q = x.Query
	}
	if q == nil {
		return nil
	}
	// EXISTS (SELECT COUNT(*) ...) is true even if the join has no row.
	s := d.Selects[cond.Queries[q].Unparen().Block]
	if s == nil || s.Rollup() || s.Scalar() {
		return nil
	}
	return s
}

// filterOperators maps a comparison to a filter that keeps at least the same rows.
var filterOperators = map[string]string{"=": "IN", ">": ">=", ">=": ">=", "<": "<=", "<=": "<="}

// scalarFilter returns a key filter for a condition that compares a column of r with an
// uncorrelated subquery of at most one row, as in price > (SELECT AVG(price) FROM item).
func (d *Decomposition) scalarFilter(r *Route, cond *Cond) (_ KeyFilter, ok bool) {
	x, ok := cond.Node.(*parse.Binary)
	if !ok || filterOperators[x.Op] == "" {
		return KeyFilter{}, false
	}
	column := cond.ColumnOf(x.Left)
	if column == nil || !filterable(column) || !slices.Contains(r.Inputs, column.Source) {
		return KeyFilter{}, false
	}
	sub, ok := semantics.Unparen(x.Right).(*parse.Subquery)
	if !ok || sub.Kind != "" {
		return KeyFilter{}, false
	}
	q := cond.Queries[sub.Query]
	inner := d.inspect(cond.Unit, sub)
	if !inner.over(nil) || q.Block == nil || len(q.Outputs) != 1 {
		return KeyFilter{}, false
	}
	filter := KeyFilter{Column: column, Operator: filterOperators[x.Op]}
	result := q.Outputs[0]

	// A plain column can supply its values as in a join. But with several rows the statement must
	// fail, even if no row of r matches any of them, so the subquery must provably have at most
	// one.
	if from := result.Column; from != nil && x.Op == "=" && semantics.Comparable(from.Type, column.Type) {
		count, _, _ := d.Bounds(q)
		oneRow := count == 1 || len(q.Block.Sources) == 1 && d.SelectsOneRow(from.Source)
		if input := d.RouteOf[from.Source]; input != nil && oneRow {
			filter.From = from
			filter.Type = from.Type
			filter.After = []*Route{input}
			return filter, true
		}
	}

	// Otherwise the subquery runs once more for the filter, and must give the same single value.
	if s := d.Selects[q.Block]; !s.Scalar() || len(d.ungrouped(s)) > 0 {
		return KeyFilter{}, false
	}
	filter.Query = q
	for _, s := range inner.tables {
		if input := d.RouteOf[s]; input != nil && !slices.Contains(filter.After, input) {
			filter.After = append(filter.After, input)
		}
	}
	// MIN and MAX have the type of their column, so the value can be written exactly.
	if f, ok := result.Expr.(*parse.FuncCall); ok && len(f.Args) == 1 {
		from := q.ColumnOf(f.Args[0])
		isExtreme := f.Name == "MIN" || f.Name == "MAX"
		if isExtreme && from != nil && semantics.Comparable(from.Type, column.Type) {
			filter.Type = from.Type
			return filter, true
		}
	}
	// Any other number is rounded outwards, which works only for a range.
	class := q.TypeOf(result.Expr).Class
	isDecimal := class == semantics.Exact || class == semantics.Quotient
	if !isDecimal || x.Op == "=" || semantics.Classify(column.Type).Class != semantics.Exact {
		return KeyFilter{}, false
	}
	d.ctx.Guard(semantics.Expr{Unit: q.Unit, Node: result.Expr}) // the literals decide the type
	return filter, true
}
