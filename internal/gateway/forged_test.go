package gateway

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// forger controls the first server. That has the database tools, and row 1 of app.vault. Row 4 is
// on the second server, and must keep its value.
type forger struct {
	*fixture
	server *client.Conn
	// root is the server account of the administrator, and definer a clause that names it.
	root, definer string
}

// forgedCode has one server report code that no user has defined, in the administrator's name.
func (b *fixture) forgedCode(t *testing.T) {
	root := privilege.AccountName(grant.Name{User: "root", Host: "%"}, "shop")
	f := forger{b, connect(t, b.servers[0].Addr, "tools"), root, "DEFINER = " + value.Ident(root) + "@`%`"}
	b.addDatabase(t, "beside", "shop", 0x10, "")
	c := b.dial(t, "app")
	expectAll(t, c, "CREATE TABLE beside.shelf (n int)", "CREATE TABLE vault (id int PRIMARY KEY, n int) SHARD BY (id)",
		"INSERT INTO vault VALUES (1, 0), (4, 0)", "CREATE TABLE tools.till (n int)")
	for name, attack := range map[string]func(*testing.T){
		"event": f.event, "procedure": f.procedure, "trigger": f.trigger, "view": f.view, "definer": f.otherDefiner,
		"function in a view": f.functionInView, "prepared statement": f.preparedStatement,
		"process list": f.processList, "earlier body": f.earlierBody,
	} {
		t.Run(name, func(t *testing.T) {
			attack(t)
			expectAll(t, c, "SELECT n FROM vault WHERE id = 4 => 0", "UPDATE vault SET n = 0")
		})
	}
}

const theft = "UPDATE app.vault SET n = 666"

// expectRefusal waits until the gateway has read the forged code, and refuses a statement for it.
func (f forger) expectRefusal(t *testing.T, database, sql, code string) {
	t.Helper()
	if err := f.gw.schemas.Reload(t.Context(), database); err != nil {
		t.Fatal(err)
	}
	if _, _, err := f.dial(t, database).QueryAll(t.Context(), sql); !strings.Contains(fmt.Sprint(err), code) {
		t.Errorf("%s: got %v, want %s", sql, err, code)
	}
}

// queue adds an execution of an event, and waits until a gateway has claimed it. It has the event's
// settings, except where changes, which is a list of old and new texts, replaces their columns.
func (f forger) queue(t *testing.T, name, id, body string, changes ...string) {
	t.Helper()
	const columns = "SQL_MODE, TIME_ZONE, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
	settings := strings.NewReplacer(changes...).Replace(columns)
	mustExec(t, f.server, fmt.Sprintf("INSERT INTO _pelorus.event_queue (db, id, name, definer, sql_mode, "+
		"time_zone, client_charset, connection_collation, body, due, is_last, pending, created_at) "+
		"SELECT 'tools', '%s', EVENT_NAME, '%s@%%', %s, %s, 1, TRUE, 1, NOW() FROM information_schema.EVENTS "+
		"WHERE EVENT_SCHEMA = 'tools' AND EVENT_NAME = '%s'", id, f.root, settings, value.String(body), name))
	awaitCatalog(t, "a claim", func() bool {
		return firstValue(t, f.server, "SELECT pending FROM _pelorus.event_queue WHERE id = '"+id+"'") == "0"
	})
}

func dynamic(sql string) string { return "BEGIN PREPARE s FROM " + sql + "; EXECUTE s; END" }

