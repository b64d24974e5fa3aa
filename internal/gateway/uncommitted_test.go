package gateway

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestReadUncommitted checks the refusals of writes that dirty reads would make unsafe.
func TestReadUncommitted(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		expectAll(t, b.dial(t, "app"), "CREATE TABLE parent (id INT PRIMARY KEY, v INT) SHARD BY (id)",
			"CREATE TABLE child (id INT PRIMARY KEY, parent INT, "+
				"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)",
			"SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
			"INSERT INTO parent VALUES (1, 0), (4, 0)", "INSERT INTO child VALUES (4, 1)", "UPDATE parent SET v = 1",
			"1235 DELETE FROM parent WHERE id = 1", "1235 DELETE FROM parent", "SELECT SUM(v) FROM parent => 2",
			"BEGIN", "1235 DELETE FROM parent WHERE id = 1", "COMMIT", "SELECT SUM(v) FROM parent => 2")

		const setDefault = "SET GLOBAL TRANSACTION ISOLATION LEVEL "
		for i := range b.servers {
			server := b.direct(t, i, "")
			run(t, server, setDefault+"READ UNCOMMITTED")
			defer run(t, server, setDefault+"REPEATABLE READ")
		}
		expectAll(t, b.peerGateway(t).dial(t, "app"), "1235 UPDATE parent SET v = 5",
			"UPDATE parent SET v = 2 WHERE id = 1", "SELECT SUM(v) FROM parent => 3")

		writer := b.dial(t, "app")
		expectAll(t, writer, "BEGIN", "UPDATE parent SET v = 9 WHERE id = 1")
		expectAll(t, b.peerGateway(t).dial(t, "app"), "SELECT v FROM parent WHERE id = 1 => 2")
		expectAll(t, writer, "ROLLBACK")
	})
}

// TestDefaultSyntax checks that a gateway uses no server which would read a statement differently.
func TestDefaultSyntax(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		mustExec(t, b.dial(t, "app"), "CREATE TABLE path (name varchar(9) PRIMARY KEY) SHARD BY (name)")
		for i := range b.servers {
			server := b.direct(t, i, "")
			run(t, server, "SET GLOBAL sql_mode = 'NO_BACKSLASH_ESCAPES'")
			defer run(t, server, "SET GLOBAL sql_mode = DEFAULT")
		}
		// The gateway would choose the shard for a tab, and the server would store a backslash.
		runOrRefuse(t, b.peerGateway(t).dial(t, ""), `INSERT INTO app.path VALUES ('C:\tmp') => default sql_mode`)
		for i := range b.servers {
			expect(t, connect(t, b.servers[i].Addr, "app"), "SELECT COUNT(*) FROM path", "0")
		}
	})
}

// TestRefusedSettings checks that a SET statement which a connection refuses inside a transaction
// changes neither the session's settings nor those of its other connections.
func TestRefusedSettings(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		level, fixed, refusal := "transaction_isolation", "session_track_gtids = OWN_GTID", "1766"
		if flavor == "mariadb" {
			level, fixed, refusal = "tx_isolation", "skip_replication = 1", "1929"
		}
		expectAll(t, b.dial(t, "app"), "CREATE TABLE u (id INT PRIMARY KEY)", "INSERT INTO u VALUES (1)",
			"CREATE TABLE s (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO s VALUES (1), (4)")
		settingsOf := func(id string) string {
			return "SELECT CONCAT(@@" + level + ", @@foreign_key_checks + 0, @@div_precision_increment) " +
				"FROM s WHERE id = " + id
		}
		// The temporary table holds a connection, which may or may not be in the transaction.
		reads := []string{"SELECT id FROM s WHERE id = 1", "SELECT id FROM s WHERE id = 4", "SELECT id FROM s"}
		for _, read := range reads {
			expectAll(t, b.dial(t, "app"), "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
				"CREATE TEMPORARY TABLE kept (id INT)", "BEGIN", read,
				refusal+" SET SESSION "+level+" = 'SERIALIZABLE', foreign_key_checks = 0, "+fixed,
				settingsOf("1")+" => READ-COMMITTED14", settingsOf("4")+" => READ-COMMITTED14", "COMMIT",
				settingsOf("1")+" => READ-COMMITTED14", settingsOf("4")+" => READ-COMMITTED14",
				"SELECT COUNT(*) FROM kept => 0",
				"SET "+fixed, "BEGIN", read, "SET div_precision_increment = 5",
				settingsOf("1")+" => READ-COMMITTED15", settingsOf("4")+" => READ-COMMITTED15", "COMMIT")
		}
	})
}
