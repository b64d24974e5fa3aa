package copier

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxHeaderBytes is how much of a statement storedKind reads. It holds the longest account name.
const maxHeaderBytes = 2048

// storedKind returns TRIGGER, EVENT, PROCEDURE or FUNCTION for a statement that creates, alters or
// drops such an object, and otherwise "". It reads only the start, because the body depends on the
// session's sql_mode and character set.
func storedKind(statement string) string {
	t := parse.Lexemes([]byte(statement[:min(len(statement), maxHeaderBytes)]), parse.Mode{ANSIQuotes: true})
	if len(t) == 0 || !slices.Contains([]string{"CREATE", "ALTER", "DROP"}, t[0].Word) {
		return ""
	}
	for i := 1; i < len(t); i++ {
		switch x := t[i]; {
		case t[i-1].Word == "=", x.Variable != "": // the user and the host of a definer
		case slices.Contains([]string{"TRIGGER", "EVENT", "PROCEDURE", "FUNCTION"}, x.Word):
			return x.Word
		case !slices.Contains([]string{"OR", "REPLACE", "DEFINER", "=", "(", ")", "AGGREGATE"}, x.Word):
			return ""
		}
	}
	return ""
}
