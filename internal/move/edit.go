package move

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// leastEdits is from how many rows on the same columns are worth an UPDATE of their own. mostListed is how many keys a statement lists: from 1,000 on MariaDB makes a table of the list.
const leastEdits, mostListed = 16, 500

// An edit is a change that leaves a row's key as it is. Many edits of the same columns are written by one UPDATE, which takes servers a quarter less than to REPLACE these rows:
//
//	UPDATE t SET a = ELT(INTERVAL(id, 3, 7), 'x', 'y') WHERE id IN (3, 7)
//
// INTERVAL finds the row's number by a binary search, where CASE would try one key after the other. ELT makes text of all values, so only those are edited that come back from it as they were.
type edit struct {
	// columns has a bit for each column that is set, by its place in the table; 0 is no edit. values are their literals.
	columns uint64
	values  []string
}

// mostEdited is how many of a table's first columns can be edited.
const mostEdited = 64

// editable says which columns of a table can be edited, and which must be then since servers may set them by themselves (ON UPDATE). Those of unique keys can't, since the order of rows matters for them.
func (t *Table) editable() (can, must uint64) {
	if !t.counted() {
		return 0, 0
	}
	for _, at := range t.written {
		c := &t.Columns[at]
		stamp := c.base() == "timestamp" || c.base() == "datetime"
		switch {
		case stamp && at >= mostEdited:
			return 0, 0
		case stamp:
			must |= 1 << at
		case at == t.key[0]:
		case c.integer(), c.class() == text && !c.long(), slices.Contains([]string{"decimal", "enum", "date", "time"}, c.base()):
			can |= 1 << at
		}
	}
	return (can | must) &^ t.others.used, must
}

// edited are the columns that are set to make one row of a replication stream of another; 0 if that is no edit.
func (t *Table) edited(before, after *event.Row) (columns uint64) {
	if t.canEdit == 0 || t.home != nil || !t.fits(after.Table()) {
		return 0
	}
	for _, at := range t.written {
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

// Changed makes of a change in a replication stream what Batch.Change takes; either row may be nil. The stream must be as for Table.RowOf.
func (r *Reader) Changed(before, after *event.Row) (was, now Row, err error) {
	var columns uint64
	if before != nil && after != nil {
		columns = r.table.edited(before, after)
	}
	if now, r.buf, err = r.table.rowOf(r.buf, after, columns); err != nil {
		return Row{}, Row{}, err
	}
	if columns == 0 {
		was, err = r.table.placeOfRow(before)
		return was, now, err
	}
	// Keys are put in order by their digits. A text that names its character set does not go with others.
	if now.key[0][0] == '-' || slices.ContainsFunc(now.edit.values, func(v string) bool { return v[0] == '_' }) {
		now = now.Whole()
	}
	was = r.table.RowAt(now.key)
	was.unique = now.unique
	return was, now, nil
}

// Whole is the row for a target that may not have it as it was before: all its columns are written.
func (r Row) Whole() Row {
	r.edit = edit{}
	return r
}

// edits takes those rows out of a list in the order of keys that are worth an UPDATE, by the columns which it sets.
func edits(rows []*Row) (rest []*Row, by map[uint64][]*Row) {
	by = map[uint64][]*Row{}
	for _, r := range rows {
		if r.edit.columns != 0 {
			by[r.edit.columns] = append(by[r.edit.columns], r)
		}
	}
	maps.DeleteFunc(by, func(_ uint64, rows []*Row) bool { return len(rows) < leastEdits })
	return slices.DeleteFunc(rows, func(r *Row) bool { return by[r.edit.columns] != nil }), by
}

// updates writes what edits has taken. Each statement claims that its rows are there.
func (t *Table) updates(by map[uint64][]*Row, most int, yield func(string, *Claim) bool) bool {
	for _, columns := range slices.Sorted(maps.Keys(by)) {
		for rows := by[columns]; len(rows) > 0; {
			n := 0
			for size := 0; n < min(len(rows), mostListed) && size < most; n++ {
				for _, v := range rows[n].edit.values {
					size += len(v) + 2*len(rows[n].key[0])
				}
			}
			if !yield(t.update(rows[:n]), &Claim{table: t, tried: rows[:n]}) {
				return false
			}
			rows = rows[n:]
		}
	}
	return true
}

// update is the statement for edits of the same columns.
func (t *Table) update(rows []*Row) string {
	var keys, b strings.Builder
	for _, r := range rows {
		keys.WriteByte(',')
		keys.WriteString(r.key[0])
	}
	key, n := value.Ident(t.Columns[t.key[0]].Name), 0
	b.WriteString("UPDATE " + t.String() + " FORCE INDEX (" + value.Ident(t.index) + ") SET ")
	for _, at := range t.written {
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
		if b.WriteByte(')'); t.Columns[at].class() == folded { // as text the number of a member might be the name of another one
			b.WriteString(" + 0")
		}
		n++
	}
	b.WriteString(" WHERE " + key + " IN (" + keys.String()[1:] + ")")
	return b.String()
}

// Instead are the statements that put the rows of an UPDATE or an upsert in the place of whatever is in their way, where the target has not had all of them, or not as the source had; false if the
// claim is one in a Shared table.
func (c *Claim) Instead(most int) (statements []string, ok bool) {
	if c.tried == nil {
		return nil, false
	}
	pack(c.table.Into("REPLACE"), texts(c.tried), ", ", most, func(sql string, _, _ int) bool {
		statements = append(statements, sql)
		return true
	})
	return statements, true
}

func texts(rows []*Row) []string {
	out := make([]string, len(rows))
	for i, r := range rows {
		out[i] = r.text
	}
	return out
}
