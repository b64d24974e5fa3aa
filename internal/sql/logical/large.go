package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file decides how the rows of a large route reach the server that finishes a query. The
// decisions affect only speed. See docs/design/large-queries.md.

// hasOption reports whether any block has a keyword such as STRAIGHT_JOIN after SELECT.
func (t *Tree) hasOption(name string) bool {
	t.Meter.Scan(len(t.Blocks))
	return slices.ContainsFunc(t.Blocks, func(b *semantics.Block) bool {
		return b.Select != nil &&
			slices.ContainsFunc(b.Select.Options, func(o parse.SelectOption) bool { return o.Name == name })
	})
}

// declaredLarge reports whether the client asks for the plans for large tables, whatever the
// estimates say.
func (t *Tree) declaredLarge() bool { return t.hasOption("SQL_BIG_RESULT") }

// expectedRows estimates the rows of a scheduled route before any grouping.
func (r *Route) expectedRows() float64 { return r.share * r.size() }

// IsLarge reports whether r reads so many rows that they may not fit in a server's buffer pool.
func (d *Decomposition) IsLarge(r *Route) bool {
	if r.Limit > 0 || r.Recursion != nil {
		return false
	}
	return r.expectedRows() >= largeTable || d.declaredLarge()
}

// ReadColumns returns r.Columns and the other columns of r's tables that its block uses.
func (r *Route) ReadColumns() (out []*semantics.Column) {
	used := map[*semantics.Column]bool{}
	for _, c := range r.Columns {
		used[c] = true
	}
	r.Select.Walk(r.Select.Node, func(u *semantics.Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			used[u.Refs[ref].Column] = true
		}
		return true
	})
	r.Each(func(j *Join) {
		for _, cond := range j.Conds { // USING has no node for its columns
			used[cond.Pair[0]] = true
			used[cond.Pair[1]] = true
		}
	})
	for _, source := range r.Sources() {
		for _, c := range source.Columns {
			if used[c] {
				out = append(out, c)
			}
		}
	}
	return out
}

// Partner returns another route of r's block that has a column which the final query equates with
// c, such that either side can be looked up by the other. It returns nil if there is none.
func (d *Decomposition) Partner(r *Route, c *semantics.Column) (partner *Route) {
	r.Select.Join.Each(func(j *Join) {
		d.Meter.Scan(len(j.Conds))
		for _, cond := range j.Conds {
			pair := cond.Equality()
			if pair[1] == c {
				pair = reversed(pair)
			}
			if cond.Pushed || pair[0] != c || !semantics.Comparable(c.Type, pair[1].Type) {
				continue
			}
			if other := d.RouteOf[pair[1].Source]; other != nil && other != r && other.within == j {
				partner = other
			}
		}
	})
	return partner
}

// CanLead reports whether the final query can scan r once, as the first table of its join, and r is
// the route of its block for which that saves the most.
func (d *Decomposition) CanLead(r *Route) bool {
	// Any other block may be evaluated once for each row of another table.
	outermost := d.Root.Unparen().Block
	for outermost != nil && len(outermost.Sources) == 1 && outermost.Sources[0].Query != nil {
		outermost = outermost.Sources[0].Query.Unparen().Block
	}
	if r.Select.Block != outermost || r != d.largestOf(r.Select) {
		return false
	}
	fixesOrder := d.hasOption("STRAIGHT_JOIN")
	r.Select.Walk(r.Select.Node, func(_ *semantics.Unit, n parse.Node) bool {
		if join, ok := n.(*parse.JoinExpr); ok && join.Kind == "STRAIGHT" {
			fixesOrder = true
		}
		return !fixesOrder
	})
	return !fixesOrder
}

// largestOf returns the route of s with the most rows, apart from those of outer joins, or nil.
func (d *Decomposition) largestOf(s *Select) (largest *Route) {
	d.Meter.Scan(len(s.Join.Inputs))
	for _, source := range s.Join.Inputs {
		r := d.RouteOf[source]
		if r != nil && (largest == nil || r.expectedRows() > largest.expectedRows()) {
			largest = r
		}
	}
	return largest
}

// HasManyGroups reports whether a grouped route may have far more groups than its block.
func (d *Decomposition) HasManyGroups(r *Route) bool {
	added := slices.DeleteFunc(slices.Clone(r.Columns), r.Select.groupsBy)
	if len(added) != 1 {
		return len(added) > 1
	}
	// A join column has about as many values as its partner has rows.
	partner := d.Partner(r, added[0])
	return partner != nil && d.IsLarge(partner)
}
