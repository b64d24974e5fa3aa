package batches

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestStatements(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			const config = "keyspaces: [{name: shop, shards: 2, replicas: 0}]\n"
			f := fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			// This database stays on one server, which gets its statements unchanged.
			f.as("root", "").exec("CREATE DATABASE single")
			f.run("session", testSession)
			f.run("keys", testGeneratedKeys)
			f.run("constraints", testConstraints)
			f.run("gateway triggers", testGatewayTriggers)
			f.run("moving rows", testMovingRows)
			f.run("rejected", testRejectedBatch)
			f.run("privileges", testPrivileges)
			f.run("verbs", testVerbs)
			f.run("guards", testGuards)
			f.run("stored code", testStoredCode)
			f.run("orphans", testOrphans)
			f.run("reshard", testReshard)
			f.run("passing shard", testPassingShard)
		})
	}
}

// keyTypes has values that are hard to order or to write as literals, separated by bars.
var keyTypes = []struct{ sql, values string }{
	{"bigint", "-9223372036854775808|-1|0|9007199254740992|9007199254740993|9223372036854775807"},
	{"bigint unsigned", "0|7|9223372036854775808|18446744073709551614|18446744073709551615"},
	{"decimal(30,10)", "-1.5|0|0.0000000001|12345678901234567890.1|12345678901234567890.2"},
	{"varchar(9)", `""|'a'|'B'|'é'|'f '|"it's"|'\\'|'😀'|'z'`},
	{"char(4) CHARSET latin1", `""|'a'|'B'|'ä'|'ÿ'|'€'`},
	{"varbinary(4)", `""|0x00|0x0000|0x27|0x5c|0xff|0x20`},
	{"datetime(6)", "0|'1000-01-01'|'2020-00-00'|'2020-01-01 00:00:00.000001'|'2020-01-01'|'9999-12-31'"},
	{"timestamp(3) NOT NULL DEFAULT '2001-01-01'", "0|'1971-01-01'|'2020-10-25 01:30:00.5'|'2037-01-01'"},
	{"time(1)", "'-838:00:00'|'-00:00:00.5'|0|'09:00:00'|'100:00:00'"},
	{"year", "0|1901|2000|2155"},
	{"enum('z','10','a','2')", "1|2|3|4"},
	{"set('z','a','m')", "0|1|2|5|7"},
	{"bit(10)", "0|1|48|256|1023"},
}

// testGeneratedKeys compares batches on shards with the plain statement on one server.
func testGeneratedKeys(f fixture) {
	for i, first := range keyTypes {
		f.run(strings.Fields(first.sql)[0], func(f fixture) {
			rng := testenv.Rand(f.t)
			pick := func(choices string) string {
				list := strings.Split(choices, "|")
				return list[rng.IntN(len(list))]
			}
			single, second := f.as("root", "single"), keyTypes[(i+rng.IntN(len(keyTypes)))%len(keyTypes)]
			table := fmt.Sprint("k", i)
			create := fmt.Sprintf("CREATE TABLE %s (a %s, b %s, id int, n int, PRIMARY KEY (a%s, b%s, id))",
				table, first.sql, second.sql, pick("|| DESC"), pick("|| DESC"))
			var rows []string
			for id := range 30 {
				rows = append(rows, fmt.Sprintf("(%s, %s, %d, 0)", pick(first.values), pick(second.values), id))
			}
			placement := pick(" SHARD BY (id)| SHARD BY (id)|")
			settings := fmt.Sprintf("SET NAMES %s, time_zone = '%s', sql_mode = %s, div_precision_increment = 0",
				pick("utf8mb4|latin1"), pick("+00:00|-07:30"), pick("DEFAULT|'ANSI,NO_BACKSLASH_ESCAPES'"))
			f.t.Log(create, placement, settings)
			insert := "INSERT INTO " + table + " VALUES " + strings.Join(rows, ", ")
			f.exec(`SET sql_mode = ""`, create+placement, insert, settings)
			single.exec(`SET sql_mode = ""`, create, insert, settings)
			for _, statement := range []string{
				"UPDATE " + table + " x SET n = n + 1",
				"UPDATE " + table + " SET n = n + LENGTH(id / 3) + ('1' || '2') WHERE id % 3 = 0 OR id > 20 -- end",
				"DELETE FROM " + table + " WHERE id % 4 > 0",
			} {
				got, want := f.exec("BATCH "+pick("LIMIT 1 |LIMIT 4 |LIMIT 7 ")+statement), single.exec(statement)
				if got != want {
					f.t.Errorf("%s has affected %d rows, want %d", statement, got, want)
				}
				f.want("SELECT id, n FROM "+table, single.rows("SELECT id, n FROM "+table))
			}
		})
	}
}

