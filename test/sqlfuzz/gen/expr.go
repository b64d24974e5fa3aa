package gen

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// expr is an expression with values of a domain.
type expr struct {
	sql string
	*domain
	column *column // set for a plain column
}

func exprSQL(e expr) string { return e.sql }

func sortable(e expr) bool { return e.kind != document }

// enumerated reports whether e is sorted by position in some plans and by name in others.
func enumerated(e expr) bool { return e.name == "e" || e.name == "st" }

// scope holds the columns of a query block.
type scope struct {
	columns  []expr
	identity []expr // rows that agree in these are identical
	outer    *scope // nil unless the block is correlated
	nullable bool   // an outer join can make any column NULL
}

// scopeOf returns the columns of t. qualifier is empty or ends with a period.
func scopeOf(t *table, qualifier string) *scope {
	s := &scope{}
	for _, c := range t.columns {
		e := expr{qualifier + c.name, c.domain, c}
		s.columns = append(s.columns, e)
		if t.primary == nil || slices.Contains(t.primary, c) {
			s.identity = append(s.identity, e)
		}
	}
	return s
}

func (s *scope) with(o *scope) *scope {
	return &scope{slices.Concat(s.columns, o.columns), slices.Concat(s.identity, o.identity), s.outer, s.nullable}
}

func (s *scope) of(d *domain) []expr {
	return filter(s.columns, func(e expr) bool { return e.domain == d })
}

// choose picks a column, preferring those that can route a statement.
func (g *Generator) choose(columns []expr) expr {
	if keys := filter(columns, func(e expr) bool { return e.column != nil && e.column.routes() }); len(keys) > 0 &&
		g.chance(30) {
		columns = keys
	}
	return pick(g.shape, columns...)
}

func (g *Generator) integerExpr(format string, args ...any) expr {
	return expr{sql: fmt.Sprintf(format, args...), domain: g.integer}
}

// asInteger returns a small integer that depends on e.
func (g *Generator) asInteger(e expr) expr {
	switch e.kind {
	case integer:
		return e
	case number:
		return g.integerExpr("SIGN(%s)", e.sql)
	case text:
		return g.integerExpr("CHAR_LENGTH(%s)", e.sql)
	case temporal:
		return g.integerExpr(g.oneOf("MONTH(%s)", "DAY(%s)"), e.sql)
	case document:
		return g.integerExpr(g.oneOf("JSON_LENGTH(%s)", "JSON_DEPTH(%s)"), e.sql)
	}
	return g.integerExpr("(%s IS NULL)", e.sql)
}

// ambiguous reports whether a server may print any of several spellings for equal values of e.
func (g *Generator) ambiguous(e expr) bool { return e.kind == document || e.kind == text && g.variants }

// distinguished returns e, or a checksum of e if that is ambiguous.
func (g *Generator) distinguished(e expr) expr {
	if g.ambiguous(e) {
		return g.integerExpr("CAST(CRC32(%s) MOD 99991 AS SIGNED)", e.sql)
	}
	return e
}

// key returns a value that can be compared.
func (g *Generator) key(s *scope) expr {
	e := g.value(s)
	if !sortable(e) {
		return g.asInteger(e)
	}
	return e
}

// value returns a column or a function of columns, without subqueries and parameters.
func (g *Generator) value(s *scope) expr {
	e := g.choose(s.columns)
	if g.chance(6) {
		e = g.asInteger(e)
	}
	for g.chance(20) {
		e = g.function(e, s)
	}
	return e
}

