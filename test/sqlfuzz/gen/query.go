package gen

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// request describes the query that a context needs.
type request struct {
	outer     *scope
	domains   []*domain // of the result, if not nil; a column is an integer if its domain is not available
	final     bool      // the client receives the result
	scalar    bool      // at most one row
	unlimited bool      // no ORDER BY or LIMIT
	noOffset  bool
	derived   bool // it defines a derived table
	distinct  bool // the result is sorted or deduplicated as a whole
	noGroups  bool // no aggregates and no GROUP BY
}

type query struct {
	sql     string
	columns []*column
}

func (g *Generator) topQuery() string {
	var with string
	switch n := g.shape.IntN(100); {
	case n < 8:
		g.reading = !g.mariaDB // it reports conflicting collations even if the expression is unused
		q := g.query(request{})
		if strings.Contains(q.sql, "EXCEPT") || strings.Contains(q.sql, "INTERSECT") {
			break // MySQL ignores the operation in the second use of the expression
		}
		g.ctes, with = []*table{{name: "cte", columns: q.columns}}, "WITH cte AS ("+q.sql+") "
	case n < 11:
		with = g.recursive()
	}
	g.budget = max(g.budget, 2*len(g.ctes))
	return script.Optional(with) + g.query(request{final: true}).sql
}

func (g *Generator) recursive() string {
	first, a := g.named()
	next, b := g.named()
	g.budget, g.reading = 0, false // strict mode applies to a recursive query
	value := func(s *scope) string { return g.asInteger(g.value(s)).sql }
	g.ctes = []*table{
		{name: "cte", columns: []*column{{name: "id", domain: g.integer}, {name: "depth", domain: g.integer}}},
	}
	return fmt.Sprintf("WITH RECURSIVE cte (id, depth) AS (SELECT CAST(%s AS DECIMAL(20)), 0 FROM %s%s UNION%s "+
		"SELECT %s, depth + 1 FROM cte JOIN %s ON %s = cte.id WHERE depth < 2) ",
		value(a), first, g.where(80, a), g.maybe(40, " ALL"), value(b), next, value(b))
}

func (g *Generator) query(r request) query {
	if g.budget < 2 || r.scalar || r.outer != nil || g.chance(87) {
		return g.block(r)
	}
	arm, budget := request{domains: r.domains, distinct: true, unlimited: r.unlimited || g.chance(80)}, g.budget
	g.budget = budget / 2
	left := g.block(arm)
	arm.domains = nil
	for _, c := range left.columns {
		arm.domains = append(arm.domains, c.domain)
	}
	for range 5 {
		g.budget = budget - budget/2
		right := g.block(arm)
		if !slices.EqualFunc(left.columns, right.columns, func(a, b *column) bool { return a.domain == b.domain }) {
			continue
		}
		if !arm.unlimited {
			left.sql, right.sql = "("+left.sql+")", "("+right.sql+")"
		}
		operator := g.oneOf(" UNION ", " UNION ", " UNION ALL ", " UNION ALL ", " UNION ALL ", " EXCEPT ",
			" INTERSECT ", " EXCEPT ALL ")
		// The reference server would be wrong, so the subtest set-operations covers the others.
		isComparedByMySQL := r.domains != nil && !g.mariaDB
		if isComparedByMySQL && operator != " UNION ALL " {
			operator = " UNION "
		}
		// MariaDB can match a value that EXCEPT ALL has removed.
		if r.domains != nil && operator == " EXCEPT ALL " {
			operator = " EXCEPT "
		}
		left.sql += operator + right.sql + g.orderLimit(r, nil, scopeOf(&table{columns: left.columns}, "").columns)
		break
	}
	return left
}

// readable returns a table or view that the statement may read.
func (g *Generator) readable() *table {
	g.budget--
	if g.ctes != nil && g.chance(60) {
		return g.ctes[0]
	}
	return pick(g.shape, filter(slices.Concat(g.tables, g.tables[:3], g.tables[:3]), func(t *table) bool {
		return g.hidden == nil || t.base != nil && !slices.Contains(g.hidden, t.base)
	})...)
}

func (g *Generator) named() (string, *scope) {
	t, alias := g.readable(), g.name("a")
	return t.name + " " + alias, scopeOf(t, alias+".")
}

// source returns a table or a derived table, which may depend on lateral if that is not nil.
func (g *Generator) source(lateral *scope) (string, *scope) {
	if g.chance(86) {
		return g.named()
	}
	r, prefix := request{derived: true}, "("
	if lateral != nil && !g.mariaDB && g.chance(50) {
		r.outer, prefix = lateral, "LATERAL ("
	}
	q, alias := g.query(r), g.name("a")
	return prefix + q.sql + ") " + alias, scopeOf(&table{columns: q.columns}, alias+".")
}

