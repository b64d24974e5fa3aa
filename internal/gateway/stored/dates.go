package stored

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// An irregular date has a zero part, or does not exist. A variable can hold one under any SQL mode,
// but no constant of its type can unless the mode allows such dates. datum.literal therefore
// returns a string or a number for it, which only some contexts read as they would read the date.

func isIrregularDate(d datum) bool { return d.typ != nil && !exact.Comparable(d.data, d.typ) }

func hasDate(t *catalog.Type) bool { return t.Kind == value.KindDate || t.Kind == value.KindDateTime }

// place is the context of a value.
type place struct {
	// sql is nil for an assignment to a variable.
	sql *program.SQL
	at  parse.Span
	use program.Use
	// column is the type that the value is stored in or compared with, or nil.
	column *catalog.Type
	// showsItems is as in environment.
	showsItems bool
}

// withDateType returns d, or a constant of its type if d is an irregular date. It fails if the SQL
// mode allows no such constant, and the context is not known to do without one.
func (r *Runner) withDateType(d datum, c place) (datum, error) {
	if !isIrregularDate(d) {
		return d, nil
	}
	dialect, err := r.vars.Dialect()
	if err != nil {
		return d, err
	}
	forbidsZero, forbidsZeroPart := dialect.HasMode("NO_ZERO_DATE"), dialect.HasMode("NO_ZERO_IN_DATE")
	text := string(d.data)
	isZero := strings.Trim(text, "0-:. ") == ""
	var hasConstant bool
	switch {
	case isZero:
		hasConstant = !forbidsZero
	// For a zero date with a time, a server applies one mode to a string and the other to a column.
	case strings.HasPrefix(text, "0000-00-00"):
		if forbidsZero != forbidsZeroPart {
			return d, errIrregularDate()
		}
		hasConstant = !forbidsZero
	case strings.Contains(text, "-00"):
		hasConstant = !forbidsZeroPart
	default:
		isInYearZero := strings.HasPrefix(text, "0000") && exact.Comparable([]byte("0001"+text[4:]), d.typ)
		hasConstant = isInYearZero || dialect.HasMode("ALLOW_INVALID_DATES")
	}
	switch {
	case c.columnReadsText(), c.use == program.Stored && d.isCopiedAsDigits(c.column, r.mariaDB):
		return d, nil
	case hasConstant && d.typ.Kind == value.KindDate:
		return datum{data: fmt.Appendf(nil, "CAST('%s' AS DATE)", text)}, nil
	case hasConstant:
		return datum{data: fmt.Appendf(nil, "CAST('%s' AS DATETIME(%d))", text, d.typ.Scale)}, nil
	case c.sql != nil && r.ignoresDateType(c):
		return d, nil
	case c.sql != nil && isZero && !r.mariaDB:
		return dayZero(d.typ, c)
	}
	return d, errIrregularDate()
}

// dayZero returns an expression for the zero date of a type under MySQL's NO_ZERO_DATE, which is a
// part of its default mode. FROM_DAYS(0) is that date for a caller that accepts one, and NULL for
// any other, whereas a column gives it to both. dayZero fails unless the caller is known to accept
// it.
func dayZero(t *catalog.Type, c place) (datum, error) {
	const date = "FROM_DAYS(0)"
	if isArgument(c.sql.Tree, c.at, constructsJSON) && t.Kind == value.KindDateTime {
		return datum{data: []byte("COALESCE(" + date + ", CAST(NULL AS DATETIME))")}, nil
	}
	// These have the same result for the zero DATE and the zero DATETIME.
	acceptsZero := func(function string, position int) bool {
		switch function {
		case "YEAR", "MONTH", "DAY", "DAYOFMONTH", "HOUR", "MINUTE", "SECOND", "TO_DAYS", "DATEDIFF", "TIMESTAMPDIFF":
			return true
		case "DATE_FORMAT":
			return position == 0
		case "UNIX_TIMESTAMP": // its result has the decimals of its argument
			return t.Scale == 0
		}
		return constructsJSON(function, position)
	}
	if isArgument(c.sql.Tree, c.at, acceptsZero) || isComparedAsDate(c.sql, c.at) {
		return datum{data: []byte(date)}, nil
	}
	return datum{}, errIrregularDate()
}

