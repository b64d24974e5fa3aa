package move

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// A table without a key is a multiset of rows. A Row then tracks the literals of all columns, and a
// Batch holds the number by which each distinct row was added or removed. Unlike a batch of a table
// with a key, it must be written exactly once.

// Streamable reports whether a stream can move the table, by its key or as a multiset.
func (t *Table) Streamable() bool { return t.Copyable() || !t.HasKey() }

// SelectAllSQL returns a query for all rows, followed by the columns that p needs. p may be nil.
// Decode the result like that of SelectRangeSQL.
func (t *Table) SelectAllSQL(p *Placement) string {
	if p == nil {
		return t.selectRows()
	}
	return p.addShardingColumns(t.selectRows())
}

// rowCount is the net change to the number of copies of a row.
type rowCount struct {
	values Key
	text   string
	delta  int
	// arrival orders the rows. Old rows are usually deleted first, and a scan finds them first.
	arrival int
}

func (b *Batch) count(r Row, delta int) {
	if r.IsZero() {
		return
	}
	id := r.unique.String()
	c := b.counts[id]
	if c == nil {
		if b.counts == nil {
			b.counts = map[string]*rowCount{}
		}
		c = &rowCount{values: r.unique, arrival: len(b.counts)}
		b.counts[id] = c
	}
	c.delta += delta
	// A before image has no text to insert.
	if delta > 0 {
		c.text = r.text
	}
}

// multisetStatements yields the statements that apply the counts. Deletes come first, because the
// table may have unique keys that cannot identify rows.
func (b *Batch) multisetStatements(maxBytes int, yield func(sql string, from, to int) bool) bool {
	t := b.table
	var inserted []string
	for _, c := range slices.SortedFunc(maps.Values(b.counts), func(a, b *rowCount) int {
		return a.arrival - b.arrival
	}) {
		for range c.delta {
			inserted = append(inserted, c.text)
		}
		if c.delta >= 0 {
			continue
		}
		terms := make([]string, len(t.writable))
		for i, at := range t.writable {
			terms[i] = t.Columns[at].identicalTo(c.values[i])
		}
		// The other copies of the row must stay. It does not matter which ones are deleted.
		if !yield("DELETE FROM "+t.String()+" WHERE "+strings.Join(terms, " AND ")+" LIMIT "+itoa(-c.delta), 0, 0) {
			return false
		}
	}
	return packStatements(t.InsertPrefix("REPLACE"), inserted, ", ", maxBytes, yield)
}

// identicalTo returns a condition that holds only if the column has exactly the value of a literal.
// It can use an index on the column.
func (c *Column) identicalTo(literal string) string {
	name := value.Ident(c.Name)
	switch {
	case literal == "NULL":
		return name + " IS NULL"
	case c.class == classText:
		converted := "CONVERT(" + literal + " USING " + c.portableCharset() + ")"
		exact := "CAST(" + name + " AS BINARY) = CAST(" + converted + " AS BINARY)"
		if c.isLOB() { // the target's column may be of type JSON
			return exact
		}
		return name + " = " + literal + " AND " + exact
	case c.class == classJSON: // the text distinguishes 1 from 1.0, and the comparison "1" from a date
		document := "/*!50700 CAST( */ " + literal + " /*!50700 AS JSON) */"
		return name + " = " + document + " AND CAST(" + name + " AS BINARY) = CAST(" + document + " AS BINARY)"
	case c.class == classSpatial:
		return "HEX(" + name + ") = HEX(" + literal + ")"
	case c.class == classFloat: // as text, -0 differs from 0
		return "CONCAT(" + name + " * 1e0 * 1e0) = CONCAT(" + c.asStored(literal) + " * 1e0)"
	case c.class == classOrdinal:
		return "CAST(" + name + " AS UNSIGNED) = " + literal
	}
	return name + " = " + literal
}

// asStored returns a floating-point literal as the column would hold it.
func (c *Column) asStored(literal string) string {
	if c.Base != "float" {
		return literal
	}
	v, err := strconv.ParseFloat(literal, 32)
	if err != nil {
		return literal
	}
	return strconv.FormatFloat(v, 'e', -1, 64)
}

// portableCharset returns a name of the column's character set that all servers know.
func (c *Column) portableCharset() string {
	if c.Charset == "utf8mb3" {
		return "utf8mb4" // a superset with the same encoding
	}
	return c.Charset
}

// LockWritersSQL returns statements that wait for the table's writers and keep new ones out until
// the session ends or unlocks its tables. New writers also wait during the attempt, so it is
// limited to a second. If the client disappears, the server ends the session after five.
func (t *Table) LockWritersSQL() []string {
	return []string{"SET SESSION lock_wait_timeout = 1, wait_timeout = 5", "LOCK TABLES " + t.String() + " READ"}
}
