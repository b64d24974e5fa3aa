package keyed

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A replay may generate other values than the original, as long as the client has not read them.
// The gateway works out which columns those values can reach, and hides them from the client. That
// analysis follows defaults, triggers and cascades, and could miss a path. The check therefore does
// not rely on it: in each table that the client has read, it compares every column that was not
// hidden. A missed path then leads to a refused replay, and not to a wrong row.

// Hidden returns the columns of a table that the client was not allowed to read. name has the form
// DATABASE.TABLE, in lower case. isWhole is true if nothing of the table is to be compared.
type Hidden func(name string, t *catalog.Table) (columns []string, isWhole bool)

// shownTables has those whose new values a replay must repeat.
type shownTables struct {
	names  []string
	hasAll bool
	hidden Hidden
}

// MayVary reports whether any statement so far has met a source of values that a replay would not
// repeat. Until then, the caller need not call NoteShown.
func (t *Trace) MayVary() bool { return t.mayVary || len(t.volatile) > 0 }

// NoteShown records that the client may have read some tables, or that the record restores values
// in them. They are named as DATABASE.TABLE.
func (t *Trace) NoteShown(tables []string) {
	for _, name := range tables {
		if indexFold(t.shown.names, name) < 0 {
			t.shown.names = append(t.shown.names, name)
		}
	}
}

// NoteAllShown is NoteShown for every table.
func (t *Trace) NoteAllShown() { t.shown.hasAll = true }

// SetHidden must precede the first Follow if any table was shown.
func (t *Trace) SetHidden(hidden Hidden) { t.shown.hidden = hidden }

// shownPart reports whether the new values of a table must be compared because it was shown, and
// which columns are exempt.
func (t *Trace) shownPart(table Target) (hidden []string, isShown bool) {
	if !t.shown.hasAll && indexFold(t.shown.names, table.name()) < 0 {
		return nil, false
	}
	hidden, isWhole := t.shown.hidden(table.name(), table.Table)
	return hidden, !isWhole
}

// compareShown has r compare the changes of some rows in all columns that the client may have read.
// Unlike the outputs, these have no substitute, so ErrTooMany leaves the record unchecked.
func (t *Trace) compareShown(rows Rows, r Reader) error {
	hidden, isShown := t.shownPart(rows.Target)
	if !isShown {
		return nil
	}
	rows.isOmitted = func(c *catalog.Column) bool { return indexFold(hidden, c.Name) >= 0 }
	return t.compareChanges(rows, r)
}

// isVaryingText reports whether the expression of a default or of a generated column names anything
// that a replay does not restore.
func (a *analysis) isVaryingText(expr string) bool {
	tokens := parse.Lexemes([]byte(expr), a.modeOf(""))
	for i, x := range tokens {
		isCall := tokens.At(i+1).Word == "("
		if isCall && !isRepeatable(x.Word, props.Function(x.Word)) || strings.HasPrefix(x.Word, "@@") {
			return true
		}
	}
	return false
}

func (a *analysis) hasVaryingDefault(t *catalog.Table) bool {
	return slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return c.DefaultIsExpr && a.isVaryingText(c.Default)
	})
}

// noteColumns reads the expressions in the definition of a table that a statement uses.
func (s *scope) noteColumns(t *catalog.Table) {
	s.mayVary = s.mayVary || s.hasVaryingDefault(t)
	for i := range t.Columns {
		// MariaDB allows RAND() in a virtual column, which any condition or trigger could then use.
		if c := &t.Columns[i]; c.Generated != "" && s.isVaryingText(c.Generated) {
			s.reject("a random value in the virtual column " + t.Name + "." + c.Name)
		}
	}
}
