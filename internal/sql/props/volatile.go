package props

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Volatility describes the values that a write stores although its text does not show them, and
// that would differ if it ran again on the same rows at the same time. Tables are named as in
// Statement.Tables.
type Volatility struct {
	// Written lists the tables that the statement or its triggers may write.
	Written []string
	// Read lists the tables that its triggers may read.
	Read []string
	// Causes maps the tables that may get such values to their source.
	Causes map[string]string
	// Capture is set if the values in the statement's own table can be read and restored.
	Capture *Capture
	// NeedsStaging is true if an INSERT stores such defaults, and Capture may not cover them. A
	// staged insert sends them as constants.
	NeedsStaging bool
	// Audits lists those of Written whose new rows can be saved as images.
	Audits []*AuditTable
	// TakesInsertID is true if a BEFORE trigger of an INSERT generates keys in another table. In a
	// replay, it would get the insert_id that is meant for the statement's own row.
	TakesInsertID bool
	// Logged is set if the triggers only add rows to other tables, and a replay adds the same rows
	// except for some columns. It has those columns for each such table. It does not cover the
	// current time.
	Logged map[string][]string
	// Confined is true if such values, and the current time, can reach only the columns that the
	// server fills itself; see FilledColumns. It does not apply to the tables of Logged.
	Confined bool
	// Returned is true if the statement has a RETURNING clause, or passes a value to
	// LAST_INSERT_ID().
	Returned bool
}

// tableWrite describes what a statement does to a table.
type tableWrite struct {
	table       string
	events      []string                   // of the triggers that it fires; INSERT comes first
	usesDefault func(*catalog.Column) bool // whether it may store the column's default
}

func allEvents() []string             { return []string{"INSERT", "UPDATE", "DELETE"} }
func allColumns(*catalog.Column) bool { return true }
func noColumns(*catalog.Column) bool  { return false }

// NamesDefault reports whether n contains DEFAULT or DEFAULT(column).
func NamesDefault(n parse.Node) bool {
	return contains(n, func(n parse.Node) bool {
		_, ok := n.(*parse.Default)
		return ok
	})
}

// writeOf describes a client's write, without its table.
func writeOf(stmt parse.Statement, form Form) tableWrite {
	// Staging has turned the defaults of the rows into constants.
	insert, isInsert := stmt.(*parse.InsertStmt)
	isStaged := isInsert && form == StagedRows
	evaluatedOnShard := stmt
	if isStaged {
		evaluatedOnShard = &parse.InsertStmt{OnDuplicate: insert.OnDuplicate}
	}
	hasDefault := NamesDefault(evaluatedOnShard)
	switch x := stmt.(type) {
	case *parse.UpdateStmt:
		// An UPDATE stores a default only for SET a = DEFAULT.
		return tableWrite{events: []string{"UPDATE"}, usesDefault: func(*catalog.Column) bool { return hasDefault }}
	case *parse.DeleteStmt:
		return tableWrite{events: []string{"DELETE"}, usesDefault: noColumns}
	case *parse.InsertStmt:
		w := tableWrite{events: []string{"INSERT"}}
		w.usesDefault = func(c *catalog.Column) bool { return hasDefault || !isStaged && !givesColumn(x, c) }
		if x.Replace || len(x.OnDuplicate) > 0 { // it may delete or update an existing row
			w.events = allEvents()
		}
		return w
	}
	// LOAD DATA, and a write inside another statement, may do anything.
	return tableWrite{events: allEvents(), usesDefault: allColumns}
}

// givesColumn reports whether an INSERT has a value for the column.
func givesColumn(x *parse.InsertStmt, column *catalog.Column) bool {
	if len(x.Columns) == 0 && len(x.Set) == 0 {
		// Without a list, the rows have all visible columns, except in VALUES ().
		hasValues := x.Query != nil || len(x.Rows) > 0 && len(x.Rows[0].Values) > 0
		return hasValues && !column.Invisible
	}
	listed := func(c parse.Ident) bool { return strings.EqualFold(c.Name, column.Name) }
	assigned := func(a parse.Assignment) bool { return listed(a.Column.Name) }
	return slices.ContainsFunc(x.Columns, listed) || slices.ContainsFunc(x.Set, assigned)
}

