package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// An ENUM or SET is its text in one context and its number in another. No literal is both, so the
// gateway must find out which of them a server would read.

// memberUse returns program.Operand if t is an ENUM or SET, and a server reads the variable or
// call at a place as a number. Otherwise it returns program.General.
func (r *Runner) memberUse(t *catalog.Type, s *program.SQL, at parse.Span, env environment) (program.Use, error) {
	if t == nil || t.Kind != value.KindEnum && t.Kind != value.KindSet {
		return program.General, nil
	}
	parent := parentOf(s.Tree, at)
	if isCondition(parent, at) || r.computesWith(parent, s, at) {
		return program.Operand, nil
	}
	compared := comparedWith(parent, at)
	if len(compared) == 0 && !r.readsMemberAsText(parent, s, at) {
		return program.General, errUnknownMemberUse()
	}
	hasNumber, hasOtherType := false, false
	for _, other := range compared {
		otherType, err := r.comparedType(s, other, env)
		if err != nil {
			return program.General, err
		}
		if takesNumber(otherType) {
			hasNumber = true
		} else if otherType.Base != "null" {
			hasOtherType = true
		}
	}
	// BETWEEN compares all its operands in one way, but IN and CASE choose the way for each item.
	if _, isBetween := parent.(*parse.Between); !isBetween && hasNumber && hasOtherType {
		return program.General, refuse("a comparison of an ENUM or SET with a list of both numbers and strings")
	}
	if !hasNumber {
		return program.General, nil
	}
	// NULLIF compares the number of its first argument, but returns the text.
	if _, isNullIf := parent.(*parse.FuncCall); isNullIf {
		return program.General, errUnknownMemberUse()
	}
	return program.Operand, nil
}

func errUnknownMemberUse() error {
	return errcode.New(errcode.Unsupported,
		"an ENUM or SET in this expression, in stored code that the gateway runs,",
		"write CONCAT(value) for its text, or value + 0 for its number")
}

// readsMemberAsText reports whether parent is known to read the text of an ENUM or SET at a place.
func (r *Runner) readsMemberAsText(parent parse.Node, s *program.SQL, at parse.Span) bool {
	switch x := parent.(type) {
	case *parse.Tuple, *parse.Interval:
		return false
	case *parse.FuncCall:
		// These choose among their arguments, or ask all of them for text.
		functions := []string{
			"IF", "IFNULL", "COALESCE", "ISNULL", "COUNT", "MIN", "MAX", "GROUP_CONCAT", "CAST", "CONVERT", "HEX",
			"TRIM", "LTRIM", "RTRIM", "UCASE", "LCASE", "SHA", "COLLATION", "CHARSET", "COERCIBILITY",
			"JSON_OBJECT", "JSON_ARRAY", "JSON_SET", "JSON_INSERT", "JSON_REPLACE", "JSON_ARRAY_APPEND", "JSON_QUOTE",
		}
		if props.IsStored(x, r.back.Mode) {
			return true // computesWith has checked the parameter
		}
		isCastToNumber := (x.Name == "CAST" || x.Name == "CONVERT") &&
			parse.Lexemes(s.Text[at.End:x.End], r.back.Mode).Has("DECIMAL", "DOUBLE", "FLOAT", "REAL", "YEAR")
		isSplit := x.Name == "SUBSTRING_INDEX" && at.End <= x.Args[0].Range().End
		isListed := slices.Contains(functions, x.Name) && !isCastToNumber
		return isListed || isSplit || r.isReadAsString(s, at, false)
	}
	return true
}

// isCondition reports whether parent asks if its operand at a place is true.
func isCondition(parent parse.Node, at parse.Span) bool {
	isAt := func(e parse.Expr) bool { return e != nil && semantics.Unparen(e).Range() == at }
	switch x := parent.(type) {
	case *parse.IsExpr:
		return x.What == "TRUE" || x.What == "FALSE"
	case *parse.CaseExpr:
		return x.Operand == nil && slices.ContainsFunc(x.Whens, func(when parse.When) bool { return isAt(when.Cond) })
	case *parse.FuncCall:
		return x.Name == "IF" && isAt(x.Args[0])
	case *parse.SelectStmt:
		return isAt(x.Where) || isAt(x.Having)
	case *parse.UpdateStmt:
		return isAt(x.Where)
	case *parse.DeleteStmt:
		return isAt(x.Where)
	case *parse.JoinExpr:
		return isAt(x.On)
	}
	return false
}

// hasNumericParameter reports whether a call of a stored function passes the argument at a place to
// a parameter of a numeric type.
func (r *Runner) hasNumericParameter(call *parse.FuncCall, at parse.Span) bool {
	database := r.databaseOf(parse.TableName{Schema: call.Schema})
	def := r.back.Route.Snapshot().Catalog.Database(database).Function(call.Name)
	i := slices.IndexFunc(call.Args, func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at })
	isKnown := def != nil && i >= 0 && i < len(def.Params)
	return isKnown && takesNumber(&def.Params[i].Type)
}

