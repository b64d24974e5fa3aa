package gateway

import (
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const insertVSchema = `{"sharded": true,
 "vindexes": {"hash": {"type": "hash"}, "xxhash": {"type": "xxhash"}, "md5": {"type": "unicode_loose_md5"},
  "early": {"type": "lookup_unique", "owner": "retried", "params": {"table": "shop.by_u", "from": "u", "to": "id", "autocommit": "true"}},
  "late": {"type": "lookup", "owner": "retried", "params": {"table": "shop.by_v", "from": "v", "to": "id"}},
  "new": {"type": "lookup_unique", "owner": "filling", "params": {"table": "shop.by_u", "from": "u", "to": "id", "write_only": "true"}},
  "by_u": {"type": "lookup_unique", "owner": "owner", "params": {"table": "shop.by_u", "from": "u", "to": "id"}},
  "by_v": {"type": "lookup", "owner": "owner", "params": {"table": "shop.by_v", "from": "v", "to": "id"}}},
 "tables": {
  "retried": {"column_vindexes": [{"column": "k", "name": "hash"}, {"column": "u", "name": "early"}, {"column": "v", "name": "late"}]},
  "filling": {"column_vindexes": [{"column": "k", "name": "hash"}, {"column": "u", "name": "new"}]},
  "t": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "s": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "x": {"column_vindexes": [{"column": "k", "name": "xxhash"}]},
  "numbered": {"column_vindexes": [{"column": "k", "name": "hash"}], "auto_increment": {"column": "id", "sequence": "main.customer_seq"}},
  "loose": {"column_vindexes": [{"column": "k", "name": "hash"}], "shard_local": ["unique_keys"]},
  "by_u": {"column_vindexes": [{"column": "u", "name": "md5"}]},
  "by_v": {"column_vindexes": [{"column": "v", "name": "hash"}]},
  "owner": {"column_vindexes": [{"column": "k", "name": "hash"}, {"column": "u", "name": "by_u"}, {"column": "v", "name": "by_v"}]},
  "ref": {"type": "reference", "source": "main.currency"}}}`

// insertPair runs statements on a single server and through the gateway.
type insertPair struct {
	*fixture
	single, sharded *client.Conn
	singleAddr      string
	// gateways has the addresses through which concurrent clients connect.
	gateways []string
	audit    *entryAudit // nil without global indexes
}

func newInsertPair(t *testing.T, b *fixture) *insertPair {
	_, version, err := b.topo.VSchema(t.Context(), "shop")
	if err == nil {
		_, err = b.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{Json: new(insertVSchema)}, version)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.keepPlacements(t)
	addr := borrowServer(t, b.flavor).Addr
	mustExec(t, connect(t, addr, ""), "CREATE DATABASE shop; CREATE DATABASE main; SET GLOBAL local_infile = 1")
	return &insertPair{
		fixture: b, single: b.dialWithLocalFile(t, addr, "shop"), sharded: b.dialWithLocalFile(t, b.addr, "shop"),
		singleAddr: addr, gateways: []string{b.addr},
	}
}

// TestInsert compares inserts and unique keys on two shards, through two gateways, with a single
// server. It checks the entries of the global indexes after each write.
func TestInsert(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		p := newInsertPair(t, b)
		p.gateways = append(p.gateways, b.peerGateway(t).addr)
		p.audit = newEntryAudit(t, b)
		p.runAll(t)
		if !testenv.AtLeast(testenv.Full) {
			return
		}
		p.same(t, "SET sql_mode = DEFAULT")
		t.Run("equal values", p.equalValues)
		t.Run("computed values", p.computedValues)
		t.Run("own transaction", p.ownTransaction)
		t.Run("non-unique index", p.nonUniqueIndex)
		t.Run("cascades", p.cascades)
		t.Run("orphans", p.orphans)
		t.Run("doubtful orphans", p.doubtfulOrphans)
		t.Run("lost claim", p.lostClaim)
		t.Run("dropped index", p.droppedIndex)
		t.Run("shard down", p.shardDown)
	})
}

