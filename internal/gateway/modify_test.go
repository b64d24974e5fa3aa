package gateway

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const modifyVSchema = `{"sharded": true,
 "vindexes": {"hash": {"type": "hash"}, "loose": {"type": "unicode_loose_md5"},
  "by_email": {"type": "lookup_unique", "owner": "account",
   "params": {"table": "shop.by_email", "from": "email", "to": "ksid", "ignore_nulls": "true"}},
  "by_login": {"type": "consistent_lookup_unique", "owner": "member",
   "params": {"table": "shop.by_login", "from": "login", "to": "ksid"}},
  "by_pin": {"type": "lookup_unique", "owner": "badge",
   "params": {"table": "shop.by_pin", "from": "pin", "to": "ksid"}},
  "by_tag": {"type": "lookup", "owner": "account", "params": {"table": "shop.by_tag", "from": "tag", "to": "ksid"}}},
 "tables": {
  "customer": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "orders": {"column_vindexes": [{"column": "customer_id", "name": "hash"}]},
  "account": {"column_vindexes": [{"column": "k", "name": "hash"}, {"column": "email", "name": "by_email"},
   {"column": "tag", "name": "by_tag"}]},
  "by_tag": {"column_vindexes": [{"column": "tag", "name": "hash"}]},
  "by_email": {"column_vindexes": [{"column": "email", "name": "loose"}]},
  "member": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "login", "name": "by_login"}]},
  "visit": {"column_vindexes": [{"column": "login", "name": "by_login"}]},
  "click": {"column_vindexes": [{"column": "login", "name": "by_login"}]},
  "badge": {"column_vindexes": [{"column": "login", "name": "by_login"}, {"column": "pin", "name": "by_pin"}]},
  "by_login": {"column_vindexes": [{"column": "login", "name": "loose"}]},
  "by_pin": {"column_vindexes": [{"column": "pin", "name": "hash"}]},
  "ticket": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "ticket_copy": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "heap": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "typed": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "parent": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "child": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "fired": {"column_vindexes": [{"column": "k", "name": "hash"}]},
  "word": {"column_vindexes": [{"column": "k", "name": "loose"}]},
  "rate": {"type": "reference"},
  "unit_copy": {"type": "reference", "source": "main.unit"}}}`

// routedColumns lists the vindex columns of the tables in testdata/modify.sql.
var routedColumns = map[string][]string{
	"customer": {"id"}, "orders": {"customer_id"}, "account": {"k", "email", "tag"}, "heap": {"k"}, "typed": {"k"},
	"parent": {"k"}, "child": {"k"}, "fired": {"k"}, "word": {"k"}, "rate": nil, "main.unit": nil, "main.price": nil,
	"member": {"id", "login"}, "visit": {"login"}, "click": {"login"}, "badge": {"login", "pin"},
}

// TestModify compares UPDATE and DELETE on two shards with a single server. It checks the entries
// of the global indexes after each write of the script.
func TestModify(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b, single, gw := newModifyFixture(t, flavor)
		audit := newEntryAudit(t, b)
		t.Run("script", func(t *testing.T) { b.modifyScript(t, single, gw, audit) })
		t.Run("placed by lookup", b.placedByLookup)
		t.Run("one time", b.oneTime)
		t.Run("copies", b.identicalCopies)
		t.Run("concurrent", b.concurrentModify)
		audit.check(t, "concurrent writes")
		t.Run("replay", b.replayModify)
		t.Run("large", b.largeModify)
		t.Run("least privilege", b.leastPrivilege)
	})
}

