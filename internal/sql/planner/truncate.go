package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// truncateDependents returns the statements that empty the lookup tables and reference copies which
// a TRUNCATE or DROP TABLE would leave stale.
func (b *builder) truncateDependents(x *parse.DDLStmt, k *vschema.Keyspace) (out []*plan.Broadcast) {
	if x.Object != "TABLE" || x.Temporary || x.Verb != "TRUNCATE" && x.Verb != "DROP" {
		return nil
	}
	truncate := func(t *vschema.Table) {
		out = append(out, &plan.Broadcast{
			Keyspace: t.Keyspace.Name, Text: plan.FixedText("TRUNCATE " + value.Ident(t.Name)),
			RetryHint: "run TRUNCATE " + t.String(),
		})
	}
	for _, name := range x.Tables {
		t := k.Table(name.Name.Name)
		if t == nil || b.env.Catalog.Table(k.Name, t.Name) == nil {
			continue
		}
		var dependents []*vschema.Table
		if x.Verb == "TRUNCATE" {
			dependents = slices.Clone(plan.Copies(t))
			for _, d := range dependents {
				b.recordTable(d.Keyspace.Name, d.Name)
			}
		}
		for _, cv := range t.Owned() {
			if !b.hasOtherOwner(cv.Lookup, t) {
				dependents = append(dependents, cv.Lookup)
			}
		}
		for _, d := range dependents {
			named := func(n parse.TableName) bool { return d.Keyspace == k && n.Name.Name == d.Name }
			if b.env.Catalog.Table(d.Keyspace.Name, d.Name) != nil && !slices.ContainsFunc(x.Tables, named) {
				truncate(d)
			}
		}
		if x.Verb == "TRUNCATE" && out != nil && len(t.Owned()) > 0 {
			truncate(t) // rows that were inserted meanwhile have lost their lookup rows
		}
	}
	return out
}

func (b *builder) hasOtherOwner(lookup, owner *vschema.Table) bool {
	for _, k := range b.env.VSchema.Keyspaces() {
		for _, t := range k.Tables() {
			if t != owner && slices.ContainsFunc(t.Owned(), func(cv *vschema.ColumnVindex) bool {
				return cv.Lookup.String() == lookup.String()
			}) {
				return true
			}
		}
	}
	return false
}
