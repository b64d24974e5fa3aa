package globalindex

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Comparison relates the indexes that a database should have to its index tables.
type Comparison struct {
	// Wanted has an index for each unique key whose scope is constraint.GlobalKey, and for each
	// index that was declared global, apart from those in Refused. Its Tables omit the surplus, so
	// each has at most one that is readable and one that is being built.
	Wanted  []*Index
	Refused []Refusal
	// Surplus lists the index tables to drop. It includes those of DDL that is still running, so a
	// supervisor should drop only what stays surplus for a while. Dropping is always safe.
	Surplus []*catalog.IndexTable
}

// Refusal explains why an index that would need to be global is not. A unique key then keeps its
// check on all shards.
type Refusal struct {
	Table  *vschema.Table
	Name   string
	Reason string
	// Declared is true if the index has no purpose but to be global, so that it is of no use.
	Declared bool

	inherent bool // the reason lies in the table's own definition
}

// Compare examines the named tables of a database, or all if there are none. The catalog should
// have the database's events, and the databases of its lookup tables. Compare leaves out the tables
// whose vschema entries are invalid, and finds nothing if the catalog lacks the database.
func Compare(s constraint.Schema, database string, tables ...string) *Comparison {
	c := &Comparison{}
	db := s.VSchema.Database(database)
	current := s.Catalog.Database(database)
	if db == nil || db.Err() != nil || current == nil {
		return c
	}
	declared := db.Tables()
	existing := current.IndexTables()
	if len(tables) > 0 {
		declared = nil
		existing = nil
	}
	for _, name := range tables {
		if t := db.Table(name); t != nil {
			declared = append(declared, t)
		}
		existing = append(existing, current.IndexTablesOf(name)...)
	}

	v := newSurvey(s, db)
	decided := map[*catalog.IndexTable]bool{}
	for _, t := range declared {
		// Gateways refuse the table, so its indexes stay complete. A mistake in a vschema should
		// not cost hours of rebuilding.
		// While a table switches its placement, a build could also miss rows that change shards.
		if t.Err() != nil || db.Barriers().Has(vschema.RowsBarrier, t.Name) {
			for _, table := range current.IndexTablesOf(t.Name) {
				decided[table] = true
			}
			continue
		}
		wanted, refused := v.wanted(t)
		for _, x := range wanted {
			x.Tables = useful(x.Tables)
			for _, table := range x.Tables {
				decided[table] = true
			}
		}
		c.Wanted = append(c.Wanted, wanted...)
		c.Refused = append(c.Refused, refused...)
	}
	for _, table := range existing {
		if !decided[table] {
			decided[table] = true
			c.Surplus = append(c.Surplus, table)
		}
	}
	return c
}

// useful selects one readable table of an identity, and one that a build can finish.
func useful(tables []*catalog.IndexTable) (out []*catalog.IndexTable) {
	for _, state := range []catalog.IndexState{catalog.Readable, catalog.Building} {
		// A partial table cannot be completed, because writers skip a shard that lacks it. After an
		// interrupted rename, it is unknown which of the two identities has the rows.
		i := slices.IndexFunc(tables, func(t *catalog.IndexTable) bool {
			return t.State == state && !t.Partial && len(t.Identities) == 1
		})
		if i >= 0 {
			out = append(out, tables[i])
		}
	}
	return out
}

// Unbuilt returns the wanted indexes that have no readable table.
func (c *Comparison) Unbuilt() []*Index {
	return slices.DeleteFunc(slices.Clone(c.Wanted), func(x *Index) bool { return x.Readable() != nil })
}

// PlanVSchema returns the index tables of a database to drop before next replaces s.VSchema. They
// are those that either vschema does not want. One that only next wants may lack entries.
func PlanVSchema(s constraint.Schema, database string, next *vschema.Cluster) []*catalog.IndexTable {
	if len(s.Catalog.Database(database).IndexTables()) == 0 {
		return nil
	}
	drop := Compare(s, database).Surplus
	s.VSchema = next
	for _, table := range Compare(s, database).Surplus {
		if !slices.Contains(drop, table) {
			drop = append(drop, table)
		}
	}
	return drop
}

// survey has the facts about a whole database that decide which indexes its tables want.
type survey struct {
	schema       constraint.Schema
	bypasses     *constraint.Bypasses
	lookupTables map[*vschema.Table]bool
}

