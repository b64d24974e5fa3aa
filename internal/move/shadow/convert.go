package shadow

import (
	"fmt"
	"slices"
	"strings"
)

// pair is a source column and the target column that receives its values.
type pair struct{ from, to *column }

// kind groups the types that convert alike.
func (c *column) kind() string {
	switch {
	case c.isExactNumber():
		return "exact"
	case c.is("float", "double"):
		return "float"
	case c.isText():
		return "text"
	case c.isBytes():
		return "bytes"
	case c.isDate():
		return "date"
	case c.isSpatial():
		return "spatial"
	case c.is("uuid", "inet4", "inet6"):
		return "address"
	}
	return c.Base
}

// convertible lists the kinds between which INSERT ... SELECT converts as ALTER TABLE does, in both
// directions. For other pairs the two differ: a number can select an ENUM member by its position or
// by its label.
var convertible = map[string][]string{
	"text":  {"exact", "float", "bytes", "date", "time", "year", "enum", "set", "json", "address"},
	"exact": {"float", "bit", "year"},
	"bytes": {"address"},
	"enum":  {"set"},
}

func (p pair) isConvertible() bool {
	from, to := p.from.kind(), p.to.kind()
	return from == to || slices.Contains(convertible[from], to) || slices.Contains(convertible[to], from)
}

// value returns the expression to store in the target column.
func (p pair) value(alias string) string {
	if p.from.kind() == "float" && p.to.isText() { // the server would shorten or lengthen the number
		return "CONCAT(" + p.from.in(alias) + ")"
	}
	return p.from.in(alias)
}

// guard is a condition on a source row whose value the server would alter without an error.
type guard struct {
	pair
	condition, cause string
	kind             guardKind
}

func (g guard) Error() string { return g.cause }

// guardKind distinguishes the guards for which ALTER TABLE does more than convert a value.
type guardKind int

const (
	conversionGuard guardKind = iota
	nullGuard                 // the target is NOT NULL
	numberGuard               // the target is AUTO_INCREMENT, and would replace the value
)

