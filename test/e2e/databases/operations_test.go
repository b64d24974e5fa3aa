package databases

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// operator runs the commands on databases against the keyspace shop, which has two shards.
type operator struct {
	*cluster.Cluster
	t *testing.T
}

// TestOperations lists, creates and moves databases with the command line.
func TestOperations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace", "shop", "--shards", "-80,80-", "--replicas", "0"},
			})
			for _, scenario := range []struct {
				name string
				run  func(operator)
			}{
				{"commands", operator.commands},
				{"compact move", operator.compactMove},
				{"steps of a move", operator.stepsOfMove},
				{"spread move", operator.spreadMove},
				{"kept copies", operator.keptCopies},
				{"sequences", func(o operator) { o.sequences(flavor) }},
				{"beside", operator.beside},
				{"many tables", operator.manyTables},
				{"control node dies", operator.controlNodeDies},
				{"doctor", operator.doctor},
				{"another keyspace", operator.anotherKeyspace},
			} {
				t.Run(scenario.name, func(t *testing.T) { scenario.run(operator{c.For(t), t}) })
			}
		})
	}
}

// run runs a command whose arguments have no spaces. Its output must match the patterns.
func (o operator) run(command string, patterns ...string) string {
	o.t.Helper()
	out := o.Pelorus(strings.Fields(command)...)
	o.match(command, out, patterns...)
	return out
}

// fail is like run for a command that must fail.
func (o operator) fail(command string, patterns ...string) {
	o.t.Helper()
	out, err := o.Try(strings.Fields(command)...)
	if err == nil {
		o.t.Fatalf("%s succeeded: %s", command, out)
	}
	o.match(command, out+err.Error(), patterns...)
}

func (o operator) match(what, text string, patterns ...string) {
	o.t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(text) {
			o.t.Errorf("%s: no %q in:\n%s", what, pattern, text)
		}
	}
}

func (o operator) exec(db *sql.DB, statements ...string) {
	o.t.Helper()
	for _, s := range statements {
		if _, err := db.ExecContext(o.t.Context(), s); err != nil {
			o.t.Fatalf("%s: %v", s, err)
		}
	}
}

// want checks the only value of a query.
func (o operator) want(db *sql.DB, query string, want any) {
	o.t.Helper()
	var got string
	if err := db.QueryRowContext(o.t.Context(), query).Scan(&got); err != nil || got != fmt.Sprint(want) {
		o.t.Errorf("%s: %s, %v; want %v", query, got, err, want)
	}
}

// onServer runs a statement on the server of a shard.
func (o operator) onServer(shard, query string) string {
	o.t.Helper()
	for _, p := range o.Processes() {
		if p.Role == devcluster.RoleMysqld && p.Keyspace == "shop" && p.Shard == shard {
			out, err := o.QueryServer(p, query)
			if err != nil {
				o.t.Fatalf("%s on %s: %v", query, shard, err)
			}
			return out
		}
	}
	o.t.Fatalf("shard %s has no server", shard)
	return ""
}

func (o operator) wantOnServer(shard, query string, want any) {
	o.t.Helper()
	if got := o.onServer(shard, query); got != fmt.Sprint(want) {
		o.t.Errorf("%s on %s: %s, want %v", query, shard, got, want)
	}
}

func (o operator) wantNoCopy(shard, database string) {
	o.t.Helper()
	o.wantOnServer(shard, "SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name = '"+database+"'", 0)
}

func (o operator) show(database string) *controlv1.DatabaseSummary {
	o.t.Helper()
	res := new(controlv1.GetDatabaseResponse)
	if err := protojson.Unmarshal([]byte(o.run("database show --json "+database)), res); err != nil {
		o.t.Fatal(err)
	}
	return res.GetDatabase()
}

// shards returns the home shard of a database, and the other one.
func (o operator) shards(database string) (home, other string) {
	o.t.Helper()
	if o.show(database).GetHomeShard() == "-80" {
		return "-80", "80-"
	}
	return "80-", "-80"
}

// tenant creates a database with the table item.
func (o operator) tenant(name string, statements ...string) *sql.DB {
	o.t.Helper()
	o.run("database create " + name)
	db := o.DB(name)
	o.exec(db, "CREATE TABLE item (id INT AUTO_INCREMENT PRIMARY KEY, n INT NOT NULL, KEY (n))")
	o.exec(db, statements...)
	return db
}

