package placement

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// inertTriggers counts the inert triggers of the table whose name follows.
const inertTriggers = "SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND " +
	"action_statement LIKE '%pelorus_gateway%' AND event_object_table = "

// TestInertTriggers passes triggers between the servers and the gateways while clients write their
// tables.
func TestInertTriggers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			backups := []string{"--backup-url", "file://" + servers.TempDir(t)}
			options := cluster.Options{Flavor: flavor, Config: config, Args: backups}
			f := &fixture{Cluster: cluster.Start(t, options), t: t}
			f.run("SHARD BY", (*fixture).auditedMove)
			f.run("second trigger", (*fixture).secondTrigger)
			f.run("forged definer", (*fixture).forgedDefiner)
			f.run("spreading", (*fixture).spreadsAudited)
			f.run("return", (*fixture).returnsTriggers)
			f.run("return beside another move", (*fixture).returnsLater)
			f.run("return during a firing", (*fixture).returnsDuringFiring)
			f.run("other workflows", (*fixture).movesAudited)
			f.run("dump and restore", func(f *fixture) { f.copiesAudited(flavor) })
			f.run("control node dies", (*fixture).diesInConversion)
		})
	}
}

// createAudited creates a table whose triggers add a row to another for each insert and update.
func (f *fixture) createAudited(table string) {
	f.create(table)
	f.exec("CREATE TABLE " + table + "_log (id bigint, event char(1))")
	f.exec(auditTrigger(table, "INSERT"), auditTrigger(table, "UPDATE"))
}

func auditTrigger(table, event string) string {
	return fmt.Sprintf("CREATE TRIGGER %[1]s_%[2]s AFTER %[2]s ON %[1]s FOR EACH ROW "+
		"INSERT INTO %[1]s_log VALUES (NEW.id, '%.1[2]s')", table, event)
}

// wantAudit requires one audit row for each write, and that all shards have so many inert triggers.
func (f *fixture) wantAudit(table string, inert int64) {
	f.t.Helper()
	logged := "SELECT COUNT(*) FROM " + table + "_log WHERE event = "
	f.wantNumber(logged+"'I'", f.number(f.db, "SELECT COUNT(*) FROM "+table)-rows)
	f.wantNumber("SELECT COUNT(*) - COUNT(DISTINCT id) FROM "+table+"_log WHERE event = 'I'", 0)
	f.wantNumber(logged+"'U'", f.number(f.db, "SELECT SUM(n) FROM "+table))
	f.wantInert(table, inert)
}

func (f *fixture) wantInert(table string, inert int64) {
	f.t.Helper()
	if n := f.onShards(inertTriggers + "'" + table + "'"); n != [2]int64{inert, inert} {
		f.t.Errorf("the shards have %v inert triggers of %s, want %d each", n, table, inert)
	}
}

// spreadsAudited gives a database its first sharded table. The trigger of another table uses a
// compact database, which only gateways can reach from then on.
func (f *fixture) spreadsAudited() {
	for database, statement := range map[string]string{
		"created": "CREATE TABLE created.other (id int PRIMARY KEY) SHARD BY (id)",
		"altered": "ALTER TABLE altered.plain SHARD BY (id)",
	} {
		trail := database + "_trail"
		f.exec("CREATE DATABASE "+database, "CREATE TABLE "+database+".t (id int PRIMARY KEY)",
			"CREATE TABLE "+database+".plain (id int PRIMARY KEY)",
			fmt.Sprintf("CREATE TRIGGER %[1]s.g AFTER INSERT ON %[1]s.t FOR EACH ROW "+
				"INSERT INTO %[2]s.log VALUES (%[2]s.twice(NEW.id))", database, trail),
			"CREATE DATABASE "+trail, "CREATE TABLE "+trail+".log (id int PRIMARY KEY)",
			"CREATE FUNCTION "+trail+".twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n",
			statement, "INSERT INTO "+database+".t VALUES (1), (4)")
		f.wantNumber("SELECT SUM(id) FROM "+trail+".log", 10)
		f.exec("DROP DATABASE "+database, "DROP DATABASE "+trail)
	}
}