func newSurvey(s constraint.Schema, db *vschema.Database) *survey {
	v := &survey{schema: s, bypasses: s.Bypasses(db.Name), lookupTables: map[*vschema.Table]bool{}}
	for _, other := range s.VSchema.Databases() {
		for _, t := range other.Tables() {
			for _, cv := range t.ColumnVindexes {
				v.lookupTables[cv.Lookup] = true
			}
		}
	}
	return v
}

// def returns the definition of t, which may be nil, or nil.
func (v *survey) def(t *vschema.Table) *catalog.Table {
	if t == nil {
		return nil
	}
	return v.schema.Catalog.Table(t.Database.Name, t.Name)
}

// wanted returns the indexes that t should have, and those that it cannot have. t may be nil.
func (v *survey) wanted(t *vschema.Table) (wanted []*Index, refused []Refusal) {
	return v.wantedIn(t, v.def(t))
}

// wantedIn is wanted for any definition of t, which may be nil.
func (v *survey) wantedIn(t *vschema.Table, def *catalog.Table) (wanted []*Index, refused []Refusal) {
	// On a table that is not spread over shards, the declaration GLOBAL has no effect.
	if def == nil || t.Primary() == nil || t.Err() != nil {
		return nil, nil
	}
	all := possible(v.schema, t, def)
	for _, index := range def.Indexes {
		isChecked := v.schema.Scope(t, index) == constraint.GlobalKey
		if !isChecked && !index.Global {
			continue
		}
		r := Refusal{Table: t, Name: index.Name, Declared: !isChecked, inherent: true}
		x := ForKey(all, index.Name)
		switch {
		case !isChecked && slices.ContainsFunc(index.Parts, func(p catalog.IndexPart) bool { return p.Column == "" }):
			r.Reason = "queries are not routed by expressions; index a generated column instead"
		case x == nil:
			_, r.Reason = newIndex(v.schema, t, def, index)
		case !isChecked && !x.searchable:
			r.Reason = "an equality does not determine its entries"
		case !strings.EqualFold(def.Engine, "InnoDB"):
			// Another engine keeps a row whose claim has failed, and has no row locks.
			r.Reason = "the table does not use InnoDB"
		default:
			r.Reason = v.obstacle(x, index)
			r.inherent = false
		}
		if r.Reason != "" {
			refused = append(refused, r)
		} else if !slices.Contains(wanted, x) {
			wanted = append(wanted, x)
		}
	}
	return wanted, refused
}

// obstacle returns the reason why gateways could not keep an index complete, or "".
func (v *survey) obstacle(x *Index, index catalog.Index) string {
	if v.lookupTables[x.Table] {
		return "the table belongs to a lookup vindex, which writes it directly"
	}
	if drift := x.Def.Drift; drift != nil {
		lacksIndex := func(def *catalog.Table) bool {
			return withIdentity(possible(v.schema, x.Table, def), x.Identity) == nil
		}
		if drift.Whole || slices.ContainsFunc(drift.Variants, lacksIndex) {
			return "the shards define it differently"
		}
	}
	if name := v.unknownColumn(x); name != "" {
		return "the value of column " + name + " is not known until a shard has stored the row"
	}
	var others []string
	for _, at := range watched(x.Def, x.Table.Primary().Columns, nil) {
		others = append(others, x.Def.Columns[at].Name)
	}
	if object := v.bypasses.Writer(x.Table, index, others); object != "" {
		return object + " can write the table without a gateway"
	}
	return ""
}

// unknownColumn returns a column of x whose value in a new row a gateway cannot determine, or "".
func (v *survey) unknownColumn(x *Index) string {
	sequenced := -1
	if sequence := x.Table.AutoIncrement; sequence != nil {
		sequenced = x.Def.ColumnIndex(sequence.Column)
	}
	// A gateway evaluates generated columns before it takes values from a sequence. One pass finds
	// all that depend on those, because a generated column reads only earlier generated columns.
	late := map[int]bool{}
	for at := range x.Def.Columns {
		c := &x.Def.Columns[at]
		numberedByShard := c.AutoIncrement && at != sequenced && constraint.Counted(v.schema.Catalog, x.Table) == nil
		late[at] = numberedByShard || slices.ContainsFunc(x.Def.ColumnsIn(c.Generated), func(input int) bool {
			return input == sequenced || late[input]
		})
		if late[at] && slices.Contains(x.Columns, at) {
			return c.Name
		}
	}
	return ""
}
