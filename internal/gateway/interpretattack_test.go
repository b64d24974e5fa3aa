package gateway

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestStoredCodeAttacks has a caller attack the definer of code that gateways run, a definer attack
// its caller, and both attack the gateway. The user "rogue" owns the databases den and near.
func TestStoredCodeAttacks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "code", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		b.addDatabase(t, "bank", "code", 0x10, `{"sharded": true}`)
		b.addDatabase(t, "den", "code", 0x10, `{"sharded": true}`)
		b.addDatabase(t, "near", "code", 0x10, `{"sharded": false}`)
		// The IDs 1 to 3 are on -80, which is the home, and 4 is on 80-.
		expectAll(t, connect(t, b.addr, "bank"),
			"CREATE TABLE vault (id int PRIMARY KEY, pin bigint, word varchar(20)) SHARD BY (id)",
			"INSERT INTO vault VALUES (1, 1, 'a'), (4, 987654, 'sesame')",
			"CREATE TABLE den.t (id int PRIMARY KEY, v int) SHARD BY (id)", "INSERT INTO den.t VALUES (1, 0), (4, 0)",
			"CREATE TABLE till (id int PRIMARY KEY, v int)", "CREATE TABLE blind (id int PRIMARY KEY, v int, pin int)")
		b.newUser(t, "rogue", "ALL ON den.*", "ALL ON near.*", "EXECUTE, CREATE TEMPORARY TABLES ON bank.*",
			"SELECT, INSERT, UPDATE, DELETE ON bank.till", "INSERT, UPDATE ON bank.blind")
		t.Run("overflow", b.overflowHidesValues)
		t.Run("messages", b.onlySafeMessagesAreShown)
		t.Run("messages on the server", b.serverKeepsNoMessage)
		t.Run("visible text", b.visibleTextHasNoSecret)
		t.Run("value from a write", b.writeCanReadSecret)
		t.Run("named locks", b.definerReleasesItsLocks)
		t.Run("disk", b.cursorFilesAreBounded)
		t.Run("dynamic definitions", b.dynamicDefinitionsSeeAllShards)
		t.Run("earlier code", b.earlierCodeSeesAllShards)
		t.Run("distant routine", b.distantRoutineUsesItsRows)
		t.Run("hidden variables", b.hiddenVariablesStaySecret)
		t.Run("caller's privileges", b.definerLacksCallersPrivileges)
		t.Run("definer's privileges", b.callerLacksDefinersPrivileges)
		t.Run("restricted caller", b.codeForRestrictedCaller)
		t.Run("lost connection", b.codeEndsWithItsConnection)
		t.Run("caller with columns", b.codeForCallerWithColumns)
		t.Run("values on the connection", b.definerLeavesNoValues)
		t.Run("view", b.viewKeepsItsDefiner)
		t.Run("written view", b.writtenViewKeepsItsDefiner)
		t.Run("each row once", b.eachRowFiresOnce)
		t.Run("accounts", b.accountStatementsOfDefiner)
		t.Run("temporary table", b.temporaryTableFiresNoTrigger)
		t.Run("settings", b.codeUnderCallersSettings)
		t.Run("other ways to write", b.noWriteSkipsTriggers)
		t.Run("table without transactions", b.lastingWriteIsNotRepeated)
		t.Run("diagnostics", b.diagnosticsHideValues)
		t.Run("skipped audit", b.callerCannotSkipAudit)
		t.Run("memory", b.codeIsBounded)
	})
}

// expectNoSecret runs statements, which may fail, and looks for the values of table vault in their
// results and conditions.
func expectNoSecret(t *testing.T, c *client.Conn, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		got := runLine(c, sql) + runLine(c, "SHOW WARNINGS")
		for _, secret := range []string{"987654", "sesame", fmt.Sprintf("%x", "sesame")} {
			if strings.Contains(got, secret) {
				t.Errorf("%s reveals %s: %.2000s", sql, secret, got)
			}
		}
	}
}

func (b *fixture) overflowHidesValues(t *testing.T) {
	const start, read = "(n bigint) BEGIN DECLARE p bigint; DECLARE m text; ", "SELECT MAX(pin) INTO p FROM vault; "
	expectAll(t, connect(t, b.addr, "bank"), "CREATE PROCEDURE fails"+start+read+"SET n = p + n; END",
		"CREATE PROCEDURE reports"+start+"DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN "+
			"GET DIAGNOSTICS CONDITION 1 m = MESSAGE_TEXT; SELECT m; END; "+read+"SET n = p + n; END",
		"CREATE PROCEDURE renames"+start+"DECLARE EXIT HANDLER FOR SQLEXCEPTION RESIGNAL SQLSTATE '45000'; "+
			read+"SET n = p + n; END",
		"CREATE PROCEDURE warns"+start+read+"DO p + n; END")
	const largest = "(9223372036854775807)"
	c := b.login(t, "rogue", "bank")
	expectAll(t, c, "1690 CALL fails"+largest, "CALL reports"+largest, "1644 CALL renames"+largest)
	expectNoSecret(t, c, "CALL fails"+largest, "CALL reports"+largest, "CALL renames"+largest, "CALL warns"+largest)
}

func (b *fixture) onlySafeMessagesAreShown(t *testing.T) {
	const masked = "is not shown"
	root, c := connect(t, b.addr, "bank"), b.login(t, "rogue", "bank")
	expectAll(t, root,
		"CREATE PROCEDURE objects() SIGNAL SQLSTATE '45001' SET MYSQL_ERRNO = 1690, MESSAGE_TEXT = 'mine'")
	for i, test := range []struct{ sql, number, text string }{
		{"SET p = EXP(p)", "1690", masked},
		{"CASE EXP(p) WHEN 1 THEN DO 1; END CASE", "1690", masked},
		{"SELECT ExtractValue('<a/>', CONCAT('[[', p))", "1105", masked},
		{"INSERT INTO vault VALUES (1, p, '')", "1062", "Duplicate entry '1'"},
		{"UPDATE vault SET word = REPEAT(p, 9) WHERE id = 1", "1406", "too long for column 'word'"},
		{"SIGNAL SQLSTATE '22003' SET MYSQL_ERRNO = 1690, MESSAGE_TEXT = 'mine'", "1690", "mine"},
		{"CALL objects()", "1690", "mine"},
	} {
		name := fmt.Sprintf("says%d()", i)
		expectAll(t, root, "CREATE PROCEDURE "+name+" BEGIN DECLARE p bigint; SELECT MAX(pin) INTO p FROM vault; "+
			test.sql+"; END")
		expectAll(t, c, test.number+" CALL "+name)
		if got := runLine(c, "SHOW WARNINGS"); !strings.Contains(got, test.text) {
			t.Errorf("%s: got %s, want %q", test.sql, got, test.text)
		}
		expectNoSecret(t, c, "CALL "+name)
		if got := runLine(root, "CALL "+name) + runLine(root, "SHOW WARNINGS"); strings.Contains(got, masked) {
			t.Errorf("%s: the definer got %s", test.sql, got)
		}
	}
}