// newModifyFixture also returns connections to a single server and to the gateway.
func newModifyFixture(t *testing.T, flavor string) (b *fixture, single, gw *client.Conn) {
	b = newFixtureWith(t, flavor, func(c *Config) { c.MergeRows = 20_000 })
	for keyspace, text := range map[string]string{
		"shop": modifyVSchema, "main": `{"tables": {"unit": {}}}`,
	} {
		_, revision, err := b.topo.VSchema(t.Context(), keyspace)
		if err == nil {
			_, err = b.topo.PutVSchema(t.Context(), keyspace, &topov1.VSchema{Json: &text}, revision)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	single, gw = connect(t, borrowServer(t, flavor).Addr, ""), connect(t, b.addr, "shop")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for !strings.Contains(runLine(gw, "EXPLAIN FORMAT=PELORUS DELETE FROM main.unit"), "unit_copy") {
		if err := retry.Sleep(ctx, 20*time.Millisecond); err != nil {
			t.Fatal("the gateway has not loaded the vschemas")
		}
	}
	for _, q := range []string{"CREATE DATABASE main", "CREATE DATABASE shop", "USE shop"} {
		mustExec(t, single, q)
	}
	return b, single, gw
}

// modifyScript runs testdata/modify.sql. Each UPDATE or DELETE runs in a transaction that is rolled
// back after the tables are compared. A line may start with @mysql or @mariadb, and then with:
//
//	@plain     run once, without starting a transaction
//	@refused   the gateway must refuse the statement and change nothing
func (b *fixture) modifyScript(t *testing.T, single, gw *client.Conn, audit *entryAudit) {
	script, err := os.ReadFile("testdata/modify.sql")
	if err != nil {
		t.Fatal(err)
	}
	writes := regexp.MustCompile(`^(UPDATE|DELETE|WITH)`)
	hasCommitted := false
	for n, line := range strings.Split(string(script), "\n") {
		line, plain := strings.CutPrefix(strings.TrimPrefix(line, "@"+b.flavor+" "), "@plain ")
		line, refused := strings.CutPrefix(line, "@refused ")
		if line == "" || line[0] == '#' || line[0] == '@' {
			continue
		}
		same := func(q string) bool {
			want, got := runLine(single, q), runLine(gw, q)
			if strings.HasPrefix(q, "SELECT *") {
				want, got = sortLines(want), sortLines(got)
			}
			if got != want {
				t.Errorf("line %d: %s\n%.30s\n--- server:\n%s--- gateway:\n%s%s", n+1, line, q, want, got,
					runLine(gw, "SHOW WARNINGS"))
			}
			return got == want
		}
		if !writes.MatchString(line) || plain {
			_ = same(line) && plain && sameTables(t, gw, line, same)
			hasCommitted = true
			continue
		}
		// Two shards of this fixture share a server. If the deletion of a decision began to wait
		// between their locks for a snapshot, all three would wait for each other.
		if hasCommitted {
			b.waitRedoPurged(t)
			hasCommitted = false
		}
		for _, protocol := range []string{"", "@exec "} {
			same("BEGIN")
			if refused {
				if got := runLine(gw, protocol+line); !strings.HasPrefix(got, "error 1235") {
					t.Errorf("line %d: %s: got %s, want a refusal", n+1, line, got)
				}
			}
			ok := (refused || same(protocol+line)) && sameTables(t, gw, line, same)
			audit.checkStep(t, line)
			same("ROLLBACK")
			audit.checkStep(t, "the rollback of "+line)
			if !ok {
				break
			}
		}
	}
}

// sameTables compares the tables that a statement may have changed. It also reads them through each
// vindex, which misses misplaced rows.
func sameTables(t *testing.T, gw *client.Conn, statement string, same func(string) bool) bool {
	statement = strings.ReplaceAll(statement, "parent", "parent child")
	statement = strings.ReplaceAll(statement, "member", "member visit click badge")
	for table, columns := range routedColumns {
		if !strings.Contains(statement, strings.TrimPrefix(table, "main.")) {
			continue
		}
		all := "SELECT * FROM " + table
		if table == "typed" || table == "heap" {
			all = "SELECT *, f + 0e0, HEX(s) FROM " + table
		}
		if !same(all) {
			return false
		}
		for _, c := range columns {
			_, values, err := gw.QueryAll(t.Context(), "SELECT DISTINCT QUOTE("+c+") FROM "+table)
			if err != nil {
				t.Fatal(err)
			}
			for _, v := range values {
				if !same(all + " WHERE " + c + " = " + v[0].String()) {
					return false
				}
			}
		}
		if table == "account" && runLine(gw, "SELECT COUNT(email) n FROM account")+
			runLine(gw, "SELECT COUNT(*) n FROM account") !=
			runLine(gw, "SELECT COUNT(*) n FROM shop.by_email")+runLine(gw, "SELECT COUNT(*) n FROM by_tag") {
			t.Errorf("%s left obsolete lookup rows", statement)
		}
		if table == "badge" &&
			runLine(gw, "SELECT COUNT(pin) n FROM badge") != runLine(gw, "SELECT COUNT(*) n FROM by_pin") {
			t.Errorf("%s left obsolete lookup rows of badges", statement)
		}
	}
	return true
}

func wantValue(t *testing.T, c *client.Conn, q, want string) {
	t.Helper()
	if _, got, err := c.QueryAll(t.Context(), q); err != nil || len(got) != 1 || got[0][0].String() != want {
		t.Errorf("%s: got %q, %v; want %s", q, got, err, want)
	}
}

// placedByLookup changes rows that their primary vindex no longer leads to. A read by that vindex
// misses them, so the script cannot compare them with a single server.
func (b *fixture) placedByLookup(t *testing.T) {
	c := connect(t, b.addr, "shop")
	expectAll(t, c, "INSERT INTO member VALUES (3, 'gone', 7), (5, 'back', 8)",
		"INSERT INTO visit VALUES ('gone', 90, 0), ('back', 90, 0), ('di', 90, 0)",
		"INSERT INTO badge VALUES (90, 'gone', 90), (91, 'back', 91)",
		"INSERT INTO click VALUES ('back', 90)",
		// A key without an owner must not take the shard of a key that is spelled differently.
		"1526 INSERT INTO visit VALUES ('ANN', 91, 0), ('unknown', 91, 0)",
		"1526 UPDATE visit SET login = 'unknown' WHERE page = 90",
		"DELETE FROM member WHERE id IN (3, 5)", "INSERT INTO member VALUES (7, 'back', 9)",
		"INSERT INTO click VALUES ('back', 90)",

		"UPDATE visit SET hits = 1 WHERE page = 90 LIMIT 5", "SELECT SUM(hits) FROM visit WHERE page = 90 => 3",
		"DELETE FROM click WHERE n = 90 LIMIT 5", "SELECT COUNT(*) FROM click WHERE n = 90 => 0",
		"UPDATE badge SET pin = pin + 10 WHERE id >= 90", "SELECT id FROM badge WHERE pin = 100 => 90",
		"DELETE FROM badge WHERE id >= 90", "SELECT COUNT(*) FROM by_pin WHERE pin >= 90 => 0",
		"UPDATE visit SET login = 'bo', page = 91 WHERE login LIKE 'gon_'",
		"SELECT hits FROM visit WHERE login = 'bo' AND page = 91 => 1",
		"DELETE FROM visit WHERE page >= 90 ORDER BY login LIMIT 5", "SELECT COUNT(*) FROM visit WHERE page >= 90 => 0")

	// These statements change both a row and its owner.
	const joined = " member m JOIN visit v ON m.login = v.login "
	expectAll(t, c, "INSERT INTO member VALUES (3, 'both', 0)", "INSERT INTO visit VALUES ('both', 92, 0)",
		"UPDATE"+joined+"SET v.login = 'new', m.login = 'new' WHERE m.id = 3",
		"SELECT page FROM visit WHERE login = 'new' => 92",
		"1235 UPDATE"+joined+"SET m.id = 8, v.hits = 1 WHERE m.id = 3",
		"DELETE m, v FROM"+joined+"WHERE m.id = 3", "SELECT COUNT(*) FROM visit WHERE page = 92 => 0")
}

func (b *fixture) oneTime(t *testing.T) {
	c := connect(t, b.addr, "shop")
	mustExec(t, c, "ALTER TABLE orders ADD seen DATETIME(6) DEFAULT NOW(6) ON UPDATE NOW(6)")
	mustExec(t, c, "CREATE VIEW timed AS SELECT id, NOW(6) AS at FROM orders")
	for _, begin := range []string{"DO 0", "BEGIN"} {
		mustExec(t, c, begin)
		for _, q := range []string{
			"UPDATE orders SET seen = NOW(6)", "UPDATE orders SET qty = qty + 1", "UPDATE orders SET seen = DEFAULT",
			"UPDATE orders SET customer_id = customer_id + 1",
			"UPDATE orders SET seen = IF(id = 1, NOW(6), (SELECT MAX(NOW(6)) FROM customer))",
			"REPLACE INTO orders (id, customer_id, qty) SELECT id, customer_id, qty FROM orders",
		} {
			mustExec(t, c, q)
			wantValue(t, c, "SELECT COUNT(DISTINCT seen) FROM orders", "1")
			for id := range 7 { // the clocks run again
				wantValue(t, c, fmt.Sprint("SELECT COUNT(*) FROM orders WHERE seen >= NOW(6) AND customer_id = ", id),
					"0")
			}
		}
		wantValue(t, c, "SELECT COUNT(DISTINCT at) FROM timed", "1")
		_, times, err := c.QueryAll(t.Context(), "SELECT CURRENT_TIMESTAMP(6) FROM customer")
		if err != nil || times[0][0].String() != times[len(times)-1][0].String() {
			t.Errorf("a scatter query returned %q, %v", times, err)
		}
	}
	mustExec(t, c, "COMMIT")
}

func (b *fixture) checkCopies(t *testing.T, after string) {
	t.Helper()
	first, second := connect(t, b.servers[0].Addr, "shop"), connect(t, b.servers[1].Addr, "shop")
	for _, pair := range [][2]string{{"rate", "rate"}, {"main.unit", "unit_copy"}, {"unit_copy", "unit_copy"}} {
		if x, y := runLine(first, "SELECT * FROM "+pair[0]), runLine(second, "SELECT * FROM "+pair[1]); x != y {
			t.Fatalf("after %s, the copies differ:\n%s\n%s", after, x, y)
		}
	}
}

func (b *fixture) identicalCopies(t *testing.T) {
	c := connect(t, b.addr, "shop")
	for _, q := range []string{
		"UPDATE rate SET v = 2", "UPDATE rate SET v = RAND() * 1000, s = UUID()", "UPDATE rate SET s = SYSDATE(6)",
		"UPDATE rate SET v = v + 1, s = CONCAT(v, RAND()) ORDER BY RAND() LIMIT 2", "UPDATE rate SET v = @@port",
		"INSERT INTO rate (id, v) VALUES (20, RAND() * 1000)", "INSERT INTO rate (id) SELECT id + 30 FROM customer",
		"DELETE FROM rate WHERE id > 3 AND RAND() < 0.5", "INSERT INTO unit_copy VALUES (8, UUID()), (9, NOW(6))",
		"UPDATE unit_copy SET unit_copy.s = UUID()", "DELETE FROM unit_copy LIMIT 1",
		"DELETE FROM main.unit WHERE id = 9",
		"UPDATE unit_copy u JOIN customer c USING (id) SET u.s = c.name",
		"ALTER TABLE rate ADD added DATETIME(6) DEFAULT NOW(6)",
	} {
		mustExec(t, c, "BEGIN")
		// In this fixture, main and shop/-80 share a server and so a redo table. One of them must
		// coordinate, which the shard does that the transaction uses first.
		mustExec(t, c, "SELECT COUNT(*) FROM main.unit")
		mustExec(t, c, q)
		mustExec(t, c, "COMMIT")
		b.checkCopies(t, q)
	}
	if got := runLine(c, "ALTER TABLE rate ADD u CHAR(36) DEFAULT (UUID())"); !strings.HasPrefix(got, "error 1235") {
		t.Errorf("adding a column with random values: %s", got)
	}
}

// concurrentModify checks that writers wait for each other and see each other's commits.
func (b *fixture) concurrentModify(t *testing.T) {
	c, other := connect(t, b.addr, "shop"), connect(t, b.addr, "shop")
	mustExec(t, c, "UPDATE orders SET customer_id = id - 11 WHERE id > 1") // some stay on the first shard
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "SELECT * FROM customer")
	mustExec(t, other, "INSERT INTO customer (id) VALUES (99)")
	mustExec(t, c, "UPDATE orders SET qty = (SELECT MAX(id) FROM customer), amount = 0 LIMIT 100")
	mustExec(t, c, "COMMIT")
	wantValue(t, c, "SELECT MIN(qty) FROM orders", "99")
	mustExec(t, c, "UPDATE rate SET v = 1")

	const workers, rounds = 4, 10
	var wg sync.WaitGroup
	random := testenv.Rand(t)
	for range workers {
		c, step := connect(t, b.addr, "shop"), 1+random.IntN(9)
		wg.Go(func() {
			for range rounds {
				for _, q := range []string{
					"UPDATE orders SET amount = amount + 1 ORDER BY amount LIMIT 1",
					"UPDATE orders SET customer_id = customer_id + $, amount = amount + 1 WHERE id + 0 = 1",
					"UPDATE rate SET v = (v * 3 + $) % 1009",
				} {
					got := "error 1213"
					for strings.HasPrefix(got, "error 1213") {
						got = runLine(c, strings.ReplaceAll(q, "$", fmt.Sprint(step)))
					}
					if !strings.HasPrefix(got, "ok") {
						t.Errorf("%s: %s", q, got)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	wantValue(t, c, "SELECT SUM(amount) FROM orders", fmt.Sprint(2*workers*rounds))
	b.checkCopies(t, "concurrent updates")
}

// largeModify changes more rows than fit in one batch, and more than fit in memory.
func (b *fixture) largeModify(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := connect(t, b.addr, "shop")
	for i := range b.servers {
		direct := connect(t, b.servers[i].Addr, "shop")
		mustExec(t, direct,
			"INSERT INTO rate (id, v, s, at, added) WITH RECURSIVE n AS (SELECT 0 i UNION ALL SELECT i + 1 "+
				"FROM n WHERE i < 149) SELECT 1000 + a.i * 150 + b.i, 0, '', '2020-01-01', NULL FROM n a, n b")
	}
	for _, step := range [][2]string{
		{"INSERT INTO customer (id) SELECT id FROM rate WHERE id BETWEEN 1000 AND 5999", "affected 5000 "},
		{"UPDATE customer a JOIN customer b ON a.id = b.id + 1 SET a.name = b.id WHERE b.id >= 1000", "affected 4999 "},
		{"UPDATE customer SET id = id + 10000 WHERE id >= 5000", "affected 1000 "},
		{"DELETE FROM customer ORDER BY id DESC LIMIT 5000", "affected 5000 "},
		// These keys do not fit in memory, and go to a file.
		{"UPDATE rate SET v = v + 1 WHERE id >= 1000", "affected 22500 "},
		{"INSERT INTO customer (id) SELECT id FROM rate WHERE id >= 1000", "affected 22500 "},
		// The join returns each row twice.
		{"UPDATE customer c JOIN rate r ON r.id IN (1000, 1001) SET c.name = CONCAT_WS('', c.name, 'x') " +
			"WHERE c.id >= 1000", "affected 22500 "},
		{"DELETE FROM customer WHERE id >= 1000 ORDER BY id DESC LIMIT 22500", "affected 22500 "},
		{"DELETE FROM rate WHERE id >= 1000", "affected 22500 "},
	} {
		began := time.Now()
		if got := runLine(c, step[0]); !strings.Contains(got, step[1]) {
			t.Errorf("%s: got %s, want %s", step[0], got, step[1])
		}
		t.Logf("%s: %v", step[0], time.Since(began))
	}
	b.checkCopies(t, "large writes")
}

// replayModify checks that the redo record of the second shard reproduces its rows.
func (b *fixture) replayModify(t *testing.T) {
	c, shard := connect(t, b.addr, "shop"), connect(t, b.servers[1].Addr, "shop")
	mustExec(t, shard, "CREATE TABLE _pelorus.kept (statement LONGBLOB)")
	mustExec(t, shard, "CREATE TRIGGER _pelorus.keep AFTER INSERT ON _pelorus.redo FOR EACH ROW "+
		"INSERT INTO kept VALUES (NEW.statement)")
	mustExec(t, shard, "CREATE TEMPORARY TABLE saved SELECT * FROM orders")
	for _, q := range []string{
		"BEGIN", "UPDATE customer SET city = 'first' WHERE id = 1", "UPDATE orders SET qty = RAND() * 1e6",
		"UPDATE IGNORE orders SET id = id + 1", "UPDATE orders SET customer_id = customer_id + 4, id = id + 100",
		"DELETE FROM orders ORDER BY RAND() LIMIT 1", "COMMIT",
	} {
		mustExec(t, c, q)
	}
	mustExec(t, shard, "DROP TRIGGER _pelorus.keep")
	want := runLine(shard, "SELECT * FROM orders")
	_, records, err := shard.QueryAll(t.Context(), "SELECT statement FROM _pelorus.kept")
	if err != nil || len(records) != 1 {
		t.Fatalf("%d redo records: %v", len(records), err)
	}
	statements, err := redo.Unpack(records[0][0])
	if err != nil {
		t.Fatal(err)
	}
	mustExec(t, shard, "DELETE FROM orders")
	mustExec(t, shard, "INSERT INTO orders SELECT * FROM saved")
	for _, st := range statements {
		if st.Kind == redo.CheckOnDelete || st.Kind == redo.CheckOnUpdate { // no SQL
			continue
		}
		for _, q := range append(st.SetupSQL(), string(st.SQL)) {
			mustExec(t, shard, q)
		}
	}
	if got := runLine(shard, "SELECT * FROM orders"); got != want {
		t.Errorf("the replay stored\n%s\nwant\n%s", got, want)
	}
}