// volatility returns Properties.Volatility.
func (e Env) volatility(s Statement, readsServerFilled bool) Volatility {
	setsInsertID := UsesOf(s.Tree, e.Mode)&SetsLastInsertID != 0
	v := Volatility{Returned: len(returningOf(s.Tree)) > 0 || setsInsertID}
	w := writeOf(s.Tree, s.Form)
	insert, _ := s.Tree.(*parse.InsertStmt)
	_, isUpdate := s.Tree.(*parse.UpdateStmt)
	writesOtherTables, hasVolatileReference := false, false
	var notAudits []string
	for _, name := range s.Tables {
		db, t := e.table(name)
		if t == nil {
			continue
		}
		// An INSERT only reads its other tables. Any table of an UPDATE or DELETE may be a target.
		if insert != nil && !strings.EqualFold(t.Name, insert.Table.Name.Name) {
			continue
		}
		database, table, _ := strings.Cut(name, ".")
		w.table = table
		f := newVolatilityFinder(db, e.Mode)
		columns := f.addWrite(w)
		for _, written := range slices.Sorted(maps.Keys(f.written)) {
			v.Written = append(v.Written, database+"."+written)
			if audit := f.auditTable(database, written); audit != nil {
				v.Audits = append(v.Audits, audit)
			} else {
				notAudits = append(notAudits, database+"."+written)
			}
		}
		for _, read := range slices.Sorted(maps.Keys(f.usedOtherwise)) {
			// The definition of a view adds all of its names.
			if db.Table(read) != nil {
				v.Read = append(v.Read, database+"."+read)
			}
		}
		writesOtherTables = writesOtherTables || len(f.written) > 1
		// The statement could copy a volatile value to a column that the triggers log. With IGNORE,
		// such a value in a unique key could decide whether they add a row.
		mayCopy := len(columns) > 0 && readsServerFilled
		isSimple := len(s.Tables) == 1 && !mayCopy && !IgnoresErrors(s.Tree)
		if isSimple && len(f.written) > 1 {
			v.Logged = f.logged(database, t, w.events)
		}
		v.TakesInsertID = v.TakesInsertID || insert != nil && f.generatesKeysFirst
		for affected, cause := range f.causes {
			if v.Causes == nil {
				v.Causes = map[string]string{}
			}
			v.Causes[database+"."+affected] = cause
		}
		if (insert != nil || isUpdate) && len(columns) > 0 {
			// VALUES() in an upsert also has what a trigger has assigned.
			if f.hasVolatileDefault(t, w) || isUpsert(s.Tree) {
				columns = append(columns, copyingColumns(t, s.Tree, e.Mode)...)
			}
			v.Capture = f.capture(database, t, columns, isUpdate)
		}
		hasVolatileReference = hasVolatileReference || isInForeignKey(t, columns)
		if insert != nil && s.Form != StagedRows && f.hasVolatileDefault(t, w) {
			mayFail := v.Capture == nil || v.Capture.NeedsAudits || len(v.Capture.idleIf) > 0
			// The response does not show which of several rows has got which key.
			mayLackKeys := t.AutoIncrement() != nil && len(insert.Rows) > 1 && !givesColumn(insert, t.AutoIncrement())
			v.NeedsStaging = mayFail || mayLackKeys || !isShortList(insert)
		}
	}
	// The statement, or the triggers of another of its tables, may do more than add rows.
	v.Audits = slices.DeleteFunc(v.Audits, func(a *AuditTable) bool { return slices.Contains(notAudits, a.Name) })
	// Each of these can put such a value in an ordinary column, as in SET note = created_at.
	spreads := writesOtherTables && v.Logged == nil || hasVolatileReference
	v.Confined = !readsServerFilled && !callsClock(s.Tree) && !spreads
	return v
}

// copyingColumns returns the columns of t whose values a write may compute from others of the same
// row, and thus from a volatile default that the row has just got.
func copyingColumns(t *catalog.Table, stmt parse.Statement, mode parse.Mode) (columns []string) {
	isColumn := func(x parse.Lexeme) bool { return x.Name != "" && t.Column(x.Name) != nil }
	for i := range t.Columns {
		if c := &t.Columns[i]; c.DefaultIsExpr && slices.ContainsFunc(tokensOf(c.Default, "", mode), isColumn) {
			columns = append(columns, c.Name)
		}
	}
	add := func(column string, expr parse.Expr) {
		if contains(expr, namesColumn) && indexFold(columns, column) < 0 {
			columns = append(columns, column)
		}
	}
	var set []parse.Assignment
	switch x := stmt.(type) {
	case *parse.UpdateStmt:
		set = x.Set
	case *parse.InsertStmt:
		set = x.OnDuplicate
		names, rows := ValuesOf(t, x)
		for _, row := range rows {
			for i := range min(len(row), len(names)) {
				add(names[i], row[i])
			}
		}
	}
	for _, a := range set {
		// An upsert often assigns its key to itself, and a Capture needs a key that does not vary.
		usesAnother := func(n parse.Node) bool {
			ref, isRef := n.(*parse.ColumnRef)
			isTarget := isRef && strings.EqualFold(ref.Name.Name, a.Column.Name.Name)
			return namesColumn(n) && !isTarget
		}
		if contains(a.Value, usesAnother) {
			add(a.Column.Name.Name, a.Value)
		}
	}
	return columns
}

