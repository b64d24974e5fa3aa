package move

import (
	"iter"
	"slices"
	"strings"
)

// Claim are rows that a source has in a Shared table, as far as it is heard of yet, and which are written only where nothing stands in their way. What does may be older or newer: nobody
// knows before all sources are heard to their end. In other tables they are rows that an UPDATE expects to find, or an upsert to have room for: see Instead.
type Claim struct {
	table *Table
	rows  []Row
	// fresh says that the rows are new to their source.
	fresh bool
	// tried stand for rows where these are those of an UPDATE or an upsert.
	tried []*Row
}

// claims writes rows without touching others. Each statement has no more of them than Standing can ask for at a fair cost: see mostConditions.
func (t *Table) claims(all []Row, fresh bool, most int, yield func(string, *Claim) bool) bool {
	for rows := range slices.Chunk(all, mostListed) {
		texts := make([]string, len(rows))
		for i, r := range rows {
			texts[i] = r.text
		}
		claim := func(sql string, from, to int) bool {
			return yield(sql, &Claim{table: t, rows: rows[from:to], fresh: fresh})
		}
		if !pack(t.Into("INSERT IGNORE"), texts, ", ", most, claim) {
			return false
		}
	}
	return true
}

// Rows is how many rows are claimed.
func (c *Claim) Rows() int { return len(c.rows) + len(c.tried) }

// Standing reads, for Lost, which of the rows are there and the source's.
func (c *Claim) Standing() string {
	names, any := c.table.quotedKey(), make([]string, len(c.rows))
	for i, r := range c.rows {
		any[i] = c.table.is(names, r.key, r.home)
	}
	return "SELECT " + c.table.keySelect() + " FROM " + c.table.String() + " WHERE " + strings.Join(any, " OR ")
}

// Lost returns, by what Standing has read, those of the rows that are not there.
func (c *Claim) Lost(standing iter.Seq[[][]byte]) *Claim {
	there := map[string]bool{}
	for row := range standing {
		there[c.table.PlaceOf(row).id()] = true
	}
	out := *c
	out.rows = slices.DeleteFunc(slices.Clone(c.rows), func(r Row) bool { return there[r.key.id()] })
	return &out
}

// Insist are statements which let rows that are new take the place of those with the same key: mostly they have come from there, and that source is not heard of yet.
func (c *Claim) Insist(most int) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !c.fresh {
			return
		}
		b, texts := c.table.NewBatch(), make([]string, len(c.rows))
		b.table = b.table.unshared()
		for i, r := range c.rows {
			b.Change(c.table.RowAt(r.key), Row{})
			texts[i] = r.text
		}
		for sql := range b.Statements(most) {
			if !yield(sql) {
				return
			}
		}
		pack(c.table.Into("INSERT IGNORE"), texts, ", ", most, func(sql string, _, _ int) bool { return yield(sql) })
	}
}

// Doubts are the places of the rows.
func (c *Claim) Doubts() []Doubt {
	out := make([]Doubt, len(c.rows))
	for i, r := range c.rows {
		out[i] = Doubt{Table: c.table.Name, At: r.key}
	}
	return out
}

// Renew are statements, for one transaction, that remove what stands at some places and write rows there; verb is INSERT, for which two with the same key are an error, or INSERT IGNORE.
func (t *Table) Renew(verb string, at []Place, rows []Row, most int) iter.Seq[string] {
	names, gone, texts := t.quotedKey(), make([]string, len(at)), make([]string, len(rows))
	for i, p := range at {
		gone[i] = t.is(names, p, nil)
	}
	for i, r := range rows {
		texts[i] = r.text
	}
	return func(yield func(string) bool) {
		plain := func(sql string, _, _ int) bool { return yield(sql) }
		_ = t.deletes(gone, false, most, plain) && pack(t.Into(verb), texts, ", ", most, plain)
	}
}
