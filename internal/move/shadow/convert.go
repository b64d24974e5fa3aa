package shadow

import (
	"fmt"
	"strings"
)

// pair is a source column and the target column that receives its values.
type pair struct{ from, to *column }

// guard is a condition on a source row whose value the server would alter without an error.
type guard struct{ condition, cause string }

// guards returns the conditions under which the conversion loses information. ALTER TABLE rounds
// and trims such values, at most with a note.
func (p pair) guards(alias string) (out []guard) {
	from, to, v := p.from, p.to, p.from.in(alias)
	add := func(condition, cause string) {
		out = append(out, guard{condition, "column " + from.Name + " " + cause})
	}
	if from.Nullable && !to.Nullable {
		add(v+" IS NULL", "is NULL")
	}
	rounded := "would be rounded to fit " + to.Type
	switch {
	case from.sameType(to):
	case to.isExactNumber() && from.isExactNumber() && from.scale > to.scale:
		add(fmt.Sprintf("%s <> ROUND(%[1]s, %d)", v, to.scale), rounded)
	case to.isExactNumber() && (from.is("float", "double") || from.isText()):
		// The text form has the digits that clients see.
		exact := "CAST(CONCAT(" + v + ") AS DECIMAL(65, 30))"
		if from.isText() {
			exact = "IF(" + v + " REGEXP '^ *[-+]?[0-9]*[.][0-9]+ *$', " + exact + ", 0)"
		}
		add(fmt.Sprintf("%s <> ROUND(%[1]s, %d)", exact, to.scale), rounded)
	case to.is("date") && from.is("datetime", "timestamp"):
		add("TIME("+v+") <> '00:00:00'", "has a time of day, which date cannot store")
	case to.is("time") && from.isDate():
		add(v+" IS NOT NULL", "has a date, which time cannot store")
	case to.is("datetime", "timestamp", "time") && from.is("datetime", "timestamp", "time") && from.scale > to.scale:
		add("MICROSECOND("+v+") % 1"+strings.Repeat("0", 6-int(to.scale))+" <> 0", rounded)
	case to.is("char", "varchar") && from.isText():
		if from.chars > to.chars {
			add(fmt.Sprintf("CHAR_LENGTH(%s) > %d", v, to.chars), "is too long for "+to.Type)
		}
		if to.is("char") && !from.is("char") {
			add("LENGTH("+v+") > LENGTH(RTRIM("+v+"))", "has trailing spaces, which "+to.Type+" drops")
		}
	case to.isText() && from.isText() && (from.bytes > to.bytes || from.Charset != to.Charset):
		add(fmt.Sprintf("LENGTH(CONVERT(%s USING %s)) > %d", v, to.Charset, to.bytes), "is too long for "+to.Type)
	case to.isBytes() && from.bytes > to.bytes:
		add(fmt.Sprintf("LENGTH(%s) > %d", v, to.bytes), "is too long for "+to.Type)
	}
	return out
}

// keepsValues reports whether the converted value can be compared with the original.
func (p pair) keepsValues() bool {
	return p.from.sameType(p.to) || p.from.isExactNumber() && p.to.isExactNumber() || p.from.isText() && p.to.isText()
}

// keepsKeys reports whether a key literal of the source identifies the converted value.
func (p pair) keepsKeys() bool {
	return p.keepsValues() || p.from.is("varbinary", "binary") && p.to.is("varbinary") ||
		p.from.is("enum") && p.to.is("enum") && p.from.Charset == p.to.Charset &&
			strings.HasPrefix(p.to.Type, strings.TrimSuffix(p.from.Type, ")")+",")
}

// equal returns the condition that a value of column c equals an expression. Strings must have the
// same characters, whatever their collations and character sets.
func (c *column) equal(ref, other string) string {
	switch {
	case c.isText():
		return "CAST(" + ref + " AS BINARY) <=> CAST(CONVERT(" + other + " USING " + c.Charset + ") AS BINARY)"
	case c.is("enum", "set", "json"):
		return "CAST(" + ref + " AS BINARY) <=> CAST(" + other + " AS BINARY)"
	case c.isSpatial():
		return "HEX(" + ref + ") <=> HEX(" + other + ")"
	}
	return ref + " <=> " + other
}

// lookup returns an indexable condition that column c equals an expression under its collation.
func (c *column) lookup(alias, other string) string {
	if c.isText() {
		other = "CONVERT(" + other + " USING " + c.Charset + ") COLLATE " + c.Collation
	}
	return c.in(alias) + " = " + other
}

// match is like lookup for a key value that comes from column origin. Keys that are equal only
// under a collation are different rows, because the other table may have another collation.
func (c *column) match(alias string, origin *column, other string) string {
	if !c.isText() {
		return c.lookup(alias, other)
	}
	// A character that c cannot store is converted to "?", so compare in a character set that has
	// both.
	common := c.Charset
	if origin.Charset != common {
		common = "utf8mb4"
	}
	bytes := func(v string) string { return "CAST(CONVERT(" + v + " USING " + common + ") AS BINARY)" }
	return c.lookup(alias, other) + " AND " + bytes(c.in(alias)) + " = " + bytes(other)
}

// matchLiteral is match for the nth of several literals that are combined with OR. MariaDB 10.11
// merges k = CONVERT('a' ...) OR k = CONVERT('A' ...) into one equality, even for a binary
// collation. The number keeps the expressions distinct.
func (c *column) matchLiteral(alias string, origin *column, literal string, n int) string {
	if c.isText() {
		literal = fmt.Sprintf("IF(%d, %s, NULL)", n+1, literal)
	}
	return c.match(alias, origin, literal)
}

// keyExpr returns the expression from which move.Table.KeyOf reads a literal for column as.
func (c *column) keyExpr(alias string, as *column) string {
	switch {
	case c.is("enum", "set", "bit"):
		return "CAST(" + c.in(alias) + " AS UNSIGNED)"
	case c.isText() && c.Charset != as.Charset:
		return "CONVERT(" + c.in(alias) + " USING " + as.Charset + ")"
	}
	return c.in(alias)
}