func testSession(f fixture) {
	f.exec("CREATE TABLE s (id int PRIMARY KEY, at datetime(6), v varchar(3)) SHARD BY (id)",
		"BATCH DELETE FROM s", "INSERT INTO s (id) VALUES "+tuples(1000, "(%d)"),
		"SET NAMES latin1, time_zone = '+09:00'", "BATCH UPDATE s SET at = NOW(6), v = '\xe9'")
	f.want("SELECT ROW_COUNT()", "1000")
	f.want("SELECT COUNT(*), HEX(v), at > UTC_TIMESTAMP() + INTERVAL 8 HOUR FROM s GROUP BY at, v", "1000 C3A9 1")
	// The gateway's own warning about each batch must not be counted.
	f.command("queries rule set notice --user root --no-scatter --warn-only")
	f.exec("BATCH ON s.id LIMIT 2 UPDATE IGNORE s SET v = 'long' WHERE id <= 3")
	if got := f.rows("SHOW WARNINGS"); !strings.Contains(got, "had 3 warnings") {
		f.t.Errorf("got the warnings %q", got)
	}
	f.command("queries rule delete notice")
	if n, err := f.try("BATCH LIMIT 50 DELETE FROM s WHERE id > ?", 900); n != 100 {
		f.t.Errorf("a prepared statement has deleted %d rows: %v", n, err)
	}
	if got := f.rows("BATCH DRY RUN DELETE FROM s"); !strings.Contains(got, "`id` > ?") {
		f.t.Errorf("the dry run says %q", got)
	}
	f.exec("CREATE TABLE whole (id int PRIMARY KEY)", "INSERT INTO whole VALUES "+tuples(110, "(%d)"),
		"ANALYZE TABLE whole")
	if got := f.rows("BATCH DRY RUN DELETE FROM whole"); !strings.Contains(got, " 110 ") {
		f.t.Errorf("the dry run for 110 rows says %q", got)
	}
	f.fails("BATCH DELETE FROM s WHERE missing = 1", "1054")
	f.fails("BATCH UPDATE s SET id = id + 1000", "PLR2040")
	f.fails("BATCH DELETE FROM s /*! WHERE id = 1 */", "PLR2040")
	f.exec("CREATE TABLE g (a int, id int AS (a + 1) STORED /*!80000 NOT NULL */ UNIQUE)")
	f.fails("BATCH UPDATE g SET a = a + 9", "PLR2040")
	f.exec("DROP TABLE g")
	f.fails("BATCH DROP TABLE s", "PLR2040")
	f.fails("BATCH LIMIT 0 DELETE FROM s", "1064")
	f.exec("BEGIN")
	f.fails("BATCH DELETE FROM s", "PLR2040")
	f.want("SELECT COUNT(*) FROM s", "900")
}

