package misread

// MariaDB stores the expressions of a table as a text that it has printed itself, and prints them
// again for SHOW CREATE TABLE and for the binlog. It does not escape every string and name there.
// What the user wrote inside one can then become a further clause, or a query, for a replica or for
// the shard that gets a copy of the table.

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// definesColumns reports whether x can give a table an expression or an option.
func definesColumns(x *parse.DDLStmt) bool {
	isTable := x.Object == "TABLE" || x.Object == "INDEX" || x.Object == "SEQUENCE"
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
		case x.Word == "=", x.Word == ":=": // the value of an engine's option loses its quotes
			isFaithful = needsNoQuotes(next.Name)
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

// needsNoQuotes reports whether a name would still be one token without its quotes.
func needsNoQuotes(name string) bool {
	return !strings.ContainsFunc(name, func(r rune) bool {
		return r < utf8.RuneSelf && !isPlainName(strings.ToLower(string(r)))
	})
}

// namesQueryUnsafely reports whether a view has a common table expression whose name needs quotes.
// MariaDB stores that name without them.
func namesQueryUnsafely(tokens parse.Cursor) bool {
	for i, x := range tokens {
		mayStartItem := tokens[max(i-1, 0):].Is("WITH", "RECURSIVE", ",")
		hasQuery := tokens[i+1:].Starts("AS", "(") || tokens[i+1:].Is("(")
		if mayStartItem && hasQuery && !needsNoQuotes(x.Name) {
			return true
		}
	}
	return false
}

// hasFileName reports whether a statement has a name that MariaDB takes for that of a file. Escapes
// such as @0060 in it can stand for any character, which InnoDB then prints.
func hasFileName(tokens parse.Cursor) bool {
	return slices.ContainsFunc(tokens, func(x parse.Lexeme) bool { return strings.HasPrefix(x.Name, "#mysql50#") })
}

// hasQuoteInName reports whether DDL has a name that could end its quotes in a foreign key, where
// MariaDB does not escape it. A key can get the name of any table, column or index, also later.
func hasQuoteInName(x *parse.DDLStmt, sql []byte, mode parse.Mode) bool {
	hasQuote := func(x parse.Lexeme) bool { return strings.ContainsAny(x.Name, "`\"") }
	givesNames := definesColumns(x) || x.Verb == "RENAME"
	return givesNames && slices.ContainsFunc(DefinitionTokens(x, sql, mode), hasQuote)
}

// printsForeignKey reports whether MariaDB would log x with a foreign key that InnoDB has printed,
// which it does with little escaping. MySQL refuses such a statement by itself.
func printsForeignKey(x *parse.DDLStmt, tokens parse.Cursor, mode parse.Mode) bool {
	return mode.MariaDB && isRegenerated(x) && tokens.Has("REFERENCES")
}
