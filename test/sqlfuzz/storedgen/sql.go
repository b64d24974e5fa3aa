package storedgen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file generates the expressions and statements that both clients and stored code can use.

// reading returns a scope in which the columns of t can be read too.
func (s scope) reading(t table) scope {
	s.readable = slices.Concat(s.readable, t.columns)
	s.isPerRow = true
	return s
}

func ofClass(values []value, f class) []value {
	return slices.DeleteFunc(slices.Clone(values), func(v value) bool { return v.class != f })
}

func ofType(values []value, sql string) []value {
	return slices.DeleteFunc(slices.Clone(values), func(v value) bool { return v.sql != sql })
}

func (s scope) literal(t *dataType) string {
	switch {
	case s.chance(6):
		return "NULL"
	case s.chance(10) && !s.isPerRow:
		return pick(s.dice, t.edgy)
	}
	literal := pick(s.dice, t.fit)
	// Beside text, MariaDB's trigger can reject malformed bytes once, and accept them afterward.
	isOperand := s.nesting > 1
	if s.IsMariaDB && isOperand && strings.HasPrefix(literal, "x'00ff") {
		return "CAST(" + literal + " AS BINARY)"
	}
	return literal
}

// key returns a small integer, which is often the key of a row.
func (s scope) key() string {
	small := slices.DeleteFunc(slices.Clone(s.readable), func(v value) bool { return !v.isKey() })
	if len(small) == 0 || s.chance(35) {
		return fmt.Sprint(1 + s.IntN(12))
	}
	name := pick(s.dice, small).name
	return s.oneOf(name, name, fmt.Sprint(name, " + ", 1+s.IntN(9)))
}

// expr returns an expression whose value usually fits t.
func (s scope) expr(t *dataType) string {
	if t.isKey() && s.chance(50) {
		return s.key()
	}
	related := ofClass(s.readable, t.class)
	if t.class == special {
		related = ofType(related, t.sql)
	}
	mayNest := s.nesting < 2
	s.nesting++
	e := s.choose(
		option{20, func() string { return s.literal(t) }},
		option{when(len(related) > 0, 40), func() string { return s.valueFor(pick(s.dice, related), t) }},
		// Rows could fail with different errors, of which a statement may report any.
		option{when(len(s.readable) > 0 && !s.isPerRow, 5), func() string {
			return s.valueFor(pick(s.dice, s.readable), t)
		}},
		option{when(mayNest, 20), func() string { return s.operation(t) }},
		option{when(mayNest, 4), func() string { return "COALESCE(" + s.expr(t) + ", " + s.expr(t) + ")" }},
		option{when(mayNest, 3), func() string {
			return "IF(" + s.condition() + ", " + s.expr(t) + ", " + s.expr(t) + ")"
		}},
		option{when(mayNest && s.mayQuery(), 6), func() string { return s.subquery(t) }},
		option{when(mayNest && len(s.functionsOf(t)) > 0, 25), func() string {
			return s.invocation(pick(s.dice, s.functionsOf(t)))
		}},
	)
	if s.nesting > 1 || !strings.Contains(e, "(") {
		return e
	}
	return script.Reducible(e, t.fit[0])
}

// valueFor returns an expression that gives the value of v to something of type t.
func (s scope) valueFor(v value, t *dataType) string {
	// MySQL copies the bits of a FLOAT into a FLOAT(M,D), without rounding or a check of the range.
	// It does both for any other expression. The same holds for DOUBLE.
	isFloat := v.sql == "FLOAT" || v.sql == "DOUBLE"
	if !s.IsMariaDB && isFloat && strings.HasPrefix(t.sql, v.sql+"(") {
		return "(" + v.name + " + 0)"
	}
	// MySQL takes any TEXT or BLOB for a number without a warning, unlike other strings.
	isNumeric := t.class == integer || t.class == fraction
	if !s.IsMariaDB && isNumeric && v.isLong() && v.sql != "JSON" {
		return "CONCAT(" + v.name + ")"
	}
	return v.name
}

