package props

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// NonConstant returns an expression with the value and the type of sql, which MySQL treats like a
// variable or a parameter: it can look the value up in an index, but does not convert it to the
// type of a column that it is compared with. NOW() has that effect because its value is fixed for
// one execution, and is unknown while the server resolves the statement.
func NonConstant(sql string) string { return "IF(NOW(), " + sql + ", NULL)" }

// AlwaysTrue is a condition that a server must evaluate again for each row.
const AlwaysTrue = "RAND(0) < PI()"

// IsAlwaysTrue reports whether x is AlwaysTrue, with any seed.
func IsAlwaysTrue(x *parse.Binary) bool {
	isBuiltIn := func(e parse.Expr, name string) bool {
		call, ok := e.(*parse.FuncCall)
		if !ok || call.Schema.Name != "" || call.Name != name {
			return false
		}
		return !slices.ContainsFunc(call.Args, func(arg parse.Expr) bool {
			_, isLiteral := arg.(*parse.Literal)
			return !isLiteral
		})
	}
	return x.Op == "<" && isBuiltIn(x.Left, "RAND") && isBuiltIn(x.Right, "PI")
}

// Varying is like NonConstant, but servers of both flavors treat its result like that of a
// nondeterministic function, and cannot look it up in an index.
func Varying(sql string) string { return "IF(" + AlwaysTrue + ", " + sql + ", NULL)" }

// FilterOperands returns the operands of the comparisons that a WHERE, ON or HAVING clause in stmt
// combines with AND, OR and NOT. There, MySQL's optimizer converts a parameter or a local variable
// to the type of a column, although the resolver has not.
func FilterOperands(stmt parse.Node) (operands []parse.Expr) {
	var add func(parse.Expr)
	add = func(condition parse.Expr) {
		switch x := semantics.Unparen(condition).(type) {
		case *parse.Unary:
			if x.Op == "NOT" {
				add(x.Expr)
			}
		case *parse.Binary:
			switch x.Op {
			case "AND", "OR":
				add(x.Left)
				add(x.Right)
			case "=", "<=>", "<>", "<", "<=", ">", ">=":
				operands = append(operands, semantics.Unparen(x.Left), semantics.Unparen(x.Right))
			}
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			add(x.Where)
			add(x.Having)
		case *parse.UpdateStmt:
			add(x.Where)
		case *parse.DeleteStmt:
			add(x.Where)
		case *parse.JoinExpr:
			add(x.On)
		}
		return true
	})
	return operands
}

// IsShortYear reports whether text is a number that a server may read as another one when it
// converts it to YEAR. It takes 20 for 2020, and rounds a fraction.
func IsShortYear(text string) bool {
	const maxShortYear = 99
	n, err := strconv.ParseInt(text, 10, 64)
	return err != nil || n > 0 && n <= maxShortYear
}

// HasFraction reports whether the text of a number or a time ends in decimals that are not all
// zero.
func HasFraction(text string) bool {
	_, decimals, _ := strings.Cut(text, ".")
	return strings.Trim(decimals, "0") != "" && strings.Trim(decimals, "0123456789") == ""
}

// dateFunctions are common functions that return a date, or its text.
var dateFunctions = []string{
	"NOW", "CURRENT_TIMESTAMP", "CURDATE", "CURRENT_DATE", "UTC_DATE", "UTC_TIMESTAMP", "SYSDATE", "LOCALTIME",
	"LOCALTIMESTAMP", "DATE", "TIMESTAMP", "DATE_ADD", "DATE_SUB", "ADDDATE", "SUBDATE", "TIMESTAMPADD", "LAST_DAY",
	"MAKEDATE", "CONVERT_TZ", "FROM_UNIXTIME", "STR_TO_DATE",
}

// ReturnsDate reports whether e is known to return a date or its text, and thus no number. The
// arithmetic on dates can also return a time.
func ReturnsDate(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.Binary:
		_, followsInterval := x.Left.(*parse.Interval)
		_, addsInterval := x.Right.(*parse.Interval)
		return followsInterval || addsInterval
	case *parse.FuncCall:
		isListed := x.Schema.Name == "" && slices.Contains(dateFunctions, x.Name)
		return isListed || x.CastType == "DATE" || x.CastType == "DATETIME"
	}
	return false
}
