package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// A server sets a column with ON UPDATE CURRENT_TIMESTAMP before it runs the BEFORE triggers. MySQL
// does so only if the statement's own assignments change the row, whatever the triggers do later.
// MariaDB always does, but stores the row only if another column has changed after the triggers.
//
// Each flavor has an exception. In a table that it changes after the join, MySQL sets the column
// after the triggers, and overrides them. MariaDB stops setting it for the rest of an UPDATE once a
// trigger has assigned it.

// timedColumns returns the columns with ON UPDATE that nothing has assigned in a row.
func (w *writer) timedColumns(r *row) (columns []int) {
	for column := range w.def.Columns {
		if w.def.Columns[column].OnUpdate != "" && !r.isWritten[column] {
			columns = append(columns, column)
		}
	}
	return columns
}

// decidesUpdateTime reports whether the gateway must make MySQL's decision. The shard cannot, since
// it gets the assignments of the statement and of the triggers together.
func (w *writer) decidesUpdateTime() bool {
	mayEditRow := w.usesNew("BEFORE", "UPDATE", func(int) bool { return true })
	return !w.mariaDB && mayEditRow && w.timedColumns(w.newRow()) != nil
}

// usesNew reports whether a trigger reads or assigns a column of NEW that matches.
func (w *writer) usesNew(timing, event string, matches func(column int) bool) bool {
	isMatch := func(v *program.Variable) bool { return v.Storage == program.NewRow && matches(v.Index) }
	return slices.ContainsFunc(w.triggers, func(t trigger) bool {
		return t.Timing == timing && t.Event == event && slices.ContainsFunc(t.program.Columns, isMatch)
	})
}

// beginUpdateTime must follow the statement's assignments. It sets row.getsUpdateTime, and gives
// the row the time if a trigger needs it.
func (w *writer) beginUpdateTime(r *row) (err error) {
	for _, column := range w.frozenTimes {
		r.assign(column, r.before[column])
	}
	r.getsUpdateTime = w.mariaDB
	if w.decidesUpdateTime() && !w.followsJoin {
		r.getsUpdateTime, err = w.differs(r)
	}
	if err != nil || !r.getsUpdateTime {
		return err
	}
	for _, column := range w.timedColumns(r) {
		isColumn := func(i int) bool { return i == column }
		if !w.usesNew("BEFORE", "UPDATE", isColumn) && !w.usesNew("AFTER", "UPDATE", isColumn) {
			continue
		}
		if err := w.setUpdateTime(r, column); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) setUpdateTime(r *row, column int) error {
	c := &w.def.Columns[column]
	query, err := w.derive(w.sql, "SELECT "+c.OnUpdate)
	if err != nil {
		return err
	}
	r.after[column], err = w.evaluate(query, environment{isDefault: true}, &c.Type)
	r.after[column].typ = &c.Type
	return err
}

// finishUpdateTime must follow the BEFORE triggers, and applies the exceptions to the columns that
// they have assigned. assigned has the columns that the statement sets.
func (w *writer) finishUpdateTime(r *row, assigned []int) error {
	_, isUpdate := w.sql.Tree.(*parse.UpdateStmt)
	for column, isFromTrigger := range r.isFromTrigger {
		isTimed := w.def.Columns[column].OnUpdate != "" && !slices.Contains(assigned, column)
		switch {
		case !isUpdate || !isTimed || !isFromTrigger:
		case w.mariaDB:
			if !slices.Contains(w.frozenTimes, column) {
				w.frozenTimes = append(w.frozenTimes, column)
			}
		case w.followsJoin:
			isChanged, err := w.differs(r)
			if err == nil && isChanged {
				err = w.setUpdateTime(r, column)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// updateTimeSQL returns the assignments that keep MySQL from deciding by the values of triggers.
func (w *writer) updateTimeSQL(r *row) (assignments []string) {
	decidesAfterTriggers := w.mariaDB || w.followsJoin
	if decidesAfterTriggers || !slices.Contains(r.isFromTrigger, true) {
		return nil
	}
	for _, column := range w.timedColumns(r) {
		c := &w.def.Columns[column]
		name := value.Ident(c.Name)
		if r.getsUpdateTime {
			assignments = append(assignments, name+" = "+c.OnUpdate)
		} else {
			assignments = append(assignments, name+" = "+name)
		}
	}
	return assignments
}
