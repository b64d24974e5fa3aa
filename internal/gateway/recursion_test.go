package gateway

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRecursionSearchAndSizes tests the queries whose answer depends on a whole sharded table,
// although they return little of it.
func TestRecursionSearchAndSizes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		// Row k of item has the parent k DIV 4. The rows of word form a cycle.
		w := b.twin(t)
		w.exec("CREATE TABLE item (k bigint PRIMARY KEY, parent bigint, label varchar(9), KEY (parent))",
			"CREATE TABLE word (k varchar(9) PRIMARY KEY, next varchar(9)) CHARSET utf8mb4 COLLATE utf8mb4_unicode_ci",
			"INSERT INTO word (k, next) VALUES ('a', 'B'), ('b', 'c'), ('c', 'A'), ('d', 'a')",
			"CREATE TABLE sbtest1 (id bigint PRIMARY KEY AUTO_INCREMENT, body text, FULLTEXT (body))",
			"INSERT INTO sbtest1 (id, body) VALUES (1, 'one fox among many other words'), (2, 'whale'), "+
				"(3, 'fox fox'), (4, 'fox fox fox fox fox'), (5, 'frog'), (6, 'fox fox fox'), (70, 'frog whale')",
			insertTree(1, 300))
		t.Run("recursive answers", b.recursiveAnswers)
		t.Run("recursive work", b.recursiveWork)
		t.Run("full-text", b.fullTextOrder)
		t.Run("sizes", b.tableSizes)
		t.Run("read-only session", b.functionInReadOnlySession)
	})
}

// insertTree returns the statement that inserts the rows of item from first to last.
func insertTree(first, last int) string {
	var rows []string
	for k := first; k <= last; k++ {
		rows = append(rows, fmt.Sprintf("(%d, NULLIF(%d, 0), 'n%d')", k, k/4, k))
	}
	return "INSERT INTO item (k, parent, label) VALUES " + strings.Join(rows, ", ")
}

const (
	ancestorsOf299 = "WITH RECURSIVE up AS (SELECT k, parent FROM item WHERE k = 299 " +
		"UNION ALL SELECT i.k, i.parent FROM up JOIN item i ON i.k = up.parent) "
	twoLevelsBelow2 = "WITH RECURSIVE down (k, depth) AS (SELECT k, 0 FROM item WHERE k = 2 " +
		"UNION ALL SELECT i.k, depth + 1 FROM down JOIN item i ON i.parent = down.k WHERE depth < 2) "
)

func (b *fixture) recursiveAnswers(t *testing.T) {
	w := b.twin(t)
	const cycle = "WITH RECURSIVE walk AS (SELECT k, next FROM word WHERE k = 'd' %s " +
		"SELECT w.k, w.next FROM walk JOIN word w ON w.k = walk.next) SELECT k FROM walk ORDER BY k"
	queries := []string{
		ancestorsOf299 + "SELECT k FROM up ORDER BY k",
		"@exec " + twoLevelsBelow2 + "SELECT k, depth FROM down ORDER BY k",
		ancestorsOf299 + "SELECT label FROM item WHERE k IN (SELECT parent FROM up) ORDER BY k",
		twoLevelsBelow2 + "SELECT a.k, b.k FROM down a JOIN down b ON b.k = a.k * 4 ORDER BY 1",
		fmt.Sprintf(cycle, "UNION"),
		"WITH RECURSIVE paths (k, path) AS (SELECT k, CAST(label AS CHAR(99)) FROM item WHERE parent IS NULL " +
			"UNION ALL SELECT i.k, CONCAT(path, '/', label) FROM paths JOIN item i ON i.parent = paths.k) " +
			"SELECT k, path FROM paths ORDER BY k",
		// The rows of sbtest1 must arrive before the recursion continues from those of item.
		"WITH RECURSIVE down (k) AS (SELECT k FROM item WHERE k = 1 UNION ALL SELECT i.k FROM down " +
			"JOIN item i ON i.parent = down.k WHERE NOT EXISTS (SELECT 1 FROM sbtest1 s WHERE s.id = i.k)) " +
			"SELECT k FROM down ORDER BY k",
		strings.Replace(ancestorsOf299, "299", "-1", 1) + "SELECT k FROM up",
	}
	w.same(queries...)

	// A transaction sees its own rows, and a stored function moves the work to its own connection.
	w.exec("CREATE FUNCTION negated(n bigint) RETURNS bigint DETERMINISTIC NO SQL RETURN -n")
	w.exec("BEGIN", "UPDATE item SET parent = 9 WHERE k = 74")
	w.same(queries...)
	w.same(ancestorsOf299 + "SELECT negated(k) AS n FROM up ORDER BY 1")
	w.exec("ROLLBACK")

	// The server's depth limit ends a cycle: with an error on MySQL, and a warning on MariaDB.
	endless := fmt.Sprintf(cycle, "UNION ALL")
	if b.flavor == servers.MariaDB {
		w.exec("SET max_recursive_iterations = 10")
		w.same(endless)
	} else {
		expect(t, w.sharded, endless, "error 3636")
	}

	// A zero date cannot be a key in the default sql_mode, so the table is copied whole after all.
	w.exec("SET sql_mode = ''", "CREATE TABLE orders (customer_id bigint PRIMARY KEY, day date, previous date)",
		"INSERT INTO orders (customer_id, day, previous) VALUES (1, '2020-01-02', '2020-01-01'), "+
			"(4, '2020-01-01', '0000-00-00'), (2, '0000-00-00', NULL), (6, '2021-01-01', NULL)")
	w.same("WITH RECURSIVE back AS (SELECT customer_id, previous FROM orders WHERE customer_id = 1 UNION ALL " +
		"SELECT o.customer_id, o.previous FROM back JOIN orders o ON o.day = back.previous) " +
		"SELECT customer_id FROM back ORDER BY 1")
}

