package keyed

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// rowSets names the rows that an INSERT or REPLACE has added or met.
type rowSets struct {
	// indexes are the unique ones. byKey has the rows that have the statement's values in each, and
	// is nil for an index in which it can meet no row.
	indexes []catalog.Index
	byKey   []*selection
	// byIndexedValues has all new rows. It is nil if the statement alone determines them.
	byIndexedValues *selection
	// rewritten has the columns that a trigger may assign before a row is stored.
	rewritten []*catalog.Column
	// history is nil if the table has no triggers.
	history *history
}

func (ins *insertion) newRowSets() *rowSets {
	t := ins.Table
	sets := &rowSets{byKey: make([]*selection, len(ins.keys)), history: ins.historyOf(ins.Target, ins.code != nil)}
	for _, index := range t.Indexes {
		if index.Unique {
			sets.indexes = append(sets.indexes, index)
		}
	}
	for i := range t.Columns {
		if ins.isRewritten(&t.Columns[i]) {
			sets.rewritten = append(sets.rewritten, &t.Columns[i])
		}
	}
	hasServerValues := ins.code != nil || sets.history != nil || ins.hasVaryingDefault(t)
	if hasServerValues || ins.x.Ignore {
		sets.byIndexedValues = ins.newSelection(ins.Target)
		sets.byIndexedValues.isLocked = false
	}
	return sets
}

// storedValue returns the expression that a row stores in a column, or nil if it is unknown.
func (ins *insertion) storedValue(c *catalog.Column, row []parse.Expr, isGenerated bool) parse.Expr {
	if c.AutoIncrement && isGenerated || slices.Contains(ins.rewritten, c) {
		return nil
	}
	return ins.given(c, row)
}

// storesNull reports whether a row leaves a column to its default, and that is NULL.
func (ins *insertion) storesNull(c *catalog.Column, row []parse.Expr) bool {
	isComputed := c.Generated != "" || c.AutoIncrement || slices.Contains(ins.rewritten, c)
	hasNoDefault := c.Nullable && c.Default == ""
	return hasNoDefault && !isComputed && ins.given(c, row) == nil
}

// addRow adds a row of the statement. isGenerated is true if the server has generated its key.
func (ins *insertion) addRow(row []parse.Expr, isGenerated bool) {
	if ins.isTooLarge {
		return
	}
	for i := range ins.keys {
		ins.addKey(i, row, isGenerated)
	}
	if ins.byIndexedValues == nil {
		return
	}
	f := filter{isPartial: true}
	for i := range ins.Table.Columns {
		c := &ins.Table.Columns[i]
		expr := ins.storedValue(c, row, isGenerated)
		if IsInIndex(ins.Table, c) && !mayBeLong(c) {
			if t, isKnown := ins.storedTerm(c, expr); isKnown {
				t.orNull = c.Nullable
				t.orZero = mayStoreZero(c, expr)
				f.terms = append(f.terms, t)
			}
		}
		if ins.history == nil {
			continue
		}
		switch values := ins.history.columns[strings.ToLower(c.Name)]; {
		case values == nil:
		case ins.storesNull(c, row):
			values.add("NULL")
		case c.AutoIncrement && isGenerated: // checkRows adds it
		default:
			values.add(ins.constant(c, expr))
		}
	}
	ins.byIndexedValues.add(f)
}