func testGatewayTriggers(f fixture) {
	single := f.as("root", "single")
	for _, table := range []string{
		"sale (id int PRIMARY KEY, n int, edits int)", "audit (id int AUTO_INCREMENT PRIMARY KEY, sale int, n int)",
	} {
		f.exec("CREATE TABLE " + table + " SHARD BY (id)")
		single.exec("CREATE TABLE " + table)
	}
	for prefix, side := range map[string]fixture{"BATCH LIMIT 7 ": f, "": single} {
		side.exec("CREATE TABLE total (id int PRIMARY KEY, n int)", "INSERT INTO total VALUES (1, 0)",
			"INSERT INTO sale VALUES "+tuples(30, "(%d, %[1]d, 0)"),
			"CREATE PROCEDURE note(k int, v int) INSERT INTO audit (sale, n) VALUES (k, v)",
			"CREATE TRIGGER sums AFTER INSERT ON audit FOR EACH ROW UPDATE total x SET x.n = x.n + NEW.n",
			"CREATE TRIGGER edits BEFORE UPDATE ON sale FOR EACH ROW SET NEW.edits = OLD.edits + 1",
			"CREATE TRIGGER changed AFTER UPDATE ON sale FOR EACH ROW CALL note(NEW.id, NEW.n)",
			"CREATE TRIGGER removed AFTER DELETE ON sale FOR EACH ROW CALL note(OLD.id, -OLD.n)")
		updated := side.exec(prefix + "UPDATE sale SET n = n * 2 WHERE n > 10")
		if deleted := side.exec(prefix + "DELETE FROM sale WHERE id % 3 = 0"); updated != 20 || deleted != 10 {
			f.t.Errorf("%q: %d rows are updated and %d deleted, want 20 and 10", prefix, updated, deleted)
		}
	}
	for _, query := range []string{"SELECT * FROM sale", "SELECT sale, n FROM audit", "SELECT n FROM total"} {
		f.want(query, single.rows(query))
	}
	f.fails("BATCH DELETE FROM sale WHERE n < (SELECT n FROM total)", "PLR2040", "reads table total")
	f.exec("CREATE TRIGGER abroad AFTER DELETE ON sale FOR EACH ROW UPDATE single.total SET n = 0")
	f.fails("BATCH DELETE FROM sale", "PLR2040", "another database")
	for _, side := range []fixture{f, single} {
		side.exec("DROP PROCEDURE note", "DROP TABLE sale, audit, total")
	}
}

func testConstraints(f fixture) {
	single := f.as("root", "single")
	for _, table := range [][2]string{
		{"parent (id int PRIMARY KEY, code int UNIQUE)", "id"},
		{"child (id int PRIMARY KEY, p int, o int, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE)", "o"},
		{"log (id int, code int, PRIMARY KEY (id, code))", "id"},
	} {
		f.exec("CREATE TABLE " + table[0] + " SHARD BY (" + table[1] + ")")
		single.exec("CREATE TABLE " + table[0])
	}
	for prefix, side := range map[string]fixture{"BATCH LIMIT 7 ": f, "": single} {
		side.exec("CREATE TRIGGER logs AFTER UPDATE ON parent FOR EACH ROW INSERT INTO log VALUES (NEW.id, NEW.code)",
			"INSERT INTO parent VALUES "+tuples(30, "(%d, %[1]d)"),
			"INSERT INTO child VALUES "+tuples(30, "(%d, 31 - %[1]d, %[1]d)"),
			prefix+"UPDATE parent SET code = code + 100",
			prefix+"UPDATE child SET o = o + (SELECT code FROM parent WHERE parent.id = child.p) * id",
			prefix+"DELETE FROM parent WHERE id % 3 = 0")
	}
	for _, rest := range []string{"parent", "child", "log", "parent WHERE code = 104", "child WHERE id = 5"} {
		f.want("SELECT * FROM "+rest, single.rows("SELECT * FROM "+rest))
	}
	f.fails("BATCH DELETE FROM parent WHERE id < (SELECT COUNT(*) FROM child)", "PLR2040")
	f.command("verify --wait shop")
}

