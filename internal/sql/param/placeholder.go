// Package param writes the parameters of a prepared statement as SQL, so that the statement has the
// same result as text.
//
// A literal has the type of its spelling, but a parameter does not. MariaDB gives it the type that
// the client sent. MySQL derives a type from the placeholder's context, reports that type in its
// response to COM_STMT_PREPARE, and converts the value to it. See docs/design/parameters.md.
package param

import (
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Placeholder describes the context of one parameter. The zero value is a context that accepts only
// literals and has no derived type.
type Placeholder struct {
	use     use
	derived kind
	// isColumnValue is true if the placeholder is all that a statement assigns to a column.
	isColumnValue bool
	// mayBeNumeric is true if that column is named, and is not known to hold dates or times.
	mayBeNumeric bool
	// isInsertedItem is true if it is a whole select item of INSERT ... SELECT.
	isInsertedItem bool
	// isFilterOperand is true if it is one of props.FilterOperands.
	isFilterOperand bool
	// isSubqueryItem is true if it is a whole select item of a subquery without tables, which a
	// server replaces with its items.
	isSubqueryItem bool
	column         columnRole
}

// use is what a statement does with a parameter.
type use uint8

const (
	// compared values affect the result by their class alone, such as number or string. They are
	// written as literals, which the planner can route by.
	compared use = iota
	stored       // takes the type of a column, variable or routine parameter
	computed     // an operand whose precision and sign affect the result
	rowCount     // LIMIT or OFFSET
	sortKey      // a whole item of ORDER BY or GROUP BY
)

// kind is a class of types that convert alike.
type kind uint8

const (
	unknown kind = iota // of a placeholder whose type no server has derived
	null
	signed
	unsigned
	year // takes integers of either sign
	decimal
	double
	date
	datetime
	timeOfDay
	text
	blob
	keyword // DEFAULT or IGNORE
)

func (k kind) isInteger() bool  { return k == signed || k == unsigned || k == year }
func (k kind) isNumber() bool   { return k.isInteger() || k == decimal || k == double }
func (k kind) isTemporal() bool { return k == date || k == datetime || k == timeOfDay }
func (k kind) isString() bool   { return k == text || k == blob }

// kindOf classifies a protocol type. It returns text for all strings.
func kindOf(protocolType byte, isUnsigned bool) kind {
	switch protocolType {
	case wire.TypeNull:
		return null
	case wire.TypeTiny, wire.TypeShort, wire.TypeInt24, wire.TypeLong, wire.TypeLongLong, wire.TypeYear:
		if isUnsigned {
			return unsigned
		}
		return signed
	case wire.TypeDecimal, wire.TypeNewDecimal:
		return decimal
	case wire.TypeFloat, wire.TypeDouble:
		return double
	case wire.TypeDate:
		return date
	case wire.TypeDatetime, wire.TypeTimestamp:
		return datetime
	case wire.TypeTime:
		return timeOfDay
	}
	return text
}

// derivedKind classifies a parameter definition.
func derivedKind(definition *wire.Column) kind {
	const binaryCollation = 63
	k := kindOf(definition.Type, definition.Unsigned())
	switch {
	case definition.Type == wire.TypeBit:
		return unsigned
	case definition.Type == wire.TypeYear:
		return year
	case k == null: // MariaDB reports this for every parameter
		return unknown
	case k == text && definition.Charset == binaryCollation:
		return blob
	}
	return k
}

// Placeholders describes the n placeholders of a statement. definitions are the parameter
// definitions that a server sent for it, or nil. isTemporal reports whether a column is known to
// have a date or time type; it may be nil.
func Placeholders(
	stmt parse.Statement, n int, definitions []wire.Column, isTemporal func(*parse.ColumnRef) bool,
) []Placeholder {
	f := finder{list: make([]Placeholder, n), marked: make([]bool, n), isTemporal: isTemporal}
	if len(definitions) == n {
		for i := range definitions {
			f.list[i].derived = derivedKind(&definitions[i])
		}
	}
	// The tree omits some clauses, such as window frames. They accept only literals, so their
	// placeholders keep the zero use.
	parse.Walk(stmt, f.visit)
	for _, operand := range props.FilterOperands(stmt) {
		if x, ok := operand.(*parse.Param); ok && x.Index < n {
			f.list[x.Index].isFilterOperand = true
		}
	}
	return f.list
}

// finder assigns a use to each placeholder. A node is visited before its operands, and the first
// use of a placeholder counts.
type finder struct {
	list       []Placeholder
	marked     []bool
	isTemporal func(*parse.ColumnRef) bool
}

func (f *finder) visit(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.Param:
		f.mark(computed, x)
	case *parse.Binary:
		switch x.Op {
		case "=", "<=>", "<>", "<", "<=", ">", ">=", "LIKE", "NOT LIKE":
			f.compare(x.Left, x.Right)
			f.compare(x.Right, x.Left)
		}
	case *parse.InExpr:
		f.mark(compared, x.Expr)
		f.compare(x.Expr, x.List...)
		f.markSubqueryItems(x.Query)
	case *parse.Between:
		f.mark(compared, x.Expr)
		f.compare(x.Expr, x.Low, x.High)
	case *parse.FuncCall:
		f.visitCall(x)
	case *parse.RawExpr: // its grammar is unknown
		f.mark(compared, x.Exprs...)
	case *parse.SelectStmt:
		f.markOrder(x.GroupBy, nil)
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.SetOpStmt:
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.ParenQuery:
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.ValuesStmt:
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.TableStmt:
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.ShowStmt:
		f.markOrder(nil, x.Limit)
	case *parse.DeleteStmt:
		f.markOrder(x.OrderBy, x.Limit)
	case *parse.UpdateStmt:
		f.markOrder(x.OrderBy, x.Limit)
		f.markAssigned(x.Set)
	case *parse.InsertStmt:
		for _, row := range x.Rows {
			for i, e := range row.Values {
				var column parse.ColumnRef
				if i < len(x.Columns) {
					column.Name = x.Columns[i]
				}
				f.markColumnValue(&column, e)
			}
		}
		f.markAssigned(x.Set)
		f.markAssigned(x.OnDuplicate)
		f.markInsertedItems(x.Query)
	case *parse.DDLStmt:
		if x.Query != nil {
			f.markColumns(x.Query)
		}
	case *parse.CallStmt:
		f.mark(stored, x.Args...)
	case *parse.KillStmt:
		f.mark(stored, x.ID)
	case *parse.SetStmt:
		for _, item := range x.Items {
			if item.Var.System { // a user variable takes the type of its value
				f.mark(stored, item.Value)
			}
		}
	}
	return true
}

