package gen

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// Concurrent scripts have one small schema, so that their sessions meet. Table t1 is sharded by its
// primary key, t2 by another column, t3 is unsharded and t4 is a reference table.
const concurrentVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {` +
	`"t1": {"column_vindexes": [{"column": "id", "name": "hash"}]}, ` +
	`"t2": {"column_vindexes": [{"column": "k", "name": "hash"}]}, "t4": {"type": "reference"}}}`

const (
	// The rows from 1 to stableKeys always exist, so a statement locks only a record when it finds
	// one by its primary key. The next volatileKeys rows are inserted and deleted.
	stableKeys, volatileKeys = 6, 3
	// A server scans a table with very few rows even for a list of keys, and then locks them all.
	// The padding rows prevent that, and allow a large offset. No statement changes them.
	firstPadding, paddingRows = 100, 100
)

// In the templates of steps, each occurrence of a placeholder gets its own value:
//
//	$s  the key of a row that always exists    $l  a list of such keys
//	$v  the key of a row that may not exist    $n  a value of column n
//	$c  a small count                          $L  a locking clause
//	$W  a locking clause that may not wait
//
// $T is t1, t3 or t4, and the same in the whole statement.
const (
	// keyedSteps lock exactly the rows that they name, in the order of their keys.
	keyedSteps = `UPDATE $T SET n = (n + $c) MOD 10 WHERE id = $s
UPDATE t1 SET n = (n + $c) MOD 10 WHERE id = $s
UPDATE t1 SET n = $n, k = $s WHERE id = $s
UPDATE $T SET n = (n * 3 + $c) MOD 10 WHERE id IN ($l)
UPDATE t1 SET n = (n + $c) MOD 10 WHERE id IN ($l)
INSERT INTO t1 VALUES ($s, $s, $n) ON DUPLICATE KEY UPDATE n = (n + 1) MOD 10
INSERT INTO t1 VALUES ($s, $s, $n)
SELECT * FROM $T WHERE id = $s $W
SELECT * FROM $T WHERE id IN ($l) ORDER BY id $L
SELECT * FROM t1 WHERE id IN ($l) ORDER BY id FOR UPDATE SKIP LOCKED
SELECT * FROM t1 WHERE id IN ($l) $L
SELECT a.id, r.id, r.n FROM t1 a JOIN t4 r ON r.id = a.k WHERE a.id = $s $L
UPDATE t1 a JOIN t4 r ON r.id = a.k SET a.n = (a.n + r.n) MOD 10 WHERE a.id = $s
SELECT * FROM $T WHERE id = $s
SELECT * FROM t1 WHERE id IN ($l) ORDER BY id`

	// orderedRanges lock the rows from one key onwards, in order. Their other locks are on gaps and
	// on the first padding row, which no step of keyedSteps meets.
	orderedRanges = `SELECT * FROM t1 WHERE id BETWEEN $s AND 50 ORDER BY id $L
UPDATE t1 SET n = (n + $c) MOD 10 WHERE id BETWEEN $s AND 50 ORDER BY id`

	// scanningReads take no locks, except under SERIALIZABLE.
	scanningReads = `SELECT * FROM t1 WHERE n >= $n
SELECT * FROM t1 WHERE id < 100
SELECT * FROM t2 WHERE n >= $n
SELECT * FROM t2 WHERE k = $s
SELECT id, k, n FROM t2 WHERE u = $s
SELECT COUNT(*), SUM(n) FROM $T WHERE n >= 0
SELECT a.id, b.n FROM t1 a JOIN t2 b ON b.id = a.k ORDER BY a.id DESC LIMIT $c`

	// scanningSteps have locks that depend on their plan.
	scanningSteps = `SELECT * FROM t1 WHERE n >= $n ORDER BY id LIMIT $c FOR UPDATE SKIP LOCKED