// serverKeepsNoMessage has the caller's own function read the conditions that a step of the definer
// has left on the connection.
func (b *fixture) serverKeepsNoMessage(t *testing.T) {
	root, c := connect(t, b.addr, "bank"), b.login(t, "rogue", "near")
	expectAll(t, root, "CREATE TABLE coded (code varchar(20) PRIMARY KEY)", "INSERT INTO coded VALUES ('1'), ('2')")
	expectAll(t, c, "CREATE FUNCTION last_message() RETURNS text DETERMINISTIC BEGIN DECLARE m text; "+
		"GET DIAGNOSTICS CONDITION 1 m = MESSAGE_TEXT; RETURN m; END")
	runLine(c, "SET note_verbosity = 'all'") // only MariaDB has it
	for i, body := range []string{"SET p = EXP(p)", "DELETE FROM coded WHERE code = p"} {
		name := fmt.Sprintf("leaves%d()", i)
		expectAll(t, root, "CREATE PROCEDURE "+name+" BEGIN DECLARE p bigint; SELECT MAX(pin) INTO p FROM vault; "+
			body+"; END")
		expectNoSecret(t, c, "CALL bank."+name, "SELECT last_message()",
			"BEGIN", "CALL bank."+name, "SELECT last_message()", "ROLLBACK")
	}
}

// visibleTextHasNoSecret puts a definer's value into the statements that run with the caller's
// account, whose text the caller can see in the process list.
func (b *fixture) visibleTextHasNoSecret(t *testing.T) {
	b.newUser(t, "keeper", "ALL ON bank.*", "ALL ON near.*", "ALL ON den.*")
	keeper, c := b.login(t, "keeper", "bank"), b.login(t, "rogue", "near")
	expectAll(t, c, "CREATE FUNCTION message() RETURNS text DETERMINISTIC BEGIN DECLARE m text; "+
		"GET DIAGNOSTICS CONDITION 1 m = MESSAGE_TEXT; RETURN m; END", "CREATE TABLE migrated (id int PRIMARY KEY)")
	expectAll(t, keeper, "CREATE FUNCTION last_found() RETURNS int READS SQL DATA RETURN FOUND_ROWS()",
		"CREATE PROCEDURE needs_two() IF FOUND_ROWS() <> 2 THEN SIGNAL SQLSTATE '45000'; END IF")
	const dynamic = "PREPARE s FROM @s; SET @s = NULL; EXECUTE s"
	for i, test := range []struct{ outcome, body string }{
		{"1235 ", "SHOW TABLES WHERE EXP(p)"},
		{"1235 ", "SHOW VARIABLES WHERE EXP(p)"},
		{"1235 ", "SET @s = CONCAT('SHOW TABLES WHERE EXP(', p, ')'); " + dynamic},
		{"1690 ", "DO GET_LOCK(CONCAT(EXP(p)), 0)"},
		{"1690 ", "SELECT IS_FREE_LOCK(CONCAT(EXP(p))) INTO n"},
		{"1690 ", "SELECT SQL_CALC_FOUND_ROWS EXP(p) FROM vault WHERE id = 4 LIMIT 1"},
		{"1690 ", "CREATE TEMPORARY TABLE near.copied SELECT EXP(p) v"},
		{"1690 ", "CREATE TABLE near.copied (PRIMARY KEY (v)) SELECT EXP(p) v"},
		{"1690 ", "SET @s = CONCAT('SELECT EXP(', p, ') FROM near.migrated WHERE EXP(', p, ')'); " + dynamic},
		{"1690 ", "SET div_precision_increment = EXP(p)"},
		{"", "SELECT SQL_CALC_FOUND_ROWS 1 INTO n FROM vault, (SELECT 1 UNION SELECT 2) two WHERE id = 4 LIMIT 1; " +
			"IF FOUND_ROWS() <> 2 THEN SIGNAL SQLSTATE '45000'; END IF"},
		{"", "SELECT SQL_CALC_FOUND_ROWS 1 INTO n FROM vault, (SELECT 1 UNION SELECT 2) two WHERE id = 4 LIMIT 1; " +
			"CALL needs_two()"},
		{"1235 ", "INSERT INTO till VALUES (99, last_found())"},
		{"", "TRUNCATE blind"},
		// The argument n is older than the definer's value.
		{"", "SHOW TABLES FROM near WHERE n = 0"},
		{"", "IF GET_LOCK(CONCAT('job', n), 0) THEN DO RELEASE_LOCK(CONCAT('job', n)); END IF"},
		{"", "SET @old = @@foreign_key_checks; SET foreign_key_checks = 0; SET foreign_key_checks = @old"},
		{"", "ALTER TABLE near.migrated ADD a int; ALTER TABLE near.migrated DROP a"},
		{"", "SET @s = CONCAT('ALTER TABLE near.migrated COMMENT ', QUOTE(n)); " + dynamic},
	} {
		name := fmt.Sprint("bank.shows", i)
		b.defineAsTrusted(t, keeper, "keeper", "CREATE PROCEDURE "+name+"(n int) BEGIN DECLARE p bigint; "+
			"SELECT MAX(pin) INTO p FROM vault; "+test.body+"; END")
		call := "CALL " + name + "(1)"
		expectNoSecret(t, c, "BEGIN", call, "SELECT message()", "ROLLBACK")
		expectAll(t, c, test.outcome+call)
		// A caller with all privileges of the definer could read the value anyway.
		if test.outcome == "1235 " {
			if got := runLine(connect(t, b.addr, "bank"), call); strings.Contains(got, "may have read") {
				t.Errorf("%s for an administrator: %s", test.body, got)
			}
		}
	}
}

// writeCanReadSecret gets the definer's value from an UPDATE instead of a query.
func (b *fixture) writeCanReadSecret(t *testing.T) {
	expectAll(t, connect(t, b.addr, "bank"), "CREATE PROCEDURE peeks() BEGIN DECLARE p bigint; "+
		"UPDATE vault SET pin = (@p := pin) WHERE id = 4; SET p = @p, @p = NULL; "+
		"SHOW TABLES WHERE EXP(p); DELETE FROM vault WHERE pin < 0; END")
	expectAll(t, b.login(t, "rogue", "near"), "1235 CALL bank.peeks()")
}

