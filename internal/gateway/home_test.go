package gateway

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// feeTables is the end of a vschema. The members 1 and 4 have their fees on different shards.
const feeTables = `"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
	"fee": {"column_vindexes": [{"column": "member_id", "name": "hash"}]}, "member": {"type": "reference"}}}`

// homeOnSecondServer is a home that a statement cannot reach by merely taking the first shard.
const homeOnSecondServer = 0xc0

// TestUnshardedTables checks that the tables without a vschema entry in a spread database behave as
// on one server, and need no other.
func TestUnshardedTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.addDatabase(t, "app", "shop", homeOnSecondServer, "{"+feeTables)
		b.addDatabase(t, "fresh", "shop", homeOnSecondServer, `{"sharded": true}`)
		single := borrowServer(t, flavor)
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE app")
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE fresh")

		b.runScripts(t, "testdata/differential/home/*.sql", single.Addr, "app")
		for _, name := range []string{"routines.sql", "temporary.sql"} {
			t.Run("fresh "+name, func(t *testing.T) {
				b.runScript(t, scriptFor(t, "fresh", name), single.Addr, "fresh")
			})
		}
		b.addDatabase(t, "site", "shop", homeOnSecondServer, "{"+feeTables)
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE site")
		b.runScripts(t, "testdata/differential/migrations/*.sql", single.Addr, "site")
		t.Run("copies stay empty", b.copiesStayEmpty)
		t.Run("refusals", b.homeRefusals)
		t.Run("dynamic SQL", b.dynamicSQLAtHome)
		t.Run("events", b.eventsAtHome)
		t.Run("costs", b.unshardedCosts)
		t.Run("other shard down", b.withOtherShardDown)
	})
}

