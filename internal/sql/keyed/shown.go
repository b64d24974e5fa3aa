package keyed

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A replay may generate other values than the original, as long as the client has not read them.
// The gateway works out which columns those values can reach, and hides them from the client. That
// analysis follows defaults, triggers and cascades, and could miss a path. The check therefore
// confirms it: in each table that the client has read, it compares every column that was not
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
func (t *Trace) compareShown(rows Rows, r Reader) error {
	hidden, isShown := t.shownPart(rows.Target)
	if !isShown || rows.haveMoved {
		return nil
	}
	rows.isOmitted = func(c *catalog.Column) bool { return indexFold(hidden, c.Name) >= 0 }
	// This only confirms the analysis. Without it, a record is still checked.
	if err := t.compareChanges(rows, r); !errors.Is(err, ErrTooMany) {
		return err
	}
	return nil
}

func (a *analysis) hasVaryingDefault(t *catalog.Table) bool {
	return slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return c.DefaultIsExpr && len(props.VaryingIn(c.Default, a.env.Mode)) > 0
	})
}

// noteColumns reads the generated columns of a table that a statement uses.
func (s *scope) noteColumns(t *catalog.Table) {
	for i := range t.Columns {
		// MariaDB allows RAND() in a virtual column, which any condition or trigger could then use.
		if c := &t.Columns[i]; c.Generated != "" && len(props.VaryingIn(c.Generated, s.env.Mode)) > 0 {
			s.reject("a random value in the virtual column " + t.Name + "." + c.Name)
		}
	}
}

// noteDefaults reads the defaults of a table, which a statement may store.
func (s *scope) noteDefaults(t *catalog.Table) {
	describesSession := func(name string) bool { return !props.Function(name).Is(props.Generator | props.Sequence) }
	s.StoresSession = s.StoresSession || slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return c.DefaultIsExpr && slices.ContainsFunc(props.VaryingIn(c.Default, s.env.Mode), describesSession)
	})
}

// rejectEscape rejects a trigger that gives a random value to a column of its row, if the server
// passes that value on by itself.
func (s *scope) rejectEscape(c *catalog.Column) {
	if c == nil {
		return
	}
	cascades := func(child catalog.Child) bool {
		return child.Key.OnUpdate == "CASCADE" && indexFold(child.Key.ParentColumns, c.Name) >= 0
	}
	reachesChildren := s.code.precedes == "UPDATE" &&
		slices.ContainsFunc(s.code.database.Children(s.code.table.Name), cascades)
	// The response to an INSERT has the value of the AUTO_INCREMENT column.
	if c.AutoIncrement || reachesChildren {
		s.reject("a random value for the key " + s.code.table.Name + "." + c.Name)
	}
}

// ErrRandomCascade means that a cascade may have copied a value that a replay would not repeat.
var ErrRandomCascade = errors.New("a table with random values has cascaded an update")

func (t *Trace) checkCascades() error {
	for _, l := range t.links {
		if l.copiesKey && slices.Contains(t.volatile, l.from.name()) {
			return fmt.Errorf("%w: %s", ErrRandomCascade, l.from.sql())
		}
	}
	return nil
}

// HasGeneratedKeys reports whether stored code may have generated AUTO_INCREMENT values in a table,
// which is named as DATABASE.TABLE.
func (t *Trace) HasGeneratedKeys(table string) bool {
	o := t.origins[strings.ToLower(table)]
	if o == nil || o.table.Table.AutoIncrement() == nil {
		return false
	}
	return o.hasCode && slices.Contains(t.volatile, o.table.name())
}

// hidesReference reports whether a link must do without the value of a column, because a replay may
// have another. The search for the shown rows would then find nothing.
func (t *Trace) hidesReference(l *link, column string) bool {
	isOnlyShown := l.to.Use == outputs && !l.to.maySkip && !t.needsOutputs()
	if !isOnlyShown {
		return false
	}
	hidden, isWhole := t.shown.hidden(l.from.name(), l.from.Table)
	return isWhole || indexFold(hidden, column) >= 0
}