func (s scope) operation(t *dataType) string {
	switch t.class {
	case integer:
		if s.chance(15) && !s.isPerRow {
			return s.oneOf("@i", "@j", "CHAR_LENGTH("+s.expr(pick(s.dice, s.types))+")")
		}
		return "(" + s.expr(t) + s.oneOf(" + ", " - ", " * ", " DIV ", " % ") + s.key() + ")"
	case fraction:
		return "(" + s.expr(t) + s.oneOf(" + ", " - ", " * ", " / ") + s.oneOf("3", "0.5", s.key()) + ")"
	case text, binary:
		return fmt.Sprintf(s.oneOf("CONCAT(%s, 'z')", "UPPER(%s)", "LEFT(%s, 2)", "CONCAT(%s, "+s.key()+")"), s.expr(t))
	case temporal:
		return s.oneOf("NOW()", "("+s.expr(t)+" + INTERVAL "+s.oneOf("1 DAY", "90 MINUTE", "1 YEAR")+")")
	}
	return s.literal(t)
}

func (s scope) mayQuery() bool { return !s.isPerRow && !s.isPlain }

func (s scope) subquery(t *dataType) string {
	from := s.source()
	s.isPlain = true
	if columns := ofClass(from.columns, t.class); len(columns) > 0 && s.chance(60) {
		return fmt.Sprintf("(SELECT %s FROM %s WHERE id >= %s%s LIMIT 1)", pick(s.dice, columns).name,
			from.name, s.key(), from.orderBy())
	}
	if t.class > text {
		return s.literal(t)
	}
	aggregate := s.oneOf("COUNT(*)", "MAX(id)", "SUM(k)")
	return fmt.Sprintf("(SELECT %s FROM %s WHERE %s)", aggregate, from.name, s.filter(from))
}

// functionsOf returns the functions that an expression of type t may call.
func (s scope) functionsOf(t *dataType) []routine {
	return slices.DeleteFunc(slices.Clone(s.functions), func(f routine) bool {
		return s.isPlain || !f.isPure || f.returns.class != t.class || f.firstTable < s.firstReadByCall
	})
}

func (s scope) invocation(f routine) string {
	return f.name + "(" + join(f.parameters, func(p parameter) string {
		if !f.isPure {
			return s.expr(p.dataType)
		}
		// Passing the argument must not fail, because the function's handler does not cover that.
		if same := ofType(s.readable, p.sql); len(same) > 0 && s.chance(80) {
			return pick(s.dice, same).name
		}
		return pick(s.dice, p.fit)
	}) + ")"
}

func (s scope) comparison() string { return s.oneOf(" = ", " = ", " <> ", " < ", " >= ", " <=> ") }

func (s scope) condition() string {
	s.nesting++
	v := value{s.key(), intType()}
	if len(s.readable) > 0 {
		v = pick(s.dice, s.readable)
	}
	return s.choose(
		option{6, func() string { return v.name + s.comparison() + s.expr(v.dataType) }},
		option{3, func() string { return s.expr(intType()) + s.oneOf(" > 3", " % 2 = 0", " IN (1, 4, 7)") }},
		option{1, func() string { return v.name + s.oneOf(" IS NULL", " IS NOT NULL") }},
		option{when(s.mayQuery(), 2), func() string {
			t := s.source()
			s.isPlain = true
			return "EXISTS (SELECT 1 FROM " + t.name + " WHERE " + s.filter(t) + ")"
		}},
		option{when(s.nesting < 2, 1), func() string {
			return s.condition() + s.oneOf(" AND ", " OR ") + s.condition()
		}},
	)
}