// testMovingRows has a client move rows between the shards throughout.
func testMovingRows(f fixture) {
	const rows = 3000
	f.exec("CREATE TABLE w (id int PRIMARY KEY, owner int NOT NULL, n int) SHARD BY (owner)",
		"INSERT INTO w VALUES "+tuples(rows, "(%d, %[1]d, 0)"))
	mover, rng := f.as("root", "shop"), testenv.Rand(f.t)
	for i, level := range []string{"REPEATABLE READ", "READ COMMITTED"} {
		f.exec("SET SESSION TRANSACTION ISOLATION LEVEL " + level)
		done := make(chan error, 1)
		go func() {
			_, err := f.try("BATCH LIMIT 100 UPDATE w SET n = n + 1")
			done <- err
		}()
		for moves := 0; len(done) == 0 || moves == 0; {
			// A move can be the victim of a deadlock.
			_, err := mover.try(fmt.Sprint("UPDATE w SET owner = owner + 1 WHERE id = ", rng.IntN(rows)))
			if err == nil {
				moves++
			} else if len(done) > 0 {
				f.wantError(err, "1213")
				break
			}
		}
		f.must(<-done)
		f.want(histogram("w"), fmt.Sprint(i+1, rows))
	}
}

func testRejectedBatch(f fixture) {
	f.counters("r")
	f.exec("CREATE TABLE holder (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES r (id)) SHARD BY (id)",
		"INSERT INTO holder VALUES (25)", "UPDATE r SET n = 2147483647 WHERE id = 35")
	f.fails(increment("r"), "1264", "PLR2041", "30 rows", "resume")
	f.exec("UPDATE r SET n = 0 WHERE id = 35")
	f.command("workflow resume", f.open()...)
	f.awaitEnd()
	f.want(histogram("r"), eachOnce)
	f.fails("BATCH LIMIT 10 DELETE FROM r", "1451", "has failed", "20 rows")
	f.want(histogram("r"), "1 80")
}

