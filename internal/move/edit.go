package move

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// minRowsPerUpdate is how many rows must change the same columns to justify a separate UPDATE.
// maxInListSize limits the keys in one statement, because MariaDB converts an IN list of 1,000 or
// more values into a table.
const minRowsPerUpdate, maxInListSize = 16, 500

// An edit is an update that does not change the row's key. Edits of the same columns are combined
// into one UPDATE, which costs the server a quarter less than REPLACE:
//
//	UPDATE t SET a = ELT(INTERVAL(id, 3, 7), 'x', 'y') WHERE id IN (3, 7)
//
// INTERVAL finds the row by binary search, whereas CASE would compare each key in turn. ELT
// converts all values to strings, so only types that survive this conversion can be edited.
type edit struct {
	// columns is a bitmap of the assigned columns, by column index. Zero means no edit. values
	// holds their literals.
	columns uint64
	values  []string
}

// maxEditableColumns is the number of leading columns that the bitmap can represent.
const maxEditableColumns = 64

// editableColumns returns bitmaps of the columns that an edit can set and of those that it must
// set, because the server might otherwise change them (ON UPDATE). Columns of unique keys cannot be
// edited, because the result would depend on row order.
func (t *Table) editableColumns() (can, must uint64) {
	if !t.hasIntegerKey() {
		return 0, 0
	}
	for _, at := range t.writable {
		c := &t.Columns[at]
		isTimestamp := c.Base == "timestamp" || c.Base == "datetime"
		switch {
		// The bitmap cannot represent this column, so an UPDATE could let the server change it.
		case isTimestamp && at >= maxEditableColumns:
			return 0, 0
		case isTimestamp:
			must |= 1 << at
		case at == t.key[0]:
		case c.isInteger(), c.class == classText && !c.isLOB(),
			slices.Contains([]string{"decimal", "enum", "date", "time"}, c.Base):
			can |= 1 << at
		}
	}
	return (can | must) &^ t.secondary.used, must
}

// editedColumns returns the columns to set to turn before into after, or 0 if the change cannot be
// written as an edit.
func (t *Table) editedColumns(before, after *event.Row) (columns uint64) {
	// In a MultiSource table a write must check the row's owner, which an edit's UPDATE does not.
	if t.canEdit == 0 || t.shardKey != nil || !t.matchesColumnCount(after.Table()) {
		return 0
	}
	for _, at := range t.writable {
		if before.IsNull(at) == after.IsNull(at) && bytes.Equal(before.Raw(at), after.Raw(at)) && before.Has(at) {
			continue
		}
		if t.canEdit&(1<<at) == 0 {
			return 0
		}
		columns |= 1 << at
	}
	return columns | t.mustEdit
}

// EncodeChange converts a binlog row change into the arguments of Batch.AddChange. Either row may
// be nil. The requirements of Table.RowFromEvent apply.
func (r *RowEncoder) EncodeChange(before, after *event.Row) (oldRow, newRow Row, err error) {
	var columns uint64
	if before != nil && after != nil {
		columns = r.table.editedColumns(before, after)
	}
	if newRow, r.buf, err = r.table.rowFromEvent(r.buf, after, columns); err != nil {
		return Row{}, Row{}, err
	}
	if columns == 0 {
		oldRow, err = r.table.keysFromEvent(before)
		return oldRow, newRow, err
	}
	// Keys are sorted by their digits, which is wrong for negative keys. A literal with a character
	// set introducer cannot be mixed with others in ELT.
	if newRow.key[0][0] == '-' || slices.ContainsFunc(newRow.edit.values, func(v string) bool { return v[0] == '_' }) {
		newRow = newRow.WithoutEdit()
	}
	oldRow = r.table.KeyOnlyRow(newRow.key)
	oldRow.unique = newRow.unique
	return oldRow, newRow, nil
}

// WithoutEdit returns a copy of r that writes all columns. Use it if the target may not have the
// previous version of the row.
func (r Row) WithoutEdit() Row {
	r.edit = edit{}
	return r
}

// groupEdits extracts the rows that justify an UPDATE and groups them by the columns they set. rows
// must be sorted by key.
func groupEdits(rows []*Row) (rest []*Row, byColumns map[uint64][]*Row) {
	byColumns = map[uint64][]*Row{}
	for _, r := range rows {
		if r.edit.columns != 0 {
			byColumns[r.edit.columns] = append(byColumns[r.edit.columns], r)
		}
	}
	maps.DeleteFunc(byColumns, func(_ uint64, rows []*Row) bool { return len(rows) < minRowsPerUpdate })
	return slices.DeleteFunc(rows, func(r *Row) bool { return byColumns[r.edit.columns] != nil }), byColumns
}

// updates yields the UPDATE statements for the result of groupEdits. Each is conditional on its
// rows existing.
func (t *Table) updates(byColumns map[uint64][]*Row, maxBytes int, yield func(string, *ConditionalWrite) bool) bool {
	for _, columns := range slices.Sorted(maps.Keys(byColumns)) {
		for rows := byColumns[columns]; len(rows) > 0; {
			n := 0
			for size := 0; n < min(len(rows), maxInListSize) && size < maxBytes; n++ {
				for _, v := range rows[n].edit.values {
					size += len(v) + 2*len(rows[n].key[0])
				}
			}
			if !yield(t.updateSQL(rows[:n]), &ConditionalWrite{table: t, attempted: rows[:n]}) {
				return false
			}
			rows = rows[n:]
		}
	}
	return true
}

// updateSQL returns one UPDATE for rows that edit the same columns.
func (t *Table) updateSQL(rows []*Row) string {
	var keys, b strings.Builder
	for _, r := range rows {
		keys.WriteByte(',')
		keys.WriteString(r.key[0])
	}
	key, n := value.Ident(t.Columns[t.key[0]].Name), 0
	b.WriteString("UPDATE " + t.String() + " FORCE INDEX (" + value.Ident(t.index) + ") SET ")
	for _, at := range t.writable {
		if rows[0].edit.columns&(1<<at) == 0 {
			continue
		}
		if n > 0 {
			b.WriteString(", ")
		}
		b.WriteString(value.Ident(t.Columns[at].Name) + " = ELT(INTERVAL(" + key + keys.String() + ")")
		for _, r := range rows {
			b.WriteByte(',')
			b.WriteString(r.edit.values[n])
		}
		b.WriteByte(')')
		if t.Columns[at].class == classOrdinal {
			// As a string, a member's number could match another member's name.
			b.WriteString(" + 0")
		}
		n++
	}
	b.WriteString(" WHERE " + key + " IN (" + keys.String()[1:] + ")")
	return b.String()
}

// FallbackSQL returns REPLACE statements for the rows of an UPDATE or upsert. Use them if rows were
// missing on the target or differed from the source. ok is false for a write to a MultiSource
// table.
func (c *ConditionalWrite) FallbackSQL(maxBytes int) (statements []string, ok bool) {
	if c.attempted == nil {
		return nil, false
	}
	packStatements(c.table.InsertPrefix("REPLACE"), rowTexts(c.attempted), ", ",
		maxBytes, func(sql string, _, _ int) bool {
			statements = append(statements, sql)
			return true
		})
	return statements, true
}

func rowTexts(rows []*Row) []string {
	out := make([]string, len(rows))
	for i, r := range rows {
		out[i] = r.text
	}
	return out
}
