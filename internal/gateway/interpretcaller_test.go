package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// codeForRestrictedCaller runs the statements that cannot simply go through the definer's
// procedure, for a caller who has little more than EXECUTE.
func (b *fixture) codeForRestrictedCaller(t *testing.T) {
	root := connect(t, b.addr, "bank")
	expectAll(t, root, "CREATE TABLE member (id int PRIMARY KEY, n int, mail int, UNIQUE KEY (mail)) SHARD BY (id)",
		"CREATE TABLE score (id int AUTO_INCREMENT PRIMARY KEY, n int) SHARD BY (id)",
		"CREATE TABLE ticket (id int AUTO_INCREMENT PRIMARY KEY, n int)",
		"CREATE TABLE watched (id int PRIMARY KEY, n int) SHARD BY (id)",
		"CREATE TRIGGER watches AFTER UPDATE ON watched FOR EACH ROW INSERT INTO ticket (n) VALUES (NEW.n)",
		"CREATE TABLE summary (id int PRIMARY KEY, n int)", "CREATE VIEW members AS SELECT * FROM member",
		"CREATE FUNCTION twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n")
	// A privilege on one column changes the error with which a server hides a table's definition.
	b.newUser(t, "app", "EXECUTE ON bank.*", "SELECT (id) ON bank.member")
	// Connector/J asks for the count of matched rows by default.
	c, err := client.Dial(t.Context(), client.Config{
		Addr: b.addr, User: "app", Password: "pw-app", Database: "bank", MultiStatements: true, FoundRows: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	expectAll(t, c, "SET ddl_strategy = 'online --postpone'") // it must not apply to the definer
	const list = "; SELECT GROUP_CONCAT(id, ':', n, ':', mail ORDER BY id) FROM member"
	const fresh = "DROP TEMPORARY TABLE IF EXISTS part; CREATE TEMPORARY TABLE part "
	for i, test := range []struct{ body, want string }{
		{"UPDATE member SET id = id + 1, mail = mail + 10 WHERE id = 3" + list, "4:1:11,6:2:2"},
		{"INSERT INTO member VALUES (3, 1, 1), (6, 9, 2), (7, 3, 3) ON DUPLICATE KEY UPDATE n = VALUES(n); " +
			"SELECT ROW_COUNT()", "4"},
		// Each new row counts as one affected row, as an unchanged one does.
		{"DELETE FROM score; INSERT INTO score (n) VALUES (1), (2), (3), (4), (5) ON DUPLICATE KEY UPDATE n = 0; " +
			"SET @id = LAST_INSERT_ID(); SELECT CONCAT(SUM(n), ' ', MIN(id) = @id) FROM score", "15 1"},
		{"DELETE FROM ticket; INSERT INTO ticket (n) SELECT n FROM member ORDER BY id ON DUPLICATE KEY UPDATE n = 0; " +
			"SET @id = LAST_INSERT_ID(); SELECT MIN(id) = @id FROM ticket", "1"},
		{"DELETE FROM watched; INSERT INTO watched VALUES (1, 1), (4, 1); " +
			"INSERT INTO watched VALUES (1, 1), (4, 2) ON DUPLICATE KEY UPDATE n = VALUES(n); SELECT ROW_COUNT()", "3"},
		{"CREATE TABLE numbers (id int PRIMARY KEY, n int); ALTER TABLE numbers MODIFY n bigint; " +
			"INSERT IGNORE INTO numbers VALUES (1, 99999999999); SELECT n INTO @n FROM numbers; " +
			"DROP TABLE numbers; SELECT @n", "99999999999"},
		{"CREATE TABLE copy (PRIMARY KEY (id)) SELECT id, n FROM member; ALTER TABLE copy ADD m int DEFAULT 2; " +
			"SELECT SUM(n * m) INTO @n FROM copy; DROP TABLE copy; SELECT @n", "6"},
		{"START TRANSACTION; UPDATE member SET n = n + 1; " +
			"SELECT MAX(twice(a.n)) INTO @n FROM member a JOIN member b ON a.n > b.n; COMMIT; SELECT @n", "6"},
		{fresh + "SELECT id, CONCAT('x', n) AS label FROM members; SELECT MAX(label) FROM part", "x2"},
		{fresh + "LIKE summary; INSERT INTO part SELECT id, n FROM member; TRUNCATE summary; " +
			"INSERT INTO summary SELECT part.id, part.n + m.mail FROM part JOIN member m USING (id); " +
			"TRUNCATE part; SELECT SUM(n) FROM summary", "6"},
		{fresh + "(id int); INSERT INTO part VALUES (6); " +
			"SELECT LENGTH(CONCAT(t, part.id)) FROM part JOIN " +
			"(SELECT id, REPEAT('\\\\', 400000) t FROM member LIMIT 9) d USING (id)", "400001"},
		{"DO GET_LOCK('job', 0); TRUNCATE member; SELECT RELEASE_LOCK('job')", "1"},
	} {
		name := fmt.Sprintf("serves%d()", i)
		expectAll(t, root, "CREATE PROCEDURE "+name+" BEGIN DELETE FROM member; "+
			"INSERT INTO member VALUES (3, 1, 1), (6, 2, 2); "+test.body+"; END")
		// The second call finds the connection and the temporary table of the first.
		expectAll(t, c, "CALL "+name+" => "+test.want, "CALL "+name+" => "+test.want,
			"1143 SELECT n FROM member", "1142 TRUNCATE summary", "1142 DROP TABLE summary")
	}
	expectAll(t, root, "CREATE PROCEDURE names_database() BEGIN DELETE FROM member; "+
		"CREATE TEMPORARY TABLE origin (name varchar(64) DEFAULT (DATABASE())); END")
	expectAll(t, c, "1235 CALL names_database()")
}

// definerLeavesNoValues looks for the values with which the gateway has worked on the caller's own
// connection.
func (b *fixture) definerLeavesNoValues(t *testing.T) {
	root, c := connect(t, b.addr, "bank"), b.login(t, "rogue", "near")
	expectAll(t, root, "CREATE TABLE token (id bigint PRIMARY KEY, home int) SHARD BY (id)",
		"CREATE TABLE pass (home int, code bigint, n int, PRIMARY KEY (home, code), UNIQUE KEY (n)) SHARD BY (home)",
		"CREATE PROCEDURE renews() BEGIN DELETE FROM pass; INSERT INTO pass VALUES (1, 1, 1); "+
			"UPDATE pass SET code = 987653 + code, n = n + 1; DELETE FROM token; END",
		"CREATE PROCEDURE joins() BEGIN DECLARE p bigint; CREATE TEMPORARY TABLE picked SELECT 4 id; "+
			"SELECT MAX(v.pin + picked.id) INTO p FROM picked JOIN vault v USING (id); "+
			"DROP TEMPORARY TABLE picked; END")
	// The gateway refuses the name of its variable in any text that it sees.
	expectAll(t, c, "CREATE PROCEDURE pries() SELECT ExtractValue('<a/>', CONCAT('$@_pel', 'orus_key1'))")
	expectAll(t, c, "CALL bank.renews()", "BEGIN", "CALL bank.renews()", "CALL pries() => ", "ROLLBACK")
	expectNoSecret(t, c, "CALL bank.renews()", "CALL pries()", "BEGIN", "CALL bank.renews()", "CALL pries()", "COMMIT")

	// The caller provokes a refusal, which skips the handler that would drop the table.
	expectAll(t, root, "CREATE PROCEDURE copies() BEGIN "+
		"DECLARE EXIT HANDLER FOR SQLEXCEPTION DROP TEMPORARY TABLE pins; "+
		"CREATE TEMPORARY TABLE pins SELECT pin FROM vault; SELECT COUNT(*) INTO @n FROM blind; "+
		"DROP TEMPORARY TABLE pins; END")
	thief := b.login(t, "rogue", "bank")
	expectAll(t, thief, "CREATE TEMPORARY TABLE blind (id int)", "0 CALL copies()")
	expectNoSecret(t, thief, "SELECT * FROM pins")

	// The general log has each statement as the process list would show it to the caller.
	admin := connect(t, b.servers[0].Addr, "")
	expectAll(t, admin, "SET sql_log_bin = 0", "SET GLOBAL log_output = 'TABLE'", "SET GLOBAL general_log = 1")
	expectAll(t, c, "CALL bank.joins()")
	expectAll(t, admin, "SET GLOBAL general_log = 0")
	sent := allText(t, admin, "SELECT argument FROM mysql.general_log WHERE command_type = 'Query' AND "+
		"argument LIKE 'INSERT INTO `\\_pelorus%'")
	if strings.Contains(sent, "987654") {
		t.Errorf("the caller's connection got the rows of the gather as plain text: %.500s", sent)
	}
}

// codeForCallerWithColumns uses a temporary table for a caller who may read only some columns of
// its source.
func (b *fixture) codeForCallerWithColumns(t *testing.T) {
	expectAll(t, connect(t, b.addr, "bank"),
		"CREATE TABLE voucher (id bigint PRIMARY KEY, memo varchar(20), stamps int) SHARD BY (id)",
		"INSERT INTO voucher VALUES (1, 'one', 1), (4, 'four', 1), (6, 'six', 0)",
		"CREATE PROCEDURE review(which bigint) BEGIN "+
			"CREATE TEMPORARY TABLE recent SELECT id, stamps FROM voucher WHERE id BETWEEN which - 5 AND which; "+
			"SELECT memo FROM recent JOIN voucher USING (id) WHERE recent.stamps > 0 ORDER BY id DESC LIMIT 1; "+
			"DROP TEMPORARY TABLE recent; END")
	b.newUser(t, "filer", "SELECT (id, memo), INSERT (id, memo) ON bank.voucher", "EXECUTE ON PROCEDURE bank.review")
	expectAll(t, b.login(t, "filer", "bank"), "CALL review(6) => four", "CALL review(3) => one")
}

// codeEndsWithItsConnection kills the connection that has a procedure's temporary table, between
// two of its statements. The next one must not reach the permanent table of that name.
func (b *fixture) codeEndsWithItsConnection(t *testing.T) {
	root := connect(t, b.addr, "bank")
	b.newUser(t, "sweeper", "ALL ON bank.*")
	c := b.login(t, "sweeper", "bank")
	// The ID 4 is not on the home shard, which has the temporary table.
	expectAll(t, c, "CREATE TABLE covered (id int PRIMARY KEY)", "INSERT INTO covered VALUES (1)",
		"CREATE TABLE phase (id int PRIMARY KEY, n int) SHARD BY (id)", "INSERT INTO phase VALUES (4, 0)",
		"CREATE PROCEDURE sweeps() BEGIN CREATE TEMPORARY TABLE covered (id int PRIMARY KEY); "+
			"UPDATE phase SET n = 1 WHERE id = 4; "+
			"WHILE (SELECT n + SLEEP(0.01) FROM phase WHERE id = 4) = 1 DO BEGIN END; END WHILE; "+
			"SELECT COUNT(*) INTO @n FROM phase; DELETE FROM covered; END")
	done := make(chan error, 1)
	go func() {
		_, err := c.Exec(t.Context(), "CALL sweeps()")
		done <- err
	}()
	for firstValue(t, root, "SELECT n FROM phase WHERE id = 4") != "1" {
		if len(done) > 0 || retry.Sleep(t.Context(), 10*time.Millisecond) != nil {
			t.Fatal("the procedure does not wait")
		}
	}
	admin := connect(t, b.servers[0].Addr, "")
	ids := firstValue(t, admin,
		"SELECT GROUP_CONCAT(ID) FROM information_schema.PROCESSLIST WHERE USER LIKE '%sweeper%'")
	for id := range strings.SplitSeq(ids, ",") {
		expectAll(t, admin, "KILL "+id)
	}
	expectAll(t, root, "UPDATE phase SET n = 2 WHERE id = 4")
	if err := <-done; err == nil {
		t.Error("the procedure has succeeded without its temporary table")
	}
	expectAll(t, root, "SELECT COUNT(*) FROM covered => 1")
}
