package constraint

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Counted returns the AUTO_INCREMENT column of t if gateways fill it from a counter. It returns nil
// if there is no such column, if the table has a sequence, or if the servers generate the values.
func Counted(c *catalog.Catalog, t *vschema.Table) *catalog.Column {
	column := c.Table(t.Database.Name, t.Name).AutoIncrement()
	if column == nil || !Counts(t, column.Name) {
		return nil
	}
	return column
}

// HasCounters reports whether Counts can be true for a table of a database, which may be nil.
func HasCounters(db *vschema.Database) bool { return db != nil && (db.Sharded || db.HasCopies) }

// Counts reports whether gateways fill column, the AUTO_INCREMENT column of t, from a counter.
func Counts(t *vschema.Table, column string) bool {
	switch {
	case t.AutoIncrement != nil:
		return false
	case hasCopies(t) || vindexOn(t, column) != nil:
		// No opt-out applies: the copies must get the same value, and a vindex needs it for
		// routing.
		return true
	}
	return t.Primary() != nil && !t.ShardLocal(vschema.AutoIncrement)
}

// hasCopies reports whether several shards store the same rows of t.
func hasCopies(t *vschema.Table) bool {
	inOtherDatabases := t.Source != nil || len(t.ReferencedBy) > 0
	return inOtherDatabases || t.Reference && t.Database.Sharded
}

// vindexOn returns the first vindex of t that maps the column, or nil.
func vindexOn(t *vschema.Table, column string) *vschema.ColumnVindex {
	for i := range t.ColumnVindexes {
		if t.ColumnVindexes[i].Index(column) >= 0 {
			return &t.ColumnVindexes[i]
		}
	}
	return nil
}