func (p *insertPair) runAll(t *testing.T) {
	t.Run("duplicate of another parent", p.duplicateOfAnotherParent)
	t.Run("script", p.script)
	t.Run("random", p.random)
	t.Run("found rows", func(t *testing.T) { p.foundRows(t, p.singleAddr) })
	t.Run("large", p.large)
	t.Run("races", p.races)
	t.Run("waits", p.waits)
	t.Run("fenced check", p.fencedCheck)
	t.Run("long wait", p.longWait)
	t.Run("taken generated value", p.takenGeneratedValue)
	t.Run("retry", p.retryWithAutocommitLookup)
	t.Run("missing lookup rows", p.missingLookupRows)
}

var (
	insertTargetRE = regexp.MustCompile(`^(?:@exec )?(?:INSERT|REPLACE|LOAD|UPDATE)(?:.*? INTO)?(?: TABLE)? ([\w.]+)`)
	ownWordingRE   = regexp.MustCompile(`^error (1052|1054|1136)`)
	errorPrefixRE  = regexp.MustCompile(`PLR\d+:? `)
)

// answer returns the response to a line. For a write it adds the diagnostics, LAST_INSERT_ID() and
// the rows of the table.
func (p *insertPair) answer(c *client.Conn, line string) string {
	out, m := runLine(c, line), insertTargetRE.FindStringSubmatch(line)
	// There is no control node, so DDL warns that it could not build an index.
	if strings.HasPrefix(line, "ALTER") || strings.HasPrefix(line, "CREATE") {
		out = warningCountRE.ReplaceAllString(out, "warnings 0")
	}
	if m == nil {
		return out
	}
	warnings := runLine(c, "SHOW WARNINGS")
	if !strings.HasPrefix(out, "error") {
		out += sortLines(warnings) + runLine(c, "SELECT LAST_INSERT_ID()")
	} else {
		runLine(c, "DO LAST_INSERT_ID(0)")
		if !ownWordingRE.MatchString(out) {
			_, first, _ := strings.Cut(warnings, `"Error"|"`+strings.Fields(out)[1])
			first, _, _ = strings.Cut(first, "\n")
			out += errorPrefixRE.ReplaceAllString(first, "") + "\n"
		}
	}
	return out + sortLines(runLine(c, "SELECT * FROM "+m[1]))
}

func (p *insertPair) same(t *testing.T, line string) bool {
	t.Helper()
	defer p.audit.checkStep(t, line)
	return sameAnswer(t, line, p.answer(p.single, line), p.answer(p.sharded, line))
}

func sameAnswer(t *testing.T, line, want, got string) bool {
	t.Helper()
	if got != want {
		t.Errorf("%s\n--- only the server:\n%.1500s--- only the gateway:\n%.1500s",
			line, linesNotIn(want, got), linesNotIn(got, want))
	}
	return got == want
}

func linesNotIn(a, b string) (out string) {
	for line := range strings.Lines(a) {
		if len(out) < 2000 && strings.Count(a, line) > strings.Count(b, line) {
			out += line
		}
	}
	return out
}

// findsRows checks that a search by each value of a column finds its rows.
func (p *insertPair) findsRows(t *testing.T, table, column string) {
	t.Helper()
	_, values, err := p.single.QueryAll(t.Context(), "SELECT DISTINCT QUOTE("+column+") FROM "+table+" LIMIT 50")
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range values {
		p.same(t, fmt.Sprintf("SELECT COUNT(*) FROM %s WHERE %s <=> %s", table, column, v[0].String()))
	}
}

// duplicateOfAnotherParent inserts a child whose key exists on a shard that lacks its parent.
func (p *insertPair) duplicateOfAnotherParent(t *testing.T) {
	p.createTable(t, "s", "(k BIGINT PRIMARY KEY)")
	p.createTable(t, "t", "(k BIGINT, id INT PRIMARY KEY, n INT, FOREIGN KEY (k) REFERENCES s (k))")
	p.same(t, "INSERT INTO s VALUES (1), (4)")
	p.same(t, "INSERT IGNORE INTO t VALUES (1, 1, 0), (99, 2, 0), (4, 1, 0), (4, 2, 0)")
	p.same(t, "INSERT IGNORE INTO t VALUES (4, 1, 0)")
	p.same(t, "INSERT INTO t VALUES (4, 1, 0) ON DUPLICATE KEY UPDATE n = n + 1")
	p.same(t, "DROP TABLE IF EXISTS t")
}

// script runs testdata/insert.sql. It has the directives of TestDifferential for flavors, and:
//
//	@table NAME DEFINITION   replace a table
//	@find TABLE COLUMN       see findsRows
//	@gateway ERRNO SQL       run only through the gateway; 0 is success
//	@file "TEXT"             set the file for LOAD DATA
func (p *insertPair) script(t *testing.T) { p.runScript(t, "testdata/insert.sql") }