func (f *finder) visitCall(call *parse.FuncCall) {
	f.markOrder(call.OrderBy, nil)
	switch call.Name {
	// The grammar requires a literal for the counts of window functions, and the planner for the
	// arguments of a function that encodes a sharding key. CAST names the type itself.
	case "NTILE", "UUID_TO_BIN", "UNHEX", "CAST", "CONVERT":
		f.mark(compared, call.Args...)
	case "LAG", "LEAD", "NTH_VALUE":
		if len(call.Args) > 1 {
			f.mark(compared, call.Args[1])
		}
	}
}

// compare marks the placeholders among values, which are compared with other.
func (f *finder) compare(other parse.Expr, values ...parse.Expr) {
	for _, e := range values {
		row, isRow := e.(*parse.Tuple)
		otherRow, otherIsRow := other.(*parse.Tuple)
		if isRow && otherIsRow && len(row.Items) == len(otherRow.Items) {
			for i, item := range row.Items {
				f.compare(otherRow.Items[i], item)
			}
			continue
		}
		if subquery, ok := e.(*parse.Subquery); ok {
			f.markSubqueryItems(subquery.Query)
		}
		// A date is compared with a temporal column like its string, by which the planner can
		// route. Without a derived type, only the catalog can tell that the column is one.
		p := f.placeholder(e)
		column, isColumn := other.(*parse.ColumnRef)
		isUntyped := p != nil && f.list[p.Index].derived == unknown
		canLookUp := isColumn && f.isTemporal != nil
		if isUntyped && canLookUp && f.isTemporal(column) {
			f.mark(stored, e)
			continue
		}
		f.mark(compared, e)
	}
}

func (f *finder) markOrder(order []parse.OrderItem, limit *parse.Limit) {
	for _, item := range order {
		f.mark(sortKey, item.Expr)
	}
	if limit != nil {
		f.mark(rowCount, limit.Count, limit.Offset)
	}
}

func (f *finder) markAssigned(list []parse.Assignment) {
	for i := range list {
		f.markColumnValue(&list[i].Column, list[i].Value)
	}
}

func (f *finder) markInsertedItems(query parse.Query) {
	switch x := query.(type) {
	case *parse.ParenQuery:
		f.markInsertedItems(x.Query)
	case *parse.SelectStmt:
		for _, item := range x.Items {
			if p := f.placeholder(item.Expr); p != nil {
				f.list[p.Index].isInsertedItem = true
			}
		}
	}
}

// markSubqueryItems sets isSubqueryItem in a compared query, which may be nil.
func (f *finder) markSubqueryItems(query parse.Query) {
	switch x := query.(type) {
	case *parse.ParenQuery:
		f.markSubqueryItems(x.Query)
	case *parse.SelectStmt:
		for _, item := range x.Items {
			if p := f.placeholder(item.Expr); p != nil && len(x.From) == 0 {
				f.list[p.Index].isSubqueryItem = true
			}
		}
	}
}

// markColumnValue marks e as the value of a column, whose name is empty if it is unknown.
func (f *finder) markColumnValue(column *parse.ColumnRef, e parse.Expr) {
	f.mark(stored, e)
	if p := f.placeholder(e); p != nil {
		f.list[p.Index].isColumnValue = true
		f.list[p.Index].mayBeNumeric = column.Name.Name != "" && f.isTemporal != nil && !f.isTemporal(column)
	}
}

// mark sets the use of those expressions that are placeholders, or rows of them.
func (f *finder) mark(u use, list ...parse.Expr) {
	for _, e := range list {
		if row, ok := e.(*parse.Tuple); ok {
			f.mark(u, row.Items...)
		}
		if p := f.placeholder(e); p != nil && !f.marked[p.Index] {
			f.list[p.Index].use = u
			f.marked[p.Index] = true
		}
	}
}

// placeholder returns e without parentheses if it is a placeholder, and otherwise nil.
func (f *finder) placeholder(e parse.Expr) *parse.Param {
	switch x := e.(type) {
	case *parse.Paren:
		return f.placeholder(x.Expr)
	case *parse.Param:
		if x.Index < len(f.list) {
			return x
		}
	}
	return nil
}