// function returns a function of e in the same domain. In a template, $a is e, $b is another value
// of the domain, $c is a constant and $p is a condition.
func (g *Generator) function(e expr, s *scope) expr {
	var templates string
	switch e.kind {
	case integer:
		templates = "($a + $c)|($a - $b)|($a * 2)|($a MOD 3)|($a DIV 2)|ABS($a)|COALESCE($a, $c)|IFNULL($a, $b)|" +
			"NULLIF($a, $c)|GREATEST($a, $b)|IF($p, $a, $b)|CASE WHEN $p THEN $a END"
	case number:
		templates = "($a + $c)|($a - $b)|($a * 3)|ABS($a)|(COALESCE($a, $c) + $b)"
	case text:
		templates = "CONCAT($a, $c)|CONCAT($a, $b)|LEFT($a, 1)|LOWER($a)|COALESCE($a, $c)|IF($p, $a, $b)|REVERSE($a)"
	case temporal:
		templates = "($a + INTERVAL 1 DAY)|CASE WHEN $p THEN $a END"
	default:
		return e
	}
	sql := strings.NewReplacer("$a", e.sql, "$b", pick(g.shape, append(s.of(e.domain), e)...).sql,
		"$c", g.stored(e.domain), "$p", script.Inline(g.test(g.choose(s.columns)))).Replace(g.oneOf(list(templates)...))
	return expr{sql: script.Reducible(sql, e.sql), domain: e.domain}
}

func (g *Generator) comparator() string { return g.oneOf("=", "=", "<>", "<", "<=", ">", ">=") }

// test compares e with constants.
func (g *Generator) test(e expr) string {
	if !sortable(e) {
		e = g.asInteger(e)
	}
	switch n := g.shape.IntN(100); {
	case n < 10:
		return e.sql + g.oneOf(" IS NULL", " IS NOT NULL", " IS NOT NULL")
	case n < 40:
		items := make([]string, g.between(1, 6))
		for i := range items {
			items[i] = g.operand(e.domain)
			// MySQL 8.4.2 finds no TIME with fewer than six decimals in a list that has a
			// parameter. If tm and all parameters are '09:30:00', a plain server returns 1, 0
			// for this query, where 9.7 finds the value:
			//
			//	SELECT tm = ?, tm IN (?, ?) FROM t
			if e.name == "tm" && !g.mariaDB {
				items[i] = script.Inline(items[i])
				// For an indexed TIME, the NULL of NOT IN (x, NULL) also raises warning 1292.
				if strings.Contains(items[i], "NULL") {
					items[i] = "'09:30:00'"
				}
			}
		}
		return e.sql + g.maybe(20, " NOT") + " IN (" + reducibleList(items) + ")"
	case n < 52 || enumerated(e):
		return e.sql + g.oneOf(" = ", " = ", " <=> ") + g.operand(e.domain)
	case n < 60:
		return e.sql + g.maybe(40, " NOT") + " BETWEEN " + g.bounds(e.domain)
	case n < 70 && e.kind == text:
		return e.sql + " LIKE " + script.Parameter(pick(g.values, "'a%'", "'%b'", "'_'", "'%'"))
	case n < 75:
		return g.operand(e.domain) + " " + g.comparator() + " " + e.sql
	}
	return e.sql + " " + g.comparator() + " " + g.operand(e.domain)
}

// bounds returns the two limits of a BETWEEN.
func (g *Generator) bounds(d *domain) string {
	low, high := g.operand(d), g.operand(d)
	// Beside a number, MySQL compares a computed date and the other limit as doubles. A string then
	// raises a warning, which fails a write only if its plan evaluates the condition.
	isString := func(limit string) bool { return strings.Contains(limit, "'") }
	if d.kind == temporal && isString(low) != isString(high) {
		quote := func(limit string) string {
			if isString(limit) {
				return limit
			}
			return digits.ReplaceAllString(limit, "'$0'")
		}
		low, high = quote(low), quote(high)
	}
	return low + " AND " + high
}

var digits = regexp.MustCompile(`\d+`)

// link compares a value of one scope with a value of another.
func (g *Generator) link(left, right *scope) string {
	op, mixed, keys := "=", g.chance(15), g.chance(45)
	if g.chance(15) {
		op = g.oneOf("<=>", "<", ">=", "<>")
	}
	for try := range 40 {
		a, b := g.choose(left.columns), g.choose(right.columns)
		if a.sql == b.sql || !sortable(a) ||
			a.domain != b.domain && !(mixed && (a.group != "" && a.group == b.group || g.reading && coercible(a, b))) ||
			keys && try < 20 && !(a.column.routes() && b.column.routes()) {
			continue
		}
		if g.chance(10) {
			a = g.function(a, left)
		}
		return a.sql + " " + op + " " + b.sql
	}
	a, b := g.asInteger(g.value(left)), g.asInteger(g.value(right))
	if g.mariaDB && g.variants { // its subquery cache confuses equal strings of different lengths
		b.sql = strings.ReplaceAll(b.sql, "CHAR_LENGTH(", "ISNULL(")
	}
	return a.sql + " " + op + " " + b.sql
}