// from returns the tables of a block, and the conditions that its WHERE clause should have.
func (g *Generator) from(r request) (sql string, s *scope, links []string) {
	if r.outer == nil && g.budget <= 1 && g.chance(40) {
		t := g.readable()
		return t.name, scopeOf(t, ""), nil
	}
	sql, s = g.source(nil)
	for first := true; g.budget > 0 && g.chance(55); first = false {
		kind, lateral := g.oneOf(" JOIN ", " JOIN ", " JOIN ", " LEFT JOIN ", " LEFT JOIN ", " RIGHT JOIN ", ", "), s
		if kind == " RIGHT JOIN " {
			lateral = nil
		}
		right, o := g.source(lateral)
		if g.budget > 0 && g.chance(12) {
			third, p := g.named()
			right, o = "("+right+g.oneOf(" JOIN ", " LEFT JOIN ")+third+" ON "+g.link(o, p)+")", o.with(p)
			first = false
		}
		on, c := g.link(s, o), g.choose(s.columns)
		switch s = s.with(o); {
		case kind == ", ":
			return sql + script.Optional(kind+right), s, []string{script.Reducible(on, "TRUE")}
		case first && sortable(c) && g.chance(15) &&
			slices.ContainsFunc(o.columns, func(e expr) bool { return e.column.name == c.column.name }):
			on = " USING (" + c.column.name + ")"
		case g.chance(25):
			on = " ON " + on + script.Optional(g.oneOf(" AND ", " AND ", " OR ")+g.condition(s))
		default:
			on = " ON " + on
		}
		sql += script.Optional(kind + right + on)
	}
	return sql, s, nil
}

// selection is the select list of a block, with the clauses that depend on it.
type selection struct {
	items    []expr
	grouping string
	hidden   *scope // values that ORDER BY may use without selecting them; may be nil
	single   bool   // at most one row
	windowed bool   // an item is a window function
}

func (g *Generator) block(r request) query {
	from, s, links := g.from(r)
	s.outer = r.outer
	from = " FROM " + from + g.where(60, s, links...)
	if r.final && g.chance(8) {
		return query{sql: "SELECT " + script.Reducible("*", "1") + from + g.orderLimit(r, s, s.identity) +
			g.maybe(30, g.oneOf(" FOR UPDATE", " LOCK IN SHARE MODE"))}
	}
	var sel selection
	q := query{sql: "SELECT "}
	if isGrouped := g.chance(32) || r.scalar && g.chance(60); isGrouped && !r.noGroups {
		sel = g.grouped(r, s)
	} else {
		sel = g.ungrouped(r, s)
		if g.chance(15) {
			q.sql, r.distinct, sel.hidden = q.sql+script.Optional("DISTINCT "), true, nil
			r.noOffset = g.mariaDB // it skips rows before it removes duplicates of constants
		}
	}
	if g.reports && r.final {
		q.sql += script.Optional("SQL_BIG_RESULT ")
	}
	var items []string
	var total []expr
	for i, e := range sel.items {
		if r.distinct && e.name == "bits" { // some plans turn it into digits
			e = g.asInteger(e)
		}
		if r.distinct {
			e = g.distinguished(e)
		}
		c := &column{name: g.name("c"), domain: e.domain, sharding: e.column != nil && e.column.routes()}
		item, key := script.Reducible(e.sql, "0")+" AS "+c.name, c.name
		switch {
		case g.ambiguous(e) || e.column != nil && g.chance(50):
			item, key = e.sql+" AS "+c.name, e.sql
		case r.final && g.chance(40):
			item, key = script.Reducible(e.sql, "0"), strconv.Itoa(i+1)
		}
		q.columns, items, total = append(q.columns, c), append(items, item),
			append(total, expr{sql: key, domain: e.domain})
	}
	q.sql += strings.Join(items, ", ") + from + sel.grouping
	if sel.single {
		return q
	}
	orderLimit := g.orderLimit(r, sel.hidden, total)
	// MariaDB 10.11.14 can compute a derived table for one group or partition at a time, and then
	// applies its LIMIT to each. This also changes the rows of t whose id is not among the five:
	//
	//	UPDATE t SET n = 6 WHERE EXISTS (SELECT 1 FROM
	//	  (SELECT id, SUM(n) FROM u GROUP BY id ORDER BY id LIMIT 5) d WHERE d.id = t.id)
	//
	// It is right with split_materialized=off, but only a query can be repeated with that setting.
	canSplit := r.derived && (sel.windowed || sel.grouping != "")
	if misappliesLimit := g.mariaDB && canSplit; g.reading || !misappliesLimit {
		q.sql += orderLimit
	}
	return q
}

// valueIn returns a value of d if s has one, and an integer otherwise.
func (g *Generator) valueIn(d *domain, s *scope) expr {
	if columns := s.of(d); len(columns) > 0 {
		return g.value(&scope{columns: columns})
	}
	return g.asInteger(g.value(s))
}

func (g *Generator) ungrouped(r request, s *scope) selection {
	sel := selection{hidden: s}
	for _, d := range r.domains {
		sel.items = append(sel.items, g.valueIn(d, s))
	}
	if r.domains != nil {
		return sel
	}
	for range g.between(1, 3) {
		sel.items = append(sel.items, g.value(s))
	}
	if r.final && g.chance(25) {
		sel.items[0] = g.converted(s)
	}
	if g.budget > 0 && g.chance(35) {
		q := g.block(request{
			outer: g.correlated(80, s), domains: []*domain{g.key(s).domain}, scalar: true, distinct: true,
		})
		sel.items = append(sel.items, expr{sql: "(" + q.sql + ")", domain: q.columns[0].domain})
	} else if r.outer == nil && g.chance(15) {
		sel.items = append(sel.items, g.window(s))
		sel.windowed = true
	}
	return sel
}

