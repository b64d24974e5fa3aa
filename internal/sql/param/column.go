package param

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// columnRole says whether a parameter's type becomes part of a table's definition.
type columnRole uint8

const (
	noColumn      columnRole = iota
	columnOperand            // part of a select item of CREATE TABLE ... SELECT
	wholeColumn              // such an item by itself
)

// markColumns sets the roles of the placeholders in the query of a DDL statement. Derived tables
// and subqueries pass the types of their items on, so every select list counts.
func (f *finder) markColumns(query parse.Query) {
	parse.Walk(query, func(n parse.Node) bool {
		var items []parse.Expr
		switch x := n.(type) {
		case *parse.SelectStmt:
			for _, item := range x.Items {
				if item.Expr != nil {
					items = append(items, item.Expr)
				}
			}
		case *parse.ValuesStmt:
			for _, row := range x.Rows {
				items = append(items, row...)
			}
		}
		for _, item := range items {
			f.markItem(item)
		}
		return true
	})
}

func (f *finder) markItem(item parse.Expr) {
	if p := f.placeholder(item); p != nil {
		f.list[p.Index].column = wholeColumn
		return
	}
	parse.Walk(item, func(n parse.Node) bool {
		if p, ok := n.(*parse.Param); ok && p.Index < len(f.list) {
			f.list[p.Index].column = columnOperand
		}
		return true
	})
}

// withColumnType gives sql, the expression for v, the type that a server gives a column which it
// derives from the parameter. A literal would get a column that is just wide enough for it, and
// later values would be rounded or refused.
func (w writer) withColumnType(sql []byte, v Value, p Placeholder) []byte {
	if p.column == noColumn || p.use != computed {
		return sql
	}
	// The second argument is never the result. It only widens the type.
	widen := func(other string) []byte {
		return slices.Concat([]byte("COALESCE("), sql, []byte(", "+other+")"))
	}
	// MariaDB derives the other types from the value, as it does for a literal.
	if w.Mode.MariaDB {
		switch v.kind {
		case signed:
			return widen("-9223372036854775807")
		case unsigned:
			return widen("18446744073709551615")
		}
		return sql
	}

	// MySQL's columns also accept NULL, which COALESCE would not.
	widen = func(other string) []byte {
		return slices.Concat([]byte("IF(TRUE, "), sql, []byte(", "+other+")"))
	}
	switch {
	case v.kind == signed:
		return widen("CAST(NULL AS SIGNED)")
	case v.kind == unsigned:
		return widen("CAST(NULL AS UNSIGNED)")
	case v.kind == decimal:
		return widen("CAST(NULL AS " + widestDecimal + ")")
	case v.kind == double, v.kind.isTemporal():
		return widen("NULL")
	// CAST has a collation of its own, which could conflict with that of another operand.
	case p.column == columnOperand:
		return sql
	case v.kind == blob:
		return widen("CAST(NULL AS BINARY(65535))")
	case v.kind == text, v.kind == null:
		return widen("CAST(NULL AS CHAR(16383))")
	}
	return sql
}