// addKey adds a row to byKey[i].
func (ins *insertion) addKey(i int, row []parse.Expr, isGenerated bool) {
	f := filter{isPartial: ins.Table.IsHashed(ins.indexes[i])} // no query can use such an index
	for n, c := range ins.keys[i] {
		if c == nil {
			f.isPartial = true
			continue
		}
		isNewNumber := c.AutoIncrement && isGenerated && !slices.Contains(ins.rewritten, c)
		// With NO_AUTO_VALUE_ON_ZERO, a server stores 0 and reports no insert ID.
		mayKeepZero := isNewNumber && ins.hasZeroAsKey(row) && ins.response().InsertID == 0
		if isNewNumber && !mayKeepZero || ins.storesNull(c, row) { // such a value meets no existing row
			return
		}
		if ins.indexes[i].Parts[n].Prefix == 0 && ins.getsUUID(c, row) {
			return
		}
		f.isPartial = f.isPartial || mayKeepZero
		expr := ins.storedValue(c, row, isGenerated && !mayKeepZero)
		t, isKnown := ins.storedTerm(c, expr)
		if expr == nil && !slices.Contains(ins.rewritten, c) && ins.indexes[i].Parts[n].Prefix == 0 {
			t, isKnown = ins.defaultTerm(c)
		}
		if prefix := ins.indexes[i].Parts[n].Prefix; isKnown && prefix > 0 {
			// The row that has the same prefix can have another whole value.
			length, isLiteral := literalLength(ins.render(expr), ins.charset)
			isKnown = isLiteral && length < prefix
		}
		if isKnown {
			mayMeetRows := ins.x.Replace || ins.isUpsert() || ins.maySkipRows()
			t.orZero = mayMeetRows && mayStoreZero(c, expr)
			f.terms = append(f.terms, t)
		}
		isExact := isKnown && !t.inAnyZone && len(t.values) == 1
		addsMidnight := t.orZero && c.Kind == value.KindTime // an ordinary row, which is not locked
		f.isPartial = f.isPartial || !isExact || addsMidnight
	}
	if ins.byKey[i] == nil {
		ins.byKey[i] = ins.newSelection(ins.Target)
	}
	ins.byKey[i].add(f)
}

// getsUUID reports whether a plain INSERT of stored code gives a column a value that no row has.
func (ins *insertion) getsUUID(c *catalog.Column, row []parse.Expr) bool {
	if ins.code == nil || ins.x.Replace || ins.isUpsert() {
		return false
	}
	const uuidBytes = 16
	isWhole := c.Length >= uuidBytes && (c.Kind == value.KindString || c.Kind == value.KindBytes)
	if !isWhole && c.Base != "uuid" || slices.Contains(ins.rewritten, c) {
		return false
	}
	if expr := ins.given(c, row); expr != nil {
		return isUUID(parse.Lexemes(expr.Range().Text(ins.src), ins.mode))
	}
	return c.DefaultIsExpr && isUUID(parse.Lexemes([]byte(c.Default), ins.modeOf("")))
}

// isUUID reports whether some tokens are UUID(), possibly in another notation.
func isUUID(tokens parse.Cursor) bool {
	for tokens.Is("(", "UUID_TO_BIN", "UNHEX", "REPLACE") {
		tokens.Next()
	}
	computes := func(x parse.Lexeme) bool {
		isConstant := x.Kind == parse.LexString || x.Kind == parse.LexNumber || isIntroducer(x)
		return !isConstant && !slices.Contains([]string{")", ",", "TRUE", "FALSE"}, x.Word)
	}
	return tokens.Starts("UUID", "(") && !slices.ContainsFunc(tokens[2:], computes)
}

// checkSkipped has a replay compare which rows IGNORE has let the statement store. Equal counts
// would not prove that they are the same.
func (ins *insertion) checkSkipped() {
	hasKeys := slices.ContainsFunc(ins.byKey, func(rows *selection) bool { return rows != nil })
	if !hasKeys && len(ins.Table.ForeignKeys) == 0 { // no other row can be the reason
		return
	}
	stored := *ins.byIndexedValues
	for i, rows := range ins.byKey {
		hasAllRows := rows != nil && len(rows.Conditions)+len(rows.filters) == ins.rows
		if hasAllRows && !rows.isPartial && isRowKey(ins.keys[i]) {
			stored = *rows
			break
		}
	}
	stored.isLocked = false
	stored.maySkip = true
	ins.use(&stored, outputs)
	// A later write can hide which rows have fired triggers.
	if ins.code != nil && ins.mayPassOnRows(ins.Target, "INSERT") {
		ins.noteUnnamedInputs()
	}
}