func (g *Generator) grouped(r request, s *scope) (sel selection) {
	var keys []expr
	rollup := r.final && g.chance(12)
	for !r.scalar && g.chance(70-35*len(keys)) {
		k := g.key(s)
		// MySQL rejects some such subqueries in a SELECT, with which the gateway finds the rows of
		// a write.
		if plain := filter(s.columns, sortable); k.column == nil && r.domains != nil && !g.reading && !g.mariaDB &&
			len(plain) > 0 {
			k = plain[0]
		}
		if r.final && !rollup && g.chance(12) {
			k = g.converted(s)
		}
		if !slices.ContainsFunc(keys, func(o expr) bool { return o.sql == k.sql }) {
			keys = append(keys, k)
		}
	}
	shown := &scope{columns: filter(keys, func(e expr) bool { return !g.ambiguous(e) && g.chance(90) })}
	for _, d := range r.domains {
		switch {
		case len(shown.of(d)) > 0:
			sel.items = append(sel.items, shown.of(d)[0])
		case d == g.integer && g.chance(50):
			sel.items = append(sel.items, g.asInteger(g.aggregate(s, false)))
		default:
			sel.items = append(sel.items, g.extreme(g.valueIn(d, s)))
		}
	}
	if r.domains == nil {
		for sel.items = shown.columns; len(sel.items) == 0 || g.chance(90-22*len(sel.items)); {
			sel.items = append(sel.items, g.aggregate(s, r.final))
		}
	}
	if sel.single = keys == nil; !sel.single {
		sel.grouping = " GROUP BY " + commas(keys, exprSQL)
		// Under ROLLUP, MariaDB miscounts distinct values and can corrupt computed keys.
		unreliable := strings.Contains(commas(sel.items, exprSQL), "DISTINCT") ||
			slices.ContainsFunc(keys, func(k expr) bool { return k.column == nil || k.column.typ == "" })
		if rollup = rollup && !(g.mariaDB && unreliable); rollup {
			sel.grouping += script.Optional(" WITH ROLLUP")
		}
		if g.mariaDB && r.final && (rollup || g.chance(30)) { // it sorts groups, and allows no ORDER BY after ROLLUP
			sel.grouping, sel.single = sel.grouping+" "+script.Sorted, true
		}
	}
	if e := g.aggregate(s, false); g.chance(18) && !(rollup && strings.Contains(e.sql, "DISTINCT")) {
		sel.grouping += script.Optional(" HAVING " + g.test(e))
	} else if g.chance(4) {
		sel.grouping += script.Optional(" HAVING AVG(" + g.summable(s).sql + ") > " + g.stored(g.integer))
	}
	return sel
}

func (g *Generator) count(limit int) string {
	return script.Parameter(strconv.Itoa(g.values.IntN(limit)))
}

func (g *Generator) orderLimit(r request, hidden *scope, total []expr) string {
	offset := 30
	if r.noOffset {
		offset = 0
	}
	order, limit := " ORDER BY "+g.order(hidden, total), " LIMIT "+g.count(12)+g.maybe(offset, " OFFSET "+g.count(4))
	switch {
	case r.scalar:
		return order + " LIMIT 1"
	case r.final && g.chance(55):
		return script.Optional(order + g.maybe(50, limit))
	case !r.unlimited && g.chance(20):
		return script.Optional(order + limit)
	}
	return ""
}

// invalid returns a statement with exactly one error.
func (g *Generator) invalid() string {
	return strings.NewReplacer("$a", pick(g.shape, g.tables[:3]...).name, "$b",
		pick(g.shape, g.tables[:4]...).name).Replace(g.oneOf(
		"SELECT id FROM $a a JOIN $b b ON a.id = b.id + 1",
		"SELECT a.missing FROM $a a LEFT JOIN $b b ON a.id = b.id",
		"SELECT id FROM $a ORDER BY 2",
		"SELECT id FROM $a WHERE COUNT(*) > 1",
		"SELECT COUNT(*) AS c FROM $a GROUP BY c",
		"SELECT id FROM $a UNION SELECT id, id FROM $b",
		"SELECT id FROM $a WHERE id IN (SELECT id, 1 FROM $b)",
		"SELECT (SELECT id FROM $a)",
		"SELECT 1 FROM $a a, $b a",
		"SELECT * FROM (SELECT * FROM $a a, $b b) d",
		"SELECT 1 FROM $a, missing",
		"UPDATE $a SET missing = 1 ORDER BY id LIMIT 1",
		"DELETE c FROM $a a JOIN $b b ON a.id < b.id",
		"INSERT INTO $a SELECT id FROM $b",
		"INSERT INTO $a VALUES (1)"))
}