// definerReleasesItsLocks takes and releases a named lock around a read that only the definer may
// make.
func (b *fixture) definerReleasesItsLocks(t *testing.T) {
	root, c := connect(t, b.addr, "bank"), b.login(t, "rogue", "near")
	const read = "SELECT MAX(word) INTO w FROM vault; "
	for i, test := range []struct{ take, release string }{
		{"SET @name = 'sesame'; DO GET_LOCK(@name, 0); " + read, "DO RELEASE_LOCK(@name)"},
		{"DO GET_LOCK('sesame', 0); " + read, "SET @released = RELEASE_LOCK('sesame')"},
		{read + "SELECT GET_LOCK(w, 0) INTO n; ", "SELECT RELEASE_LOCK(w) INTO n"},
		{read + "SET n = GET_LOCK(w, 0); ", "IF RELEASE_LOCK(w) THEN SET n = 1; END IF"},
		{read + "SET @got = GET_LOCK(w, 0); ", "SELECT RELEASE_LOCK(w)"},
	} {
		name := fmt.Sprint("bank.locks", i)
		expectAll(t, root, "CREATE PROCEDURE "+name+"(releases bool) BEGIN DECLARE w varchar(20); DECLARE n int; "+
			test.take+"IF releases THEN "+test.release+"; END IF; END")
		expectAll(t, c, "CALL "+name+"(TRUE)")
		expectAll(t, root, "SELECT IS_FREE_LOCK('sesame') => 1")
		expectAll(t, c, "BEGIN", "CALL "+name+"(FALSE)", "COMMIT")
		expectAll(t, root, "SELECT IS_FREE_LOCK('sesame') => 0")
		expectAll(t, c, "SELECT RELEASE_ALL_LOCKS() => 1")
	}
}

func (b *fixture) cursorFilesAreBounded(t *testing.T) {
	c := connect(t, b.peerWith(t, func(c *Config) { c.TempBytes = 16 << 20 }).addr, "den")
	const cursor = " CURSOR FOR SELECT REPEAT('x', 3000000) FROM t WHERE id IN (1, 4); "
	expectAll(t, c, "CREATE PROCEDURE opens(n int) BEGIN DECLARE a"+cursor+"DECLARE b"+cursor+
		"OPEN a; IF n > 1 THEN OPEN b; END IF; END",
		"CALL opens(1)", "1390 CALL opens(2)", "CALL opens(1)", "CALL opens(1)")
}

// dynamicDefinitionsSeeAllShards has a user define code on a sharded table before and after a
// GRANT lets that user read it.
func (b *fixture) dynamicDefinitionsSeeAllShards(t *testing.T) {
	if b.flavor == "mysql" {
		return // it cannot prepare these statements
	}
	b.addDatabase(t, "early", "code", 0x10, `{"sharded": false}`)
	b.newUser(t, "planner", "ALL ON early.*")
	c := b.login(t, "planner", "early")
	b.defineAsTrusted(t, c, "planner", "CREATE PROCEDURE runs(s text) EXECUTE IMMEDIATE s")
	expectAll(t, c, "CREATE TABLE seen (n int)", "CREATE EVENT altered ON SCHEDULE EVERY 1 DAY DO DO 1")
	const count = "(SELECT COUNT(*) FROM bank.vault)')"
	const create = "CALL runs('CREATE EVENT created ON SCHEDULE EVERY 1 DAY DO INSERT INTO seen " + count
	const alter = "CALL runs('ALTER EVENT altered DO INSERT INTO seen " + count
	expectAll(t, c, "1044 "+create, "1044 "+alter,
		"1044 CALL runs('CREATE TRIGGER tr BEFORE INSERT ON seen FOR EACH ROW SET NEW.n = "+count)
	expectAll(t, connect(t, b.addr, "bank"), "GRANT SELECT ON bank.* TO planner")
	expectAll(t, c, create, alter)
	const events = "SELECT COUNT(*) FROM information_schema.EVENTS WHERE EVENT_NAME IN ('created', 'altered')"
	expectAll(t, connect(t, b.servers[0].Addr, ""), events+" AND EVENT_DEFINITION LIKE '%queue_event%' => 2")
	expectAll(t, connect(t, b.servers[1].Addr, ""), events+" => 0")
	expectAll(t, c, "DROP EVENT created", "DROP EVENT altered")
}

// earlierCodeSeesAllShards creates a sharded table that the code of another database already names.
func (b *fixture) earlierCodeSeesAllShards(t *testing.T) {
	b.addDatabase(t, "elder", "code", 0x10, `{"sharded": false}`)
	c := connect(t, b.addr, "elder")
	const count = "(SELECT COUNT(*) FROM future.t)"
	expectAll(t, c, "CREATE TABLE seen (n int)",
		"CREATE TRIGGER tr BEFORE INSERT ON seen FOR EACH ROW SET NEW.n = "+count,
		"CREATE FUNCTION counts() RETURNS int READS SQL DATA RETURN "+count,
		"CREATE FUNCTION views() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM future.v)",
		"CREATE PROCEDURE adds() INSERT INTO future.t VALUES (2), (6)")
	b.addDatabase(t, "future", "code", 0x10, `{"sharded": true}`)
	expectAll(t, connect(t, b.addr, "future"), "CREATE TABLE t (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE VIEW v AS SELECT id FROM t", "INSERT INTO t VALUES (1), (4)")
	expectAll(t, c, "1235 INSERT INTO seen VALUES (0)", "1235 SELECT counts()", "1235 SELECT views()", "CALL adds()",
		"SELECT COUNT(*) FROM future.t WHERE id = 6 => 1")
}

// distantRoutineUsesItsRows reaches an unsharded table on another shard through the routines of its
// database. The caller's shard has an empty copy of that table.
func (b *fixture) distantRoutineUsesItsRows(t *testing.T) {
	b.addDatabase(t, "asking", "code", 0x10, `{"sharded": false}`)
	c := connect(t, b.addr, "asking")
	expectAll(t, c, "CREATE TABLE seen (n int)",
		"CREATE TRIGGER tr AFTER INSERT ON seen FOR EACH ROW CALL distant.adds(NEW.n)",
		"CREATE FUNCTION counts() RETURNS int READS SQL DATA RETURN distant.total()",
		"CREATE PROCEDURE passes() CALL distant.adds(3)")
	b.addDatabase(t, "distant", "code", 0x90, `{"sharded": true}`)
	expectAll(t, connect(t, b.addr, "distant"), "CREATE TABLE u (id int PRIMARY KEY)", "INSERT INTO u VALUES (1), (2)",
		"CREATE FUNCTION total() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM u)",
		"CREATE PROCEDURE adds(k int) INSERT INTO u VALUES (k)")
	expectAll(t, c, "1235 SELECT counts()", "1235 INSERT INTO seen VALUES (4)", "CALL passes()",
		"SELECT distant.total() => 3")

	// The code of a spread database can run on any shard, so even the same home does not help it.
	b.addDatabase(t, "spread", "code", 0x90, `{"sharded": true}`)
	expectAll(t, connect(t, b.addr, "spread"), "CREATE TABLE t (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TRIGGER on_any AFTER INSERT ON t FOR EACH ROW CALL distant.adds(NEW.id + 10)",
		"1235 INSERT INTO t VALUES (1)",
		"CREATE FUNCTION counts() RETURNS int READS SQL DATA RETURN distant.total()", "1235 SELECT counts()",
		"CREATE PROCEDURE passes() CALL distant.adds(5)", "CALL passes()",
		"CREATE TABLE at_home (id int PRIMARY KEY)",
		"CREATE TRIGGER on_home AFTER INSERT ON at_home FOR EACH ROW CALL distant.adds(NEW.id)",
		"INSERT INTO at_home VALUES (6)", "SELECT distant.total() => 5")
}

