package gateway

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestStatementsInSteps compares with one server the DDL and session statements that the gateway
// runs in several steps, or on several connections. See docs/design/imitated-statements.md.
func TestStatementsInSteps(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.addDatabase(t, "app", "shop", homeOnSecondServer, "{"+feeTables)
		b.addDatabase(t, "side", "shop", 0x10, "")
		single := borrowServer(t, flavor)
		for _, name := range []string{"app", "side", "main", "shop"} {
			mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE "+name)
		}
		b.runScripts(t, "testdata/differential/steps/*.sql", single.Addr, "app")
		t.Run("refusals", b.refusedSteps)
		t.Run("rows on a later shard", b.rowsOnLaterShard)
	})
}

// refusedSteps has statements that a server would run, and that must have no effect here.
func (b *fixture) refusedSteps(t *testing.T) {
	c := b.dial(t, "app")
	runOrRefuse(t, c, `CREATE TEMPORARY TABLE kept SELECT 1 AS id
		CREATE TABLE kept SELECT * FROM kept => PLR1850
		CREATE TEMPORARY TABLE fee (id INT)`)
	expect(t, c, "SELECT * FROM kept", "1")
	if c.IsMariaDB() {
		runOrRefuse(t, c, "RENAME TABLE fee TO aside, fee TO old => both temporary and permanent")
	}
	expect(t, b.dial(t, "app"), "SELECT COUNT(*) FROM fee", "2")
}

// rowsOnLaterShard alters tables whose rows make the statement fail, but not on the home. The ID 1
// is on the first server, and 4 is on the home.
func (b *fixture) rowsOnLaterShard(t *testing.T) {
	c := b.dial(t, "app")
	runOrRefuse(t, c, `CREATE TABLE line (id INT PRIMARY KEY, qty INT) SHARD BY (id)
		INSERT INTO line VALUES (1, 0), (4, 2)
		CREATE TABLE dated (id INT PRIMARY KEY, owner INT, n INT, day DATE) SHARD BY (owner)
		SET sql_mode = ''
		ALTER TABLE line ADD part INT AS (10 DIV qty) VIRTUAL
		INSERT INTO dated VALUES (1, 1, 1, '0000-00-00'), (2, 4, 1, '2020-01-01'), (3, 4, 1, '2020-01-01')
		SET sql_mode = 'TRADITIONAL'`)
	for sql, want := range map[string]string{
		"CREATE INDEX i ON line (part)":                     "error 1365",
		"ALTER TABLE line MODIFY qty BIGINT":                "error 1365",
		"ALTER TABLE dated ADD INDEX (n), ALGORITHM = COPY": "error 1292",
		"ALTER TABLE dated DROP PRIMARY KEY":                "error 1292",
		// The trial also fails on the first server, where the statement itself would succeed.
		"CREATE UNIQUE INDEX u ON dated (owner, n)": "error 1062",
	} {
		expect(t, c, sql, want)
	}
	runOrRefuse(t, c, "CREATE INDEX i ON dated (n)\nALTER TABLE dated FORCE\nDROP TABLE line, dated")
}