SELECT * FROM t1 WHERE id < 100 ORDER BY id LIMIT $c FOR UPDATE SKIP LOCKED
SELECT a.id FROM t1 a STRAIGHT_JOIN t3 b ON b.id = a.k WHERE b.n >= $n ORDER BY a.id LIMIT $c FOR UPDATE SKIP LOCKED
SELECT a.id, r.id FROM t1 a STRAIGHT_JOIN t4 r ON r.id = a.k ORDER BY a.id LIMIT $c FOR UPDATE SKIP LOCKED
SELECT * FROM $T WHERE n >= $n ORDER BY id LIMIT $c $W
SELECT * FROM t1 WHERE id IN ($l) ORDER BY id DESC $W
SELECT * FROM t1 WHERE id = $v $W
SELECT a.id, r.id, r.n FROM t1 a JOIN t4 r ON r.id = a.k WHERE a.id = $s $W
SELECT * FROM t2 WHERE id = $s $W
SELECT a.id, b.id, b.n FROM t1 a JOIN t2 b ON b.id = a.k WHERE a.id IN ($l) $L
SELECT SUM(n) FROM t1 WHERE id < 100 $L
UPDATE $T SET n = (n + $c) MOD 10 WHERE n = $n
UPDATE t1 SET n = (n + $c) MOD 10 WHERE n >= $n ORDER BY id LIMIT $c
UPDATE t1 a JOIN t3 b ON b.id = a.k SET a.n = (a.n + b.n) MOD 10 WHERE a.id IN ($l)
UPDATE t1 SET n = (SELECT MAX(n) FROM t2) WHERE id = $s
UPDATE t2 SET n = (n + $c) MOD 10 WHERE id = $s
UPDATE t2 SET n = (n + $c) MOD 10 WHERE k = $s LIMIT 99
UPDATE t2 SET k = $s WHERE id = $s
UPDATE t2 SET u = $v WHERE id = $s
INSERT INTO $T VALUES ($v, $s, $n)
INSERT INTO t2 VALUES ($v, $s, $n, $v)
INSERT INTO t2 VALUES ($v, $s, $n, NULL) ON DUPLICATE KEY UPDATE n = (n + 1) MOD 10
INSERT INTO t3 SELECT $v, k, n FROM t1 WHERE id = $s
REPLACE INTO t1 VALUES ($v, $s, $n)
SELECT * FROM t2 WHERE n >= $n ORDER BY n, id LIMIT $c $W
UPDATE t2 SET n = (n + $c) MOD 10 WHERE id IN ($l)
UPDATE t2 SET n = (n + $c) MOD 10 WHERE k IN ($l) ORDER BY id LIMIT $c
DELETE FROM t1 WHERE id IN ($v, $v)
DELETE FROM $T WHERE id = $v
DELETE FROM t2 WHERE id = $v
DELETE FROM t1 WHERE id BETWEEN 7 AND 99 ORDER BY id LIMIT 1`

	// repeatedReads make a gateway read t1 more than once.
	repeatedReads = `SELECT id, n FROM t1 WHERE n = (SELECT MAX(n) FROM t1)
