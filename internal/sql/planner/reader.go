package planner

import (
	"bytes"
	"slices"
	"strconv"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file lists the operators and functions within which a constant may replace a value from
// another shard. The executor has the types that each plan.Reader accepts. TestOperands in package
// gateway compares both lists with a server, and needs a template for each new entry.

// readerOfOperator has the way in which each listed binary operator reads its operands.
var readerOfOperator = byName(map[plan.Reader][]string{
	plan.ReadAsCondition: {"AND", "OR", "XOR"},
	plan.ReadAsNumber:    {"+", "-", "*", "/", "DIV", "MOD"},
	plan.ReadAsBits:      {"|", "&", "^", "<<", ">>"},
	plan.ReadToCompare:   {"=", "<=>", "<>", "<", "<=", ">", ">="},
	plan.ReadAsString:    {"LIKE", "NOT LIKE", "||"},
	plan.ReadAsDocument:  {"->", "->>"},
})

// readerOfFunction has the listed functions that read all their arguments in one way.
var readerOfFunction = byName(map[plan.Reader][]string{
	plan.ReadAsNumber: {
		"ABS", "SIGN", "ROUND", "TRUNCATE", "FLOOR", "CEIL", "CEILING", "MOD", "SQRT", "POW", "POWER", "EXP", "LN",
	},
	plan.ReadToCompare: {"NULLIF"},
	plan.ReadToRank:    {"GREATEST", "LEAST"},
	plan.ReadAsString: {
		"CONCAT", "CONCAT_WS", "UPPER", "LOWER", "TRIM", "LTRIM", "RTRIM", "REPLACE", "LENGTH", "CHAR_LENGTH",
		"INSTR", "FIND_IN_SET", "MD5", "SHA1",
	},
	plan.ReadAsDate: {"DATE", "YEAR", "MONTH", "DAY", "DATEDIFF", "TIMESTAMPDIFF", "UNIX_TIMESTAMP"},
	plan.ReadAsDocument: {
		"JSON_EXTRACT", "JSON_UNQUOTE", "JSON_MERGE_PATCH", "JSON_MERGE_PRESERVE", "JSON_REMOVE", "JSON_CONTAINS",
		"JSON_LENGTH",
	},
	plan.ReadAsElement: {"JSON_ARRAY", "JSON_OBJECT"},
	plan.ReadToConvert: {"CAST", "CONVERT"},
})

// readersOfArguments has the other listed functions. The last reader also applies to any further
// arguments.
var readersOfArguments = map[string][]plan.Reader{
	"LEFT":              {plan.ReadAsString, plan.ReadAsCount},
	"RIGHT":             {plan.ReadAsString, plan.ReadAsCount},
	"SUBSTR":            {plan.ReadAsString, plan.ReadAsCount},
	"SUBSTRING":         {plan.ReadAsString, plan.ReadAsCount},
	"SUBSTRING_INDEX":   {plan.ReadAsString, plan.ReadAsString, plan.ReadAsCount},
	"LOCATE":            {plan.ReadAsString, plan.ReadAsString, plan.ReadAsCount},
	"LPAD":              {plan.ReadAsString, plan.ReadAsCount, plan.ReadAsString},
	"RPAD":              {plan.ReadAsString, plan.ReadAsCount, plan.ReadAsString},
	"SHA2":              {plan.ReadAsString, plan.ReadAsCount},
	"FROM_UNIXTIME":     {plan.ReadAsCount, plan.ReadAsString},
	"DATE_ADD":          {plan.ReadAsDate, plan.ReadAsCount},
	"DATE_SUB":          {plan.ReadAsDate, plan.ReadAsCount},
	"DATE_FORMAT":       {plan.ReadAsDate, plan.ReadAsString},
	"JSON_SET":          {plan.ReadAsDocument, plan.ReadAsElement},
	"JSON_INSERT":       {plan.ReadAsDocument, plan.ReadAsElement},
	"JSON_REPLACE":      {plan.ReadAsDocument, plan.ReadAsElement},
	"JSON_ARRAY_APPEND": {plan.ReadAsDocument, plan.ReadAsElement},
	"JSON_ARRAY_INSERT": {plan.ReadAsDocument, plan.ReadAsElement},
}

func byName(names map[plan.Reader][]string) map[string]plan.Reader {
	readers := map[string]plan.Reader{}
	for reader, list := range names {
		for _, name := range list {
			readers[name] = reader
		}
	}
	return readers
}

// readerFinder determines the readers of one assigned value.
type readerFinder struct {
	*analysis
	isNumber func(parse.Expr) bool
	typeOf   func(parse.Node) *catalog.Type
	readers  map[parse.Node]plan.Reader
}

// readers returns how each part of an assigned value is read. The result of a listed construct can
// still be a constant, so every part of an unlisted one is plan.ReadOtherwise, however deep it is.
// isNumber and typeOf are as for operandUses.
func (a *analysis) readers(
	assigned parse.Expr, isNumber func(parse.Expr) bool, typeOf func(parse.Node) *catalog.Type,
) map[parse.Node]plan.Reader {
	f := readerFinder{a, isNumber, typeOf, map[parse.Node]plan.Reader{assigned: plan.ReadToStore}}
	// A server converts a constant to such a character set where it would reject a column.
	hasWideText := false
	a.b.walk(assigned, func(n parse.Node) bool {
		t := typeOf(n)
		if ref, ok := n.(*parse.ColumnRef); ok && t == nil && a.ColumnOf(ref) != nil { // it is in a subquery
			t = a.ColumnOf(ref).Type
		}
		hasWideText = hasWideText || isWideText(t)
		return !hasWideText
	})
	if hasWideText || a.mixesTypes(assigned, typeOf) {
		return f.readers
	}
	// The walk visits an expression before its operands.
	a.b.walk(assigned, func(n parse.Node) bool {
		if e, ok := n.(parse.Expr); ok && f.readers[e] != plan.ReadOtherwise {
			f.visit(e)
		}
		return true
	})
	return f.readers
}

func (f readerFinder) mark(reader plan.Reader, operands ...parse.Expr) {
	for _, e := range operands {
		f.readers[e] = reader
	}
}

// visit marks the operands of e, whose own reader is known.
func (f readerFinder) visit(e parse.Expr) {
	own := f.readers[e]
	if f.changesIfConstant(e, own) {
		return
	}
	f.markOperands(e, func(reader plan.Reader, operands ...parse.Expr) {
		if len(operands) == 0 { // a function without arguments
			return
		}
		switch {
		case !mayCompute(own, reader, f.yieldsNumber(e), isCastToDate(e)):
		case reader == plan.ReadToCompare, reader == plan.ReadToRank:
			f.markCompared(reader, operands)
		case reader == plan.ReadToConvert:
			f.mark(f.readerOfCast(e, operands[0]), operands...)
		default:
			f.mark(reader, operands...)
		}
	})
	if isNullTest(e) {
		f.mark(plan.ReadForNull, conditionsOf(e)...)
	} else {
		f.mark(plan.ReadAsCondition, conditionsOf(e)...)
	}
	f.mark(plan.ReadAsCondition, subqueryFilter(e)...)
	// A server drops a plus sign, and then copies its column by special rules.
	_, isPlus := e.(*parse.Unary)
	if chosen := chosenOperands(e); !isPlus && !mixesAddresses(chosen, f.typeOf) {
		f.mark(own, chosen...)
	}
}

// readerOfCast returns the reader of the operand of a CAST. For text, that accepts only the values
// which a server converts without a warning, because it may drop the warning for a constant.
func (f readerFinder) readerOfCast(cast, operand parse.Expr) plan.Reader {
	isText := func(t *catalog.Type) bool { return t.Kind == value.KindString }
	call, _ := cast.(*parse.FuncCall)
	isToDecimal := call != nil && call.CastType == "DECIMAL"
	switch {
	case !slices.ContainsFunc(resultTypes(f.Unit, operand, f.typeOf), isText):
	case isToDecimal: // MySQL drops that warning even for a whole value
		return plan.ReadAsNumber
	case f.readers[cast] == plan.ReadToStore: // the other warnings for a whole value are kept
	case f.yieldsNumber(cast):
		return plan.ReadAsNumber
	case isCastToDate(cast):
		return plan.ReadBesideDate
	}
	return plan.ReadToConvert
}

// changesIfConstant reports whether a server is known to read e in another way once it is constant,
// although both e and its reader are listed.
func (f readerFinder) changesIfConstant(e parse.Expr, own plan.Reader) bool {
	// A server drops the warning for a constant that is no number, which strict mode makes an
	// error.
	if x, ok := e.(*parse.Binary); ok && x.Op == "DIV" {
		return !f.yieldsNumber(x.Left) || !f.yieldsNumber(x.Right)
	}
	call, _ := e.(*parse.FuncCall)
	if !f.b.env.Mode.MariaDB {
		// JSON keeps the type of a binary string, which depends on the length of the column.
		return own == plan.ReadAsElement && call != nil && call.CastType == "BINARY"
	}
	chosen := chosenOperands(e)
	switch own {
	case plan.ReadAsDate: // only a constant string gives the result its own number of decimals
		return slices.ContainsFunc(chosen, func(operand parse.Expr) bool {
			lit, ok := semantics.Unparen(operand).(*parse.Literal)
			return ok && lit.Kind == parse.LitString
		})
	case plan.ReadBesideNumber: // a choice has the text of a member, and not its number
		return slices.ContainsFunc(chosen, func(operand parse.Expr) bool {
			t := f.typeOf(semantics.Unparen(operand))
			return t != nil && (t.Kind == value.KindEnum || t.Kind == value.KindSet)
		})
	case plan.ReadAsString: // the result is cut to a length that leaves no room for escapes
		return call != nil && slices.Contains(readersOfArguments[call.Name], plan.ReadAsElement)
	}
	return false
}

// markCompared marks operands that are compared with each other. Their reader is general unless one
// of them decides the type of the comparison.
func (f readerFinder) markCompared(general plan.Reader, operands []parse.Expr) {
	if first, ok := operands[0].(*parse.Tuple); ok {
		for i := range first.Items {
			var items []parse.Expr
			for _, e := range operands {
				row, ok := e.(*parse.Tuple)
				if !ok || len(row.Items) != len(first.Items) { // a subquery, or an error
					return
				}
				items = append(items, row.Items[i])
			}
			f.markCompared(general, items)
		}
		return
	}
	hasKind := func(kinds ...value.Kind) bool {
		return slices.ContainsFunc(operands, func(e parse.Expr) bool {
			t := f.typeOf(semantics.Unparen(e))
			return t != nil && slices.Contains(kinds, t.Kind)
		})
	}
	switch {
	case f.convertsConstants(operands, f.isNumber, f.typeOf), mixesAddresses(operands, f.typeOf):
	case slices.ContainsFunc(operands, f.isNumber) && slices.ContainsFunc(operands, f.isWordLiteral):
	case slices.ContainsFunc(operands, f.isNumber):
		f.mark(plan.ReadBesideNumber, operands...)
	case hasKind(value.KindTime):
		f.mark(plan.ReadBesideTime, operands...)
	case hasKind(value.KindDate, value.KindDateTime):
		f.mark(plan.ReadBesideDate, operands...)
	default:
		f.mark(general, operands...)
	}
}

// isWordLiteral reports whether e is a string literal that is neither empty nor a plain number.
// Beside a number it raises a warning, which a server may drop if the number is a constant too.
func (f readerFinder) isWordLiteral(e parse.Expr) bool {
	lit, ok := semantics.Unparen(e).(*parse.Literal)
	if !ok || lit.Kind != parse.LitString {
		return false
	}
	f.b.guard(lit.Span) // the plan is only for this value
	text := bytes.Trim(lit.Text(f.b.src), `'"`)
	_, err := strconv.ParseFloat(string(text), 64)
	return len(text) > 0 && (err != nil || bytes.ContainsFunc(text, unicode.IsLetter))
}

// subqueryFilter returns the WHERE condition of a subquery that e is or searches, if there is one.
func subqueryFilter(e parse.Expr) []parse.Expr {
	var query parse.Query
	switch x := e.(type) {
	case *parse.Subquery:
		query = x.Query
	case *parse.InExpr:
		query = x.Query
	}
	if block, ok := query.(*parse.SelectStmt); ok && block.Where != nil {
		return []parse.Expr{block.Where}
	}
	return nil
}

func isCastToDate(e parse.Expr) bool {
	call, ok := e.(*parse.FuncCall)
	return ok && (call.CastType == "DATE" || call.CastType == "DATETIME")
}

// yieldsNumber is like isNumber, but also knows the results of functions of the new row's values.
func (f readerFinder) yieldsNumber(e parse.Expr) bool {
	f.Meter.Work(1)
	if f.isNumber(e) {
		return true
	}
	if call, ok := e.(*parse.FuncCall); ok {
		counting := []string{"UNIX_TIMESTAMP", "LOCATE", "INSTR", "FIND_IN_SET", "JSON_LENGTH", "JSON_CONTAINS"}
		numeric := []string{"SIGNED", "UNSIGNED", "DECIMAL", "DOUBLE"}
		if slices.Contains(counting, call.Name) || slices.Contains(numeric, call.CastType) {
			return true
		}
	}
	if chosen := chosenOperands(e); len(chosen) > 0 {
		return !slices.ContainsFunc(chosen, func(operand parse.Expr) bool { return !f.yieldsNumber(operand) })
	}
	operands := arithmeticOperands(e, f.yieldsNumber)
	return len(operands) > 0 && !slices.ContainsFunc(operands, isInterval)
}

// mayCompute reports whether outer may read an expression that reads constants with inner. The
// expression must have the kind of type that outer expects, because a server converts a constant
// expression in another way than a varying one, and drops its warnings. isNumber and isDate are
// true if the expression is known to have such a type.
func mayCompute(outer, inner plan.Reader, isNumber, isDate bool) bool {
	// The negation of a negative integer is a DECIMAL if it is constant, and so does not overflow.
	if inner == plan.ReadToNegate {
		return outer == plan.ReadToStore
	}
	isOneOf := func(readers ...plan.Reader) bool { return slices.Contains(readers, inner) }
	mayBeNumber := isNumber || isOneOf(plan.ReadAsNumber, plan.ReadAsBits, plan.ReadToCompare, plan.ReadAsArgument)
	switch outer {
	case plan.ReadAsNumber:
		return mayBeNumber || inner == plan.ReadAsDocument
	case plan.ReadToNegate, plan.ReadAsBits, plan.ReadAsCount, plan.ReadAsCondition, plan.ReadBesideNumber:
		return mayBeNumber
	case plan.ReadAsDate, plan.ReadBesideDate, plan.ReadBesideTime:
		return isDate || !isNumber && isOneOf(plan.ReadAsDate, plan.ReadAsCount, plan.ReadToRank)
	case plan.ReadAsDocument:
		return !isNumber && isOneOf(plan.ReadAsDocument, plan.ReadAsElement, plan.ReadAsString)
	}
	return true
}

// mixesAddresses reports whether operands has both a column of MariaDB's UUID, INET4 or INET6 and
// one of another type.
func mixesAddresses(operands []parse.Expr, typeOf func(parse.Node) *catalog.Type) bool {
	var hasAddress, hasOther bool
	for _, e := range operands {
		if t := typeOf(semantics.Unparen(e)); t != nil {
			hasAddress, hasOther = hasAddress || t.Kind == value.KindNull, hasOther || t.Kind != value.KindNull
		}
	}
	return hasAddress && hasOther
}

// isWideText reports whether t, which may be nil, has a character set that does not extend ASCII.
func isWideText(t *catalog.Type) bool {
	return t != nil && slices.Contains([]string{"ucs2", "utf16", "utf16le", "utf32"}, t.Charset)
}

func isNullTest(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.IsExpr:
		return x.What == "NULL"
	case *parse.FuncCall:
		return x.Name == "ISNULL"
	}
	return false
}

