package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Servers check the privileges on columns. Before a server sees a statement, however, the gateway
// may look its values up with an account of its own, and the outcome would show whether a forbidden
// column has them. This file finds the columns for which that can happen. It goes by their names,
// and so may find too many.

// columnFinder returns the names for plan.Need.Columns.
type columnFinder func(plan.Need, *catalog.Table) []string

// withColumns lets privileges on columns meet a need. They do not if find is nil. def is nil for
// an unknown table.
func withColumns(need plan.Need, def *catalog.Table, find columnFinder) plan.Need {
	if find == nil {
		return need
	}
	need.ByColumn = true
	var names strings.Builder
	for _, name := range find(need, def) {
		names.WriteString(grant.Fold(name) + "\x00")
	}
	need.Columns = names.String()
	return need
}

func allColumns(def *catalog.Table) (names []string) {
	if def == nil {
		return nil
	}
	for _, c := range def.Columns {
		names = append(names, c.Name)
	}
	return names
}

func insertedColumns(x *parse.InsertStmt) columnFinder {
	if len(x.Set) > 0 {
		return assignedColumns(x.Set, nil)
	}
	return func(_ plan.Need, def *catalog.Table) (names []string) {
		if len(x.Columns) == 0 {
			return allColumns(def)
		}
		for _, c := range x.Columns {
			names = append(names, c.Name)
		}
		return names
	}
}

func loadedColumns(x *parse.LoadDataStmt) columnFinder {
	return func(need plan.Need, def *catalog.Table) []string {
		if len(x.Columns) == 0 {
			return allColumns(def)
		}
		names := assignedColumns(x.Set, nil)(need, def)
		for _, c := range x.Columns {
			if c.Column.Name != "" {
				names = append(names, c.Column.Name)
			}
		}
		return names
	}
}

// assignedColumns finds the targets of assignments. ref is nil if all belong to one table.
func assignedColumns(list []parse.Assignment, ref *parse.TableRef) columnFinder {
	return func(_ plan.Need, def *catalog.Table) (names []string) {
		for _, set := range list {
			column := set.Column
			isOfTable := def == nil || def.Column(column.Name.Name) != nil
			if ref != nil && column.Table.Name.Name != "" {
				isOfTable = refersTo(ref)(column.Table)
			}
			if ref == nil || isOfTable {
				names = append(names, column.Name.Name)
			}
		}
		return names
	}
}

// searchedKeys finds the columns of lookup vindexes and global indexes that the statement may use.
func (n *needFinder) searchedKeys(ref *parse.TableRef) columnFinder {
	return func(need plan.Need, def *catalog.Table) []string {
		return slices.DeleteFunc(n.remoteKeys(need, def), func(name string) bool { return !n.mayName(ref, name) })
	}
}

// remoteKeys returns the columns of a table whose values are also in a lookup or an index table.
func (n *needFinder) remoteKeys(need plan.Need, def *catalog.Table) (names []string) {
	if t, err := n.env.FindTable(need.Database, need.Table); err == nil {
		for _, v := range t.ColumnVindexes {
			if v.Lookup != nil {
				names = append(names, v.Columns...)
			}
		}
	}
	if def == nil || len(n.env.Catalog.Database(need.Database).IndexTablesOf(need.Table)) == 0 {
		return names
	}
	for _, index := range def.Indexes {
		if !index.Global && !index.Unique {
			continue
		}
		for _, part := range index.Parts {
			// The planner may match an expression in the statement with such a key.
			if column := def.Column(part.Column); column == nil || column.Generated != "" {
				return allColumns(def)
			}
			names = append(names, part.Column)
		}
	}
	return names
}

// mayName reports whether the statement may refer to a column of ref.
func (n *needFinder) mayName(ref *parse.TableRef, column string) (found bool) {
	isColumn := func(name parse.Ident) bool { return strings.EqualFold(name.Name, column) }
	// A server may ignore the case of a qualifier.
	mayBeRef := func(t parse.TableName) bool {
		return t.Name.Name == "" || strings.EqualFold(t.Name.Name, cmp.Or(ref.Alias.Name, ref.Table.Name.Name))
	}
	parse.Walk(n.root, func(node parse.Node) bool {
		switch x := node.(type) {
		case *parse.ColumnRef:
			found = found || isColumn(x.Name) && mayBeRef(x.Table)
		case *parse.JoinExpr:
			found = found || strings.HasPrefix(x.Kind, "NATURAL") || slices.ContainsFunc(x.Using, isColumn)
		case *parse.SelectStmt:
			// An outer query can give the columns of a star other names.
			for _, item := range x.Items {
				found = found || item.Star && mayBeRef(item.Table)
			}
		case *parse.TableStmt:
			found = true
		}
		return !found
	})
	return found
}
