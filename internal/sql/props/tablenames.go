package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// nesting describes the code between a pair of parentheses, or outside all of them.
type nesting struct {
	// listsTables is true in a clause in which a table follows each comma.
	listsTables bool
	// hasOperandFrom is true in the arguments of a function such as EXTRACT(YEAR FROM t.c).
	hasOperandFrom bool
	// lead is the word that comes before a table in the rest of the statement, as ON does in
	// CREATE INDEX. It is usually "".
	lead string
}

// qualifiedObjects returns the sorted positions of the names of tables, views, sequences and
// routines that code qualifies with a database. The database is two positions earlier. Stored code
// has no syntax tree, so the preceding keywords tell db.t from the column t.c.
func qualifiedObjects(code parse.Cursor, mode parse.Mode) (positions []int) {
	open := []nesting{{}}
	expectsTable := false
	for i, x := range code {
		previous, next := code.At(i-1).Word, code.At(i+1).Word
		if isQualifier := x.Name != "" && next == "."; isQualifier && code.At(i+2).Name != "" {
			isCall := previous == "CALL" || code.At(i+3).Word == "("
			isOtherTable := mode.MariaDB && startsSequence(code, i) || startsCopiedTable(code, i)
			if expectsTable || isCall || isOtherTable {
				positions = append(positions, i+2)
			}
		}
		if previous == "." || next == "." { // even a reserved word is a name here
			expectsTable = false
			continue
		}
		switch x.Word {
		case "(":
			hasFrom := slices.Contains([]string{"EXTRACT", "MID", "SUBSTR", "SUBSTRING", "TRIM"}, previous)
			open = append(open, nesting{listsTables: expectsTable, hasOperandFrom: hasFrom})
		case ")":
			open = open[:max(1, len(open)-1)]
			expectsTable = false
		default:
			expectsTable = open[len(open)-1].advance(code, i, expectsTable)
		}
	}
	return positions
}

// startsSequence reports whether the qualified name at i is that of a sequence, if the code is for
// MariaDB. On MySQL, nextval(NEW.name) calls a stored function.
func startsSequence(code parse.Cursor, i int) bool {
	isCall := code.At(i-1).Word == "(" && code.At(i-3).Word != "."
	if isCall {
		return slices.Contains([]string{"NEXTVAL", "LASTVAL", "SETVAL"}, code.At(i-2).Word)
	}
	return code.At(i-2).Word == "VALUE" && code.At(i-1).Word == "FOR"
}

// startsCopiedTable reports whether the qualified name at i is that of the table which CREATE TABLE
// ... LIKE copies, and not a column in a comparison.
func startsCopiedTable(code parse.Cursor, i int) bool {
	if code.At(i-1).Word != "LIKE" {
		return false
	}
	created := i - 2 // the position of the new table's name
	if code.At(created).Word == "(" {
		created--
	}
	// That name has one of the forms t, .t and db.t.
	for before := created - 1; before >= created-3; before-- {
		if word := code.At(before).Word; word == "TABLE" || word == "EXISTS" {
			return true
		}
	}
	return false
}

// advance reads the token at i, and reports whether a table follows it. expectsTable is the result
// for the previous token.
func (n *nesting) advance(code parse.Cursor, i int, expectsTable bool) bool {
	switch code[i].Word {
	case "FROM", "JOIN":
		startsPeriod := code[max(0, i-2):].Starts("FOR", "SYSTEM_TIME") || code[max(0, i-3):].Starts("PORTION", "OF")
		if startsPeriod && code[i].Word == "FROM" {
			return false
		}
		n.listsTables = !n.hasOperandFrom
		return n.listsTables
	case "UPDATE":
		// Neither ON DUPLICATE KEY UPDATE nor the head of a trigger starts a list of tables.
		n.listsTables = code.At(i-1).Word != "KEY" && code.At(i+1).Word != "ON"
		return n.listsTables
	case ",", "STRAIGHT_JOIN", "USING":
		return n.listsTables
	case "INSERT", "REPLACE", "TRUNCATE": // these are also functions
		return code.At(i+1).Word != "("
	case "TABLE", "TABLES", "VIEW":
		// DROP TABLE and the like take a list, but the commas of CREATE and ALTER part clauses.
		n.listsTables = n.listsTables || startsListOfTables(code, i)
		return code.At(i+1).Word != "(" // a function can be called tables or view
	case "HANDLER", "REFERENCES", "DESCRIBE", "DESC", "EXPLAIN":
		return true
	case "PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "SEQUENCE":
		return slices.Contains([]string{"DROP", "ALTER"}, code.At(i-1).Word)
	case "SHOW":
		n.lead = "IN"
	case "RENAME": // RENAME TABLE a TO b, and ALTER TABLE a RENAME [TO] b
		n.lead = "TO"
		return true
	case "INDEX":
		verbs := []string{"CREATE", "REPLACE", "UNIQUE", "FULLTEXT", "SPATIAL", "DROP"}
		if slices.Contains(verbs, code.At(i-1).Word) {
			n.lead = "ON"
		}
	case "IN", "TO", "ON":
		return code[i].Word == n.lead && code.At(i+1).Word != "("
	case "IF", "NOT", "EXISTS": // as in DROP TABLE IF EXISTS t; a condition is not in such a place
		return expectsTable
	case "INTO":
		n.listsTables = false
		return expectsTable
	case "IGNORE", "LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "{", "OJ":
		return expectsTable
	case "BY":
		isIndexHint := code.At(i-2).Word == "FOR"
		n.listsTables = n.listsTables && isIndexHint
	case ";", "SELECT", "VALUES", "SET", "WHERE", "HAVING", "LIMIT", "RETURNING":
		n.listsTables, n.lead = false, ""
	}
	return false
}

// startsListOfTables reports whether several names can follow the word TABLE, TABLES or VIEW at i.
func startsListOfTables(code parse.Cursor, i int) bool {
	verb := code.At(i - 1).Word
	if verb == "TEMPORARY" {
		verb = code.At(i - 2).Word
	}
	return slices.Contains([]string{"DROP", "RENAME", "ANALYZE", "OPTIMIZE", "REPAIR", "CHECK", "CHECKSUM"}, verb)
}

// mayUseAnyDatabase reports whether code can depend on a database that qualifiedObjects does not
// find, because it reads information_schema, lists a database, or has DDL on one.
func mayUseAnyDatabase(code parse.Cursor) bool {
	isInShow := false
	for i, x := range code {
		switch x.Word {
		case "SHOW", ";":
			isInShow = x.Word == "SHOW"
		case "FROM", "IN", "DATABASES", "SCHEMAS":
			if isInShow {
				return true
			}
		case "DATABASE", "SCHEMA":
			if slices.Contains([]string{"CREATE", "REPLACE", "ALTER", "DROP"}, code.At(i-1).Word) {
				return true
			}
		}
		if strings.EqualFold(x.Name, "information_schema") {
			return true
		}
	}
	return false
}

// NamedDatabases returns the qualifiers of the tables, views and routines that code uses.
func NamedDatabases(code parse.Cursor, mode parse.Mode) (databases []string) {
	for _, i := range qualifiedObjects(code, mode) {
		databases = append(databases, code[i-2].Name)
	}
	return databases
}
