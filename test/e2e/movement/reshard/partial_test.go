package reshard

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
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
			fx.expect(0, "database move-tables shop.some --source=src --tables=docs,visits,par,kid --wait")
			fx.exec("DELETE FROM par WHERE id = 1", "INSERT INTO par (v) VALUES (4)",
				"DELETE FROM visits WHERE b = BINARY 'X'")
			const verify = "workflow verify shop.some --wait"
			fx.expect(0, verify, "no_difference")

			low := fx.adminOf("shop/-80")
			execOn(t, low, "UPDATE visits SET b = 'y' LIMIT 1")
			fx.expect(1, verify, "table visits")
			dueType := "STRING" // the switch repairs both tables
			if flavor == servers.MySQL {
				dueType = "DATE"
				execOn(t, low, `UPDATE docs SET d = '{"due": "2031-05-06"}'`)
				fx.expect(1, verify, "table docs")
			}
			execOn(t, low, "CREATE TABLE note (d INT, CONSTRAINT outside FOREIGN KEY (d) REFERENCES docs (id))")
			fx.expect(3, "workflow switch-traffic shop.some --wait", "foreign key outside")
			execOn(t, low, "DROP TABLE note")
			fx.expect(0, "workflow switch-traffic shop.some --wait")
			fx.exec("DELETE FROM par WHERE id = 2", "INSERT INTO par (v) VALUES (5)")
			fx.expect(0, verify, "no_difference")
			fx.expect(0, "workflow complete shop.some --keep-routing-rules --wait")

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

// TestMoveNumberedAuditTable moves a table whose IDs a trigger generates on each shard. Reverse
// replication can merge its rows only if the key has the sharding column.
func TestMoveNumberedAuditTable(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: `
keyspaces:
  - {name: src, shards: ["0"], replicas: 0}
  - {name: shop, shards: ["-80", "80-"], replicas: 0}`})}
			fx.db = fx.DB("src")
			fx.exec("CREATE TABLE item (id INT PRIMARY KEY)", "CREATE TABLE audit (item INT NOT NULL)",
				"CREATE TRIGGER note AFTER INSERT ON item FOR EACH ROW INSERT INTO audit (item) VALUES (NEW.id)",
				"INSERT INTO item VALUES (1), (4)")
			file := filepath.Join(t.TempDir(), "vschema.json")
			must(t, os.WriteFile(file, []byte(`{"sharded": true, "vindexes": {"v": {"type": "hash"}}, "tables": {
				"item": {"column_vindexes": [{"column": "id", "name": "v"}]},
				"audit": {"column_vindexes": [{"column": "item", "name": "v"}], "shard_local": ["auto_increment"]}}}`),
				0o600))
			fx.expect(0, "vschema apply shop --file "+file)
			fx.expect(0, "database move-tables shop.all --source=src --all-tables --wait")
			const switchTraffic = "workflow switch-traffic shop.all --wait"
			fx.exec("ALTER TABLE audit ADD n BIGINT AUTO_INCREMENT PRIMARY KEY")
			fx.expect(3, switchTraffic, "add item to key PRIMARY")
			fx.exec("ALTER TABLE audit DROP PRIMARY KEY, ADD PRIMARY KEY (n, item)")
			fx.expect(0, switchTraffic)
			fx.exec("INSERT INTO item VALUES (2), (3), (5), (6), (7), (8)")
			fx.expect(0, "workflow reverse-traffic shop.all --wait", "no_difference")
			const query = "SELECT COUNT(*), COUNT(DISTINCT n) < COUNT(*) FROM audit"
			if got := rowsOf(t, fx.adminOf("src/0"), query); got[0] != "8|1" {
				t.Errorf("%s on the source: %s, want 8 rows with repeated numbers", query, got)
			}

			fx.expect(0, "workflow cancel shop.all --wait")
			fx.exec("CREATE TABLE hits (id INT PRIMARY KEY, n INT)",
				"CREATE TRIGGER twice BEFORE INSERT ON hits FOR EACH ROW SET NEW.n = 2 * NEW.n")
			must(t, os.WriteFile(file, []byte(`{"sharded": true, "vindexes": {"v": {"type": "hash"}}, "tables": {
				"copies": {"column_vindexes": [{"column": "id", "name": "v"}]}}}`), 0o600))
			fx.expect(0, "vschema apply shop --file "+file)
			fx.Pelorus("database", "materialize", "shop.m", "--source=src", "--into=copies", "--wait",
				"--query", "SELECT id, n FROM hits")
			fx.exec("INSERT INTO hits VALUES (1, 21)")
			fx.expect(0, "workflow verify shop.m --wait", "no_difference")
			if got := rowsOf(t, fx.db, "SELECT n FROM shop.copies"); !slices.Equal(got, []string{"42"}) {
				t.Errorf("the materialization of a table with a trigger has %q", got)
			}
		})
	}
}
