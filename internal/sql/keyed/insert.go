package keyed

import (
	"bytes"
	"math"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// insertion is an INSERT or REPLACE that is being read.
type insertion struct {
	*scope
	Target
	x *parse.InsertStmt
	// names are the columns for which each row has a value, and keys the uniqueKeys of the table.
	names []string
	keys  [][]*catalog.Column
	// rows counts the rows, and generated those for which the server generates a key.
	rows, generated int
	// counts has an entry for each column of the table.
	counts []columnCounts
	// rowSets is nil until the statement has run.
	*rowSets
}

func (s *scope) insert(x *parse.InsertStmt) {
	t, ok := s.target(x.Table)
	if !ok {
		return
	}
	ins := &insertion{scope: s, Target: t, x: x, keys: uniqueKeys(t.Table)}
	ins.counts = make([]columnCounts, len(t.Table.Columns))
	if s.hasRun() {
		ins.rowSets = ins.newRowSets()
	}
	if !ins.isStaged() || props.NamesDefault(&parse.InsertStmt{OnDuplicate: x.OnDuplicate}) {
		s.noteDefaults(t.Table)
	}
	ins.readRows()
	for _, a := range x.OnDuplicate {
		s.value(a.Value)
	}
	if s.Reason != "" {
		return
	}
	ins.judgeDuplicates()
	if s.code == nil {
		ins.judgeGeneratedKeys()
	} else {
		s.inserted = append(s.inserted, t.Table)
		s.rejectReadBack(t.Table)
		s.mayHaveNewInsertID = s.mayHaveNewInsertID || t.Table.AutoIncrement() != nil
	}

	if s.hasRun() {
		ins.checkRows()
	}
	s.followTriggers(t, Events(x), ins.generatedByCode()...)
	if s.hasRun() {
		ins.noteOrigins()
	}
}

// ReportsRow reports whether a replay of an upsert of one row meets the same row by its insert ID,
// provided that the server generates the key.
func (e Env) ReportsRow(t Target, x *parse.InsertStmt) bool {
	a := &analysis{env: e}
	ins := &insertion{scope: a.topScope(), Target: t, x: x, keys: uniqueKeys(t.Table), rows: 1, generated: 1}
	return ins.isAddressed()
}

// isAddressed is reportsItsRow for any outcome. A row that has not changed has no insert ID, which
// matters only if triggers have fired.
func (ins *insertion) isAddressed() bool { return ins.reportsItsRow() && len(ins.Table.Triggers) == 0 }

// Events returns those of the triggers that an INSERT or REPLACE can fire.
func Events(x *parse.InsertStmt) []string {
	switch {
	case x.Replace:
		return []string{"INSERT", "DELETE"}
	case len(x.OnDuplicate) > 0:
		return []string{"INSERT", "UPDATE"}
	}
	return []string{"INSERT"}
}

func (ins *insertion) isUpsert() bool { return len(ins.x.OnDuplicate) > 0 }

func (ins *insertion) isStaged() bool { return ins.code == nil && ins.stmt.Staged }

func (ins *insertion) readRows() {
	x := ins.x
	var rows [][]parse.Expr
	ins.names, rows = props.ValuesOf(ins.Table, x)
	switch {
	case x.Query != nil && !ins.isStaged():
		ins.reject("INSERT ... SELECT")
	case x.Query != nil: // two rows stand for any number
		rows = [][]parse.Expr{nil, nil}
	case len(x.Bulk) > 0 && !ins.hasRun():
		rows = append(rows, rows...)
	case len(x.Bulk) > 0: // a very long statement is parsed one batch at a time
		rows = nil
		for _, span := range x.Bulk {
			batch, err := parse.Rows(ins.src, span, ins.mode)
			if err != nil {
				ins.reject("rows that cannot be parsed")
			}
			for _, row := range batch {
				ins.readRow(row.Values)
			}
		}
	}
	for _, row := range rows {
		ins.readRow(row)
	}
}

// given returns the value of a column in a row, or nil if it gets its default.
func (ins *insertion) given(c *catalog.Column, row []parse.Expr) parse.Expr {
	at := indexFold(ins.names, c.Name)
	if at < 0 || at >= len(row) {
		return nil
	}
	if x, isDefault := row[at].(*parse.Default); isDefault {
		if isOwn := x.Column.Name == "" || ins.Table.Column(x.Column.Name) == c; isOwn {
			return nil
		}
	}
	return row[at]
}

func (ins *insertion) readRow(row []parse.Expr) {
	ins.rows++
	for _, v := range row {
		if _, isLiteral := v.(*parse.Literal); !isLiteral && !ins.isStaged() {
			ins.value(v)
		}
	}
	isGenerated := ins.asksForKey(row)
	if isGenerated {
		ins.generated++
	}
	ins.countValues(row, isGenerated)
	if ins.hasRun() {
		ins.addRow(row, isGenerated)
	}
}

// asksForKey reports whether the server generates an AUTO_INCREMENT value for a row.
func (ins *insertion) asksForKey(row []parse.Expr) bool {
	column := ins.Table.AutoIncrement()
	if column == nil || ins.code == nil && ins.stmt.KeysGiven {
		return false
	}
	v := unparen(ins.given(column, row))
	// A parameter gets its type by a CAST.
	if cast, ok := v.(*parse.FuncCall); ok && cast.Name == "CAST" && len(cast.Args) == 1 {
		v = cast.Args[0]
	}
	if negative, ok := v.(*parse.Unary); ok && negative.Op == "-" {
		v = negative.Expr
	}
	switch x := v.(type) {
	case nil:
		return true
	case *parse.Param:
		return false
	case *parse.Literal:
		digits := bytes.Trim(x.Range().Text(ins.src), `'"`)
		if x.Kind == parse.LitNull || isDigits(digits) {
			return x.Kind == parse.LitNull || len(bytes.Trim(digits, "0")) == 0
		}
	}
	if ins.code == nil && !ins.isStaged() {
		ins.reject("an expression for the AUTO_INCREMENT column")
	}
	return false
}

// insertedAll reports whether the response shows that the statement has worked like a plain INSERT.
func (ins *insertion) insertedAll() bool {
	r := ins.response()
	if ins.rows == 1 { // with CLIENT_FOUND_ROWS, an upsert also counts 1 for an unchanged row
		return r.Affected == 1 && !ins.isUpsert()
	}
	return r.Affected == int64(ins.rows) && r.Duplicates == 0
}

func (ins *insertion) hasCounterAsFirstKey() bool {
	return len(ins.keys) > 0 && len(ins.keys[0]) == 1 && ins.keys[0][0] == ins.Table.AutoIncrement()
}

// reportsItsRow reports whether the insert ID of the response is the first key of the one row that
// the statement has inserted or updated. With that insert_id, a replay addresses the same row.
func (ins *insertion) reportsItsRow() bool {
	generatesOneKey := ins.rows == 1 && ins.generated == 1
	if ins.code != nil || !generatesOneKey || !ins.hasCounterAsFirstKey() {
		return false
	}
	id := ins.keys[0][0]
	isID := func(expr parse.Expr) bool {
		if call, ok := expr.(*parse.FuncCall); ok && call.Name == "LAST_INSERT_ID" && len(call.Args) == 1 {
			expr = call.Args[0]
		}
		ref, ok := expr.(*parse.ColumnRef)
		return ok && ref.Table.Name.Name == "" && ins.column(ins.Table, ref) == id
	}
	isPlain := len(ins.x.ColAliases) == 0
	for _, a := range ins.x.OnDuplicate {
		if isID(a.Value) {
			continue
		}
		isPlain = isPlain && ins.Table.Column(a.Column.Name.Name) != id
		parse.Walk(a.Value, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.ColumnRef: // it may be the generated value, as in VALUES(id)
				isPlain = isPlain && ins.Table.Column(x.Name.Name) != id
			case *parse.FuncCall:
				isPlain = isPlain && x.Name != "LAST_INSERT_ID"
			}
			return isPlain
		})
	}
	return isPlain
}

