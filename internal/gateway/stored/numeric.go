package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// MySQL warns if it reads a CHAR or VARCHAR variable as an integer or a DECIMAL that it is not. A
// bare literal warns too, but one with COLLATE does not, and neither does a user variable. Where a
// string is only read as a number, its collation has no effect, so the gateway leaves that out.

// isShortString reports whether t, which may be nil, is CHAR, VARCHAR, BINARY or VARBINARY.
func isShortString(t *catalog.Type) bool {
	isString := t != nil && (t.Kind == value.KindString || t.Kind == value.KindBytes)
	return isString && maxBytes(t) < 0
}

// stringUse returns Operand for a short string that MySQL reads as an integer or a DECIMAL at a
// place, and otherwise use.
func (r *Runner) stringUse(t *catalog.Type, s *program.SQL, at parse.Span, use program.Use) program.Use {
	if r.mariaDB || use != program.General || !isShortString(t) {
		return use
	}
	if isNumber, isCompared := readsExactNumber(s.Tree, at); isNumber && !isCompared {
		return program.Operand
	}
	return use
}

// checkNumericUse refuses the numeric uses of a string on MySQL that no literal reproduces.
func (r *Runner) checkNumericUse(d datum, c place) error {
	if r.mariaDB || d.typ == nil {
		return nil
	}
	isBitAggregate := func(function string, _ int) bool {
		return slices.Contains([]string{"BIT_AND", "BIT_OR", "BIT_XOR"}, function)
	}
	// Without a value, the result has the declared length of the argument.
	if d.typ.Kind == value.KindBytes && isArgument(c.sql.Tree, c.at, isBitAggregate) {
		return refuse("a binary variable as the argument of BIT_AND, BIT_OR or BIT_XOR")
	}
	mayWarn := isShortString(d.typ) && !d.isNull() && mayBeNoNumber(d)
	if !mayWarn {
		return nil
	}
	// The comparison needs the collation, which would suppress the warning.
	if isNumber, isCompared := readsExactNumber(c.sql.Tree, c.at); isNumber && isCompared {
		return refuse("NULLIF of a string that is no integer, where an integer is needed")
	}
	return nil
}

// readsExactNumber reports whether MySQL reads the expression at a place as an integer or a
// DECIMAL. isCompared is true if a NULLIF compares it on the way there.
func readsExactNumber(tree parse.Statement, at parse.Span) (isNumber, isCompared bool) {
	parent := parentOf(tree, at)
	for passesMemberOn(parent, at) {
		isCompared = isCompared || comparedPair(parent) != nil
		at = parent.Range()
		parent = parentOf(tree, at)
	}
	switch x := parent.(type) {
	case *parse.Interval:
		// The other units have several parts, which a server reads from a string.
		units := []string{"MICROSECOND", "SECOND", "MINUTE", "HOUR", "DAY", "WEEK", "MONTH", "QUARTER", "YEAR"}
		isNumber = slices.Contains(units, x.Unit)
	case *parse.FuncCall:
		position := slices.IndexFunc(x.Args, func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at })
		isNumber = x.CastType == "DECIMAL" || hasExactNumberAt(x.Name, position)
	case *parse.Binary:
		isNumber = slices.Contains([]string{"DIV", "|", "&", "^", "<<", ">>"}, x.Op)
	}
	return isNumber, isCompared
}

// hasExactNumberAt reports whether a built-in function takes an integer or a DECIMAL at a position,
// which starts at 0. The source is the chapter "Functions and Operators" of the MySQL manual.
func hasExactNumberAt(function string, position int) bool {
	switch function {
	case "CHAR", "MAKEDATE", "MAKETIME", "PERIOD_ADD", "PERIOD_DIFF", "SEC_TO_TIME", "FROM_DAYS", "SPACE",
		"INET_NTOA", "BIT_COUNT", "BIT_AND", "BIT_OR", "BIT_XOR", "RAND", "LAST_INSERT_ID", "RANDOM_BYTES":
		return position >= 0
	case "ELT", "MAKE_SET", "FROM_UNIXTIME", "BENCHMARK":
		return position == 0
	case "EXPORT_SET":
		return position == 0 || position == 4
	case "LEFT", "RIGHT", "REPEAT", "LPAD", "RPAD", "ROUND", "TRUNCATE", "FORMAT", "SHA2", "WEEK", "YEARWEEK",
		"ADDDATE", "SUBDATE", "TIMESTAMPADD", "UUID_TO_BIN", "BIN_TO_UUID":
		return position == 1
	case "SUBSTR", "SUBSTRING", "MID", "INSERT", "CONV":
		return position == 1 || position == 2
	case "LOCATE", "SUBSTRING_INDEX":
		return position == 2
	case "REGEXP_SUBSTR":
		return position == 2 || position == 3
	case "REGEXP_INSTR":
		return position >= 2 && position <= 4
	case "REGEXP_REPLACE":
		return position == 3 || position == 4
	}
	return false
}

// isColumnOfInnerQuery reports whether the expression at a place is an item of a nested query.
func isColumnOfInnerQuery(tree parse.Statement, at parse.Span) bool {
	query, _ := itemAt(tree, at)
	if query == nil {
		return false
	}
	return contains(tree, func(n parse.Node) bool {
		x, isSelect := n.(*parse.SelectStmt)
		isOther := isSelect && x != query
		return isOther && x.Start <= query.Start && query.End <= x.End
	})
}