func (p *insertPair) runScript(t *testing.T, path string) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimPrefix(strings.TrimSpace(line), "@"+p.flavor+" ")
		verb, rest, _ := strings.Cut(line, " ")
		first, rest, _ := strings.Cut(rest, " ")
		switch verb {
		case "", "#", "@mysql", "@mariadb":
		case "@table":
			p.createTable(t, first, rest)
		case "@find":
			p.findsRows(t, first, rest)
		case "@file":
			if p.file, err = strconv.Unquote(line[len("@file "):]); err != nil {
				t.Fatal(err)
			}
		case "@gateway":
			if _, err := p.sharded.Exec(t.Context(), rest); fmt.Sprint(insertErrno(err)) != first {
				t.Errorf("%s: got %v", line, err)
			}
		default:
			p.same(t, line)
		}
	}
}

func insertErrno(err error) int {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		return int(my.Errno)
	} else if err != nil {
		return -1
	}
	return 0
}

func (p *insertPair) createTable(t *testing.T, name, definition string) {
	t.Helper()
	if name == "owner" || name == "retried" {
		p.createTable(t, "shop.by_u", "(u VARCHAR(4) PRIMARY KEY, id VARBINARY(8))")
		p.createTable(t, "by_v", "(v INT, id VARBINARY(8), PRIMARY KEY (v, id))")
	}
	for _, c := range []*client.Conn{p.single, p.sharded} {
		mustExec(t, c, "DO LAST_INSERT_ID(0); DROP TABLE IF EXISTS "+name)
		mustExec(t, c, "CREATE TABLE "+name+" "+definition)
	}
}

// random runs statements whose values come from small sets, so that most of them have duplicates.
func (p *insertPair) random(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// Only the second of two warnings can name either key.
	p.createTable(t, "t", "(k INT, u VARCHAR(4), v INT NOT NULL, w TINYINT, UNIQUE a (u(1)), UNIQUE z (v))")
	p.same(t, "INSERT INTO t VALUES (6, 'c', 7, 2), (7, 'h', 8, 1), (NULL, 'G', 9, 2)")
	p.sameRandom(t, "", "INSERT IGNORE INTO t VALUES (2, 'h', 0, 1), (6, 'g', 1, 1), (11, 'c', 8, 2) "+
		"ON DUPLICATE KEY UPDATE "+changeTwoKeys)
	// The fraction makes the prepared statement run as text, and its warning must not be repeated.
	p.createTable(t, "t", "(k INT PRIMARY KEY, u VARCHAR(4), v INT, w TINYINT)")
	p.sameRandom(t, "", "@exec INSERT INTO t VALUES (4.4, 'g', 4, 1) ON DUPLICATE KEY UPDATE w = VALUES(w)")

	rng := testenv.Rand(t)
	for _, table := range []string{
		"t (k INT PRIMARY KEY, u VARCHAR(4), v INT, w TINYINT NOT NULL)",
		"t (k INT PRIMARY KEY, u VARCHAR(4) UNIQUE, v INT, w TINYINT NOT NULL DEFAULT 3)",
		"t (k INT, u VARCHAR(4), v INT NOT NULL DEFAULT 2, w TINYINT, UNIQUE a (u(1)), UNIQUE z (v))",
		"t (k INT AUTO_INCREMENT PRIMARY KEY, u VARCHAR(4) NOT NULL UNIQUE, v INT, w TINYINT)",
		"t (k INT NOT NULL, u VARCHAR(4), v INT AUTO_INCREMENT PRIMARY KEY, w TINYINT, UNIQUE (k, w))",
		"t (k INT AUTO_INCREMENT PRIMARY KEY, u VARCHAR(4), v INT, w TINYINT)",
		"owner (k INT PRIMARY KEY, u VARCHAR(4) UNIQUE, v INT, w TINYINT)",
	} {
		name, definition, _ := strings.Cut(table, " ")
		for _, mode := range []string{"''", "DEFAULT"} {
			p.same(t, "SET sql_mode = "+mode)
			p.createTable(t, name, definition)
			for i := range 40 {
				if i%10 == 9 {
					p.same(t, []string{"BEGIN", "COMMIT"}[i/10%2])
					p.same(t, "DELETE FROM "+name+" WHERE k % 3 <> 0")
				}
				if strings.Contains(definition, "AUTO_INCREMENT") { // failed statements leave different gaps
					p.same(t,
						fmt.Sprintf("DO 0; INSERT INTO t VALUES (%d, 'zz', %[1]d, 0); DELETE FROM t WHERE u = 'zz'",
							100*(i+1)))
				}
				before := runLine(p.single, "SELECT * FROM "+name)
				sql := randomInsert(rng, name)
				if !p.sameRandom(t, definition, sql) {
					t.Logf("sql_mode %s, %s: %s", mode, table, strings.NewReplacer("\n", " ", `"`, "").Replace(before))
					break
				}
			}
			for i := 0; i < 3 && !t.Failed(); i++ {
				p.findsRows(t, name, "kuv"[i:i+1])
			}
		}
	}
}

