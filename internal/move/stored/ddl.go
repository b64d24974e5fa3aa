package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// EventsWithDDL returns the names of those enabled events among the objects of a database that may
// run DDL, by themselves or through procedures. Dynamic SQL counts as DDL.
func EventsWithDDL(objects []*Object, database string) (names []string) {
	for _, event := range objects {
		isDisabled := event.Enabled != nil && !event.GetEnabled()
		if event.GetKind() != Event || isDisabled {
			continue
		}
		reached := []*Object{event}
		for i := 0; i < len(reached); i++ {
			if mayRunDDL(reached[i], database) {
				names = append(names, event.GetName())
				break
			}
			u := usesOf(reached[i], database)
			for _, o := range objects {
				if o.GetKind() == Procedure && u.mentions(o) && !slices.Contains(reached, o) {
					reached = append(reached, o)
				}
			}
		}
	}
	return names
}

// mayRunDDL is true for code that has DDL, or that runs statements which the objects of its
// database do not show.
func mayRunDDL(o *Object, database string) bool {
	tokens := lexemes(o)
	for i := 1; i < len(tokens); i++ { // the first token is the CREATE of the object itself
		word := tokens[i].Word
		callsOutside := word == "CALL" && tokens.At(i+2).Word == "." && tokens.At(i+1).Name != database
		if word == "EXECUTE" || callsOutside || parse.BeginsDDL(word, tokens.At(i+1).Word) {
			return true
		}
	}
	return len(tokens) == 0 // the server has not shown the code
}
