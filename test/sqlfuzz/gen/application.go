package gen

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// NewApplication is like New, but prefers what drivers and ORMs send: parameters of another type
// than their context, hints, pages of joins, recursive queries, and transactions whose writes have
// a LIMIT or a trigger.
func NewApplication(r *rand.Rand, mariaDB bool, shards int) *Generator {
	g := New(r, mariaDB, shards)
	g.application = true
	for _, t := range g.tables[:3] {
		free := filter(t.freeColumns(), func(c *column) bool { return c.kind == integer && c.name != "id" })
		if len(free) > 0 && g.chance(50) {
			g.ddl("CREATE TRIGGER %[1]s_update BEFORE UPDATE ON %[1]s FOR EACH ROW "+
				"SET NEW.%[2]s = (NEW.%[2]s + 1) MOD 20", t.name, free[0].name)
		}
	}
	return g
}

// freeColumns returns the columns that a write can assign without moving a row or changing a key.
func (t *table) freeColumns() []*column {
	return filter(t.writable(), func(c *column) bool { return !c.routes() && !t.isUnique(c) })
}

// fillLarge returns statements that add rows to the tables whose keys allow it. A gateway cuts a
// page only from more rows than its first attempt takes, and seeks only past 100 rows.
func (g *Generator) fillLarge() (statements []string) {
	const firstID = 13 // the integer domain and the first generated values are below it
	for _, t := range g.tables {
		id := t.columns[0]
		lacksID := func(key []*column) bool { return !slices.Contains(key, id) }
		if !t.stored() || slices.ContainsFunc(t.unique, lacksID) {
			continue
		}
		rows := make([]string, pick(g.shape, 30, 130, 130))
		for i := range rows {
			rows[i] = "(" + commas(t.writable(), func(c *column) string {
				if c == id {
					return strconv.Itoa(firstID + i)
				}
				return g.literal(c)
			}) + ")"
		}
		statements = append(statements,
			"INSERT INTO "+t.name+" ("+commas(t.writable(), columnName)+") VALUES "+reducibleList(rows))
	}
	return statements
}

// largeTemplates need the rows of fillLarge. $N is a number from 100.
const largeTemplates = `SELECT a.* FROM $A ORDER BY $O LIMIT $n OFFSET $N
SELECT a.id, $x FROM $A WHERE $P OR a.id > 20 ORDER BY $O LIMIT $N, $n
SELECT a.*, $y FROM $A LEFT JOIN $B ON b.id = a.id ORDER BY $O, $R LIMIT $n OFFSET $N
SELECT a.id, b.id FROM $A JOIN $B ON $L ORDER BY $O, $R LIMIT $n OFFSET $N
SELECT a.* FROM $A WHERE a.id > 20 OR EXISTS (SELECT 1 FROM $B WHERE $L) ORDER BY $O LIMIT $n OFFSET $N
SELECT DISTINCT a.id FROM $A LEFT JOIN $B ON $L ORDER BY a.id DESC LIMIT $n OFFSET $N
SELECT a.id, COUNT(*) FROM $A LEFT JOIN $B ON $L GROUP BY a.id ORDER BY a.id LIMIT $n OFFSET $N
SELECT a.id, $y FROM $A JOIN $B ON $L WHERE b.id = $N ORDER BY $O, $R LIMIT $n
SELECT a.id, b.id FROM $A JOIN $B ON b.id = a.id WHERE b.id MOD 29 = $n ORDER BY $O, $R LIMIT ?{3}
SELECT $x, $y FROM $A JOIN $B ON $L WHERE $Q ORDER BY 1 DESC, 2 LIMIT $n
SELECT a.* FROM $A ORDER BY $O LIMIT $N FOR UPDATE
SELECT a.* FROM $A WHERE $P ORDER BY $O LIMIT $n OFFSET $n FOR UPDATE
WITH RECURSIVE r (id) AS (SELECT a.id FROM $A WHERE a.id = $N UNION SELECT b.id DIV 2 FROM r JOIN $B ON b.id = r.id) SELECT * FROM r
WITH RECURSIVE r (id) AS (SELECT a.id FROM $A WHERE a.id = $N UNION SELECT b.id - 7 FROM r JOIN $B ON b.id = r.id) SELECT a.* FROM $A WHERE a.id IN (SELECT id FROM r)`

