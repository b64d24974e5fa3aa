package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

func accountInShop(user string) string {
	return privilege.AccountName(grant.Name{User: user, Host: "%"}, "shop")
}

// sealedStatements attacks the procedures of redo.DefinerCall with a direct login to a server.
func (b *fixture) sealedStatements(t *testing.T) {
	expectAll(t, connect(t, b.addr, "shop"), "CREATE TABLE vault (id INT PRIMARY KEY) SHARD BY (id)")
	thief := b.confinedUser(t, "thief", "shop", "SELECT ON shop.sbtest1").server
	b.confinedUser(t, "banker", "shop", "SELECT ON shop.vault")
	key := b.gw.targets.Current().Databases["shop"].Shards[0].Primary.Pool.RecordKey()
	seal := func(key []byte, user, sql string) string {
		mustExec(t, thief, redo.NewSecret)
		secret := firstValue(t, thief, "SELECT "+redo.SecretVariable)
		call := redo.DefinerCall{Account: accountInShop(user), SQL: redo.Conceal([]byte(sql), thief.IsMariaDB())}
		text, err := call.Text(key, thief.ConnectionID(), []byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	const count = "SELECT COUNT(*) FROM shop.vault"
	call := seal(key, "banker", count)
	expectAll(t, thief, call+" => 0", "SELECT "+redo.SecretVariable+" IS NULL => 1", "1227 "+call,
		redo.NewSecret, "1227 "+call, "1142 "+count, "1243 EXECUTE _pelorus_definer")
	expectAll(t, thief, seal(key, "banker", "SELECT LENGTH('"+strings.Repeat("x", 500_000)+"')")+" => 500000")
	expectAll(t, thief, "1227 "+seal(redo.Key("guess"), "banker", count))
	expectAll(t, thief, "1142 "+seal(key, "banker", "DELETE FROM shop.vault"))
	expectAll(t, thief, "1142 "+seal(key, "banker", "SELECT * FROM shop.sbtest1"))
	expectAll(t, thief, "1142 "+seal(key, "banker", "SELECT * FROM _pelorus.meta"))
	hex := func(user string) string { return fmt.Sprintf("%x", accountInShop(user)) }
	expectAll(t, thief, "1227 "+strings.Replace(seal(key, "banker", count), hex("banker"), hex("root"), 1))
	const arguments = "('read', '', '', 0, '', 'utf8mb4', 'utf8mb4_bin')"
	expectAll(t, thief, "1370 CALL "+redo.UserProcedure(accountInShop("banker"))+arguments,
		"1227 CALL "+redo.UserProcedure(accountInShop("thief"))+arguments)
	if !thief.IsMariaDB() {
		mustExec(t, thief, "SET block_encryption_mode = 'aes-256-cbc'")
		expectAll(t, thief, seal(key, "banker", count)+" => 0", "SELECT @@block_encryption_mode => aes-256-cbc")
	}
}

// definers runs the stored code of "keeper" in the gateway, for a user who has no privilege on its
// tables.
func (b *fixture) definers(t *testing.T) {
	root := connect(t, b.addr, "shop")
	expectAll(t, root, "CREATE TABLE sale (id INT PRIMARY KEY, v INT) SHARD BY (id)",
		"CREATE TABLE trail (id INT PRIMARY KEY, note VARCHAR(20), UNIQUE KEY (note)) SHARD BY (id)",
		"CREATE TABLE tally (id INT PRIMARY KEY, n INT) SHARD BY (id)",
		"CREATE TABLE line (id INT PRIMARY KEY, trail INT, FOREIGN KEY (trail) REFERENCES trail (id)) SHARD BY (id)",
		"CREATE TABLE main.journal (id INT AUTO_INCREMENT PRIMARY KEY, note VARCHAR(3))",
		"CREATE TABLE main.closed (id INT)", "INSERT INTO main.closed VALUES (1)")
	keeper := b.confinedUser(t, "keeper", "shop", "ALL ON shop.*", "SELECT, INSERT ON main.journal").gateway
	seller := b.confinedUser(t, "seller", "shop", "SELECT, INSERT, UPDATE, DELETE ON shop.sale", "EXECUTE ON shop.*",
		"CREATE TEMPORARY TABLES, CREATE ROUTINE ON shop.*")
	c := seller.gateway
	// The IDs 1 to 3 are on -80, and 4 is on 80-.
	expectAll(t, keeper,
		"CREATE PROCEDURE note(k INT, s VARCHAR(20)) BEGIN INSERT INTO trail VALUES (k, s); "+
			"INSERT INTO tally VALUES (4, 1) ON DUPLICATE KEY UPDATE n = n + 1; END",
		"CREATE PROCEDURE total() SELECT COUNT(*) FROM trail",
		"CREATE PROCEDURE notes() SELECT GROUP_CONCAT(note ORDER BY id) FROM trail",
		"CREATE PROCEDURE ranks() SELECT SUM(a.id + 0) OVER () FROM trail a JOIN trail b ON a.id - 0 = b.id + 0",
		"CREATE PROCEDURE edit(k INT, s VARCHAR(20)) BEGIN UPDATE trail SET note = s WHERE id = k; "+
			"SELECT ROW_COUNT() + 0 * COUNT(*) FROM tally; END",
		"CREATE PROCEDURE erase(k INT) BEGIN DELETE FROM trail WHERE id = k; DELETE FROM tally WHERE n < 0; END",
		"CREATE PROCEDURE attach(k INT, p INT) BEGIN INSERT INTO line VALUES (k, p); "+
			"DELETE FROM tally WHERE n < 0; END",
		"CREATE PROCEDURE log(s TEXT) BEGIN DELETE FROM tally WHERE n < 0; "+
			"INSERT IGNORE INTO main.journal (note) VALUES (s); SELECT CONCAT(LAST_INSERT_ID(), ' ', ROW_COUNT()); END",
		"CREATE PROCEDURE trespass() BEGIN DELETE FROM tally WHERE n < 0; DELETE FROM main.closed; END",
		"CREATE PROCEDURE linger() BEGIN DECLARE s VARCHAR(20); SELECT MAX(note) INTO s FROM trail; "+
			"SELECT SLEEP(60) + LENGTH(CONCAT(s, 'classified')) FROM sale WHERE id = 1; END")
	denied := func() {
		t.Helper()
		expectAll(t, c, "1142 SELECT * FROM trail", "1142 INSERT INTO trail VALUES (9, 'x')", "1142 DELETE FROM trail")
		if seller.server != nil {
			expectAll(t, seller.server, "1142 SELECT * FROM trail", "1142 INSERT INTO trail VALUES (9, 'x')")
		}
	}

	t.Run("statements", func(t *testing.T) {
		denied()
		expectAll(t, c, "BEGIN", "CALL note(1, 'gone')", "CALL total() => 1")
		denied()
		expectAll(t, c, "ROLLBACK", "CALL total() => 0", "BEGIN", "INSERT INTO sale VALUES (1, 1)",
			"CALL note(1, 'é''\\\\')", "CALL note(4, 'four')", "1062 CALL note(2, 'four')",
			"1062 CALL note(1, 'again')", "COMMIT", "CALL notes() => é'\\,four", "CALL ranks() => 5",
			"CALL edit(1, 'one') => 1", "CALL edit(1, 'one') => 0", "1062 CALL edit(1, 'four')",
			"1452 CALL attach(1, 7)", "CALL attach(1, 4)", "1451 CALL erase(4)",
			"CALL note(2, 'two')", "CALL erase(2)", "CALL log('a') => 1 1", "CALL log('long') => 2 1")
		denied()
		expectAll(t, root, "SELECT n FROM tally => 3", "SELECT id FROM trail WHERE note = 'one' => 1")
	})
	t.Run("only the definer's grants", func(t *testing.T) {
		expectAll(t, c, "1142 CALL trespass()")
		expectAll(t, root, "1142 CALL trespass()", "GRANT DELETE ON main.closed TO keeper")
		expectAll(t, c, "BEGIN", "CALL trespass()", "ROLLBACK")
		// Only the server sees the table of this procedure.
		expectAll(t, root, "REVOKE DELETE ON main.closed FROM keeper", "GRANT EXECUTE ON main.* TO keeper",
			"CREATE PROCEDURE main.peep() SQL SECURITY INVOKER SELECT * FROM closed")
		expectAll(t, keeper, "CREATE PROCEDURE borrow() BEGIN DELETE FROM tally WHERE n < 0; CALL main.peep(); END")
		expectAll(t, root, "0 CALL borrow()", "CREATE PROCEDURE main.lend() SELECT * FROM closed")
		expectAll(t, keeper, "CREATE PROCEDURE relay() BEGIN DELETE FROM tally WHERE n < 0; CALL main.lend(); END")
		expectAll(t, c, "CALL relay() => 1", "0 CALL main.lend()")
	})
	t.Run("process list", func(t *testing.T) {
		done := make(chan error, 1)
		expectAll(t, c, "BEGIN")
		go func() {
			_, err := c.Exec(t.Context(), "CALL linger()")
			done <- err
		}()
		admin := connect(t, b.servers[0].Addr, "")
		const sleeper = "SELECT MAX(ID) FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'"
		for attempt := 0; firstValue(t, admin, sleeper) == ""; attempt++ {
			if attempt == 600 || len(done) > 0 || retry.Sleep(t.Context(), 50*time.Millisecond) != nil {
				t.Fatal("the procedure does not sleep")
			}
		}
		lists := []string{"SELECT INFO FROM information_schema.PROCESSLIST"}
		if !c.IsMariaDB() {
			lists = append(lists, "SELECT INFO FROM performance_schema.processlist")
		}
		for _, list := range lists {
			if shown := allText(t, seller.server, list); strings.Contains(shown, "classified") {
				t.Errorf("%s: %s", list, shown)
			}
		}
		mustExec(t, root, fmt.Sprint("KILL QUERY ", c.ConnectionID()))
		<-done
		expectAll(t, c, "CALL total() => 2", "COMMIT")
	})
	t.Run("temporary table", func(t *testing.T) {
		c := b.confinedUser(t, "juggler", "main", "ALL ON main.*", "EXECUTE ON shop.*").gateway
		expectAll(t, c, "CREATE PROCEDURE hide() CREATE TEMPORARY TABLE journal (id INT, note TEXT)")
		expectAll(t, root, "REVOKE SELECT, INSERT ON main.* FROM juggler")
		expectAll(t, c, "CREATE TEMPORARY TABLE unrelated (id INT)", "CALL shop.log('b') => 3 1", "CALL hide()",
			"1227 CALL shop.log('c')")
	})
	t.Run("trigger", func(t *testing.T) {
		seller.server = nil // the fence of CREATE TRIGGER ends connections that belong to no gateway
		expectAll(t, keeper, "CREATE TRIGGER audit AFTER INSERT ON sale FOR EACH ROW "+
			"INSERT INTO trail VALUES (NEW.v, CONCAT('sale ', NEW.id, ' ', (SELECT n FROM tally WHERE id = 4)))")
		for i := range b.servers {
			run(t, b.direct(t, i, "_pelorus"), "CREATE TABLE seen (statement longblob); "+
				"CREATE TRIGGER see AFTER INSERT ON redo FOR EACH ROW INSERT INTO seen VALUES (NEW.statement)")
		}
		expectAll(t, c, "BEGIN", "INSERT INTO sale VALUES (4, 2)", "ROLLBACK", "CALL total() => 2",
			"BEGIN", "INSERT INTO sale VALUES (4, 2)", "1062 INSERT INTO sale VALUES (2, 4)")
		denied()
		expectAll(t, c, "COMMIT", "SELECT COUNT(*) FROM sale => 2", "CALL notes() => one,sale 4 3,four")
		denied()
		// A replay needs the statement itself.
		record := allText(t, connect(t, b.servers[0].Addr, ""), "SELECT statement FROM _pelorus.seen")
		if !strings.Contains(record, "sale 4 3") || strings.Contains(record, redo.DispatchProcedure) {
			t.Errorf("redo record: %q", record)
		}
		expectAll(t, root, "REVOKE INSERT ON shop.* FROM keeper")
		expectAll(t, c, "1142 INSERT INTO sale VALUES (3, 3)", "SELECT COUNT(*) FROM sale => 2")
	})
	t.Run("handler for a denial", func(t *testing.T) {
		expectAll(t, root, "CREATE TABLE crate (id INT PRIMARY KEY, v INT) SHARD BY (id)",
			"CREATE TABLE watched (id INT PRIMARY KEY, v INT) SHARD BY (id)",
			"INSERT INTO crate VALUES (1, 1)", "INSERT INTO watched VALUES (1, 1)",
			"CREATE TRIGGER watch AFTER UPDATE ON watched FOR EACH ROW UPDATE crate SET v = v + 1",
			"CREATE VIEW twins AS SELECT a.id FROM crate a JOIN watched b ON a.v + 0 = b.v + 0")
		b.confinedUser(t, "mover", "shop", "SELECT, UPDATE ON shop.crate", "UPDATE ON shop.watched",
			"SELECT ON shop.twins", "CREATE ROUTINE, EXECUTE ON shop.*")
		// One server would run all but the first. Across shards, the definer lacks a privilege.
		statements := []string{"DELETE FROM crate", "UPDATE watched SET v = 2", "SELECT COUNT(*) FROM twins"}
		for i, statement := range statements {
			expectAll(t, root, fmt.Sprintf("CREATE DEFINER = mover PROCEDURE attempt%d() BEGIN "+
				"DECLARE EXIT HANDLER FOR SQLEXCEPTION SELECT 'caught'; DO (SELECT COUNT(*) FROM crate); %s; END",
				i, statement))
		}
		expectAll(t, root, "CALL attempt0() => caught", "1235 CALL attempt1()", "1235 CALL attempt2()")
	})
}

func allText(t *testing.T, c *client.Conn, sql string) string {
	t.Helper()
	_, rows, err := c.QueryAll(t.Context(), sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return fmt.Sprintf("%s", rows)
}