// filter returns a condition on the rows of t. It avoids warnings, which depend on the plan.
func (s scope) filter(t table) string {
	functions := s.functionsOf(intType())
	return s.choose(
		option{5, func() string { return s.oneOf("id = "+s.key(), s.oneRow(t)) }},
		option{when(t.hasCode, 4), func() string { return "c0 = " + pick(s.dice, t.columns[keyColumns].fit) }},
		option{5, func() string {
			test, key := s.oneOf("id", "k", "u")+s.comparison(), s.key()
			// If a variable is NULL, a server finds only one NULL in a unique index.
			if test == "u <=> " && strings.ContainsAny(key, ".v") {
				test = "u + 0 <=> "
			}
			return test + key
		}},
		option{2, func() string { return "id IN (" + s.key() + ", " + s.key() + ", 4)" }},
		option{3, func() string {
			c := pick(s.dice, t.columns[keyColumns:])
			for _, v := range s.readable {
				if v.sql == c.sql {
					return c.name + s.comparison() + v.name
				}
			}
			return c.name + " IS NOT NULL"
		}},
		option{when(len(functions) > 0, 8), func() string {
			return s.reading(t).invocation(pick(s.dice, functions)) + s.comparison() + s.oneOf("k", "1", "3")
		}},
	)
}

// oneRow returns a condition that at most one row of t meets.
func (s scope) oneRow(t table) string {
	if t.hasRepeatedIDs {
		return fmt.Sprint("id = ", s.key(), " AND k ", s.oneOf("= 1", "= 2", "= "+s.key()))
	}
	return "id = " + s.key()
}

// anyOrder returns an ORDER BY for the rows of t, in either direction.
func (s scope) anyOrder(t table) string {
	return " ORDER BY " + t.order(s.oneOf("%s", "%s", "%s DESC"))
}

// source returns a table to read.
func (s scope) source() table { return pick(s.dice, s.tables[s.firstRead:]) }

// probe returns an expression that shows the value or the type of v.
func (s scope) probe(v value) string {
	forms := []string{"%s", "%s", "%s", "HEX(%s)", "CONCAT(%s)", "LENGTH(%s)", "COALESCE(%s)"}
	switch v.class {
	case integer, fraction:
		forms = append(forms, "%s / 3", "-%s", "%s - 1", "JSON_ARRAY(%s)")
	case text:
		forms = append(forms, "%s = 'A'", "COLLATION(%s)", "%s LIKE 'a%%'", "JSON_ARRAY(%s)")
	case temporal:
		forms = append(forms, "%s + 0", "%s + INTERVAL 1 DAY", "%s > '2020-2-3'")
	case special:
		forms = append(forms, "%s + 0")
	}
	return fmt.Sprintf(pick(s.dice, forms), v.name)
}

func (s scope) anything() string {
	if len(s.readable) > 0 && s.chance(75) {
		return s.probe(pick(s.dice, s.readable))
	}
	return s.expr(pick(s.dice, s.types))
}

// item returns an item of a select list. It has an alias if it can shrink, which would rename it.
func (s scope) item(e string) string {
	if e != script.Unmarked(e) || s.chance(30) {
		return fmt.Sprint(e, " AS x", s.next())
	}
	return e
}