// isComparedAsDate reports whether the expression at a place is compared only with values for which
// a DATE is as good as a DATETIME. That is not so for JSON, for example.
func isComparedAsDate(s *program.SQL, at parse.Span) bool {
	var operands []parse.Expr
	switch x := parentOf(s.Tree, at).(type) {
	case *parse.Binary:
		if isComparison(x) {
			operands = []parse.Expr{x.Left, x.Right}
		}
	case *parse.Between:
		operands = []parse.Expr{x.Expr, x.Low, x.High}
	}
	isInDoubt := func(e parse.Expr) bool {
		if v := variableAt(s, e); v != nil {
			return v.Type == nil || !hasDate(v.Type)
		}
		switch x := semantics.Unparen(e).(type) {
		case *parse.Literal:
			return false
		case *parse.FuncCall:
			clocks := []string{"NOW", "CURRENT_TIMESTAMP", "UTC_TIMESTAMP", "CURDATE", "CURRENT_DATE"}
			return !slices.Contains(clocks, x.Name)
		}
		return true
	}
	return operands != nil && !slices.ContainsFunc(operands, isInDoubt)
}

func errIrregularDate() error {
	return refuse("this use of a zero or invalid date that the SQL mode rejects")
}

// columnReadsText reports whether the column takes what datum.literal returns as it takes the date.
func (c place) columnReadsText() bool {
	t := c.column
	if t == nil {
		return false
	}
	isNumber := isInteger(t) || isFloating(t) || t.Kind == value.KindDecimal
	convertsAlike := isNumber || t.Kind == value.KindString || t.Kind == value.KindBytes
	return hasDate(t) || c.use == program.Stored && convertsAlike
}

// ignoresDateType reports whether an expression is known to have the same result for what
// datum.literal returns as for the date.
func (r *Runner) ignoresDateType(c place) bool {
	// A choice has the common type of its results, which only a string among them decides.
	around := parentOf(c.sql.Tree, c.at)
	if results, passesOn := resultsOf(around); results != nil {
		isResult := func(e parse.Expr) bool { return semantics.Unparen(e).Range() == c.at }
		isString := slices.ContainsFunc(results, isResult) && slices.ContainsFunc(results, isStringLiteral)
		if !isString || !passesOn || r.mariaDB {
			return isString
		}
		_, isItem := parentOf(c.sql.Tree, around.Range()).(*parse.SelectStmt)
		return isItem || r.isReadAsString(c.sql, around.Range(), c.showsItems)
	}
	switch parent := around.(type) {
	case *parse.IsExpr:
		return parent.What == "NULL"
	case *parse.SelectStmt:
		if parent.Having != nil { // it can compare the item
			return false
		}
	case *parse.Binary:
		// MySQL adds an interval to a variable with the 31st of February, but not to a string.
		_, followsInterval := parent.Left.(*parse.Interval)
		if followsInterval || addsInterval(parent) && !r.mariaDB {
			return false
		}
		if c.use == program.Operand { // MariaDB compares a date and a number as dates
			return !r.mariaDB || !isComparison(parent)
		}
	}
	return c.use == program.General && r.isReadAsString(c.sql, c.at, c.showsItems)
}

func isStringLiteral(e parse.Expr) bool {
	lit, ok := e.(*parse.Literal)
	return ok && lit.Kind == parse.LitString
}

// placeOf returns the place of a variable with the value d. Where it matters, a date that is a
// whole item of a query counts as stored in the column or variable that receives the item.
func (r *Runner) placeOf(d datum, s *program.SQL, ref program.Ref, env environment) (place, error) {
	c := place{sql: s, at: ref.Span, use: ref.Use, column: r.columnOf(s.Tree, ref), showsItems: env.showsItems}
	// MySQL copies the digits of a variable into an integer or a YEAR; see datum.timeSQL.
	mayCopyDigits := d.typ != nil && isTemporal(d.typ) && !r.mariaDB
	if d.isNull() || !mayCopyDigits && !isIrregularDate(d) {
		return c, nil
	}
	query, position := itemAt(s.Tree, ref.Span)
	if query == nil || query.Having != nil {
		return c, nil
	}
	receiver, err := r.receiverOf(s, query, position, env)
	if errcode.Has(err, errcode.Unsupported) { // the receiver is unknown
		return c, nil
	}
	if receiver == nil {
		return c, err
	}
	if isIrregularDate(d) || isInteger(receiver) || receiver.Kind == value.KindYear {
		c.use, c.column = program.Stored, receiver
	}
	return c, nil
}