func (g *Generator) condition(s *scope) string {
	var sql string
	switch n := g.shape.IntN(100); {
	case n < 22:
		a := g.condition(s)
		sql = script.Reducible("("+script.Optional(a+g.oneOf(" AND ", " OR "))+g.condition(s)+")", a)
	case n < 26:
		const not = "NOT (%s)"
		format := g.oneOf(not, "(%s) IS NOT TRUE")
		outer := g.negated
		g.negated = outer || format == not
		sql = fmt.Sprintf(format, g.condition(s))
		g.negated = outer
	case n < 60 && g.budget > 0:
		sql = g.subqueryCondition(s)
	case n >= 96:
		a, b := g.key(s), g.key(s)
		row := func() string { return "(" + script.Parameter(g.stored(a.domain)) + ", " + g.stored(b.domain) + ")" }
		sql = fmt.Sprintf("(%s, %s) IN (%s)", a.sql, b.sql, reducibleList([]string{row(), row(), row(), row()}))
		// MariaDB 10.11.14 assumes that a negated row comparison rejects NULL in any column, and
		// turns an outer join into an inner one. With one row (n = 1) in a and none in b, the
		// condition is true, because 1 <> 2. But a plain server counts no row:
		//
		//	SELECT COUNT(*) FROM a LEFT JOIN b ON a.n = b.n WHERE NOT ((a.n, b.n) IN ((2, 3)))
		//
		// EXPLAIN EXTENDED shows "a join b". COALESCE keeps the value and prevents the rewrite.
		if g.mariaDB && g.negated {
			sql = "COALESCE(" + sql + ")"
		}
	case n >= 90:
		sql = g.link(s, s)
	default:
		sql = g.test(g.value(s))
	}
	return script.Reducible(sql, "TRUE")
}

// correlated returns s with the given probability, and nil otherwise.
func (g *Generator) correlated(percent int, s *scope) *scope {
	if g.chance(percent) {
		return s
	}
	return nil
}

func (g *Generator) subqueryCondition(s *scope) string {
	if g.chance(30) {
		return g.maybe(40, "NOT ") + "EXISTS (" + g.query(request{outer: g.correlated(90, s), unlimited: true}).sql +
			")"
	}
	left, op := []expr{g.key(s)}, g.oneOf("IN", "IN", "NOT IN")
	r := request{outer: g.correlated(30, s), unlimited: true}
	switch n := g.shape.IntN(100); {
	case n < 10:
		left = append(left, g.key(s))
	case n < 25 && left[0].kind != other:
		op = g.comparator() + g.oneOf(" ANY", " ALL")
	case n < 55:
		op, r.scalar, r.unlimited = g.comparator(), true, false
	}
	// In a write, both flavors can fail or find the wrong rows when they search a grouped subquery.
	// MySQL can also reject the grouping expressions of one with several columns.
	isSearchedByWrite := g.hidden != nil && !r.scalar
	r.noGroups = isSearchedByWrite || len(left) > 1 && !g.mariaDB
	for _, e := range left {
		r.domains = append(r.domains, e.domain)
	}
	q := g.query(r)
	for i, c := range q.columns {
		if c.domain != left[i].domain {
			left[i] = g.asInteger(left[i])
		}
	}
	return "(" + commas(left, exprSQL) + ") " + op + " (" + q.sql + ")"
}

// where returns a WHERE clause with the given probability. It always has the required conditions.
func (g *Generator) where(percent int, s *scope, required ...string) string {
	if s.outer != nil {
		required = append(required, script.Reducible(g.link(s, s.outer), "TRUE"))
	}
	if g.chance(percent) {
		required = append(required, g.condition(s))
	}
	if len(required) == 0 {
		return ""
	}
	return script.Optional(" WHERE " + strings.Join(required, " AND "))
}

