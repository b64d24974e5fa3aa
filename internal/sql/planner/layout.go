package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// maxSortedLength limits the declared length in characters of a row that the shards sort. With
// longer rows, MySQL can run out of sort memory.
const maxSortedLength = 2000

// layout says how the rows of a route are stored in their temporary table. For a large route, it
// keeps the finisher from touching a random page for each row. See docs/design/large-queries.md.
type layout struct {
	primary   []*semantics.Column // nil if the rows are numbered in the order of their arrival
	order     []*semantics.Column // in which each shard returns its rows
	unindexed []*semantics.Column // join columns whose other side is looked up instead
	// sortsGroups makes the shards group by sorting. Their table of groups would not fit in memory.
	sortsGroups bool
	// enclose, unless it is nil, returns a query that selects from the route's query.
	enclose func(*plan.Text) *plan.Text
}

// mayReorderRows reports whether the order in which the routes read rows has no effect on locks,
// variables, pages or generated values.
func (g *gatherer) mayReorderRows() bool {
	isPaged := len(g.parts.Pages) > 0 || g.Located != nil
	hasEffects := g.Effect != logical.Pure || props.TakesRowLocks(g.Root.Node)
	return g.b.client == nil && !isPaged && !hasEffects
}

// layoutOf chooses the layout of r's temporary table.
func (g *gatherer) layoutOf(r *logical.Route) layout {
	out := layout{primary: primaryKey(r)}
	if !g.parts.IsLarge(r) || !g.mayReorderRows() {
		return out
	}
	leads := g.parts.CanLead(r)
	// These are the columns by which rows are looked up in this table or in another large one.
	var keys []*semantics.Column
	for _, c := range r.Columns {
		if !g.joined[c] {
			continue
		}
		if partner := g.parts.Partner(r, c); leads && partner != nil {
			out.unindexed = append(out.unindexed, c)
			if !g.parts.IsLarge(partner) {
				continue
			}
		}
		if fitsKey(c) {
			keys = append(keys, c)
		}
	}
	if !fitsSort(r) {
		return out
	}
	// A sort compares only a prefix of a string.
	isText := func(c *semantics.Column) bool { return semantics.Classify(c.Type).Class == semantics.Text }
	out.sortsGroups = r.Grouped && g.parts.HasManyGroups(r) && !slices.ContainsFunc(r.Columns, isText)

	// Even the primary key needs ORDER BY, because a shard may scan a secondary index.
	out.order = out.primary
	needsPrimary := out.primary != nil && (g.parts.Dependencies || slices.Contains(keys, out.primary[0]))
	if len(keys) > 0 && !needsPrimary {
		out.order = slices.Concat(keys[:1], out.primary)
		out.primary = nil
	}
	return out
}

// fitsSort reports whether a server can sort the rows of r with its default sort buffer.
func fitsSort(r *logical.Route) bool {
	length := 0
	// MySQL also copies the columns that only a filter or an aggregate reads into that buffer.
	for _, c := range r.ReadColumns() {
		class := semantics.Classify(c.Type).Class
		isBlob := class == semantics.Text && c.Type.Length == 0
		mayBeDocument := class == semantics.Unknown && c.Type.Values == nil && c.Type.Length == 0
		if isBlob || mayBeDocument {
			return false
		}
		length += c.Type.Length
	}
	return length <= maxSortedLength
}

// joinsLarge reports whether a large route of r's block may look rows up in r.
func (g *gatherer) joinsLarge(r *logical.Route) bool {
	g.Meter.Scan(len(g.parts.Routes))
	return slices.ContainsFunc(g.parts.Routes, func(other *logical.Route) bool {
		return other != r && other.Select == r.Select && g.parts.IsLarge(other)
	}) && g.mayReorderRows()
}
