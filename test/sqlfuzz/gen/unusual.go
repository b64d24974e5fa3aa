package gen

import (
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// The expressions in this file convert between types. A write would turn their warnings into errors
// that depend on the order of evaluation, so only queries use them.

// converted applies a function to a column of any type. The result has no domain.
func (g *Generator) converted(s *scope) expr {
	a := g.distinguished(g.choose(s.columns))
	templates := "HEX($a)|LENGTH($a)|CAST($a AS BINARY)|($a + 0e0)|($i / 7)|ROUND($i / 3, 2)|($i * 1.5)|($i & 3)|" +
		"CAST($i AS CHAR)|CAST($i AS DECIMAL(12,3))|FIELD($i, 4, 2)|ELT($i, 'x', 'y')|($p)|MAKEDATE(2024, " +
		"$i)|SEC_TO_TIME($i)"
	switch a.kind {
	case text:
		templates += "|UPPER($a)|($a + 0)|CONCAT($a, $i)|CONCAT($a, '\\t')|COALESCE($a, " +
			"$i)|TRIM($a)|SUBSTRING($a, 2)|" +
			"CONVERT($a USING utf8mb4) COLLATE utf8mb4_bin|CONVERT($a USING utf16)"
	case temporal:
		templates += "|DATE($a)|TIME($a)|DATE_FORMAT($a, '%b %Y')|DATEDIFF($a, " +
			"'2024-01-01')|UNIX_TIMESTAMP($a)|($a + 0)"
	case number:
		templates += "|FLOOR($a)|($a * $i + 1)|($a DIV 2)"
	}
	sql := strings.NewReplacer("$a", a.sql, "$i", g.asInteger(g.choose(s.columns)).sql,
		"$p", script.Inline(g.test(a))).Replace(g.oneOf(list(templates)...))
	return expr{sql: script.Reducible(sql, a.sql), domain: &domain{}}
}

// coercible reports whether all plans compare two columns of different domains in the same way.
func coercible(a, b expr) bool {
	numeric := func(e expr) bool { return e.group == "number" }
	return a.kind == text && (b.kind == text || numeric(b)) || numeric(a) && (b.kind == text || b.name == "big")
}

// templates are queries that the grammar does not produce. They read the tables $A and $B under the
// aliases a and b. $L links them, and $P and $Q are conditions on each. Of table a, $x is any
// comparable value, $c such a column, $i a number and $O a total order. $y and $j are like $x and
// $i for table b. $n is a small number. $R is a total order of table b.
const templates = `SELECT * FROM $A NATURAL JOIN $B WHERE $P
SELECT * FROM $A NATURAL LEFT JOIN $B
SELECT id, COUNT(*), SUM($j) FROM $A RIGHT JOIN $B USING (id) GROUP BY id ORDER BY id
SELECT b.*, $x FROM $A STRAIGHT_JOIN $B ON $L WHERE $P OR $Q
SELECT COUNT(*), SUM($i), SUM($j), AVG($i * $j) FROM $A CROSS JOIN $B WHERE $P AND $Q
SELECT $x FROM $A LEFT JOIN $B ON $L AND $P WHERE b.id IS NULL ORDER BY $O LIMIT $n
SELECT a.id, d.* FROM $A LEFT JOIN (SELECT 7 AS k, 'x' AS t, b.id FROM $B WHERE $Q) d ON d.id = a.id
SELECT d.k, COUNT(a.id) FROM (SELECT 1 AS k UNION ALL SELECT 4 UNION ALL SELECT NULL) d LEFT JOIN $A ON a.id = d.k GROUP BY 1
SELECT $x AS k, COUNT(*) AS cnt FROM $A GROUP BY k HAVING cnt > $n - 2 ORDER BY cnt DESC, k LIMIT $n
SELECT $x FROM $A JOIN $B ON $L GROUP BY 1 ORDER BY SUM($j) DESC, COUNT(*), 1
SELECT $x FROM $A GROUP BY 1 ORDER BY AVG($i), 1 LIMIT $n, 5
SELECT DISTINCT COUNT(*) FROM $A WHERE $P GROUP BY $x
SELECT $i AS k FROM $A HAVING k > $n ORDER BY -k
SELECT $x AS id FROM $A ORDER BY id DESC LIMIT $n
SELECT a.id, SUM($i) FROM $A GROUP BY a.id HAVING SUM($i) > (SELECT AVG($j) FROM $B WHERE b.id <> a.id)
SELECT a.id, (SELECT COUNT(*) FROM $B WHERE b.id < MAX($i)) FROM $A GROUP BY a.id
SELECT COUNT(*), (SELECT MAX($j) FROM $B WHERE $Q) FROM $A WHERE $P
SELECT SUM((SELECT COUNT(*) FROM $B WHERE $L)) FROM $A WHERE $P
SELECT a.id FROM $A ORDER BY (SELECT MAX($j) FROM $B WHERE $L), $O LIMIT $n
SELECT a.id, $i IN (SELECT $j FROM $B WHERE $Q), EXISTS (SELECT * FROM $B WHERE $L) FROM $A
SELECT (SELECT COUNT(*) FROM $A WHERE $P), $n IN (SELECT b.id FROM $B)
SELECT a.id FROM $A WHERE $i >= (SELECT 0.5 * AVG($j) FROM $B WHERE $L)
SELECT a.id FROM $A WHERE $i < (SELECT AVG($j) FROM $B)
SELECT $c, SUM($i), RANK() OVER (ORDER BY SUM($i)), SUM(COUNT(*)) OVER () FROM $A GROUP BY $c
SELECT a.id, AVG($i) OVER w, CUME_DIST() OVER w FROM $A WINDOW w AS (PARTITION BY $x ORDER BY a.id)
SELECT a.id, COUNT(*) OVER (ORDER BY a.id RANGE BETWEEN 2 PRECEDING AND 1 FOLLOWING) FROM $A WHERE $P
SELECT COUNT(DISTINCT $x, $y), COUNT(DISTINCT a.id), COUNT(b.id) FROM $A LEFT JOIN $B ON $L
SELECT SUM($P), AVG($P), SUM($i / 4), MAX($i) - MIN($i) FROM $A GROUP BY $x
SELECT $i FROM $A WHERE $P UNION SELECT $j FROM $B UNION ALL SELECT NULL ORDER BY 1 LIMIT $n
SELECT 'a', $c FROM $A WHERE $P UNION ALL SELECT 'bb', NULL FROM $B WHERE $Q
SELECT $c FROM $A UNION ALL SELECT $j FROM $B
(SELECT $x AS k FROM $A ORDER BY $O LIMIT $n) ORDER BY k DESC
SELECT a.id + $n AS k, $x FROM $A ORDER BY $O
SELECT a.id, jt.v FROM $A, JSON_TABLE(JSON_ARRAY(a.id, 4), '$[*]' COLUMNS (v int PATH '$')) jt, $B WHERE b.id = jt.v
SELECT JSON_OBJECT('k', $c), b.id FROM $A JOIN $B ON $L
SELECT $x, $y FROM $A JOIN $B ON $L ORDER BY 1, 2 LIMIT $n FOR UPDATE
WITH p AS (SELECT a.id FROM $A WHERE $P), q AS (SELECT MAX(id) AS m FROM p) SELECT * FROM p, q WHERE id < m`

func (g *Generator) fromTemplate(templates string) string {
	g.hidden = []*table{}
	t, o := g.readable(), g.readable()
	if g.mariaDB { // it loses references from subqueries to the grouping columns of a view
		t = t.base
	}
	a, b := scopeOf(t, "a."), scopeOf(o, "b.")
	all := strings.Split(templates, "\n")
	if t.primary != nil { // the other columns depend on the primary key
		all = append(all,
			"SELECT a.*, COUNT(*), SUM($j) FROM $A LEFT JOIN $B ON $L GROUP BY "+commas(a.identity, exprSQL))
	}
	g.budget = min(g.budget, 1)
	sql := strings.NewReplacer("$A", t.name+" a", "$B", o.name+" b", "$L", g.link(a, b), "$P", g.test(g.value(a)),
		"$Q", g.condition(b), "$x", g.distinguished(g.value(a)).sql, "$y", g.distinguished(g.value(b)).sql,
		"$c", g.choose(filter(a.columns, func(e expr) bool { return !g.ambiguous(e) })).sql,
		"$i", g.summable(a).sql, "$j", g.summable(b).sql, "$O", g.order(a, a.identity), "$n", g.count(7),
	).Replace(g.oneOf(all...))
	if strings.Contains(sql, "$R") {
		sql = strings.ReplaceAll(sql, "$R", g.order(b, b.identity))
	}
	return sql
}
