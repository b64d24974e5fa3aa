package stored

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// exactQuery can put a query into a derived table, which a server would not need for the original
// statement. That table silently cuts off a computed string that is longer than its type; see
// exact.Widened. This file gives such strings a type with enough room.

// widenStrings adds the edits after which a derived table holds every string of a query whole.
// query may be nil. cols are the columns of its result.
func (r *Runner) widenStrings(edits *parse.Edits, query *parse.SelectStmt, cols []wire.Column, sql []byte) error {
	// For UNION and DISTINCT, a server has a temporary table of its own, with the same types.
	if query == nil || query.Distinct || !slices.ContainsFunc(cols, r.mayOutgrowType) {
		return nil
	}
	for i, item := range query.Items {
		count := columnsOfItem(query.Items[i:], cols)
		if count == 0 {
			return refuse("this list of several * beside a computed string")
		}
		own := cols[:count]
		cols = cols[count:]
		switch {
		case !slices.ContainsFunc(own, r.mayOutgrowType):
		case item.Star:
			list, err := r.widenedColumns(own)
			if err != nil {
				return err
			}
			edits.Replace(item.Span, list)
		case !r.isGroupedBy(query, i, sql): // a server stores the value by which it groups
			widenItem(edits, item, i)
		}
	}
	return nil
}

// mayOutgrowType reports whether a column of a result has strings that no table has stored.
func (r *Runner) mayOutgrowType(col wire.Column) bool {
	if kind := typeOf(col).Kind; kind != value.KindString && kind != value.KindBytes {
		return false
	}
	table := r.back.Route.Snapshot().Catalog.Table(col.Schema, col.OrgTable)
	return table == nil || table.View != nil || table.Column(col.OrgName) == nil
}

// columnsOfItem returns how many of a result's remaining columns belong to the first of the
// remaining items, or 0 if that is unknown.
func columnsOfItem(items []parse.SelectItem, cols []wire.Column) int {
	first, others := items[0], items[1:]
	room := len(cols) - len(others) // each item has at least one column
	isStar := func(item parse.SelectItem) bool { return item.Star }
	switch {
	case room < 1:
		return 0
	case !first.Star:
		return 1
	case !slices.ContainsFunc(others, isStar):
		return room
	}
	// In a.*, b.*, the first star ends where the columns of another table begin.
	table, next := first.Table.Name.Name, others[0].Table.Name.Name
	isDelimited := table != "" && next != "" && !strings.EqualFold(table, next)
	if !isDelimited {
		return 0
	}
	isOfNextTable := func(col wire.Column) bool { return strings.EqualFold(col.Table, next) }
	return max(slices.IndexFunc(cols, isOfNextTable), 0)
}

// widenedColumns returns the select items that replace a star.
func (r *Runner) widenedColumns(cols []wire.Column) (string, error) {
	dialect, err := r.vars.Dialect()
	if err != nil {
		return "", err
	}
	items := make([]string, len(cols))
	for i, col := range cols {
		name := value.Ident(col.Name)
		items[i] = name
		if col.Table != "" {
			items[i] = value.Ident(col.Table) + "." + name
		}
		// The server has sent the names in character_set_results.
		if !isASCII([]byte(items[i])) && dialect.Results != dialect.Client {
			return "", refuse("* for columns whose names are not ASCII, beside a computed string")
		}
		if r.mayOutgrowType(col) {
			items[i] = exact.Widened(items[i]) + " AS " + name
		}
	}
	return " " + strings.Join(items, ", ") + " ", nil
}

// widenItem widens the ith item of a query, and keeps the name by which other clauses can use it.
func widenItem(edits *parse.Edits, item parse.SelectItem, i int) {
	after := exact.WidenedSuffix
	if item.Alias.Name == "" {
		alias := fmt.Sprint("pelorus_", i)
		if column, ok := semantics.Unparen(item.Expr).(*parse.ColumnRef); ok {
			alias = column.Name.Name
		}
		after += " AS " + value.Ident(alias)
	}
	edits.Insert(item.Expr.Range().Start, " "+exact.WidenedPrefix)
	edits.Insert(item.Expr.Range().End, after)
}
