package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A write that the gateway takes apart replaces some operands of an assignment with constants. A
// constant has the value of a column, but not always its format or the strength of its collation.
// This file finds out which of those the assignment depends on.

// useKind is what an assignment takes from one of its operands.
type useKind uint8

const (
	anyUse      useKind = iota // possibly the whole type
	numberUse                  // the value as a number, or as a condition
	comparedUse                // the value, which is compared with a number
	copiedUse                  // the text, which becomes a part of the result
)

// operandUse describes the context of one operand.
type operandUse struct {
	kind   useKind
	reader plan.Reader
	// within is, for anyUse, the innermost enclosing expression that has another kind of use. The
	// type of the operand cannot matter outside it.
	within parse.Node
	// setsScale is true within the second argument of ROUND or TRUNCATE, if the format of the
	// result matters. A constant there decides the number of decimals, but a column does not.
	setsScale bool
	// mayBeParsed is as in plan.ValueUse.
	mayBeParsed bool
	// isConverted is true within a comparison for which analysis.convertsConstants is true.
	isConverted bool
	// mayBeInteger is true if the operand may be read as an integer. MySQL rounds a FLOAT column,
	// but cuts off the fraction of a constant of that type.
	mayBeInteger bool
}

func (u operandUse) takesNumber() bool { return u.kind == numberUse || u.kind == comparedUse }

// operandUses returns the context of each node of an assigned value. target is the type of the
// assigned column, and may be nil. isNumber reports whether an expression is known to be a number.
// typeOf is as for needsColumn.
func (a *analysis) operandUses(
	assigned parse.Expr, target *catalog.Type,
	isNumber func(parse.Expr) bool, typeOf func(parse.Node) *catalog.Type,
) map[parse.Node]operandUse {
	uses := map[parse.Node]operandUse{assigned: {kind: copiedUse}}
	if target != nil && storesNumbers(target) {
		uses[assigned] = operandUse{kind: numberUse}
	}
	mark := func(use operandUse, operands ...parse.Expr) {
		for _, e := range operands {
			uses[e] = use
		}
	}
	// The walk visits an expression before its operands.
	a.b.walk(assigned, func(n parse.Node) bool {
		own := uses[n]
		other := operandUse{
			within: cmp.Or(own.within, n), setsScale: own.setsScale, mayBeParsed: own.mayBeParsed || a.mayParse(n),
			mayBeInteger: own.mayBeInteger && len(chosenOperands(n)) > 0 || !keepsFractions(n),
			isConverted:  own.isConverted,
		}
		parse.Walk(n, func(operand parse.Node) bool {
			if operand != n {
				uses[operand] = other
			}
			return operand == n
		})
		mark(operandUse{kind: numberUse}, conditionsOf(n)...)
		if compared := comparedOperands(n); slices.ContainsFunc(compared, isNumber) {
			mark(operandUse{kind: comparedUse}, compared...)
		}
		if compared := matchedOperands(n); a.convertsConstants(compared, isNumber, typeOf) {
			mark(operandUse{within: n, isConverted: true}, compared...)
		}
		if x, ok := n.(*parse.Collate); ok { // it replaces the operand's own collation
			mark(operandUse{kind: copiedUse}, x.Expr)
		}
		// Beside a string, a number is first converted to its text.
		choosesNumber := !choosesString(a.Unit, n) && !mixesBits(chosenOperands(n), isNumber, typeOf)
		if own.kind == copiedUse || own.takesNumber() && choosesNumber {
			mark(own, chosenOperands(n)...)
		}
		if decimals := variableDecimals(n); decimals != nil && !own.takesNumber() {
			mark(operandUse{within: n, setsScale: true}, decimals)
		}
		if own.takesNumber() {
			mark(own, arithmeticOperands(n, isNumber)...)
		}
		if call, ok := n.(*parse.FuncCall); ok && own.kind == copiedUse && isConcatenation(call) {
			mark(own, call.Args...)
		}
		return true
	})
	readers := a.readers(assigned, isNumber, typeOf)
	for n, use := range uses {
		use.reader = readers[n]
		uses[n] = use
	}
	return uses
}

// mixesBits reports whether operands has a BIT column, and a function that is not known to return a
// number. Beside a string, the BIT would be read as its bytes.
func mixesBits(operands []parse.Expr, isNumber func(parse.Expr) bool, typeOf func(parse.Node) *catalog.Type) bool {
	var hasBits, hasUnknown bool
	for _, e := range operands {
		e = semantics.Unparen(e)
		_, isLiteral := e.(*parse.Literal)
		if t := typeOf(e); t != nil {
			hasBits = hasBits || t.Kind == value.KindBit
		} else if !isLiteral && !isNumber(e) {
			hasUnknown = true
		}
	}
	return hasBits && hasUnknown
}

