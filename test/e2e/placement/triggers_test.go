package placement

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// inertTriggers counts the inert triggers of the table whose name follows.
const inertTriggers = "SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND " +
	"CONCAT(action_statement) LIKE 'pelorus_gateway%' AND event_object_table = "

// TestTriggerHandover makes gateways take over the triggers of tables that clients are writing.
func TestTriggerHandover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			f.run("SHARD BY", (*fixture).auditedMove)
			f.run("second trigger", (*fixture).secondTrigger)
			f.run("control node dies", (*fixture).diesInHandover)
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
	f.wantNumber(logged+"'U'", f.number(f.db, "SELECT SUM(n) FROM "+table))
	if n := f.onShards(inertTriggers + "'" + table + "'"); n != [2]int64{inert, inert} {
		f.t.Errorf("the shards have %v inert triggers of %s, want %d each", n, table, inert)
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

func (f *fixture) diesInHandover() {
	f.replaceControl()
	f.createAudited("c")
	l := f.load("c", 0, 1)
	point := failpoint.Trigger{Step: "hand triggers to the gateways", At: run.Inside, Name: "triggers replaced"}
	f.fire(point, "c", "SHARD BY (id)")
	<-f.control.exited
	f.startControl()
	f.awaitState("c", "switched")
	l.check(true)
	f.wantAudit("c", 2)
}
