package props

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Evidence is what a server's response to a write must show to prove that nothing was changed.
type Evidence uint8

// Kinds of evidence.
const (
	NoEvidence    Evidence = iota // stored code may write, although the response counts no row
	NoRowMatched                  // the info string of an UPDATE reports no matched row
	NoRowAffected                 // no row is counted as affected, and RETURNING returns none
)

// unchangedIf returns Properties.UnchangedIf.
func (e Env) unchangedIf(s Statement, uses Uses) Evidence {
	// A function in WHERE runs for rows that do not match. Tables is empty if the session has
	// selected a shard, and then says nothing about triggers.
	if uses&CallsStored != 0 || len(s.Tables) == 0 {
		return NoEvidence
	}
	reactsToMatch := false
	for _, name := range s.Tables {
		// A view may call a function, and a drifting table may have a trigger on one shard only.
		_, t := e.table(name)
		if t == nil || t.View != nil || t.Drift != nil {
			return NoEvidence
		}
		// A system-versioned table gets a history row even if the values stay the same.
		reactsToMatch = reactsToMatch || len(t.Triggers) > 0 || t.Versioned
	}
	if !reactsToMatch {
		return NoRowAffected
	}
	// IGNORE skips a row after its BEFORE trigger has run, and keeps the trigger's writes.
	if IgnoresErrors(s.Tree) {
		return NoEvidence
	}
	switch s.Tree.(type) {
	case *parse.UpdateStmt:
		// Its triggers also run for a row that keeps its values.
		return NoRowMatched
	case *parse.DeleteStmt:
		return NoRowAffected
	}
	return NoEvidence
}
