package gateway

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestRemoteKeysInTools checks that tools see the foreign keys that gateways enforce as on a single
// server, and that DDL checks the rows against a new one.
func TestRemoteKeysInTools(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.addDatabase(t, "app", "shop", homeOnSecondServer, `{"sharded": true}`)
		single := borrowServer(t, flavor)
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE app")
		b.runScripts(t, "testdata/differential/keys/*.sql", single.Addr, "app")

		t.Run("sharded tables", func(t *testing.T) {
			plain := connect(t, single.Addr, "app")
			c := b.dial(t, "app")
			// The highest ID is on one shard only, and consecutive sessions prefer consecutive
			// shards.
			for table, column := range map[string]string{"member": "id", "doc": "id", "tag": "doc_id"} {
				comment := " /*!999999 SHARD BY (`" + column + "`) */"
				for _, line := range []string{"SHOW CREATE TABLE " + table, "@exec SHOW CREATE TABLE app." + table} {
					for range 2 {
						got := runLine(b.dial(t, "app"), line)
						if want := runLine(plain, line); !strings.Contains(got, comment) ||
							strings.Replace(got, comment, "", 1) != want {
							t.Errorf("%s:\n%swant%s after\n%s", line, got, comment, want)
						}
					}
				}
			}
			mustExec(t, c, "USE `app:80-`")
			if got := runLine(c, "SHOW CREATE TABLE doc"); strings.Contains(got, "FOREIGN KEY") {
				t.Errorf("a server has the remote keys: %s", got)
			}
		})
		t.Run("new keys", func(t *testing.T) {
			const add = "ALTER TABLE later ADD CONSTRAINT late FOREIGN KEY (region, code) " +
				"REFERENCES member (region, code)"
			const count = "SELECT COUNT(*) FROM information_schema.referential_constraints " +
				"WHERE constraint_name = 'late'"
			c := b.dial(t, "app")
			runOrRefuse(t, c, `CREATE TABLE later (id INT PRIMARY KEY, region INT, code VARCHAR(9)) SHARD BY (id)
				INSERT INTO later VALUES (1, 2, 'B'), (2, 9, NULL), (4, 3, 'a')
				`+add+` => foreign key constraint fails`)
			expect(t, c, count, "0")
			runOrRefuse(t, c, "DELETE FROM later WHERE id = 4\n"+add)
			expect(t, c, count, "1")
			expect(t, c, "INSERT INTO later VALUES (4, 3, 'a')", "error 1452")
		})
	})
}
