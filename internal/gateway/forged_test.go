package gateway

import (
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
	c := b.dial(t, "app")
	expectAll(t, c, "CREATE TABLE vault (id int PRIMARY KEY, n int) SHARD BY (id)",
		"INSERT INTO vault VALUES (1, 0), (4, 0)", "CREATE TABLE tools.till (n int)")
	for name, attack := range map[string]func(*testing.T){
		"event": f.event, "procedure": f.procedure, "trigger": f.trigger, "view": f.view, "definer": f.otherDefiner,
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

func (f forger) event(t *testing.T) {
	const body = "INSERT INTO app.log (name, what) SELECT 'replayed', COUNT(*) FROM app.vault"
	mustExec(t, f.dial(t, "tools"), "CREATE EVENT genuine ON SCHEDULE EVERY 1 DAY DISABLE DO "+
		"BEGIN PREPARE s FROM "+value.String(body)+"; EXECUTE s; END")
	queue := func(id, body string) {
		mustExec(t, f.server, fmt.Sprintf("INSERT INTO _pelorus.event_queue (db, id, name, definer, sql_mode, "+
			"time_zone, client_charset, connection_collation, body, due, is_last, pending, created_at) "+
			"VALUES ('tools', '%s', 'genuine', '%s@%%', '', 'SYSTEM', 'utf8mb4', 'utf8mb4_bin', %s, 1, TRUE, 1, NOW())",
			id, f.root, value.String(body)))
		awaitCatalog(t, "a claim", func() bool {
			return firstValue(t, f.server, "SELECT pending FROM _pelorus.event_queue WHERE id = '"+id+"'") == "0"
		})
	}
	queue("forged", theft)
	// This shows that a row of the same form does run, and takes longer than the theft would.
	queue("control", "BEGIN PREPARE s FROM "+value.String(body)+"; EXECUTE s; END")
	f.awaitLog(t, "replayed", "2")
}

func (f forger) procedure(t *testing.T) {
	dynamic := func(sql string) string { return "BEGIN PREPARE s FROM " + sql + "; EXECUTE s; END" }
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
	// Code that stays on its own shard needs no record.
	mustExec(t, f.server, "CREATE "+f.definer+" PROCEDURE modest() "+
		dynamic("'SET @n = (SELECT 7 + COUNT(*) FROM till)'"))
	f.expectRefusal(t, "tools", "CALL modest()", "<nil>")
}

func (f forger) trigger(t *testing.T) {
	inert := " FOR EACH ROW " + catalog.InertPrefix + theft + catalog.InertSuffix
	expectAll(t, f.server, "CREATE "+f.definer+" TRIGGER compact AFTER INSERT ON till"+inert,
		"CREATE "+f.definer+" TRIGGER app.spread AFTER INSERT ON app.item"+inert)
	f.expectRefusal(t, "tools", "INSERT INTO till VALUES (1)", "PLR")
	f.expectRefusal(t, "app", "INSERT INTO item VALUES (2, 0)", "PLR1130")
	expectAll(t, f.server, "DROP TRIGGER compact", "DROP TRIGGER app.spread")
}

func (f forger) view(t *testing.T) {
	mustExec(t, f.server, "CREATE "+f.definer+" VIEW window_on AS SELECT * FROM app.vault")
	f.expectRefusal(t, "tools", "UPDATE window_on SET n = 666", "PLR1492")
	f.expectRefusal(t, "tools", "SELECT * FROM window_on JOIN till USING (n)", "PLR1492")
}

// otherDefiner keeps a body that all shards have, and gives it the administrator's privileges.
func (f forger) otherDefiner(t *testing.T) {
	f.newUser(t, "clerk", "CREATE ROUTINE, EXECUTE, SELECT ON app.*")
	mustExec(t, f.login(t, "clerk", "app"), "CREATE PROCEDURE humble() "+theft)
	expectAll(t, f.server, "DROP PROCEDURE app.humble", "CREATE "+f.definer+" PROCEDURE app.humble() "+theft)
	f.expectRefusal(t, "app", "CALL humble()", "PLR1130")
	mustExec(t, f.dial(t, "app"), "DROP PROCEDURE humble")
}
