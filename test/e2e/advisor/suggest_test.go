package advisor

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, s := range statements {
		if _, err := db.ExecContext(t.Context(), s); err != nil {
			t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// ask runs a command with --json and decodes its output.
func ask(t *testing.T, c *cluster.Cluster, into proto.Message, args ...string) {
	t.Helper()
	var document json.RawMessage
	out := c.Pelorus(append(args, "--json")...)
	must(t, json.NewDecoder(strings.NewReader(out[max(strings.Index(out, "{"), 0):])).Decode(&document))
	must(t, protojson.Unmarshal(document, into))
}

func writeFile(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file.sql")
	must(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

const legacySchema = `
CREATE TABLE product (id INT PRIMARY KEY, name VARCHAR(20));
CREATE TABLE customer (id BIGINT PRIMARY KEY AUTO_INCREMENT, email VARCHAR(50) COLLATE utf8mb4_bin NOT NULL UNIQUE);
CREATE TABLE orders (id BIGINT PRIMARY KEY AUTO_INCREMENT, customer_id BIGINT NOT NULL, product_id INT NOT NULL,
  state INT NOT NULL DEFAULT 0, FOREIGN KEY (customer_id) REFERENCES customer (id),
  FOREIGN KEY (product_id) REFERENCES product (id));`

// application returns the statements of one visit. Seven of the ten need one shard and no index.
func application(n int) []string {
	byCustomer := fmt.Sprint("SELECT COUNT(*) FROM orders WHERE customer_id = ", n)
	return []string{
		byCustomer, byCustomer, byCustomer, byCustomer,
		fmt.Sprintf("INSERT INTO orders (customer_id, product_id) VALUES (%d, 1)", n),
		fmt.Sprint("SELECT p.name FROM orders o JOIN product p ON p.id = o.product_id WHERE o.customer_id = ", n),
		fmt.Sprint("SELECT * FROM customer c JOIN orders o ON o.customer_id = c.id WHERE c.id = ", n, " LIMIT 3"),
		fmt.Sprint("UPDATE orders SET state = 1 WHERE customer_id = ", n),
		fmt.Sprintf("SELECT id FROM customer WHERE email = 'c%d'", n),
		"SELECT COUNT(*) FROM orders WHERE state = 1",
	}
}

// TestSuggest follows the tutorial, and then shards an application as suggested: in place, and by
// an import.
func TestSuggest(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("PELORUS_TABLET_PERFORMANCE_SCHEMA", "true")
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: `keyspaces:
  - {name: legacy, shards: ["-"], replicas: 0}
  - {name: shop, shards: ["-80", "80-"], replicas: 0}`})
			t.Run("tutorial", func(t *testing.T) { followTutorial(t, c.For(t)) })
			t.Run("in place", func(t *testing.T) { applyInPlace(t, c.For(t)) })
			t.Run("costs", func(t *testing.T) { judgeCosts(t, c.For(t), flavor) })
			t.Run("obstacles", func(t *testing.T) { compareObstacles(t, c.For(t)) })
			t.Run("several columns", func(t *testing.T) { applyCompositeKey(t, c.For(t)) })
			t.Run("import", func(t *testing.T) { importLegacy(t, c.For(t)) })
			t.Run("gateway down", func(t *testing.T) {
				c := c.For(t)
				for name := range c.Running() {
					if strings.HasPrefix(name, "gateway") {
						c.Kill(name)
					}
				}
				out, err := c.Try("schema", "suggest", "shop", "--source", "gateways")
				if err == nil || !strings.Contains(err.Error(), "digests cannot be read") {
					t.Errorf("got %v and %s", err, out)
				}
			})
		})
	}
}

