package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// codeFromOtherDatabases checks that no server runs a gateway's routine, or skips its trigger, for
// a statement in a compact database.
func (b *fixture) codeFromOtherDatabases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b.addDatabase(t, "wide", "code", 0x10, `{"sharded": true}`)
	b.addDatabase(t, "near", "code", 0x10, `{"sharded": false}`)
	wide, near := connect(t, b.addr, "wide"), connect(t, b.addr, "near")
	expectAll(t, wide, "CREATE TABLE t (id int PRIMARY KEY, n int) SHARD BY (id)",
		"INSERT INTO t VALUES (1, 0), (4, 0)",
		"CREATE TABLE home (id int PRIMARY KEY)",
		"CREATE FUNCTION total() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM t)")
	expectAll(t, near, "CREATE PROCEDURE echo(x int) SET @x = x", "CALL echo(wide.total())", "SELECT @x => 2",
		"CREATE TABLE copied SELECT 1 id, wide.total() x", "SELECT x FROM copied => 2",
		"CREATE TEMPORARY TABLE brief SELECT 1 id, wide.total() x", "SELECT x FROM brief => 2",
		"UPDATE brief SET x = x + wide.total()", "SELECT x FROM brief => 4", "DROP TEMPORARY TABLE brief",
		"CREATE VIEW v AS SELECT wide.total() x", "1235 SELECT * FROM v",
		"CREATE FUNCTION f() RETURNS int READS SQL DATA RETURN wide.total()", "1235 SELECT f()",
		"CREATE PROCEDURE counts() SET @x = 10 * wide.total()", "CALL counts()", "SELECT @x => 20",
		"CREATE PROCEDURE adds(i int) INSERT INTO wide.home VALUES (i)", "CALL adds(1)",
		"CREATE FUNCTION lists() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM wide.home)")
	expectAll(t, wide, "CREATE TRIGGER added AFTER INSERT ON home FOR EACH ROW UPDATE t SET n = n + 1")
	expectAll(t, near, "CALL adds(2)", "SELECT SUM(n) FROM wide.t => 2", "SELECT lists() => 2")
	b.eventSkipsNoTrigger(t)
	if b.flavor != "mysql" {
		expectAll(t, near, "BEGIN NOT ATOMIC INSERT INTO wide.home VALUES (3); END", "SELECT SUM(n) FROM wide.t => 4")
	}
}