// namesColumn reports whether n is a column or DEFAULT(column).
func namesColumn(n parse.Node) bool {
	_, isRef := n.(*parse.ColumnRef)
	x, isDefault := n.(*parse.Default)
	return isRef || isDefault && x.Column.Name != ""
}

// isInForeignKey reports whether any of some columns of t refers to a parent. A cascade lets the
// value of such a column decide whether its row exists.
func isInForeignKey(t *catalog.Table, columns []string) bool {
	isListed := func(name string) bool { return indexFold(columns, name) >= 0 }
	return slices.ContainsFunc(t.ForeignKeys, func(key catalog.ForeignKey) bool {
		cascades := func(rule string) bool { return rule == "CASCADE" || strings.HasPrefix(rule, "SET ") }
		return (cascades(key.OnDelete) || cascades(key.OnUpdate)) && slices.ContainsFunc(key.Columns, isListed)
	})
}

// isShortList reports whether an INSERT adds exactly the rows that it lists, and few enough for a
// Capture.
func isShortList(x *parse.InsertStmt) bool {
	listsRows := x.Query == nil && len(x.Bulk) == 0
	keepsExisting := x.Ignore || len(x.OnDuplicate) > 0
	return listsRows && !keepsExisting && len(x.Rows) <= maxCapturedRows
}

// returningOf returns the RETURNING clause of a write.
func returningOf(n parse.Node) []parse.SelectItem {
	switch x := n.(type) {
	case *parse.InsertStmt:
		return x.Returning
	case *parse.UpdateStmt:
		return x.Returning
	case *parse.DeleteStmt:
		return x.Returning
	}
	return nil
}

// IgnoresErrors reports whether a write has IGNORE, which also applies inside its triggers.
func IgnoresErrors(stmt parse.Statement) bool {
	isIgnore := func(o parse.SelectOption) bool { return o.Name == "IGNORE" }
	switch x := stmt.(type) {
	case *parse.InsertStmt:
		return x.Ignore
	case *parse.UpdateStmt:
		return slices.ContainsFunc(x.Options, isIgnore)
	case *parse.DeleteStmt:
		return slices.ContainsFunc(x.Options, isIgnore)
	}
	return true // LOAD DATA LOCAL implies it
}

// volatilityFinder follows one write through the triggers, defaults and routines of a database.
type volatilityFinder struct {
	database *catalog.Database
	mode     parse.Mode
	seen     visited
	causes   map[string]string // by table
	written  map[string]bool
	// inserted has the targets of the plain INSERT statements in stored code, and whether all of
	// those omit the AUTO_INCREMENT column. usedOtherwise has the tables that it names elsewhere.
	inserted, usedOtherwise map[string]bool
	// readsOwnID is true if the code may store a key that it has generated in a second place.
	readsOwnID bool
	// generatesKeysFirst is true if a BEFORE trigger generates AUTO_INCREMENT values.
	generatesKeysFirst bool
	// inVariable is the source of a volatile value that a trigger may leave in a user variable.
	inVariable string
	// depth counts the triggers around the write that is being followed.
	depth int
}

func newVolatilityFinder(db *catalog.Database, mode parse.Mode) *volatilityFinder {
	return &volatilityFinder{
		database: db, mode: mode, causes: map[string]string{}, written: map[string]bool{},
		inserted: map[string]bool{}, usedOtherwise: map[string]bool{},
	}
}

// capture returns the Capture for the volatile columns that addWrite has found in t, or nil.
func (f *volatilityFinder) capture(database string, t *catalog.Table, columns []string, updates bool) *Capture {
	// A trigger may have copied the values to another table, which must then be restored too. That
	// happens at every commit, so it must not need a comparison of the whole table.
	for name := range f.written {
		if name == t.Name {
			continue
		}
		if audit := f.auditTable(database, name); audit == nil || !audit.Numbered {
			return nil
		}
	}
	c := newCapture(database, t, columns, updates, f.mode)
	if c != nil {
		c.NeedsAudits = len(f.written) > 1
	}
	return c
}

