package stored

import (
	"cmp"
	"slices"
	"strings"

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

func isMember(t *catalog.Type) bool {
	return t != nil && (t.Kind == value.KindEnum || t.Kind == value.KindSet)
}

// hasMemberColumn reports whether a node is a table that may have an ENUM or SET column.
func (r *Runner) hasMemberColumn(n parse.Node) bool {
	x, isTable := n.(*parse.TableRef)
	if !isTable {
		return false
	}
	def := r.tableNamed(x.Table)
	return def != nil && slices.ContainsFunc(def.Columns, func(c catalog.Column) bool { return isMember(&c.Type) })
}

// variableUse returns program.Operand if a variable of type t is an ENUM or SET, and a server reads
// it as a number. Otherwise it returns ref.Use.
func (r *Runner) variableUse(t *catalog.Type, s *program.SQL, ref program.Ref, env environment) (program.Use, error) {
	if !isMember(t) {
		return r.stringUse(t, s, ref.Span, ref.Use), nil
	}
	var target *catalog.Type
	var err error
	switch query, position := itemAt(s.Tree, ref.Span); {
	case ref.Use == program.Stored:
		target, err = r.assignedType(s, ref.Column, ref.Position, env)
	case query != nil:
		target, err = r.receiverOf(s, query, position, env)
	case ref.Use == program.General, ref.Use == program.Compared:
		use, err := r.memberUse(t, s, ref.Span, env)
		if use == program.Operand || err != nil {
			return use, err
		}
	}
	if takesNumber(target) {
		return program.Operand, err
	}
	return ref.Use, err
}

// withEnumError returns d, unless it is the error value of an ENUM that a server copies to the ENUM
// parameter of a function. It then returns a string that gives the parameter that value.
func (r *Runner) withEnumError(d datum, s *program.SQL, ref program.Ref, env environment) (datum, error) {
	if !d.isEnumError() {
		return d, nil
	}
	isEnum := func(t *catalog.Type) bool { return t != nil && t.Kind == value.KindEnum }
	// Such a string cannot stand for an item, because other clauses may read its text by an alias.
	if query, position := itemAt(s.Tree, ref.Span); query != nil {
		receiver, err := r.receiverOf(s, query, position, env)
		if isEnum(receiver) {
			err = refuse("a query that copies the invalid value of an ENUM variable to another ENUM")
		}
		return d, err
	}
	call, isArgument := parentOf(s.Tree, ref.Span).(*parse.FuncCall)
	if !isArgument || !props.IsStored(call, r.back.Mode) || !isEnum(r.parameterAt(call, ref.Span)) {
		return d, nil
	}
	literal, err := enumErrorSQL(r.parameterAt(call, ref.Span))
	return textDatum(strings.Trim(literal, "'")), err
}

// itemAt returns the SELECT that has the expression at a place as an item, or nil.
func itemAt(tree parse.Statement, at parse.Span) (_ *parse.SelectStmt, position int) {
	if query, ok := parentOf(tree, at).(*parse.SelectStmt); ok {
		for i, item := range query.Items {
			if !item.Star && semantics.Unparen(item.Expr).Range() == at {
				return query, i
			}
		}
	}
	return nil, 0
}

// receiverOf returns the type to which a server assigns a variable that is an item of a query. It
// is nil if the server takes the text.
func (r *Runner) receiverOf(
	s *program.SQL, query *parse.SelectStmt, position int, env environment,
) (*catalog.Type, error) {
	followsStar := slices.ContainsFunc(query.Items[:position], func(item parse.SelectItem) bool { return item.Star })
	switch x := s.Tree.(type) {
	case parse.Query:
		if onlySelect(x) != query {
			break
		}
		if env.receivers == nil {
			return nil, nil
		}
		if !followsStar && position < len(env.receivers) {
			return env.receivers[position], nil
		}
	case *parse.InsertStmt:
		if x.Query == nil || onlySelect(x.Query) != query || followsStar {
			break
		}
		if position < len(x.Columns) {
			return r.assignedType(s, x.Columns[position].Name, 0, env)
		}
		return r.assignedType(s, "", position, env)
	case *parse.DDLStmt:
		if x.Query != nil && onlySelect(x.Query) == query {
			return nil, nil
		}
	}
	// A server stores the rows of a UNION as text. It may merge any other query into the outer one,
	// which then decides.
	isStoredAsText := contains(s.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SetOpStmt:
			return onlySelect(x.Left) == query || onlySelect(x.Right) == query
		case *parse.Subquery:
			return x.Kind == "EXISTS" && onlySelect(x.Query) == query
		}
		return false
	})
	if isStoredAsText {
		return nil, nil
	}
	return nil, errUnknownMemberUse()
}

