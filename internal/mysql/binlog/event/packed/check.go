package packed

import (
	"bytes"
	"regexp"
)

// These are the parts of the expressions of AppendJSONLiteral, AppendJSONText and AppendTypedJSON.
const (
	numberSyntax = `-?[0-9][0-9.]*([eE][-+]?[0-9]+)?`
	// textSyntax matches the results of appendInComment.
	textSyntax   = `'[^'\\*]*'|(_utf8mb4 )?x'[0-9a-f]*'`
	columnSyntax = `\(SELECT c FROM JSON_TABLE\('\[[0-9]*\]','\$\[\*\]' COLUMNS\(c (BIT\([0-9]+\)|BLOB) ` +
		`PATH '\$'\)\) t( UNION ALL SELECT x'[0-9a-f]*')?\)`
	// memberSyntax requires a separator after each value, so that no two of them form a name.
	memberSyntax = `(JSON_OBJECT\(|JSON_ARRAY\(|CAST\()*(` + columnSyntax + `|` + textSyntax + `|` + numberSyntax +
		`|true|false|null)?( AS (UNSIGNED|DATE|TIME\(6\)|DATETIME\(6\)))?(, |\))`
)

var (
	// bareLiteral matches NULL, a number, and a hexadecimal string with or without a character set.
	bareLiteral = regexp.MustCompile(`^(NULL|` + numberSyntax + `|(_\w+ )?x'[0-9a-fA-F]*')$`)
	introducer  = regexp.MustCompile(`^(_\w+)?$`)
	typedJSON   = regexp.MustCompile(`^/\*!50700 JSON_EXTRACT\(JSON_ARRAY\((` + memberSyntax +
		`)+,'\$\[0\]'\)\*//\*M! (` + textSyntax + `)\*/$`)
)

// IsLiteral reports whether sql has one of the forms in which this package and package event write
// a value. Such text reads no table and calls no stored function, even from a stolen host. The
// session that runs it must use utf8mb4 and an empty sql_mode.
func IsLiteral(sql []byte) bool {
	if bytes.HasPrefix(sql, []byte("/*")) {
		return typedJSON.Match(sql)
	}
	prefix, rest, isQuoted := bytes.Cut(sql, []byte("'"))
	if !isQuoted || !introducer.Match(prefix) {
		return bareLiteral.Match(sql)
	}
	for i := 0; i < len(rest); i++ {
		switch {
		case rest[i] == '\\', bytes.HasPrefix(rest[i:], []byte("''")):
			i++
		case rest[i] == '\'':
			return i == len(rest)-1
		}
	}
	return false
}
