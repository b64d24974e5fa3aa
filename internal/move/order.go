package move

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// The order of a table is that of its key's index; one whose columns all descend is read backwards.

// fullSet is how many members a SET can have. With the last of them servers sort its value as a large number, and compare it as a negative one.
const fullSet = 64

// Seekable says that servers find the rows behind a place without reading those before it. They do not where the key begins with an ENUM or SET of too many values to list them.
func (t *Table) Seekable() bool {
	return t.Walkable() && (t.Columns[t.key[0]].members() == 0 || t.listed(0) > 0)
}

// Descending has a bit for each column of the key that descends in the table's order, by its place in the key. Which rows are behind a place depends on it.
func (t *Table) Descending() uint64 { return t.descending }

// KeyDigest is a digest of what a place means: of the key's columns, their types, collations and directions. Who keeps a place while the table may be altered keeps this with it.
func (t *Table) KeyDigest() uint64 {
	sum := fnv.New64a()
	for part, at := range t.key {
		c := &t.Columns[at]
		fmt.Fprintf(sum, "%q %q %q %t,", c.Name, c.Type, c.Collation, t.descends(part))
	}
	return sum.Sum64()
}

func (t *Table) descends(part int) bool { return t.descending&(1<<part) != 0 }

func (t *Table) order() string {
	names := t.quotedKey()
	for i := range names {
		if t.descends(i) {
			names[i] += " DESC"
		}
	}
	return " ORDER BY " + strings.Join(names, ", ")
}

// where is the condition for a range, "" for the whole table.
func (t *Table) where(r Range) string {
	var parts []string
	if r.After != nil {
		parts = append(parts, t.bound(r.After, 0, true))
	}
	if r.Upto != nil {
		parts = append(parts, t.bound(r.Upto, 0, false))
	}
	if parts == nil {
		return ""
	}
	return " WHERE " + strings.Join(parts, " AND ")
}

// bound is the condition for the rows behind a place, or else for all others, by the key's columns from one on: a > 1 OR a = 1 AND b > 2. Servers go straight to the place for that. For
// (a, b) > (1, 2) they read the whole table, and for a >= 1 AND (a > 1 OR b > 2) all rows with a = 1.
func (t *Table) bound(p Place, part int, behind bool) string {
	c, greater := &t.Columns[t.key[part]], behind != t.descends(part)
	name, op := value.Ident(c.Name), " <"
	if c.isFullSet() {
		name = "CAST(" + name + " AS UNSIGNED)"
	}
	if greater {
		op = " >"
	}
	if part == len(t.key)-1 {
		if !behind {
			op += "="
		}
		return "(" + name + op + " " + p[part] + ")"
	}
	beyond, at, rest := name+op+" "+p[part], name+" = "+p[part], t.bound(p, part+1, behind)
	if n, err := strconv.Atoi(p[part]); err == nil && 0 <= n && n < t.listed(part) {
		from, to := 0, n
		if greater {
			from, to = n+1, t.listed(part)
		}
		if from == to { // said twice, since servers sort all rows of an ENUM or SET that they take for constant
			return "((" + at + " OR " + at + " + 0) AND " + rest + ")"
		}
		beyond = name + " IN (" + numbers(from, to) + ")"
	}
	return "(" + beyond + " OR " + at + " AND " + rest + ")"
}

// listed is how many values a column of the key can have, from 0 on, if conditions list them, and else 0: in an ENUM or SET servers seek by = and IN alone. The last column has too few rows behind
// each value to be worth it.
func (t *Table) listed(part int) int {
	c := &t.Columns[t.key[part]]
	members := c.members()
	values := members + 1
	if c.base() == "set" {
		values = 1 << min(members, 16)
	}
	if members == 0 || values > mostListed || part == len(t.key)-1 {
		return 0
	}
	return values
}

// uncovered is a column that a SELECT of the key needs besides, with its comma, or "". MySQL may take several ranges for dearer than they are, and would rather go through the whole of an index
// that has all it is asked for, even if it is told to use that index.
func (t *Table) uncovered() string {
	for _, at := range t.written {
		if c := &t.Columns[at]; len(t.key) > 1 && !c.long() && !slices.Contains(t.key, at) {
			return ", " + value.Ident(c.Name)
		}
	}
	return ""
}

// members is how many an ENUM or SET has, and 0 for other types. It is too many for an ENUM with commas in its names.
func (c *Column) members() int {
	if c.class() != folded || c.base() == "bit" {
		return 0
	}
	return strings.Count(c.Type, ",") + 1
}

func (c *Column) isFullSet() bool { return c.members() == fullSet && c.base() == "set" }

// equal is what a column equals that has the value of a literal.
func (c *Column) equal(literal string) string {
	if c.isFullSet() {
		return "CAST(" + literal + " AS SIGNED)"
	}
	return literal
}

// numbers lists those from one up to another, without it.
func numbers(from, to int) string {
	out := make([]string, 0, to-from)
	for n := from; n < to; n++ {
		out = append(out, itoa(n))
	}
	return strings.Join(out, ", ")
}