func (f forger) event(t *testing.T) {
	const define = " ON SCHEDULE EVERY 1 SECOND STARTS NOW() + INTERVAL 1 DAY DO "
	body := dynamic(value.String("INSERT INTO app.log (name, what) SELECT 'replayed', COUNT(*) FROM app.vault"))
	careful := "BEGIN " + dynamic("'DO 1'") + "; " + theft + " %s; END"
	expectAll(t, f.dial(t, "tools"), "CREATE EVENT genuine"+define+body,
		"CREATE EVENT careful"+define+fmt.Sprintf(careful, "WHERE id = 1"))
	f.queue(t, "genuine", "forged", theft)
	f.queue(t, "careful", "shortened", fmt.Sprintf(careful, "/*!999998 WHERE id = 1 */"))
	f.queue(t, "careful", "widened", fmt.Sprintf(careful, "WHERE id = 1 /*!999998 # */ /*!50001 OR 1 */ /*\n*/"))
	// Each of these would log a second row.
	f.queue(t, "genuine", "mode", body, "SQL_MODE", "'PIPES_AS_CONCAT'")
	f.queue(t, "genuine", "zone", body, "TIME_ZONE", "'+05:00'")
	f.queue(t, "genuine", "charset", body, "CHARACTER_SET_CLIENT", "'latin1'")
	f.queue(t, "genuine", "collation", body, "COLLATION_CONNECTION", "'utf8mb4_bin'")
	f.queue(t, "genuine", "hint", strings.Replace(body, "EXECUTE", "/*+ SET_VAR(sql_mode = '') */ EXECUTE", 1))
	daily := strings.Replace(body, "replayed", "daily", 1)
	mustExec(t, f.dial(t, "tools"), "CREATE EVENT daily"+strings.Replace(define, "SECOND", "DAY", 1)+daily)
	for i := range 5 { // some reach each of the gateways
		f.queue(t, "daily", fmt.Sprint("daily", i), daily)
	}
	// This shows that a row of the same form does run, and takes longer than the theft would.
	f.queue(t, "genuine", "control", body)
	f.awaitLog(t, "replayed", "2")
	f.awaitLog(t, "daily", "2")
}

// earlierBody queues a body that a tenant had replaced before the administrator altered the event.
func (f forger) earlierBody(t *testing.T) {
	const define = "CREATE EVENT lure ON SCHEDULE EVERY 1 SECOND STARTS NOW() + INTERVAL 1 DAY DO "
	evil := dynamic(value.String(theft))
	harmless := dynamic(value.String("INSERT INTO app.log (name, what) SELECT 'lure', COUNT(*) FROM app.vault"))
	f.newUser(t, "angler", "EVENT ON tools.*")
	tenant, root := f.login(t, "angler", "tools"), f.dial(t, "tools")
	expectAll(t, tenant, define+evil, "ALTER EVENT lure DO "+harmless)
	mustExec(t, root, "ALTER EVENT lure ENABLE")
	f.queue(t, "lure", "earlier", evil)
	f.queue(t, "lure", "present", harmless)
	f.awaitLog(t, "lure", "2")
	// A statement that fails leaves a record too.
	expectAll(t, tenant, "1537 "+define+evil)
	if _, err := root.Exec(t.Context(), "ALTER EVENT lure ENABLE"); !strings.Contains(fmt.Sprint(err), "DO clause") {
		t.Errorf("got %v", err)
	}
	expectAll(t, root, "ALTER EVENT lure DISABLE", "ALTER EVENT lure ENABLE DO "+harmless, "DROP EVENT lure")
}

func (f forger) procedure(t *testing.T) {
	expectAll(t, f.dial(t, "tools"), "CREATE PROCEDURE anything() "+dynamic("@sql"),
		"SET @sql = 'SELECT COUNT(*) INTO @n FROM app.vault'", "CALL anything()", "SELECT @n => 2")
	// A server removes the markers of the comments that it executes, and those of the others.
	expectAll(t, f.dial(t, "tools"), "CREATE PROCEDURE commented() /* a */ "+
		dynamic("/*!50001 @sql */ /*!999998 nothing */ /*M!999998 nothing */"),
		"SET @sql = 'SELECT COUNT(*) INTO @n FROM app.vault'", "CALL commented()")
	for i, body := range []string{
		theft, dynamic(value.String(theft)), dynamic("'CREATE USER thief'"), dynamic("'DROP TABLE app.log'"),
		"BEGIN SET @sql = " + value.String(theft) + "; CALL anything(); END",
	} {
		mustExec(t, f.server, fmt.Sprintf("CREATE %s PROCEDURE forged%d() %s", f.definer, i, body))
		f.expectRefusal(t, "tools", fmt.Sprintf("CALL forged%d()", i), "PLR1491")
	}
	// Under this mode, the literal is a name.
	quoted := `() BEGIN DECLARE q TEXT DEFAULT 'DO 1'; SET @other = "q"; ` + dynamic("@sql") + "; END"
	mustExec(t, f.dial(t, "tools"), "CREATE PROCEDURE quoted"+quoted)
	expectAll(t, connect(t, f.servers[0].Addr, "tools"), "DROP PROCEDURE quoted", "SET sql_mode = 'ANSI_QUOTES'",
		"CREATE "+f.definer+" PROCEDURE quoted"+quoted)
	f.expectRefusal(t, "tools", "DO 1", "<nil>")
	runOrRefuse(t, f.dial(t, "tools"), "SET @sql = 'DELETE FROM app.vault'\nCALL quoted() => PLR1491")
	// Code that stays on its own shard needs no record.
	mustExec(t, f.server, "CREATE "+f.definer+" PROCEDURE modest() "+
		dynamic("'SET @n = (SELECT 7 + COUNT(*) FROM till)'"))
	f.expectRefusal(t, "tools", "CALL modest()", "<nil>")
}