// computesWith reports whether parent reads its operand at a place as a number, whatever its type.
func (r *Runner) computesWith(parent parse.Node, s *program.SQL, at parse.Span) bool {
	switch x := parent.(type) {
	case *parse.Unary:
		return x.Op != "BINARY"
	case *parse.Binary:
		operators := []string{"+", "-", "*", "/", "DIV", "MOD", "AND", "OR", "XOR", "|", "&", "^", "<<", ">>"}
		return slices.Contains(operators, x.Op) && !addsInterval(x)
	case *parse.FuncCall:
		functions := []string{
			"ABS", "SIGN", "ROUND", "FLOOR", "CEIL", "CEILING", "TRUNCATE", "MOD", "SQRT", "POW", "POWER", "SUM", "AVG",
		}
		if props.IsStored(x, r.back.Mode) {
			return r.hasNumericParameter(x, at)
		}
		takesText := slices.Contains([]string{"HEX", "CAST", "CONVERT"}, x.Name)
		isInteger := !takesText && r.isReadAsInteger(s, at)
		return slices.Contains(functions, x.Name) || isInteger
	}
	return false
}

// comparedWith returns the expressions with which parent compares its operand at a place.
func comparedWith(parent parse.Node, at parse.Span) []parse.Expr {
	var operands []parse.Expr
	isAt := func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at }
	switch x := parent.(type) {
	case *parse.Binary:
		// For the rows of a subquery, as with IN, a server keeps only the text of the left side.
		if rows, ok := x.Right.(*parse.Subquery); ok && (rows.Kind == "ANY" || rows.Kind == "ALL") {
			return nil
		}
		operands = comparedPair(x)
	case *parse.FuncCall:
		operands = slices.Clone(comparedPair(x))
	case *parse.Between:
		operands = []parse.Expr{x.Expr, x.Low, x.High}
	case *parse.InExpr:
		operands = append([]parse.Expr{x.Expr}, x.List...)
	case *parse.CaseExpr:
		if x.Operand == nil {
			return nil
		}
		operands = []parse.Expr{x.Operand}
		for _, when := range x.Whens {
			operands = append(operands, when.Cond)
		}
	}
	_, isBetween := parent.(*parse.Between)
	switch i := slices.IndexFunc(operands, isAt); {
	case i < 0:
		return nil
	case i == 0, isBetween:
		return slices.Delete(operands, i, i+1)
	}
	return operands[:1]
}

// comparedType returns a type that is a number if the expression e of s is one. It asks a server
// unless the text of e shows that.
func (r *Runner) comparedType(s *program.SQL, e parse.Expr, env environment) (*catalog.Type, error) {
	if v := variableAt(s, e); v != nil {
		return v.Type, nil
	}
	if r.isString(s, e) {
		return textType(), nil
	}
	if d, isKnown := r.known(s, e, env); isKnown && d.typ != nil {
		return d.typ, nil
	}
	pieces := []any{"SELECT ", e.Range()}
	namesColumn := contains(e, func(n parse.Node) bool {
		name, isName := n.(*parse.ColumnRef)
		return isName && variableAt(s, name) == nil
	})
	if from := tablesAround(s.Tree, e.Range()); namesColumn && len(from) > 0 {
		pieces = append(pieces, " FROM ", parse.Span{Start: from[0].Range().Start, End: from[len(from)-1].Range().End})
	}
	query, err := r.derive(s, pieces...)
	if err != nil {
		return nil, err
	}
	// The statement itself raises the conditions of e.
	defer r.session.SetLast(r.session.Last())
	defer func(raised int) { r.raised = r.raised[:raised] }(len(r.raised))
	col, err := r.describe(query, env)
	// For example, e can name a column of an outer query.
	if err != nil && isAboutRows(err) {
		return nil, refuse("a comparison of an ENUM or SET with an expression whose type the gateway cannot find")
	}
	if err != nil {
		return nil, err
	}
	return typeOf(col), nil
}

// tablesAround returns the tables of the innermost query or write that has some and contains a
// place, or nil.
func tablesAround(tree parse.Statement, at parse.Span) (tables []parse.TableExpr) {
	parse.Walk(tree, func(n parse.Node) bool {
		if span := n.Range(); span.Start > at.Start || span.End < at.End || span == at {
			return false
		}
		switch x := n.(type) {
		case *parse.SelectStmt:
			if len(x.From) > 0 {
				tables = x.From
			}
		case *parse.UpdateStmt:
			tables = x.Tables
		case *parse.DeleteStmt:
			tables = x.From
		}
		return true
	})
	return tables
}