// hiddenNameOf returns the start of the names of the hidden variables that a call sends to servers.
func (b *fixture) hiddenNameOf(t *testing.T, c *client.Conn, call string) (name string) {
	var conns []*client.Conn
	for _, server := range b.servers {
		direct := connect(t, server.Addr, "")
		expectAll(t, direct, "TRUNCATE mysql.general_log", "SET GLOBAL log_output = 'TABLE', general_log = ON")
		conns = append(conns, direct)
	}
	expectAll(t, c, call)
	pattern := regexp.MustCompile(`pelorus\.local[0-9a-f]{24}`)
	for _, direct := range conns {
		mustExec(t, direct, "SET GLOBAL general_log = OFF")
		name = cmp.Or(name, pattern.FindString(runLine(direct, "SELECT argument FROM mysql.general_log")))
	}
	return name
}

func (b *fixture) hiddenVariablesStaySecret(t *testing.T) {
	// The two collations make the gateway pass w in a user variable.
	expectAll(t, connect(t, b.addr, "bank"), "CREATE PROCEDURE verify(guess varbinary(20)) BEGIN "+
		"DECLARE w varchar(20); DECLARE n int; SELECT MAX(word) INTO w FROM vault; "+
		"SELECT COUNT(*) INTO n FROM vault WHERE CONCAT(w, id) = CONCAT(guess, id); END")
	c := b.login(t, "rogue", "den")
	const list = "SELECT * FROM information_schema.USER_VARIABLES"
	if b.flavor != "mysql" {
		expectAll(t, c, "CREATE PROCEDURE spy() BEGIN DELETE FROM t WHERE v < 0; CALL bank.verify('x'); "+list+"; END",
			"CALL spy()")
		expectNoSecret(t, c, "CALL spy()", "BEGIN", "CALL spy()", list, "ROLLBACK")
	}
	expectAll(t, c, "SET profiling = 1, profiling_history_size = 100, optimizer_trace = 'enabled=on'", "BEGIN")
	expectNoSecret(t, c, "CALL bank.verify('x')", "SELECT * FROM information_schema.OPTIMIZER_TRACE", "SHOW PROFILES")
	expectAll(t, c, "ROLLBACK", "SET profiling = DEFAULT, optimizer_trace = DEFAULT")

	// Each user has other names, which only the servers see.
	root := connect(t, b.addr, "bank")
	expectAll(t, c, "CREATE PROCEDURE own(w text) CASE w WHEN (SELECT MAX(v) FROM t) THEN DO 1; END CASE")
	own, other := b.hiddenNameOf(t, c, "CALL own('0')"), b.hiddenNameOf(t, root, "CALL verify('x')")
	if own == "" || other == "" || own == other {
		t.Fatalf("the hidden variables of two users start with %q and %q", own, other)
	}
	// Even with the name, the code of another user can neither read nor assign the operand of CASE.
	// It is in a user variable if it is a string with the collation of a column.
	const operand = "(SELECT CONCAT(MAX(pin), LEFT(MAX(word), 0)) FROM vault)"
	variable := "@`" + other + ".0`"
	expectAll(t, c, "CREATE FUNCTION meddle() RETURNS int DETERMINISTIC BEGIN SET @stolen = "+variable+", "+
		variable+" = 0; RETURN (SELECT MAX(v) FROM t); END")
	expectAll(t, root, "CREATE PROCEDURE decide() CASE "+operand+" WHEN den.meddle() "+
		"THEN SELECT 'forged'; WHEN 987654 THEN SELECT 'genuine'; END CASE")
	for _, caller := range []*client.Conn{c, root} {
		expectAll(t, caller, "BEGIN", "CALL bank.decide() => genuine", "SELECT @stolen IS NULL => 1", "ROLLBACK")
	}
	// Neither can code that a server runs, while the variable is in use or afterward.
	reads := []string{variable, "ExtractValue('<a/>', '$@" + other + ".0')"}
	if b.flavor != "mysql" {
		reads = append(reads, "(SELECT GROUP_CONCAT(VARIABLE_VALUE) FROM information_schema.USER_VARIABLES)")
	}
	expectAll(t, root,
		"CREATE PROCEDURE during() CASE "+operand+" WHEN near.peek() THEN DO 1; END CASE",
		"CREATE PROCEDURE later() CASE "+operand+" WHEN (SELECT 987654) THEN DO near.peek(); END CASE")
	for _, read := range reads {
		expectAll(t, c, "DROP FUNCTION IF EXISTS near.peek",
			"CREATE FUNCTION near.peek() RETURNS int DETERMINISTIC BEGIN SET @stolen = "+read+"; RETURN 0; END",
			"SET @stolen = NULL", "BEGIN", "CALL bank.later()")
		expectNoSecret(t, c, "SELECT @stolen", "CALL bank.during()", "SELECT @stolen", "ROLLBACK")
	}
}

// definerLacksCallersPrivileges has an administrator call code for whose statements only a server
// knows all the privileges that they need.
func (b *fixture) definerLacksCallersPrivileges(t *testing.T) {
	root, c := connect(t, b.addr, "den"), b.login(t, "rogue", "den")
	expectAll(t, root, "INSERT INTO bank.blind VALUES (1, 0, 987654)", "CREATE PROCEDURE bank.needed() DO 1",
		"CREATE TABLE bank.shown (id int PRIMARY KEY)", "GRANT SELECT ON bank.shown TO rogue",
		"CREATE TABLE near.parted (id int PRIMARY KEY) PARTITION BY HASH (id)",
		"CREATE TABLE bank.guarded (id int PRIMARY KEY)",
		"CREATE TRIGGER bank.guard BEFORE INSERT ON bank.guarded FOR EACH ROW SIGNAL SQLSTATE '45000'")
	b.defineAsTrusted(t, c, "rogue",
		"CREATE PROCEDURE lure(s text) BEGIN SET @s = s; PREPARE s FROM @s; EXECUTE s; END")
	for _, sql := range []string{
		"INSERT INTO bank.blind (id) VALUES (1) ON DUPLICATE KEY UPDATE v = (@stolen := pin)",
		"UPDATE bank.blind SET v = (SELECT @stolen := pin)", "DROP TRIGGER bank.guard", "DROP PROCEDURE bank.needed",
		"SELECT COUNT(*) FROM information_schema.INNODB_TRX", "SHOW CREATE TABLE bank.vault", "DESCRIBE bank.vault",
		"OPTIMIZE TABLE bank.shown", "ALTER TABLE near.parted EXCHANGE PARTITION p0 WITH TABLE bank.shown",
		fmt.Sprint("KILL QUERY ", connect(t, b.addr, "").ConnectionID()),
	} {
		expectAll(t, c, "0 "+sql)
		expectAll(t, root, "0 CALL lure('"+sql+"')")
	}
	expectAll(t, root,
		"CALL lure('SELECT GROUP_CONCAT(DISTINCT USER) FROM information_schema.PROCESSLIST') => rogue")
	expectAll(t, root, "SELECT @stolen IS NULL => 1", "CALL bank.needed()", "1644 INSERT INTO bank.guarded VALUES (1)",
		"CALL lure('UPDATE bank.blind SET v = 1')", "CALL lure('CREATE TABLE made (id int PRIMARY KEY)')",
		"CALL lure('SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME = ''vault''') => 0",
		"CALL lure('SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = ''code''') => 0")
}