// scriptFor returns a copy of a script for the unsharded keyspace main that uses another database.
func scriptFor(t *testing.T, database, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata/differential", name))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), name)
	text = regexp.MustCompile(`\bmain\b`).ReplaceAll(text, []byte(database))
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func (b *fixture) copiesStayEmpty(t *testing.T) {
	for _, table := range []string{"author", "post", "log", "balance", "balance2"} {
		expect(t, connect(t, b.servers[0].Addr, "app"), "SELECT COUNT(*) FROM "+table, "0")
	}
}

func (b *fixture) homeRefusals(t *testing.T) {
	c := b.dial(t, "app")
	runOrRefuse(t, c, `SELECT * FROM fee WHERE => PLR
		CREATE VIEW fees AS SELECT member_id, amount FROM fee
		CREATE TEMPORARY TABLE fee (member_id INT, amount INT)
		SELECT * FROM fees JOIN author ON id = member_id => PLR1850
		DROP VIEW fee => PLR1850
		DROP TEMPORARY TABLE fee`)
	expect(t, c, "SELECT COUNT(*) FROM fees", "4")
}

func (b *fixture) dynamicSQLAtHome(t *testing.T) {
	c := b.dial(t, "fresh")
	runOrRefuse(t, c, `CREATE TABLE built (id INT)
		CREATE PROCEDURE run(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; DEALLOCATE PREPARE s; END
		CALL run('ALTER TABLE built ADD v INT')
		CALL run('INSERT INTO built VALUES (1, 2)')
		INSERT INTO built VALUES (3, 4)`)
	expect(t, c, "SELECT * FROM built ORDER BY id", "1|2 3|4")
	expect(t, c, "@exec SELECT v FROM built ORDER BY id LIMIT 0", "")
}

func (b *fixture) eventsAtHome(t *testing.T) {
	const (
		schedule = " ON SCHEDULE EVERY 1 DAY DISABLE DO "
		list     = "SELECT event_name FROM information_schema.events WHERE event_schema = 'app' ORDER BY 1"
	)
	c := b.dial(t, "app")
	runOrRefuse(t, c, `CREATE EVENT tick`+schedule+`INSERT INTO log (what) SELECT COUNT(*) FROM author
		CREATE EVENT sweep`+schedule+`DELETE FROM fee WHERE amount = 0
		CREATE EVENT IF NOT EXISTS tick`+schedule+`DELETE FROM fee
		ALTER EVENT tick RENAME TO tock
		ALTER EVENT tock DO DELETE FROM log
		ALTER EVENT tock DO DELETE FROM fee
		ALTER EVENT sweep DO INSERT INTO log () VALUES ()`)
	expect(t, connect(t, b.servers[0].Addr, ""), list, "")
	expect(t, connect(t, b.servers[1].Addr, ""), list, "sweep tock")
	for range 2 { // consecutive sessions prefer consecutive shards
		expect(t, b.dial(t, "app"), list, "sweep tock")
	}
	runOrRefuse(t, c, "DROP EVENT tock\nDROP EVENT sweep\nDROP EVENT IF EXISTS tock")
	expect(t, c, "DROP EVENT tock", "error 1539")
	expect(t, connect(t, b.servers[0].Addr, ""), list, "")
}

// ledgerStatements need one statement on a server each. unshardedCosts creates their table.
var ledgerStatements = []string{
	"SELECT v FROM ledger WHERE id = 1",
	"@exec SELECT v FROM ledger WHERE id = 1",
	"SELECT COUNT(*) FROM ledger a JOIN ledger b USING (v) JOIN member ON member.id = a.id",
	"INSERT INTO ledger (code) VALUES (UUID())",
	"UPDATE ledger SET code = UUID() ORDER BY id LIMIT 1",
	"DELETE FROM ledger WHERE v = 99",
	"SHOW CREATE TABLE ledger",
	"SHOW TABLE STATUS LIKE 'ledger'",
	"CHECKSUM TABLE ledger",
}

func (b *fixture) unshardedCosts(t *testing.T) {
	c := b.dial(t, "app")
	mustExec(t, c, "CREATE TABLE ledger (id INT AUTO_INCREMENT PRIMARY KEY, code CHAR(36) UNIQUE, v INT)")
	meter := tally.New(t, tally.Of(b.servers...)...)
	check := func(want int, lines ...string) {
		t.Helper()
		runAll := func() {
			for _, line := range lines {
				if got := runLine(c, line); strings.HasPrefix(got, "error") {
					t.Errorf("%s: %s", line, got)
				}
			}
		}
		runAll() // fills the pools and the plan cache
		got := meter.Count(t, runAll)
		if got[0].Counts() != (tally.Counts{}) || got[1].Counts().Statements != want {
			t.Errorf("%q: want %d statements, all on the home\n%v", lines, want, got)
		}
	}
	for _, line := range ledgerStatements {
		check(1, line)
	}
	// Consecutive sessions prefer consecutive shards for a statement without tables.
	for range 2 {
		c = b.dial(t, "app")
		check(4, "BEGIN", "SELECT NOW()", "UPDATE ledger SET v = id", "COMMIT")
	}
}

// cutOffPrimary gives the primary of a shard an address at which nothing listens.
func (b *fixture) cutOffPrimary(t *testing.T, keyspace, shard string) {
	t.Helper()
	primary := func() *discovery.Endpoint { return b.gw.targets.Current().Keyspaces[keyspace].Shard(shard).Primary }
	before := primary()
	err := b.topo.UpdateTablet(t.Context(), before.Alias, func(tablet *topov1.Tablet) error {
		tablet.MysqlPort = new(uint32(servers.FreePort(t)))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool { return primary().Addr != before.Addr })
}

// withOtherShardDown must be the last subtest, and follow unshardedCosts.
func (b *fixture) withOtherShardDown(t *testing.T) {
	b.cutOffPrimary(t, "shop", "-80")
	b.file = "7\n8\n"
	// The second gateway has yet to load the catalog.
	for _, addr := range []string{b.addr, b.peerGateway(t).addr} {
		c := b.dialWithLocalFile(t, addr, "app")
		lines := append([]string{
			"LOCK TABLES ledger WRITE", "LOAD DATA LOCAL INFILE 'f' INTO TABLE ledger (v)", "UNLOCK TABLES",
			"ANALYZE TABLE ledger", "CALL report()", "CREATE TEMPORARY TABLE t SELECT * FROM ledger", "DROP TABLE t",
			"BEGIN", "SELECT 1", "DELETE FROM ledger WHERE v = 7", "COMMIT", "TRUNCATE ledger",
		}, ledgerStatements...)
		for _, line := range lines {
			if got := runLine(c, line); strings.HasPrefix(got, "error") {
				t.Errorf("%s: %s: %s", line, got, runLine(c, "SHOW ERRORS"))
			}
		}
		expect(t, c, "SELECT * FROM missing", "error 1146")
	}
}