// functionsOfCompactDatabase has writes call functions that only one of their shards has.
func (b *fixture) functionsOfCompactDatabase(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b.addDatabase(t, "tools", "code", 0x10, `{"sharded": false}`)
	b.addDatabase(t, "apart", "code", 0x90, `{"sharded": false}`)
	expectAll(t, connect(t, b.addr, "tools"), "CREATE TABLE rate (k int PRIMARY KEY, n int)",
		"INSERT INTO rate VALUES (1, 10), (4, 40)",
		"CREATE FUNCTION twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n",
		"CREATE FUNCTION rate_of(p int) RETURNS int READS SQL DATA RETURN (SELECT n FROM rate WHERE k = p)")
	for database, placement := range map[string]string{"code": " SHARD BY (id)", "apart": ""} {
		c := connect(t, b.addr, database)
		const sum = "SELECT SUM(n) FROM rated => "
		expectAll(t, c, "CREATE TABLE rated (id int PRIMARY KEY, n int)"+placement,
			"INSERT INTO rated VALUES (1, tools.twice(1))", "INSERT INTO rated VALUES (4, tools.twice(2))", sum+"6",
			"UPDATE rated SET n = n + tools.rate_of(id)", sum+"56",
			"INSERT INTO rated VALUES (1, 0), (4, 0) ON DUPLICATE KEY UPDATE n = tools.twice(n)", sum+"112",
			"DELETE FROM rated WHERE n > tools.twice(20)", sum+"24")
		// Any shard may be asked to describe the statement.
		for id := 5; id < 9; id++ {
			statement, err := c.Prepare(t.Context(), "INSERT INTO rated VALUES (?, tools.twice(tools.rate_of(?)))")
			if err != nil {
				t.Fatalf("prepare in %s: %v", database, err)
			}
			statement.Close(t.Context())
			expectAll(t, c, "PREPARE s FROM 'INSERT INTO rated VALUES (?, tools.twice(tools.rate_of(?)))'",
				fmt.Sprint("SET @k = 1, @id = ", id), "EXECUTE s USING @id, @k")
		}
		expectAll(t, c, sum+"104",
			"PREPARE s FROM 'UPDATE rated SET n = tools.twice((SELECT MAX(k) FROM tools.rate WHERE n > ?))'",
			"EXECUTE s USING @k", sum+"40",
			"SET sql_safe_updates = 1", "1235 UPDATE rated SET n = tools.twice(n) WHERE id = 1")
	}
	// The server of a compact database lacks the function, and the handler would hide that.
	expectAll(t, connect(t, b.addr, "apart"), "CREATE TRIGGER hides BEFORE INSERT ON rated FOR EACH ROW BEGIN "+
		"DECLARE tools int; DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; SET NEW.n = tools.twice(1); END",
		"1235 INSERT INTO rated VALUES (20, 0)")
	// The gateway runs the stored code that calls such a function.
	expectAll(t, connect(t, b.addr, "code"), "CREATE TABLE rented (id int PRIMARY KEY, n int) SHARD BY (id)",
		"CREATE TRIGGER prices BEFORE INSERT ON rented FOR EACH ROW SET NEW.n = tools.rate_of(NEW.id)",
		"INSERT INTO rented VALUES (1, 0)", "INSERT INTO rented VALUES (4, 0)", "SELECT SUM(n) FROM rented => 50",
		"CREATE PROCEDURE reprice(i int) UPDATE rented SET n = tools.twice(n) WHERE id = i",
		"CALL reprice(1)", "CALL reprice(4)", "SELECT SUM(n) FROM rented => 100",
		"1235 CREATE VIEW doubled AS SELECT tools.twice(id) AS n FROM rented",
		"CREATE TABLE loaned (id int PRIMARY KEY)", "INSERT INTO loaned VALUES (2), (3), (8)",
		"DELETE FROM loaned WHERE id IN (SELECT tools.twice(id) FROM rented)", "SELECT SUM(id) FROM loaned => 3")
}

