package suggest

import (
	"fmt"
	"maps"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

const (
	// minIndexGain is the saving that justifies another index, as a fraction of all calls.
	minIndexGain = 0.01
	// maxRowsPerValue limits a non-unique global index. With more rows, it selects most shards.
	maxRowsPerValue = 4
)

// Index is a proposed global index. A unique key needs no proposal, because it gets one by itself.
type Index struct {
	Table, Column string
	Create        string // the CREATE GLOBAL INDEX statement, without a database
	Reason        string
}

// addIndexes adds the global indexes that save more on reads than they cost on writes.
func (p *problem) addIndexes(d *design, a assignment) (out []Index) {
	for i, t := range p.tables {
		own := t.options[a[i]]
		for _, o := range t.options {
			otherKey := own.placement == Sharded && o.placement == Sharded && o != own
			isSelective := t.size.Rows <= maxRowsPerValue*t.size.Distinct[o.column]
			if !otherKey || !isSelective || len(t.terms) == 0 {
				continue
			}
			// An index that gateways could not keep complete is not built, and so gains nothing.
			def := d.tables[t.def.Name]
			index := globalindex.On(def.Column(o.column))
			next := d.withIndex(def, index)
			gain, routed := p.compare(t, d, next)
			if gain < minIndexGain {
				continue
			}
			reason := fmt.Sprintf("%s of the calls find rows by %s, and would otherwise need all shards.",
				p.percent(routed), o.column)
			out = append(out, Index{
				Table: def.Name, Column: o.column, Create: globalindex.DeclareSQL("", def, index), Reason: reason,
			})
			*d = *next
		}
	}
	return out
}

// compare returns the cost that next saves on the queries of t, and the calls that it improves.
func (p *problem) compare(t *table, d, next *design) (gain float64, improved uint64) {
	before, after := d.env(p.mode), next.env(p.mode)
	for _, x := range t.terms {
		if x.query == nil {
			continue
		}
		saved := x.query.reach(before).cost() - x.query.reach(after).cost()
		gain += saved * float64(x.query.Calls) / float64(p.calls)
		if saved > 0 {
			improved += x.query.Calls
		}
	}
	return gain, improved
}

// withIndex returns a copy of d in which a table also has a global index.
func (d *design) withIndex(def *catalog.Table, index catalog.Index) *design {
	next := *d
	next.tables = maps.Clone(d.tables)
	next.tables[def.Name] = globalindex.Declare(def, index)
	return &next
}
