package globalindex

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A functional key part is a user's code, which Hasher runs under an account of Pelorus with the
// row's values in place of the columns. Only these functions are accepted. Each is built in, reads
// nothing but its arguments, and treats a constant as it treats a column.
var keyFunctions = strings.Fields(`ABS CAST COALESCE CONCAT CONCAT_WS CONVERT CRC32 DATE DAYOFMONTH GREATEST HEX IF
	IFNULL ISNULL JSON_EXTRACT JSON_UNQUOTE LEAST LEFT LOWER LTRIM MD5 MONTH NULLIF REPLACE REVERSE RIGHT RTRIM
	SHA SHA1 SHA2 SUBSTR SUBSTRING SUBSTRING_INDEX TRIM UNHEX UPPER UUID_TO_BIN YEAR`)

// checkExpression returns the reason why a functional key part cannot be hashed, or "".
func checkExpression(def *catalog.Table, p *Part) (reason string) {
	switch {
	case p.Type.SQL == "":
		return "the type of its expression is unknown"
	case strings.HasSuffix(p.Type.SQL, " array"):
		return "it has several values for each row"
	case !isPlain(&p.Type):
		return "its expression has the type " + p.Type.SQL
	}
	for _, at := range def.ColumnsIn(p.Expression) {
		if c := &def.Columns[at]; !isPlain(&c.Type) && c.Kind != value.KindJSON && !onlyTestsNull(p, c) {
			return "its expression reads a column of type " + c.SQL
		}
	}
	const unsupported = "its expression has a function or syntax that Pelorus does not evaluate"
	// Without parentheses around it, the text parses only if its own are balanced.
	stmt, err := parse.Parse([]byte("DO "+p.Expression), parse.Mode{Version: parse.AnyVersion})
	do, _ := stmt.(*parse.DoStmt)
	if err != nil || do == nil || len(do.Exprs) != 1 {
		return unsupported
	}
	parse.Walk(do.Exprs[0], func(n parse.Node) bool {
		switch n := n.(type) {
		case *parse.Literal, *parse.ColumnRef, *parse.Paren, *parse.Binary, *parse.Unary, *parse.IsExpr, *parse.InExpr,
			*parse.Between, *parse.CaseExpr, *parse.Collate:
		case *parse.FuncCall:
			if n.Schema.Name != "" || !slices.Contains(keyFunctions, n.Name) {
				reason = unsupported
			}
		default:
			reason = unsupported
		}
		return reason == ""
	})
	return reason
}

// isPlain reports whether a constant can stand for a column of a type in any expression. An ENUM is
// also a number, ZEROFILL pads the text, and a TIMESTAMP depends on the time zone.
func isPlain(t *catalog.Type) bool {
	switch classOf(t) {
	case classInteger, classDecimal, classText, classBytes, classDate, classDateTime:
		return !t.Zerofill
	}
	return false
}

// onlyTestsNull reports whether IS [NOT] NULL follows every use of a column. A key such as
// (email, (IF(deleted_at IS NULL, 1, NULL))) is the usual way to ignore deleted rows.
func onlyTestsNull(p *Part, c *catalog.Column) bool {
	words := parse.Lexemes([]byte(p.Expression), parse.Mode{})
	for i, word := range words {
		isUse := word.Word == "" && strings.EqualFold(word.Name, c.Name)
		rest := words[i+1:]
		if isUse && !rest.Starts("IS", "NULL") && !rest.Starts("IS", "NOT", "NULL") {
			return false
		}
	}
	return true
}

// valueSQL returns the expression for the value of a functional part in a row, in the encoding of
// exact.Select.
func (p *Part) valueSQL(def *catalog.Table, row [][]byte) (string, error) {
	sql, err := exact.Substitute(p.Expression, def, row)
	if p.class == classText {
		// The constants can give the result another character set than the columns do.
		sql = fmt.Appendf(nil, "CONVERT(%s USING %s)", sql, p.Type.Charset)
	}
	return exact.Select(string(sql), &p.Type), err
}
