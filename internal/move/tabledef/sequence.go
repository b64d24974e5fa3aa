package tabledef

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// SequenceUse is the name of a MariaDB sequence in a column's default. Database may be empty.
type SequenceUse struct {
	Database, Name string
	// qualifier covers the database and its dot.
	qualifier parse.Span
}

// SequenceUses returns the sequences in a definition or a default, as a server prints it. The
// server prints NEXT VALUE FOR s as a call, too.
func SequenceUses(text string) (uses []SequenceUse) {
	if !strings.Contains(text, "val(") { // this spares most definitions the lexer
		return nil
	}
	tokens := parse.Lexemes([]byte(text), parse.Mode{MariaDB: true})
	for i, token := range tokens {
		if !move.IsSequenceFunction(token.Word) || tokens.At(i+1).Word != "(" {
			continue
		}
		first := tokens.At(i + 2)
		if tokens.At(i+3).Word != "." {
			uses = append(uses, SequenceUse{Name: first.Name})
			continue
		}
		second := tokens.At(i + 4)
		uses = append(uses, SequenceUse{first.Name, second.Name, parse.Span{Start: first.Start, End: second.Start}})
	}
	return uses
}

// withLocalSequences removes the table's own database from the names of sequences, so that the
// definition also holds in a database with another name.
func withLocalSequences(definition, database string) string {
	var edits parse.Edits
	for _, use := range SequenceUses(definition) {
		if use.Database == database {
			edits.Replace(use.qualifier, "")
		}
	}
	return string(edits.Apply(nil, []byte(definition)))
}