// mayStoreZero reports whether a column may get its implicit default in the place of a value.
func mayStoreZero(c *catalog.Column, expr parse.Expr) bool {
	literal, isLiteral := expr.(*parse.Literal)
	mayBeNull := !isLiteral || literal.Kind == parse.LitNull
	switch c.Kind {
	case value.KindEnum:
		return true
	case value.KindDate, value.KindDateTime, value.KindTime, value.KindYear:
		isNull := isLiteral && literal.Kind == parse.LitNull
		return !isNull || !c.Nullable
	case value.KindInt, value.KindUint, value.KindDecimal, value.KindString, value.KindBytes:
		return mayBeNull && !c.Nullable
	}
	return false
}

// checkRows has a replay compare all that the statement has changed.
func (ins *insertion) checkRows() {
	own, hasAll := ins.ownRows()
	met := ins.metRows(own)
	if ins.mayHaveSkipped() {
		ins.checkSkipped()
		if own != nil { // a skipped row locks only the key of its duplicate
			own.isLocked = false
		}
	}
	if ins.isUpsert() {
		ins.notePassedValues()
	}
	for _, rows := range met {
		// An upsert that leaves its duplicate as it was has the effect of IGNORE.
		rows.maySkip = ins.code != nil && ins.isUpsert()
		if rows != own {
			ins.check(rows, Before)
		}
	}
	if slices.Contains(met, own) {
		ins.check(own, Before, After)
	} else if !ins.mayHaveSkipped() {
		ins.check(own, After)
	}

	set := slices.DeleteFunc(slices.Clone(ins.x.OnDuplicate), ins.keepsKey)
	set = slices.DeleteFunc(set, ins.keepsValue)
	assigned := ins.noteAssignments(ins.history, ins.Table, set, true)
	ins.noteUpdated(ins.Target, assigned, ins.code != nil)
	for _, rows := range met {
		if ins.isUpsert() {
			ins.noteFiring(rows, "UPDATE", ins.maySkipRows() || !ins.changesEveryRow(ins.Table, ins.x.OnDuplicate))
		} else if ins.x.Replace {
			ins.noteFiring(rows, "DELETE", true)
		}
		ins.follow(rows, ins.x.Replace, assigned)
	}
	if slices.ContainsFunc(assigned, ins.isKeyColumn) {
		ins.noteMovedRows(ins.Target)
	}
	if ins.history != nil {
		ins.completeHistory(assigned)
	}
	if hasAll {
		ins.follow(own, false, nil)
	} else if ins.code != nil || ins.history != nil {
		ins.followNewRows()
	} else if ins.hasVaryingDefault(ins.Table) {
		ins.use(ins.byIndexedValues, outputs)
	}
}

func (ins *insertion) isKeyColumn(name string) bool {
	return slices.Contains(slices.Concat(ins.keys...), ins.Table.Column(name))
}

// keepsValue reports whether an assignment is id = id or id = LAST_INSERT_ID(id) for the
// AUTO_INCREMENT column, and the table has no trigger.
func (ins *insertion) keepsValue(a parse.Assignment) bool {
	v := a.Value
	if call := builtinCall(v, "LAST_INSERT_ID"); call != nil && len(call.Args) == 1 {
		v = call.Args[0]
	}
	ref, isRef := v.(*parse.ColumnRef)
	isOfOldRow := isRef && ref.Table.Name.Name == "" && len(ins.x.ColAliases) == 0
	id := ins.Table.AutoIncrement()
	assignsID := id != nil && ins.Table.Column(a.Column.Name.Name) == id && ins.history == nil
	return isOfOldRow && assignsID && ins.column(ins.Table, v) == id
}

// keepsKey reports whether an assignment is id = VALUES(id) for the table's only key, as some ORMs
// send it beside others. It causes no cascade.
func (ins *insertion) keepsKey(a parse.Assignment) bool {
	c, call := ins.Table.Column(a.Column.Name.Name), builtinCall(a.Value, "VALUES")
	if c == nil || call == nil || len(call.Args) != 1 {
		return false
	}
	isInteger := c.Kind == value.KindInt || c.Kind == value.KindUint // equal strings can differ
	isOnlyKey := len(ins.keys) == 1 && slices.Contains(ins.keys[0], c) && ins.history == nil
	return isInteger && isOnlyKey && ins.column(ins.Table, call.Args[0]) == c
}

