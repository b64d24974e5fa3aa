package plan

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/effects"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Volatility describes the values that a write stores although its text does not show them, and
// that a replay would not repeat. Tables are named as in Plan.Tables.
type Volatility struct {
	// Written lists the tables that the statement or its triggers may write.
	Written []string
	// Causes maps the tables that may get such values to their source.
	Causes map[string]string
	// Capture is set if the values in the table of an INSERT can be read and restored.
	Capture *Capture
	// Confined is true if such values, and the current time, can reach only the columns that the
	// server fills itself; see isServerFilled.
	Confined bool
	// Returned is true if the statement has a RETURNING clause.
	Returned bool
}

// Capture makes the replay of an INSERT exact. The gateway reads the volatile columns of the new
// rows, and the replay sets them with UPDATE statements.
type Capture struct {
	Table string // as in Plan.Tables

	table   *catalog.Table
	key     []*catalog.Column
	columns []*catalog.Column
}

// volatilityOf analyzes the statement of a write.
func volatilityOf(p *Plan, stmt parse.Statement, env Env) (v Volatility) {
	explicit := false // the statement has the keyword DEFAULT
	parse.Walk(stmt, func(n parse.Node) bool {
		_, is := n.(*parse.Default)
		explicit = explicit || is
		return !explicit
	})
	w := effects.Write{Events: []string{"INSERT", "UPDATE", "DELETE"}, UsesDefault: func(string) bool { return true }}
	insert, _ := stmt.(*parse.InsertStmt)
	switch stmt.(type) {
	case *parse.UpdateStmt:
		w = effects.Write{Events: []string{"UPDATE"}, UsesDefault: func(string) bool { return explicit }}
	case *parse.DeleteStmt:
		w = effects.Write{Events: []string{"DELETE"}, UsesDefault: func(string) bool { return false }}
	case *parse.InsertStmt:
		if !insert.Replace && len(insert.OnDuplicate) == 0 {
			w.Events = w.Events[:1]
		}
		w.UsesDefault = func(column string) bool { return explicit || !givesColumn(insert, column) }
	}
	for _, name := range p.Tables {
		keyspace, table, _ := strings.Cut(name, ".")
		if insert != nil && !strings.EqualFold(table, insert.Table.Name.Name) {
			continue
		}
		k := env.Catalog.Keyspace(keyspace)
		w.Table = table
		found := effects.FindVolatility(k, w, env.Mode)
		for _, written := range found.Written {
			v.Written = append(v.Written, keyspace+"."+written)
		}
		for affected, cause := range found.Causes {
			if v.Causes == nil {
				v.Causes = map[string]string{}
			}
			v.Causes[keyspace+"."+affected] = cause
		}
		// A trigger may have copied the values to another table, where they cannot be restored.
		if insert != nil && len(found.Columns) > 0 && len(found.Written) == 1 {
			v.Capture = newCapture(keyspace, k.Table(table), found.Columns)
		}
	}
	v.Returned = len(returningOf(stmt)) > 0
	v.Confined = !p.ReadsServerFilled && !callsClock(stmt) && !slices.ContainsFunc(p.Tables, func(name string) bool {
		keyspace, table, _ := strings.Cut(name, ".")
		return len(env.Catalog.Table(keyspace, table).Triggers) > 0 // ReadsServerFilled covers unknown tables
	})
	return v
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

// isServerFilled reports whether a server may store a value in c that no statement shows. Assigning
// NULL to a TIMESTAMP NOT NULL column can store the current time.
func isServerFilled(c catalog.Column) bool {
	return c.DefaultIsExpr || c.OnUpdate != "" || c.Generated != "" || c.Base == "timestamp" && !c.Nullable
}

// readsServerFilled reports whether a statement may read a column that the server fills itself.
func readsServerFilled(p *Plan, stmt parse.Statement, env Env) (found bool) {
	if p.Class != Read && p.Class != Write || p.Uses&CallsStored != 0 {
		return true
	}
	var filled []string
	for _, name := range p.Tables {
		keyspace, table, _ := strings.Cut(name, ".")
		t := env.Catalog.Table(keyspace, table)
		if t == nil || t.View != nil || t.Versioned {
			return true
		}
		for _, c := range t.Columns {
			if isServerFilled(c) {
				filled = append(filled, c.Name)
			}
		}
	}
	isStar := func(x parse.SelectItem) bool { return x.Star }
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			isColumn := func(name string) bool { return strings.EqualFold(name, x.Name.Name) }
			found = found || slices.ContainsFunc(filled, isColumn)
		case *parse.SelectStmt:
			found = found || slices.ContainsFunc(x.Items, isStar)
		case *parse.JoinExpr:
			found = found || len(x.Using) > 0 || strings.HasPrefix(x.Kind, "NATURAL")
		case *parse.TableStmt:
			found = true
		}
		found = found || slices.ContainsFunc(returningOf(n), isStar)
		return !found && len(filled) > 0
	})
	return found && len(filled) > 0
}

func givesColumn(x *parse.InsertStmt, column string) bool {
	if len(x.Columns)+len(x.Set) == 0 {
		return x.Query != nil || len(x.Rows) > 0 && len(x.Rows[0].Values) > 0
	}
	return slices.ContainsFunc(x.Columns, func(c parse.Ident) bool { return strings.EqualFold(c.Name, column) }) ||
		slices.ContainsFunc(x.Set,
			func(a parse.Assignment) bool { return strings.EqualFold(a.Column.Name.Name, column) })
}

