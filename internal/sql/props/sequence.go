package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// On MariaDB, LASTVAL(s) returns what the last NEXTVAL(s) has returned on the same connection. No
// statement assigns that value, so the gateway cannot copy it as it does LAST_INSERT_ID(). It only
// follows which connection has it. See docs/design/connection-state.md.

// noteSequence records the call of a sequence function that may begin code. db is the default
// database, and may be nil. isStored is false for the client's own text. advanced has the sequences
// that the same text has advanced so far; noteSequence returns the new list.
func (f *finder) noteSequence(db *catalog.Database, code parse.Cursor, isStored bool, advanced []string) []string {
	var name parse.Cursor
	switch {
	case code.Starts("NEXTVAL", "("), code.Starts("LASTVAL", "("):
		name = code[2:]
	case code.Starts("NEXT", "VALUE", "FOR"), code.Starts("PREVIOUS", "VALUE", "FOR"):
		name = code[3:]
	default:
		return advanced
	}
	sequence := qualifiedSequence(db, name)
	switch {
	case code.Is("NEXTVAL", "NEXT"):
		f.effects.Advanced = append(f.effects.Advanced, sequence)
		return append(advanced, sequence)
	case slices.Contains(advanced, sequence):
	case isStored:
		f.lastValuesOfCode = append(f.lastValuesOfCode, sequence)
	default:
		f.effects.LastValues = append(f.effects.LastValues, sequence)
	}
	return advanced
}

// qualifiedSequence returns the name that begins a text, as DATABASE.NAME in lower case.
func qualifiedSequence(db *catalog.Database, name parse.Cursor) string {
	database, sequence := "", name.At(0).Name
	if db != nil {
		database = db.Name
	}
	if name.At(1).Word == "." {
		database, sequence = sequence, name.At(2).Name
	}
	return strings.ToLower(database + "." + sequence)
}

// addLastValuesOfCode completes Effects.LastValues. Stored code does not depend on an earlier
// statement if this one advances the sequence, as when a trigger reads the value of a default.
func (f *finder) addLastValuesOfCode() {
	for _, sequence := range f.lastValuesOfCode {
		if !slices.Contains(f.effects.Advanced, sequence) {
			f.effects.LastValues = append(f.effects.LastValues, sequence)
		}
	}
}