// codeOfOtherKeyspace checks that no handler hides the error of a server which lacks a database.
func (b *fixture) codeOfOtherKeyspace(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const (
		handler = " BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET @n = -1; "
		trigger = "CREATE TRIGGER copies BEFORE INSERT ON copied FOR EACH ROW" + handler +
			"SET NEW.n = remote.five(); END"
		procedure = "CREATE PROCEDURE counts_remote()" + handler + "SELECT COUNT(*) INTO @n FROM remote.listed; END"
	)
	// Only the second server has this database, and only the first has keyspace main.
	b.addDatabase(t, "local", "code", 0x90, `{"sharded": false}`)
	local := connect(t, b.addr, "local")
	// This code is older than the database that it names, so its definition cannot be refused.
	expectAll(t, local, "CREATE TABLE copied (id int PRIMARY KEY, n int)", trigger, procedure,
		"CREATE PROCEDURE drops_remote()"+handler+"DROP TABLE IF EXISTS remote.dropped; END",
		"CREATE FUNCTION reads_view() RETURNS int READS SQL DATA"+handler+
			"SET @n = (SELECT n FROM far.v); RETURN @n; END",
		"CALL counts_remote()", "SELECT @n => -1", "INSERT INTO copied VALUES (1, 0)")
	b.addDatabase(t, "remote", "main", 0x10, `{"sharded": false}`)
	expectAll(t, connect(t, b.addr, "remote"), "CREATE TABLE listed (id int PRIMARY KEY)",
		"CREATE TABLE dropped (id int PRIMARY KEY)", "INSERT INTO listed VALUES (1), (2)",
		"CREATE FUNCTION five() RETURNS int DETERMINISTIC RETURN 5")
	b.addDatabase(t, "far", "code", 0x10, `{"sharded": false}`)
	expectAll(t, connect(t, b.addr, "far"), "CREATE VIEW v AS SELECT 5 AS n")
	expectAll(t, local, "1235 SELECT reads_view()", "CALL drops_remote()", "1146 SELECT * FROM remote.dropped")
	b.file = "3\t0\n"
	expectAll(t, b.dialWithLocalFile(t, b.addr, "local"), "1235 "+loadSQL("copied", ""))

	expectAll(t, local, "CALL counts_remote()", "SELECT @n => 2", "1235 INSERT INTO copied VALUES (2, 0)",
		"CREATE PROCEDURE finds(d text) SELECT COUNT(*) INTO @n FROM information_schema.TABLES WHERE TABLE_SCHEMA = d",
		"CALL finds('remote')", "SELECT @n => 1",
		"DROP TRIGGER copies", "1235 "+trigger, "INSERT INTO copied VALUES (2, remote.five())",
		"CREATE PROCEDURE counts_any(name text)"+handler+"SET @q = CONCAT('SELECT COUNT(*) INTO @n FROM ', name); "+
			"PREPARE s FROM @q; EXECUTE s; END",
		"SET @n = 0", "CALL counts_any('remote.listed')", "SELECT @n => 2",
		"CREATE PROCEDURE calls(name text) BEGIN SET @q = CONCAT('CALL ', name); PREPARE s FROM @q; EXECUTE s; END",
		"SET @n = 0", "CALL calls('counts_remote')", "SELECT @n => 2")
	// A server's information_schema lacks that database without any error.
	const (
		count    = " (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = "
		counting = "CREATE TRIGGER tallies BEFORE INSERT ON tallied FOR EACH ROW SET NEW.n =" + count
	)
	expectAll(t, local, "CREATE FUNCTION tables_in(d text) RETURNS int READS SQL DATA RETURN"+count+"d)",
		"1227 SELECT tables_in('remote')", "INSERT INTO copied VALUES (7, tables_in('local'))",
		"SELECT n FROM copied WHERE id = 7 => 1",
		"CREATE VIEW afar AS SELECT"+count+"'remote') AS n", "1235 SELECT n FROM afar", "DROP VIEW afar",
		"CREATE TABLE tallied (id int PRIMARY KEY, n int)", counting+"'remote')",
		"1235 INSERT INTO tallied VALUES (1, 0)", "DROP TRIGGER tallies", counting+"DATABASE())",
		"INSERT INTO tallied VALUES (1, 0)", "SELECT n FROM tallied => 2")
	expectAll(t, connect(t, b.addr, "code"), "CREATE TABLE tallied (id int PRIMARY KEY, n int) SHARD BY (id)",
		counting+"'local')", "INSERT INTO tallied VALUES (1, 0), (4, 0)", "SELECT SUM(n) FROM tallied => 4",
		"CREATE FUNCTION tables_in(d text) RETURNS int READS SQL DATA RETURN"+count+"d)",
		"SELECT tables_in('local') => 2", "DROP FUNCTION tables_in", "DROP TABLE tallied")
	// In a spread database, the gateway fires the trigger.
	expectAll(t, connect(t, b.addr, "code"), "CREATE TABLE copied (id int PRIMARY KEY, n int) SHARD BY (id)", trigger,
		"INSERT INTO copied VALUES (1, 0), (4, 0)", "SELECT SUM(n) FROM copied => 10")
}