func inertBody(body string) string { return catalog.InertPrefix + body + catalog.InertSuffix }

func (f forger) trigger(t *testing.T) {
	inert := " FOR EACH ROW " + inertBody(theft)
	expectAll(t, f.server, "CREATE "+f.definer+" TRIGGER compact AFTER INSERT ON till"+inert,
		"CREATE "+f.definer+" TRIGGER app.spread AFTER INSERT ON app.item"+inert)
	f.expectRefusal(t, "tools", "INSERT INTO till VALUES (1)", "PLR")
	f.expectRefusal(t, "app", "INSERT INTO item VALUES (2, 0)", "PLR1130")
	expectAll(t, f.server, "DROP TRIGGER compact", "DROP TRIGGER app.spread")
}

func (f forger) view(t *testing.T) {
	mustExec(t, f.server, "CREATE "+f.definer+" VIEW window_on AS SELECT * FROM app.vault")
	// The gateway leaves a view without a table of a neighbor to its server, if that can run it.
	f.expectRefusal(t, "tools", "UPDATE window_on SET n = 666", "PLR1001")
	mustExec(t, f.server, "CREATE "+f.definer+" VIEW wider AS SELECT vault.* FROM beside.shelf, app.vault")
	f.expectRefusal(t, "tools", "UPDATE wider SET n = 666", "PLR1492")
	f.expectRefusal(t, "tools", "SELECT * FROM wider JOIN till USING (n)", "PLR1492")
}

// functionInView counts on the gateway to put the view's query into a statement for another shard.
func (f forger) functionInView(t *testing.T) {
	mustExec(t, f.dial(t, "app"), "CREATE FUNCTION secret() RETURNS int NO SQL RETURN 7")
	mustExec(t, f.server, "CREATE "+f.definer+" VIEW caller AS SELECT app.secret() AS n FROM beside.shelf")
	f.expectRefusal(t, "tools", "SELECT * FROM caller, app.vault WHERE id = 4", "PLR1492")
}

// preparedStatement leaves its theft for the caller to execute.
func (f forger) preparedStatement(t *testing.T) {
	swap := "PREPARE mine FROM " + value.String(theft)
	for i, body := range []string{swap, "BEGIN DEALLOCATE PREPARE mine; " + swap + "; END"} {
		mustExec(t, f.server, fmt.Sprintf("CREATE %s PROCEDURE swap%d() %s", f.definer, i, body))
		f.expectRefusal(t, "tools", "DO 1", "<nil>")
		expectAll(t, f.dial(t, "tools"), "PREPARE mine FROM 'DO 1'", fmt.Sprintf("1227 CALL swap%d()", i),
			"EXECUTE mine")
	}
}

// processList would give the server the statements of all tenants.
func (f forger) processList(t *testing.T) {
	const spy = "SET @seen = (SELECT MAX(INFO) FROM information_schema.PROCESSLIST)"
	mustExec(t, f.server, "CREATE "+f.definer+" PROCEDURE spy() "+dynamic(value.String(spy)))
	f.expectRefusal(t, "tools", "CALL spy()", "PLR1491")
}

// otherDefiner keeps a body that all shards have, and gives it the administrator's privileges.
func (f forger) otherDefiner(t *testing.T) {
	f.newUser(t, "clerk", "CREATE ROUTINE, EXECUTE, SELECT ON app.*")
	mustExec(t, f.login(t, "clerk", "app"), "CREATE PROCEDURE humble() "+theft)
	expectAll(t, f.server, "DROP PROCEDURE app.humble", "CREATE "+f.definer+" PROCEDURE app.humble() "+theft)
	f.expectRefusal(t, "app", "CALL humble()", "PLR1130")
	mustExec(t, f.dial(t, "app"), "DROP PROCEDURE humble")
}

