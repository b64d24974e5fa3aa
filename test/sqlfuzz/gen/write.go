package gen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

func (t *table) writable() []*column {
	return filter(t.columns, func(c *column) bool { return !c.generated })
}

func (g *Generator) literal(c *column) string {
	if !c.notNull && g.values.IntN(100) < 18 {
		return "NULL"
	}
	return g.stored(c.domain)
}

// fill returns an INSERT of rows that violate no constraint.
func (g *Generator) fill(t *table) string {
	columns := filter(t.writable(), func(c *column) bool { return c != t.auto })
	rows := make([]string, g.between(5, 12))
	distinct := map[*column][]string{}
	for _, key := range t.unique {
		c := slices.MaxFunc(key, func(a, b *column) int { return len(a.values) - len(b.values) })
		distinct[c] = some(g.values, len(rows), c.values)
		rows = rows[:len(distinct[c])]
	}
	for i := range rows {
		rows[i] = "(" + commas(columns, func(c *column) string {
			if distinct[c] != nil {
				return distinct[c][i]
			}
			return g.literal(c)
		}) + ")"
	}
	return "INSERT INTO " + t.name + " (" + commas(columns, columnName) + ") VALUES " + reducibleList(rows)
}

// target returns a table to write to, and hides it from the rest of the statement.
func (g *Generator) target() *table {
	g.hidden = append(g.hidden, nil) // excludes views that are not updatable
	t := g.readable()
	g.hidden = append(g.hidden, t.base)
	return t
}

func (g *Generator) write() string {
	switch t, n := g.target(), g.shape.IntN(100); {
	case n < 8 && t.auto != nil && len(t.unique) == 1 && !g.gaps[t.base]:
		return g.fill(t)
	case n < 45:
		return g.insert(t)
	case n < 73:
		return g.update(t)
	case n < 84:
		s := scopeOf(t, t.name+".")
		sql := "DELETE FROM " + t.name + g.where(97, s) + g.maybe(60,
			" ORDER BY "+g.order(s, s.identity)+" LIMIT "+g.count(4))
		return sql + g.returning(t)
	default:
		return g.multiTable(t)
	}
}

func (g *Generator) returning(t *table) string {
	if !g.mariaDB {
		return ""
	}
	return g.maybe(15, " RETURNING "+g.oneOf("*", "id + 1, "+t.columns[1].name))
}

// assigned returns a value that column c of t can store. It may read s, unless that is nil.
func (g *Generator) assigned(t *table, c *column, s *scope) string {
	constant := g.literal(c)
	if c.converted != nil && g.values.IntN(100) < 10 {
		constant = pick(g.values, c.converted...)
	}
	if c.kind == integer && g.values.IntN(100) == 0 {
		constant = "2.5" // not among the operands, because MariaDB rounds it in some index lookups
	}
	if c == t.auto {
		g.gaps[t.base], constant = true, fmt.Sprint(1+g.values.IntN(15))
	}
	if s == nil || len(s.of(c.domain)) == 0 || g.chance(25) {
		return script.Parameter(constant)
	}
	e := g.choose(s.of(c.domain))
	sql := e.sql
	switch {
	case c == t.auto: // zero would generate a value
		sql = "ABS(" + sql + ") MOD 20 + 1"
	case c.kind == integer && (e.column.typ == "" || g.chance(50)):
		sql = "(" + g.function(e, s).sql + " + 1) MOD 20"
	case c.kind == text && (e.column.typ == "" || g.chance(30)):
		sql = "RTRIM(LEFT(" + g.function(e, s).sql + ", 6))"
	case c.kind == number && (e.column.typ == "" || g.chance(30)):
		sql = "ABS(" + sql + " + 1) MOD 64"
	}
	if c.notNull && (sql != e.sql || !e.column.notNull || s.nullable) {
		if c.name == "bits" {
			return constant
		}
		sql = "COALESCE(" + sql + ", " + c.values[1] + ")"
	}
	return script.Reducible(sql, constant)
}

