package advisor

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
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

// TestSuggest moves a keyspace with the suggested vschema, and compares the predicted share with
// the shards that the gateway then uses.
func TestSuggest(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("PELORUS_TABLET_PERFORMANCE_SCHEMA", "true")
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: `keyspaces:
  - {name: legacy, shards: ["-"], replicas: 0}
  - {name: shop, shards: ["-80", "80-"], replicas: 0}`})
			c.Pelorus("schema", "apply", "legacy", "--sql", legacySchema)
			db := c.DB("legacy")
			var customers []string
			for n := range 300 {
				customers = append(customers, fmt.Sprintf("('c%d')", n+1))
			}
			run(t, db, "INSERT INTO product VALUES (1, 'a'), (2, 'b')",
				"INSERT INTO customer (email) VALUES "+strings.Join(customers, ","),
				"INSERT INTO orders (customer_id, product_id) SELECT c.id, p.id FROM customer c, product p")
			for n := range 100 {
				run(t, db, application(n+1)...)
			}
			file := writeFile(t, strings.Join(application(1), ";\n"))
			for source, args := range map[string][]string{
				"gateways": nil, "servers": {"--source", "servers"}, "file": {"--queries", file},
			} {
				var res controlv1.SuggestVSchemaResponse
				ask(t, c, &res, append([]string{"vschema", "suggest", "legacy"}, args...)...)
				got := res.GetSource()
				for _, table := range res.GetTables() {
					got += " " + table.GetPlacement() + ":" + table.GetColumn()
				}
				for _, x := range res.GetIndexes() {
					got += " " + x.GetCreateIndex()
				}
				if share := res.GetOneShardShare(); share < 0.69 || share > 0.71 || res.GetSkippedCalls() > 0 ||
					got != source+" sharded:customer_id sharded:id reference:" {
					t.Errorf("%s: got %s\n%v", source, got, &res)
				}
			}
			moveAndMeasure(t, c)
		})
	}
}

func moveAndMeasure(t *testing.T, c *cluster.Cluster) {
	vschema := writeFile(t, "")
	t.Log(c.Pelorus("vschema", "suggest", "legacy", "--output", vschema))
	c.Pelorus("vschema", "apply", "shop", "--file", vschema)
	c.Pelorus("movetables", "create", "shop.all", "--source", "legacy", "--all-tables", "--wait")
	c.Pelorus("movetables", "switch-traffic", "shop.all", "--wait")
	c.Pelorus("movetables", "complete", "shop.all", "--wait")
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
	ask(t, c, &predicted, "vschema", "suggest", "shop", "--source", "gateways")
	ask(t, c, &measured, "queries", "top", "--keyspace", "shop")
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