// changeTwoKeys is the one list of assignments that can violate two unique keys at once.
const changeTwoKeys = "v = v + IFNULL(VALUES(w), 1), u = VALUES(u)"

var (
	duplicateRE = regexp.MustCompile(`Duplicate entry '.*' for key '(.*)'`)
	insertIDRE  = regexp.MustCompile(` id \d+ `)
	autoRE      = regexp.MustCompile(`(\w+) INT AUTO_INCREMENT`)
)

// sameRandom is same for a statement of randomInsert. It allows the two differences that
// docs/reference/sql-compatibility.md lists. Both concern the values of an update that a shard has
// rejected. The gateway never sees those: it has no expression evaluator, and the shard has not
// stored them. Finding them would take a second evaluation of the assignments, with their side
// effects, only to describe a row that does not exist.
func (p *insertPair) sameRandom(t *testing.T, definition, sql string) bool {
	t.Helper()
	want, got := p.answer(p.single, sql), p.answer(p.sharded, sql)
	p.audit.check(t, sql)
	_, assignments, _ := strings.Cut(sql, " KEY UPDATE ")

	// The row's shard reports the first key that it finds violated, although another shard may have
	// a duplicate in an earlier key. Both messages are true. If they name the same key, they must
	// still be equal.
	if assignments == changeTwoKeys {
		got = withOtherKeys(got, want)
	}

	// If IGNORE skips a change of the AUTO_INCREMENT column, a server can report the rejected value
	// as the insert ID. The gateway reports the ID that the row still has. The rows, counts,
	// warnings and LAST_INSERT_ID() must be equal.
	auto := autoRE.FindStringSubmatch(definition)
	assignsID := auto != nil && strings.HasPrefix(assignments, auto[1]+" = ")
	skippedRow := strings.Contains(sql, "IGNORE") && duplicateRE.MatchString(want)
	if assignsID && skippedRow {
		want = insertIDRE.ReplaceAllString(want, " ")
		got = insertIDRE.ReplaceAllString(got, " ")
	}
	return sameAnswer(t, sql, want, got)
}

// withOtherKeys replaces each duplicate that only got reports by one of another key that only want
// reports. With IGNORE, there can be one for each row, and their order in got depends on the text.
func withOtherKeys(got, want string) string {
	wanted := duplicateRE.FindAllStringSubmatch(want, -1)
	var surplus [][]string
	take := func(matches func([]string) bool) bool {
		at := slices.IndexFunc(wanted, matches)
		if at >= 0 {
			wanted = slices.Delete(wanted, at, at+1)
		}
		return at >= 0
	}
	for _, reported := range duplicateRE.FindAllStringSubmatch(got, -1) {
		if !take(func(w []string) bool { return w[0] == reported[0] }) {
			surplus = append(surplus, reported)
		}
	}
	for _, reported := range surplus {
		if !take(func(w []string) bool { return w[1] != reported[1] }) {
			return got
		}
	}
	messages := duplicateRE.FindAllString(want, -1)
	return duplicateRE.ReplaceAllStringFunc(got, func(string) string {
		next := messages[0]
		messages = messages[1:]
		return next
	})
}