// order returns sort keys that start with random values of s and distinguish all values of total.
func (g *Generator) order(s *scope, total []expr) string {
	var sql string
	for s != nil && g.chance(45) {
		sql += script.Optional(g.key(s).sql + g.maybe(35, " DESC") + ", ")
	}
	return sql + commas(some(g.shape, len(total), total), func(e expr) string {
		if e.kind == text && g.ambiguous(e) {
			return e.sql + g.maybe(35, " DESC") + ", HEX(" + e.sql + ")"
		}
		return g.distinguished(e).sql + g.maybe(35, " DESC")
	})
}

// summable returns a value whose sum does not depend on the order of rows.
func (g *Generator) summable(s *scope) expr {
	e := g.value(s)
	if e.kind == number {
		return e
	}
	return g.asInteger(e)
}

// extreme returns the minimum or maximum of e.
func (g *Generator) extreme(e expr) expr {
	if e = g.distinguished(e); e.name == "bits" { // printed as bytes or as digits, depending on the plan
		e = g.asInteger(e)
	}
	return expr{sql: g.oneOf("MIN(", "MAX(") + e.sql + ")", domain: e.domain}
}

// aggregate returns an aggregate over s. If final is set, the value goes straight to the client, so
// it may have a type without a domain, or hidden digits that a temporary table would drop.
func (g *Generator) aggregate(s *scope, final bool) expr {
	x, n := g.summable(s), g.shape.IntN(100)
	switch {
	case final && g.chance(35):
		e := g.distinguished(g.value(s))
		if e.kind == other {
			e = x
		}
		return expr{
			domain: &domain{},
			sql: strings.NewReplacer("$x", x.sql, "$e", e.sql, "$i", g.asInteger(x).sql).Replace(g.oneOf(
				"AVG($x)", "AVG($x)", "AVG(DISTINCT $x)", "ROUND(AVG($x), 2)", "SUM($x) / COUNT(*)", "BIT_OR($i)",
				"BIT_AND($i)",
				"BIT_XOR($i)", "GROUP_CONCAT($e ORDER BY $e)",
				"GROUP_CONCAT(DISTINCT $e ORDER BY $e DESC SEPARATOR ';')",
				"FLOOR(STDDEV_POP($i MOD 9) + 0.01234)", "FLOOR(VAR_SAMP($i MOD 9) + 0.01234)",
				"JSON_LENGTH(JSON_ARRAYAGG($i))")),
		}
	case final && g.chance(8):
		return g.extreme(g.converted(s))
	case n < 20:
		return g.integerExpr("COUNT(*)")
	case n < 40:
		return g.integerExpr("COUNT(%s%s)", g.maybe(55, "DISTINCT "), g.key(s).sql)
	case n < 65:
		return expr{sql: "SUM(" + g.maybe(15, "DISTINCT ") + x.sql + ")", domain: x.domain}
	case n < 72:
		return expr{sql: "(COALESCE(SUM(" + x.sql + "), 0) + COUNT(*))", domain: x.domain}
	}
	return g.extreme(g.value(s))
}

// window returns a window function. Identical rows may be numbered in any order, so a block has at
// most one.
func (g *Generator) window(s *scope) expr {
	x, partition := g.summable(s), g.maybe(65, "PARTITION BY "+g.key(s).sql+" ")
	e, spec := expr{sql: g.oneOf("SUM", "MIN", "MAX") + "(" + x.sql + ")", domain: x.domain},
		"ORDER BY "+g.order(s, s.identity)
	switch g.shape.IntN(6) {
	case 0:
		e = g.integerExpr("%s", g.oneOf("ROW_NUMBER()", "NTILE(3)"))
	case 1:
		e, spec = g.integerExpr("%s", g.oneOf("RANK()", "DENSE_RANK()", "COUNT(*)")), "ORDER BY "+g.key(s).sql
	case 2:
		e.sql = g.oneOf("LAG", "LEAD", "FIRST_VALUE", "LAST_VALUE") + "(" + x.sql + ")"
	case 3:
		spec += " ROWS BETWEEN " + g.oneOf("1", "UNBOUNDED") + " PRECEDING AND " + g.oneOf("CURRENT ROW", "2 FOLLOWING")
	case 4:
		spec = ""
	}
	e.sql += " OVER (" + partition + spec + ")"
	return e
}