// insertUntilStopped inserts into the table item. stop returns the number of rows, all of which
// must have been accepted.
func (o operator) insertUntilStopped(db *sql.DB) (stop func() int64) {
	var stopped atomic.Bool
	var count atomic.Int64
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for !stopped.Load() {
				_, err := db.ExecContext(context.Background(), "INSERT INTO item (n) VALUES (1)")
				if err != nil {
					o.t.Errorf("an insert failed: %v", err)
					return
				}
				count.Add(1)
				_ = retry.Sleep(context.Background(), 20*time.Millisecond) // leaves the servers time for the move
			}
		})
	}
	stop = func() int64 {
		stopped.Store(true)
		wg.Wait()
		return count.Load()
	}
	o.t.Cleanup(func() { stop() })
	return stop
}

func (o operator) commands() {
	const create = "database create Ops-1 --collation utf8mb4_bin --request-id create-ops"
	o.run(create, "created with its home on shop/")
	o.run(create)
	o.fail("database create Ops-1", "exists")
	o.fail("keyspace create Ops-1")
	db := o.DB("Ops-1")
	o.exec(db, "CREATE TABLE t (id INT PRIMARY KEY)", "CREATE VIEW v AS SELECT * FROM t")
	o.want(db, "SELECT @@collation_database", "utf8mb4_bin")
	o.run("database show Ops-1", `Ops-1 +shop +\S+ +home +1 `, `\nt +unsharded`)
	o.run("schema show Ops-1", "CREATE TABLE `t`")
	o.run("vschema show Ops-1")
	o.run("keyspace list", `shop and \d+ more`)
	o.Pelorus("sql", "--gateway", o.Gateway, "--database", "Ops-1", "-e", "SELECT * FROM t")
	o.WaitFor("the size and the load", func() error {
		o.want(db, "SELECT COUNT(*) FROM t", 0)
		res := new(controlv1.ListDatabasesResponse)
		if err := protojson.Unmarshal([]byte(o.run("database list --json")), res); err != nil {
			return err
		}
		for _, d := range res.GetDatabases() {
			isMeasured := d.GetBytes() > 0 && d.GetQueriesPerSecond() > 0
			if d.GetName() == "Ops-1" && isMeasured {
				return nil
			}
		}
		return fmt.Errorf("the list is %v", res)
	})
	const drop = "database drop Ops-1 --request-id drop-ops"
	o.run(drop, "dropped with 2 tables")
	o.run(drop)
	o.fail("database drop Ops-1", "doesn't exist")

	o.onServer("80-", "CREATE DATABASE ops_found")
	o.onServer("80-", "CREATE TABLE ops_found.t (id INT PRIMARY KEY)")
	const adopt = "database adopt ops_found --shard=80- --request-id adopt-ops"
	o.run(adopt, "shop/80-")
	o.run(adopt)
	o.want(o.DB("ops_found"), "SELECT COUNT(*) FROM t", 0)
	o.run("database create ops_empty")
	_, other := o.shards("ops_empty")
	o.run("database move ops_empty --wait --to-shard="+other, "has its home on shop/"+other)
}