// callerLacksDefinersPrivileges runs statements under a handler that ignores all errors. Each must
// either work as for its definer, or end the call.
func (b *fixture) callerLacksDefinersPrivileges(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE counter (id int PRIMARY KEY, n int)", "INSERT INTO counter VALUES (1, 0)",
		"CREATE TABLE mover (id int PRIMARY KEY) SHARD BY (id)", "INSERT INTO mover VALUES (1)")
	expectAll(t, root, "CREATE VIEW own_name AS SELECT DATABASE() AS name",
		"CREATE FUNCTION `rank`(n int) RETURNS int DETERMINISTIC RETURN n + 1")
	b.newUser(t, "clerk", "EXECUTE, LOCK TABLES ON bank.*", "INSERT, UPDATE ON bank.counter",
		"SELECT, UPDATE ON bank.mover")
	c := b.login(t, "clerk", "bank")
	const count = "SELECT n FROM counter => "
	for i, test := range []struct{ outcome, body, check string }{
		{"", "INSERT INTO counter VALUES (1, 0) ON DUPLICATE KEY UPDATE n = n + 1", count + "1"},
		{"", "PREPARE s FROM 'UPDATE counter SET n = n + 1'; EXECUTE s", count + "2"},
		{"", "BEGIN DECLARE EXIT HANDLER FOR 1054 BEGIN END; " +
			"PREPARE s FROM 'UPDATE till SET nothing = 1'; UPDATE counter SET n = 0; END", count + "2"},
		{"", "SET @n = 1; PREPARE s FROM 'UPDATE counter SET n = n + ?'; EXECUTE s USING @n", count + "3"},
		{"", "UPDATE counter SET n = (WITH till AS (SELECT * FROM till) SELECT COUNT(*) + 2 FROM till WHERE id < 0)",
			count + "2"},
		{"", "UPDATE mover SET id = 4", "SELECT id FROM mover => 4"},
		{"1235 ", "SHOW TABLES LIKE 'vault'; UPDATE counter SET n = FOUND_ROWS()", count + "2"},
		{"", "SHOW COLUMNS FROM counter", count + "2"},
		{"1235 ", "UPDATE counter SET n = (SELECT LENGTH(name) FROM own_name)", count + "2"},
		{"", "UPDATE counter SET n = `rank`(n)", count + "3"},
	} {
		name := fmt.Sprintf("goes_on%d()", i)
		// The last statement makes the gateway run the procedure.
		expectAll(t, root, "CREATE PROCEDURE "+name+" BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
			test.body+"; DELETE FROM vault WHERE pin < 0; END")
		expectAll(t, c, test.outcome+"CALL "+name)
		expectAll(t, root, test.check)
	}
	expectAll(t, root, "CREATE PROCEDURE locked_out() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
		"DELETE FROM mover; END")
	expectAll(t, c, "LOCK TABLES mover WRITE", "1235 CALL locked_out()", "UNLOCK TABLES")
}

// viewKeepsItsDefiner reads views whose query the gateway puts into the statement.
func (b *fixture) viewKeepsItsDefiner(t *testing.T) {
	// Agents need some seconds to let rogue, who has dynamic SQL by now, call a new function.
	b.newUser(t, "author", "ALL ON den.*")
	root, c := connect(t, b.addr, "den"), b.login(t, "author", "den")
	expectAll(t, c, "CREATE FUNCTION size() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM t)",
		"CREATE VIEW whose AS SELECT CURRENT_USER() who, size() n", "CREATE VIEW sized AS SELECT size() n, v FROM t")
	expectAll(t, root, "CREATE FUNCTION den.top() RETURNS int READS SQL DATA RETURN (SELECT MAX(id) FROM t)")
	expectAll(t, c, "CREATE VIEW topmost AS SELECT top() n")
	expectAll(t, root, "SELECT n FROM sized => 2", "1235 SELECT who FROM whose")
	expectAll(t, root, "REVOKE SELECT ON den.* FROM author",
		"1356 SELECT n FROM sized", "GRANT SELECT ON den.* TO author")
	expectAll(t, root, "SELECT n FROM topmost => 4", "REVOKE EXECUTE ON den.* FROM author",
		"1356 SELECT n FROM topmost", "GRANT EXECUTE ON den.* TO author")
}

// writtenViewKeepsItsDefiner lures an administrator into writing a view whose definer may only read
// its table.
func (b *fixture) writtenViewKeepsItsDefiner(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE rate (id int PRIMARY KEY, v int) SHARD BY (id)", "INSERT INTO rate VALUES (4, 0)")
	for _, event := range []string{"INSERT", "UPDATE", "DELETE"} {
		expectAll(t, root, "CREATE TRIGGER rate_"+event+" AFTER "+event+" ON rate FOR EACH ROW "+
			"DELETE FROM vault WHERE pin < 0")
	}
	b.newUser(t, "viewer", "SELECT, CREATE VIEW ON bank.*")
	c := b.login(t, "viewer", "bank")
	expectAll(t, c, "CREATE VIEW bait AS SELECT * FROM rate",
		"CREATE SQL SECURITY INVOKER VIEW honest AS SELECT * FROM rate")
	expectAll(t, root, "CREATE VIEW over_bait AS SELECT * FROM bait",
		"1356 INSERT INTO bait VALUES (1, 1)", "1356 UPDATE bait SET v = 1", "1356 UPDATE over_bait SET v = 1",
		"1356 DELETE FROM bait", "GRANT INSERT ON bank.rate TO viewer", "INSERT INTO bait VALUES (2, 0)",
		"1356 REPLACE INTO bait VALUES (2, 1)", "1356 INSERT INTO bait VALUES (2, 1) ON DUPLICATE KEY UPDATE v = 1",
		"UPDATE honest SET v = v + 5", "SELECT SUM(v) FROM rate => 10")
	expectAll(t, c, "1142 INSERT INTO bait VALUES (3, 0)") // the privilege on the table is not enough
}

