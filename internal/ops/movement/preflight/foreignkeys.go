package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckForeignKeys rejects foreign keys between a moved table and one that is not moved. It also
// rejects those whose parent and child rows can be on different shards, unless the target vschema
// is nil or opts out. schema must see all databases, which the stream account cannot.
func CheckForeignKeys(schema infoschema.Reader, moved []*reshardv1.MovedTable, target *vschema.Document) error {
	return CheckForeignKeysOf("", schema, moved, target)
}

// CheckForeignKeysOf is like CheckForeignKeys for the keys from and to one table, or for all keys
// if table is "".
func CheckForeignKeysOf(
	table string, schema infoschema.Reader, moved []*reshardv1.MovedTable, target *vschema.Document,
) error {
	keys, err := schema.AllForeignKeys()
	if err != nil {
		return err
	}
	// The cutover waits for the restore that has a guard table.
	keys = slices.DeleteFunc(keys, func(k catalog.Reference) bool { return trash.IsGuardDatabase(k.ChildDatabase) })
	return CheckKeys(keys, table, schema.DBName, moved, target)
}

// UnmovedKeyObstacle returns the Obstacle for a foreign key of which only one table moves. database
// stands in for the names that the key omits.
func UnmovedKeyObstacle(k catalog.Reference, database string) error {
	return Obstacle("foreign key "+k.Name,
		fmt.Sprintf("it links table %s.%s to %s.%s", cmp.Or(k.ChildDatabase, database), k.ChildTable,
			cmp.Or(k.ParentDatabase, database), k.ParentTable),
		"move both tables or drop the key")
}

// CheckKeys is like CheckForeignKeysOf for the given keys of a database.
func CheckKeys(
	keys []catalog.Reference, table, database string, moved []*reshardv1.MovedTable, target *vschema.Document,
) error {
	byName := make(map[string]*reshardv1.MovedTable, len(moved))
	for _, t := range moved {
		byName[t.GetName()] = t
	}
	find := func(otherDatabase, name string) *reshardv1.MovedTable {
		if otherDatabase != "" {
			return nil
		}
		return byName[name]
	}
	// A table that the caller has refused has no placement, like a reference table.
	placed := func(t *reshardv1.MovedTable) bool {
		return t.GetOnTargets() != nil || !target.Sharded || target.Placement(t.GetName()) == vschema.Reference
	}
	var errs []error
	for _, k := range keys {
		if table != "" && k.ChildTable != table && k.ParentTable != table {
			continue
		}
		child := find(k.ChildDatabase, k.ChildTable)
		parent := find(k.ParentDatabase, k.ParentTable)
		switch {
		case (child == nil) != (parent == nil):
			errs = append(errs, UnmovedKeyObstacle(k, database))
		case child == nil, target == nil: // both stay, or both move to one shard
		case !placed(child), !placed(parent): // the caller reports what the vschema lacks
		case target.IsShardLocal(k.ChildTable, vschema.ForeignKeys):
		case !colocated(child.GetOnTargets(), parent.GetOnTargets(), k.ForeignKey):
			errs = append(errs, Obstacle("foreign key "+k.Name,
				fmt.Sprintf("it links table %s to %s, and the vschema places their rows on different shards",
					k.ChildTable, k.ParentTable),
				remoteKeyFix(child, parent)))
		}
	}
	return errors.Join(errs...)
}

// remoteKeyFix says how a key on the servers becomes one that gateways enforce. A stream cannot
// convert it, because only DDL keeps a key enforced at every moment.
func remoteKeyFix(child, parent *reshardv1.MovedTable) string {
	var statements []string
	for _, t := range slices.Compact([]*reshardv1.MovedTable{child, parent}) {
		if proto.Equal(t.GetOnSources(), t.GetOnTargets()) {
			continue
		}
		clause := "REFERENCE"
		if columns := t.GetOnTargets().GetColumns(); len(columns) > 0 {
			clause = "(" + catalog.Idents(columns) + ")"
		} else if t.GetOnTargets() != nil {
			continue // it stays unsharded
		}
		statements = append(statements, "ALTER TABLE "+value.Ident(t.GetName())+" SHARD BY "+clause)
	}
	const colocate = "give both the same vindex on the key's columns, or have gateways enforce the key: "
	if len(statements) == 0 { // the vschema has been at odds with the key before
		return colocate + "drop it and add it again through a gateway"
	}
	return colocate + "move the tables without entries in the target's vschema, and then run " +
		strings.Join(statements, "; ")
}

// colocated reports whether child rows are on the same shard as their parents.
func colocated(child, parent *reshardv1.Placement, key catalog.ForeignKey) bool {
	if parent == nil {
		return true // every shard has all parent rows
	}
	if child == nil {
		return false // every shard has all child rows, but only some of their parents
	}
	sameVindex := child.GetVindex() == parent.GetVindex() && maps.Equal(child.GetParams(), parent.GetParams())
	refersTo := func(childColumn, parentColumn string) bool {
		at := slices.IndexFunc(key.Columns, func(c string) bool { return strings.EqualFold(c, childColumn) })
		return at >= 0 && strings.EqualFold(key.ParentColumns[at], parentColumn)
	}
	return sameVindex && slices.EqualFunc(child.GetColumns(), parent.GetColumns(), refersTo)
}