// logged returns Volatility.Logged for the write to t that addWrite has followed.
func (f *volatilityFinder) logged(database string, t *catalog.Table, events []string) map[string][]string {
	columns := loggedColumns(f.database, t, events, f.mode)
	logged := map[string][]string{}
	for name := range f.written {
		if name == t.Name {
			continue
		}
		// A view or a default can write a table that no trigger of t names.
		list, ok := columns[name]
		if !ok {
			return nil
		}
		logged[database+"."+name] = list
	}
	return logged
}

// defaultSource returns the source of volatile values in the default that w stores in c, or "".
func (f *volatilityFinder) defaultSource(c *catalog.Column, w tableWrite) string {
	if !c.DefaultIsExpr || !w.usesDefault(c) {
		return ""
	}
	source := f.summarize(tokensOf(c.Default, "", f.mode)).source
	return cmp.Or(source, cmp.Or(VaryingIn(c.Default, f.mode)...))
}

func (f *volatilityFinder) hasVolatileDefault(t *catalog.Table, w tableWrite) bool {
	return slices.ContainsFunc(t.Columns, func(c catalog.Column) bool { return f.defaultSource(&c, w) != "" })
}

// readsInserted reports whether the code so far may read a table to which it has added rows.
func (f *volatilityFinder) readsInserted() bool {
	for name := range f.inserted {
		if f.usedOtherwise[name] {
			return true
		}
	}
	return false
}

// auditTable returns a table that the write has reached as an audit table, or nil if it is none.
func (f *volatilityFinder) auditTable(database, name string) *AuditTable {
	numbered, isInserted := f.inserted[name]
	if !isInserted || f.usedOtherwise[name] || f.readsOwnID {
		return nil
	}
	audit := newAuditTable(f.database, database, f.database.Table(name))
	if audit != nil {
		audit.Numbered = numbered
	}
	return audit
}

// noteTable records how stored code uses the table that token i names, if any. verb is that of the
// write whose target may come next, or "".
func (f *volatilityFinder) noteTable(code parse.Cursor, i int, verb string) {
	t := f.database.Table(code[i].Name)
	if t == nil {
		return
	}
	following := code[i+1:]
	rest := following.Until(";")
	if verb != "INSERT" || rest.Has("DUPLICATE") {
		f.usedOtherwise[t.Name] = true
		return
	}
	numbered, isInserted := f.inserted[t.Name]
	f.inserted[t.Name] = (numbered || !isInserted) && omitsKey(t, rest)
}

// addWrite records the causes of a write and returns the columns of its table that they affect.
func (f *volatilityFinder) addWrite(w tableWrite) (columns []string) {
	columns = f.addInheriting(w, "")
	// Triggers share user variables and tables. They can get a value back from a table in many
	// ways: by a query, through another trigger, or from a count of rows. The value is known to
	// stay there only if they do nothing with the table but insert into it.
	shared := f.inVariable
	for _, name := range slices.Sorted(maps.Keys(f.causes)) {
		if f.usedOtherwise[name] {
			shared = cmp.Or(shared, f.causes[name])
		}
	}
	if shared == "" {
		return columns
	}
	// The value may reach any row of the statement, so every write is followed again.
	clear(f.seen)
	return f.addInheriting(w, shared)
}

