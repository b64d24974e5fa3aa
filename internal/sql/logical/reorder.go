package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// maxReorderedRoutes limits the counts that the executor may need, which grow with the square of
// the number of routes.
const maxReorderedRoutes = 16

// AllowReordering sets Route.SpareFilters and Route.Capped, with which the executor can depart from
// the schedule. It reports whether any route is capped. The statement must take no row locks. See
// docs/design/join-order.md.
func (d *Decomposition) AllowReordering() bool {
	isSpecial := func(s *semantics.Source) bool {
		return s.Kind == semantics.Recursive || s.Kind == semantics.System
	}
	hasOwnOrder := d.Located != nil || len(d.Whole) > 0 || slices.ContainsFunc(d.Sources, isSpecial)
	// A route may run more than once, which must not show.
	if hasOwnOrder || d.Effect != Pure || len(d.Routes) > maxReorderedRoutes {
		return false
	}
	for _, r := range d.Routes {
		r.Capped = d.mayTurnOutLarge(r) && slices.ContainsFunc(r.candidates, func(f KeyFilter) bool {
			return d.couldSelectFewer(r, f)
		})
	}
	if !slices.ContainsFunc(d.Routes, func(r *Route) bool { return r.Capped }) {
		return false
	}
	for _, r := range d.Routes {
		for _, f := range r.candidates {
			d.Meter.Scan(len(r.SpareFilters))
			if !slices.ContainsFunc(r.KeyFilters, f.same) && !slices.ContainsFunc(r.SpareFilters, f.same) {
				r.SpareFilters = append(r.SpareFilters, f)
			}
		}
	}
	return true
}

func (f KeyFilter) same(other KeyFilter) bool {
	sameValues := f.From == other.From && f.Computed == other.Computed && f.Query == other.Query
	return sameValues && f.Column == other.Column && f.Or == other.Or
}

// mayTurnOutLarge reports whether a limit on the rows of r can tell anything at a low cost.
func (d *Decomposition) mayTurnOutLarge(r *Route) bool {
	// A shard reads all rows before it returns the first group.
	if r.Grouped && (len(r.Columns) == 0 || d.IsLarge(r)) {
		return false
	}
	return r.head == nil || !d.SelectsOneRow(r.head)
}

// couldSelectFewer reports whether the schedule makes less than full use of f, a filter of r.
func (d *Decomposition) couldSelectFewer(r *Route, f KeyFilter) bool {
	// isLate reports whether a filter of target needs a later route, apart from r.
	isLate := func(target *Route, filter KeyFilter) bool {
		d.Meter.Scan(len(d.Routes))
		later := d.Routes[slices.Index(d.Routes, target)+1:]
		return slices.ContainsFunc(filter.After, func(x *Route) bool { return x != r && slices.Contains(later, x) })
	}
	if f.readsShards() || isLate(r, f) {
		return true
	}
	// A third route may rule out most of the rows that supply the keys.
	return f.joinsRoute() && slices.ContainsFunc(f.After[0].candidates, func(other KeyFilter) bool {
		return isLate(f.After[0], other)
	})
}
