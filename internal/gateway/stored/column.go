package stored

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// A server fills a row in the order of the statement, runs the BEFORE triggers, and then checks the
// NOT NULL columns. What it does with a NULL depends on the client's statement, and would be
// different for the statement of a single row. The gateway therefore decides that itself.

func errNull(column string) error { return raise(errno.BadNull, "Column '%s' cannot be null", column) }

func errNoDefault(column string) error {
	return raise(errno.NoDefault, "Field '%s' doesn't have a default value", column)
}

// lacksDefault reports whether a strict INSERT must give a column a value.
func lacksDefault(c *catalog.Column) bool {
	isComputed := c.AutoIncrement || c.Generated != ""
	hasDefault := c.Nullable || c.Default != "" || c.Kind == value.KindEnum
	return !isComputed && !hasDefault
}

// isMissing reports whether a new row has neither a value nor a default for a column.
func (w *writer) isMissing(r *row, column int) bool {
	return !r.isWritten[column] && column != w.auto && lacksDefault(&w.def.Columns[column])
}

// store gives a column of the new row a value. One that the gateway need not know is left for the
// server to convert, unless code could notice that the conversion fails too late.
func (w *writer) store(r *row, column int, d datum) (err error) {
	mayFireInVain := w.mayReject(column) && w.leavesTraces && w.hasTriggers("BEFORE", r.event)
	mayLoseDateCheck := isTemporal(&w.def.Columns[column].Type) && w.mayAssignTime() // see storeStep
	isConvertedEarly := w.isObserved || mayFireInVain || mayLoseDateCheck
	inColumn := place{use: program.Stored, column: &w.def.Columns[column].Type}
	needsDateType := isIrregularDate(d) && !inColumn.columnReadsText()
	if w.isNeeded[column] || isConvertedEarly || needsDateType {
		d, err = w.convertFor(column, d)
	} else {
		r.unconverted = append(r.unconverted, column)
	}
	if err != nil {
		return w.firstError(r, err)
	}
	r.assign(column, d)
	if w.defersNulls(r.event) {
		return nil
	}
	return w.firstError(r, w.checkNull(r, column))
}

// mayReject reports whether a value that does not fit a column is an error. MySQL rejects invalid
// JSON in any sql_mode.
func (w *writer) mayReject(column int) bool {
	return w.isStrict || !w.mariaDB && w.def.Columns[column].Kind == value.KindJSON
}

// mayAssignTime reports whether a BEFORE trigger names a date or time of NEW.
func (w *writer) mayAssignTime() bool {
	isTime := func(column int) bool { return isTemporal(&w.def.Columns[column].Type) }
	return w.usesNew("BEFORE", "INSERT", isTime) || w.usesNew("BEFORE", "UPDATE", isTime)
}

func (w *writer) convertFor(column int, d datum) (datum, error) {
	c := &w.def.Columns[column]
	return w.convert(d, destination{name: c.Name, typ: &c.Type, ignores: w.ignores})
}

// firstError returns the error of an unconverted value, which a server would have met before err.
// If there is none, it returns err, which may be nil.
func (w *writer) firstError(r *row, err error) error {
	if !w.mayFollowRows(err) {
		return err
	}
	for _, column := range r.unconverted {
		if !w.mayReject(column) {
			continue
		}
		if _, earlier := w.convertFor(column, r.after[column]); earlier != nil {
			w.raised = slices.DeleteFunc(w.raised, isError)
			return earlier
		}
	}
	return err
}

// defersNulls reports whether a NOT NULL column can be NULL until the BEFORE triggers have run.
func (w *writer) defersNulls(event string) bool {
	return slices.ContainsFunc(w.def.AllTriggers(), func(t catalog.Trigger) bool {
		applies := t.Event == event || w.mariaDB && t.Event != "DELETE"
		return t.Timing == "BEFORE" && applies
	})
}

// fireBefore runs the BEFORE triggers of a row that has its new values, and checks it for NULL.
func (w *writer) fireBefore(r *row) error {
	err := w.fire("BEFORE", r.event, r)
	// The triggers of the servers have yet to run.
	for column := 0; err == nil && len(w.def.Triggers) == 0 && column < len(r.after); column++ {
		err = w.checkNull(r, column)
	}
	// If MySQL raised this error itself, its cached table would keep the column marked as NULL, and
	// later statements would fail.
	rejectsMissing := !w.mariaDB && w.isStrict && r.event == "INSERT"
	for column := 0; err == nil && rejectsMissing && column < len(r.after); column++ {
		if w.isMissing(r, column) && w.hasTriggers("BEFORE", "INSERT") {
			err = errNoDefault(w.def.Columns[column].Name)
		}
	}
	return w.firstError(r, err)
}

// checkNull rejects a NULL in a NOT NULL column, or replaces it with the implicit default.
func (w *writer) checkNull(r *row, column int) error {
	c := &w.def.Columns[column]
	getsID := r.event == "INSERT" && column == w.auto
	mayGetTime := c.Base == "timestamp" // that depends on the flavor and on a setting
	isLeftToServer := getsID || c.Generated != "" || c.Nullable
	if isLeftToServer || !r.isWritten[column] || !r.after[column].isNull() {
		return nil
	}
	// MySQL raises an error for the NULL of a trigger in any mode. IGNORE turns that into a
	// warning, but may still end the statement.
	isAlwaysError := !w.mariaDB && r.isFromTrigger[column]
	missing := w.missingBefore(r, column)
	isSingleInsert := insertsOneRow(w.sql.Tree) && !w.ignores && missing == nil
	isRejected := w.isStrict || isSingleInsert || isAlwaysError
	switch {
	case mayGetTime && (w.mariaDB || isRejected):
		return nil
	case isAlwaysError && w.ignores:
		return refuse("IGNORE for a row in which a trigger sets NOT NULL column " + c.Name + " to NULL")
	case isRejected && missing != nil:
		return errNoDefault(missing.Name)
	case isRejected:
		return errNull(c.Name)
	}
	return w.storeImplicit(r, column, errNull(c.Name))
}

