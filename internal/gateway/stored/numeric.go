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
	for passesMemberOn(parentOf(s.Tree, at), at) {
		at = parentOf(s.Tree, at).Range()
	}
	switch x := parentOf(s.Tree, at).(type) {
	case *parse.Interval:
		// The other units have several parts, which a server reads from a string.
		units := []string{"MICROSECOND", "SECOND", "MINUTE", "HOUR", "DAY", "WEEK", "MONTH", "QUARTER", "YEAR"}
		if slices.Contains(units, x.Unit) {
			return program.Operand
		}
	case *parse.FuncCall:
		position := slices.IndexFunc(x.Args, func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at })
		if x.CastType == "DECIMAL" || hasExactNumberAt(x.Name, position) {
			return program.Operand
		}
	case *parse.Binary:
		if slices.Contains([]string{"DIV", "|", "&", "^", "<<", ">>"}, x.Op) {
			return program.Operand
		}
	}
	return use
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
