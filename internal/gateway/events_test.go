package gateway

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// dialHome returns a session that has selected the shard of a compact database.
func (b *fixture) dialHome(t *testing.T, database string) *client.Conn {
	t.Helper()
	return b.dial(t, database+":"+b.gw.targets.Current().Databases[database].Shards[0].Name)
}

// TestEvents checks the scheduled events that gateways run, with two gateways.
func TestEvents(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.addDatabase(t, "app", "shop", homeOnSecondServer, `{"sharded": true}`)
		b.addDatabase(t, "tools", "shop", 0x10, "")
		b.peerGateway(t)
		for i := range b.servers {
			server := connect(t, b.servers[i].Addr, "")
			mustExec(t, server, "SET GLOBAL event_scheduler = ON")
			defer mustExec(t, server, "SET GLOBAL event_scheduler = OFF")
		}
		expectAll(t, b.dial(t, "app"), "CREATE TABLE item (id int PRIMARY KEY, n int) SHARD BY (id)",
			"INSERT INTO item VALUES (1, 0), (4, 0)",
			"CREATE TABLE log (id int AUTO_INCREMENT PRIMARY KEY, name varchar(20), what varchar(99))")
		t.Run("once", b.eventsRunOnce)
		t.Run("settings", b.eventSettings)
		t.Run("dropped while running", b.droppedEvent)
		t.Run("definitions", b.eventDefinitions)
		t.Run("privileges", b.eventPrivileges)
		t.Run("tenant's call", b.tenantCannotUseQueue)
		t.Run("stale catalog", b.eventAfterUnseenDDL)
		t.Run("without etcd", b.eventWithoutEtcd)
		t.Run("forged code", b.forgedCode)
		t.Run("honest code", b.honestCode)
	})
}

// awaitLog waits until an event has logged a row, and compares what it has logged.
func (b *fixture) awaitLog(t *testing.T, name, want string) {
	t.Helper()
	c := b.dial(t, "app")
	query := "SELECT what FROM log WHERE name = '" + name + "'"
	awaitCatalog(t, "event "+name, func() bool {
		_, rows, _ := c.QueryAll(t.Context(), query)
		return len(rows) > 0
	})
	expectAll(t, c, query+" => "+want)
}

// soon is a schedule that is not in the past even if the statement is slow.
const soon = " ON SCHEDULE AT NOW() + INTERVAL 1 SECOND "

func (b *fixture) eventsRunOnce(t *testing.T) {
	const events = 20
	c := b.dial(t, "app")
	for i := range events {
		mustExec(t, c, fmt.Sprintf("CREATE EVENT e%d"+soon+"DO BEGIN SELECT * FROM item; "+
			"INSERT INTO log (name, what) SELECT 'e%[1]d', COUNT(*) FROM item; END", i))
	}
	mustExec(t, b.dial(t, "tools"), "CREATE EVENT afar"+soon+"DO BEGIN PREPARE s FROM "+
		"'INSERT INTO app.log (name, what) SELECT ''afar'', COUNT(*) FROM app.item'; EXECUTE s; END")
	b.awaitLog(t, "afar", "2")
	for i := range events {
		b.awaitLog(t, fmt.Sprint("e", i), "2")
	}
	mustExec(t, c, "CREATE EVENT tick ON SCHEDULE EVERY 1 SECOND DO UPDATE item SET n = n + 1")
	awaitCatalog(t, "two ticks", func() bool {
		_, rows, _ := c.QueryAll(t.Context(), "SELECT 1 FROM item WHERE n >= 2")
		return len(rows) == 2
	})
	expectAll(t, c, "DROP EVENT tick", fmt.Sprint("SELECT COUNT(*) FROM log => ", events+1))
}