func (o operator) compactMove() {
	db := o.tenant("ops_compact",
		"CREATE TABLE audit (item_id INT PRIMARY KEY, FOREIGN KEY (item_id) REFERENCES item (id) ON DELETE CASCADE)",
		"CREATE TRIGGER audited AFTER INSERT ON item FOR EACH ROW INSERT INTO audit VALUES (NEW.id)",
		"CREATE VIEW total AS SELECT COUNT(*) AS n FROM item",
		"CREATE FUNCTION answer() RETURNS INT DETERMINISTIC RETURN 42",
		"CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY "+
			"DO DELETE FROM item WHERE n < 0",
		"CREATE TABLE gap (id INT AUTO_INCREMENT PRIMARY KEY)", "INSERT INTO gap VALUES (500)", "DELETE FROM gap",
		"CREATE USER ops_user", "GRANT SELECT ON ops_compact.item TO ops_user")
	home, other := o.shards("ops_compact")
	o.run("database move ops_compact --to-shard="+home, "is there already")
	o.run("database move ops_compact --dry-run --to-shard="+other, "create 3 tables", "peak disk",
		"nothing was changed")
	o.wantNoCopy(other, "ops_compact")

	// An open transaction of another tenant on each shard neither delays the move nor is ended by
	// it.
	var transactions []*sql.Tx
	for i, shard := range []string{home, other} {
		name := fmt.Sprint("ops_neighbor", i)
		neighbor := o.tenant(name)
		o.run("database move " + name + " --wait --to-shard=" + shard)
		tx, err := neighbor.BeginTx(o.t.Context(), nil)
		if err == nil {
			_, err = tx.ExecContext(o.t.Context(), "INSERT INTO item (n) VALUES (1)")
		}
		if err != nil {
			o.t.Fatal(err)
		}
		transactions = append(transactions, tx)
	}
	stop := o.insertUntilStopped(db)
	o.run("database move ops_compact --wait --to-shard="+other, "has its home on shop/"+other)
	rows := stop()
	for _, tx := range transactions {
		if err := tx.Commit(); err != nil {
			o.t.Errorf("the transaction of another tenant: %v", err)
		}
	}

	o.wantNoCopy(home, "ops_compact")
	o.exec(db, "INSERT INTO item (n) VALUES (2)", "INSERT INTO gap VALUES (NULL)")
	o.want(db, "SELECT n FROM total", rows+1)
	o.want(db, "SELECT COUNT(*) FROM audit", rows+1)
	o.want(db, "SELECT id FROM gap", 501)
	o.want(db, "SELECT answer()", 42)
	o.wantOnServer(other, "SELECT status FROM information_schema.events WHERE event_name = 'nightly'", "ENABLED")
	o.Pelorus("sql", "--gateway", o.Gateway, "--user", "ops_user", "-e", "SELECT COUNT(*) FROM ops_compact.item")
	if move := o.show("ops_compact").GetMove(); move != "" {
		o.t.Errorf("%s is still moving the database", move)
	}
}

func (o operator) stepsOfMove() {
	db := o.tenant("ops_steps", "INSERT INTO item (n) VALUES (1)")
	home, other := o.shards("ops_steps")
	o.run("database move ops_steps --no-switch --wait --to-shard=" + other)
	id := o.show("ops_steps").GetMove()
	o.fail("database drop ops_steps", id)
	o.exec(db, "CREATE TABLE late (id INT PRIMARY KEY)", "INSERT INTO late VALUES (1)", "ALTER TABLE item ADD c INT")
	o.fail("workflow switch-traffic --tablet-types replica "+id, "one home")
	o.run("workflow switch-traffic --wait " + id)
	o.exec(db, "INSERT INTO late VALUES (2)", "CREATE TABLE later (id INT PRIMARY KEY)", "INSERT INTO later VALUES (1)")
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_steps.late", 2)
	o.fail("workflow cancel --wait "+id, "reverse-traffic")
	o.run("workflow reverse-traffic --wait " + id)
	o.run("workflow cancel --wait " + id)
	o.wantNoCopy(other, "ops_steps")
	o.wantOnServer(home, "SELECT COUNT(*) FROM ops_steps.late", 2)
	o.want(db, "SELECT COUNT(*) FROM later", 1)
	o.exec(db, "INSERT INTO item (n, c) VALUES (1, 1)")
}

func (o operator) keptCopies() {
	o.run("database create ops_kept")
	db := o.DB("ops_kept")
	o.exec(db, "CREATE TABLE t (id INT PRIMARY KEY, twice INT AS (2 * id))", "INSERT INTO t (id) VALUES (1)")
	_, other := o.shards("ops_kept")
	move := "database move ops_kept --wait --to-shard=" + other
	o.run(strings.Replace(move, "--wait", "--dry-run", 1), "switch traffic", "remove the old copy")
	cancel := func() string {
		o.run(move + " --no-switch")
		id := o.show("ops_kept").GetMove()
		o.run("workflow cancel --keep-data --wait " + id)
		o.run("workflow doctor")
		return id
	}

	cancel()
	o.exec(db, "INSERT INTO t (id) VALUES (2)")
	o.want(db, "SELECT COUNT(*) FROM t", 2)
	o.fail(move, "already have a database")
	const spread = "CREATE TABLE wide (id INT PRIMARY KEY) SHARD BY (id)"
	if _, err := db.ExecContext(o.t.Context(), spread); err == nil {
		o.t.Fatal("the database was spread over its stale copy")
	}
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_kept.t", 1)
	o.onServer(other, "DROP DATABASE ops_kept")

	o.exec(db, spread)
	kept := movement.HelperName("kept", cancel()) + "_0_t"
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_kept.t", 0)
	onShard := o.DB("ops_kept:" + other)
	o.want(onShard, "SELECT SUM(twice) FROM "+kept, 6)
	o.exec(onShard, "DROP TABLE "+kept)
	o.run("database drop ops_kept")
}

