package vschema

import (
	"slices"
)

// Feature is a value of the shard_local list of a database or table. Each shard handles a listed
// feature by itself, and Pelorus neither enforces nor checks it across shards.
type Feature string

// Features that can be shard-local.
const (
	UniqueKeys    Feature = "unique_keys"
	ForeignKeys   Feature = "foreign_keys"
	AutoIncrement Feature = "auto_increment"
)

// ShardLocal reports whether the database opts out of cross-shard handling of f.
func (db *Database) ShardLocal(f Feature) bool {
	return slices.Contains(db.local, f) || f == ForeignKeys && db.ForeignKeyMode == "unmanaged"
}

// ShardLocal reports whether the table or its database opts out of cross-shard handling of f.
func (t *Table) ShardLocal(f Feature) bool {
	return slices.Contains(t.local, f) || t.Database.ShardLocal(f)
}

func (n node) features(to *[]Feature) error {
	return n.items(func(n node) error {
		var name string
		err := n.oneOf(&name, "", string(UniqueKeys), string(ForeignKeys), string(AutoIncrement))
		*to = append(*to, Feature(name))
		return err
	})
}

// IsShardLocal is like Table.ShardLocal for a table of the document.
func (d *Document) IsShardLocal(table string, f Feature) bool {
	t := Table{
		Database: &Database{ForeignKeyMode: d.ForeignKeyMode, local: d.ShardLocal}, local: d.Tables[table].ShardLocal,
	}
	return t.ShardLocal(f)
}