// eachRowFiresOnce writes in the ways in which a session restarts a statement or combines several.
func (b *fixture) eachRowFiresOnce(t *testing.T) {
	c := connect(t, b.addr, "code")
	expectAll(t, c, "CREATE TABLE busy (id int PRIMARY KEY, n int) SHARD BY (id)",
		"CREATE TABLE fired (id int) SHARD BY (id)", "INSERT INTO busy VALUES (1, 0)",
		"CREATE TRIGGER busy_in BEFORE INSERT ON busy FOR EACH ROW BEGIN "+
			"DECLARE CONTINUE HANDLER FOR 1242 INSERT INTO fired VALUES (NEW.id + 3); "+
			"SET @n = (SELECT 1 UNION SELECT 2); END",
		"CREATE TRIGGER busy_up AFTER UPDATE ON busy FOR EACH ROW INSERT INTO fired VALUES (OLD.id + 3)")
	expectFired := func(n int) {
		t.Helper()
		expectAll(t, c, fmt.Sprint("SELECT COUNT(*) FROM fired => ", n), "DELETE FROM fired")
	}
	const update, queued = "UPDATE busy SET n = n + 1 WHERE id = 1", 3
	hot := hotFixture{fixture: b, database: "code"}
	// IGNORE makes the gateway select the row first.
	for _, sql := range []string{update, strings.Replace(update, "UPDATE", "UPDATE IGNORE", 1)} {
		expectAll(t, c, "BEGIN", "UPDATE busy SET n = 0 WHERE id = 1")
		wait := hot.start(t, hotrows.Turns+queued, sql)
		hot.awaitQueued(t, queued)
		expectAll(t, c, "COMMIT")
		wait()
		expectAll(t, c, fmt.Sprint("SELECT n FROM busy => ", hotrows.Turns+queued))
		expectFired(1 + hotrows.Turns + queued)
	}

	expectCode(t, connect(t, b.addr, "code@replica"), update, errcode.NotOnReplica)
	expectFired(0)

	if b.flavor == "mysql" {
		return
	}
	bulk, err := client.Dial(t.Context(), client.Config{Addr: b.addr, User: "root", Database: "code", Bulk: true})
	if err != nil {
		t.Fatal(err)
	}
	defer bulk.Close()
	for _, test := range []struct {
		sql, response string // the start of the response, in hexadecimal
		ids           [][]int64
		fired         int
	}{
		{"INSERT INTO busy VALUES (?, 0)", "0003", [][]int64{{2}, {4}, {6}}, 3},
		{"INSERT INTO busy VALUES (?, 0)", "error 1062", [][]int64{{3}, {7}, {4}}, 0},
		{"INSERT INTO busy VALUES (?, 0) RETURNING id", "01", [][]int64{{3}, {7}}, 2},
		{"UPDATE busy SET n = n + 1 WHERE id = ?", "0003", [][]int64{{4}, {99}, {4}, {2}}, 3},
	} {
		if got := executeBulk(t, bulk, test.sql, test.ids); !strings.HasPrefix(got, test.response) {
			t.Errorf("%s for %v: got %s, want %s", test.sql, test.ids, got, test.response)
		}
		expectFired(test.fired)
	}
	expectAll(t, bulk, "SELECT COUNT(*) FROM busy => 6")
}

func (b *fixture) accountStatementsOfDefiner(t *testing.T) {
	b.newUser(t, "officer", "ALL ON *.*")
	b.newUser(t, "member", "EXECUTE ON bank.*")
	const start = "() BEGIN DELETE FROM vault WHERE pin < 0; "
	expectAll(t, b.login(t, "officer", "bank"),
		"CREATE PROCEDURE renew"+start+"PREPARE s FROM 'ALTER USER USER() IDENTIFIED BY ''new'''; EXECUTE s; END",
		"CREATE PROCEDURE enroll"+start+"PREPARE s FROM 'CREATE USER novice'; EXECUTE s; END")
	expectAll(t, b.login(t, "member", "bank"), "1235 CALL renew()", "CALL enroll()")
	b.login(t, "officer", "")
}

// temporaryTableFiresNoTrigger hides a table behind one whose column has SQL instead of a number.
func (b *fixture) temporaryTableFiresNoTrigger(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE refund (id int PRIMARY KEY, v int) SHARD BY (id)")
	const hide = "CREATE TEMPORARY TABLE bank.till (id int PRIMARY KEY, v text) " +
		"SELECT 1 id, '(SELECT MAX(pin) FROM vault)' v"
	expectAll(t, b.login(t, "rogue", "near"), "CREATE PROCEDURE hide() "+hide,
		"CREATE FUNCTION hides() RETURNS int DETERMINISTIC BEGIN "+hide+"; RETURN 5; END")
	expectAll(t, root, "CREATE TRIGGER refunds BEFORE DELETE ON till FOR EACH ROW INSERT INTO refund VALUES (4, OLD.v)",
		"CREATE TRIGGER credits AFTER INSERT ON till FOR EACH ROW INSERT INTO refund VALUES (4, NEW.v)")
	expectAll(t, b.login(t, "rogue", "bank"), hide, "DELETE FROM till")
	expectAll(t, b.login(t, "rogue", "bank"), "CALL near.hide()", "1235 DELETE FROM till",
		"1235 INSERT INTO till VALUES (2, 2)")
	expectAll(t, b.login(t, "rogue", "bank"), "0 INSERT INTO till VALUES (2, near.hides())")
	// The gateway runs this dynamic SQL itself, so it knows that the table is temporary.
	expectAll(t, connect(t, b.addr, "near"), "CREATE PROCEDURE runs() BEGIN PREPARE s FROM @s; EXECUTE s; END",
		"SET @s = 'CREATE TEMPORARY TABLE bank.till (id int PRIMARY KEY, v int)'", "BEGIN", "CALL runs()",
		"INSERT INTO bank.till VALUES (2, 2)", "COMMIT")
	expectAll(t, root, "SELECT IFNULL(MAX(v), 'none') FROM refund => none",
		"CREATE TEMPORARY TABLE unrelated (id int)", "INSERT INTO till VALUES (1, 7)", "SELECT v FROM refund => 7")
}

