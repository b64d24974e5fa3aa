package misread

// MariaDB stores the expressions of a table as a text that it has printed itself, and prints them
// again for SHOW CREATE TABLE and for the binlog. It does not escape every string and name there.
// What the user wrote inside one can then become a further clause, or a query, for a replica or for
// the shard that gets a copy of the table.

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// definesColumns reports whether x can give a table an expression.
func definesColumns(x *parse.DDLStmt) bool {
	isTable := x.Object == "TABLE" || x.Object == "INDEX"
	return isTable && (x.Verb == "CREATE" || x.Verb == "ALTER")
}

// DefinitionTokens returns the tokens of a statement before its query, if it has one.
func DefinitionTokens(x *parse.DDLStmt, sql []byte, mode parse.Mode) parse.Cursor {
	definition := x.Range()
	if x.Query != nil {
		definition.End = x.Query.Range().Start
	}
	return parse.Lexemes(sql, mode).Within(definition)
}

// printsFaithfully reports whether each token of a table's definition is one that MariaDB escapes,
// or needs no escaping.
func printsFaithfully(tokens parse.Cursor) bool {
	hasPlainName := func(x parse.Lexeme) bool { return isPlainName(strings.ToLower(x.Name + x.Variable)) }
	needsEscaping := func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`'\`, r) }
	for i, x := range tokens {
		next := tokens.At(i + 1)
		isFaithful := true
		switch {
		case x.Variable != "":
			isFaithful = hasPlainName(x) && isASCII(x.Variable)
		case x.Word == "@@": // the name can have three parts, and each can be a string
			isFaithful = !slices.ContainsFunc(tokens[i:min(i+6, len(tokens))], func(x parse.Lexeme) bool {
				return !hasPlainName(x) || !isPlainName(strings.ToLower(x.Value))
			})
		case isIntroduced(tokens, i+1):
			isFaithful = next.Kind == parse.LexString && !strings.ContainsFunc(next.Value, needsEscaping)
		}
		if !isFaithful {
			return false
		}
	}
	return true
}

// isIntroduced reports whether token i is a literal with a character set, as in _latin1'a'.
func isIntroduced(tokens parse.Cursor, i int) bool {
	before, x := tokens.At(i-1), tokens.At(i)
	isLiteral := x.Kind == parse.LexString || x.Kind == parse.LexNumber
	return isLiteral && strings.HasPrefix(before.Word, "_")
}

// MayBeForged reports whether a definition that MariaDB has printed can have clauses that its table
// lacks. Such a clause always follows a variable or an introducer.
func MayBeForged(definition []byte) bool {
	tokens := parse.Lexemes(definition, parse.Mode{MariaDB: true, Version: parse.AnyVersion})
	for i, x := range tokens {
		if definition[x.Start] == '@' || isIntroduced(tokens, i) {
			return true
		}
	}
	return false
}
