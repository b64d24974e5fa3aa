package constraint

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Counted returns the AUTO_INCREMENT column of t if gateways fill it from a counter. It returns nil
// if there is no such column, if the table has a sequence, or if the servers generate the values.
func Counted(c *catalog.Catalog, t *vschema.Table) *catalog.Column {
	column := c.Table(t.Keyspace.Name, t.Name).AutoIncrement()
	switch {
	case column == nil || t.AutoIncrement != nil:
		return nil
	case hasCopies(t) || vindexOn(t, column.Name) != nil:
		// No opt-out applies: the copies must get the same value, and a vindex needs it for
		// routing.
		return column
	case t.Primary() == nil || t.ShardLocal(vschema.AutoIncrement):
		return nil
	}
	return column
}

// hasCopies reports whether several shards store the same rows of t.
func hasCopies(t *vschema.Table) bool {
	inOtherKeyspaces := t.Source != nil || len(t.ReferencedBy) > 0
	return inOtherKeyspaces || t.Reference && t.Keyspace.Sharded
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