// eventWithoutEtcd checks that no statement succeeds whose code gateways would then refuse to run.
func (b *fixture) eventWithoutEtcd(t *testing.T) {
	link := &partition{Store: b.topo.Store}
	peer := b.peerGatewayOn(t, b.gw.cfg, topo.New(link))
	c := peer.dial(t, "app")
	mustExec(t, c, "CREATE EVENT cut"+soon+"ON COMPLETION PRESERVE DISABLE DO "+
		"INSERT INTO log (name, what) SELECT 'cut', COUNT(*) FROM item")
	const enable = "ALTER EVENT cut" + soon + "ENABLE"
	link.set(true)
	for _, sql := range []string{enable, "CREATE PROCEDURE cut() SELECT COUNT(*) FROM item"} {
		if _, err := c.Exec(t.Context(), sql); !strings.Contains(fmt.Sprint(err), "cannot register") {
			t.Errorf("%s without etcd returned %v", sql, err)
		}
	}
	mustExec(t, c, "ALTER EVENT cut DISABLE")
	link.set(false)
	mustExec(t, c, enable)
	b.awaitLog(t, "cut", "2")
}

func (b *fixture) eventSettings(t *testing.T) {
	expectAll(t, b.dial(t, "app"), "SET NAMES latin1, time_zone = '+05:30', sql_mode = 'ANSI_QUOTES,PIPES_AS_CONCAT'",
		"CREATE EVENT settings"+soon+`DO INSERT INTO "log" (name, what) `+
			"SELECT 'settings', '\xe9''s' || TIME(FROM_UNIXTIME(0)) || COLLATION('a') || COUNT(*) FROM item")
	b.awaitLog(t, "settings", "é's05:30:00latin1_swedish_ci2")
}

func (b *fixture) eventDefinitions(t *testing.T) {
	const body = "/* why */ BEGIN DELETE FROM item WHERE n < 0 LIMIT 1; END"
	c, home := b.dial(t, "app"), connect(t, b.servers[1].Addr, "app")
	mustExec(t, c, "CREATE EVENT shown ON SCHEDULE EVERY 1 DAY DISABLE DO\n"+body)
	const show = "SHOW CREATE EVENT shown"
	for _, sql := range []string{show, "SELECT * FROM information_schema.EVENTS WHERE EVENT_NAME = 'shown'"} {
		if got := runLine(c, sql); !strings.Contains(got, body) || strings.Contains(got, "pelorus_gateway") {
			t.Errorf("%s: got %s", sql, got)
		}
	}
	expectAll(t, c, "SELECT event_definition FROM information_schema.events WHERE event_name = 'shown' => "+body,
		"1064 ALTER EVENT shown DO DELETE FROM log WHERE", "1313 ALTER EVENT shown DO RETURN (SELECT n FROM item)",
		"1235 ALTER EVENT shown RENAME TO tools.shown")
	for sql, want := range map[string]bool{"DELETE FROM log": false, "DELETE FROM item": true} {
		mustExec(t, c, "ALTER EVENT shown DO "+sql)
		if got := runLine(home, show); strings.Contains(got, "pelorus_gateway") != want {
			t.Errorf("the server has %s", got)
		}
	}
}

func (b *fixture) eventPrivileges(t *testing.T) {
	root := b.dial(t, "app")
	b.newUser(t, "timer", "EVENT, SELECT ON app.*", "INSERT ON app.log")
	mustExec(t, b.login(t, "timer", "app"), "CREATE EVENT limited"+soon+"ON COMPLETION PRESERVE DO BEGIN "+
		"DECLARE EXIT HANDLER FOR 1142 INSERT INTO log (name, what) VALUES ('limited', 'denied'); "+
		"DELETE FROM item; END")
	mustExec(t, root, "ALTER USER timer ACCOUNT LOCK") // which does not stop a server's events either
	b.awaitLog(t, "limited", "denied")

	// Even with the ID, a call of the procedure neither repeats an execution nor starts one early.
	mustExec(t, root, "CREATE EVENT later ON SCHEDULE AT '2037-01-01' DO DELETE FROM item")
	home := connect(t, b.servers[1].Addr, "app")
	mustExec(t, home, "BEGIN") // so that no gateway can claim an execution before the check
	defer mustExec(t, home, "ROLLBACK")
	for _, name := range []string{"limited", "later"} {
		call := regexp.MustCompile(`CALL _pelorus[^;]*`).FindString(runLine(home, "SHOW CREATE EVENT "+name))
		expectAll(t, home, call, "SELECT COUNT(*) FROM _pelorus.event_queue WHERE pending AND name = '"+name+"' => 0")
	}
}