// followTutorial runs the SQL of the page on getting started. A statement must fail only if a
// comment in it says so.
func followTutorial(t *testing.T, c *cluster.Cluster) {
	page, err := os.ReadFile("../../../docs/getting-started.md")
	must(t, err)
	run(t, c.DB("shop"), "CREATE DATABASE commerce")
	db := c.DB("commerce")
	blocks := regexp.MustCompile("(?s)```sql\n(.*?)```").FindAllSubmatch(page, -1)
	if len(blocks) == 0 {
		t.Fatal("the page has no SQL")
	}
	for _, block := range blocks {
		for statement := range strings.SplitSeq(strings.TrimSuffix(string(block[1]), ";\n"), ";\n") {
			_, err := db.ExecContext(t.Context(), statement)
			server, _ := errors.AsType[*mysql.MySQLError](err)
			isExpected := server != nil && strings.Contains(statement, fmt.Sprint("error ", server.Number))
			if !isExpected && (err != nil || strings.Contains(statement, "error ")) {
				t.Fatalf("%s: got %v", statement, err)
			}
		}
	}
}

// applyCompositeKey shards a table in which no column has enough values.
func applyCompositeKey(t *testing.T, c *cluster.Cluster) {
	run(t, c.DB("shop"), "CREATE DATABASE weather")
	db := c.DB("weather")
	var rows []string
	for n := range 200 {
		rows = append(rows, fmt.Sprintf("(%d, '2020-01-01' + INTERVAL %d DAY)", n%4, n/4))
	}
	run(t, db, "CREATE TABLE rain (region INT, day DATE, PRIMARY KEY (region, day))",
		"INSERT INTO rain VALUES "+strings.Join(rows, ","))
	var res controlv1.SuggestVSchemaResponse
	ask(t, c, &res, "schema", "suggest", "weather", "--tables=rain", "--source=none", "--place=rain=day,region")
	if got := statementsOf(&res); got != "ALTER TABLE rain SHARD BY (day, region); " {
		t.Errorf("with --place: got %s", got)
	}
	c.Pelorus("schema", "suggest", "weather", "--tables=rain", "--source=none", "--apply", "--wait")
	var count int
	must(t, c.DB("weather:-80").QueryRow("SELECT COUNT(*) FROM rain WHERE region = 1").Scan(&count))
	if count == 0 || count == 50 {
		t.Errorf("one shard has %d of the 50 rows of a region", count)
	}
}

// install creates the application's tables with plain DDL, fills them, and runs its queries.
func install(t *testing.T, db *sql.DB) {
	run(t, db, strings.Split(strings.TrimSuffix(legacySchema, ";"), ";")...)
	var customers []string
	for n := range 6000 {
		customers = append(customers, fmt.Sprintf("('c%d')", n+1))
	}
	run(t, db, "INSERT INTO product VALUES (1, 'a'), (2, 'b')",
		"INSERT INTO customer (email) VALUES "+strings.Join(customers, ","),
		"INSERT INTO orders (customer_id, product_id) SELECT c.id, p.id FROM customer c, product p")
	for n := range 100 {
		run(t, db, application(n+1)...)
	}
}

func statementsOf(res *controlv1.SuggestVSchemaResponse) (all string) {
	for _, s := range res.GetStatements() {
		all += strings.ReplaceAll(s.GetSql(), "`", "") + "; "
	}
	return all
}

