package constraint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file keeps a change from giving a table a lookup vindex that lacks some of its rows. A
// gateway writes an entry only when it writes the row, and nothing fills a lookup table afterward.
// A read by the vindex would not find the rows that were there before.

// IndexInsteadOf returns the statement that gives a table a global index in place of a lookup
// vindex.
func IndexInsteadOf(t *vschema.Table, cv *vschema.ColumnVindex) string {
	kind := "GLOBAL"
	if cv.Vindex.Unique() {
		kind = "UNIQUE GLOBAL"
	}
	columns := make([]string, len(cv.Columns))
	for i, name := range cv.Columns {
		columns[i] = value.Ident(name)
	}
	return fmt.Sprintf("CREATE %s INDEX %s ON %s (%s)", kind, value.Ident(cv.Name), value.Ident(t.Name),
		strings.Join(columns, ", "))
}

// GainsLookup reports whether the vschema entry t owns a lookup vindex that is new or has changed
// since old, which may be nil. Such a change is safe only if the table has no rows.
func GainsLookup(old, t *vschema.Table) bool {
	return slices.ContainsFunc(t.ColumnVindexes, func(cv vschema.ColumnVindex) bool {
		return cv.Owned && !slices.ContainsFunc(maintainedVindexes(old), func(o vschema.ColumnVindex) bool {
			return staysComplete(&o, &cv) && sameLookupTable(&o, &cv) && slices.Equal(o.Columns, cv.Columns)
		})
	})
}

// maintainedVindexes returns the vindexes that gateways have applied to the writes of a table,
// which may be nil. They ignore those of an unsharded database.
func maintainedVindexes(t *vschema.Table) []vschema.ColumnVindex {
	if t == nil || !t.Database.Sharded {
		return nil
	}
	return t.ColumnVindexes
}

// staysComplete reports whether the entries that were written for old are all that the lookup
// vindex cv needs, provided that both have the same columns and lookup table.
func staysComplete(old, cv *vschema.ColumnVindex) bool {
	oldLookup, wasLookup := old.Vindex.(vindex.Lookup)
	if !wasLookup {
		return false
	}
	before, after := oldLookup.Table(), cv.Vindex.(vindex.Lookup).Table()
	// A write_only vindex may have come to a table with rows, as in an adopted keyspace.
	becomesReadable := before.WriteOnly && !after.WriteOnly
	becomesOwned := !old.Owned && cv.Owned
	return before.SameEntries(after) && !becomesReadable && !becomesOwned
}

func sameLookupTable(old, cv *vschema.ColumnVindex) bool { return old.Mapping == cv.Mapping }

// keepsLookup reports whether the table has had the lookup vindex cv before the change. old is its
// entry then, and may be nil.
func (r *rowCheck) keepsLookup(old *vschema.Table, cv *vschema.ColumnVindex) bool {
	return slices.ContainsFunc(maintainedVindexes(old), func(o vschema.ColumnVindex) bool {
		if !staysComplete(&o, cv) {
			return false
		}
		// DDL renames a lookup table together with its rows.
		followsDDL := r.isDDL && o.Name == cv.Name
		// The column was renamed on each shard. Gateways could not write the table since.
		followsColumn := sameLookupTable(&o, cv) && slices.ContainsFunc(o.Columns, r.lacksColumn)
		return sameVindex(&o, cv, r.origin) || followsDDL || followsColumn
	})
}

func (r *rowCheck) lacksColumn(name string) bool { return r.old.Column(name) == nil }

// lookup checks that the secondary lookup vindex cv finds the existing rows. old is the table's
// entry before the change, and may be nil.
func (r *rowCheck) lookup(old *vschema.Table, cv *vschema.ColumnVindex) {
	column := r.origin.Column(cv.Columns[0])
	// A row with NULL has no entry. The method columns refuses any other value in a new column.
	if r.keepsLookup(old, cv) || r.lacksColumn(column) {
		return
	}
	shardsWithRows := 0
	for _, rows := range r.rows("1", value.Ident(column)+" IS NOT NULL", 1) {
		shardsWithRows += len(rows)
	}
	if shardsWithRows == 0 {
		return
	}
	// Gateways keep a table without an entry on one shard. If several have rows, another system has
	// sharded the table, and has written the entries of its vindexes.
	_, hadEntry := r.before.VSchema.Database(r.database).Document().Tables[r.old.Name]
	isAdopted := !hadEntry && shardsWithRows > 1

	// The application or another table fills the table of a vindex that this one does not own.
	isFilledElsewhere := isAdopted || !cv.Owned
	what := "getting lookup vindex " + cv.Name + ", which may have no entries for them"
	if isFilledElsewhere {
		if cv.Vindex.(vindex.Lookup).Table().WriteOnly || r.hasEntries(cv) {
			return
		}
		what = "getting lookup vindex " + cv.Name + " while its table is empty"
	}
	r.advice = "create a global index instead, which is filled online: " + IndexInsteadOf(r.table, cv)
	r.refuse(what)
}

// hasEntries reports whether the table of a lookup vindex exists and has a row.
func (r *rowCheck) hasEntries(cv *vschema.ColumnVindex) bool {
	return r.before.def(cv.Lookup) != nil && hasRows(r.read(cv.Lookup.Database.Name, cv.Lookup.Name, "1", "TRUE", 1))
}