func testPrivileges(f fixture) {
	f.counters("p")
	f.exec("CREATE USER ann", "GRANT SELECT, UPDATE ON shop.p TO ann", "CREATE USER bob",
		"GRANT SELECT ON shop.* TO bob")
	f.as("bob", "shop").fails(increment("p"), "1142")
	f.as("ann", "shop").fails("BATCH DELETE FROM p", "1142")
	f.as("ann", "shop").fails("BATCH UPDATE p SET n = (SELECT 1 FROM secret)", "1142")
	release, result := f.halfway("ann", "p")
	f.exec("REVOKE UPDATE ON shop.p FROM ann")
	release()
	f.wantError(<-result, "1142", "50 rows")
	f.exec("DROP USER ann", "CREATE USER ann", "GRANT ALL ON shop.* TO ann")
	id := f.open()[0]
	_, _ = f.Try("workflow", "resume", id) // it fails if it sees the refusal
	f.WaitFor("the refusal of the namesake", func() error {
		if out, _ := f.Try("workflow", "show", id); !strings.Contains(out, "log in as ann") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
	f.command("workflow cancel --wait", id)
	f.want(histogram("p"), "0 50; 1 50")
	if out := f.command("security audit list --cluster"); !strings.Contains(out, "BATCH UPDATE") {
		f.t.Errorf("the audit log has only %s", out)
	}
	digest := digests.NewShape([]byte("DELETE FROM p"), parse.Mode{}).ID
	f.command(fmt.Sprintf("queries rule set keep --block --digest %016x", digest))
	f.fails("BATCH DELETE FROM p", "PLR1540")
}

func testVerbs(f fixture) {
	f.counters("v")
	release, result := f.halfway("root", "v")
	f.fails(increment("v"), "already running")
	f.command("workflow cancel --wait", f.open()...)
	release()
	f.wantError(<-result, "canceled", "50 rows")
	f.want(histogram("v"), "0 50; 1 50")

	f.exec("UPDATE v SET n = 0")
	release, result = f.halfway("root", "v")
	f.command("workflow pause --wait", f.open()...)
	release()
	for _, statement := range []string{
		"ALTER TABLE v DROP PRIMARY KEY, ADD PRIMARY KEY (owner, id)", "ALTER TABLE v MODIFY id bigint",
		"CREATE TRIGGER shifts BEFORE UPDATE ON v FOR EACH ROW SET NEW.id = 1",
	} {
		f.fails(statement, "batched statement")
	}
	f.exec("ALTER TABLE v ADD note int")
	// This fakes a failover that loses commits.
	_, err := f.QueryServer(f.PrimaryServers()[1], "UPDATE _pelorus.batch SET progress = ''")
	f.must(err)
	_, _ = f.Try("workflow", "resume", f.open()[0]) // it fails if it sees the refusal
	f.wantError(<-result, "has failed", "lost committed batches", "up to the start", "may be done too")
	f.want(histogram("v"), "0 50; 1 50")

	// One shard claims that the rows up to 90 are done, which the others would then skip.
	f.exec("UPDATE v SET n = 0")
	release, result = f.halfway("root", "v")
	f.command("workflow pause --wait", f.open()...)
	release()
	forged := batchdml.Encode(&batchv1.Position{
		Batches: new(uint64(99)), AffectedRows: new(uint64(90)), After: [][]byte{[]byte("90")},
	}, []byte("a guess"))
	_, err = f.QueryServer(f.PrimaryServers()[1], fmt.Sprintf("UPDATE _pelorus.batch SET progress = x'%x'", forged))
	f.must(err)
	_, _ = f.Try("workflow", "resume", f.open()[0]) // it fails if it sees the refusal
	f.wantError(<-result, "has failed", "a position that Pelorus has not stored")
	f.want(histogram("v"), "0 50; 1 50")
}

func testGuards(f fixture) {
	f.counters("u")
	f.exec("CREATE VIEW renamed AS SELECT id AS k FROM u")
	release, result := f.halfway("root", "u")
	f.exec("KILL QUERY " + f.rows("SELECT id FROM information_schema.processlist WHERE info LIKE 'BATCH LIMIT%'"))
	f.wantError(<-result, "is paused", "may be low")
	release()
	for _, statement := range []string{
		"UPDATE u SET id = 99 WHERE id = 1", "INSERT INTO u VALUES (1, 1, 0) ON DUPLICATE KEY UPDATE id = 200",
		"UPDATE renamed SET k = 200 WHERE k = 1",
		"DROP TABLE u", "RENAME TABLE u TO old", "ALTER TABLE u RENAME old", "TRUNCATE u",
	} {
		f.fails(statement, "batched statement")
	}
	out, err := f.Try("schema", "apply", "shop", "--sql", "RENAME TABLE u TO old")
	f.wantError(fmt.Errorf("%s: %w", out, err), "exit status", "batched statement")
	const save = "UPDATE u SET id = ?, n = 1 WHERE id = ? AND owner = 1"
	_, err = f.try(save, 200, 1)
	f.wantError(err, "batched statement")
	_, err = f.try(save, 1, 1)
	f.must(err)
	f.exec("INSERT INTO u VALUES (1, 1, 0) ON DUPLICATE KEY UPDATE id = VALUES(id)")
	f.want(histogram("u"), "0 50; 1 50")
	f.command("workflow resume", f.open()...)
	f.awaitEnd()
	f.want(histogram("u"), eachOnce)
	f.exec("BATCH UPDATE u SET n = 0", "UPDATE u SET id = 200 WHERE id = 1", "DROP VIEW renamed", "DROP TABLE u")

	single := f.as("root", "single")
	single.exec("CREATE TABLE u (id int PRIMARY KEY, n int)", "CREATE PROCEDURE shift() UPDATE u SET n = 1, u.id = 5")
	single.fails("BATCH UPDATE u SET n = n + 1", "PLR2040", "shift")
}

// testReshard moves rows and replaces all shards while the statement cannot notice.
func testReshard(f fixture) {
	f.counters("m")
	release, result := f.halfway("root", "m")
	f.command("workflow pause --wait", f.open()...)
	release()
	f.exec("UPDATE m SET owner = owner + 1000")
	f.command("local add-shards shop - --replicas=0 --dir", f.Dir)
	f.command("reshard create --wait --source-shards=-80,80- --target-shards=- shop.merge")
	for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic", "complete"} {
		f.command("workflow " + verb + " --wait shop.merge")
	}
	f.command("workflow resume", f.open()...)
	f.must(<-result)
	f.want(histogram("m"), eachOnce)
}

// testPassingShard has a shard come, fail over and go within one pause.
func testPassingShard(f fixture) {
	f.counters("l")
	f.exec("UPDATE l SET n = 2147483647 WHERE id = 35")
	f.fails(increment("l"), "1264", "30 rows")
	f.exec("UPDATE l SET n = 0 WHERE id = 35")
	f.command("local add-shards shop c0- --replicas=1 --dir", f.Dir)
	f.command("reparent emergency shop/c0- --force")
	f.command("shard delete shop/c0- --recursive --force")
	id := f.open()[0]
	_, _ = f.Try("workflow", "resume", id) // it fails if it sees the refusal
	f.WaitFor("the refusal", func() error {
		if out, _ := f.Try("workflow", "show", id); !strings.Contains(out, "a failover of shard c0-") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
	f.awaitEnd()
	// The loss does not concern a later statement.
	f.exec(increment("l"))
	f.want(histogram("l"), "1 70; 2 30")
}

func testStoredCode(f fixture) {
	const daily = " ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO "
	const dynamic = "CREATE PROCEDURE dyn() BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END"
	f.exec("CREATE DATABASE own", "CREATE DATABASE other")
	f.command("database move other --beside own --wait")
	own := f.as("root", "own")
	own.exec("CREATE TABLE e (id int PRIMARY KEY, n int)", "CREATE TABLE log (id int PRIMARY KEY)",
		"INSERT INTO e VALUES "+tuples(100, "(%d, 0)"), dynamic, "CREATE PROCEDURE cleanup() TRUNCATE log",
		"CREATE EVENT unrelated"+daily+"CALL cleanup()",
		"CREATE EVENT harmless"+daily+"UPDATE e SET n = 0 WHERE id = 0")
	for _, c := range [][2]string{
		{"EVENT own.bad", daily + "UPDATE e SET id = id + 100"},
		{"EVENT own.bad", daily + "CALL dyn()"},
		{"PROCEDURE own.bad", "() TRUNCATE e"},
		{"PROCEDURE other.bad", "() UPDATE own.e SET id = id + 100"},
		{"VIEW other.bad", " AS SELECT id AS k FROM own.e"},
	} {
		own.exec("CREATE " + c[0] + c[1])
		own.fails(increment("e"), "PLR2040", ".bad")
		own.exec("DROP " + c[0])
	}

	// The overflow stops the statement with its barrier raised.
	own.exec("UPDATE e SET n = 2147483647 WHERE id = 35")
	own.fails(increment("e"), "1264", "30 rows")
	for _, statement := range []string{
		"CALL dyn()", "CREATE EVENT bad" + daily + "CALL dyn()", "CREATE PROCEDURE bad() TRUNCATE e",
		"ALTER TABLE e MODIFY id bigint", "CREATE TRIGGER bad BEFORE UPDATE ON e FOR EACH ROW SET NEW.id = 1",
	} {
		own.fails(statement, "batched statement")
		out, err := f.Try("schema", "apply", "own", "--sql", statement)
		f.wantError(fmt.Errorf("%s: %w", out, err), "exit status", "batched statement")
	}
	f.as("root", "other").fails("CREATE PROCEDURE bad() UPDATE own.e SET id = 0", "batched statement")
	f.command("schema apply own --sql", "ALTER TABLE e ADD note int")
	own.exec("CALL cleanup()", "UPDATE e SET n = 0 WHERE id = 35")
	f.command("workflow resume", f.open()...)
	f.awaitEnd()
	own.want(histogram("e"), eachOnce)
	own.exec("CALL dyn()", "DROP PROCEDURE dyn")
	f.exec("DROP DATABASE other", "DROP DATABASE own")
}
