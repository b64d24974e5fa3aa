package move

import (
	"iter"
	"slices"
	"strings"
)

// ConditionalWrite lists the rows of a statement that may fail to write some of them.
//
// In a MultiSource table, a row is written only if no other row conflicts with it. The conflicting
// row may be older or newer, which is unknown until all source streams have caught up. In other
// tables, these are rows that an UPDATE expects to find or that an upsert expects not to conflict.
// See FallbackSQL.
type ConditionalWrite struct {
	table *Table
	rows  []Row
	// inserted is true if the rows were newly inserted on their source.
	inserted bool
	// attempted is set instead of rows for an UPDATE or an upsert.
	attempted []*Row
}

// conditionalInserts yields INSERT IGNORE statements, which leave existing rows unchanged. It
// limits the rows per statement to keep SelectWrittenSQL cheap (see maxDeleteConditions).
func (t *Table) conditionalInserts(
	all []Row, inserted bool, maxBytes int, yield func(string, *ConditionalWrite) bool,
) bool {
	for rows := range slices.Chunk(all, maxInListSize) {
		texts := make([]string, len(rows))
		for i, r := range rows {
			texts[i] = r.text
		}
		emit := func(sql string, from, to int) bool {
			return yield(sql, &ConditionalWrite{table: t, rows: rows[from:to], inserted: inserted})
		}
		if !packStatements(t.InsertPrefix("INSERT IGNORE"), texts, ", ", maxBytes, emit) {
			return false
		}
	}
	return true
}

// Rows returns the number of rows that the statement should affect.
func (c *ConditionalWrite) Rows() int { return len(c.rows) + len(c.attempted) }

// SelectWrittenSQL returns a query for those rows that exist on the target and belong to this
// source. Pass its result to Rejected.
func (c *ConditionalWrite) SelectWrittenSQL() string {
	names := c.table.quotedKey()
	conditions := make([]string, len(c.rows))
	for i, r := range c.rows {
		conditions[i] = c.table.rowCondition(names, r.key, r.shardKey)
	}
	return "SELECT " + c.table.keySelect() + " FROM " + c.table.String() + " WHERE " + strings.Join(conditions, " OR ")
}

// Rejected returns the rows that are missing from the result of SelectWrittenSQL.
func (c *ConditionalWrite) Rejected(written iter.Seq[[][]byte]) *ConditionalWrite {
	present := map[string]bool{}
	for row := range written {
		present[c.table.KeyOf(row).id()] = true
	}
	out := *c
	out.rows = slices.DeleteFunc(slices.Clone(c.rows), func(r Row) bool { return present[r.key.id()] })
	return &out
}

// OverwriteSQL returns statements that let newly inserted rows replace existing rows with the same
// key. Usually such a row has moved from another source whose delete has not arrived yet.
func (c *ConditionalWrite) OverwriteSQL(maxBytes int) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !c.inserted {
			return
		}
		b, texts := c.table.NewBatch(), make([]string, len(c.rows))
		// The delete must match the key alone, because the row in the way has another source's
		// sharding key.
		b.table = b.table.singleSource()
		for i, r := range c.rows {
			b.AddChange(c.table.KeyOnlyRow(r.key), Row{})
			texts[i] = r.text
		}
		for sql := range b.Statements(maxBytes) {
			if !yield(sql) {
				return
			}
		}
		packStatements(c.table.InsertPrefix("INSERT IGNORE"), texts, ", ", maxBytes, func(sql string, _, _ int) bool {
			return yield(sql)
		})
	}
}

// ConflictKeys returns a ConflictKey for each row.
func (c *ConditionalWrite) ConflictKeys() []ConflictKey {
	out := make([]ConflictKey, len(c.rows))
	for i, r := range c.rows {
		out[i] = ConflictKey{Table: c.table.ID(), Key: r.key}
	}
	return out
}

// RecopySQL returns statements that delete the given keys and then insert rows. Run them in one
// transaction. verb is INSERT, which fails on a duplicate key, or INSERT IGNORE.
func (t *Table) RecopySQL(verb string, keys []Key, rows []Row, maxBytes int) iter.Seq[string] {
	names := t.quotedKey()
	conditions := make([]string, len(keys))
	texts := make([]string, len(rows))
	for i, p := range keys {
		conditions[i] = t.rowCondition(names, p, nil)
	}
	for i, r := range rows {
		texts[i] = r.text
	}
	return func(yield func(string) bool) {
		plain := func(sql string, _, _ int) bool { return yield(sql) }
		_ = t.deletes(conditions, false, maxBytes, plain) && packStatements(t.InsertPrefix(verb), texts, ", ",
			maxBytes, plain)
	}
}
