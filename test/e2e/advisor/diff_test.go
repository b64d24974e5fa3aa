package advisor

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const desiredSchema = `
CREATE TABLE customer (id BIGINT PRIMARY KEY, name VARCHAR(20) NOT NULL, visits INT DEFAULT 0);
CREATE TABLE orders (customer_id BIGINT, n INT, PRIMARY KEY (customer_id, n),
  FOREIGN KEY (customer_id) REFERENCES customer (id));
CREATE VIEW names AS SELECT name FROM customer;
DELIMITER //
CREATE TRIGGER visit AFTER INSERT ON orders FOR EACH ROW BEGIN
  UPDATE customer SET visits = visits + 1 WHERE id = NEW.customer_id; -- one more
END//
CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC BEGIN RETURN 2 * n; END//
DELIMITER ;
CREATE EVENT forget ON SCHEDULE EVERY 1 DAY DO DELETE FROM orders WHERE n < 0;
CREATE TABLE log (n INT PRIMARY KEY);
CREATE EVENT tick ON SCHEDULE EVERY 1 DAY DO INSERT INTO log SELECT COUNT(*) FROM log;`

func TestSchemaDiff(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=1"},
			})
			c.Pelorus("vschema", "apply", "shop", "--file", writeFile(t, `{"sharded": true,
				"vindexes": {"h": {"type": "hash"}}, "tables": {
				"customer": {"column_vindexes": [{"column": "id", "name": "h"}]},
				"orders": {"column_vindexes": [{"column": "customer_id", "name": "h"}]}}}`))
			c.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE customer (id BIGINT PRIMARY KEY, name TEXT)")
			file := writeFile(t, desiredSchema)
			if out, err := c.Try("schema", "diff", "shop", "--file", file, "--fail-on", "destructive"); err == nil {
				t.Errorf("narrowing a column passed: %s", out)
			}
			script := regexp.MustCompile(`(?m)^warning:.*`).ReplaceAllString(
				c.Pelorus("schema", "diff", "shop", "--file", file), "")
			t.Log(script)
			if !strings.Contains(script, "-- DESTRUCTIVE: column name becomes NOT NULL") {
				t.Error("the script lacks the warning")
			}
			c.Pelorus("schema", "apply", "shop", "--file", writeFile(t, script))
			c.Pelorus("schema", "diff", "shop", "--file", file, "--fail-on", "any")
			// A transaction of the scratch database would have stopped the semi-sync replicas.
			run(t, c.DB("shop"), "INSERT INTO customer VALUES (1, 'a', 0), (4, 'b', 0)")

			c.Pelorus("schema", "apply", "shop", "--shards=80-", "--sql", "ALTER TABLE customer ADD KEY k (name)")
			var res controlv1.DiffSchemaResponse
			ask(t, c, &res, "schema", "diff", "shop")
			if d := res.GetDrift(); len(d) != 1 || d[0].GetShards()[0] != "80-" || len(d[0].GetStatements()) != 1 {
				t.Fatalf("got %v", &res)
			}
			t.Log(c.Pelorus("schema", "diff", "shop"))
			c.Pelorus("schema", "apply", "shop", "--shards=80-", "--sql", res.GetDrift()[0].GetStatements()[0].GetSql())
			c.Pelorus("schema", "diff", "shop", "--fail-on", "any")

			for text, want := range map[string]string{"": "defines nothing", "\nCREATE TABLE t (a NOTYPE)": "line 2"} {
				if out, err := c.Try("schema", "diff", "shop", "--file", writeFile(t, text)); err == nil ||
					!strings.Contains(out+err.Error(), want) {
					t.Errorf("%q: got %s, %v", text, out, err)
				}
			}
		})
	}
}
