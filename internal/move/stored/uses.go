package stored

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// uses lists the names that a definition refers to, in lower case.
type uses struct {
	// tables includes views. calls holds every name that may be a routine.
	tables, calls []string
	sequences     []string
	// qualifiers holds the names of other databases, as written.
	qualifiers []string
	// dynamic holds the string literals of a body that runs dynamic SQL.
	dynamic []string
}

var (
	// tableKeywords start a list of tables, and clauseKeywords end it.
	tableKeywords = []string{
		"FROM", "JOIN", "STRAIGHT_JOIN", "UPDATE", "INTO", "TABLE", "TABLES", "INSERT", "REPLACE", "TRUNCATE", "LIKE",
	}
	clauseKeywords = []string{
		"SELECT", "WHERE", "SET", "VALUES", "VALUE", "GROUP", "ORDER", "HAVING", "LIMIT", "WINDOW", "RETURNING", "THEN",
		"DO", "END", "BEGIN", ";",
	}
	// tableModifiers can stand between a table keyword and the first table.
	tableModifiers = []string{"IGNORE", "LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "EXISTS", "USING"}
)

// usesOf finds the names in a definition. Bodies have no syntax tree, so it recognizes a table by
// the keyword or list that precedes it.
func usesOf(o *Object, database string) (u uses) {
	tokens := lexemes(o)
	word := func(i int) string {
		if i < 0 || i >= len(tokens) {
			return ""
		}
		return tokens[i].Word
	}
	inTables := []bool{false} // by parenthesis depth
	for i, x := range tokens {
		top, before := len(inTables)-1, word(i-1)
		afterKeyword := slices.Contains(tableKeywords, before) || slices.Contains(tableModifiers, before)
		beginsItem := afterKeyword || before == "," || before == "("
		atTable := inTables[top] && beginsItem
		switch {
		case before == ".":
		case x.Word == "(":
			// Before a parenthesis, these keywords are functions or begin the columns of a join.
			isCall := slices.Contains([]string{"INSERT", "REPLACE", "TRUNCATE", "USING"}, before)
			inTables = append(inTables, atTable && !isCall)
		case x.Word == ")":
			inTables = inTables[:max(1, top)]
		case slices.Contains(tableKeywords, x.Word):
			inTables[top] = isTableKeyword(x.Word, before, word(i+1), inTables[top])
		case slices.Contains(clauseKeywords, x.Word) && !(atTable && x.Word == "VALUE"):
			inTables[top] = false
		case x.Name != "":
			name, next := x.Name, i+1
			if word(next) == "." && next+1 < len(tokens) {
				name, next = tokens[next+1].Name, next+2
			}
			called := before == "CALL" || word(next) == "("
			qualifiedByOther := next > i+1 && x.Name != database
			inSequenceCall := before == "(" && move.IsSequenceFunction(word(i-2))
			afterValueFor := before == "FOR" && word(i-2) == "VALUE"
			inOracleForm := next > i+1 && (word(i+2) == "NEXTVAL" || word(i+2) == "CURRVAL")
			atSequence := inSequenceCall || afterValueFor
			isUsed := atTable || called || atSequence
			switch {
			case inOracleForm:
				u.sequences = append(u.sequences, strings.ToLower(x.Name))
			case qualifiedByOther && isUsed:
				u.qualifiers = append(u.qualifiers, x.Name)
			case atSequence:
				u.sequences = append(u.sequences, strings.ToLower(name))
			case atTable:
				u.tables = append(u.tables, strings.ToLower(name))
			case called:
				u.calls = append(u.calls, strings.ToLower(name))
			}
			if atTable && word(next) == "(" { // as in EXTRACT(DAY FROM f(x))
				u.calls = append(u.calls, strings.ToLower(name))
			}
		}
	}
	if slices.ContainsFunc(tokens, func(x parse.Lexeme) bool { return x.Word == "PREPARE" || x.Word == "EXECUTE" }) {
		for _, x := range tokens {
			if x.Value != "" {
				u.dynamic = append(u.dynamic, x.Value)
			}
		}
	}
	return u
}

// isTableKeyword reports whether tables can follow one of tableKeywords, given its neighbors.
func isTableKeyword(word, before, after string, inTables bool) bool {
	switch word {
	case "INSERT", "REPLACE", "TRUNCATE": // these are functions too
		return after != "(" || inTables
	case "UPDATE":
		return before != "KEY" && before != "FOR"
	case "LIKE":
		return inTables
	}
	return true
}

// mentionsTable reports whether the object may use a table or view.
func (u uses) mentionsTable(name string) bool {
	return slices.Contains(u.tables, strings.ToLower(name)) || u.mentionsDynamically(name)
}

func (u uses) mentionsDynamically(name string) bool {
	return slices.ContainsFunc(u.dynamic, func(text string) bool { return move.Mentions(text, name) })
}

// mentions reports whether the object may use another one.
func (u uses) mentions(o *Object) bool {
	switch o.GetKind() {
	case View:
		return u.mentionsTable(o.GetName())
	case Sequence:
		return slices.Contains(u.sequences, strings.ToLower(o.GetName())) || u.mentionsTable(o.GetName())
	case Trigger, Event:
		return false
	}
	// A call of a package's routine looks like one that is qualified by a database.
	callsPackage := o.GetKind() == "PACKAGE" && slices.Contains(u.qualifiers, o.GetName())
	return callsPackage || slices.Contains(u.calls, strings.ToLower(o.GetName())) || u.mentionsDynamically(o.GetName())
}