// applicationTemplates have the placeholders of templates.
const applicationTemplates = `SELECT a.id, $y FROM $A JOIN $B ON $L ORDER BY $O, $R LIMIT $n
SELECT a.*, b.id FROM $A JOIN $B ON $L WHERE $P AND $Q ORDER BY $O, $R LIMIT $n OFFSET ?{2}
SELECT a.id, $y FROM $A LEFT JOIN $B ON $L WHERE $Q ORDER BY $O, $R LIMIT $n
SELECT a.id, b.id FROM $A JOIN $B ON $L ORDER BY a.id DESC, b.id LIMIT $n
SELECT a.* FROM $A WHERE EXISTS (SELECT 1 FROM $B WHERE $L) ORDER BY $O LIMIT $n
SELECT a.* FROM $A WHERE NOT EXISTS (SELECT 1 FROM $B WHERE $L AND $Q) ORDER BY $O LIMIT $n
SELECT a.id FROM $A WHERE a.id IN (SELECT b.id FROM $B WHERE $Q) ORDER BY $O LIMIT $n
SELECT DISTINCT a.id FROM $A JOIN $B ON $L WHERE $Q ORDER BY a.id LIMIT $n
SELECT a.id, COUNT(b.id) FROM $A LEFT JOIN $B ON $L GROUP BY a.id ORDER BY a.id DESC LIMIT $n
SELECT COUNT(*) FROM (SELECT 1 AS one FROM $A JOIN $B ON $L LIMIT $n) d
SELECT d.id FROM (SELECT DISTINCT a.id FROM $A JOIN $B ON $L ORDER BY a.id LIMIT $n) d
SELECT a.* FROM $A ORDER BY $O LIMIT ?{3} OFFSET $n
SELECT a.* FROM $A WHERE $P ORDER BY $O LIMIT $n FOR UPDATE SKIP LOCKED
SELECT a.id, b.id FROM $A JOIN $B ON $L ORDER BY $O, $R LIMIT $n FOR UPDATE SKIP LOCKED
SELECT a.id, $y FROM $A LEFT JOIN $B ON $L WHERE $P ORDER BY $O, $R LIMIT $n LOCK IN SHARE MODE
SELECT a.id, $i * $n, $i + ?{0.25}, $i / ?{3} FROM $A ORDER BY $O
SELECT a.id FROM $A WHERE a.id / 10 + ?{0.2} = ?{0.3}
SELECT a.id, b.id + $n, COALESCE(b.id, $n) FROM $A LEFT JOIN $B ON $L
SELECT SUM(a.id * ?{1.5}), MAX(a.id) + $n, COUNT(*) FROM $A HAVING COUNT(*) > $n
WITH RECURSIVE r (id) AS (SELECT a.id FROM $A WHERE a.id <= $n UNION SELECT b.id FROM r JOIN $B ON b.id = r.id + 1) SELECT * FROM r
WITH RECURSIVE r (id) AS (SELECT a.id FROM $A WHERE a.id = $n UNION SELECT b.id FROM r JOIN $B ON b.id MOD 4 = r.id MOD 3) SELECT * FROM r
WITH RECURSIVE r (id, depth) AS (SELECT a.id, 0 FROM $A WHERE a.id > $n UNION ALL SELECT b.id, depth + 1 FROM r JOIN $B ON b.id = r.id DIV 2 WHERE depth < 3) SELECT depth, COUNT(*), SUM(id) FROM r GROUP BY depth`

// applicationStatements returns one statement, or the statements of a transaction.
func (g *Generator) applicationStatements(writes int) []string {
	g.names = 0
	g.budget = 2
	g.ctes = nil
	g.reading = false
	var lines []string
	switch n := g.shape.IntN(100); {
	case n < 5:
		lines = g.unsafeWrites()
	case n < 15:
		lines = []string{g.maybe(40, script.Prepared) + g.orderedWrite()}
	case n < 50 || g.large:
		g.reading = true
		templates := applicationTemplates
		if g.large {
			g.budget = 0 // a subquery would join a third table
			templates = g.oneOf(applicationTemplates, largeTemplates)
		}
		offset := script.Parameter(strconv.Itoa(100 + g.values.IntN(30)))
		sql := strings.ReplaceAll(g.fromTemplate(templates), "$N", offset)
		lines = []string{g.maybe(60, script.Prepared) + g.hinted(sql)}
	default:
		line := g.statement(writes)
		if st := script.Decode(line); !st.Prepared && script.Inline(line) != line && g.chance(50) {
			line = script.Optional(script.Prepared) + line
		}
		lines = []string{line}
	}
	for i, line := range lines {
		if script.Decode(line).Prepared {
			lines[i] = g.mistyped(line)
		}
	}
	return lines
}

