package suggest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// maxRowsPerValue limits a non-unique global index. With more rows, it selects most shards.
	maxRowsPerValue = 4
	// maxChildren is that limit for a foreign key. It is higher, because a delete without the index
	// also takes locks on all shards, and fails while any of them is down.
	maxChildren = 16
)

// indexQueries adds to d the global indexes that save more on reads than they cost on writes.
func (p *problem) indexQueries(d *design, a assignment) (out []Statement) {
	for i, t := range p.tables {
		own := t.options[a[i]]
		if own.placement() != Sharded {
			continue
		}
		for _, c := range t.keys {
			isSelective := t.size.Rows <= maxRowsPerValue*t.size.Distinct[c.Name]
			if own.key() == c.Name || !isSelective || t.calls == 0 {
				continue
			}
			// An index that gateways could not keep complete is not built, and so gains nothing.
			next, create := d.withIndex(t.def.Name, globalindex.On(c))
			gain, routed := p.compare(t, d, next)
			if gain < minIndexGain {
				continue
			}
			create.Reasons = []string{fmt.Sprintf(
				"%.1f%% of its calls find rows by %s, and would otherwise need all shards.",
				100*float64(routed)/float64(t.calls), c.Name)}
			out = append(out, create)
			*d = *next
		}
	}
	return out
}

// indexForeignKeys adds to d the global indexes by which the delete of a parent finds its children.
func (p *problem) indexForeignKeys(d *design) (out []Statement) {
	db := d.cluster.VSchema.Database(p.source.Name)
	for _, t := range p.tables {
		child := db.Resolve(t.def.Name)
		for _, key := range child.ForeignKeys {
			def := d.tables[t.def.Name]
			if routesChildren(def, key) {
				continue
			}
			index := catalog.Index{Type: "BTREE"}
			var values int64
			for _, name := range key.Columns {
				if c := def.Column(name); c != nil {
					index.Parts = append(index.Parts, globalindex.On(c).Parts...)
					values = max(values, t.size.Distinct[c.Name])
				}
			}
			// Without observed queries, a cascade is the only sign that parents are ever deleted.
			isDeleted := t.calls == 0 && key.OnDelete == catalog.Cascade
			if x := p.keys[keyName{def.Name, key.Name}]; x != nil {
				isDeleted = isDeleted || x.key.removals > 0
			}
			isSelective := values > 0 && t.size.Rows <= maxChildren*values
			if !isDeleted || !isSelective || globalindex.Obstacle(d.schema(), child, index) != "" {
				continue
			}
			next, create := d.withIndex(def.Name, index)
			create.Reasons = []string{fmt.Sprintf("A delete from %s would otherwise ask all shards for the children "+
				"of foreign key %s.", key.ParentTable, key.Name)}
			out = append(out, create)
			*d = *next
		}
	}
	return out
}

// routesChildren reports whether a remote key's value selects the shards of its children, whose
// table has the definition def.
func routesChildren(def *catalog.Table, key *vschema.ForeignKey) bool {
	if key.Child.Primary() == nil || def == nil {
		return true
	}
	isOutside := func(name string) bool {
		return !slices.ContainsFunc(key.Columns, func(c string) bool { return strings.EqualFold(c, name) })
	}
	finds := func(x catalog.Index) bool {
		hasOthers := slices.ContainsFunc(x.Parts, func(part catalog.IndexPart) bool { return isOutside(part.Column) })
		return (x.Global || x.Unique) && !hasOthers
	}
	return !slices.ContainsFunc(key.Child.Primary().Columns, isOutside) || slices.ContainsFunc(def.Indexes, finds)
}

// compare returns the weight that next saves for each call of t, and the calls that it improves.
func (p *problem) compare(t *table, d, next *design) (gain float64, improved uint64) {
	before, after := d.env(p.mode), next.env(p.mode)
	for _, s := range t.queries {
		with := p.estimate(s, after)
		if with.reach == Refused {
			continue
		}
		saved := p.estimate(s, before).cost.weight() - with.cost.weight()
		gain += saved * float64(s.Calls) / float64(t.calls)
		if saved > 0 {
			improved += s.Calls
		}
	}
	return gain, improved
}

// withIndex returns a copy of d in which a table also has a global index, and the statement for it.
func (d *design) withIndex(table string, index catalog.Index) (*design, Statement) {
	def := globalindex.Declare(d.tables[table], index)
	next := *d
	next.tables = maps.Clone(d.tables)
	next.tables[table] = def
	return &next, Statement{
		SQL: globalindex.DeclareSQL("", d.tables[table], index), Table: table,
		Index: def.Indexes[len(def.Indexes)-1].Name,
	}
}
