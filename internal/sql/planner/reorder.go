package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// allowReordering decides whether the executor may choose the order of the tables.
func (g *gatherer) allowReordering() {
	// Locks must be taken in the same order each time. And a count without locks would start the
	// snapshot of the client's transaction, which a locking read does not.
	hasEffects := g.op.Session || props.TakesRowLocks(g.Root.Node)
	g.op.Reorders = !hasEffects && g.parts.AllowReordering()
}

// writeReordering adds what the executor needs for another order. All tables must have been
// written, because a spare filter reads a later one.
func (g *gatherer) writeReordering() {
	for i, r := range g.parts.Routes {
		table := g.op.Tables[i]
		table.Capped = r.Capped
		for _, filter := range r.SpareFilters {
			table.SpareFilters = append(table.SpareFilters, g.keyFilterOf(r, filter))
		}
		table.Count = g.sample(r, plan.FixedText("1")).Counted(g.b.noLimit())
	}
}

// sample returns a query for one item of the rows of r that satisfy extra, before any grouping.
func (g *gatherer) sample(r *logical.Route, item *plan.Text, extra ...logical.Filter) *plan.Sample {
	// The texts of conditions depend on the identity of the route, so a copy would not do.
	original := *r
	defer func() { *r = original }()
	r.Grouped = false
	r.Order = nil
	r.Implied = slices.Concat(r.Implied, extra)
	if len(extra) > 0 { // other rows would be within the limit
		r.Limit = 0
	}
	return &plan.Sample{Route: g.fetch(r, []*plan.Text{item}, true), ScannedRows: g.parts.ScannedRows(r)}
}

// keyFilterOf lowers any key filter of r.
func (g *gatherer) keyFilterOf(r *logical.Route, filter logical.KeyFilter) plan.KeyFilter {
	const filterBytes = 1024
	g.Meter.Allocate(filterBytes)
	if filter.Where != nil {
		out := g.keyFilterOn(filter.Column, filter.Operator, filter.Type)
		out.Source = columnName(filter.From)
		item := plan.Wrap("", transferText(plan.FixedText(out.Source), filter.Type), " AS v")
		out.Sample = g.sample(g.parts.RouteOf[filter.From.Source], item, *filter.Where)
		return out
	}
	if filter.Or == nil {
		return g.keyFilter(filter)
	}
	out := plan.KeyFilter{Indexed: true}
	for _, keys := range filter.Or.Keys {
		branch := g.keyFilterOf(r, keys)
		out.Any = append(out.Any, branch)
		out.After = append(out.After, branch.After...)
		out.Indexed = out.Indexed && branch.Indexed
	}
	if len(filter.Or.Own.Any) > 0 {
		out.Otherwise = g.implied(r, filter.Or.Own)
	}
	return out
}