// keepsFractions reports whether n is known to read no operand as an integer.
func keepsFractions(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.Unary:
		return x.Op != "~"
	case *parse.Binary:
		if slices.Contains([]string{"+", "-", "*", "/"}, x.Op) {
			return true
		}
	case *parse.FuncCall:
		if isConcatenation(x) || slices.Contains([]string{"ABS", "GREATEST", "LEAST", "ROUND", "NULLIF"}, x.Name) {
			return true
		}
	}
	return len(chosenOperands(n)) > 0 || len(matchedOperands(n)) > 0
}

// matchedOperands returns the operands that a comparison, BETWEEN or IN compares with each other.
func matchedOperands(n parse.Node) (operands []parse.Expr) {
	switch n.(type) {
	case *parse.Between, *parse.InExpr:
		parse.Walk(n, func(operand parse.Node) bool {
			if e, ok := operand.(parse.Expr); ok && operand != n {
				operands = append(operands, e)
			}
			return operand == n
		})
		return operands
	}
	return comparedOperands(n)
}

// mayParse reports whether n may derive the type of its result from the text of a constant operand.
func (a *analysis) mayParse(n parse.Node) bool {
	call, ok := n.(*parse.FuncCall)
	if !ok {
		_, isAmount := n.(*parse.Interval)
		return isAmount || slices.ContainsFunc(arithmeticOperands(n, a.isNumber), isInterval)
	}
	switch call.Name {
	case "CAST", "CONVERT", "GREATEST", "LEAST", "NULLIF", "VALUES", "VALUE", "REPLACE", "INSERT", "REVERSE", "REPEAT",
		"LPAD", "RPAD", "LTRIM", "RTRIM", "LCASE", "UCASE", "MID", "SUBSTRING_INDEX", "LOCATE", "INSTR", "STRCMP",
		"ELT", "QUOTE", "MD5", "SHA1", "SHA2", "UNHEX", "TO_BASE64", "FROM_BASE64", "REGEXP_REPLACE", "REGEXP_SUBSTR",
		"COLLATION", "CHARSET":
		return false
	}
	hasOwnType := a.TypeOf(call).Class != semantics.Unknown || props.IsStored(call, a.b.env.Mode)
	operands := slices.Concat(chosenOperands(n), arithmeticOperands(n, a.isNumber))
	return !hasOwnType && len(operands) == 0 && !strings.HasPrefix(call.Name, "JSON_")
}

// valueUse describes the context of n, which is a part of the value for a column of type target.
// column is the type of n if that is a column. Both types may be nil.
func (a *analysis) valueUse(
	n parse.Node, use operandUse, assigned parse.Expr, column, target *catalog.Type,
) plan.ValueUse {
	out := plan.ValueUse{
		Role: plan.RoleOperand, Reader: use.reader, Target: target, Column: column, MayBeParsed: use.mayBeParsed,
		IsPlain: column != nil, ShowsFraction: column != nil, IsMySQLColumn: column != nil && !a.b.env.Mode.MariaDB,
	}
	if e, ok := n.(parse.Expr); ok && column == nil {
		out.IsPlain, out.ShowsFraction = isPlain(a.Unit, e), showsFraction(a.Unit, e)
	}
	switch {
	case n == parse.Node(semantics.Unparen(assigned)):
		out.Role, out.Reader = plan.RoleStored, plan.ReadToStore
		out.IsMySQLCopy = out.IsMySQLColumn
	case a.mayChoose(assigned, n):
		out.Role = plan.RoleChosen
	case use.takesNumber():
		out.Role = plan.RoleNumber
	}
	return out
}

// mayChoose reports whether e may return the value of its part n.
func (a *analysis) mayChoose(e parse.Expr, n parse.Node) bool {
	operands := chosenOperands(e)
	a.Meter.Scan(len(operands))
	return parse.Node(e) == n ||
		slices.ContainsFunc(operands, func(operand parse.Expr) bool { return a.mayChoose(operand, n) })
}

func isConcatenation(call *parse.FuncCall) bool {
	return call.Name == "CONCAT" || call.Name == "CONCAT_WS"
}

