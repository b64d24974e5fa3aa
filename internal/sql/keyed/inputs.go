package keyed

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A replay that starts from the same rows stores the same rows, and the checks compare the old
// values of all that a transaction has changed. But stored code can also use rows that remain as
// they were: those that it queries, those that fire it, and those from which a write passes on a
// value. This file calls them inputs.
//
// The gateway does not know which of the possible inputs a transaction has really used and locked,
// and other clients may change the rest without harm. A Trace therefore prefers to compare the
// outputs, which are all the new values that no other check covers. It compares the inputs only if
// the outputs are too many or too random, and each input has a known unique key.

// noteInputs records rows whose values stored code may have used.
func (a *analysis) noteInputs(rows *selection) {
	a.hasInputs = true
	a.use(rows, inputs)
}

// noteUnnamedInputs is noteInputs for rows that only the outputs can stand in for.
func (a *analysis) noteUnnamedInputs() {
	a.hasInputs = true
	a.hasUnnamedInputs = true
}

// notePassedValues handles a write of stored code such as SET id = LAST_INSERT_ID(id).
func (s *scope) notePassedValues() {
	if s.code != nil && s.mayKeepState() {
		s.noteUnnamedInputs()
	}
}

// noteFiring records rows that may have fired the triggers of an event. mayStay is true if the
// write may have left one of them as it was. Otherwise only a later write can have restored it.
func (s *scope) noteFiring(rows *selection, event string, mayStay bool) {
	switch {
	case rows.isLocked: // Before compares them all
	case !s.mayPassOnRows(rows.Target, event):
	case s.code == nil && !rows.isWide && mayStay: // it has nearly always locked each key or its gap
		s.use(rows, Before)
	default:
		s.noteInputs(rows)
		rows.mayFireUnchanged = mayStay
	}
}

// mayPassOnRows reports whether the triggers of an event do more than edit their own row.
func (s *scope) mayPassOnRows(t Target, event string) bool {
	passesOn := func(trigger catalog.Trigger) bool {
		return trigger.Event == event && !props.OnlyEditsRow(t.Database, trigger, s.mode)
	}
	return slices.ContainsFunc(t.Table.Versions(), func(version *catalog.Table) bool {
		return slices.ContainsFunc(version.Triggers, passesOn)
	})
}

// changesEveryRow reports whether assignments cannot leave a matched row as it was.
func (s *scope) changesEveryRow(t *catalog.Table, set []parse.Assignment) bool {
	// Outside strict mode, a counter stays at the maximum of its type. Only stored code has a known
	// sql_mode.
	if s.code == nil || !s.code.isStrict {
		return false
	}
	names := assignedNames(set)
	for i, a := range set {
		isOnlyAssignment := indexFold(names, names[i]) == i && indexFold(names[i+1:], names[i]) < 0
		if isOnlyAssignment && s.counts(t, a) {
			return true
		}
	}
	return false
}

// counts reports whether an assignment has the form n = n + 1, for an integer that is never NULL.
func (s *scope) counts(t *catalog.Table, a parse.Assignment) bool {
	c := t.Column(a.Column.Name.Name)
	sum, isBinary := unparen(a.Value).(*parse.Binary)
	if c == nil || !isBinary || s.column(t, sum.Left) != c {
		return false
	}
	isCounter := (c.Kind == value.KindInt || c.Kind == value.KindUint) && !c.Nullable
	addsOne := sum.Op == "+" && s.render(sum.Right) == "1"
	return isCounter && addsOne && !(props.Env{Mode: s.mode}).TriggerAssigns(t, c.Name)
}

// keepInputs remembers some inputs for compareInputs.
func (t *Trace) keepInputs(rows Rows) error {
	for _, condition := range rows.Conditions {
		t.spend(1, len(condition))
	}
	t.inputs = append(t.inputs, rows)
	return t.checkBudget()
}

func (t *Trace) compareInputs(r Reader) error {
	if !t.hasInputs || t.needsOutputs() {
		return nil
	}
	// A committed read would not find an input by a key that it has had only for a while.
	lacksKey := func(rows Rows) bool {
		o := t.origins[rows.name()]
		return rows.isWide || o != nil && o.hasNewKeys
	}
	if t.hasUnnamedInputs || slices.ContainsFunc(t.inputs, lacksKey) {
		return ErrTooMany
	}
	for _, rows := range t.inputs {
		rows.Use = Before
		if err := r.Compare(rows); err != nil {
			return err
		}
	}
	return nil
}