// judgeDuplicates rejects a statement that could meet other rows in a replay. REPLACE cannot,
// because its new rows have all the keys that it has looked up.
func (ins *insertion) judgeDuplicates() {
	if ins.insertedAll() {
		return
	}
	hasSkippedAll := ins.x.Ignore && !ins.isUpsert() && ins.response().Affected == 0
	if hasSkippedAll && !slices.ContainsFunc(ins.Table.Triggers, ins.writesForSkippedRow) {
		ins.HasNoEffect = true
		return
	}
	if ins.x.Ignore && len(ins.Table.ForeignKeys) > 0 {
		hasWrittenItsRow := ins.rows == 1 && ins.response().Affected > 0
		if !hasWrittenItsRow {
			ins.needGaps(skippedOrphan)
		}
	}
	if !ins.isUpsert() {
		return
	}
	ins.HasVagueCount = ins.HasVagueCount || ins.code == nil
	// An upsert updates the row that it meets first, and keeps no lock on the keys before that one.
	// A generated key does not count, because a replay generates a free one again.
	keys := len(ins.keys)
	if ins.generated == ins.rows && ins.hasCounterAsFirstKey() {
		keys--
	}
	isAddressed := ins.isAddressed()
	if keys > 1 && !isAddressed && !ins.isSearched() {
		ins.reject("an upsert of " + ins.Table.Name + ", which has several unique keys")
	}
	hasReportedNoRow := ins.hasRun() && ins.response().Affected >= 0 && ins.response().InsertID == 0
	if isAddressed && hasReportedNoRow {
		ins.HasNoEffect = !ins.Table.Versioned && ins.response().Affected < 2 && !ins.givesZero()
	}
}