// ownRows returns the rows of the statement itself by a key, or nil. hasAll is false if some may be
// missing. Those follow from constants, and a row in their way would change the statement's count.
func (ins *insertion) ownRows() (_ *selection, hasAll bool) {
	at := slices.IndexFunc(ins.byKey, func(rows *selection) bool { return rows != nil && rows.isLocked })
	prefersID := ins.reportsItsRow() || at < 0 && ins.hasCounterAsFirstKey()
	switch {
	case ins.hasInsertID() && prefersID: // the later keys depend on auto_increment_increment
		id := value.Ident(ins.keys[0][0].Name)
		return selectionOf(ins.Target, fmt.Sprint(id, " = ", ins.InsertID)), ins.rows == 1
	case at >= 0:
		return ins.byKey[at], isRowKey(ins.keys[at]) && len(ins.byKey[at].Conditions) == ins.rows
	}
	return nil, false
}

// hasInsertID reports whether InsertID is the key of the first row.
func (ins *insertion) hasInsertID() bool {
	return ins.code == nil && ins.InsertID != 0 && !slices.Contains(ins.rewritten, ins.Table.AutoIncrement())
}

// metRows returns the existing rows that the statement may have changed. own is the result
// of ownRows.
func (ins *insertion) metRows(own *selection) []*selection {
	byKey := slices.DeleteFunc(slices.Clone(ins.byKey), func(rows *selection) bool { return rows == nil })
	switch {
	case ins.x.Replace && ins.insertedAll(): // a row with other values would change the count
		return slices.DeleteFunc(byKey, func(rows *selection) bool { return !rows.isLocked })
	case ins.x.Replace:
		return byKey
	case !ins.isUpsert():
		return nil
	}
	isByID := own != nil && !slices.Contains(byKey, own)
	isByFirstKey := len(byKey) > 0 && own == byKey[0] && !ins.mayHaveSkipped()
	if isByFirstKey || isByID && ins.rows == 1 {
		return []*selection{own}
	}
	for _, rows := range byKey { // the statement locks only the row that it meets first
		rows.isLocked = false
	}
	return byKey
}

func (ins *insertion) mayHaveSkipped() bool { return ins.maySkipRows() && !ins.insertedAll() }

// maySkipRows reports whether IGNORE applies. That of a statement also holds in its triggers.
func (ins *insertion) maySkipRows() bool {
	_, isCall := ins.stmt.Tree.(*parse.CallStmt)
	return ins.x.Ignore || !isCall && props.IgnoresErrors(props.Body(ins.stmt.Tree))
}

// completeHistory adds what addRow could not know.
func (ins *insertion) completeHistory(assigned []string) {
	h := ins.history
	h.inserts, h.deletes = true, ins.x.Replace
	mayNotStoreRow := (ins.maySkipRows() || ins.isUpsert()) && !ins.insertedAll()
	firesWithoutRow := mayNotStoreRow && slices.ContainsFunc(ins.Table.Triggers, ins.writesForSkippedRow)
	h.losesRows = ins.x.Replace || firesWithoutRow || slices.ContainsFunc(assigned, ins.isKeyColumn)
	if ins.generated == 0 {
		return
	}
	switch values := h.columns[strings.ToLower(ins.Table.AutoIncrement().Name)]; {
	case values == nil:
	case ins.hasInsertID() && ins.rows == 1:
		values.add(fmt.Sprint(ins.InsertID))
	default:
		values.add("")
	}
}

// followNewRows is follow for new rows whose keys are unknown.
func (ins *insertion) followNewRows() {
	rows := ins.byIndexedValues
	if ins.hasInsertID() {
		rows = selectionOf(ins.Target, fmt.Sprint(value.Ident(ins.Table.AutoIncrement().Name), " >= ", ins.InsertID))
		rows.isLocked = false
	}
	if ins.code != nil || len(ins.rewritten) > 0 || ins.hasVaryingDefault(ins.Table) {
		ins.use(rows, outputs)
	}
	// The history has the constants of the statement, which saves a search for its rows.
	if ins.code == nil && rows.isWide {
		ins.history.losesRows = true
		return
	}
	ins.follow(rows, false, nil)
}
