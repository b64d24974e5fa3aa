package undo

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// table is a table with its net changes and its present definition.
type table struct {
	*undo.Table
	database, name string
	// shard is a "keyspace/shard" on which the transaction has changed it.
	shard string
	// displacement, unless it is "", says why the names now mean another table or other columns.
	displacement string
	// hasOriginals is true if a migration keeps further values of each row until that is deleted.
	hasOriginals bool

	// These have indexes of Columns. compared lacks dropped columns and most generated ones, and
	// stored all generated ones. automatic has those that a server sets in each UPDATE.
	compared, stored, automatic []int
	// newColumns has the stored columns that the images lack.
	newColumns []presentColumn
	// present has the present definition of each compared column, by its index in Columns.
	present           map[int]presentColumn
	triggerNames      []string
	triggers          []*trigger
	parents, children []foreignKey

	rows []*row
	// copies counts the identical rows of a table without a key, by undo.KeyOf of their identity.
	copies map[string]int
}

func (t *table) String() string { return t.database + "." + t.name }

func (t *table) sqlName() string { return value.Ident(t.database) + "." + value.Ident(t.name) }

func (t *table) isKeyless() bool { return len(t.KeyColumns) == 0 }

// identity returns the columns by which rows are found.
func (t *table) identity() []int {
	if t.isKeyless() {
		return t.compared
	}
	return t.KeyColumns
}

func (t *table) indexOf(column string) int {
	return slices.IndexFunc(t.Columns, func(c *changev1.Column) bool { return strings.EqualFold(c.GetName(), column) })
}

// define reads the table's definition through the gateway, which also shows the foreign keys that
// the servers lack. It returns a note about differences from the images, or "".
func (t *table) define(ctx context.Context, s *session) (note string, _ error) {
	if err := s.execAll(ctx, "USE "+value.Ident(t.database)); err != nil {
		return "", err
	}
	is := func(schemaColumn, tableColumn string) string {
		return schemaColumn + " = " + value.String(t.database) + " AND " + tableColumn + " = " + value.String(t.name)
	}
	isThis := is("TABLE_SCHEMA", "TABLE_NAME")
	kinds, err := s.queryText(ctx, "SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES WHERE "+isThis)
	switch {
	case err != nil:
		return "", err
	case len(kinds) == 0:
		return "", refusef("table %s no longer exists; bring it back or give it that name again first", t)
	case kinds[0][0] == "SYSTEM VERSIONED":
		return "", refusef("table %s is system-versioned; read its earlier rows with FOR SYSTEM_TIME", t)
	case kinds[0][1] != "InnoDB":
		return "", refusef("table %s is not an InnoDB table, so it cannot be changed atomically", t)
	}

	columns, err := readColumns(ctx, s, isThis)
	if err != nil {
		return "", err
	}
	t.compared, t.stored, t.automatic = nil, nil, nil
	t.newColumns = nil
	t.present = map[int]presentColumn{}
	var added, dropped []string
	exists := map[int]bool{}
	for _, column := range columns {
		i := t.indexOf(column.name)
		exists[i] = true
		t.present[i] = column
		switch {
		case column.isGenerated && slices.Contains(t.KeyColumns, i):
			t.compared = append(t.compared, i)
		case column.isGenerated:
		case i < 0:
			added = append(added, column.name)
			t.newColumns = append(t.newColumns, column)
		default:
			t.compared = append(t.compared, i)
			t.stored = append(t.stored, i)
			if column.isAutomatic {
				t.automatic = append(t.automatic, i)
			}
		}
	}
	lostKey := false
	for i, c := range t.Columns {
		if !exists[i] {
			dropped = append(dropped, c.GetName())
			lostKey = lostKey || slices.Contains(t.KeyColumns, i)
		}
	}
	// A renamed column would silently get its default.
	mayBeRenamed := len(added) > 0 && len(dropped) > 0
	switch {
	case mayBeRenamed, lostKey:
		return "", refusef("table %s no longer has column %s; rename or add it again first", t, prose.List(dropped, 5))
	case t.displacement != "":
		return "", refusef("table %s is not the same as in the transaction, because %s; reverse that first, "+
			"or add --by-name to write to what has the names now", t, t.displacement)
	case len(added) > 0:
		note = fmt.Sprintf("inserted rows of %s get the default for the newer column %s", t, prose.List(added, 5))
	case len(dropped) > 0:
		note = fmt.Sprintf("the dropped column %s of %s is ignored", prose.List(dropped, 5), t)
	}

	if err := t.checkKeyTypes(); err != nil {
		return "", err
	}
	if t.triggerNames, err = t.readTriggerNames(ctx, s); err != nil {
		return "", err
	}
	if t.parents, err = readForeignKeys(ctx, s, isThis+" AND REFERENCED_TABLE_NAME IS NOT NULL"); err != nil {
		return "", err
	}
	t.children, err = readForeignKeys(ctx, s, is("REFERENCED_TABLE_SCHEMA", "REFERENCED_TABLE_NAME"))
	return note, err
}

