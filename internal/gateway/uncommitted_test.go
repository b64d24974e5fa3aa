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
	})
}