// recursiveWork checks that the shards send the same rows when the table has grown tenfold.
func (b *fixture) recursiveWork(t *testing.T) {
	w := b.twin(t)
	tableRows := regexp.MustCompile(`Table \$\d.*?\(rows=(\d+)`)
	check := func(sql string, want int) {
		t.Helper()
		profile := runLine(w.sharded, "EXPLAIN ANALYZE FORMAT=PELORUS "+sql)
		got := 0
		for _, match := range tableRows.FindAllStringSubmatch(profile, -1) {
			n, _ := strconv.Atoi(match[1]) // it has only digits
			got += n
		}
		if got != want {
			t.Errorf("%s gathered %d rows, want %d:\n%s", sql, got, want, profile)
		}
	}
	checkAll := func() {
		t.Helper()
		check(ancestorsOf299+"SELECT k FROM up", 5) // 299, 74, 18, 4 and 1
		check(ancestorsOf299+"SELECT label FROM up JOIN item USING (k)", 5+5)
		check(twoLevelsBelow2+"SELECT k FROM down", 1+4+16)
	}
	checkAll()
	w.exec(insertTree(301, 3000))
	checkAll()
}

func (b *fixture) fullTextOrder(t *testing.T) {
	w := b.twin(t)
	const search = "FROM sbtest1 WHERE MATCH (body) AGAINST ('fox')"
	for _, sql := range []string{"SELECT id " + search, "SELECT id " + search + " LIMIT 1",
		"DELETE " + search + " LIMIT 1"} {
		if _, err := w.sharded.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), "relevance") {
			t.Errorf("%s: %v, want a refusal", sql, err)
		}
	}
	w.same("SELECT id "+search+" ORDER BY id DESC LIMIT 2", "SELECT COUNT(*) "+search, "SELECT 1 "+search+" LIMIT 1",
		"SELECT id FROM sbtest1 WHERE MATCH (body) AGAINST ('+frog +whale' IN BOOLEAN MODE)")

	// An unsharded table keeps its ranking in a join with a sharded one.
	mustExec(t, w.sharded, "CREATE TABLE main.doc (id bigint PRIMARY KEY, body text, FULLTEXT (body))")
	mustExec(t, w.sharded, "INSERT INTO main.doc (id, body) SELECT id, body FROM sbtest1")
	const joined = "SELECT d.id FROM main.doc d JOIN item i ON i.k = d.id WHERE MATCH (d.body) AGAINST ('fox')"
	expect(t, w.sharded, joined, "4 6 3 1")
	expect(t, w.sharded, joined+" LIMIT 1", "4")
}

func (b *fixture) tableSizes(t *testing.T) {
	c := b.dial(t, "shop")
	// MyISAM counts its rows exactly.
	mustExec(t, c, "CREATE TABLE raw (k varbinary(9) PRIMARY KEY) ENGINE=MyISAM")
	for _, key := range []string{"01", "02", "03", "f1", "f2"} {
		mustExec(t, c, "INSERT INTO raw (k) VALUES (x'"+key+"')")
	}
	const inShop = " FROM information_schema.tables WHERE table_schema = DATABASE() AND "
	expect(t, c, "SELECT table_rows"+inShop+"table_name = 'raw'", "5")
	expect(t, c, "SELECT table_name"+inShop+"engine = 'MyISAM' AND table_rows > 4", "raw")
	expect(t, c, "SELECT auto_increment"+inShop+"table_name = 'sbtest1'", "71")
	expect(t, c, "SELECT SUM(table_rows) FROM information_schema.tables WHERE table_name = 'raw'", "5")

	db := b.open(t, "shop", "")
	const prepared = "SELECT table_rows FROM information_schema.tables WHERE table_schema = ? AND table_name = ?"
	mustExec(t, c, "INSERT INTO raw (k) VALUES (x'f3')")
	if got := rows(t, db, prepared, "shop", "raw"); got != "6\n" {
		t.Errorf("the prepared statement counts %q rows, want 6", got)
	}
	const rowsColumn, counterColumn = 4, 10
	if got := strings.Split(rows(t, db, "SHOW TABLE STATUS LIKE 'raw'"), "\t"); got[rowsColumn] != "6" {
		t.Errorf("the status of raw is %q, want 6 rows", got)
	}
	if got := rows(t, db, "SHOW TABLE STATUS WHERE Engine = 'MyISAM' AND `Rows` = 6"); !strings.HasPrefix(got,
		"raw\t") {
		t.Errorf("the tables with 6 rows are %q, want raw", got)
	}
	if got := strings.Split(rows(t, db, "SHOW TABLE STATUS WHERE Name = 'sbtest1'"), "\t"); got[counterColumn] != "71" {
		t.Errorf("the status of sbtest1 is %q, want the next value 71", got)
	}
}

func (b *fixture) functionInReadOnlySession(t *testing.T) {
	w := b.twin(t)
	w.exec("CREATE FUNCTION doubled(n bigint) RETURNS bigint DETERMINISTIC NO SQL RETURN n * 2",
		"SET SESSION TRANSACTION READ ONLY", "BEGIN")
	w.same("SELECT doubled(a.k + b.k) AS n FROM item a JOIN item b ON b.k = a.parent WHERE a.k = 299")
	w.exec("COMMIT")
}