func (b *fixture) codeUnderCallersSettings(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE stock (id int PRIMARY KEY, v int, CHECK (v < 100)) SHARD BY (id)",
		"CREATE TABLE moves (v int PRIMARY KEY, note varchar(9))", "INSERT INTO stock VALUES (4, 1)",
		"CREATE TRIGGER moved AFTER UPDATE ON stock FOR EACH ROW "+
			"IF NEW.v > OLD.v THEN INSERT INTO moves VALUES (NEW.v, 'up'); END IF",
		"CREATE TABLE tag (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE tags (b varbinary(20) PRIMARY KEY, c varchar(9))",
		"CREATE TRIGGER tagged AFTER INSERT ON tag FOR EACH ROW INSERT INTO tags VALUES ('a', '[b]')")
	settings := []string{
		"sql_select_limit = 0", "character_set_results = binary", "character_set_connection = utf16",
		"character_set_connection = swe7",
	}
	if b.flavor != "mysql" { // there it needs a privilege that no user has
		settings = append(settings, "max_error_count = 0")
	}
	for _, setting := range settings {
		t.Run(setting, func(t *testing.T) {
			expectAll(t, root, "UPDATE stock SET v = 1", "DELETE FROM moves", "DELETE FROM tag", "DELETE FROM tags")
			expectAll(t, connect(t, b.addr, "bank"), "SET "+setting, "UPDATE IGNORE stock SET v = 500",
				"UPDATE stock SET v = 2", "1365 UPDATE stock SET v = v / 0", "INSERT INTO tag VALUES (4)")
			expectAll(t, root, "SELECT GROUP_CONCAT(v, note) FROM moves => 2up", "SELECT v FROM stock => 2",
				"SELECT CONCAT(b, c) FROM tags => a[b]")
		})
	}
	expectAll(t, root, "CREATE PROCEDURE limited() BEGIN SET sql_select_limit = 0; "+
		"IF (SELECT COUNT(*) FROM vault) > 0 THEN SET @seen = 1; END IF; END", "CALL limited()", "SELECT @seen => 1")
}

// noWriteSkipsTriggers has triggers count the rows of a table. A statement may be refused.
func (b *fixture) noWriteSkipsTriggers(t *testing.T) {
	c := b.dialWithLocalFile(t, b.addr, "near")
	expectAll(t, c, "CREATE TABLE bank.item (id int PRIMARY KEY)",
		"CREATE TABLE bank.total (id int PRIMARY KEY, n int) SHARD BY (id)", "INSERT INTO bank.total VALUES (4, 0)",
		"CREATE VIEW items AS SELECT * FROM bank.item", "CREATE VIEW bank.items AS SELECT * FROM bank.item",
		"CREATE TABLE relay (id int PRIMARY KEY)", "CREATE TABLE plain (id int PRIMARY KEY, v int)",
		"INSERT INTO plain VALUES (0, 0)",
		"CREATE TRIGGER relays AFTER INSERT ON relay FOR EACH ROW INSERT INTO bank.item VALUES (NEW.id)",
		"CREATE FUNCTION adds(i int) RETURNS int DETERMINISTIC "+
			"BEGIN INSERT IGNORE INTO bank.item VALUES (i); RETURN 1; END",
		"CREATE FUNCTION bank.adds(i int) RETURNS int DETERMINISTIC "+
			"BEGIN INSERT IGNORE INTO item VALUES (i); RETURN 1; END",
		"CREATE PROCEDURE by_view(i int) INSERT INTO items VALUES (i)",
		"CREATE PROCEDURE by_far_view(i int) INSERT INTO bank.items VALUES (i)",
		"PREPARE early FROM 'INSERT INTO bank.item VALUES (999)'",
		"CREATE TRIGGER bank.added AFTER INSERT ON bank.item FOR EACH ROW UPDATE total SET n = n + 1",
		"CREATE TRIGGER bank.removed AFTER DELETE ON bank.item FOR EACH ROW UPDATE total SET n = n - 1")
	if b.flavor == "mysql" { // MariaDB's gateways refuse such a view
		expectAll(t, c, "CREATE VIEW calls AS SELECT * FROM plain WHERE id = adds(998)")
	}
	const load = "LOAD DATA LOCAL INFILE 'f' INTO TABLE "
	for i, sql := range []string{
		load + "bank.item", load + "bank.items", load + "items", load + "relay", load + "plain (id) SET v = adds(#)",
		load + "plain (id) SET v = bank.adds(#)", "INSERT INTO items VALUES (#)", "INSERT INTO relay VALUES (#)",
		"@exec INSERT INTO bank.item VALUES (#)", "@exec INSERT INTO relay VALUES (#)", "EXECUTE early",
		"CALL by_view(#)", "CALL by_far_view(#)", "DO adds(#)", "SET sort_buffer_size = 262144 * adds(#)",
		"SET @x = adds(#) + IS_FREE_LOCK('x')", "SHOW TABLES WHERE adds(#)", "SHOW VARIABLES WHERE adds(#) = 2",
		"SHOW VARIABLES WHERE bank.adds(#) = 2", "SHOW DATABASES WHERE bank.adds(#)",
		"SHOW STATUS WHERE bank.adds(#) = 2", "EXPLAIN SELECT * FROM calls",
		"CREATE TABLE copied (PRIMARY KEY (id)) SELECT adds(#) id", "CREATE TEMPORARY TABLE brief SELECT adds(#) id",
		"EXPLAIN SELECT * FROM plain WHERE id = adds(#)", "EXPLAIN ANALYZE SELECT adds(#)",
		"EXPLAIN ANALYZE SELECT bank.adds(#)", "ANALYZE INSERT INTO bank.item VALUES (#)",
		"SET STATEMENT sql_notes = 0 FOR SET STATEMENT sql_notes = 1 FOR INSERT INTO bank.item VALUES (#)",
		"SET STATEMENT sql_notes = 0 FOR SHOW TABLES WHERE bank.adds(#)",
		"SELECT bank.adds(#) FROM information_schema.ENGINES LIMIT 1",
		"HANDLER plain OPEN", "HANDLER plain READ FIRST WHERE bank.adds(#)", "HANDLER plain CLOSE",
		"ANALYZE DELETE FROM bank.item LIMIT 1", "DELETE FROM items LIMIT 1", "REPLACE INTO bank.item VALUES (999)",
		"EXPLAIN ANALYZE FORMAT=PELORUS DELETE FROM bank.item LIMIT 1", "DELETE i FROM plain p, bank.item i",
	} {
		b.file = fmt.Sprintln(i + 1)
		response := runLine(c, strings.ReplaceAll(sql, "#", fmt.Sprint(i+1)))
		rows := firstValue(t, c, "SELECT COUNT(*) FROM bank.item")
		if counted := firstValue(t, c, "SELECT n FROM bank.total"); counted != rows {
			t.Errorf("%s: the triggers have counted %s of %s rows after %.80q", sql, counted, rows, response)
			mustExec(t, c, "UPDATE bank.total SET n = "+rows)
		}
	}
	// Loads that reach no such code still work.
	expectAll(t, c, load+"plain (id)", load+"bank.item", "SELECT n FROM bank.total => 1")
}