// variableDecimals returns the second argument of ROUND or TRUNCATE if it reads a column, or nil.
func variableDecimals(n parse.Node) (decimals parse.Expr) {
	call, ok := n.(*parse.FuncCall)
	if !ok || !rounds(call) || len(call.Args) != 2 {
		return nil
	}
	parse.Walk(call.Args[1], func(n parse.Node) bool {
		if _, ok := n.(*parse.ColumnRef); ok {
			decimals = call.Args[1]
		}
		return decimals == nil
	})
	return decimals
}

func rounds(call *parse.FuncCall) bool { return call.Name == "ROUND" || call.Name == "TRUNCATE" }

// conditionsOf returns the operands of which n only asks whether they are true or NULL.
func conditionsOf(n parse.Node) (conditions []parse.Expr) {
	switch x := n.(type) {
	case *parse.IsExpr:
		return []parse.Expr{x.Expr}
	case *parse.Unary:
		if x.Op == "NOT" || x.Op == "!" {
			return []parse.Expr{x.Expr}
		}
	case *parse.Binary:
		if slices.Contains([]string{"AND", "OR", "XOR"}, x.Op) {
			return []parse.Expr{x.Left, x.Right}
		}
	case *parse.CaseExpr:
		for i := 0; x.Operand == nil && i < len(x.Whens); i++ {
			conditions = append(conditions, x.Whens[i].Cond)
		}
	case *parse.FuncCall:
		if x.Name == "IF" || x.Name == "ISNULL" {
			return x.Args[:min(1, len(x.Args))]
		}
	}
	return conditions
}

// comparedOperands returns the two operands of a comparison, or nil.
func comparedOperands(n parse.Node) []parse.Expr {
	x, ok := n.(*parse.Binary)
	if ok && slices.Contains([]string{"=", "<=>", "<>", "!=", "<", "<=", ">", ">="}, x.Op) {
		return []parse.Expr{x.Left, x.Right}
	}
	return nil
}

// chosenOperands returns the operands of which n returns one, without comparing them.
func chosenOperands(n parse.Node) (results []parse.Expr) {
	switch x := n.(type) {
	case *parse.Paren:
		return []parse.Expr{x.Expr}
	case *parse.Unary:
		if x.Op == "+" { // a server ignores it
			return []parse.Expr{x.Expr}
		}
	case *parse.CaseExpr:
		for _, when := range x.Whens {
			results = append(results, when.Result)
		}
		if x.Else != nil {
			results = append(results, x.Else)
		}
	case *parse.FuncCall:
		switch x.Name {
		case "IF":
			return x.Args[min(1, len(x.Args)):]
		case "COALESCE", "IFNULL":
			return x.Args
		}
	}
	return results
}

// arithmeticOperands returns the operands from which n computes a number.
func arithmeticOperands(n parse.Node, isNumber func(parse.Expr) bool) []parse.Expr {
	switch x := n.(type) {
	case *parse.Unary:
		if slices.Contains([]string{"-", "~"}, x.Op) {
			return []parse.Expr{x.Expr}
		}
	case *parse.Binary:
		if slices.Contains([]string{"+", "-", "*", "/", "%", "DIV", "MOD", "|", "&", "^", "<<", ">>"}, x.Op) {
			return []parse.Expr{x.Left, x.Right}
		}
	case *parse.FuncCall:
		switch x.Name {
		case "ABS", "SIGN", "ROUND", "FLOOR", "CEIL", "CEILING", "TRUNCATE", "MOD", "SQRT", "POW", "POWER":
			return x.Args
		case "GREATEST", "LEAST", "NULLIF": // these compare as strings if one operand is a string
			if !slices.ContainsFunc(x.Args, func(e parse.Expr) bool { return !isNumber(e) }) {
				return x.Args
			}
		}
	}
	return nil
}

// isNumber reports whether e is known to be a number.
func (a *analysis) isNumber(e parse.Expr) bool {
	if c := a.ColumnOf(e); c != nil && c.Type != nil {
		return storesNumbers(c.Type)
	}
	return a.TypeOf(e).Numeric()
}

