package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Costs of a placement, as multiples of the table's share of the data. A cost of 1 equals that of
// sending every query to all shards.
const (
	pinnedCost    = 1.0
	referenceCost = 1.5
	// A key with n different values costs skewCost/n, because the shards get unequal parts.
	skewCost = 4.0
	// All rows whose key is NULL are on one shard.
	nullableCost = 0.1
	// A unique key without the sharding column needs a global index, which each insert writes.
	indexCost = 0.02
	// tieCost orders the columns that are otherwise equal.
	tieCost = 0.001
)

const (
	// maxKeys limits the columns that are tried as the sharding key of one table.
	maxKeys = 8
	// A column with fewer than minDistinct values, each in many rows, is never proposed.
	minDistinct = 16
	// largeRows is the size from which a table that is not sharded gets a warning.
	largeRows = 100_000
	// pinnedID is the keyspace ID of all pinned tables.
	pinnedID = "00"
)

// option is one way to place a table.
type option struct {
	placement      string
	column, vindex string
	cost           float64
}

func (o option) String() string {
	switch o.placement {
	case Sharded:
		return "sharded by " + o.column
	case Reference:
		return "a reference table"
	}
	return "pinned"
}

type table struct {
	def     *catalog.Table
	size    Size
	options []option
	terms   []*term
}

// CanBeKey reports whether the type of a column suits a sharding key. Dates, flags and measurements
// spread rows badly or compare inexactly.
func CanBeKey(c *catalog.Column) bool {
	wholeDecimal := c.Base == "decimal" && c.Scale == 0
	suitableType := wholeDecimal || slices.Contains([]string{
		"smallint", "mediumint", "int", "bigint", "char", "varchar", "binary", "varbinary", "uuid",
	}, c.Base)
	return suitableType && c.Generated == ""
}

// isUnique reports whether a column alone is a unique key.
func isUnique(t *catalog.Table, column string) bool {
	return slices.ContainsFunc(t.Indexes, func(x catalog.Index) bool {
		return x.Unique && len(x.Parts) == 1 && position(x, column) == 0
	})
}

// position returns the place of a whole column in an index, or -1.
func position(x catalog.Index, column string) int {
	return slices.IndexFunc(x.Parts, func(p catalog.IndexPart) bool {
		return p.Prefix == 0 && strings.EqualFold(p.Column, column)
	})
}

// keyCost returns the cost of sharding by a column, and false if it has too few values.
func (t *table) keyCost(c *catalog.Column) (cost float64, ok bool) {
	if distinct := t.size.Distinct[c.Name]; !isUnique(t.def, c.Name) && distinct > 0 {
		if distinct < minDistinct && t.size.Rows >= 10*distinct {
			return pinnedCost, false
		}
		cost += min(skewCost/float64(distinct), pinnedCost/2)
	}
	if c.Nullable {
		cost += nullableCost
	}
	rank := 3
	auto := t.def.AutoIncrement()
	for _, x := range t.def.Indexes {
		switch at := position(x, c.Name); {
		case at == 0 && x.Name == "PRIMARY":
			rank = 0
		case at >= 0 && x.Unique:
			rank = min(rank, 1)
		case at == 0:
			rank = min(rank, 2)
		case at < 0 && x.Unique:
			// A unique key without the sharding key needs a global index. That of a generated ID is
			// not counted, because ascending integers only append to it.
			if auto == nil || position(x, auto.Name) < 0 {
				cost += indexCost
			}
		}
	}
	return cost + float64(rank)*tieCost, true
}

// setOptions lists the placements that the search may choose. The first is the fallback. uses
// weighs each lower-case column name by its use in foreign keys, stored code and queries.
func (t *table) setOptions(db *catalog.Database, share float64, fixed string, uses map[string]float64) error {
	key := func(c *catalog.Column, cost float64) option {
		return option{Sharded, c.Name, vindexFor(db, t.def, c), cost * share}
	}
	pinned := option{placement: Pinned, cost: pinnedCost * share}
	reference := option{placement: Reference, cost: referenceCost * share}
	switch c := t.def.Column(fixed); {
	case fixed == Pinned:
		t.options = []option{pinned}
	case fixed == Reference:
		t.options = []option{reference}
	case fixed != "" && (c == nil || c.Generated != ""):
		return fmt.Errorf("table %s has no column %s that can be a sharding key", t.def.Name, fixed)
	case fixed != "":
		t.options = []option{key(c, 0)}
	}
	if fixed != "" {
		return nil
	}
	var keys []option
	for i := range t.def.Columns {
		c := &t.def.Columns[i]
		if cost, ok := t.keyCost(c); ok && CanBeKey(c) {
			keys = append(keys, key(c, cost))
		}
	}
	slices.SortStableFunc(keys, func(a, b option) int {
		return cmp.Or(cmp.Compare(uses[strings.ToLower(b.column)], uses[strings.ToLower(a.column)]),
			cmp.Compare(a.cost, b.cost))
	})
	t.options = append([]option{pinned, reference}, keys[:min(len(keys), maxKeys)]...)
	return nil
}

// vindexFor returns the type of vindex under which equal values of a column have one keyspace ID.
// If there is none, it returns the one that routes most values.
func vindexFor(db *catalog.Database, t *catalog.Table, c *catalog.Column) string {
	const bytes, loose = "xxhash", "unicode_loose_xxhash"
	if strings.HasSuffix(c.Base, "int") {
		return "hash"
	}
	d := design{doc: newDocument(), source: db, tables: map[string]*catalog.Table{t.Name: t}}
	place(d.doc, t.Name, option{placement: Sharded, column: c.Name, vindex: bytes})
	s := d.schema()
	placed := s.VSchema.Database(db.Name).Table(t.Name)
	hasVindex := placed != nil && placed.Primary() != nil
	if c.Kind == value.KindString && hasVindex &&
		!shardkey.New(s.Catalog, placed, placed.Primary(), s.Session).Exact() {
		return loose
	}
	return bytes
}

func newDocument() *vschema.Document {
	return &vschema.Document{
		Sharded: true, Vindexes: map[string]vschema.VindexDoc{}, Tables: map[string]vschema.TableDoc{},
	}
}

// place adds a table to a document. A functional vindex is named after its type.
func place(doc *vschema.Document, name string, o option) {
	switch o.placement {
	case Pinned:
		doc.Tables[name] = vschema.TableDoc{Pinned: pinnedID}
	case Reference:
		doc.Tables[name] = vschema.TableDoc{Type: vschema.TypeReference}
	default:
		doc.Vindexes[o.vindex] = vschema.VindexDoc{Type: o.vindex}
		doc.Tables[name] = vschema.TableDoc{
			ColumnVindexes: []vschema.ColumnVindexDoc{{Column: o.column, Name: o.vindex}},
		}
	}
}

func (t *table) warnings(o option) []string {
	if t.size.Rows < largeRows {
		return nil
	}
	name := t.def.Name
	distinct := t.size.Distinct[o.column]
	fewValues := distinct > 0 && distinct < 1000
	switch {
	case o.placement != Sharded:
		return []string{fmt.Sprintf("table %s has about %d rows but is %s, so shards do not divide it", name,
			t.size.Rows, o)}
	case fewValues && !isUnique(t.def, o.column):
		return []string{fmt.Sprintf("%s.%s has only about %d values; check that none of them has most of the rows",
			name, o.column, distinct)}
	}
	return nil
}