func applyInPlace(t *testing.T, c *cluster.Cluster) {
	run(t, c.DB("shop"), "CREATE DATABASE tenant")
	db := c.DB("tenant")
	install(t, db)
	run(t, db, "CREATE TABLE setting (name VARCHAR(20) PRIMARY KEY)",
		"CREATE TABLE parcel (id BIGINT PRIMARY KEY, code INT NOT NULL)",
		"INSERT INTO parcel SELECT id, id FROM customer")
	for n := range 100 {
		run(t, db, fmt.Sprint("SELECT * FROM parcel WHERE id = ", n), fmt.Sprint("DELETE FROM parcel WHERE id = ", -n))
		if n%2 == 0 {
			run(t, db, fmt.Sprint("SELECT * FROM parcel WHERE code = ", n))
		}
	}
	var first, second controlv1.SuggestVSchemaResponse
	// Sharding parcel by its code would be cheaper, and would leave no index to create.
	ask(t, c, &first, "schema", "suggest", "tenant", "--place", "parcel=id", "--apply")
	const want = "ALTER TABLE product SHARD BY REFERENCE; ALTER TABLE orders SHARD BY (customer_id); " +
		"ALTER TABLE customer SHARD BY (id); ALTER TABLE parcel SHARD BY (id); " +
		"CREATE GLOBAL INDEX by_code ON parcel (code); "
	if got := statementsOf(&first); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	// The command has ended, and the workflow goes on.
	t.Log(c.PelorusWithin(20*time.Minute, "workflow", "show", first.GetWorkflow().GetId(), "--wait"))
	ask(t, c, &second, "schema", "suggest", "tenant", "--apply", "--wait")
	if got := statementsOf(&second); got != "" {
		t.Errorf("a second run proposes %s", got)
	}
	var orders int
	must(t, db.QueryRow("SELECT COUNT(*) FROM orders o JOIN customer c ON c.id = o.customer_id").Scan(&orders))
	if orders != 12_100 {
		t.Errorf("%d orders are left", orders)
	}
}

// judgeCosts uses a table whose first 10,000 rows have one sensor, and whose statistics are stale.
func judgeCosts(t *testing.T, c *cluster.Cluster, flavor string) {
	uuid := "BINARY(36)"
	if flavor == servers.MariaDB {
		uuid = "UUID"
	}
	run(t, c.DB("shop"), "CREATE DATABASE meters")
	db := c.DB("meters")
	var rows []string
	for n := range 14_000 {
		sensor := max(0, n-10_000) / 20
		rows = append(rows, fmt.Sprintf("(%d, %d, 'é''%03[1]d', '%08[1]d-0000-1000-8000-000000000001')", sensor, n))
	}
	run(t, db, "CREATE TABLE login (id INT PRIMARY KEY, reading INT)",
		"CREATE TABLE reading (sensor INT, micros INT, site VARCHAR(9) CHARSET latin1 NOT NULL, "+
			"device "+uuid+" NOT NULL, PRIMARY KEY (sensor, micros), KEY (site), KEY (device)) "+
			"STATS_PERSISTENT = 1 STATS_AUTO_RECALC = 0",
		"INSERT INTO reading VALUES "+strings.Join(rows, ","))
	for _, column := range []string{"sensor", "site", "device"} {
		file := writeFile(t, "SELECT /* calls=100000 */ reading FROM login WHERE id = ?;"+
			"SELECT /* calls=1000 */ * FROM reading WHERE "+column+" = ?")
		args := []string{"schema", "suggest", "meters", "--queries", file}
		out := c.Pelorus(args...)
		for _, want := range []string{"SHARD BY (`" + column + "`)", "about 200 values", " 1000    1.0 -> 1.0"} {
			if !strings.Contains(out, want) {
				t.Errorf("the report lacks %q:\n%s", want, out)
			}
		}

		args = append(args, "--place", "reading=micros", "--no-indexes")
		var res controlv1.SuggestVSchemaResponse
		ask(t, c, &res, args...)
		if r := res.GetTables()[0]; r.GetBefore().GetStatements() != 1 || r.GetAfter().GetStatements() != 8 {
			t.Errorf("got %v", r)
		}
		_, err := c.Try(append(args, "--apply", "--wait")...)
		if err == nil || !strings.Contains(err.Error(), "1000 of the 1000 calls of table reading") {
			t.Errorf("--apply returned %v", err)
		}
	}
	if out := c.Pelorus("workflow", "list", "--all", "--json"); strings.Contains(out, "statement in meters") {
		t.Errorf("a workflow has started: %s", out)
	}
}