func (s scope) query() string {
	t := s.source()
	row := s.reading(t)
	pure := slices.DeleteFunc(slices.Clone(s.functions), func(f routine) bool { return !f.isPure })
	integers := s.functionsOf(intType())
	from := " FROM " + t.name + script.Optional(" WHERE "+s.filter(t))
	return "SELECT " + s.choose(
		option{4, func() string { return s.item(s.anything()) + script.Optional(", "+s.item(s.anything())) }},
		option{3, func() string {
			return "id, " + s.item(row.anything()) + from + s.anyOrder(t) + s.oneOf("", "", " LIMIT 2")
		}},
		option{1, func() string { return "COUNT(*), SUM(k)" + from }},
		option{1, func() string {
			other := s.source()
			return "a.id, b.c0 FROM " + t.name + " a JOIN " + other.name + " b ON b.id = a.k WHERE a.id <> " +
				s.key() + " ORDER BY " + t.order("a.%s") + ", " + other.order("b.%s")
		}},
		option{when(len(pure) > 0, 3), func() string { return s.item(s.invocation(pick(s.dice, pure))) }},
		option{when(len(pure) > 0, 6), func() string {
			call := value{row.invocation(pick(s.dice, pure)), intType()}
			return "id, " + s.item(s.oneOf(call.name, call.name, "CONCAT("+call.name+")")) + from + t.orderBy()
		}},
		option{when(len(pure) > 0, 3), func() string {
			return "id" + from + " ORDER BY " + row.invocation(pick(s.dice, pure)) + s.oneOf("", " DESC") + ", id" +
				s.oneOf("", " LIMIT 3")
		}},
		option{when(len(integers) > 0, 3), func() string {
			return row.invocation(pick(s.dice, integers)) + " AS g, COUNT(*)" + from + " GROUP BY g ORDER BY g"
		}},
		option{when(len(integers) > 0, 2), func() string {
			return "k, MAX(" + row.invocation(pick(s.dice, integers)) + ")" + from + " GROUP BY k ORDER BY k"
		}},
		option{when(s.hasView, 5), func() string {
			return s.oneOf("* FROM w ORDER BY id, k", "x FROM w WHERE id = "+s.key()+" ORDER BY k",
				"id FROM w WHERE x IS NOT NULL ORDER BY id")
		}},
	)
}

// write returns a write to a table that the scope may change.
func (s scope) write() string {
	if s.firstWritten == len(s.tables) {
		return s.log()
	}
	return s.writeTo(s.firstWritten + s.IntN(len(s.tables)-s.firstWritten))
}

func (s scope) log() string {
	s.isPlain = true
	return fmt.Sprintf("INSERT INTO log (place, what) VALUES (%d, CONCAT(%s))", s.next(), s.anything())
}

func (s scope) writeTo(target int) string {
	t := s.tables[target]
	// MySQL rejects a subquery on the target, and a trigger or cascade may write any later table.
	s.firstRead, s.firstReadByCall = min(target+1, len(s.tables)-1), target+1
	changesOthers := s.hasTriggers || t.cascades
	s.isPlain = s.isPlain || changesOthers || s.firstRead == target
	ignore := s.oneOf("", "", "", "", script.Optional("IGNORE "))
	rows := func() string {
		return " WHERE " + s.filter(t) + s.anyOrder(t) + s.oneOf("", "", "", " LIMIT 2")
	}
	return s.choose(
		option{5, func() string { return "INSERT " + ignore + s.insertion(target) }},
		option{2, func() string { return "REPLACE " + s.insertion(target) }},
		option{2, func() string {
			column := pick(s.dice, t.columns[1:])
			c := column.name
			// MySQL warns of VALUES() only when a session first runs the statement.
			inserted := "VALUES(" + c + ")"
			if s.depth > 0 && !s.IsMariaDB {
				inserted = t.name + "." + c
			}
			// MariaDB can count a row in which NULL replaces NULL, if the column has a default.
			if s.IsMariaDB && slices.Contains(t.nullableWithDefault, c) {
				inserted = "COALESCE(" + inserted + ", " + column.fit[0] + ")"
			}
			return "INSERT " + ignore + s.insertion(target) + " ON DUPLICATE KEY UPDATE " + s.oneOf(c+" = "+inserted,
				"k = COALESCE("+t.name+".k, 0) + 1", "u = "+s.key(), t.raiseID())
		}},
		option{5, func() string {
			first, second := s.assignment(t), s.assignment(t)
			// Another value could violate a second constraint, and a write may report either.
			if t.isParent && (first == t.raiseID() || second == t.raiseID()) {
				return "UPDATE " + ignore + t.name + " SET " + t.raiseID() + rows()
			}
			return "UPDATE " + ignore + t.name + " SET " + first + script.Optional(", "+second) + rows()
		}},
		option{1, func() string { return "UPDATE " + t.name + " SET " + s.assignment(t) + " WHERE " + s.oneRow(t) }},
		option{2, func() string { return "DELETE FROM " + t.name + rows() }},
	)
}

