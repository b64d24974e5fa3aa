package props

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Capture makes the replay of an INSERT or UPDATE exact. The gateway reads the rows after the
// write, and the replay stores their volatile values with statements whose triggers are idle.
type Capture struct {
	Table string // as in Plan.Tables
	// NeedsAudits is true if triggers may copy the values to audit tables. The replay must then
	// restore those too, or they would disagree with the rows.
	NeedsAudits bool

	table   *catalog.Table
	key     []*catalog.Column
	columns []*catalog.Column
	updates bool // the write is an UPDATE
	// replaces is true if the rows are restored with REPLACE. key and columns are then all stored
	// columns.
	replaces bool
	// idleIf has the idleConditions of the restoring statement. No other row can be restored.
	idleIf []string
}

// CaptureQuery reads the rows that a write has stored. Each is one value for Capture.Restore.
type CaptureQuery struct {
	SQL string // empty if the rows cannot be identified
	// A result with fewer or more rows than these is not that of the write.
	MinRows, MaxRows int
}

// ExecutedWrite is a statement that one shard has run.
type ExecutedWrite struct {
	SQL      []byte
	Mode     parse.Mode
	Database string // the default one, by its name on the server
	// InsertID and Affected are from the response.
	InsertID, Affected uint64
}

// maxCapturedRows limits the rows of a write that are captured.
const maxCapturedRows = 1000

// lockWritten makes a query read the latest rows instead of the snapshot. The write has normally
// locked them all, and a wait for any other could end in a deadlock.
const lockWritten = " FOR UPDATE NOWAIT"

func isSignedLiteral(e parse.Expr) bool {
	if u, ok := e.(*parse.Unary); ok && u.Op == "-" {
		e = u.Expr
	}
	_, ok := e.(*parse.Literal)
	return ok
}

// Restore returns the statements that store the values of a CaptureQuery. ok is false if one is
// malformed.
func (c *Capture) Restore(rows []string) (statements []string, ok bool) {
	table := value.Ident(c.table.Name)
	for _, row := range rows {
		terms := assignmentsOf(slices.Concat(c.key, c.columns), row)
		if terms == nil {
			return nil, false
		}
		if c.replaces {
			statements = append(statements, "REPLACE INTO "+table+" SET "+strings.Join(terms, ", "))
			continue
		}
		// The query returns the key first.
		where := strings.Join(terms[:len(c.key)], " AND ")
		set := strings.Join(terms[len(c.key):], ", ")
		statements = append(statements, "UPDATE "+table+" SET "+set+" WHERE "+where)
	}
	if !c.replaces || len(rows) == 0 {
		return statements, true
	}
	// REPLACE deletes the row first. With foreign key checks, that would delete its children.
	const (
		saveSettings    = "SET @_pelorus_mode = @@sql_mode, @_pelorus_checks = @@foreign_key_checks"
		restoreSettings = "SET sql_mode = @_pelorus_mode, foreign_key_checks = @_pelorus_checks"
	)
	return slices.Concat([]string{saveSettings, ImageSettings}, statements, []string{restoreSettings}), true
}

// hexFields returns an expression that turns columns into one binary string of hexadecimal fields,
// which no session setting converts.
func hexFields(columns []*catalog.Column) string {
	fields := make([]string, len(columns))
	for i, column := range columns {
		// CONCAT_WS would skip a NULL. HEX() also returns NULL for a value that is too long for it,
		// which must not pass for a stored NULL.
		name := value.Ident(column.Name)
		text := fmt.Sprintf(encodingOf(column).read, name)
		fields[i] = "IFNULL(HEX(" + text + "), IF(" + name + " IS NULL, 'NULL', '?'))"
	}
	return "CAST(CONCAT_WS(',', " + strings.Join(fields, ", ") + ") AS BINARY)"
}

