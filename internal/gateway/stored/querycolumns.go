package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// queryColumn is a column of the query of INSERT ... SELECT that ON DUPLICATE KEY UPDATE uses. The
// gateway selects it after the values of the row.
type queryColumn struct {
	name *parse.ColumnRef
	// to is the type of the column that its assignment sets.
	to *catalog.Type
	// typ is its own type. Unless the catalog has that, it is empty until the query has run.
	typ *catalog.Type
	// isOperand is true if it is only a part of the assigned value.
	isOperand bool
}

// findQueryColumns sets queryColumns, and returns their types.
func (ins *inserter) findQueryColumns() (types []*catalog.Type, _ error) {
	x := ins.x
	if x.Query == nil {
		return nil, nil
	}
	for i, a := range x.OnDuplicate {
		parse.Walk(a.Value, func(n parse.Node) bool {
			name, ok := n.(*parse.ColumnRef)
			if !ok || ins.isOwnColumn(name) {
				return true
			}
			typ := ins.columnOf(x.Query, program.Ref{Use: program.Compared, Column: name.Name.Name})
			if typ == nil {
				typ = &catalog.Type{}
			}
			types = append(types, typ)
			ins.queryColumns = append(ins.queryColumns, queryColumn{
				name: name, to: &ins.def.Columns[ins.updated[i]].Type, typ: typ, isOperand: n != parse.Node(a.Value),
			})
			return true
		})
	}
	// A further item would change the rows of any other query.
	query, _ := x.Query.(*parse.SelectStmt)
	acceptsItems := query != nil && !query.Distinct && query.GroupBy == nil
	if types != nil && !acceptsItems {
		return nil, refuse("a column of such a query in ON DUPLICATE KEY UPDATE; use VALUES(column)")
	}
	return types, nil
}

// isOwnColumn reports whether a name denotes a column of the table being written. The query can
// have a table of the same name, as in INSERT INTO t SELECT * FROM staging.t.
func (ins *inserter) isOwnColumn(name *parse.ColumnRef) bool {
	table := ins.x.Table
	namesTable := slices.Contains([]string{"", table.Name.Name}, name.Table.Name.Name)
	namesDatabase := slices.Contains([]string{"", ins.databaseOf(table)}, name.Table.Schema.Name)
	return ins.isColumn(name) && namesTable && namesDatabase
}

// queryWithColumns returns the query with the queryColumns, as pieces for derive, and the types
// that its items are assigned to.
func (ins *inserter) queryWithColumns() (pieces []any, types []*catalog.Type) {
	whole, types := ins.x.Query.Range(), ins.types()
	if ins.queryColumns == nil {
		return []any{whole}, types
	}
	end := ins.x.Query.(*parse.SelectStmt).ItemsEnd
	pieces = []any{parse.Span{Start: whole.Start, End: end}}
	for _, c := range ins.queryColumns {
		pieces, types = append(pieces, ", ", c.name.Span), append(types, c.to)
	}
	return append(pieces, " ", parse.Span{Start: end, End: whole.End}), types
}

// setQueryTypes takes the missing types of the queryColumns from a result, which lacks collations.
func (ins *inserter) setQueryTypes(sources []source) error {
	for i, c := range ins.queryColumns {
		if c.typ.Base != "" {
			continue
		}
		*c.typ = *sources[i].typ
		if c.isOperand && isText(c.typ) {
			return refuse("an expression on string " + c.name.Name.Name + " of the query in ON DUPLICATE KEY UPDATE")
		}
	}
	return nil
}
