package props

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file finds the statements of stored code that change accounts and definitions. It reads
// tokens, because a server also runs code that has no syntax tree.

// PasswordFeature describes the statement that SetsPassword finds, for an error.
const PasswordFeature = "SET PASSWORD"

// SetsPassword reports whether stored code has a SET PASSWORD statement. On a shard, the server
// refuses it. On the source of an import, MariaDB lets it open the account to direct logins.
func SetsPassword(code parse.Cursor) bool {
	var depth int
	var inSet, inWrite bool // a write ends only at a semicolon, so any SET before that is its own
	for i, x := range code {
		previous, next := code.At(i-1).Word, code[i+1:]
		switch {
		case x.Word == "(":
			depth++
		case x.Word == ")":
			depth--
		case x.Word == ";":
			inSet, inWrite = false, false
		case depth > 0, previous == ".":
		case x.Word == "UPDATE": // the FOR UPDATE of a loop's query is in parentheses
			inWrite = true
		case x.Word == "INSERT", x.Word == "REPLACE": // both are also functions
			inWrite = inWrite || previous != "OR" && !next.Is("(")
		case x.Word == "SET":
			inSet = inSet || previous != "CHARACTER" && previous != "CHAR"
		case x.Word == "PASSWORD" && inSet && !inWrite:
			if isItem := previous == "SET" || previous == ","; isItem && next.Is("=", ":=", "FOR") {
				return true
			}
		}
	}
	return false
}

// definedObjects are the words that name the object of DDL.
var definedObjects = []string{
	"DATABASE", "SCHEMA", "TABLE", "TABLES", "INDEX", "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "SEQUENCE",
	"PACKAGE",
}

// kindOfDDL returns the verb and the object of the DDL at the start of code, or "". It leaves out
// temporary tables, which affect only their session.
func kindOfDDL(code parse.Cursor) string {
	verb := code[0].Word
	switch {
	case verb == "TRUNCATE" && !code[1:].Is("("):
		return "TRUNCATE TABLE"
	case !code.Is("CREATE", "ALTER", "DROP", "RENAME"):
		return ""
	}
	// Clauses such as OR REPLACE and DEFINER can precede the object.
	for _, x := range code[1:] {
		if slices.Contains([]string{";", "TEMPORARY", "PREPARE"}, x.Word) {
			break
		}
		if slices.Contains(definedObjects, x.Word) {
			return verb + " " + x.Word
		}
	}
	return ""
}