// readTriggerNames returns the sorted names of the table's triggers.
func (t *table) readTriggerNames(ctx context.Context, s *session) (names []string, _ error) {
	if err := s.execAll(ctx, "USE "+value.Ident(t.database)); err != nil {
		return nil, err
	}
	rows, err := s.queryText(ctx, "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = "+
		value.String(t.database)+" AND EVENT_OBJECT_TABLE = "+value.String(t.name))
	for _, row := range rows {
		if !move.IsReplaceTrigger(row[0]) {
			names = append(names, row[0])
		}
	}
	slices.Sort(names)
	return names, err
}

// checkSameTriggers returns a refusal if a trigger was created or dropped after define. Call it
// once the transaction has read the table, whose metadata lock keeps further DDL out.
func (t *table) checkSameTriggers(ctx context.Context, s *session) error {
	names, err := t.readTriggerNames(ctx, s)
	if err == nil && !slices.Equal(names, t.triggerNames) {
		return refusef("the triggers of %s have just changed; repeat the command", t)
	}
	return err
}

// decode returns the values of an image that undo.Table has accepted, or nil for an absent row.
func decode(image []byte) []rowimage.Value {
	values, _ := rowimage.Decode(nil, image)
	return values
}

// equal reports whether two rows, each of which may be absent, have the same values.
func (t *table) equal(a, b []rowimage.Value) bool {
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	return !slices.ContainsFunc(t.compared, func(i int) bool { return !sameValue(t.Columns[i], a[i], b[i]) })
}

// appendTuple appends some values of a row as a list in parentheses.
func (t *table) appendTuple(sql []byte, values []rowimage.Value, columns []int) []byte {
	sql = append(sql, '(')
	for n, i := range columns {
		if n > 0 {
			sql = append(sql, ',')
		}
		sql = rowimage.AppendLiteral(sql, t.Columns[i], values[i])
	}
	return append(sql, ')')
}

// appendIn appends a condition that the named columns have the values of one of the rows.
func (t *table) appendIn(sql []byte, names []string, columns []int, rows [][]rowimage.Value) []byte {
	if len(columns) == 1 {
		sql = append(sql, identList(names)+" IN ("...)
	} else {
		sql = append(sql, "("+identList(names)+") IN ("...)
	}
	for n, values := range rows {
		if n > 0 {
			sql = append(sql, ',')
		}
		if len(columns) == 1 {
			i := columns[0]
			sql = rowimage.AppendLiteral(sql, t.Columns[i], values[i])
		} else {
			sql = t.appendTuple(sql, values, columns)
		}
	}
	return append(sql, ')')
}

// appendWhere appends a WHERE clause that selects the rows.
func (t *table) appendWhere(sql []byte, rows [][]rowimage.Value) []byte {
	sql = append(sql, " WHERE "...)
	columns := t.identity()
	hasNullKey := func(values []rowimage.Value) bool { return hasNull(values, columns) }
	if !t.isKeyless() && !slices.ContainsFunc(rows, hasNullKey) {
		return t.appendIn(sql, t.namesOf(columns), columns, rows)
	}
	for n, values := range rows {
		for position, i := range columns {
			switch {
			case position > 0:
				sql = append(sql, " AND "...)
			case n > 0:
				sql = append(sql, " OR "...)
			}
			sql = t.appendIdentical(sql, i, values[i])
		}
	}
	return sql
}

// appendIdentical appends a condition for one value. Without a key, rows that differ only in case
// must be told apart, and not every type can be compared with a literal.
func (t *table) appendIdentical(sql []byte, column int, v rowimage.Value) []byte {
	c := t.Columns[column]
	name := value.Ident(c.GetName())
	comparesBytes := c.Charset != nil || c.GetType() == "json"
	switch {
	case v.Text == nil:
		return append(sql, name+" IS NULL"...)
	case t.isKeyless() && comparesBytes:
		return value.AppendBytes(append(sql, "CAST("+name+" AS BINARY) = "...), v.Text)
	}
	return rowimage.AppendLiteral(append(sql, name+" = "...), c, v)
}

func (t *table) namesOf(columns []int) []string {
	names := make([]string, len(columns))
	for n, i := range columns {
		names[n] = t.Columns[i].GetName()
	}
	return names
}

func identList(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = value.Ident(name)
	}
	return strings.Join(quoted, ",")
}

func hasNull(values []rowimage.Value, columns []int) bool {
	return slices.ContainsFunc(columns, func(i int) bool { return values[i].Text == nil })
}

// display returns one text for each compared column, or nil for an absent row.
func (t *table) display(values []rowimage.Value, columns []int) (texts []string) {
	for _, i := range columns {
		if values != nil {
			texts = append(texts, rowimage.Display(t.Columns[i], values[i]))
		}
	}
	return texts
}