SELECT a.id, a.n, b.n FROM t1 a JOIN t1 b ON b.id = a.k
SELECT a.id, a.n, b.n FROM t1 a JOIN t1 b ON b.id = a.k ORDER BY a.n DESC, a.id LIMIT $c
SELECT id, n, (SELECT SUM(n) FROM t1 WHERE n >= 0) FROM t1 WHERE id < 100
SELECT id, n FROM t1 ORDER BY n, id LIMIT 3 OFFSET 100
SELECT a.id, a.n FROM t1 a WHERE EXISTS (SELECT 1 FROM t1 b WHERE b.id = a.k AND b.n > a.n) ORDER BY a.id DESC LIMIT $c
SELECT SUM(n) FROM t1 WHERE n >= 0 UNION ALL SELECT SUM(n) + 1000 FROM t1 WHERE id < 100
WITH RECURSIVE r AS (SELECT id, k, n FROM t1 WHERE id = $s UNION SELECT a.id, a.k, a.n FROM r JOIN t1 a ON a.id = r.k) SELECT id, n FROM r`
)

// Concurrent returns a script with about n steps of two to four sessions. It does not avoid lock
// waits, deadlocks or reads of a changing state. It only marks the steps whose locks are
// unspecified, and the checker decides what may differ.
func Concurrent(r *rand.Rand, mariaDB bool, shards, n int) script.Script {
	g := &Generator{shape: r, values: r, mariaDB: mariaDB}
	s := script.Script{Shards: shards, VSchemas: map[string]string{script.Sharded: concurrentVSchema}}
	for _, name := range []string{"t1", "t2", "t3", "t4"} {
		columns := "id int PRIMARY KEY, k int NOT NULL, n int NOT NULL"
		if name == "t2" {
			columns += ", u int UNIQUE"
		}
		s.Schema = append(s.Schema, "CREATE TABLE "+name+" ("+columns+")")
		s.Statements = append(s.Statements, g.fillConcurrent(name))
	}
	add := func(session int, sql string) {
		s.Statements = append(s.Statements, fmt.Sprintf("@%d %s", session+1, sql))
	}

	// One unspecified lock makes the checker accept any wait until its transaction ends. Half of
	// the scripts therefore have none, and all their waits are compared.
	onlyKeyed := g.chance(50)
	// Sessions rarely meet if each step is drawn from all there is. So a script uses only some of
	// the templates and rows, and prefers one table and one isolation level.
	steps := &focus{
		Generator: g, table: g.oneOf("t1", "t1", "t3", "t4", "t4"),
		keys: some(r, g.between(3, stableKeys), []int{1, 2, 3, 4, 5, 6}),
	}
	keyed := some(r, 5, strings.Split(keyedSteps, "\n"))
	scanning := some(r, 7, strings.Split(scanningSteps, "\n"))
	level := func() string {
		return g.oneOf("READ UNCOMMITTED", "READ COMMITTED", "READ COMMITTED", "READ COMMITTED",
			"REPEATABLE READ", "REPEATABLE READ", "REPEATABLE READ", "SERIALIZABLE")
	}
	usualLevel := level()
	inTransaction := make([]bool, g.between(2, 4))
	for session := range inTransaction {
		add(session, "SET SESSION TRANSACTION ISOLATION LEVEL "+g.oneOf(usualLevel, level()))
		if g.chance(10) {
			add(session, "SET autocommit = 0")
		}
	}
	for i := range n {
		session := g.shape.IntN(len(inTransaction))
		switch {
		case !inTransaction[session] && g.chance(60):
			inTransaction[session] = true
			add(session, g.oneOf("BEGIN", "BEGIN", "BEGIN", "START TRANSACTION WITH CONSISTENT SNAPSHOT"))
		case inTransaction[session] && g.chance(18):
			inTransaction[session] = false
			add(session, g.oneOf("COMMIT", "COMMIT", "COMMIT", "ROLLBACK"))
		case i < 2 || g.chance(7): // the write needs a free row, which the first steps are sure to find
			write := fmt.Sprintf("UPDATE t1 SET n = %d WHERE id = %d", 10+i, g.between(1, stableKeys))
			query := steps.step(strings.Split(repeatedReads, "\n"), true)
			add(session, query+script.Meanwhile(g.between(1, 2*shards), write))
		case g.chance(15):
			add(session, steps.step(strings.Split(scanningReads, "\n"), true))
		case onlyKeyed && g.chance(12):
			add(session, steps.step(strings.Split(orderedRanges, "\n"), false))
		case onlyKeyed || g.chance(35):
			add(session, steps.step(keyed, false))
		case inTransaction[session] && g.chance(10):
			// A server releases the locks after a savepoint only if no table was used before it.
			// That is true more often for a shard than for the whole transaction.
			add(session, g.oneOf("SAVEPOINT p", "ROLLBACK TO p "+script.AnyLocks))
		default:
			add(session, steps.step(scanning, true))
		}
	}
	return s
}

func (g *Generator) fillConcurrent(name string) string {
	var rows []string
	for id := 1; id <= stableKeys; id++ {
		row := fmt.Sprintf("%d, %d, %d", id, g.between(1, stableKeys), g.between(0, 9))
		if name == "t2" {
			row += fmt.Sprint(", ", id)
		}
		rows = append(rows, "("+row+")")
	}
	// No step of keyedSteps uses t2. Only t1 divides its padding among the shards.
	padding := map[string]int{"t1": paddingRows, "t3": paddingRows / 3, "t4": paddingRows / 3}[name]
	for i := range padding {
		rows = append(rows, fmt.Sprintf("(%d, 0, -1)", firstPadding+i))
	}
	return "INSERT INTO " + name + " VALUES " + strings.Join(rows, ", ")
}

var placeholder = regexp.MustCompile(`\$[a-zA-Z]`)

// focus has the table and the rows that the steps of one script prefer.
type focus struct {
	*Generator
	table string
	keys  []int // of rows that always exist
}

// step fills in one of the templates.
func (g *focus) step(templates []string, anyLocks bool) string {
	table := g.oneOf(g.table, g.table, g.table, "t1")
	stableKey := func() string { return script.Parameter(strconv.Itoa(pick(g.shape, g.keys...))) }
	number := func(low, high int) string {
		return script.Parameter(strconv.Itoa(g.between(low, high)))
	}
	share := "FOR SHARE"
	if g.mariaDB {
		share = "LOCK IN SHARE MODE"
	}
	sql := placeholder.ReplaceAllStringFunc(g.oneOf(templates...), func(name string) string {
		switch name {
		case "$T":
			return table
		case "$s":
			return stableKey()
		case "$v":
			return number(stableKeys+1, stableKeys+volatileKeys)
		case "$n":
			return number(0, 9)
		case "$c":
			return number(1, 3)
		case "$l":
			keys := make([]string, g.between(2, 3))
			for i := range keys {
				keys[i] = stableKey()
			}
			return reducibleList(keys)
		case "$L":
			return g.oneOf("FOR UPDATE", "FOR UPDATE", share)
		}
		return g.oneOf("FOR UPDATE", "FOR UPDATE", share) + g.maybe(35, g.oneOf(" NOWAIT", " SKIP LOCKED"))
	})
	if anyLocks {
		sql += " " + script.AnyLocks
	}
	if g.chance(60) {
		return sql
	}
	if g.chance(40) {
		return script.Optional(script.Prepared) + sql
	}
	// The shrinker must not turn this into text, where LIMIT accepts no string.
	return script.Prepared + script.MapParameters(sql, func(literal string) string { return "'" + literal + "'" })
}