// lossGuards returns the conditions under which the conversion loses information. ALTER TABLE
// rounds and trims such values, at most with a note. alias is that of the source table.
func (p pair) lossGuards(alias string) (out []guard) {
	from, to, v := p.from, p.to, p.from.in(alias)
	add := func(condition, cause string) {
		out = append(out, guard{pair: p, condition: condition, cause: "column " + from.Name + " " + cause})
	}
	if from.Nullable && !to.Nullable {
		add(v+" IS NULL", "is NULL")
		out[0].kind = nullGuard
	}
	rounded := "would be rounded to fit " + to.SQL
	toExact := to.isExactNumber() || to.is("bit")
	// The limit of a TEXT column is in bytes, and another character set can need more of them.
	mayNeedMoreBytes := from.maxBytes() > to.maxBytes() || from.Charset != to.Charset
	switch {
	case from.sameType(to):
	case toExact && from.isExactNumber() && from.Scale > to.Scale:
		add(fmt.Sprintf("%s <> ROUND(%[1]s, %d)", v, to.Scale), rounded)
	case to.isExactNumber() && (from.is("float", "double") || from.isText()):
		// The text form has the digits that clients see.
		exact := "CAST(CONCAT(" + v + ") AS DECIMAL(65, 30))"
		if from.isText() {
			exact = "IF(" + v + " REGEXP '^ *[-+]?[0-9]*[.]?[0-9]+([eE][-+]?[0-9])? *$', " + exact + ", 0)"
		}
		add(fmt.Sprintf("%s <> ROUND(%[1]s, %d)", exact, to.Scale), rounded)
	case to.is("date") && from.is("datetime", "timestamp"):
		add("TIME("+v+") <> '00:00:00'", "has a time of day, which date cannot store")
	case (to.isDate() || to.is("time")) && from.isText():
		add(fmt.Sprintf("%s REGEXP ':[0-9]+[.][0-9]{%d}0*[1-9]'", v, to.Scale), rounded)
		if to.is("date") {
			add(v+" REGEXP '[0-9][ T][0:.]*[1-9]'", "has a time of day, which date cannot store")
		} else if to.is("time") {
			add(v+" REGEXP '[0-9]-[0-9]'", "has a date, which time cannot store")
		}
	case to.is("year") && from.isExactNumber():
		add(v+" <> ROUND("+v+")", rounded)
	case to.is("enum", "set"): // a number that is not a label would select members by position
		labels := []string{"''"}
		for _, member := range to.Values {
			if member != "" && strings.Trim(member, "0123456789") == "" {
				labels = append(labels, "'"+member+"'")
			}
		}
		add("CONCAT("+v+") REGEXP '^ *[0-9]+ *$' AND CONCAT("+v+") NOT IN ("+strings.Join(labels, ", ")+")",
			"is not a member of "+to.SQL)
	case to.is("datetime", "timestamp", "time") && from.is("datetime", "timestamp", "time") && from.Scale > to.Scale:
		add("MICROSECOND("+v+") % 1"+strings.Repeat("0", 6-to.Scale)+" <> 0", rounded)
	case to.is("char", "varchar") && from.isText():
		if from.maxChars() > to.maxChars() {
			add(fmt.Sprintf("CHAR_LENGTH(%s) > %d", v, to.maxChars()), "is too long for "+to.SQL)
		}
		if to.is("char") && !from.is("char") {
			add("LENGTH("+v+") > LENGTH(RTRIM("+v+"))", "has trailing spaces, which "+to.SQL+" drops")
		}
	case to.isText() && from.isText() && mayNeedMoreBytes:
		add(fmt.Sprintf("LENGTH(CONVERT(%s USING %s)) > %d", v, to.Charset, to.maxBytes()), "is too long for "+to.SQL)
	case to.isBytes() && from.maxBytes() > to.maxBytes():
		add(fmt.Sprintf("LENGTH(%s) > %d", v, to.maxBytes()), "is too long for "+to.SQL)
	}
	return out
}

// roundsLikeAlter reports whether the conversion can round or trim a value, and INSERT ... SELECT
// is known to do that exactly as ALTER TABLE does.
func (p pair) roundsLikeAlter() bool {
	from, to := p.from, p.to
	switch {
	case from.isExactNumber() && to.isExactNumber():
		return from.Scale > to.Scale
	case from.is("float", "double"):
		return to.isExactNumber()
	case from.is("datetime", "timestamp") && to.is("date"):
		return true
	case from.is("datetime", "timestamp", "time") && from.kind() == to.kind():
		return from.Scale > to.Scale
	}
	return from.is("varchar") && to.is("char") && from.maxChars() <= to.maxChars()
}

// keepsValues reports whether the converted value can be compared with the original.
func (p pair) keepsValues() bool {
	bothExact := p.from.isExactNumber() && p.to.isExactNumber()
	bothText := p.from.isText() && p.to.isText()
	return p.from.sameType(p.to) || bothExact || bothText
}

// keepsKeys reports whether a key literal of the source identifies the converted value.
func (p pair) keepsKeys() bool {
	switch {
	case p.keepsValues():
		return true
	case p.from.is("varbinary", "binary"):
		return p.to.is("varbinary") // BINARY would pad the value
	case p.from.is("enum") && p.to.is("enum"):
		// The literal is the member's position, which stays only if members are appended.
		appended := strings.HasPrefix(p.to.SQL, strings.TrimSuffix(p.from.SQL, ")")+",")
		return appended && p.from.Charset == p.to.Charset
	}
	return false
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

// distinctLiteral returns an expression for the nth of several literals that are combined with OR.
// MariaDB 10.11 merges k = CONVERT('a' ...) OR k = CONVERT('A' ...) into one equality, even for a
// binary collation. The number keeps the expressions distinct.
func (c *column) distinctLiteral(literal string, n int) string {
	if c.isText() {
		return fmt.Sprintf("IF(%d, %s, NULL)", n+1, literal)
	}
	return literal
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
