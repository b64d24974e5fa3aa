package movement

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckForeignKeys rejects foreign keys between a moved table and one that is not moved. It also
// rejects those whose parent and child rows can be on different shards, unless the target vschema
// is nil or opts out. query must see all databases, which the stream account cannot (see
// Job.PagedAdminQuery).
func CheckForeignKeys(
	query func(sql string) ([][]string, error), database string, list []*reshardv1.MovedTable, target *vschema.Document,
) error {
	schemaLiteral := value.String(database)
	rows, err := query(
		"SELECT constraint_name, table_schema, table_name, referenced_table_schema, referenced_table_name, " +
			"column_name, referenced_column_name FROM information_schema.key_column_usage WHERE (table_schema = " +
			schemaLiteral + " OR referenced_table_schema = " + schemaLiteral +
			") AND referenced_table_name IS NOT NULL ORDER BY 2, 3, 1, ordinal_position")
	if err != nil {
		return err
	}
	find := func(schema, name string) *reshardv1.MovedTable {
		if i := slices.IndexFunc(list, func(t *reshardv1.MovedTable) bool {
			return schema == database && t.GetName() == name
		}); i >= 0 {
			return list[i]
		}
		return nil
	}
	// The caller reports a table that the vschema lacks.
	placed := func(table string) bool { _, ok := target.Tables[table]; return ok || !target.Sharded }
	var errs []error
	for len(rows) > 0 {
		first := rows[0]
		columns := map[string]string{} // child column to parent column
		for ; len(rows) > 0 && slices.Equal(rows[0][:3], first[:3]); rows = rows[1:] {
			columns[strings.ToLower(rows[0][5])] = strings.ToLower(rows[0][6])
		}
		a, b := find(first[1], first[2]), find(first[3], first[4])
		switch {
		case (a == nil) != (b == nil):
			errs = append(errs, Obstacle("foreign key "+first[0],
				fmt.Sprintf("it links table %s.%s to %s.%s", first[1], first[2], first[3], first[4]),
				"move both tables or drop the key"))
		case a != nil && target != nil && placed(first[2]) && placed(first[4]) &&
			!target.IsShardLocal(first[2], vschema.ForeignKeys) &&
			!colocated(a.GetOnTargets(), b.GetOnTargets(), columns):
			errs = append(errs, Obstacle("foreign key "+first[0],
				fmt.Sprintf("it links table %s to %s, and the vschema places their rows on different shards",
					first[2], first[4]),
				"give both the same vindex on the key's columns, drop the key, or give the child "+
					`"shard_local": ["foreign_keys"] in the vschema`))
		}
	}
	return errors.Join(errs...)
}

// colocated reports whether child rows are on the same shard as their parents.
func colocated(child, parent *reshardv1.Placement, columns map[string]string) bool {
	if parent == nil {
		return true // every shard has all parent rows
	}
	return child != nil && child.GetVindex() == parent.GetVindex() && maps.Equal(child.GetParams(),
		parent.GetParams()) && slices.EqualFunc(child.GetColumns(), parent.GetColumns(), func(a, b string) bool {
		return columns[strings.ToLower(a)] == strings.ToLower(b)
	})
}

// ForeignKeysOf restricts the query of CheckForeignKeys to the foreign keys from and to one table.
func ForeignKeysOf(table string, query func(sql string) ([][]string, error)) func(string) ([][]string, error) {
	return func(sql string) ([][]string, error) {
		rows, err := query(sql)
		return slices.DeleteFunc(rows, func(r []string) bool { return r[2] != table && r[4] != table }), err
	}
}
