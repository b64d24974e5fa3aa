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

// sequenceScan finds the sequence functions in one text.
type sequenceScan struct {
	effects *Effects
	db      *catalog.Database // the default one; may be nil
	// advanced has the sequences whose NEXTVAL precedes the current token.
	advanced []string
}

// newSequenceScan begins the scan of the client's text or, if isStored is true, of stored code.
func newSequenceScan(effects *Effects, db *catalog.Database, isStored bool) *sequenceScan {
	s := &sequenceScan{effects: effects, db: db}
	if isStored { // a trigger can read the value that a default has just taken
		s.advanced = slices.Clone(effects.Advanced)
	}
	return s
}

// next takes the rest of the text, once for each token.
func (s *sequenceScan) next(code parse.Cursor) {
	var sequence string
	var advances bool
	switch {
	// The defaults and triggers of a statement can follow its own LASTVAL, but not a later one.
	case code.Is(";"):
		s.advanced = slices.Clone(s.effects.Advanced)
		return
	case code.Starts("NEXTVAL", "("), code.Starts("LASTVAL", "("):
		sequence, advances = s.qualified(code[2:]), code.Is("NEXTVAL")
	case code.Starts("NEXT", "VALUE", "FOR"), code.Starts("PREVIOUS", "VALUE", "FOR"):
		sequence, advances = s.qualified(code[3:]), code.Is("NEXT")
	case s.isOracleCall(code):
		sequence, advances = s.qualified(code[:1]), strings.EqualFold(code.At(2).Name, "NEXTVAL")
		s.effects.OracleSequenceIn = s.db.Name
	default:
		return
	}
	switch {
	case advances:
		s.effects.Advanced = append(s.effects.Advanced, sequence)
		s.advanced = append(s.advanced, sequence)
	case !slices.Contains(s.advanced, sequence):
		s.effects.LastValues = append(s.effects.LastValues, sequence)
	}
}

// isOracleCall reports whether a text begins with s.nextval or s.currval for a sequence s.
func (s *sequenceScan) isOracleCall(code parse.Cursor) bool {
	member := strings.ToUpper(code.At(2).Name)
	if code.At(1).Word != "." || member != "NEXTVAL" && member != "CURRVAL" {
		return false
	}
	t := s.db.Table(code.At(0).Name)
	return t != nil && t.Sequence
}

// qualified returns the name that begins a text, as DATABASE.NAME in lower case.
func (s *sequenceScan) qualified(name parse.Cursor) string {
	database, sequence := "", name.At(0).Name
	if s.db != nil {
		database = s.db.Name
	}
	if name.At(1).Word == "." {
		database, sequence = sequence, name.At(2).Name
	}
	return strings.ToLower(database + "." + sequence)
}
