package catalog

import (
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Types and expressions become parts of statements for other shards, and a server can report any
// text for them. The functions in this file replace a text that could do more there with one that
// every server refuses. An error would instead let one odd column make a whole database unreadable.
// See docs/design/tablet-hosts.md.

// typeArgument ends at the same quote with and without NO_BACKSLASH_ESCAPES.
const typeArgument = `(\d+|x?'([^'\\]|''|\\[^'])*')`

// typeSyntax also matches the comments that servers add, such as /*M!100301 COMPRESSED*/.
var typeSyntax = regexp.MustCompile(
	`^\w*(\(` + typeArgument + `(, ?` + typeArgument + `)*\))?( \w+| /\*[\w .!-]*\*/)*$`)

// ReportedType is ParseType for the texts of a server.
func ReportedType(sql, collation string) Type {
	if !typeSyntax.MatchString(sql) {
		sql = value.Malformed
	}
	return ParseType(sql, value.Word(collation))
}

// ReportedExpression returns an expression of a table's definition, if that can use no table and
// no other database. No genuine one can.
func ReportedExpression(sql string) string {
	if sql == "" {
		return ""
	}
	src := withDoubledQuotes([]byte(sql))
	// The statement that gets the expression has the sql_mode of any client.
	for _, flags := range []string{"", "ANSI_QUOTES", "NO_BACKSLASH_ESCAPES"} {
		if !isSelfContained(src, parse.Mode{MariaDB: true}.WithSQLMode(flags)) {
			return value.Malformed + "()"
		}
	}
	return string(src)
}

// withDoubledQuotes changes 'it\'s' to the form that needs no backslash escapes.
func withDoubledQuotes(src []byte) []byte {
	var edits parse.Edits
	for _, token := range parse.Lexemes(src, parse.Mode{}) {
		if token.Kind == parse.LexString && src[token.Start] == '\'' {
			edits.Replace(token.Span, strings.NewReplacer(`\\`, `\\`, `\'`, `''`).Replace(string(token.Text(src))))
		}
	}
	return edits.Apply(nil, src)
}

// isSelfContained looks at tokens, because the parser lacks some of the syntax that servers print.
func isSelfContained(src []byte, mode parse.Mode) bool {
	tokens := parse.Lexemes(src, mode)
	depth, end := 0, 0
	for i, token := range tokens {
		isAfterComment := strings.TrimSpace(string(src[end:token.Start])) != ""
		end = token.End
		switch token.Word {
		case "(":
			depth++
		case ")":
			depth--
		case "SELECT", "TABLE", ";":
			return false
		}
		// MariaDB qualifies some built-in functions with mariadb_schema or oracle_schema.
		qualifier := tokens.At(i - 1).Word
		isOfServer := qualifier == "MARIADB_SCHEMA" || qualifier == "ORACLE_SCHEMA"
		callsElsewhere := token.Word == "." && tokens.At(i+2).Word == "(" && !isOfServer
		leavesItsPlace := depth < 0 || depth == 0 && token.Word == ","
		if isAfterComment || callsElsewhere || leavesItsPlace {
			return false
		}
	}
	return depth == 0 && strings.TrimSpace(string(src[end:])) == ""
}