// assignedType returns the type of a column that an INSERT or UPDATE assigns. Without a name,
// position counts the columns of the table.
func (r *Runner) assignedType(s *program.SQL, name string, position int, env environment) (*catalog.Type, error) {
	if t := r.columnOf(s.Tree, program.Ref{Use: program.Stored, Column: name, Position: position}); t != nil {
		return t, nil
	}
	item := "*"
	if name != "" {
		item, position = value.Ident(name), 0
	}
	var tables parse.Span
	switch x := s.Tree.(type) {
	case *parse.InsertStmt:
		tables = x.Table.Span
	case *parse.UpdateStmt:
		tables = spanOf(x.Tables)
	default:
		return nil, errUnknownMemberUse()
	}
	return r.describedType(s, position, env, "SELECT "+item+" FROM ", tables)
}

// memberUse returns program.Operand if t is an ENUM or SET, and a server reads the variable or
// call at a place as a number. Otherwise it returns program.General.
func (r *Runner) memberUse(t *catalog.Type, s *program.SQL, at parse.Span, env environment) (program.Use, error) {
	if !isMember(t) {
		return program.General, nil
	}
	parent := parentOf(s.Tree, at)
	if isCondition(parent, at) || r.computesWith(parent, s, at) {
		return program.Operand, nil
	}
	// Where such a choice is used as a number, it depends on MySQL's plan which of the two it gets.
	if !r.mariaDB && passesMemberOn(parent, at) {
		if use, err := r.memberUse(t, s, parent.Range(), env); use == program.Operand || err != nil {
			return program.General, cmp.Or(err, errUnknownMemberUse())
		}
	}
	if err := r.checkSemiJoin(parent, s, at, env); err != nil {
		return program.General, err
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
	if _, isNullIf := parent.(*parse.FuncCall); isNullIf || isRangeOfColumn(parent, s) {
		return program.General, errUnknownMemberUse()
	}
	return program.Operand, nil
}

// passesMemberOn reports whether MySQL may ask the expression at a place for the type for which it
// has asked parent.
func passesMemberOn(parent parse.Node, at parse.Span) bool {
	results, passesOn := resultsOf(parent)
	if call, ok := parent.(*parse.FuncCall); ok && call.Name == "NULLIF" {
		results, passesOn = call.Args[:min(1, len(call.Args))], true
	}
	isAt := func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at }
	return passesOn && slices.ContainsFunc(results, isAt)
}

// isRangeOfColumn reports whether a node compares a column with several values. A server may first
// convert those to the column's type, and does that with the text of an ENUM or SET.
func isRangeOfColumn(n parse.Node, s *program.SQL) bool {
	var subject parse.Expr
	switch x := n.(type) {
	case *parse.Between:
		subject = x.Expr
	case *parse.InExpr:
		if len(x.List) < 2 {
			return false
		}
		subject = x.Expr
	default:
		return false
	}
	_, isName := semantics.Unparen(subject).(*parse.ColumnRef)
	return isName && variableAt(s, subject) == nil
}

