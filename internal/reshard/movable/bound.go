package movable

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Bound refuses tables that foreign keys tie to others that are not moved, or whose rows would be on other shards; spread says that there are several. ask must see the tables of all
// databases, which the account of streams does not: see moves.AskForAll.
func Bound(ask func(sql string) ([][]string, error), database string, list []*reshardv1.MovedTable, spread bool) error {
	in := value.String(database)
	rows, err := ask("SELECT constraint_name, table_schema, table_name, referenced_table_schema, referenced_table_name, column_name, referenced_column_name FROM information_schema.key_column_usage WHERE (table_schema = " +
		in + " OR referenced_table_schema = " + in + ") AND referenced_table_name IS NOT NULL ORDER BY 2, 3, 1, ordinal_position")
	if err != nil {
		return err
	}
	find := func(schema, name string) *reshardv1.MovedTable {
		if i := slices.IndexFunc(list, func(t *reshardv1.MovedTable) bool { return schema == database && t.GetName() == name }); i >= 0 {
			return list[i]
		}
		return nil
	}
	refused := func(format string, args ...any) error {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(format, args...)))
	}
	for len(rows) > 0 {
		first := rows[0]
		columns := map[string]string{} // of the parent, by those of the child
		for ; len(rows) > 0 && slices.Equal(rows[0][:3], first[:3]); rows = rows[1:] {
			columns[strings.ToLower(rows[0][5])] = strings.ToLower(rows[0][6])
		}
		a, b := find(first[1], first[2]), find(first[3], first[4])
		switch {
		case (a == nil) != (b == nil):
			return refused("foreign key %s ties table %s.%s to %s.%s: move both, or drop it", first[0], first[1], first[2], first[3], first[4])
		case a != nil && spread && !together(a.GetOnTargets(), b.GetOnTargets(), columns):
			return refused("foreign key %s ties table %s to %s, and the vschema places their rows on different shards: give both the same vindex over the columns of the key, or drop it", first[0], first[2], first[4])
		}
	}
	return nil
}

// together says whether a row is on the shard of the one that it refers to. Columns that place rows, and are no part of the key, are taken for the same thing if they are called the
// same: the tenant, say, who stands in each table.
func together(child, parent *reshardv1.Placement, columns map[string]string) bool {
	if parent == nil {
		return true // each shard has all of them
	}
	return child != nil && child.GetVindex() == parent.GetVindex() && maps.Equal(child.GetParams(), parent.GetParams()) && slices.EqualFunc(child.GetColumns(), parent.GetColumns(), func(a, b string) bool {
		a, b = strings.ToLower(a), strings.ToLower(b)
		for _, referenced := range columns {
			if referenced == b {
				return columns[a] == b
			}
		}
		return a == b
	})
}