func (o operator) sequences(flavor string) {
	if flavor != servers.MariaDB {
		return
	}
	db := o.tenant("ops_sequences", "CREATE SEQUENCE pooled INCREMENT BY 50", "CREATE SEQUENCE ids NOCACHE",
		"CREATE TABLE numbered (id BIGINT PRIMARY KEY DEFAULT NEXT VALUE FOR ids)")
	var last int64
	draw := func() {
		o.t.Helper()
		var next int64
		err := db.QueryRowContext(o.t.Context(), "SELECT NEXT VALUE FOR pooled").Scan(&next)
		if err != nil || next <= last || next%50 != 1 {
			o.t.Errorf("the value after %d is %d, %v", last, next, err)
		}
		last = next
		o.exec(db, "INSERT INTO numbered VALUES (), ()")
	}
	draw()
	_, other := o.shards("ops_sequences")
	o.run("database move ops_sequences --no-switch --wait --to-shard=" + other)
	id := o.show("ops_sequences").GetMove()
	o.exec(db, "CREATE SEQUENCE late_ids", "CREATE TABLE late (id BIGINT PRIMARY KEY DEFAULT NEXT VALUE FOR late_ids)")
	for _, verb := range []string{"switch-traffic", "reverse-traffic", "cancel"} {
		draw()
		o.exec(db, "INSERT INTO late VALUES ()")
		o.run("workflow " + verb + " --wait " + id)
	}
	o.run("database move ops_sequences --wait --to-shard=" + other)
	draw()
	o.exec(db, "INSERT INTO late VALUES ()")
}

func (o operator) spreadMove() {
	const vschema = `{"sharded": true, "vindexes": {"h": {"type": "xxhash"}},
		"tables": {"wide": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`
	path := filepath.Join(o.t.TempDir(), "vschema.json")
	if err := os.WriteFile(path, []byte(vschema), 0o600); err != nil {
		o.t.Fatal(err)
	}
	o.Pelorus("vschema", "apply", "shop", "--file", path)
	db := o.DB("shop")
	o.exec(db, "CREATE TABLE wide (id INT PRIMARY KEY)", "INSERT INTO wide VALUES (1), (2), (3), (4), (5), (6)",
		"CREATE TABLE item (id INT AUTO_INCREMENT PRIMARY KEY, n INT NOT NULL)",
		"CREATE TABLE audit (item_id INT PRIMARY KEY)",
		"CREATE TRIGGER audited AFTER INSERT ON item FOR EACH ROW INSERT INTO audit VALUES (NEW.id)",
		"CREATE VIEW total AS SELECT COUNT(*) AS n FROM item",
		"CREATE EVENT purge_items ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY "+
			"DO DELETE FROM item WHERE n < 0")
	o.run("database show shop", `wide +sharded by \(id\)`, `item +unsharded`)
	home, other := o.shards("shop")
	wantOnlyOn := func(home, other string, rows int64) {
		o.t.Helper()
		o.wantOnServer(home, "SELECT COUNT(*) FROM shop.audit", rows)
		o.wantOnServer(other, "SELECT COUNT(*) FROM shop.item", 0)
		for shard, events := range map[string]int{home: 1, other: 0} {
			o.wantOnServer(shard, "SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = 'shop'",
				"audited")
			o.wantOnServer(shard, "SELECT COUNT(*) FROM information_schema.events WHERE event_schema = 'shop'", events)
		}
		o.want(db, "SELECT n FROM total", rows)
		o.want(db, "SELECT COUNT(*) FROM wide", 6)
	}

	o.exec(db, "INSERT INTO item (n) VALUES (1)")
	o.run("database move shop --no-switch --wait --to-shard=" + other)
	_, err := db.ExecContext(o.t.Context(), "ALTER TABLE item ADD c INT")
	o.match("ALTER TABLE during the move", fmt.Sprint(err), "PLR1891")
	out, _ := o.Try("schema", "apply", "shop", "--sql", "TRUNCATE item")
	o.match("schema apply during the move", out, "PLR1891")
	o.exec(db, "ALTER TABLE wide ADD c INT", "CREATE TABLE late (id INT PRIMARY KEY)", "INSERT INTO late VALUES (1)")
	o.run("workflow verify --wait " + o.show("shop").GetMove())
	o.run("workflow cancel --wait " + o.show("shop").GetMove())
	wantOnlyOn(home, other, 1)
	o.wantOnServer(other, "SELECT COUNT(*) FROM shop.late", 0)

	stop := o.insertUntilStopped(db)
	o.run("database move shop --wait --to-shard=" + other)
	wantOnlyOn(other, home, stop()+1)
	o.want(db, "SELECT COUNT(*) FROM late", 1)
	o.exec(db, "ALTER TABLE item ADD c INT")
}

