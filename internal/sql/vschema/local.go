package vschema

import (
	"slices"
	"strings"
)

// Feature is a value of the shard_local list of a database or table. Each shard handles a listed
// feature by itself, and Pelorus neither enforces nor checks it across shards.
type Feature string

// Features that can be shard-local. Routines includes events.
const (
	UniqueKeys    Feature = "unique_keys"
	ForeignKeys   Feature = "foreign_keys"
	Triggers      Feature = "triggers"
	Routines      Feature = "routines"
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

// ShardLocalRoutine reports whether the vschema names a routine or event in shard_local_routines.
// kind is as in catalog.Routine. It does not consider ShardLocal(Routines).
func (db *Database) ShardLocalRoutine(kind, name string) bool {
	return slices.ContainsFunc(db.Document().ShardLocalRoutines, func(listed string) bool {
		return strings.EqualFold(listed, kind+" "+name)
	})
}

func (n node) routines(to *[]string) error {
	return n.items(func(n node) error {
		var routine string
		if err := n.text(&routine); err != nil {
			return err
		}
		// A function and a procedure can have the same name.
		kind, name, _ := strings.Cut(strings.ToUpper(routine), " ")
		if name == "" || !slices.Contains([]string{"FUNCTION", "PROCEDURE", "EVENT"}, kind) {
			return n.errorf("want FUNCTION, PROCEDURE or EVENT, a space and a name")
		}
		*to = append(*to, routine)
		return nil
	})
}

func (n node) features(to *[]Feature) error {
	return n.items(func(n node) error {
		var name string
		err := n.oneOf(&name, "", string(UniqueKeys), string(ForeignKeys), string(Triggers), string(Routines),
			string(AutoIncrement))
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