// markOperands calls mark for the operands from which n computes its result, if n is listed.
func (a *analysis) markOperands(n parse.Node, mark func(plan.Reader, ...parse.Expr)) {
	switch x := n.(type) {
	case *parse.Unary:
		mark(map[string]plan.Reader{"-": plan.ReadToNegate, "~": plan.ReadAsBits}[x.Op], x.Expr)
	case *parse.Binary:
		rows, isSubquery := x.Right.(*parse.Subquery)
		switch {
		case isSubquery && (rows.Kind == "ANY" || rows.Kind == "ALL"): // as for IN
		case isInterval(x.Left) || isInterval(x.Right):
			mark(plan.ReadAsDate, x.Left, x.Right)
		default:
			mark(readerOfOperator[x.Op], x.Left, x.Right)
		}
	case *parse.Interval:
		mark(plan.ReadAsCount, x.Expr)
	case *parse.Collate:
		mark(plan.ReadToCollate, x.Expr)
	case *parse.Between:
		mark(plan.ReadToCompare, matchedOperands(n)...)
	case *parse.InExpr:
		if x.Query == nil { // a server would convert a constant to the type of the subquery's column
			mark(plan.ReadToCompare, matchedOperands(n)...)
		}
	case *parse.CaseExpr:
		if x.Operand != nil {
			compared := []parse.Expr{x.Operand}
			for _, when := range x.Whens {
				compared = append(compared, when.Cond)
			}
			mark(plan.ReadToCompare, compared...)
		}
	case *parse.FuncCall:
		if props.IsStored(x, a.b.env.Mode) { // a server stores each argument in a typed parameter
			mark(plan.ReadAsArgument, x.Args...)
		} else if x.CastType == "JSON" {
			mark(plan.ReadAsElement, x.Args...)
		} else if readers := readersOfArguments[x.Name]; readers != nil {
			for i, argument := range x.Args {
				mark(readers[min(i, len(readers)-1)], argument)
			}
		} else {
			mark(readerOfFunction[x.Name], x.Args...)
		}
	}
}