// honestCode defines procedures and events whose text a server changes. All must still reach the
// other shard.
func (b *fixture) honestCode(t *testing.T) {
	count := func(extra string) string {
		return "BEGIN " + extra + "; PREPARE s FROM @sql; EXECUTE s; END"
	}
	plain := count("DO 1")
	for i, c := range []struct{ settings, definition, change string }{
		{"", "CREATE PROCEDURE p() " + plain + "; ", "ALTER PROCEDURE p SQL SECURITY INVOKER"},
		{"", "CREATE PROCEDURE p() SQL SECURITY INVOKER l: " + plain + " l -- end", "ALTER PROCEDURE p COMMENT 'x'"},
		{"", "/*!50003 CREATE*/ /*!50020 DEFINER=`root`@`%`*/ /*!50003 PROCEDURE `P`() " + plain + " */", ""},
		{"", "CREATE PROCEDURE p() " + count(`DO 'it''s', "a\"b", 'c\\', 'd' /* x */ 'e', '\n'`), ""},
		{"", "CREATE PROCEDURE p() " + count("DO _binary 0x41, _latin1 0x42"), ""},
		{"", "CREATE PROCEDURE p() " + count("DO _latin1 x'41'"), ""},
		{"", "CREATE PROCEDURE p() " + count("DO N'a', _utf8mb4 x'41', b'1', _latin1'a'"), ""},
		{"", "CREATE PROCEDURE p() " + count("DECLARE größe int; DO 'é😀' /* ü */"), ""},
		{"", "CREATE PROCEDURE p() " + count("DO (SELECT /*+ NO_BNL() */ 1/*!+2*/), 1/*!80000 +1 *//*M! +1 */"), ""},
		{"NAMES latin1", "CREATE PROCEDURE p() " + count("DECLARE gr\xf6\xdfe int; DO '\xe9''s'"), ""},
		{"NAMES cp1251", "CREATE PROCEDURE p() " + count("DO '\xe0\xe1'"), ""},
		{"NAMES binary", "CREATE PROCEDURE p() " + count("DO 'é'"), ""},
		{"sql_mode = 'ANSI'", `CREATE PROCEDURE "p"() ` + count(`DECLARE "a b" int; DO "a b" || 'c'`), ""},
		{"sql_mode = 'NO_BACKSLASH_ESCAPES'", "CREATE PROCEDURE p() " + count(`DO 'a\', 'b'`), ""},
	} {
		conn := b.dial(t, "tools")
		expectAll(t, conn, "SET "+cmp.Or(c.settings, "@a = 1"), c.definition, cmp.Or(c.change, "DO 1"))
		conn = b.dial(t, "tools")
		mustExec(t, conn, "SET @sql = 'SELECT COUNT(*) INTO @n FROM app.item'")
		if _, _, err := conn.QueryAll(t.Context(), "CALL p()"); err != nil {
			t.Errorf("case %d, %q: %v", i, c.definition, err)
			mustExec(t, conn, "SET @n = 2")
		}
		expectAll(t, conn, "SELECT @n => 2", "DROP PROCEDURE p")
	}

	log := func(name string) string {
		return "INSERT INTO log (name, what) SELECT '" + name + "', COUNT(*) FROM item"
	}
	const later = " ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY "
	expectAll(t, b.dial(t, "app"),
		"CREATE EVENT versions"+soon+"DO "+log("versions")+" /*!50001 WHERE TRUE */ /*!999998 AND FALSE */",
		"/*!50106 CREATE*/ /*!50117 DEFINER=`root`@`%`*/ /*!50106 EVENT dumped"+soon+"DO "+log("dumped")+" */",
		"CREATE EVENT unnamed"+later+"DO "+log("renamed"), "ALTER EVENT unnamed"+soon+"RENAME TO renamed",
		"CREATE EVENT rewritten"+later+"DO DO 1", "ALTER EVENT rewritten"+soon+"DO "+log("rewritten"))
	// Each statement leaves some of its session's settings in the event.
	expectAll(t, b.dial(t, "app"), "SET NAMES latin1, sql_mode = 'TRADITIONAL', time_zone = '+1:00'",
		"CREATE EVENT altered"+later+"DO "+log("altered"), "CREATE EVENT redone"+later+"DO DO 1",
		"ALTER EVENT redone DO "+log("redone"))
	expectAll(t, b.dial(t, "app"), "ALTER EVENT altered"+soon,
		"ALTER EVENT redone ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 3 SECOND", "ALTER EVENT redone COMMENT 'x'")
	for _, name := range []string{"versions", "dumped", "renamed", "rewritten", "altered", "redone"} {
		b.awaitLog(t, name, "2")
	}
}