// assignmentsOf returns "column = value" for each field in a result of hexFields, or nil if the
// result is malformed.
func assignmentsOf(columns []*catalog.Column, row string) []string {
	fields := strings.Split(row, ",")
	if len(fields) != len(columns) {
		return nil
	}
	terms := make([]string, len(fields))
	for i, column := range columns {
		literal := fields[i]
		if literal != "NULL" {
			// The value becomes part of a statement, so accept nothing but what HEX() returns.
			if strings.Trim(literal, "0123456789ABCDEF") != "" {
				return nil
			}
			literal = fmt.Sprintf(encodingOf(column).write, "x'"+literal+"'")
		}
		terms[i] = value.Ident(column.Name) + " = " + literal
	}
	return terms
}

// encoding has formats that turn a column into a string, and its bytes into a value, without loss.
type encoding struct{ read, write string }

func encodingOf(c *catalog.Column) encoding {
	const asText = "CAST(%s AS CHAR CHARACTER SET utf8mb4)"
	switch c.Kind {
	case value.KindBytes, value.KindGeometry, value.KindVector:
		return encoding{"CAST(%s AS BINARY)", "_binary %s"}
	case value.KindString, value.KindEnum, value.KindSet:
		if c.Charset != "" { // keep the stored bytes, whatever the session's character set is
			return encoding{"%s", "_" + c.Charset + " %s COLLATE " + c.Collation}
		}
	case value.KindFloat:
		// The text of a FLOAT is rounded. As a DOUBLE it shows all digits.
		return encoding{fmt.Sprintf(asText, "%s + 0e0"), "_utf8mb4 %s"}
	case value.KindBit:
		return encoding{fmt.Sprintf(asText, "%s + 0"), "CAST(_utf8mb4 %s AS UNSIGNED)"}
	case value.KindInt:
		return encoding{asText, "CAST(_utf8mb4 %s AS SIGNED)"}
	case value.KindUint:
		return encoding{asText, "CAST(_utf8mb4 %s AS UNSIGNED)"}
	}
	return encoding{asText, "_utf8mb4 %s"}
}

func hasTrigger(t *catalog.Table, event string) bool {
	return slices.ContainsFunc(t.Triggers, func(x catalog.Trigger) bool { return x.Event == event })
}

// newCapture returns the Capture for the volatile columns of t, or nil if none is possible. updates
// is true for an UPDATE, and false for an INSERT.
func newCapture(database string, t *catalog.Table, volatile []string, updates bool, mode parse.Mode) *Capture {
	// The statement that restores the values must not have side effects, such as a history row.
	if t.PrimaryKey() == nil || t.Versioned {
		return nil
	}
	updateIf, canUpdate := idleConditions(t, "UPDATE", mode)
	replaceIf, canReplace := idleConditions(t, "INSERT", mode)
	canReplace = canReplace && !hasTrigger(t, "DELETE")
	if !canUpdate && !canReplace {
		return nil
	}
	c := &Capture{Table: database + "." + t.Name, table: t, updates: updates}
	switch {
	case !canUpdate || !canReplace:
		c.replaces = canReplace
	case len(updateIf) == 0 || len(replaceIf) == 0: // one of the statements fires no trigger
		c.replaces = len(updateIf) > 0
	default: // the triggers that the write has just fired are the more likely to be idle
		c.replaces = !updates
	}
	c.idleIf = updateIf
	if c.replaces {
		c.idleIf = replaceIf
	}
	for _, part := range t.PrimaryKey().Parts {
		// Both statements find their row by the key, so the replay must produce the same key.
		column := t.Column(part.Column)
		if column == nil || indexFold(volatile, column.Name) >= 0 || column.Generated != "" {
			return nil
		}
		c.key = append(c.key, column)
	}
	for i := range t.Columns {
		column := &t.Columns[i]
		// Assigning an ON UPDATE column keeps the UPDATE from setting it to the current time.
		restored := indexFold(volatile, column.Name) >= 0 || column.OnUpdate != ""
		if c.replaces {
			restored = column.Generated == "" && !slices.Contains(c.key, column)
		}
		if restored {
			c.columns = append(c.columns, column)
		}
	}
	return c
}