// raiseID returns an assignment that gives a row another id. In a parent, no row has that id yet.
func (t table) raiseID() string {
	if t.isParent {
		return "id = " + t.name + ".id + 100"
	}
	return "id = " + t.name + ".id + 10"
}

func (s scope) assignment(t table) string {
	c := pick(s.dice, t.columns)
	if c.name == "id" && t.isParent {
		return t.raiseID()
	}
	if s.chance(60) {
		// After a lenient INSERT has omitted such a column of a table with a BEFORE trigger, MySQL
		// reads it as NULL in its own assignment.
		if !s.IsMariaDB && slices.Contains(t.required, c.name) {
			t.columns = slices.DeleteFunc(slices.Clone(t.columns), func(v value) bool { return v.name == c.name })
		}
		s = s.reading(t)
	}
	return c.name + " = " + s.expr(c.dataType)
}

// insertion returns an INSERT from the word INTO on.
func (s scope) insertion(target int) string {
	t := s.tables[target]
	hasQuery := s.chance(20)
	columns := slices.DeleteFunc(slices.Clone(t.columns), func(c value) bool {
		identifiesRow := c.name == "id" || c.name == "c0" && t.hasCode
		// With a BEFORE trigger, MariaDB fills such a column in all rows but the first.
		isRequiredTime := c.sql == "TIMESTAMP" && slices.Contains(t.required, c.name)
		dependsOnRow := s.IsMariaDB && hasQuery && isRequiredTime
		isOmitted := !identifiesRow && !dependsOnRow && s.chance(20)
		// A trigger for UPDATE makes MariaDB report a missing value after the other errors of a
		// row. The INSERT fires no trigger, and such a statement may report any of its errors.
		onlyReordersErrors := s.IsMariaDB && slices.Contains(s.triggered, "UPDATE "+t.name) &&
			!slices.Contains(s.triggered, "INSERT "+t.name)
		addsError := onlyReordersErrors && slices.Contains(t.required, c.name)
		return isOmitted && !addsError
	})
	into := "INTO " + t.name + " (" + names(columns) + ") "
	if hasQuery {
		// The source is no table that the target's triggers write.
		from := s.tables[s.IntN(target+1)]
		row := s.reading(from)
		items := join(columns[1:], func(c value) string { return row.expr(c.dataType) })
		return fmt.Sprintf("%sSELECT %s FROM %s AS s WHERE %s ORDER BY %s", into,
			strings.TrimSuffix(fmt.Sprint("s.id + ", s.IntN(12), ", ", items), ", "), from.name, s.filter(from),
			from.order("s.%s"))
	}
	if s.chance(15) {
		into, columns = "INTO "+t.name+" ", t.visibleColumns()
	}
	row := func() string {
		return "(" + join(columns, func(c value) string {
			switch {
			case c.name == "id":
				return s.oneOf(s.key(), fmt.Sprint(9+s.IntN(30)))
			// With a BEFORE trigger, even a lenient MariaDB rejects DEFAULT for a required column.
			case s.IsMariaDB && slices.Contains(t.required, c.name):
			case c.dataType == nil, s.chance(5):
				return "DEFAULT"
			}
			return s.expr(c.dataType)
		}) + ")"
	}
	into += "VALUES " + row()
	// Without stored code, shards insert the rows at the same time, and any error can come first.
	calls := slices.ContainsFunc(s.functions, func(f routine) bool { return strings.Contains(into, f.name+"(") })
	involvesCode := s.depth > 0 || calls || slices.Contains(s.triggered, "INSERT "+t.name)
	for involvesCode && s.chance(35) {
		into += script.Optional(", " + row())
	}
	return into
}