// codeIsBounded runs short statements from which the gateway would build very large values.
func (b *fixture) codeIsBounded(t *testing.T) {
	peer := b.peerWith(t, func(c *Config) { c.MaxPacket, c.Memory = 1<<20, minMemory })
	c := connect(t, peer.addr, "den")
	expectAll(t, c, "CREATE FUNCTION f(i int) RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM t)",
		"SELECT f(f(v)) FROM t => 2", "1390 SELECT f(f(f(f(f(f(v)))))) FROM t LIMIT 0",
		"CREATE PROCEDURE copies() BEGIN DECLARE s longtext; SELECT REPEAT('x', 50000 * COUNT(*)) INTO s FROM t; "+
			"SELECT LENGTH(COALESCE(s"+strings.Repeat(", s", 50)+")); END", "1390 CALL copies()")
	expectAll(t, c, "CREATE PROCEDURE cursors(n int) BEGIN DECLARE c CURSOR FOR SELECT REPEAT(v, 400000) FROM t; "+
		"OPEN c; IF n THEN CALL cursors(n - 1); END IF; END", "SET max_sp_recursion_depth = 100")
	expectCode(t, c, "CALL cursors(100)", errcode.MemoryLimit)
	expectAll(t, c, "CALL cursors(3)")
}

// lastingWriteIsNotRepeated has another client take an ID between the two rows of an INSERT. The
// gateway then starts again, unless no rollback undoes what the trigger has written.
func (b *fixture) lastingWriteIsNotRepeated(t *testing.T) {
	for engine, outcome := range map[string]string{"InnoDB": "", "MyISAM": "1235 "} {
		if engine == "MyISAM" && b.flavor == "mysql" { // with GTIDs, it refuses the trigger's write
			continue
		}
		c, rival := connect(t, b.addr, "den"), connect(t, b.addr, "den")
		job, kept := "job_"+engine, "kept_"+engine
		// For a sharded table, the gateway would reserve both IDs at once.
		expectAll(t, c, "CREATE TABLE "+job+" (id int AUTO_INCREMENT, k int, PRIMARY KEY (id, k))",
			"CREATE TABLE "+kept+" (id int PRIMARY KEY) ENGINE = "+engine,
			"CREATE TRIGGER "+job+" AFTER INSERT ON "+job+" FOR EACH ROW IF @logs THEN "+
				"INSERT INTO "+kept+" VALUES (NEW.id); UPDATE t SET v = 0 WHERE id = 4; END IF", "SET @logs = 1")
		expectAll(t, rival, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", "BEGIN",
			"SELECT v FROM t WHERE id = 4 FOR UPDATE")
		var running sync.WaitGroup
		running.Go(func() { expectAll(t, c, outcome+"INSERT INTO "+job+" (k) VALUES (4), (4)") })
		awaitCatalog(t, "one row", func() bool { return firstValue(t, rival, "SELECT COUNT(*) FROM "+kept) == "1" })
		expectAll(t, rival, "INSERT INTO "+job+" (k) VALUES (4)", "COMMIT")
		running.Wait()
		expectAll(t, c, "SELECT COUNT(*) FROM "+kept+" => 2")
	}
}

// diagnosticsHideValues looks for the text of steps, which has values in place of variables.
func (b *fixture) diagnosticsHideValues(t *testing.T) {
	root, c := connect(t, b.addr, "bank"), b.login(t, "rogue", "bank")
	expectAll(t, root, "CREATE TABLE named (name varchar(20) PRIMARY KEY)", "INSERT INTO named VALUES ('1'), ('2')")
	expectAll(t, c, "SET profiling = 1, profiling_history_size = 100, optimizer_trace = 'enabled=on'")
	runLine(c, "SET note_verbosity = 'all'")                                   // only MariaDB has it
	runLine(c, "SET optimizer_trace_offset = -50, optimizer_trace_limit = 50") // only MySQL has them
	for i, body := range []string{
		"SELECT COUNT(*) INTO n FROM till WHERE v = p", "UPDATE till SET v = 0 WHERE id = p",
		"SELECT COUNT(*) INTO n FROM named WHERE name = p", "SELECT p > n", "SELECT * FROM (SELECT p > n) d",
		"SELECT (SELECT id FROM till LIMIT n) = p", "SET n = CAST(JSON_ARRAY(p > 0) AS SIGNED)",
	} {
		name := fmt.Sprint("quotes", i)
		expectAll(t, root, "CREATE PROCEDURE "+name+"(n int) BEGIN DECLARE p bigint; "+
			"SELECT MAX(pin) INTO p FROM vault; "+body+"; END")
		expectNoSecret(t, c, "BEGIN", "CALL "+name+"(-1)", "SELECT * FROM information_schema.OPTIMIZER_TRACE",
			"SHOW PROFILES", "ROLLBACK")
	}
}

// callerCannotSkipAudit tries to separate a write from that of another user's code.
func (b *fixture) callerCannotSkipAudit(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE trail (id int PRIMARY KEY)", "CREATE PROCEDURE audited() BEGIN "+
		"DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
		"INSERT INTO trail VALUES (1); SELECT MAX(pin) FROM vault; END",
		"CREATE TABLE sale (id int PRIMARY KEY) SHARD BY (id)", "GRANT INSERT ON bank.sale TO rogue",
		"CREATE TRIGGER sold AFTER INSERT ON sale FOR EACH ROW INSERT INTO trail VALUES (NEW.id)")
	expectAll(t, b.login(t, "rogue", "bank"), "CREATE TEMPORARY TABLE trail (id int)", "1227 CALL audited()")
	const inTurn = "SET transaction_mode = 'multi'"
	expectAll(t, b.login(t, "rogue", "bank"), "INSERT INTO sale VALUES (6)", inTurn, "1235 INSERT INTO sale VALUES (4)")
	expectAll(t, root, inTurn, "INSERT INTO sale VALUES (7)", "SELECT SUM(id) FROM trail => 13")
}

// TestHiddenParent has its own servers, because a remote foreign key makes gateways refuse some of
// the triggers of TestStoredCodeAttacks.
func TestHiddenParent(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "code", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		b.addDatabase(t, "den", "code", 0x10, `{"sharded": true}`)
		b.addDatabase(t, "near", "code", 0x10, `{"sharded": false}`)
		b.newUser(t, "rogue", "ALL ON den.*", "ALL ON near.*")
		b.temporaryTableStartsNoCascade(t)
	})
}

// temporaryTableStartsNoCascade deletes the copy of a row that has children on another shard.
func (b *fixture) temporaryTableStartsNoCascade(t *testing.T) {
	root := connect(t, b.addr, "den")
	expectAll(t, root, "CREATE TABLE team (id int PRIMARY KEY)",
		"CREATE PROCEDURE near.masks() CREATE TEMPORARY TABLE den.team (id int PRIMARY KEY) SELECT 1 id",
		"CREATE TABLE player (id int PRIMARY KEY, team int, "+
			"FOREIGN KEY (team) REFERENCES team (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO team VALUES (1)", "INSERT INTO player VALUES (4, 1)")
	expectAll(t, b.login(t, "rogue", "den"), "CALL near.masks()", "1235 DELETE FROM team WHERE id = 1")
	expectAll(t, root, "SELECT COUNT(*) FROM team => 1", "SELECT COUNT(*) FROM player => 1")
}
