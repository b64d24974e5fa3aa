package planner

import (
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// limitPerKey returns the limit that the shards apply to each key of r, or nil.
func (g *gatherer) limitPerKey(r *logical.Route) *logical.LimitPerKey {
	if r.Select.Limit == nil || len(r.Matches) > 0 || g.b.client != nil {
		return nil
	}
	hasWindows := g.hasJSONTable() // both flavors got windows first
	hasPlainType := func(c *semantics.Column) bool {
		return semantics.Classify(c.Type).Class != semantics.Unknown || c.Type.Kind == value.KindEnum
	}
	if !hasWindows || !all(r.Columns, hasPlainType) || !all(primaryKey(r), hasPlainType) {
		return nil
	}
	limit := g.parts.LimitPerKeyOf(r)
	if limit == nil || !fitsSort(r) || props.TakesRowLocks(g.Root.Node) {
		return nil
	}
	return limit
}

// windowValue returns e in a form that stays the same when a server copies it into the temporary
// table of a window. Numbers, dates and times keep their order.
func windowValue(e *plan.Text, t *catalog.Type) *plan.Text {
	switch {
	case t.Kind == value.KindString: // a column for its bytes might be sized in characters
		return e
	case t.Base == "date" || t.Base == "datetime": // the copy of 2021-00-00 depends on sql_mode
		return plan.Wrap("CAST(", e, " AS BINARY)")
	}
	return transferText(e, t)
}

// fetchPerKey returns the route that fills t with the first rows of each key on each shard.
func (g *gatherer) fetchPerKey(t *tableBuilder, r *logical.Route, limit *logical.LimitPerKey) *plan.Route {
	var inner, outer []*plan.Text
	for i, c := range t.Columns {
		name := "c" + strconv.Itoa(i+1)
		returned := plan.FixedText(name)
		if c.Type.Kind == value.KindString { // windowValue has encoded all others
			returned = transferText(returned, &c.Type)
		}
		inner = append(inner, plan.Wrap("", windowValue(t.values[i], &c.Type), " AS "+name))
		outer = append(outer, returned)
	}
	var key, order []*plan.Text
	for _, c := range limit.Key {
		key = append(key, plan.FixedText(columnName(c)))
	}
	for _, term := range r.Select.Order {
		item := windowValue(plan.FixedText(columnName(term.Column)), term.Column.Type)
		if term.Desc {
			item.AddFixed(" DESC")
		}
		order = append(order, item)
	}
	// Unlike ROW_NUMBER, RANK keeps all ties. Two subqueries for different columns of "the latest
	// row" thus choose among the same rows.
	window := new(plan.Text).AddClause("PARTITION BY ", ", ", key).AddClause(" ORDER BY ", ", ", order)
	inner = append(inner, plan.Wrap("RANK() OVER (", window, ") AS place"))
	enclose := func(ranked *plan.Text) *plan.Text {
		query := new(plan.Text).AddClause("SELECT ", ", ", outer)
		query.Add(plan.Wrap(" FROM (", ranked, ") AS ranked WHERE place <= "+strconv.FormatInt(limit.Rows, 10)))
		return query
	}
	return g.fetchFor(layout{enclose: enclose}, r, inner, len(t.KeyFilters) > 0)
}