// writesOfMetadata has each kind of write read information_schema for a database that the server of
// its table lacks.
func (b *fixture) writesOfMetadata(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const (
		tables = " FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'described'"
		count  = "(SELECT COUNT(*)" + tables + ")"
		sum    = "SELECT SUM(n) FROM $t => "
	)
	b.addDatabase(t, "described", "main", 0x10, `{"sharded": false}`)
	b.addDatabase(t, "lister", "code", 0x90, `{"sharded": false}`)
	expectAll(t, connect(t, b.addr, "described"), "CREATE TABLE a (id int PRIMARY KEY)", "CREATE TABLE b LIKE a")
	for i, c := range []struct{ database, placement string }{{"lister", ""}, {"code", ""}, {"code", " SHARD BY (id)"}} {
		conn := connect(t, b.addr, c.database)
		for _, step := range []string{
			"CREATE TABLE $t (id int PRIMARY KEY, n int, name varchar(64) COLLATE utf8mb3_bin)" + c.placement,
			"INSERT INTO $t SELECT 4, COUNT(*), 'a'" + tables, sum + "2",
			"INSERT INTO $t VALUES (1, " + count + ", 'b')", sum + "4",
			"INSERT INTO $t SET id = 6, name = 'gone', n = " + count, sum + "6",
			"UPDATE $t SET n = n + " + count + " WHERE id = 4", sum + "8",
			"UPDATE $t SET n = n + " + count, sum + "14",
			"DELETE FROM $t WHERE name NOT IN (SELECT TABLE_NAME COLLATE utf8mb3_bin" + tables + ")", sum + "10",
			"UPDATE $t JOIN information_schema.TABLES i ON i.TABLE_NAME COLLATE utf8mb3_bin = name " +
				"SET n = 1 WHERE TABLE_SCHEMA = 'described'", sum + "2",
			"INSERT INTO $t VALUES (4, 0, '') ON DUPLICATE KEY UPDATE n = " + count, sum + "3",
			"REPLACE INTO $t SELECT id, " + count + ", name FROM $t", sum + "4",
			"SET @n = " + count, "SELECT @n => 2", "DO @m := " + count, "SELECT @m => 2",
			"CREATE PROCEDURE $t_fill() INSERT INTO $t SELECT 8, COUNT(*), ''" + tables, "CALL $t_fill()", sum + "6",
			"CREATE PROCEDURE $t_echo(x int) SET @x = x", "1235 CALL $t_echo(" + count + ")",
			"CREATE TABLE $t_copy SELECT TABLE_NAME" + tables, "SELECT COUNT(*) FROM $t_copy => 2",
			"CREATE TEMPORARY TABLE $t_brief SELECT TABLE_NAME" + tables, "SELECT COUNT(*) FROM $t_brief => 2",
			"INSERT INTO $t_brief SELECT TABLE_NAME" + tables, "SELECT COUNT(*) FROM $t_brief => 4",
			"CREATE TEMPORARY TABLE $t_keyed (id int PRIMARY KEY, n int)", "INSERT INTO $t_keyed VALUES (1, 0)",
			"UPDATE $t_keyed SET n = " + count, "SELECT n FROM $t_keyed => 2",
			"DELETE FROM $t_keyed WHERE n = (SELECT COUNT(*) + 2 FROM described.a)",
			"SELECT COUNT(*) FROM $t_keyed => 0",
			"SET @d = DATABASE()",
			"UPDATE $t SET n = (SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = @d)", sum + "3",
			"UPDATE $t SET n = (SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = '_pelorus')",
			sum + "0",
			"1235 SHOW TABLES WHERE " + count,
		} {
			expectAll(t, conn, strings.ReplaceAll(step, "$t", fmt.Sprint("listing", i)))
		}
	}
	b.file = "9\n"
	expectAll(t, b.dialWithLocalFile(t, b.addr, "lister"), "1235 "+loadSQL("listing0", "(id) SET n = "+count))
}