func (f *fixture) auditedMove() {
	f.createAudited("a")
	conn, err := f.db.Conn(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	for _, s := range []string{
		"SET NAMES latin1, sql_mode = 'ANSI_QUOTES'",
		`CREATE TRIGGER "a_first" AFTER UPDATE ON a FOR EACH ROW PRECEDES a_UPDATE /* why */ DO 'x''y' /* end */`,
		"SET NAMES utf8mb4, sql_mode = DEFAULT",
	} {
		if _, err := conn.ExecContext(f.t.Context(), s); err != nil {
			f.t.Fatalf("%s: %v", s, err)
		}
	}
	_ = conn.Close()
	describe := func() (text string) {
		if err := f.db.QueryRow("SELECT GROUP_CONCAT(CONCAT_WS(' ', trigger_name, action_order, definer, sql_mode, " +
			"character_set_client, collation_connection, action_statement) ORDER BY trigger_name) " +
			"FROM information_schema.triggers WHERE trigger_schema = DATABASE()").Scan(&text); err != nil {
			f.t.Fatal(err)
		}
		return text
	}
	before := describe()
	l := f.load("a", 0, 1)
	f.exec("ALTER TABLE a SHARD BY (id)")
	f.wantPlacement("a", "sharded")
	l.check(false)
	f.wantAudit("a", 3)
	if after := describe(); after != before {
		f.t.Errorf("the triggers were\n%s\nand are\n%s", before, after)
	}
	file := filepath.Join(f.t.TempDir(), "schema.sql")
	wanted := f.Pelorus("schema", "show", "shop") + auditTrigger("a", "INSERT") + ";"
	if err := os.WriteFile(file, []byte(wanted), 0o600); err != nil {
		f.t.Fatal(err)
	}
	out, _ := f.Try("schema", "diff", "shop", "--file", file) // the other triggers differ
	if !strings.Contains(out, "a_UPDATE") || strings.Contains(out, "a_INSERT") {
		f.t.Errorf("schema diff prints %s", out)
	}
	f.exec("ALTER TABLE a SHARD BY NONE")
	f.wantAudit("a", 0)
	if after := describe(); after != before {
		f.t.Errorf("the triggers were\n%s\nand have returned as\n%s", before, after)
	}
}

// secondTrigger has an unsharded table, whose writes gateways have forwarded so far.
func (f *fixture) secondTrigger() {
	f.createAudited("b")
	f.exec("CREATE TABLE gone (id bigint PRIMARY KEY) SHARD BY (id)")
	l := f.load("b", 0, 1)
	f.exec("CREATE TRIGGER b_gone AFTER DELETE ON b FOR EACH ROW INSERT INTO gone VALUES (OLD.id)")
	l.progress()
	f.migrate("switched", f.apply("ALTER TABLE b ADD extra int", "--wait")...)
	l.check(false)
	f.wantAudit("b", 3)
	f.exec("DELETE FROM b WHERE id <= 9")
	f.wantNumber("SELECT COUNT(*) FROM gone", 9)
	f.migrate("", "workflow", "complete", f.newest("b").ID, "--wait")
	f.exec("DROP TABLE b")
}

func (f *fixture) diesInConversion() {
	f.replaceControl()
	f.createAudited("c")
	l := f.load("c", 0, 1)
	dieIn := func(step, clause string) {
		f.fire(failpoint.Trigger{Step: step, At: run.Inside, Name: "triggers replaced"}, "c", clause)
		<-f.control.exited
		f.startControl()
		f.awaitState("c", "switched")
		l.progress()
	}
	dieIn("hand triggers to the gateways", "SHARD BY (id)")
	f.wantInert("c", 2)
	dieIn("return triggers to the servers", "SHARD BY NONE")
	l.check(true)
	f.wantAudit("c", 0)
}

func (f *fixture) returnsTriggers() {
	f.createAudited("d")
	l := f.load("d", 0, 1)
	want := func(inert int64) {
		f.t.Helper()
		f.wantInert("d", inert)
		l.progress()
	}
	f.exec("ALTER TABLE d SHARD BY (id)")
	want(2)
	f.migrate("reverted", "workflow", "reverse-traffic", f.newest("d").ID, "--wait")
	want(0)
	f.exec("ALTER TABLE d SHARD BY (id)")
	want(2)
	f.exec("ALTER TABLE d_log SHARD BY (id)")
	want(0)
	f.exec("ALTER TABLE d SHARD BY NONE")
	want(2)
	f.exec("ALTER TABLE d_log SHARD BY NONE")
	l.check(false)
	f.wantAudit("d", 0)
}

// returnsLater has a postponed move, which needs the inert triggers only after its cutover.
func (f *fixture) returnsLater() {
	f.createAudited("e")
	f.create("beside")
	m := f.migrate("ready", f.apply("ALTER TABLE e_log SHARD BY (id)", "--postpone", "--wait")...)
	f.exec("ALTER TABLE beside SHARD BY (id)")
	f.wantInert("e", 2)
	f.migrate("", "workflow", "cancel", m.ID, "--wait")
	f.exec("ALTER TABLE e SHARD BY NONE") // it moves nothing
	f.wantInert("e", 0)
	f.exec("ALTER TABLE e_log SHARD BY (id)") // it is empty
	f.wantInert("e", 2)
	f.exec("ALTER TABLE e_log SHARD BY NONE")
	f.wantInert("e", 0)
}

// returnsDuringFiring stops gateways inside a BEFORE trigger, where they hold no lock on its table,
// until the servers have the trigger. A second firing would fail or raise the count.
func (f *fixture) returnsDuringFiring() {
	f.exec("CREATE TABLE g (id int PRIMARY KEY, n int) SHARD BY (id)",
		"CREATE TABLE g_outer (id int PRIMARY KEY)",
		"CREATE TRIGGER g_far AFTER DELETE ON g FOR EACH ROW DELETE FROM g_outer",
		"CREATE TRIGGER g_slow BEFORE INSERT ON g FOR EACH ROW BEGIN "+
			"IF NEW.n > 0 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'fired twice'; END IF; "+
			"SET NEW.n = 1, @fired = IFNULL(@fired, 0) + 1; "+
			"WHILE @@global.slow_launch_time = 77 DO DO SLEEP(0.1); END WHILE; END",
		"CREATE TRIGGER g_nests BEFORE INSERT ON g_outer FOR EACH ROW INSERT INTO g VALUES (NEW.id + 1, 0)",
		"DROP TRIGGER g_far")
	f.wantInert("g", 1)
	// The trigger waits for a setting, because waiting for a row would lock a table that it uses.
	primaries := f.PrimaryServers()
	onPrimaries := func(query string) (values []string) {
		for _, server := range primaries {
			out, err := f.QueryServer(server, query)
			if err != nil {
				f.t.Fatal(err)
			}
			values = append(values, strings.Fields(out)...)
		}
		return values
	}
	set := func(value string) { onPrimaries("SET GLOBAL slow_launch_time = " + value) }
	set("77")
	defer set("DEFAULT")
	statements := []string{"INSERT INTO g VALUES (1, 0)", "INSERT INTO g_outer VALUES (3)"}
	done := make(chan error, len(statements))
	var sessions []*sql.DB
	for gateway, statement := range statements {
		db := f.open(gateway, f.database)
		db.SetMaxOpenConns(1)
		sessions = append(sessions, db)
		go func() {
			_, err := db.Exec(statement)
			done <- err
		}()
	}
	f.WaitFor("both triggers", func() error {
		if len(onPrimaries("SELECT id FROM information_schema.processlist WHERE state = 'User sleep'")) < 2 {
			return errors.New("one is not waiting")
		}
		return nil
	})
	f.exec("ALTER TABLE g SHARD BY (id)")
	f.wantInert("g", 0)
	set("DEFAULT")
	if err := errors.Join(<-done, <-done); err != nil {
		f.t.Fatal(err)
	}
	for i, db := range sessions {
		if n := f.number(db, "SELECT @fired"); n != 1 {
			f.t.Errorf("%s has fired the trigger %d times", statements[i], n)
		}
	}
	f.wantNumber("SELECT SUM(n) FROM g", 2)
	f.exec("DROP TABLE g, g_outer")
}

// movesAudited takes inert triggers to another home, and to a compact database and back.
func (f *fixture) movesAudited() {
	f.exec("CREATE DATABASE wide", "CREATE DATABASE narrow")
	f.use("wide")
	f.createAudited("h")
	f.exec("ALTER TABLE h_log SHARD BY (id)")
	l := f.load("h", 0, 1)
	other := shards[0]
	if f.onShards("SELECT COUNT(*) FROM h")[0] > 0 {
		other = shards[1]
	}
	f.Pelorus("database", "move", "wide", "--to-shard", other, "--wait")
	f.wantInert("h", 2)
	l.progress()
	f.Pelorus("database", "move-tables", "shop.audited", "--source", "wide", "--target", "narrow",
		"--tables", "h,h_log", "--wait")
	for _, operation := range []string{"switch-traffic", "reverse-traffic", "cancel"} {
		f.Pelorus("workflow", operation, "shop.audited", "--wait")
		l.progress()
	}
	l.check(false)
	f.wantAudit("h", 2)
}

// copiesAudited requires that each kind of copy has the original definitions, and runs them.
func (f *fixture) copiesAudited(flavor string) {
	f.exec("CREATE DATABASE original", "CREATE DATABASE loaded")
	f.use("original")
	f.createAudited("k")
	f.exec("ALTER TABLE k SHARD BY (id)", "UPDATE k SET n = 1 WHERE id <= 4",
		"CREATE FUNCTION total() RETURNS int READS SQL DATA RETURN (SELECT SUM(n) FROM k)",
		"CREATE PROCEDURE bump() BEGIN UPDATE k SET n = n + 1 WHERE id <= 4; INSERT INTO k (owner) VALUES (1); END")
	plain := follower.Start(f.t, flavor, "")
	plain.Exec("CREATE DATABASE loaded")
	tool := func(name, addr string, input []byte, args ...string) []byte {
		host, port, _ := net.SplitHostPort(addr)
		cmd := exec.CommandContext(f.t.Context(), plain.Tool(name),
			append([]string{"--no-defaults", "-uroot", "-h", host, "-P", port}, args...)...)
		var messages bytes.Buffer
		cmd.Stdin, cmd.Stderr = bytes.NewReader(input), &messages
		out, err := cmd.Output()
		if err != nil {
			f.t.Fatalf("%s: %v: %s", cmd, err, &messages)
		}
		return out
	}
	dump := tool("dump", f.Gateway, nil, "--single-transaction", "--routines", "--triggers", "original")
	// A plain server lacks the accounts that the DEFINER clauses name.
	tool("", plain.Addr, regexp.MustCompile("DEFINER=`\\w+`@`%`").ReplaceAll(dump, nil), "loaded")
	tool("", f.Gateway, dump, "loaded")
	f.Pelorus("backup", "create", "shop", "--wait")
	f.Pelorus("backup", "restore", "original", "--into-database", "restored", "--wait")
	f.Pelorus("backup", "restore", "original", "--table", "k", "--into-table", "k_old", "--wait")

	script := []byte("CALL bump(); SELECT total(); SELECT event, COUNT(*) FROM k_log GROUP BY 1 ORDER BY 1; " +
		"SELECT TRIM(action_statement) FROM information_schema.triggers WHERE trigger_schema = DATABASE() " +
		"ORDER BY 1; SELECT routine_definition FROM information_schema.routines " +
		"WHERE routine_schema = DATABASE() ORDER BY 1")
	want := tool("", plain.Addr, script, "-N", "loaded")
	for _, database := range []string{"original", "loaded", "restored"} {
		if got := tool("", f.Gateway, script, "-N", database); !bytes.Equal(got, want) {
			f.t.Errorf("database %s returns\n%s\nand one server\n%s", database, got, want)
		}
		f.use(database)
		f.wantAudit("k", 2)
	}
}

// forgedDefiner has the first shard claim that the administrator has defined a user's trigger.
func (f *fixture) forgedDefiner() {
	f.create("claimed")
	f.exec("CREATE TABLE claimed_log (id bigint, event char(1))", "CREATE USER clerk", "GRANT ALL ON shop.* TO clerk")
	create := auditTrigger("claimed", "INSERT")
	if _, err := f.openAs("clerk", 0, "shop").Exec(create); err != nil {
		f.t.Fatal(err)
	}
	f.use("shop:" + shards[0])
	f.exec("DROP TRIGGER claimed_INSERT", create)
	f.use("shop")
	f.wantError("ALTER TABLE claimed SHARD BY (id)", "they differ between shards")
	const ofClerk = "SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_name = 'claimed_INSERT' AND " +
		"definer LIKE '%clerk%'"
	if n := f.onShards(ofClerk); n != [2]int64{0, 1} {
		f.t.Errorf("the shards have %v triggers of the user", n)
	}
	f.exec("DROP TABLE claimed, claimed_log")
}