func (ins *insertion) writesForSkippedRow(trigger catalog.Trigger) bool {
	fires := trigger.Timing == "BEFORE" && trigger.Event == "INSERT"
	return fires && !props.OnlyEditsRow(ins.Database, trigger, ins.mode)
}

// givesZero reports whether the one row has 0 as its key, which NO_AUTO_VALUE_ON_ZERO stores.
func (ins *insertion) givesZero() bool {
	_, rows := props.ValuesOf(ins.Table, ins.x)
	return ins.hasZeroAsKey(rows[0])
}

// hasZeroAsKey reports whether a row for which asksForKey holds does so with 0.
func (ins *insertion) hasZeroAsKey(row []parse.Expr) bool {
	v := ins.given(ins.Table.AutoIncrement(), row)
	literal, isLiteral := v.(*parse.Literal)
	return v != nil && !(isLiteral && literal.Kind == parse.LitNull)
}

func (ins *insertion) isSearched() bool { return ins.code == nil && ins.stmt.Searched }

// judgeGeneratedKeys sets InsertID, or rejects a statement whose keys do not follow from it.
func (ins *insertion) judgeGeneratedKeys() {
	if ins.generated == 0 {
		return
	}
	r := ins.response()
	mayMeetRows := (ins.x.Ignore || ins.isUpsert()) && !ins.insertedAll()
	hidesItsRow := ins.isUpsert() && !ins.reportsItsRow()
	switch {
	case len(ins.x.Returning) > 0 && r.InsertID == 0:
		ins.reject("RETURNING with a key that the server generates")
	case ins.generated < ins.rows:
		ins.reject("both given and generated AUTO_INCREMENT values")
	case mayMeetRows && ins.rows > 1:
		ins.reject("generated AUTO_INCREMENT values for rows that may be duplicates")
	case hidesItsRow && !ins.isSearched():
		ins.reject("an upsert whose insert ID may not be its row's")
	case mayMeetRows && hidesItsRow && r.Affected != 1: // it has generated no key
	case r.InsertID > math.MaxInt64 && !ins.Table.AutoIncrement().Unsigned: // insert_id cannot name that row
		ins.reject("an upsert of a row whose AUTO_INCREMENT value is negative")
	default:
		ins.InsertID = r.InsertID
	}
}