// sequenceOfOtherDatabase uses a sequence from a database with another home. The copy of the
// sequence there would start at 1 again, so each use must continue the count or be refused.
func (b *fixture) sequenceOfOtherDatabase(t *testing.T) {
	if b.flavor == "mysql" {
		t.Skip("MySQL has no sequences")
	}
	b.addDatabase(t, "issuer", "code", 0x90, `{"sharded": true}`)
	b.addDatabase(t, "taker", "code", 0x10, `{"sharded": true}`)
	issuer, taker := connect(t, b.addr, "issuer"), connect(t, b.addr, "taker")
	expectAll(t, issuer, "CREATE SEQUENCE s NOCACHE", "SELECT NEXTVAL(s) => 1",
		"CREATE TABLE own (id int DEFAULT NEXTVAL(s), v int)",
		"CREATE TABLE spread (v int PRIMARY KEY) SHARD BY (v) SELECT id, v FROM own",
		"1235 INSERT INTO spread (v) VALUES (1)")
	expectAll(t, taker,
		"CREATE PROCEDURE p() SET @id = NEXTVAL(issuer.s)", "CALL p()", "SELECT @id => 2",
		"CREATE FUNCTION f() RETURNS int RETURN NEXT VALUE FOR issuer.s", "SELECT f() => 3",
		"CREATE TABLE fired (id int)",
		"CREATE TRIGGER numbers BEFORE INSERT ON fired FOR EACH ROW SET NEW.id = NEXTVAL(issuer.s)",
		"INSERT INTO fired VALUES (0)", "SELECT id FROM fired => 4",
		"CREATE VIEW v AS SELECT NEXTVAL(issuer.s) AS id", "1235 SELECT id FROM v",
		"CREATE TABLE filled (id int DEFAULT NEXTVAL(issuer.s), v int)",
		"1235 INSERT INTO filled (v) VALUES (1)", "INSERT INTO filled VALUES (0, 1)",
		"1235 SELECT DEFAULT(id) FROM issuer.own JOIN fired USING (id)",
		"1235 SELECT DEFAULT(k) FROM (SELECT id AS k FROM filled) AS d",
		"1235 ALTER TABLE filled ADD c int DEFAULT (DEFAULT(id))",
		"CREATE PROCEDURE reads_default() SELECT DEFAULT(id) FROM filled", "1235 CALL reads_default()",
		"CREATE PROCEDURE copies_own() CREATE TEMPORARY TABLE brief LIKE filled", "1235 CALL copies_own()",
		"1235 CREATE TEMPORARY TABLE brief LIKE issuer.own",
		"1235 CREATE TEMPORARY TABLE brief SELECT * FROM issuer.own",
		"1235 CREATE TEMPORARY TABLE brief SELECT NEXTVAL(issuer.s) AS id",
		"1235 CREATE TEMPORARY TABLE brief (id int DEFAULT NEXTVAL(issuer.s))",
		"CREATE PROCEDURE copies() CREATE TEMPORARY TABLE brief LIKE issuer.own", "1235 CALL copies()",
		"SELECT NEXTVAL(issuer.s) => 5")
}

// eventSkipsNoTrigger has an event write a table with an inert trigger, through a procedure. A
// selected shard gets the event as it is, so the server runs it.
func (b *fixture) eventSkipsNoTrigger(t *testing.T) {
	for i := range b.servers {
		server := connect(t, b.servers[i].Addr, "")
		mustExec(t, server, "SET GLOBAL event_scheduler = ON")
		defer mustExec(t, server, "SET GLOBAL event_scheduler = OFF")
	}
	c := connect(t, b.addr, "near")
	expectAll(t, c, "CREATE TABLE outcome (failed int PRIMARY KEY)")
	expectAll(t, b.dialHome(t, "near"),
		"CREATE EVENT e ON SCHEDULE AT NOW() DO BEGIN DECLARE failed int DEFAULT 0; "+
			"DECLARE CONTINUE HANDLER FOR 1644 SET failed = 1; CALL adds(9); INSERT INTO outcome VALUES (failed); END")
	awaitCatalog(t, "the event", func() bool {
		_, rows, _ := c.QueryAll(t.Context(), "SELECT 1 FROM outcome")
		return len(rows) > 0
	})
	expectAll(t, c, "SELECT failed FROM outcome => 1", "SELECT COUNT(*) FROM wide.home WHERE id = 9 => 0")
}

// codeOnRepeatedKeys checks the triggers of a table whose primary key is unique only on each shard.
func (b *fixture) codeOnRepeatedKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b.addDatabase(t, "loose", "code", 0x10, `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
		"t": {"column_vindexes": [{"column": "k", "name": "hash"}], "shard_local": ["unique_keys"]}}}`)
	expectAll(t, connect(t, b.addr, "loose"), "CREATE TABLE t (id int PRIMARY KEY, k int, v int)",
		"CREATE TABLE log (k int PRIMARY KEY)", "INSERT INTO t VALUES (1, 1, 0), (1, 4, 0)",
		"CREATE TRIGGER changed AFTER UPDATE ON t FOR EACH ROW INSERT INTO log VALUES (OLD.k)",
		"CREATE TRIGGER deleted AFTER DELETE ON t FOR EACH ROW DELETE FROM log WHERE k = OLD.k",
		"UPDATE t SET v = 5 WHERE k = 4", "SELECT SUM(v) FROM t => 5",
		"DELETE FROM t WHERE k = 1", "SELECT SUM(k) FROM t => 4")
}