// addInheriting is addWrite for a row in which other stored code may put volatile values. inherited
// is their source, or "".
func (f *volatilityFinder) addInheriting(w tableWrite, inherited string) (columns []string) {
	t := f.database.Table(w.table)
	if t == nil || !f.seen.add([3]any{t, strings.Join(w.events, ","), inherited != ""}) {
		return nil
	}
	f.written[t.Name] = true
	if t.View != nil {
		// Any table that the view names may get the row, with defaults for the hidden columns.
		for _, x := range tokensOf(t.View.Definition, "", f.mode) {
			f.usedOtherwise[x.Name] = true
			f.addInheriting(tableWrite{x.Name, w.events, allColumns}, inherited)
		}
		return nil
	}
	rowCause := "" // of volatile values in the written row itself
	for i := range t.Columns {
		c := &t.Columns[i]
		if source := f.defaultSource(c, w); source != "" {
			rowCause = source + " in the default of " + t.Name + "." + c.Name
			columns = append(columns, c.Name)
		}
	}
	// Each trigger can pass on the values of the row, and those of the triggers before it.
	cause := cmp.Or(rowCause, inherited)
	canReachRow := cause != ""
	for _, timing := range []string{"BEFORE", "AFTER"} {
		for _, trigger := range t.Triggers {
			if trigger.Timing != timing || !slices.Contains(w.events, trigger.Event) {
				continue
			}
			body := tokensOf(trigger.Body, trigger.SQLMode, f.mode)
			summary := f.summarize(body)
			if summary.source != "" {
				cause = summary.source + " in trigger " + trigger.Name
			}
			if summary.assignsVariable {
				f.inVariable = cmp.Or(f.inVariable, cause)
			}
			// A trigger often sets NEW.updated_at = NOW(), and also logs the change with USER() or
			// UUID(). Those values stay in the log.
			readsBack := cause != "" && f.readsInserted()
			canReachRow = canReachRow || summary.keepsValues || readsBack
			// Only a BEFORE trigger can change the row.
			if assigned := assignedColumns(body); canReachRow && timing == "BEFORE" && len(assigned) > 0 {
				rowCause = cause
				columns = append(columns, assigned...)
			}
			generatesKeys := func(w tableWrite) bool {
				return w.events[0] == "INSERT" && f.database.Table(w.table).AutoIncrement() != nil
			}
			if timing == "BEFORE" && slices.ContainsFunc(summary.writes, generatesKeys) {
				f.generatesKeysFirst = true
			}
			f.addNested(summary.writes, cause)
		}
	}
	if rowCause != "" {
		f.causes[t.Name] = rowCause
	}
	return columns
}

// addNested records the writes of a trigger. cause is the source of the values that it may pass on.
func (f *volatilityFinder) addNested(writes []tableWrite, cause string) {
	for _, w := range writes {
		t := f.database.Table(w.table)
		// The response reports only the IDs of the client's own table, so a replay can fix no
		// others.
		keyCause := ""
		if t.AutoIncrement() != nil && w.events[0] == "INSERT" {
			keyCause = "AUTO_INCREMENT values that a trigger generates in " + t.Name
		}
		f.depth++
		f.addInheriting(w, cmp.Or(cause, keyCause))
		f.depth--
		if keyCause != "" {
			f.causes[t.Name] = cmp.Or(f.causes[t.Name], keyCause)
		}
		if cause != "" {
			f.causes[t.Name] = cause
		}
	}
}

// codeSummary describes a body and the routines that it calls.
type codeSummary struct {
	source string // the first source of volatile values, or ""
	writes []tableWrite
	// keepsValues is true if it may do more with such a value than to INSERT it.
	keepsValues bool
	// assignsVariable is true if it may assign a user variable.
	assignsVariable bool
	// namesInsertID is true if it calls LAST_INSERT_ID. mayRepeat is true if it has a loop or calls
	// a routine, so that any part of it may also run after any other.
	namesInsertID, mayRepeat bool
}

func (f *volatilityFinder) summarize(code parse.Cursor) (summary codeSummary) {
	f.scan(code, &summary, map[*catalog.Routine]bool{})
	if summary.namesInsertID && summary.mayRepeat && len(summary.writes) > 0 {
		summary.source = cmp.Or(summary.source, "LAST_INSERT_ID()")
		summary.keepsValues = true
		f.readsOwnID = true
	}
	return summary
}

