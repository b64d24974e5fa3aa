package reshard

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const partialVSchema = `{"sharded": true, "vindexes": {"v": {"type": "hash"}}, "tables": {
	"docs": {"column_vindexes": [{"column": "id", "name": "v"}]},
	"visits": {"column_vindexes": [{"column": "a", "name": "v"}]},
	"par": {"pinned": "c0"}, "kid": {"pinned": "c0"}}}`

// TestMoveSomeTablesWithObjects moves some tables of a keyspace with the objects that use them. Two
// of the tables are pinned. Verification must notice a lost JSON type and a lost duplicate.
func TestMoveSomeTablesWithObjects(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: `
keyspaces:
  - {name: src, shards: ["0"], replicas: 0}
  - {name: shop, shards: ["-80", "80-"], replicas: 0}`})}
			fx.db = fx.DB("src")
			fx.exec("CREATE TABLE docs (id INT PRIMARY KEY, d JSON)", "CREATE TABLE visits (a INT, b TEXT)",
				"CREATE TABLE par (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
				"CREATE TABLE stays (id INT PRIMARY KEY)",
				"CREATE TABLE kid (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES par (id) ON DELETE CASCADE)",
				"CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
				"CREATE TRIGGER par_in BEFORE INSERT ON par FOR EACH ROW SET NEW.v = twice(NEW.v)",
				"CREATE VIEW kids AS SELECT id FROM kid", "CREATE VIEW staying AS SELECT twice(id) FROM stays",
				"CREATE PROCEDURE count_kids() SELECT COUNT(*) FROM kids",
				"INSERT INTO docs VALUES (1, JSON_OBJECT('due', DATE'2031-05-06'))",
				"INSERT INTO visits VALUES (1, 'x'), (1, 'x'), (1, 'X'), (4, NULL)",
				"INSERT INTO par (v) VALUES (1), (2), (3)", "INSERT INTO kid VALUES (1, 1), (2, 2), (3, 3)")
			file := filepath.Join(t.TempDir(), "vschema.json")
			must(t, os.WriteFile(file, []byte(partialVSchema), 0o600))
			fx.expect(0, "vschema apply shop --file "+file)
			fx.expect(0, "movetables create shop.some --source=src --tables=docs,visits,par,kid --wait")
			fx.exec("DELETE FROM par WHERE id = 1", "INSERT INTO par (v) VALUES (4)",
				"DELETE FROM visits WHERE b = BINARY 'X'")
			const verify = "movetables verify shop.some --wait"
			fx.expect(0, verify, "no_difference")

			low := fx.adminOf("shop/-80")
			execOn(t, low, "UPDATE visits SET b = 'y' LIMIT 1")
			fx.expect(1, verify, "table visits")
			execOn(t, low, "UPDATE visits SET b = 'x'")
			dueType := "STRING"
			if flavor == servers.MySQL { // the switch repairs it
				dueType = "DATE"
				execOn(t, low, `UPDATE docs SET d = '{"due": "2031-05-06"}'`)
				fx.expect(1, verify, "table docs")
			}
			fx.expect(0, "movetables switch-traffic shop.some --wait")
			fx.exec("DELETE FROM par WHERE id = 2", "INSERT INTO par (v) VALUES (5)")
			fx.expect(0, verify, "no_difference")
			fx.expect(0, "movetables complete shop.some --keep-routing-rules --wait")

			for query, want := range map[string]string{
				"CALL count_kids()": "1", "CALL src.count_kids()": "1", "SELECT * FROM src.kids": "3",
				"SELECT v FROM par": "10 6 8", "SELECT * FROM visits": "1|x 1|x 4|NULL",
				"SELECT COUNT(*) FROM staying":                         "0",
				"SELECT JSON_TYPE(JSON_EXTRACT(d, '$.due')) FROM docs": dueType,
			} {
				if got := strings.Join(rowsOf(t, fx.db, query), " "); got != want {
					t.Errorf("%s: got %s, want %s", query, got, want)
				}
			}
			var left []string
			for _, row := range definitions(t, fx.adminOf("src/0")) {
				left = append(left, strings.Split(row, "|")[0])
			}
			if want := []string{"staying", "stays", "staying", "twice"}; !slices.Equal(left, want) {
				t.Errorf("the source has %q left, want %q", left, want)
			}
			definer := rowsOf(t, low, "SELECT definer FROM information_schema.views WHERE table_name = 'kids'")
			if !strings.HasPrefix(definer[0], "plr_u_root_") {
				t.Errorf("the view of user root has the definer %s", definer)
			}
		})
	}
}
