package catalog

import (
	"bytes"
	"errors"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Types and expressions become parts of statements for other shards, and a server can report any
// text for them. The functions in this file replace a text that could do more there with one that
// every server refuses. An error would instead let one odd column make a whole database unreadable.
// See docs/design/tablet-hosts.md.

// typeArgument ends at the same quote with and without NO_BACKSLASH_ESCAPES.
const typeArgument = `(\d+|x?'([^'\\]|''|\\[^'])*')`

// typeComment matches the comments that servers add. In any other executable comment, two dashes
// could hide the rest of the line.
const typeComment = `/\*M?!\d+ COMPRESSED\*/|/\* [\w .-]*\*/`

var typeSyntax = regexp.MustCompile(
	`^\w*(\(` + typeArgument + `(, ?` + typeArgument + `)*\))?( (\w+|` + typeComment + `))*$`)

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

// ParseViewQuery parses the definition of a view. It fails for a text in which another version, or
// a session with ANSI_QUOTES, could find other tokens. No genuine one is like that.
func ParseViewQuery(src []byte, mode parse.Mode) (parse.Statement, error) {
	hasDoubleQuotes := bytes.ContainsRune(src, '"') &&
		slices.ContainsFunc(parse.Lexemes(src, mode), func(t parse.Lexeme) bool { return hasDoubleQuoted(t, src) })
	if hasDoubleQuotes || !parse.IsUnambiguous(src, mode) {
		return nil, errors.New("servers could read the definition of the view in different ways")
	}
	return parse.Parse(src, mode)
}

// singleQuoted matches one string, where a token can have several adjacent ones.
var singleQuoted = regexp.MustCompile(`(?s)^\w*'([^'\\]|''|\\.)*'$`)

func hasDoubleQuoted(t parse.Lexeme, src []byte) bool {
	text := t.Text(src)
	return text[0] != '`' && bytes.ContainsRune(text, '"') && !singleQuoted.Match(text)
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
		case "SELECT", "TABLE", "SETVAL", ";":
			return false
		}
		// In a character set such as latin1, some bytes beyond ASCII separate words.
		if strings.ContainsFunc(token.Word, func(r rune) bool { return r >= utf8.RuneSelf }) {
			return false
		}
		// MariaDB qualifies some built-in functions with mariadb_schema or oracle_schema.
		qualifier := tokens.At(i - 1).Word
		isOfServer := qualifier == "MARIADB_SCHEMA" || qualifier == "ORACLE_SCHEMA"
		// A caller may replace the name of a column with a value in parentheses.
		next := tokens.At(i + 2)
		mayOpenCall := next.Word == "(" || next.Kind == parse.LexName && next.Word == ""
		callsElsewhere := token.Word == "." && mayOpenCall && !isOfServer
		leavesItsPlace := depth < 0 || depth == 0 && token.Word == ","
		if isAfterComment || callsElsewhere || leavesItsPlace {
			return false
		}
	}
	return depth == 0 && strings.TrimSpace(string(src[end:])) == ""
}