// checkSemiJoin refuses an ENUM or SET at a place if a condition looks for it among the numbers of
// a subquery. A server compares its number if it turns the subquery into a join, and otherwise its
// text.
func (r *Runner) checkSemiJoin(parent parse.Node, s *program.SQL, at parse.Span, env environment) error {
	var rows parse.Query
	switch x := parent.(type) {
	case *parse.InExpr:
		rows = x.Query
	case *parse.Binary:
		if subquery, ok := x.Right.(*parse.Subquery); ok && (subquery.Kind == "ANY" || subquery.Kind == "ALL") {
			rows = subquery.Query
		}
	}
	isAround := func(e parse.Expr) bool { return e != nil && e.Range().Start <= at.Start && at.End <= e.Range().End }
	isInCondition := func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			return isAround(x.Where)
		case *parse.UpdateStmt:
			return isAround(x.Where)
		case *parse.DeleteStmt:
			return isAround(x.Where)
		case *parse.JoinExpr:
			return isAround(x.On)
		}
		return false
	}
	if rows == nil || !contains(s.Tree, isInCondition) {
		return nil
	}
	item := itemOf(rows, 0)
	if item == nil {
		return errUnknownMemberUse()
	}
	t, err := r.comparedType(s, item, env)
	if err == nil && takesNumber(t) {
		return errUnknownMemberUse()
	}
	return err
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

// parameterAt returns the type of the parameter to which a call of a stored function passes the
// argument at a place, or nil if it is unknown.
func (r *Runner) parameterAt(call *parse.FuncCall, at parse.Span) *catalog.Type {
	database := r.databaseOf(parse.TableName{Schema: call.Schema})
	def := r.back.Route.Snapshot().Catalog.Database(database).Function(call.Name)
	i := slices.IndexFunc(call.Args, func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at })
	if def == nil || i < 0 || i >= len(def.Params) {
		return nil
	}
	return &def.Params[i].Type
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
			return takesNumber(r.parameterAt(x, at))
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
	if name, ok := semantics.Unparen(e).(*parse.ColumnRef); ok {
		if t := r.columnOf(s.Tree, program.Ref{Use: program.Compared, Column: name.Name.Name}); t != nil {
			return t, nil
		}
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
	if from := tablesAround(s.Tree, e.Range()); namesColumn && from.End > from.Start {
		pieces = append(pieces, " FROM ", from)
	}
	return r.describedType(s, 0, env, pieces...)
}

// describedType asks a server for the type of one column of a query. The pieces are as for derive.
func (r *Runner) describedType(s *program.SQL, position int, env environment, pieces ...any) (*catalog.Type, error) {
	query, err := r.derive(s, pieces...)
	if err != nil {
		return nil, err
	}
	// The statement itself raises the conditions of its expressions.
	defer r.session.SetLast(r.session.Last())
	defer func(raised int) { r.raised = r.raised[:raised] }(len(r.raised))
	env.receivers = nil
	cols, err := r.describe(query, env)
	// For example, an expression can name a column of an outer query.
	lacksColumn := err == nil && position >= len(cols)
	if lacksColumn || err != nil && isAboutRows(err) {
		return nil, refuse("a value whose conversion depends on a type that the gateway cannot find")
	}
	if err != nil {
		return nil, err
	}
	return typeOf(cols[position]), nil
}

func spanOf(tables []parse.TableExpr) parse.Span {
	return parse.Span{Start: tables[0].Range().Start, End: tables[len(tables)-1].Range().End}
}

// tablesAround returns the tables of the innermost query or write that has some and contains a
// place. The span is empty if there are none.
func tablesAround(tree parse.Statement, at parse.Span) (tables parse.Span) {
	parse.Walk(tree, func(n parse.Node) bool {
		if span := n.Range(); span.Start > at.Start || span.End < at.End || span == at {
			return false
		}
		switch x := n.(type) {
		case *parse.SelectStmt:
			if len(x.From) > 0 {
				tables = spanOf(x.From)
			}
		case *parse.UpdateStmt:
			tables = spanOf(x.Tables)
		case *parse.InsertStmt:
			tables = x.Table.Span
		case *parse.DeleteStmt:
			tables = spanOf(x.From)
		}
		return true
	})
	return tables
}