// needsColumn reports whether an assignment could have another result if the constant from
// exact.AppendOperand replaced a column of type t. typeOf returns the type of a node that is a
// column, and otherwise nil.
func (a *analysis) needsColumn(t *catalog.Type, use operandUse, typeOf func(parse.Node) *catalog.Type) bool {
	mayBeMariaDBJSON := a.b.env.Mode.MariaDB && t.Base == "longtext" && t.Collation == "utf8mb4_bin"
	switch {
	case use.setsScale, use.isConverted:
		return true
	case use.reader == plan.ReadAsElement && mayBeMariaDBJSON: // it quotes a constant, but no column
		return true
	case t.Kind == value.KindFloat && use.mayBeInteger:
		return true
	case t.Kind == value.KindYear: // a function of a date or time reads it unlike a number
		return use.kind == anyUse
	case use.kind == comparedUse:
		// A server compares FLOAT(M,D) only up to its last decimal.
		return hasFixedScale(t) && t.Kind == value.KindFloat
	case use.kind == numberUse:
		return false
	case hasFixedScale(t), t.Zerofill, t.Kind == value.KindBit:
		return true // no constant has the same text
	case use.kind == copiedUse, t.Collation == "":
		return false
	}
	// The constant's explicit collation would win over that of any other column.
	meetsOtherCollation := false
	a.b.walk(use.within, func(n parse.Node) bool {
		if other := typeOf(n); other != nil && other.Collation != t.Collation {
			isString := other.Collation != "" || other.Kind == value.KindBytes
			meetsOtherCollation = meetsOtherCollation || isString
		}
		return !meetsOtherCollation
	})
	return meetsOtherCollation
}

// hasFixedScale reports whether t is FLOAT(M,D) or DOUBLE(M,D).
func hasFixedScale(t *catalog.Type) bool {
	return t.Length > 0 && (t.Kind == value.KindFloat || t.Kind == value.KindDouble)
}

// columnType returns the type of a node that is a column of a known type, and otherwise nil.
func (a *analysis) columnType(n parse.Node) *catalog.Type {
	if ref, ok := n.(*parse.ColumnRef); ok && a.ColumnOf(ref) != nil {
		return a.ColumnOf(ref).Type
	}
	return nil
}

// resultOf returns the expression that computes e, and the unit that has it. It looks through
// scalar subqueries, derived tables and views.
func resultOf(u *semantics.Unit, e parse.Expr) (*semantics.Unit, parse.Expr) {
	for {
		var query *semantics.Query
		at := 0
		if sub, ok := semantics.Unparen(e).(*parse.Subquery); ok && sub.Kind == "" {
			query = u.Queries[sub.Query]
		} else if c := u.ColumnOf(e); c != nil && c.Source.Kind == semantics.Derived {
			query, at = c.Source.Query, slices.Index(c.Source.Columns, c)
		}
		if query == nil || query.Unparen().Block == nil {
			return u, semantics.Unparen(e)
		}
		query = query.Unparen()
		if at < 0 || at >= len(query.Outputs) || query.Outputs[at].Expr == nil {
			return u, semantics.Unparen(e)
		}
		u, e = query.Unit, query.Outputs[at].Expr
	}
}

// isInexact reports whether the text of n, or of a part of it, may be rounded or may be the label
// of a number.
func isInexact(u *semantics.Unit, n parse.Node) (found bool) {
	parse.Walk(n, func(n parse.Node) bool {
		u.Meter.Work(1)
		switch x := n.(type) {
		case *parse.Binary:
			found = found || x.Op == "/"
		case *parse.FuncCall:
			found = found || x.Name == "AVG" || x.CastType == "FLOAT"
		case *parse.ColumnRef:
			c := u.ColumnOf(x)
			found = found || isFloat(c) || isMember(c)
			if inner, result := resultOf(u, x); !found && result != parse.Expr(x) {
				found = isInexact(inner, result)
			}
		}
		return !found
	})
	return found
}

// computesFraction reports whether e computes or chooses a number that can have decimals. A server
// stores such a number in a string with the digits that it has, and not with those that it shows.
// For example, 0 * 1.5 is shown as 0.0 and stored as 0.
func computesFraction(u *semantics.Unit, e parse.Node) bool {
	if x, ok := e.(*parse.Binary); ok && x.Op == "/" {
		return true
	}
	operands := slices.Concat(chosenOperands(e), arithmeticOperands(e, func(parse.Expr) bool { return true }))
	if call, ok := e.(*parse.FuncCall); ok && rounds(call) {
		return variableDecimals(call) != nil
	}
	readsNumbers := len(chosenOperands(e)) == 0 && !slices.ContainsFunc(operands, isInterval)
	return slices.ContainsFunc(operands, func(operand parse.Expr) bool {
		inner, result := resultOf(u, operand)
		t := inner.TypeOf(result)
		hasDecimals := t.Numeric() && (t.Class != semantics.Exact || t.Scale > 0)
		if c := inner.ColumnOf(result); c != nil && t.Class == semantics.Temporal {
			hasDecimals = readsNumbers && c.Type.Scale > 0 // the fraction of a second
		}
		return hasDecimals || computesFraction(inner, result)
	})
}

func isInterval(e parse.Expr) bool {
	_, ok := e.(*parse.Interval)
	return ok
}