// missingBefore returns an earlier column than the given one for which MariaDB reports a missing
// value after the BEFORE triggers, or nil. It checks the columns in their order. Once it has warned
// of a missing value, it also only warns of a NULL.
func (w *writer) missingBefore(r *row, column int) *catalog.Column {
	checksAfterTriggers := w.mariaDB && r.event == "INSERT" && w.defersNulls("INSERT")
	for earlier := 0; checksAfterTriggers && earlier < column; earlier++ {
		// A missing TIMESTAMP gets the current time.
		if c := &w.def.Columns[earlier]; w.isMissing(r, earlier) && c.Base != "timestamp" {
			return c
		}
	}
	return nil
}

// storeImplicit gives a column the value that a server stores instead of NULL, and warns of cause.
func (w *writer) storeImplicit(r *row, column int, cause error) error {
	d, err := w.implicitValue(column)
	if err != nil {
		return err
	}
	w.warnOf(cause)
	r.assign(column, d)
	return nil
}

func (w *writer) implicitValue(column int) (datum, error) {
	c, raised := &w.def.Columns[column], len(w.raised)
	defer func() { w.raised = w.raised[:raised] }()
	// MariaDB turns NULL into the current time. A missing value is NULL only with BEFORE triggers.
	if c.Base == "timestamp" && !w.defersNulls("INSERT") {
		return w.convert(intDatum(0), destination{name: c.Name, typ: &c.Type, ignores: true})
	}
	return w.convert(datum{}, destination{name: c.Name, typ: &c.Type, ignores: true, isNotNull: true})
}

func (w *writer) warnOf(cause error) {
	warning := conditionOfError(cause)
	warning.Level = "Warning"
	w.warn(warning)
}

// readsDefaultAsNull reports whether the word DEFAULT means NULL for a column that declares none.
func (w *writer) readsDefaultAsNull(r *row) bool {
	insert, _ := w.sql.Tree.(*parse.InsertStmt)
	namesColumns := insert != nil && (insert.Columns != nil || insert.Set != nil)
	return w.mariaDB && namesColumns && w.defersNulls(r.event)
}

// storeMissingDefault handles the word DEFAULT for a column that lacksDefault.
func (w *writer) storeMissingDefault(r *row, column int) error {
	missing := errNoDefault(w.def.Columns[column].Name)
	switch {
	case w.isStrict, w.mariaDB && r.event == "UPDATE":
		return w.firstError(r, missing)
	case w.readsDefaultAsNull(r):
		w.warnOf(missing)
		return w.store(r, column, datum{})
	}
	return w.storeImplicit(r, column, missing)
}

// storeStep is step for a statement with the new values of rows. A server checks the value that a
// trigger assigns only under the trigger's sql_mode, which may allow more than the statement's.
// store has then converted the statement's own dates already.
func (w *writer) storeStep(sql string, rows ...*row) (ok wire.OK, skippedFor uint16, err error) {
	hasInvalidDate := false
	for _, r := range rows {
		for column, d := range r.after {
			if r.isFromTrigger[column] && !exact.Comparable(d.data, &w.def.Columns[column].Type) {
				hasInvalidDate = true
			}
		}
	}
	if !hasInvalidDate {
		return w.step(sql)
	}
	dialect, err := w.vars.Dialect()
	if err != nil {
		return ok, 0, err
	}
	modes := slices.DeleteFunc(strings.Split(dialect.SQLMode, ","), func(mode string) bool {
		return slices.Contains([]string{"", "TRADITIONAL", "NO_ZERO_DATE", "NO_ZERO_IN_DATE"}, mode)
	})
	leave, err := w.vars.EnterCode(strings.Join(append(modes, "ALLOW_INVALID_DATES"), ","), "")
	defer func() { err = cmp.Or(err, leave()) }()
	if err != nil {
		return ok, 0, err
	}
	return w.step(sql)
}

// defaultsToFirstMember reports whether a column is a NOT NULL ENUM without a declared default.
func defaultsToFirstMember(c *catalog.Column) bool {
	hasOwnValue := c.Default != "" || c.Generated != ""
	return c.Kind == value.KindEnum && !c.Nullable && !hasOwnValue
}

// storeFirstMembers fills the columns without a value for which defaultsToFirstMember is true. That
// is left until the BEFORE triggers have seen NULL there. MariaDB then reports a missing value,
// except in the first row of a query.
func (ins *inserter) storeFirstMembers(r *row, haveTriggersRun bool) error {
	isFirstSelected := ins.x.Query != nil && ins.records == 1
	isDue := haveTriggersRun
	if ins.mariaDB && ins.defersNulls("INSERT") {
		isDue = isFirstSelected
	}
	for column := 0; isDue && column < len(r.after); column++ {
		c := &ins.def.Columns[column]
		isLeftToServer := !ins.isNeeded[column] && !isFirstSelected
		if r.isWritten[column] || !defaultsToFirstMember(c) || isLeftToServer {
			continue
		}
		if err := ins.store(r, column, intDatum(1)); err != nil {
			return err
		}
	}
	return nil
}
