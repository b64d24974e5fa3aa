package keyed

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// This file decides which new values a Trace compares. See inputs.go for the reason.

// noteMovedRows records that rows of a table may have got keys that no selection has.
func (a *analysis) noteMovedRows(t Target) {
	rows := &selection{Rows: Rows{Source: Source{Target: t, haveMoved: true}}}
	rows.add(filter{isPartial: true})
	a.use(rows, outputs)
}

// NoteVolatile records that a replay may generate other values in a table, which is named as
// DATABASE.TABLE. Call it before the first Follow.
func (t *Trace) NoteVolatile(table string) {
	if table = strings.ToLower(table); !slices.Contains(t.volatile, table) {
		t.volatile = append(t.volatile, table)
	}
}

// NoteAppended records that the transaction has only added rows to such a table, and that their
// AUTO_INCREMENT keys are above some value. Call it after the last Add.
func (t *Trace) NoteAppended(table string, above uint64) {
	// The caller knows only what the triggers of the client's writes do, and not the procedures.
	o := t.origins[strings.ToLower(table)]
	if o == nil || o.isUpdated || o.hasNamesake {
		return
	}
	if id := o.table.Table.AutoIncrement(); id == nil || o.columns[id.Name] != generated {
		return
	}
	if t.appendedAbove == nil {
		t.appendedAbove = map[string]uint64{}
	}
	t.appendedAbove[strings.ToLower(table)] = above
}

// isNeeded reports whether the rows of a source must be found. Outputs usually need not.
func (t *Trace) isNeeded(s *Source) bool {
	if s.Use != outputs || s.maySkip {
		return true
	}
	_, isAppended := t.appendedAbove[s.name()]
	o := t.origins[s.name()]
	mayHaveCopies := o != nil && o.hasCode || hasTriggers(s.Table)
	if isAppended {
		return false
	}
	_, isShown := t.shownPart(s.Target)
	hasGenerated := o != nil && len(o.formulas) > 0
	if isShown && !s.haveMoved {
		return mayHaveCopies || hasGenerated
	}
	return t.needsOutputs() && mayHaveCopies
}

// needsOutputs reports whether the outputs still stand in for the inputs.
func (t *Trace) needsOutputs() bool {
	// Random values that a digest cannot omit would make every replay differ.
	prefersInputs := t.mixesRandomValues && !t.hasUnnamedInputs
	return t.hasInputs && !t.lacksOutputs && !prefersInputs
}

// compare passes rows with the use Before, After or Changes to r.
func (t *Trace) compare(rows Rows, r Reader) error {
	if rows.Use == Before || !slices.Contains(t.volatile, rows.name()) {
		return r.Compare(rows)
	}
	old := rows
	old.Use = Overwritten
	if rows.Use == After {
		old.Use = Before
	}
	if err := r.Compare(old); err != nil {
		return err
	}
	return t.compareNewValues(rows, r)
}

// compareNewValues has r compare as much of the new values of some rows as a replay must repeat.
func (t *Trace) compareNewValues(rows Rows, r Reader) error {
	if t.needsOutputs() || rows.maySkip {
		if err := t.compareOutputs(rows, r); err != nil {
			return err
		}
	}
	return t.compareShown(rows, r)
}

// compareOutputs has r compare the changes of some rows, except for generated values.
func (t *Trace) compareOutputs(rows Rows, r Reader) error {
	if o := t.origins[rows.name()]; o != nil {
		// Other rows can decide which of two new rows with one key is skipped. After an update, a
		// varying value may be all that shows it.
		dependsOnOthers := len(uniqueKeys(rows.Table)) > 1 || len(rows.Table.ForeignKeys) > 0
		mayHideChoice := o.hasNewKeys || o.isUpdated && dependsOnOthers
		rows.isOmitted = func(c *catalog.Column) bool {
			from := o.columns[c.Name]
			if t.needsOutputs() {
				// In an older row, the column may be all that shows which row has got which input.
				return from == generated && !o.isUpdated
			}
			return from == generated || from == varying && !mayHideChoice
		}
	}
	if above, isAppended := t.appendedAbove[rows.name()]; isAppended && rows.Table.AutoIncrement() != nil {
		id := value.Ident(rows.Table.AutoIncrement().Name)
		// After a TRUNCATE, a replay would generate lower keys.
		if err := r.Require(fmt.Sprintf("SELECT 1 FROM %s WHERE %s >= %d LIMIT 1", rows.sql(), id, above)); err != nil {
			return err
		}
	}
	err := t.compareChanges(rows, r)
	if errors.Is(err, ErrTooMany) && !rows.maySkip {
		t.lacksOutputs = true
		return nil
	}
	return err
}

// compareChanges passes some rows to r with the use Changes.
func (t *Trace) compareChanges(rows Rows, r Reader) error {
	rows.Use = Changes
	if above, isAppended := t.appendedAbove[rows.name()]; isAppended && rows.Table.AutoIncrement() != nil {
		id := value.Ident(rows.Table.AutoIncrement().Name)
		rows.Conditions = []string{fmt.Sprint(id, " > ", above)}
		rows.isWide = true
	}
	return r.Compare(rows)
}

// compareAppended compares the outputs that isNeeded has left out.
func (t *Trace) compareAppended(r Reader) error {
	for _, name := range slices.Sorted(maps.Keys(t.appendedAbove)) {
		all := Rows{Source: Source{Target: t.origins[name].table, isWide: true}, Conditions: []string{"TRUE"}}
		if err := t.compareNewValues(all, r); err != nil {
			return err
		}
	}
	return nil
}
