package props

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Capture makes the replay of an INSERT exact. The gateway reads the volatile columns of the new
// rows, and the replay sets them with UPDATE statements.
type Capture struct {
	Table string // as in Plan.Tables

	table   *catalog.Table
	key     []*catalog.Column
	columns []*catalog.Column
}

// maxCapturedRows limits the rows of an INSERT that are captured.
const maxCapturedRows = 1000

func isSignedLiteral(e parse.Expr) bool {
	if u, ok := e.(*parse.Unary); ok && u.Op == "-" {
		e = u.Expr
	}
	_, ok := e.(*parse.Literal)
	return ok
}

// Restore returns the UPDATE for a value that the query returned, or "" if it is malformed.
func (c *Capture) Restore(row string) string {
	terms := assignmentsOf(slices.Concat(c.key, c.columns), row)
	if terms == nil {
		return ""
	}
	// The query returns the key first.
	where := strings.Join(terms[:len(c.key)], " AND ")
	set := strings.Join(terms[len(c.key):], ", ")
	return "UPDATE " + value.Ident(c.table.Name) + " SET " + set + " WHERE " + where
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

// newCapture returns the Capture for the volatile columns of t, or nil if none is possible.
func newCapture(database string, t *catalog.Table, volatile []string) *Capture {
	// The UPDATE that restores the values must not have side effects, such as a history row.
	hasUpdateTrigger := slices.ContainsFunc(t.Triggers, func(x catalog.Trigger) bool { return x.Event == "UPDATE" })
	if t.PrimaryKey() == nil || t.Versioned || hasUpdateTrigger {
		return nil
	}
	c := &Capture{Table: database + "." + t.Name, table: t}
	for _, part := range t.PrimaryKey().Parts {
		// The UPDATE finds its row by the key, so the replay must produce the same key.
		column := t.Column(part.Column)
		if column == nil || indexFold(volatile, column.Name) >= 0 || column.Generated != "" {
			return nil
		}
		c.key = append(c.key, column)
	}
	for i := range t.Columns {
		// Assigning an ON UPDATE column keeps the UPDATE from setting it to the current time.
		if column := &t.Columns[i]; indexFold(volatile, column.Name) >= 0 || column.OnUpdate != "" {
			c.columns = append(c.columns, column)
		}
	}
	return c
}

func indexFold(names []string, name string) int {
	return slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// Query returns the query for the rows that one shard's INSERT has stored, and their number. sql is
// the statement that the shard ran, and insertID the first key that it generated. The query is
// empty if the statement does not show the keys, or may have kept existing rows.
func (c *Capture) Query(sql []byte, mode parse.Mode, insertID uint64) (query string, rows int) {
	stmt, err := parse.Parse(sql, mode)
	x, ok := stmt.(*parse.InsertStmt)
	if err != nil || !ok || !strings.EqualFold(x.Table.Name.Name, c.table.Name) {
		return "", 0
	}
	names, tuples := valuesOf(c.table, x)
	keepsExisting := x.Ignore || len(x.OnDuplicate) > 0
	listsRows := x.Query == nil && len(x.Bulk) == 0
	if keepsExisting || !listsRows || len(tuples) > maxCapturedRows {
		return "", 0
	}

	conditions := make([]string, len(tuples))
	for i, tuple := range tuples {
		var terms []string
		for _, column := range c.key {
			at := indexFold(names, column.Name)
			var text string
			switch {
			case column.AutoIncrement && len(tuples) == 1 && insertID != 0:
				// With several rows, the response does not show which row got which value.
				text = fmt.Sprint(insertID)
			case at >= 0 && at < len(tuple) && isSignedLiteral(tuple[at]):
				text = string(tuple[at].Range().Text(sql))
			default:
				return "", 0
			}
			terms = append(terms, value.Ident(column.Name)+" = "+text)
		}
		conditions[i] = strings.Join(terms, " AND ")
	}

	// The extra row shows the caller that a loosely compared literal matched other rows too.
	query = fmt.Sprintf("SELECT %s FROM %s WHERE %s LIMIT %d", hexFields(slices.Concat(c.key, c.columns)),
		value.Ident(c.table.Name), strings.Join(conditions, " OR "), len(tuples)+1)
	return query, len(tuples)
}

// valuesOf returns the columns and rows of an INSERT into t.
func valuesOf(t *catalog.Table, x *parse.InsertStmt) (names []string, tuples [][]parse.Expr) {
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
	if len(x.Columns) == 0 { // the values are for the visible columns, in order
		for _, column := range t.Columns {
			if !column.Invisible {
				names = append(names, column.Name)
			}
		}
	}
	for _, row := range x.Rows {
		tuples = append(tuples, row.Values)
	}
	return names, tuples
}