// tenantCannotUseQueue has a tenant call the queue's procedure through dynamic SQL, after an
// administrator has disabled the tenant's event and so become its definer.
func (b *fixture) tenantCannotUseQueue(t *testing.T) {
	b.newUser(t, "lodger", "ALL ON tools.*")
	c, home := b.login(t, "lodger", "tools"), connect(t, b.servers[0].Addr, "tools")
	b.defineAsTrusted(t, c, "lodger", "CREATE PROCEDURE runs() BEGIN PREPARE s FROM @s; EXECUTE s; END")
	expectAll(t, c, "CREATE EVENT bait ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 SECOND DO CALL runs()")
	const row = " FROM _pelorus.event_queue WHERE name = 'bait'"
	awaitCatalog(t, "a claim", func() bool { return firstValue(t, home, "SELECT COUNT(*)"+row+" AND !pending") == "1" })
	definer := firstValue(t, home, "SELECT definer"+row)
	mustExec(t, b.dial(t, "tools"), "ALTER EVENT bait DISABLE")
	call := regexp.MustCompile(`CALL _pelorus[^;]*`).FindString(runLine(home, "SHOW CREATE EVENT bait"))
	admin := firstValue(t, home, "SELECT QUOTE(DEFINER) FROM information_schema.EVENTS WHERE EVENT_NAME = 'bait'")
	call = strings.Replace(call, "CURRENT_USER()", admin, 1)
	// On MariaDB, the gateway would run the dynamic SQL of a user with these privileges itself.
	mustExec(t, b.dial(t, "tools"), "REVOKE ALTER, EVENT, TRIGGER ON tools.* FROM lodger")
	expectAll(t, c, fmt.Sprintf("SET @s = CONVERT(x'%x' USING utf8mb4)", call), "BEGIN", "CALL runs()")
	// A lock would stall the claims for all tenants of the server.
	expectAll(t, home, "SELECT 1"+row+" FOR UPDATE NOWAIT")
	mustExec(t, c, "COMMIT")
	expectAll(t, home, "SELECT definer"+row+" => "+definer)
}

// eventAfterUnseenDDL defines an event whose procedure has changed since the gateway read it.
func (b *fixture) eventAfterUnseenDDL(t *testing.T) {
	c := b.dial(t, "app")
	expectAll(t, c, "CREATE PROCEDURE chore() DELETE FROM log WHERE id < 0", "CALL chore()")
	for _, server := range b.servers[:2] {
		expectAll(t, connect(t, server.Addr, "app"), "DROP PROCEDURE chore",
			"CREATE PROCEDURE chore() DELETE FROM item LIMIT 1")
	}
	mustExec(t, c, "CREATE EVENT chores ON SCHEDULE EVERY 1 DAY DISABLE DO CALL chore()")
	got := runLine(connect(t, b.servers[1].Addr, "app"), "SHOW CREATE EVENT chores")
	if !strings.Contains(got, "pelorus_gateway") {
		t.Errorf("the server has %s", got)
	}
}

// droppedEvent tries to put a sharded table under an execution whose event no longer exists.
func (b *fixture) droppedEvent(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c, home := b.dial(t, "app"), connect(t, b.servers[1].Addr, "app")
	mustExec(t, home, "DO GET_LOCK('go on', 0)")
	mustExec(t, c, "CREATE EVENT gone"+soon+"DO BEGIN INSERT INTO log (name, what) VALUES ('gone', 'began'); "+
		"DO GET_LOCK('go on', 600); CALL count_items(); END")
	b.awaitLog(t, "gone", "began")
	const create = "CREATE PROCEDURE count_items() SELECT COUNT(*) FROM item"
	runOrRefuse(t, c, "DROP EVENT gone\n"+create+" => may still be running")
	mustExec(t, home, "DO RELEASE_LOCK('go on')")
	mustExec(t, c, create)
}
