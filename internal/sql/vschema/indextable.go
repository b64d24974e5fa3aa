package vschema

import "github.com/pelorusdb/pelorus/internal/sql/reserved"

// The sharding of every index table. Gateways and movers must agree on it, so it can never change.
const (
	IndexTableVindex = "xxhash"
	IndexTableColumn = "hash"
)

// ForTable returns the document that places the rows of a table. That is d, unless the table stores
// a global index. Such a table has an implicit entry for those who move or verify rows. It cannot
// be declared, and Cluster.FindTable does not resolve it.
func (d *Document) ForTable(name string) *Document {
	if !reserved.IsIndexTable(name) {
		return d
	}
	return &Document{
		Sharded:  d.Sharded,
		Vindexes: map[string]VindexDoc{IndexTableVindex: {Type: IndexTableVindex}},
		Tables: map[string]TableDoc{
			name: {ColumnVindexes: []ColumnVindexDoc{{Column: IndexTableColumn, Name: IndexTableVindex}}},
		},
	}
}