func (f *volatilityFinder) scan(code parse.Cursor, out *codeSummary, called map[*catalog.Routine]bool) {
	var events []string // of the write whose table comes next
	verb := ""          // of that write
	// onlyInserts is true inside an INSERT that assigns no variable.
	onlyInserts := false
	addSource := func(source string) {
		out.source = cmp.Or(out.source, source)
		out.keepsValues = out.keepsValues || !onlyInserts
	}
	for i, x := range code {
		previous, next := code.At(i-1).Word, code.At(i+1).Word
		var routine *catalog.Routine
		if previous == "CALL" || previous == "." {
			routine = f.database.Procedure(x.Name)
		}
		if routine == nil && next == "(" {
			routine = f.database.Function(x.Name)
		}
		// A routine can have the name of a table, as in INSERT INTO log (id).
		if isTarget := events != nil && f.database.Table(x.Name) != nil; isTarget {
			routine = nil
		}
		// A replay runs on another connection, which another user has opened.
		const differsOnReplay = Generator | ServerFile | ConnectionID | ClientUser
		callsVolatile := next == "(" && (Function(x.Word).Is(differsOnReplay) || namesSequence(x.Word))
		// A nested trigger also sees the key that the trigger around it has generated.
		readsOwnID := x.Word == "LAST_INSERT_ID" && (len(out.writes) > 0 || f.depth > 0)
		// INSERT() is a string function; ON DUPLICATE KEY UPDATE and FOR UPDATE start no statement.
		isClause := next == "(" || previous == "KEY" || previous == "FOR"
		if events == nil {
			verb = ""
		}
		// A routine can copy its arguments to a variable.
		if x.Word == ";" || routine != nil {
			onlyInserts = false
		}
		f.noteTable(code, i, verb)
		out.namesInsertID = out.namesInsertID || x.Word == "LAST_INSERT_ID"
		startsLoop := code[i:].Is("LOOP", "WHILE", "REPEAT", "FOR")
		out.mayRepeat = out.mayRepeat || startsLoop || routine != nil
		if x.Variable != "" && !onlyInserts && mayAssign(code, i) {
			out.assignsVariable = true
		}
		f.readsOwnID = f.readsOwnID || readsOwnID
		switch {
		case callsVolatile || readsOwnID:
			addSource(x.Word + "()")
		case code[i:].Starts("VALUE", "FOR"):
			addSource("a sequence")
		case routine != nil && routine.Body == "":
			addSource("the hidden routine " + routine.Name)
		case routine != nil && !called[routine]:
			called[routine] = true
			f.scan(tokensOf(routine.Body, routine.SQLMode, f.mode), out, called)
		case events == nil && isWrite(x) && !isClause:
			verb = x.Word
			rest := code[i:]
			onlyInserts = verb == "INSERT" && !rest.Until(";").Has(":=")
			events = []string{x.Word}
			if x.Word == "INSERT" || x.Word == "REPLACE" {
				events = allEvents() // it may replace or update a row
			}
		case code[i:].Is(";", "SET", "WHERE"): // the list of targets ends
			events = nil
		case events != nil && next != "." && f.database.Table(x.Name) != nil:
			if events[0] != "INSERT" {
				out.writes = append(out.writes, tableWrite{x.Name, events, noColumns})
				continue
			}
			// An INSERT has one target, and only reads the tables that follow.
			out.writes = append(out.writes, tableWrite{x.Name, events, allColumns})
			events = nil
		}
	}
}

// mayAssign reports whether code may assign the user variable at token i.
func mayAssign(code parse.Cursor, i int) bool {
	previous, next := code.At(i-1).Word, code.At(i+1).Word
	mayReceiveResult := precededInStatement(code, i, "INTO") || precededInStatement(code, i, "CALL")
	mayBeSetTarget := next == "=" && previous != "IF"
	return next == ":=" || mayBeSetTarget || mayReceiveResult
}

// assignedColumns returns the columns of NEW that the body of a trigger may assign.
func assignedColumns(body parse.Cursor) (columns []string) {
	for i, x := range body {
		if !strings.EqualFold(x.Name, "NEW") || body.At(i+1).Word != "." {
			continue
		}
		// The tokens at i are NEW, the dot and the column.
		previous, next := body.At(i-1).Word, body.At(i+3).Word
		mayBeOutParameter := precededInStatement(body, i, "CALL")
		if next == ":=" || isSetTarget(previous, next) || mayBeOutParameter {
			columns = append(columns, body.At(i+2).Name)
		}
	}
	return columns
}

// TriggerAssigns reports whether a BEFORE UPDATE trigger of t may assign the column.
func (e Env) TriggerAssigns(t *catalog.Table, column string) bool {
	return e.TriggerAssignsOn("UPDATE", t, column)
}

// TriggerAssignsOn is TriggerAssigns for the event INSERT or UPDATE.
func (e Env) TriggerAssignsOn(event string, t *catalog.Table, column string) bool {
	return slices.ContainsFunc(t.Triggers, func(trigger catalog.Trigger) bool {
		if trigger.Timing != "BEFORE" || trigger.Event != event {
			return false
		}
		return indexFold(assignedColumns(tokensOf(trigger.Body, trigger.SQLMode, e.Mode)), column) >= 0
	})
}

// HasVolatileDefault reports whether a column of t has a default such as (UUID()).
func (e Env) HasVolatileDefault(t *catalog.Table) bool {
	return newVolatilityFinder(nil, e.Mode).hasVolatileDefault(t, tableWrite{usesDefault: allColumns})
}