// compareObstacles compares the proposal with SHARD BY itself, below a chain of cascades.
func compareObstacles(t *testing.T, c *cluster.Cluster) {
	run(t, c.DB("shop"), "CREATE DATABASE tracker")
	db := c.DB("tracker")
	const child = "CREATE TABLE %s (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES %s (id) ON DELETE CASCADE)"
	run(t, db, "CREATE TABLE project (id INT PRIMARY KEY)", fmt.Sprintf(child, "task", "project"),
		fmt.Sprintf(child, "note", "task"), "CREATE TRIGGER gone BEFORE DELETE ON task FOR EACH ROW DO 1")
	args := []string{"schema", "suggest", "tracker", "--source", "none", "--place", "note=up,task=unsharded"}
	const alter = "ALTER TABLE `note` SHARD BY (`up`)"
	// Gateways take the trigger over, so that their cascades do not fire it.
	if out := c.Pelorus(args...); !strings.Contains(out, alter) {
		t.Errorf("got %s", out)
	}
	run(t, db, alter)
}

// importLegacy moves a keyspace with the suggested vschema, and compares the predicted share with
// the shards that the gateway then uses.
func importLegacy(t *testing.T, c *cluster.Cluster) {
	install(t, c.DB("legacy"))
	vschema := writeFile(t, "")
	file := writeFile(t, strings.Join(application(1), ";\n"))
	for source, args := range map[string][]string{
		"gateways": nil, "servers": {"--source", "servers"}, "file": {"--queries", file},
	} {
		var res controlv1.SuggestVSchemaResponse
		ask(t, c, &res, append([]string{"schema", "suggest", "legacy", "--output", vschema}, args...)...)
		got := res.GetSource() + statementsOf(&res)
		for _, table := range res.GetTables() {
			got += " " + table.GetPlacement() + ":" + table.GetColumn()
		}
		if share := res.GetOneShardShare(); share < 0.69 || share > 0.71 || res.GetSkippedCalls() > 0 ||
			got != source+" sharded:customer_id sharded:id reference:" {
			t.Errorf("%s: got %s\n%v", source, got, &res)
		}
	}
	c.Pelorus("vschema", "apply", "shop", "--file", vschema)
	c.Pelorus("database", "move-tables", "shop.all", "--source", "legacy", "--all-tables", "--wait")
	c.Pelorus("workflow", "switch-traffic", "shop.all", "--wait")
	c.Pelorus("workflow", "complete", "shop.all", "--wait")
	// A control node builds the index of the unique key after the move.
	const explain = "SELECT id FROM shop.customer WHERE email = 'c7'"
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	must(t, retry.Poll(ctx, time.Second, func() (bool, error) {
		return strings.Contains(c.Pelorus("explain", explain), "global index customer.email"), nil
	}))
	db := c.DB("shop")
	for n := range 20 {
		run(t, db, application(n+1)...)
	}
	var id int
	must(t, db.QueryRow("SELECT id FROM customer WHERE email = 'c7'").Scan(&id))
	if id != 7 {
		t.Errorf("the index found row %d", id)
	}
	var predicted controlv1.SuggestVSchemaResponse
	var measured controlv1.ListDigestsResponse
	ask(t, c, &predicted, "schema", "suggest", "shop", "--source", "gateways")
	ask(t, c, &measured, "queries", "top", "--database", "shop")
	compared := 0
	for _, q := range predicted.GetQueries() {
		for _, d := range measured.GetDigests() {
			// An INSERT also uses the shard of its counter, and an index that of its entry.
			if text := q.GetText(); d.GetText() == text && !strings.Contains(text, "email") &&
				!strings.HasPrefix(text, "INSERT") {
				compared++
				if (q.GetReach() == "one-shard") != (d.GetShards() == d.GetCalls()) {
					t.Errorf("%s is %s, but %d calls used %d shards", q.GetText(), q.GetReach(), d.GetCalls(),
						d.GetShards())
				}
			}
		}
	}
	if compared != 5 {
		t.Errorf("compared %d statements: %v", compared, &predicted)
	}
}