func (g *Generator) insert(t *table) string {
	verb := g.oneOf("INSERT", "INSERT", "INSERT", "INSERT IGNORE", "REPLACE")
	sql, columns := verb+" INTO "+t.name, t.writable()
	if g.chance(70) {
		columns = filter(some(g.shape, len(columns), columns), func(c *column) bool {
			return !c.optional || g.chance(70)
		})
	}
	// If another shard must coordinate the transaction, a gateway sends duplicates one by one. Each
	// then uses up a value of the table's shard, which one server would pass to the next row.
	maySkipRows := verb != "REPLACE" && len(t.unique) > 1
	hasInnerGaps := maySkipRows && t.unsharded && g.hasBegun
	hasKnownNextID := t.auto != nil && !g.gaps[t.base]
	if hasKnownNextID && g.chance(70) && !hasInnerGaps {
		g.gaps[t.base], columns = true, filter(columns, func(c *column) bool { return c != t.auto })
	}
	names := " (" + commas(columns, columnName) + ")"
	if slices.Equal(columns, t.columns) {
		names = ""
	}
	switch n := g.shape.IntN(100); {
	case n >= 90 && verb == "INSERT" && t.auto == nil: // the order of the rows does not matter
		from, s := g.named()
		return sql + names + " SELECT " + commas(columns, func(c *column) string { return g.assigned(t, c, s) }) +
			" FROM " + from + g.where(100, s, s.columns[0].sql+" MOD 3 = "+g.count(3))
	case n < 10:
		sql += " SET " + commas(columns, func(c *column) string { return c.name + " = " + g.assigned(t, c, nil) })
	case n < 40 && (t.stored() || verb != "INSERT"): // MySQL loses the values of such an upsert into a view
		g.hidden, g.budget = nil, max(g.budget, 2)
		from, s, links := g.from(request{})
		s.nullable = strings.Contains(from, "LEFT JOIN") || strings.Contains(from, "RIGHT JOIN")
		sql += names + " SELECT " + commas(columns, func(c *column) string { return g.assigned(t, c, s) }) + " FROM " +
			from + g.where(60, s, links...) + " ORDER BY " + g.order(s, s.identity) + " LIMIT " + g.count(7)
	default:
		rows := make([]string, g.between(1, 4))
		for i := range rows {
			rows[i] = "(" + commas(columns, func(c *column) string {
				if c.optional && g.chance(8) {
					return "DEFAULT"
				}
				if c != t.auto && g.chance(1) {
					return "NULL"
				}
				return g.assigned(t, c, nil)
			}) + ")"
		}
		sql += names + " VALUES " + reducibleList(rows)
	}
	if verb == "INSERT" && g.chance(55) {
		sql += script.Optional(" ON DUPLICATE KEY UPDATE " + commas(some(g.shape, g.between(1, 2), columns),
			func(c *column) string {
				value := g.assigned(t, c, scopeOf(t, t.name+"."))
				if !c.notNull && strings.Contains(value, " MOD ") {
					value = "COALESCE(" + value + ", 1)" // a server can miscount a row that stays NULL
				} else if g.mariaDB && !c.notNull && value == script.Parameter("NULL") {
					value = t.name + "." + c.name
				}
				inserted := "VALUES(" + t.name + "." + c.name + ")"
				if !c.notNull && c.hasDefault { // a server miscounts the row if NULL replaces NULL
					inserted = script.Parameter(c.values[0])
				}
				return c.name + " = " + g.oneOf(inserted, value)
			}))
	}
	return sql + g.returning(t)
}

func (g *Generator) update(t *table) string {
	s := scopeOf(t, t.name+".")
	columns := some(g.shape, g.between(1, 2), t.writable())
	ignore := g.maybe(12, "IGNORE ")
	// With ORDER BY, MariaDB can assign the values of the row that such a subquery has read last.
	mayReadItself := ignore == "" && !(g.mariaDB && slices.ContainsFunc(columns, t.isUnique))
	readsItself := g.chance(10) && t.stored() && mayReadItself
	if readsItself { // subqueries may read the table, which MySQL mostly rejects
		g.hidden = g.hidden[:1]
	}
	var set []string
	for _, c := range columns {
		value := g.assigned(t, c, s)
		if c.kind == integer && c != t.auto && g.budget > 0 && g.chance(25) && len(columns) == 1 {
			q := g.block(request{outer: g.correlated(70, s), domains: []*domain{g.integer}, scalar: true})
			value = "COALESCE((" + q.sql + ") MOD 20, 0)"
		}
		set = append(set, c.name+" = "+value)
	}
	order := " ORDER BY " + g.order(s, s.identity) + g.maybe(60, " LIMIT "+g.count(5))
	if !slices.ContainsFunc(columns, t.isUnique) {
		order = g.maybe(25, order)
	}
	if readsItself && g.mariaDB {
		order = ""
	}
	where := g.where(85, s)
	if !g.mariaDB && len(set) > 1 && strings.Contains(set[1], "."+columns[0].name) &&
		strings.Contains(where, "SELECT") {
		set = set[:1] // in a semijoin, MySQL can evaluate all assignments on the old row
	}
	return "UPDATE " + ignore + t.name + " SET " + reducibleList(set) + where + order
}

// multiTable returns an UPDATE or DELETE of a join. It assigns to no unique key, and reads the
// other table only if that is unchanged and has at most one matching row.
func (g *Generator) multiTable(t *table) string {
	o := g.target()
	a, b := scopeOf(t, "a."), scopeOf(o, "b.")
	on, readable, both := g.link(a, b), a, g.chance(30)
	if len(o.primary) == 1 && len(a.of(o.primary[0].domain)) > 0 && !both {
		on, readable = b.identity[0].sql+" = "+g.choose(a.of(o.primary[0].domain)).sql, a.with(b)
		readable.nullable = true
	}
	join, where := t.name+" a"+g.oneOf(" JOIN ", " JOIN ", " LEFT JOIN ")+o.name+" b ON "+on, g.where(75, a.with(b))
	var set []string
	assign := func(t *table, qualifier string, s *scope) {
		for _, c := range some(g.shape, 1, filter(t.writable(), func(c *column) bool {
			// MariaDB changes the wrong rows if it updates both tables and a column of the join.
			return !t.isUnique(c) &&
				!(both && g.mariaDB && (c.name == "id" || strings.Contains(on+where, qualifier+c.name)))
		})) {
			set = append(set, qualifier+c.name+" = "+g.assigned(t, c, s))
		}
	}
	targets := "a"
	assign(t, "a.", readable)
	if both {
		assign(o, "b.", b)
		targets += script.Optional(", b")
	}
	if set == nil || g.chance(35) {
		return fmt.Sprintf(g.oneOf("DELETE %s FROM %s", "DELETE FROM %s USING %s"), targets, join) + where
	}
	return "UPDATE " + join + " SET " + reducibleList(set) + where
}