// codeInOldSnapshot checks that a function in a write reads the latest rows, as on a server.
func (b *fixture) codeInOldSnapshot(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := connect(t, b.addr, "code")
	expectAll(t, c, "CREATE TABLE priced (id int PRIMARY KEY, v int) SHARD BY (id)", "INSERT INTO priced VALUES (4, 0)",
		"CREATE TABLE rate (id int PRIMARY KEY, n int)", "INSERT INTO rate VALUES (1, 1)",
		"CREATE FUNCTION current_rate() RETURNS int READS SQL DATA RETURN (SELECT n FROM rate)",
		"CREATE TRIGGER priced_up BEFORE UPDATE ON priced FOR EACH ROW SET NEW.v = NEW.v + 100 * current_rate()",
		"BEGIN", "SELECT n FROM rate => 1")
	expectAll(t, connect(t, b.addr, "code"), "UPDATE rate SET n = 2")
	expectAll(t, c, "UPDATE priced SET v = current_rate()", "COMMIT", "SELECT v FROM priced => 202")
}

// functionsLockInWrites checks the statements whose rows or values the gateway selects with a
// query. There, a server would let functions, views and subqueries read an old snapshot.
func (b *fixture) functionsLockInWrites(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c, other := connect(t, b.addr, "code"), connect(t, b.addr, "code")
	const function = "CREATE FUNCTION %s RETURNS int READS SQL DATA %s"
	expectAll(t, c, "CREATE TABLE buyer (id int PRIMARY KEY, total int) SHARD BY (id)",
		"CREATE TABLE purchase (who int, amount int, flag int, PRIMARY KEY (who, amount)) SHARD BY (who)",
		"CREATE TABLE bill (id int PRIMARY KEY, total int) SHARD BY (id)",
		"CREATE TABLE tax (k int PRIMARY KEY, n int) SHARD BY REFERENCE", "INSERT INTO tax VALUES (1, 0)",
		"CREATE VIEW balance AS SELECT who, SUM(amount) AS spent FROM purchase GROUP BY who",
		fmt.Sprintf(function, "spent(p int)", "RETURN (SELECT COALESCE(SUM(amount), 0) FROM purchase WHERE who = p)"),
		fmt.Sprintf(function, "tax_rate()", "RETURN (SELECT n FROM tax WHERE k = 1)"),
		fmt.Sprintf(function, "has_spent(p int)", "BEGIN DECLARE n int; SELECT spent(p) INTO n; RETURN n > 0; END"),
		fmt.Sprintf(function, "balance_of(p int)", "RETURN (SELECT spent FROM balance WHERE who = p)"),
		fmt.Sprintf(function, "largest(p int)", "RETURN (WITH RECURSIVE r (n) AS (SELECT amount FROM purchase "+
			"WHERE who = p UNION ALL SELECT n + 1 FROM r WHERE n < 0) SELECT MAX(n) FROM r)"),
		"CREATE VIEW spending AS SELECT id, spent(id) AS spent FROM buyer",
		"CREATE PROCEDURE count_buyers() BEGIN DECLARE n int DEFAULT (SELECT COUNT(*) FROM buyer "+
			"WHERE spent(id) > 0); INSERT INTO bill VALUES (1, n); END",
		"INSERT INTO buyer VALUES (1, 0), (4, 0)")
	const billed, buyers = "SELECT SUM(total) FROM bill => ", "SELECT CONCAT(COUNT(*), ':', SUM(total)) FROM buyer => "
	for _, test := range [][2]string{
		{"INSERT INTO bill SELECT id, spent(id) FROM buyer", billed + "120"},
		{"INSERT INTO bill SELECT id, spent FROM spending", billed + "120"},
		{"INSERT INTO bill SELECT id + 10, balance_of(id) FROM buyer", billed + "120"},
		{"INSERT INTO bill SELECT id + 10, largest(id) FROM buyer", billed + "120"},
		{"INSERT INTO bill SELECT who, spent(who) FROM purchase", billed + "120"},
		{"CALL count_buyers()", billed + "2"},
		{"DELETE FROM buyer WHERE spent(id) = 0", buyers + "2:0"},
		{"DELETE FROM buyer WHERE NOT has_spent(id)", buyers + "2:0"},
		{"UPDATE buyer SET total = spent(id) + tax_rate()", buyers + "2:122"},
		{"UPDATE buyer SET total = 1 WHERE tax_rate() > 0", buyers + "2:2"},
		{"UPDATE buyer SET total = (SELECT spent FROM balance WHERE who = id)", buyers + "2:120"},
		{"UPDATE purchase SET flag = 1 WHERE spent(who) > 0", "SELECT SUM(flag) FROM purchase => 2"},
		{"SET @v = spent(4)", "SELECT @v => 70"},
		{"SET @v = (SELECT SUM(amount) FROM purchase)", "SELECT @v => 120"},
		{"SET @v = (SELECT spent FROM balance WHERE who = 1)", "SELECT @v => 50"},
		{"SET @v = (SELECT SUM(amount) FROM purchase WHERE EXISTS (SELECT 1 FROM information_schema.schemata))",
			"SELECT @v => 120"},
		{"UPDATE buyer JOIN balance ON who = id SET total = spent", buyers + "2:120"},
		{"DO @v := (SELECT n FROM tax)", "SELECT @v => 1"},
		{"SELECT spent(4) INTO @v", "SELECT @v => 0"}, // a query reads its snapshot
	} {
		t.Run(test[0], func(t *testing.T) {
			expectAll(t, other, "DELETE FROM purchase", "UPDATE tax SET n = 0")
			expectAll(t, c, "BEGIN", "SELECT COUNT(*) FROM purchase => 0")
			defer mustExec(t, c, "ROLLBACK")
			expectAll(t, other, "INSERT INTO purchase VALUES (1, 50, 0), (4, 70, 0)", "UPDATE tax SET n = 1")
			expectAll(t, c, test[0], test[1])
		})
	}
	explained := runLine(c, "EXPLAIN FORMAT=PELORUS DELETE FROM buyer WHERE spent(id) = 0")
	if !strings.Contains(explained, "stored-code") {
		t.Errorf("the plan does not show that the gateway runs the function: %s", explained)
	}
	// A write takes only shared locks on the tables of a view that it joins.
	expectAll(t, c, "BEGIN", "UPDATE buyer JOIN balance ON who = id SET total = spent")
	expectAll(t, other, "SET innodb_lock_wait_timeout = 5",
		"SELECT SUM(amount) FROM purchase LOCK IN SHARE MODE => 120")
	expectAll(t, c, "ROLLBACK")
	// The function must also wait for a row that is not committed yet.
	expectAll(t, other, "DELETE FROM purchase", "BEGIN", "INSERT INTO purchase VALUES (1, 50, 0)")
	expectAll(t, c, "SET innodb_lock_wait_timeout = 1", "1205 DELETE FROM buyer WHERE spent(id) = 0")
	expectAll(t, other, "ROLLBACK")
}

// digestsOfDefiner checks that a caller cannot list the statements of another user's code.
func (b *fixture) digestsOfDefiner(t *testing.T) {
	testenv.Require(t, testenv.Full)
	expectAll(t, connect(t, b.addr, "code"), "CREATE TABLE undisclosed (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE PROCEDURE discreet() SELECT COUNT(*) INTO @n FROM undisclosed")
	b.newUser(t, "curious", "SELECT, EXECUTE ON code.*")
	c := b.login(t, "curious", "code")
	expectAll(t, c, "CALL discreet()")
	got := runLine(c, "SHOW PELORUS DIGESTS")
	if strings.Contains(got, "undisclosed") || !strings.Contains(got, "discreet") {
		t.Errorf("the caller's digests are %s", got)
	}
}
