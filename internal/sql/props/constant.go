package props

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// NonConstant returns an expression with the value and the type of sql, which MySQL treats like a
// variable or a parameter: it can look the value up in an index, but does not convert it to the
// type of a column that it is compared with. NOW() has that effect because its value is fixed for
// one execution, and is unknown while the server resolves the statement.
func NonConstant(sql string) string { return "IF(NOW(), " + sql + ", NULL)" }

// IsShortYear reports whether text is a number that a server may read as another one when it
// converts it to YEAR. It takes 20 for 2020, and rounds a fraction.
func IsShortYear(text string) bool {
	const maxShortYear = 99
	n, err := strconv.ParseInt(text, 10, 64)
	return err != nil || n > 0 && n <= maxShortYear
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