// unsafeWrites returns a transaction whose writes a gateway cannot replay from their text. Those
// that name one shard have a LIMIT without an order, or call UUID() or RAND(). Their effect is
// determined all the same, because the limit exceeds the number of rows and the condition is true.
func (g *Generator) unsafeWrites() []string {
	g.hasBegun = true
	lines := []string{"BEGIN"}
	for i := range g.between(2, 5) {
		prefix := g.maybe(40, script.Prepared)
		// By now, one shard probably has to be the coordinator.
		if i >= 2 && !g.large && g.chance(60) {
			g.budget = 2
			g.hidden = nil
			lines = append(lines, prefix+g.write())
			continue
		}
		t := pick(g.shape, g.tables[:3]...)
		key := filter(t.columns, func(c *column) bool { return c.sharding })[0]
		where := " WHERE " + key.name + " = " + script.Parameter(g.stored(key.domain))
		unsafe := g.oneOf(" LIMIT ?{999}", " LIMIT ?{999}", " AND LENGTH(UUID()) = 36", " AND RAND() < 2")
		lines = append(lines, prefix+g.simpleWrite(t)+where+unsafe)
	}
	return append(lines, "COMMIT")
}

// simpleWrite returns the start of a DELETE, or of an UPDATE that cannot fail for its values.
func (g *Generator) simpleWrite(t *table) string {
	free := t.freeColumns()
	if len(free) == 0 || g.chance(25) {
		return "DELETE FROM " + t.name
	}
	c := pick(g.shape, free...)
	return "UPDATE " + t.name + " SET " + c.name + " = " + g.assigned(t, c, nil)
}

// orderedWrite returns a write that locks the rows of several shards in an order.
func (g *Generator) orderedWrite() string {
	t := pick(g.shape, g.tables[:3]...)
	s := scopeOf(t, t.name+".")
	g.budget = 0
	if g.chance(40) {
		keys := some(g.values, g.between(2, 5), g.integer.values)
		return g.simpleWrite(t) + " WHERE id IN (" + commas(keys, script.Parameter) + ")"
	}
	return g.simpleWrite(t) + g.where(70, s) + " ORDER BY " + g.order(s, s.identity) + " LIMIT " + g.count(6)
}

// hinted sometimes gives a query a setting that applies only to it.
func (g *Generator) hinted(sql string) string {
	rest, isSelect := strings.CutPrefix(sql, "SELECT ")
	if !isSelect || g.chance(65) {
		return sql
	}
	setting := g.oneOf("time_zone = '+05:00'", "div_precision_increment = 1")
	if g.mariaDB {
		setting = g.oneOf(setting, setting, "max_statement_time = 100")
		return script.Optional("SET STATEMENT "+setting+" FOR ") + sql
	}
	hint := g.oneOf("SET_VAR("+setting+")", "SET_VAR("+setting+")", "MAX_EXECUTION_TIME(100000)", "NO_BNL(a)")
	return "SELECT " + script.Optional("/*+ "+hint+" */ ") + rest
}

// smallNumber matches the literals that keep their value in every numeric type. MariaDB compares a
// string with a larger number as DOUBLE in a scan, but exactly in an index lookup.
var smallNumber = regexp.MustCompile(`^-?[0-9]{1,3}(\.[0-9]{1,2})?$`)

// mistyped sends the numbers of a prepared statement as strings, as PDO does with all values, or as
// decimals or doubles, as drivers do for languages without an integer type.
func (g *Generator) mistyped(line string) string {
	format := "'%s'"
	if g.chance(40) {
		format = g.oneOf("%s", "%s", "%se0", "%s.0")
	}
	return script.MapParameters(line, func(literal string) string {
		isDecimalAlready := format == "%s.0" && strings.Contains(literal, ".")
		if !smallNumber.MatchString(literal) || isDecimalAlready {
			return literal
		}
		return fmt.Sprintf(format, literal)
	})
}
