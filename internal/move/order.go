package move

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// A table is scanned in the order of its key's index. An index whose columns are all descending is
// scanned backward.

// maxSetMembers is the maximum number of members in a SET. The server sorts a value that contains
// the 64th member as unsigned but compares it as signed.
const maxSetMembers = 64

// Seekable reports whether the server can seek to a key value without scanning the preceding rows.
// It cannot if the key starts with an ENUM or SET that has too many values for an IN list.
func (t *Table) Seekable() bool {
	return t.HasKey() && (t.Columns[t.key[0]].memberCount() == 0 || t.enumerableValues(0) > 0)
}

// Descending returns a bitmap of the key columns that are scanned in descending order, by position
// in the key. It determines which rows follow a key value.
func (t *Table) Descending() uint64 { return t.descending }

// KeyDigest returns a hash of the key's column names, types, collations and directions. Store it
// with a saved Key to detect schema changes that invalidate the Key.
func (t *Table) KeyDigest() uint64 {
	sum := fnv.New64a()
	for part, at := range t.key {
		c := &t.Columns[at]
		fmt.Fprintf(sum, "%q %q %q %t,", c.Name, c.SQL, c.Collation, t.descends(part))
	}
	return sum.Sum64()
}

func (t *Table) descends(part int) bool { return t.descending&(1<<part) != 0 }

func (t *Table) orderBy() string {
	names := t.quotedKey()
	for i := range names {
		if t.descends(i) {
			names[i] += " DESC"
		}
	}
	return " ORDER BY " + strings.Join(names, ", ")
}

// where returns the WHERE clause for a range, or "" for the whole table.
func (t *Table) where(r Range) string {
	var parts []string
	if r.After != nil {
		parts = append(parts, t.boundCondition(r.After, 0, true))
	}
	if r.Upto != nil {
		parts = append(parts, t.boundCondition(r.Upto, 0, false))
	}
	if parts == nil {
		return ""
	}
	return " WHERE " + strings.Join(parts, " AND ")
}

// RangeCondition returns the condition for a range, with columns qualified by a table alias.
func (t *Table) RangeCondition(alias string, r Range) string {
	qualified := *t
	qualified.qualifier = alias + "."
	return cmp.Or(strings.TrimPrefix(qualified.where(r), " WHERE "), "TRUE")
}

// boundCondition returns the condition for the rows after p or, if after is false, for all other
// rows. It covers the key columns from part onward, in the form a > 1 OR a = 1 AND b > 2, for which
// the server seeks directly. For (a, b) > (1, 2) it scans the whole table, and for a >= 1 AND (a >
// 1 OR b > 2) all rows with a = 1.
func (t *Table) boundCondition(p Key, part int, after bool) string {
	c, greater := &t.Columns[t.key[part]], after != t.descends(part)
	name, op := t.qualifier+value.Ident(c.Name), " <"
	if c.isFullSet() {
		name = "CAST(" + name + " AS UNSIGNED)"
	}
	if greater {
		op = " >"
	}
	if part == len(t.key)-1 {
		if !after {
			op += "="
		}
		return "(" + name + op + " " + p[part] + ")"
	}
	beyond := name + op + " " + p[part]
	at := name + " = " + p[part]
	rest := t.boundCondition(p, part+1, after)
	if n, err := strconv.Atoi(p[part]); err == nil && 0 <= n && n < t.enumerableValues(part) {
		from, to := 0, n
		if greater {
			from, to = n+1, t.enumerableValues(part)
		}
		if from == to { // repeated, because a constant ENUM or SET causes a filesort
			return "((" + at + " OR " + at + " + 0) AND " + rest + ")"
		}
		beyond = name + " IN (" + numberList(from, to) + ")"
	}
	return "(" + beyond + " OR " + at + " AND " + rest + ")"
}

// enumerableValues returns the number of possible values of a key column, counted from 0, if
// conditions should list them. Otherwise it returns 0. The server can seek on an ENUM or SET only
// with = and IN. The last key column has too few rows per value to benefit.
func (t *Table) enumerableValues(part int) int {
	c := &t.Columns[t.key[part]]
	members := c.memberCount()
	values := members + 1
	if c.Base == "set" {
		values = 1 << min(members, 16)
	}
	if members == 0 || values > maxInListSize || part == len(t.key)-1 {
		return 0
	}
	return values
}

// nonCoveredColumn returns a non-key column to add to a SELECT of the key, with a leading comma, or
// "". MySQL can overestimate the cost of several ranges and scan a whole covering index instead,
// even with FORCE INDEX.
func (t *Table) nonCoveredColumn() string {
	for _, at := range t.writable {
		if c := &t.Columns[at]; len(t.key) > 1 && !c.isLOB() && !slices.Contains(t.key, at) {
			return ", " + value.Ident(c.Name)
		}
	}
	return ""
}

// memberCount returns the number of members of an ENUM or SET, and 0 for other types. It must be
// exact, because MySQL 8.4 scans the whole index for a list with a number that no member has.
func (c *Column) memberCount() int {
	if c.class != classOrdinal || c.Base == "bit" {
		return 0
	}
	// A server doubles a quote within a member, so every second piece lies outside the members.
	count := 1
	for i, piece := range strings.Split(c.SQL, "'") {
		if i%2 == 0 {
			count += strings.Count(piece, ",")
		}
	}
	return count
}

func (c *Column) isFullSet() bool { return c.Base == "set" && c.memberCount() == maxSetMembers }

// equalityOperand returns the expression to compare the column with to test that it equals literal.
func (c *Column) equalityOperand(literal string) string {
	if c.isFullSet() {
		return "CAST(" + literal + " AS SIGNED)"
	}
	return literal
}

// numberList returns the integers in [from, to), separated by commas.
func numberList(from, to int) string {
	out := make([]string, 0, to-from)
	for n := from; n < to; n++ {
		out = append(out, itoa(n))
	}
	return strings.Join(out, ", ")
}