// newCapture returns nil if the primary key does not identify the rows of a replay, or if an UPDATE
// would have side effects.
func newCapture(keyspace string, t *catalog.Table, volatile []string) *Capture {
	if t.PrimaryKey() == nil || t.Versioned ||
		slices.ContainsFunc(t.Triggers, func(x catalog.Trigger) bool { return x.Event == "UPDATE" }) {
		return nil
	}
	isVolatile := func(c *catalog.Column) bool {
		return slices.ContainsFunc(volatile, func(name string) bool { return strings.EqualFold(name, c.Name) })
	}
	c := &Capture{Table: keyspace + "." + t.Name, table: t}
	for _, part := range t.PrimaryKey().Parts {
		column := t.Column(part.Column)
		if column == nil || isVolatile(column) || column.Generated != "" {
			return nil
		}
		c.key = append(c.key, column)
	}
	for i := range t.Columns {
		if column := &t.Columns[i]; isVolatile(column) || column.OnUpdate != "" {
			c.columns = append(c.columns, column)
		}
	}
	return c
}

// maxCapturedRows limits the rows of an INSERT that are captured.
const maxCapturedRows = 1000

// Query returns the query for the rows that one shard's INSERT has stored, and their number.
// insertID is the first key that the server generated. The query is empty if the statement does not
// show the keys, or may have kept existing rows.
func (c *Capture) Query(sql []byte, mode parse.Mode, insertID uint64) (query string, rows int) {
	stmt, err := parse.Parse(sql, mode)
	x, ok := stmt.(*parse.InsertStmt)
	if err != nil || !ok || x.Ignore || x.Query != nil || len(x.OnDuplicate) > 0 ||
		!strings.EqualFold(x.Table.Name.Name, c.table.Name) {
		return "", 0
	}
	names, tuples := c.valuesOf(x)
	if len(x.Bulk) > 0 || len(tuples) > maxCapturedRows {
		return "", 0
	}
	conditions := make([]string, len(tuples))
	for i, tuple := range tuples {
		for j, column := range c.key {
			text := ""
			at := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(name, column.Name) })
			if column.AutoIncrement && len(tuples) == 1 && insertID != 0 {
				text = fmt.Sprint(insertID)
			} else if at >= 0 && at < len(tuple) && isSignedLiteral(tuple[at]) {
				span := tuple[at].Range()
				text = string(span.Text(sql))
			} else {
				return "", 0
			}
			if j > 0 {
				conditions[i] += " AND "
			}
			conditions[i] += value.Ident(column.Name) + " = " + text
		}
	}
	var list []string
	for _, column := range slices.Concat(c.key, c.columns) {
		list = append(list, "HEX("+fmt.Sprintf(encodingOf(column).read, value.Ident(column.Name))+")")
	}
	return fmt.Sprintf("SELECT CAST(CONCAT_WS(',', IFNULL(%s, 'NULL')) AS BINARY) FROM %s WHERE %s LIMIT %d",
		strings.Join(list, ", 'NULL'), IFNULL("), value.Ident(c.table.Name), strings.Join(conditions, " OR "),
		len(tuples)+1), len(tuples)
}

// valuesOf returns the columns and rows of an INSERT.
func (c *Capture) valuesOf(x *parse.InsertStmt) (names []string, tuples [][]parse.Expr) {
	if len(x.Set) > 0 {
		tuples = make([][]parse.Expr, 1)
	}
	for _, a := range x.Set {
		names, tuples[0] = append(names, a.Column.Name.Name), append(tuples[0], a.Value)
	}
	for _, column := range x.Columns {
		names = append(names, column.Name)
	}
	for i := range c.table.Columns {
		if len(x.Columns)+len(x.Set) == 0 && !c.table.Columns[i].Invisible {
			names = append(names, c.table.Columns[i].Name)
		}
	}
	for _, row := range x.Rows {
		tuples = append(tuples, row.Values)
	}
	return names, tuples
}

func isSignedLiteral(e parse.Expr) bool {
	if u, ok := e.(*parse.Unary); ok && u.Op == "-" {
		e = u.Expr
	}
	_, ok := e.(*parse.Literal)
	return ok
}

// Restore returns the UPDATE for a value that the query returned, or "" if it is malformed.
func (c *Capture) Restore(row string) string {
	fields := strings.Split(row, ",")
	if len(fields) != len(c.key)+len(c.columns) {
		return ""
	}
	terms := make([]string, len(fields))
	for i, column := range slices.Concat(c.key, c.columns) {
		literal := fields[i]
		if literal != "NULL" {
			if strings.Trim(literal, "0123456789ABCDEF") != "" {
				return ""
			}
			literal = fmt.Sprintf(encodingOf(column).write, "x'"+literal+"'")
		}
		terms[i] = value.Ident(column.Name) + " = " + literal
	}
	return "UPDATE " + value.Ident(c.table.Name) + " SET " + strings.Join(terms[len(c.key):], ", ") + " WHERE " +
		strings.Join(terms[:len(c.key)], " AND ")
}

// encoding has formats that turn a column into a string, and its bytes into a value, without loss.
type encoding struct{ read, write string }

func encodingOf(c *catalog.Column) encoding {
	const asText = "CAST(%s AS CHAR CHARACTER SET utf8mb4)"
	switch c.Kind {
	case value.KindBytes, value.KindGeometry, value.KindVector:
		return encoding{"CAST(%s AS BINARY)", "_binary %s"}
	case value.KindString, value.KindEnum, value.KindSet:
		if c.Charset != "" {
			return encoding{"%s", "_" + c.Charset + " %s COLLATE " + c.Collation}
		}
	case value.KindFloat:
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
