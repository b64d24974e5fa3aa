package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// truncateDependents returns the statements that empty the lookup tables and reference copies which
// a TRUNCATE or DROP TABLE would leave stale.
func (b *builder) truncateDependents(x *parse.DDLStmt, db *vschema.Database) (out []*plan.Broadcast) {
	removesRows := x.Verb == "TRUNCATE" || x.Verb == "DROP"
	if !removesRows || x.Object != "TABLE" || x.Temporary {
		return nil
	}
	exists := func(t *vschema.Table) bool { return b.env.Catalog.Table(t.Database.Name, t.Name) != nil }
	truncate := func(t *vschema.Table) {
		out = append(out, &plan.Broadcast{
			Database: t.Database.Name, Text: plan.FixedText("TRUNCATE " + value.Ident(t.Name)),
			RetryHint: "run TRUNCATE " + t.String(),
		})
	}
	for _, name := range x.Tables {
		t := db.Table(semantics.DeclaredName(b.env.Catalog, db, name.Name.Name))
		if t == nil || !exists(t) {
			continue
		}
		// Dropping one copy of a reference table leaves the others valid.
		var dependents []*vschema.Table
		if x.Verb == "TRUNCATE" {
			dependents = plan.Copies(t)
			for _, table := range dependents {
				b.recordTable(table.Database.Name, table.Name)
			}
		}
		for _, cv := range t.Owned() {
			if !b.hasOtherOwner(cv.Lookup, t) { // which would lose its rows too
				dependents = append(dependents, cv.Lookup)
			}
		}
		for _, table := range dependents {
			isNamed := slices.ContainsFunc(x.Tables, func(n parse.TableName) bool {
				return table.Database == db && n.Name.Name == table.Name
			})
			if exists(table) && !isNamed {
				truncate(table)
			}
		}
		// Rows that were inserted meanwhile have lost their lookup rows, so empty the table again.
		if x.Verb == "TRUNCATE" && out != nil && len(t.Owned()) > 0 {
			truncate(t)
		}
	}
	return out
}

// hasOtherOwner reports whether a table other than owner writes to the lookup table.
func (b *builder) hasOtherOwner(lookup, owner *vschema.Table) bool {
	usesLookup := func(cv *vschema.ColumnVindex) bool { return cv.Lookup.String() == lookup.String() }
	for _, db := range b.env.VSchema.Databases() {
		for _, t := range db.Tables() {
			if t != owner && slices.ContainsFunc(t.Owned(), usesLookup) {
				return true
			}
		}
	}
	return false
}