func randomInsert(rng *rand.Rand, table string) string {
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	number := func() string {
		n := fmt.Sprint(1 + rng.IntN(12))
		return pick(n, n, n, n, n, "'"+n+"'", pick(n+" + 1", n+".4"), pick("NULL", "DEFAULT", "0"))
	}
	var rows []string
	for range 1 + rng.IntN(2)*rng.IntN(5) {
		u := fmt.Sprintf("'%c'", "abcdefghABC"[rng.IntN(11)])
		rows = append(rows,
			fmt.Sprintf("(%s, %s, %s, %s)", number(), pick(u, u, u, u, u, pick("NULL", "'abcdef'", "UPPER("+u+")")),
				number(), pick("1", "2", "1", "2", "1", "2", pick("NULL", "300"))))
	}
	source := " INTO " + table + " VALUES " + strings.Join(rows, ", ")
	if rng.IntN(6) == 0 {
		source = fmt.Sprintf(
			" INTO %s SELECT * FROM (SELECT k + %d a, u b, v + 1 c, w d FROM %[1]s) o ORDER BY 1, 2, 3, 4 LIMIT 4",
			table, rng.IntN(4))
	}
	update := " ON DUPLICATE KEY UPDATE " + pick("w = w + 1", "w = VALUES(w)", "k = VALUES(k), w = VALUES(w)", "k = k",
		"u = VALUES(u)", "k = k + 3", changeTwoKeys)
	return pick("", "@exec ") + pick("INSERT"+source, "INSERT IGNORE"+source, "REPLACE"+source, "INSERT"+source+update,
		pick("INSERT", "INSERT IGNORE")+source+update)
}

// large covers the statements that run in several batches.
func (p *insertPair) large(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p.createTable(t, "t", "(k INT AUTO_INCREMENT PRIMARY KEY, u INT UNIQUE, pad VARCHAR(40))")
	var values, file strings.Builder
	for i := range 20_000 {
		fmt.Fprintf(&values, "(%d, '%040d'),", i, i)
		fmt.Fprintf(&file, "%d\t%d\tx\n", 1_000_000+i, 19_990+i)
	}
	p.file = file.String()
	for _, sql := range []string{
		"INSERT IGNORE INTO t (u, pad) VALUES " + values.String() + "(7, '')",
		"INSERT INTO t (u, pad) SELECT u - 19999, pad FROM t ORDER BY k", // the last row is a duplicate
		"INSERT INTO t (u, pad) SELECT u - 20000, pad FROM t ORDER BY k",
		"LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t (k, u, @x) SET pad = SIGN(EXP(1000 * (u = 25000)))",
		"LOAD DATA LOCAL INFILE 'f' INTO TABLE t",
		"INSERT INTO t (u) SELECT u FROM t WHERE k < 1000 ON DUPLICATE KEY UPDATE pad = 'y'",
		"ALTER TABLE t ADD UNIQUE (pad), LOCK = SHARED", // no control node could run it online
	} {
		want, began := runLine(p.single, sql), time.Now()
		if got := runLine(p.sharded, sql); got != want {
			t.Errorf("%.80s gives %s, want %s", sql, got, want)
		}
		t.Logf("%.80s: %v", sql, time.Since(began))
		p.same(t, "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(' ', k, u, pad))) FROM t")
	}
}

// foundRows runs upserts on connections that count unchanged rows. addr is the single server.
func (p *insertPair) foundRows(t *testing.T, addr string) {
	p.same(t, "CREATE TABLE IF NOT EXISTS s (k INT)")
	for _, key := range []string{"u", "k, u"} {
		p.createTable(t, "t", "(id INT AUTO_INCREMENT, k INT, u INT, KEY (id), UNIQUE ("+key+"))")
		var answers [2]string
		for i, addr := range []string{addr, p.addr} {
			d, err := sql.Open("mysql", "root@tcp("+addr+")/shop?clientFoundRows=true")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = d.Close() })
			for _, values := range []string{"VALUES (?, ?)", "VALUES (?, ?)", "VALUES (?, ?), (4, 2)",
				"SELECT ? + 3, u + ? FROM (SELECT MAX(u) u FROM t) m", "VALUES (? + 0, (SELECT MIN(k) + ? FROM s))"} {
				r := run(t, d, "INSERT INTO t (k, u) "+values+" ON DUPLICATE KEY UPDATE u = VALUES(u)", 1, 1)
				answers[i] += fmt.Sprintln(r.RowsAffected()) + fmt.Sprintln(r.LastInsertId())
			}
			answers[i] += rows(t, d, "SELECT * FROM t ORDER BY id")
		}
		if answers[0] != answers[1] {
			t.Errorf("key (%s): the server gives %q, the gateway %q", key, answers[0], answers[1])
		}
	}
}