func indexFold(names []string, name string) int {
	return slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// Query returns the query for the rows that a write has stored.
func (c *Capture) Query(w ExecutedWrite) CaptureQuery {
	stmt, _ := parse.Parse(w.SQL, w.Mode)
	// A plan can also send statements of other kinds, for example to move a row to another shard.
	switch x := stmt.(type) {
	case *parse.InsertStmt:
		if !c.updates && c.isTable(x.Table, w.Database) {
			return c.queryInserted(x, &w)
		}
	case *parse.UpdateStmt:
		if c.updates {
			return c.queryUpdated(x, &w)
		}
	}
	return CaptureQuery{}
}

// isTable reports whether name is the table of c. The statements of c do not qualify it.
func (c *Capture) isTable(name parse.TableName, defaultDatabase string) bool {
	inDefault := name.Schema.Name == "" || name.Schema.Name == defaultDatabase
	return inDefault && strings.EqualFold(name.Name.Name, c.table.Name)
}

// query ends with one row more than maxRows, which shows the caller that there are too many.
func (c *Capture) query(from, where string, minRows, maxRows int) CaptureQuery {
	image := hexFields(slices.Concat(c.key, c.columns))
	if len(c.idleIf) > 0 {
		// Restore rejects the question mark. A row that WHERE had omitted could go unnoticed.
		image = "IF(" + strings.Join(c.idleIf, " AND ") + ", " + image + ", _binary '?')"
	}
	sql := fmt.Sprintf("SELECT %s FROM %s WHERE %s LIMIT %d", image, from, where, maxRows+1)
	return CaptureQuery{SQL: sql, MinRows: minRows, MaxRows: maxRows}
}

// queryInserted finds the rows by their keys, which the statement must contain or have generated.
func (c *Capture) queryInserted(x *parse.InsertStmt, w *ExecutedWrite) CaptureQuery {
	names, tuples := ValuesOf(c.table, x)
	listsRows := x.Query == nil && len(x.Bulk) == 0
	skippedRows := x.Ignore && w.Affected != uint64(len(tuples))
	if skippedRows || !listsRows || len(tuples) > maxCapturedRows {
		return CaptureQuery{}
	}
	// With an UPDATE trigger, an upsert can store volatile values in a row with another key.
	isUpsert := len(x.OnDuplicate) > 0
	assignsDefault := slices.ContainsFunc(x.OnDuplicate, func(a parse.Assignment) bool { return NamesDefault(a.Value) })
	if isUpsert && (hasTrigger(c.table, "UPDATE") || assignsDefault) {
		return CaptureQuery{}
	}

	conditions := make([]string, len(tuples))
	for i, tuple := range tuples {
		var terms []string
		for _, column := range c.key {
			at := indexFold(names, column.Name)
			var text string
			switch {
			case column.AutoIncrement && len(tuples) == 1 && w.InsertID != 0:
				// With several rows, the response does not show which row got which value.
				text = fmt.Sprint(w.InsertID)
			case at >= 0 && at < len(tuple) && isSignedLiteral(tuple[at]):
				text = string(tuple[at].Range().Text(w.SQL))
			default:
				return CaptureQuery{}
			}
			terms = append(terms, value.Ident(column.Name)+" = "+text)
		}
		conditions[i] = strings.Join(terms, " AND ")
	}

	// A literal that is compared loosely can match other rows too, or none.
	q := c.query(value.Ident(c.table.Name), strings.Join(conditions, " OR "), len(tuples), len(tuples))
	if isUpsert { // a row that it has left unchanged can be outdated in the snapshot
		q.SQL += lockWritten
	}
	return q
}

// queryUpdated finds the rows by those conditions of the statement that it cannot have made false.
// That may include rows which it has not changed. They are locked, so restoring them is harmless.
func (c *Capture) queryUpdated(x *parse.UpdateStmt, w *ExecutedWrite) CaptureQuery {
	if len(x.Tables) != 1 || len(x.From) > 0 || w.Affected > maxCapturedRows {
		return CaptureQuery{}
	}
	ref, ok := x.Tables[0].(*parse.TableRef)
	if !ok || !c.isTable(ref.Table, w.Database) {
		return CaptureQuery{}
	}
	if ref.Extra != (parse.Span{}) { // FOR PORTION OF also inserts rows
		return CaptureQuery{}
	}

	changed := c.changedColumns(x, w.Mode)
	mayDiffer := func(n parse.Node) bool {
		switch y := n.(type) {
		case *parse.ColumnRef:
			return c.table.Column(y.Name.Name) == nil || indexFold(changed, y.Name.Name) >= 0
		case *parse.FuncCall:
			return Call(y) != 0 || IsStored(y, w.Mode)
		case *parse.Variable, parse.Query:
			return true
		}
		return false
	}
	conditions := []string{"TRUE"}
	var listed []string // the columns for which a condition lists the values
	isWider := x.Limit != nil
	for _, term := range Conjuncts(x.Where) {
		if contains(term, mayDiffer) { // as in SET version = 8 WHERE id = 1 AND version = 7
			isWider = true
			continue
		}
		text := string(term.Range().Text(w.SQL))
		if strings.Contains(text, "/*") || strings.Contains(text, "*/") { // it may be unpaired
			return CaptureQuery{}
		}
		conditions = append(conditions, "("+text+")")
		listed = append(listed, listedColumn(term))
	}
	// Without the whole key, a wider query could lock any number of other rows.
	isUnlisted := func(column *catalog.Column) bool { return indexFold(listed, column.Name) < 0 }
	if isWider && slices.ContainsFunc(c.key, isUnlisted) {
		return CaptureQuery{}
	}

	from := value.Ident(c.table.Name)
	if ref.Alias.Name != "" {
		from += " AS " + value.Ident(ref.Alias.Name)
	}
	q := c.query(from, strings.Join(conditions, " AND "), int(w.Affected), maxCapturedRows)
	q.SQL += lockWritten
	return q
}

// changedColumns returns the columns that an UPDATE of the table may change.
func (c *Capture) changedColumns(x *parse.UpdateStmt, mode parse.Mode) (names []string) {
	for _, a := range x.Set {
		names = append(names, a.Column.Name.Name)
	}
	for i := range c.table.Columns {
		column := &c.table.Columns[i]
		if column.Generated != "" || column.OnUpdate != "" || (Env{Mode: mode}).TriggerAssigns(c.table, column.Name) {
			names = append(names, column.Name)
		}
	}
	return names
}

// Conjuncts returns the operands of the ANDs at the top of a condition, which may be nil.
func Conjuncts(e parse.Expr) []parse.Expr {
	switch x := e.(type) {
	case nil:
		return nil
	case *parse.Paren:
		return Conjuncts(x.Expr)
	case *parse.Binary:
		if x.Op == "AND" {
			return append(Conjuncts(x.Left), Conjuncts(x.Right)...)
		}
	}
	return []parse.Expr{e}
}

// listedColumn returns the column of a = 1 or a IN (1, 2), or "" for any other condition.
func listedColumn(e parse.Expr) string {
	var left parse.Expr
	var values []parse.Expr
	switch x := e.(type) {
	case *parse.Binary:
		if x.Op == "=" || x.Op == "<=>" {
			left = x.Left
			values = []parse.Expr{x.Right}
		}
	case *parse.InExpr:
		if !x.Not {
			left = x.Expr
			values = x.List
		}
	}
	isColumn := func(n parse.Node) bool {
		_, ok := n.(*parse.ColumnRef)
		return ok
	}
	column, ok := left.(*parse.ColumnRef)
	if !ok || slices.ContainsFunc(values, func(v parse.Expr) bool { return contains(v, isColumn) }) {
		return ""
	}
	return column.Name.Name
}

// ValuesOf returns the columns and rows of an INSERT into t.
func ValuesOf(t *catalog.Table, x *parse.InsertStmt) (names []string, tuples [][]parse.Expr) {
	if len(x.Set) > 0 {
		var row []parse.Expr
		for _, a := range x.Set {
			names = append(names, a.Column.Name.Name)
			row = append(row, a.Value)
		}
		return names, [][]parse.Expr{row}
	}
	for _, column := range x.Columns {
		names = append(names, column.Name)
	}
	if len(x.Columns) == 0 {
		names = visibleColumns(t)
	}
	for _, row := range x.Rows {
		tuples = append(tuples, row.Values)
	}
	return names, tuples
}