func (o operator) beside() {
	o.tenant("ops_host", "INSERT INTO item (n) VALUES (1)")
	guest := o.tenant("ops_guest")
	home, other := o.shards("ops_host")
	o.run("database move ops_guest --wait --to-shard=" + home)
	o.run("database move ops_guest --wait --beside ops_host") // within the shard
	o.run("database show ops_guest", "same home as ops_host")
	o.exec(guest, "CREATE VIEW hosts AS SELECT * FROM ops_host.item",
		"CREATE TABLE link (id INT PRIMARY KEY, CONSTRAINT to_host FOREIGN KEY (id) REFERENCES ops_host.item (id))")
	o.fail("database move ops_host --to-shard="+other, "foreign key to_host", "view ops_guest.hosts")
	o.fail("database move ops_guest --to-shard="+other, "foreign key to_host", "view hosts")
	o.wantNoCopy(other, "ops_guest")

	o.exec(guest, "DROP VIEW hosts", "ALTER TABLE link DROP FOREIGN KEY to_host")
	o.run("database move ops_host --wait --to-shard=" + other)
	o.run("database move ops_guest --wait --beside ops_host", "shop/"+other)
	o.run("database show ops_guest", "same home as ops_host")
}

func (o operator) manyTables() {
	const tables = 320
	db := o.tenant("ops_many")
	for i := range tables {
		o.exec(db, fmt.Sprintf("CREATE TABLE t%d (id INT PRIMARY KEY)", i))
	}
	o.exec(db, "INSERT INTO t319 VALUES (1)")
	_, other := o.shards("ops_many")
	o.PelorusWithin(10*time.Minute, "database", "move", "ops_many", "--wait", "--to-shard="+other)
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_many.t319", 1)
	o.run("database drop ops_many", "321 tables")
}

func (o operator) controlNodeDies() {
	db := o.tenant("ops_crash")
	home, other := o.shards("ops_crash")
	stop := o.insertUntilStopped(db)
	o.run("database move ops_crash --to-shard=" + other)
	o.Kill("control-1")
	o.Pelorus("local", "restart", "control-1", "--dir", o.Dir)
	o.run("database move ops_crash --wait --to-shard=" + other)
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_crash.item", stop())
	o.wantNoCopy(home, "ops_crash")
}

func (o operator) doctor() {
	o.run("database create ops_auto --auto-sharding")
	db := o.DB("ops_auto")
	o.exec(db, "CREATE TABLE keyless (n INT)")
	_, other := o.shards("ops_auto")
	o.onServer(other, "INSERT INTO ops_auto.keyless VALUES (1)")
	o.onServer(other, "CREATE TABLE ops_auto.drifted (n INT)")
	o.onServer(other, "CREATE DATABASE ops_foreign")
	o.run("database create ops_lost")
	lostHome, _ := o.shards("ops_lost")
	o.onServer(lostHome, "DROP DATABASE ops_lost")
	o.fail("doctor", "no query finds: keyless", "table drifted", "without a record: ops_foreign",
		"belong on it: ops_lost")
	o.fail("database move ops_auto --to-shard="+other, "table keyless: it has rows on shard")
	o.wantOnServer(other, "SELECT COUNT(*) FROM ops_auto.keyless", 1)
	o.run("database drop ops_auto")
	o.run("database drop ops_lost")
}

func (o operator) anotherKeyspace() {
	o.run("keyspace create extra --shards=-80,80-")
	o.Pelorus("local", "add-tablet", "extra/-80", "--dir", o.Dir)
	o.Pelorus("local", "add-shards", "extra", "80-", "--replicas=0", "--dir", o.Dir)
	db := o.DB("extra")
	o.WaitFor("the gateway to use the keyspace", func() error {
		_, err := db.ExecContext(o.t.Context(), "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY)")
		return err
	})
	o.exec(db, "INSERT INTO t VALUES (1)")
	o.fail("database move extra --beside shop", "move-tables")
}
