package stored

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// EventsWithDDL returns the names of those enabled events among the objects of a database that may
// run DDL, by themselves or through procedures. Dynamic SQL counts as DDL.
func EventsWithDDL(objects []*Object, database string) []string {
	return eventsWithDDL(objects, database, func(*Object) bool { return true })
}

// EventsWithDDLOn is like EventsWithDDL, but omits the events that cannot reach the given tables of
// the database target. Code in another database reaches them only if it names target.
func EventsWithDDLOn(objects []*Object, database, target string, tables []string) []string {
	return eventsWithDDL(objects, database, func(o *Object) bool {
		// The strings of dynamic SQL have no syntax tree, and a false match only delays a switch.
		mentions := func(name string) bool { return move.Mentions(string(o.GetSql()), name) }
		if database != target {
			return namesDatabase(lexemes(o), target)
		}
		return hidesStatements(lexemes(o), database) || slices.ContainsFunc(tables, mentions)
	})
}

// namesDatabase reports whether code has a name where a database can stand, or in a string.
func namesDatabase(tokens parse.Cursor, name string) bool {
	before := ""
	for i, token := range tokens {
		atDatabase := tokens.At(i+1).Word == "." || slices.Contains([]string{"DATABASE", "SCHEMA", "EXISTS"}, before)
		if atDatabase && strings.EqualFold(token.Name, name) || move.Mentions(token.Value, name) {
			return true
		}
		before = token.Word
	}
	return false
}

// eventsWithDDL is EventsWithDDL for the events that run some code for which matters is true.
func eventsWithDDL(objects []*Object, database string, matters func(*Object) bool) (names []string) {
	for _, event := range objects {
		isDisabled := event.Enabled != nil && !event.GetEnabled()
		if event.GetKind() != Event || isDisabled || event.GetInert() { // gateways hold the DDL of the last
			continue
		}
		reached := []*Object{event}
		for i := 0; i < len(reached); i++ {
			u := usesOf(reached[i], database)
			for _, o := range objects {
				if o.GetKind() == Procedure && u.mentions(o) && !slices.Contains(reached, o) {
					reached = append(reached, o)
				}
			}
		}
		runsDDL := slices.ContainsFunc(reached, func(o *Object) bool { return mayRunDDL(o, database) })
		if runsDDL && slices.ContainsFunc(reached, matters) {
			names = append(names, event.GetName())
		}
	}
	return names
}

// mayRunDDL is true for code that has DDL or hides statements.
func mayRunDDL(o *Object, database string) bool {
	tokens := lexemes(o)
	for i := 1; i < len(tokens); i++ { // the first token is the CREATE of the object itself
		if parse.BeginsDDL(tokens[i].Word, tokens.At(i+1).Word) {
			return true
		}
	}
	return hidesStatements(tokens, database)
}

// hidesStatements is true for code that runs statements which the objects of its database do not
// show.
func hidesStatements(tokens parse.Cursor, database string) bool {
	for i, token := range tokens {
		callsOutside := token.Word == "CALL" && tokens.At(i+2).Word == "." && tokens.At(i+1).Name != database
		if token.Word == "EXECUTE" || callsOutside {
			return true
		}
	}
	return len(tokens) == 0 // the server has not shown the code
}
