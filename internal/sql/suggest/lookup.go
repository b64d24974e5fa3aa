package suggest

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// minLookupGain is the saving that justifies another table, as a fraction of all calls.
	minLookupGain = 0.01
	// maxRowsPerValue limits a nonunique lookup vindex. With more rows, it selects most shards.
	maxRowsPerValue = 4
	// maxLookupLength keeps the lookup table's key within InnoDB's limit of 3,072 bytes.
	maxLookupLength = 700
	maxNameLength   = 64
)

// Lookup is a proposed lookup vindex. Its table has the same name as the vindex.
type Lookup struct {
	Vindex, Table, Column string
	Create                string // the CREATE TABLE statement of the lookup table
	Reason                string
}

// addLookups adds the lookup vindexes that save more on reads than they cost on writes, and that
// break no stored object.
func (p *problem) addLookups(d *design, a assignment) (out []Lookup) {
	faults := -1 // computed when it is first needed
	for i, t := range p.tables {
		own := t.options[a[i]]
		for _, o := range t.options {
			otherKey := own.placement == Sharded && o.placement == Sharded && o != own
			if !otherKey || !t.suitsLookup(o.column) {
				continue
			}
			next, l := d.withLookup(t.def, o)
			if next == nil {
				continue
			}
			gain, routed := p.compare(t, d, next)
			if gain < minLookupGain {
				continue
			}
			if faults < 0 {
				faults = len(d.faults())
			}
			if len(next.faults()) > faults {
				continue
			}
			l.Reason = fmt.Sprintf("%s of the calls find or check rows by %s, and would otherwise need all shards.",
				p.percent(routed), o.column)
			*d, out = *next, append(out, l)
		}
	}
	return out
}

func (t *table) suitsLookup(column string) bool {
	if len(t.terms) == 0 {
		return false
	}
	selective := isUnique(t.def, column) || t.size.Rows <= maxRowsPerValue*t.size.Distinct[column]
	return selective && t.def.Column(column).Length <= maxLookupLength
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

// withLookup returns a copy of d with a lookup vindex on a column, or nil if its name is not free.
func (d *design) withLookup(owner *catalog.Table, o option) (*design, Lookup) {
	l := Lookup{Vindex: owner.Name + "_" + o.column + "_lookup", Table: owner.Name, Column: o.column}
	if len(l.Vindex) > maxNameLength || d.tables[l.Vindex] != nil || o.column == "keyspace_id" {
		return nil, l
	}
	from := catalog.Column{Name: o.column, Type: owner.Column(o.column).Type}
	to := catalog.Column{Name: "keyspace_id", Type: catalog.ParseType("varbinary(16)", "")}
	kind := "consistent_lookup_unique"
	key := value.Ident(from.Name)
	parts := []catalog.IndexPart{{Column: from.Name}}
	if !isUnique(owner, o.column) {
		kind = "lookup"
		key = key + ", " + value.Ident(to.Name)
		parts = append(parts, catalog.IndexPart{Column: to.Name})
	}
	l.Create = fmt.Sprintf("CREATE TABLE %s (%s %s NOT NULL, %s %s NOT NULL, PRIMARY KEY (%s))", value.Ident(l.Vindex),
		value.Ident(from.Name), from.Definition(), value.Ident(to.Name), to.Definition(), key)

	next := *d
	next.doc = new(*d.doc)
	next.tables = maps.Clone(d.tables)
	next.doc.Tables, next.doc.Vindexes = maps.Clone(d.doc.Tables), maps.Clone(d.doc.Vindexes)
	next.tables[l.Vindex] = &catalog.Table{
		Name: l.Vindex, Columns: []catalog.Column{from, to}, Engine: "InnoDB",
		Indexes: []catalog.Index{{Name: "PRIMARY", Unique: true, Type: "BTREE", Parts: parts}},
	}
	place(next.doc, l.Vindex, o)
	next.doc.Vindexes[l.Vindex] = vschema.VindexDoc{
		Type: kind, Owner: owner.Name, Params: map[string]string{"table": l.Vindex, "from": from.Name, "to": to.Name},
	}
	entry := next.doc.Tables[owner.Name]
	entry.ColumnVindexes = append(slices.Clip(entry.ColumnVindexes),
		vschema.ColumnVindexDoc{Column: o.column, Name: l.Vindex})
	next.doc.Tables[owner.Name] = entry
	return &next, l
}
