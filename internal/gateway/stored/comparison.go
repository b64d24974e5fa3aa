package stored

import (
	"bytes"
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A server converts a literal to the type of the column that it is compared with, but not always
// the variable or the function that the literal replaces; see rewrite.Comparison.

// comparedVariables returns the comparisons of columns with the variables of s.
func comparedVariables(s *program.SQL) map[parse.Span][]rewrite.Comparison {
	if len(s.Refs) == 0 {
		return nil
	}
	isReference := map[parse.Span]bool{}
	for _, ref := range s.Refs {
		isReference[ref.Span] = true
	}
	return rewrite.Comparisons(s.Tree, func(n parse.Node) bool { return isReference[n.Range()] })
}

// comparedValue is the value of a variable or a function, with its comparisons in a statement.
type comparedValue struct {
	datum
	tree        parse.Statement
	comparisons []rewrite.Comparison
	// variable is the place of the value if it is a variable's.
	variable parse.Span
	// varies is true for the result of a function that is not declared DETERMINISTIC, or whose
	// arguments depend on the row.
	varies bool
}

// comparedSQL returns an expression that a server compares as it would compare the original of v.
// sql is the literal for v, and is returned unchanged wherever it has the same effect.
func (r *Runner) comparedSQL(v comparedValue, sql string) (string, error) {
	if len(v.comparisons) == 0 || v.typ == nil {
		return sql, nil
	}
	tables := r.tablesOf(v.tree)
	dependsOnLiteral := slices.ContainsFunc(v.comparisons, func(c rewrite.Comparison) bool {
		c.Kind, c.Text = v.typ.Kind, string(v.data)
		if v.isNull() {
			c.Kind = value.KindNull
		}
		return c.DependsOnLiteral(tables)
	})
	// A server would round such a literal to look it up, but never looks up a result that varies.
	mayBeRounded := v.varies && v.typ.Kind != value.KindString && props.HasFraction(string(v.data))
	if !dependsOnLiteral && !mayBeRounded {
		return sql, nil
	}
	if !r.mariaDB {
		if isLikeLiteral, err := v.isConvertedInFilter(tables); isLikeLiteral || err != nil {
			return sql, err
		}
	}
	mayMeet := func(matches func(*catalog.Type) bool) bool {
		return slices.ContainsFunc(v.comparisons, func(c rewrite.Comparison) bool {
			choices, _ := resultsOf(c.Within)
			return (c.Within == nil || choices != nil) && c.MayMeet(tables, matches)
		})
	}
	// MySQL accepts such a day from a local variable in a filter, but from no other expression.
	if !r.mariaDB && isPastEndOfMonth(v.data) {
		// Without its dashes, the value is more likely an ID or an amount.
		hasDashes := bytes.Count(v.data, []byte("-")) >= 2
		if v.meets(tables, hasDate) || hasDashes && mayMeet(hasDate) {
			return "", refuse("a day after the end of its month that is compared with a date column")
		}
	}
	// Beside a date, a YEAR is the start of that year and not a number.
	if v.typ.Kind == value.KindYear {
		switch {
		case !r.mariaDB:
			sql = "CAST(" + sql + " AS YEAR)"
		case mayMeet(isTemporal): // MariaDB has no such cast
			return "", refuse("a YEAR that is compared with a date or time column")
		}
	}
	// MySQL compares a TIME as text with a string that is no literal.
	if v.typ.Kind == value.KindTime && !r.mariaDB {
		sql = "CAST(" + sql + " AS TIME(" + strconv.Itoa(v.typ.Scale) + "))"
	}
	switch {
	case v.varies:
		sql = props.Varying(sql)
		// Beside a date, MySQL takes a string that is no date for a zero date if a function returns
		// it, and for NULL if IF or CASE chooses it.
		if isString := v.typ.Kind == value.KindString || v.typ.Kind == value.KindBytes; isString {
			sql = "CONCAT(" + sql + ")"
		}
		return sql, nil
	case r.mariaDB:
		return sql, nil
	}
	return props.NonConstant(sql), nil
}

// isConvertedInFilter reports whether MySQL converts v as it would a literal, because it is one of
// props.FilterOperands. The error is for the conversions that no literal reproduces.
func (v comparedValue) isConvertedInFilter(tables []*catalog.Table) (bool, error) {
	isVariable := func(e parse.Expr) bool { return e.Range() == v.variable }
	if !slices.ContainsFunc(props.FilterOperands(v.tree), isVariable) {
		return false, nil
	}
	isLongNumber := func(t *catalog.Type) bool { return t.Base == "bigint" || t.Kind == value.KindDecimal }
	meetsLongNumber := v.meets(tables, isLongNumber)
	const exactIntegers = 1 << 53
	number, _ := strconv.ParseFloat(string(v.data), 64) // 0 for other text
	switch v.typ.Kind {
	case value.KindTime:
		if v.meets(tables, hasDate) {
			return false, refuse("a TIME variable that a filter compares with a date column")
		}
	case value.KindString, value.KindBytes: // the server rounds it to a double, and so finds other rows
		if meetsLongNumber && math.Abs(number) >= exactIntegers && !math.IsInf(number, 0) {
			return false, refuse("a string variable with a number beyond 2^53 that a filter compares with a number")
		}
	case value.KindFloat, value.KindDouble:
		return meetsLongNumber, nil
	}
	return false, nil
}

// meets reports whether v is certain to be compared, as it is, with a column whose type matches.
func (v comparedValue) meets(tables []*catalog.Table, matches func(*catalog.Type) bool) bool {
	return slices.ContainsFunc(v.comparisons, func(c rewrite.Comparison) bool {
		return c.Within == nil && c.Meets(tables, matches)
	})
}

// lateDay matches the year, month and day of a text that names one of a month's last days. A time
// may follow.
var lateDay = regexp.MustCompile(
	`^\s*(\d{4}|\d{2})[[:punct:]]*(0?[2469]|11)[[:punct:]]*(29|30|31)(?:\d{6}|\D[\d\s[:punct:]]{0,20})?$`)

// isPastEndOfMonth reports whether text is a date such as 2024-02-31.
func isPastEndOfMonth(text []byte) bool {
	parts := lateDay.FindSubmatch(text)
	if parts == nil {
		return false
	}
	var numbers [3]int
	for i := range numbers {
		numbers[i], _ = strconv.Atoi(string(parts[i+1]))
	}
	year, month, day := numbers[0], time.Month(numbers[1]), numbers[2]
	return time.Date(year, month, day, 0, 0, 0, 0, time.UTC).Month() != month
}

// tablesOf returns the definitions of a statement's tables, with nil for one that may be temporary.
func (r *Runner) tablesOf(tree parse.Statement) (tables []*catalog.Table) {
	parse.Walk(tree, func(n parse.Node) bool {
		if ref, ok := n.(*parse.TableRef); ok {
			// The catalog lacks temporary tables. Any other name that it lacks is a WITH query.
			def := r.tableNamed(ref.Table)
			switch {
			case r.session.HasNamedTemporary(r.databaseOf(ref.Table), ref.Table.Name.Name):
				tables = append(tables, nil)
			case def != nil || r.back.Tx.HasCreatedTemporary():
				tables = append(tables, def)
			}
		}
		return true
	})
	return tables
}
