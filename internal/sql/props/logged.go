package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// logFinder proves that the triggers of a table only log its changes, and that volatile values
// decide neither which rows they add nor what the other columns of those rows contain. It gives up
// on any code that it does not understand.
type logFinder struct {
	database *catalog.Database
	mode     parse.Mode
	// filled has the columns of the triggers' own table that may have volatile values.
	filled []string
	// logged has the columns that may get such values, for each table to which rows are added.
	logged map[string][]string
}

// loggedColumns returns Volatility.Logged for a write to t, with unqualified names.
func loggedColumns(db *catalog.Database, t *catalog.Table, events []string, mode parse.Mode) map[string][]string {
	f := logFinder{database: db, mode: mode, filled: FilledColumns(t, mode), logged: map[string][]string{}}
	for _, trigger := range t.Triggers {
		if !slices.Contains(events, trigger.Event) {
			continue
		}
		if !f.addBody(tokensOf(trigger.Body, trigger.SQLMode, mode)) {
			return nil
		}
	}
	return f.logged
}

// addBody reports whether it understands the body of a trigger.
func (f *logFinder) addBody(body parse.Cursor) bool {
	// These can carry a value, or the failure that it causes, from one statement to another.
	callsFunction := func(x parse.Lexeme) bool { return f.database.Function(x.Name) != nil }
	if body.Has(":=", "CALL", "HANDLER") || slices.ContainsFunc(body, callsFunction) {
		return false
	}
	for !body.Empty() {
		statement := body.Through(";")
		// The statement may follow the start of a block, as in IF a THEN INSERT ...
		assignments := statement.Until("INSERT")
		if !f.isRepeatable(assignments.Through("SET")) {
			return false
		}
		// A column of NEW may get any value, because it is among the filled ones. Local variables
		// must stay repeatable.
		for _, item := range assignments.Items() {
			if assignedColumn(item) == "" && !f.isRepeatable(item) {
				return false
			}
		}
		if statement.Accept("INSERT") && !f.addInsert(statement) {
			return false
		}
	}
	return true
}

// assignedColumn returns the column of an item NEW.column = value, or "" for any other item.
func assignedColumn(item parse.Cursor) string {
	if !item.Starts("NEW", ".") || item.At(3).Word != "=" {
		return ""
	}
	return item.At(2).Name
}

// addInsert reports whether it understands a statement, whose first word has been consumed.
func (f *logFinder) addInsert(statement parse.Cursor) bool {
	statement.Accept("INTO")
	log := f.database.Table(statement.Next().Name)
	if log == nil || log.View != nil || len(log.Triggers) > 0 {
		return false
	}
	names, rows := listedRows(log, statement)
	if rows == nil {
		return false
	}
	columns := f.logged[log.Name]
	// An expression can use a value that the same row has got for another column.
	readsOwnRow := func(expr parse.Cursor) bool {
		for i, x := range expr {
			if log.Column(x.Name) != nil && !isRowColumn(expr, i) {
				return true
			}
		}
		return false
	}
	for _, row := range rows {
		if len(row) != len(names) {
			return false
		}
		for i, expr := range row {
			if !f.isRepeatable(expr) || readsOwnRow(expr) {
				columns = append(columns, names[i])
			}
		}
	}
	for i := range log.Columns {
		c := &log.Columns[i]
		hasVolatileDefault := c.DefaultIsExpr && !isClockCall(tokensOf(c.Default, "", f.mode))
		if hasVolatileDefault || c.AutoIncrement || c.Generated != "" {
			columns = append(columns, c.Name)
		}
	}
	slices.Sort(columns)
	f.logged[log.Name] = slices.Compact(columns)
	return !isInForeignKey(log, f.logged[log.Name])
}

// listedRows returns the columns and rows of a plain INSERT into t, or no rows for any other. rest
// has its tokens after the name of the table.
func listedRows(t *catalog.Table, rest parse.Cursor) (names []string, rows [][]parse.Cursor) {
	if rest.Has("DUPLICATE") {
		return nil, nil
	}
	if rest.Accept("SET") {
		var row []parse.Cursor
		for _, item := range rest.Items() {
			target := item.Through("=")
			names = append(names, target.At(len(target)-1).Name)
			row = append(row, item)
		}
		return names, [][]parse.Cursor{row}
	}
	for _, item := range rest.Group().Items() {
		names = append(names, item.At(len(item)-1).Name)
	}
	if names == nil {
		names = visibleColumns(t)
	}
	if !rest.Accept("VALUES") && !rest.Accept("VALUE") {
		return nil, nil
	}
	for _, item := range rest.Items() {
		rows = append(rows, item.Group().Items())
		if !item.Empty() {
			return nil, nil
		}
	}
	return names, rows
}

// isRowColumn reports whether token i is the column in NEW.column or OLD.column.
func isRowColumn(code parse.Cursor, i int) bool {
	row := code.At(i - 2).Word
	return code.At(i-1).Word == "." && (row == "NEW" || row == "OLD")
}

// isRepeatable reports whether code writes no table, and does the same in a replay.
func (f *logFinder) isRepeatable(code parse.Cursor) bool {
	for i, x := range code {
		if isRowColumn(code, i) {
			if indexFold(f.filled, x.Name) >= 0 {
				return false
			}
			continue
		}
		isSetting := strings.HasPrefix(x.Word, "@@") // such as @@hostname
		varies := isSetting || Function(x.Word).Is(Nondeterministic|SessionDependent|ServerVersion)
		// VALUE is that of NEXT VALUE FOR. Any other dot may name a routine of another database.
		isQualified := x.Word == "." && !isRowColumn(code, i+1)
		readsElsewhere := code[i:].Is("SELECT", "TABLE", "VALUE", "DEFAULT", "DIAGNOSTICS") || isQualified
		writes := isWrite(x) && code.At(i+1).Word != "("
		if varies || readsElsewhere || writes {
			return false
		}
	}
	return true
}
