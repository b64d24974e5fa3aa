package binlog

import (
	"database/sql"
	"errors"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// leavingPrelude gives the guide the programs of the test's flavor.
const leavingPrelude = `set -euxo pipefail
pelorus() { "$BIN" "$@"; }
mysql() { command "$CLIENT" --no-defaults "$@"; }
mysqldump() { command "$DUMP" --no-defaults "$@"; }
mariadb-dump() { command "$DUMP" --no-defaults "$@"; }
`

// TestLeaving runs the commands of the guide while the application writes.
func TestLeaving(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const config = "keyspaces:\n  - {name: main, shards: 2, replicas: 0}\n"
			fx := fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			fx.Pelorus("database", "create", "shop", "--keyspace", "main")
			fx.db = bank.GatewaysFor(t, fx.Cluster, "shop")[0]
			fx.exec("CREATE USER app IDENTIFIED BY 'the password of app'", "GRANT ALL ON shop.* TO app")
			fx.checkKeyspaceHints()
			open := func(addr string) *sql.DB {
				db, err := sql.Open("mysql", "app:the password of app@tcp("+addr+")/shop")
				fx.must(err)
				t.Cleanup(func() { db.Close() })
				return db
			}
			app := fx
			app.db = open(fx.Gateway)
			app.gateways = []*sql.DB{app.db}
			app.createBank()
			app.createStoredObjects()
			load := app.startTransfers()
			load.await(fx)

			single := follower.Start(t, flavor, "")
			before, after := leavingScripts(fx, single)
			dir := t.TempDir()
			runGuide := func(script string) {
				cmd := exec.CommandContext(t.Context(), "bash", "-c", leavingPrelude+script)
				cmd.Dir = dir
				cmd.Env = append(fx.Command(t.Context()).Env, "BIN="+fx.Bin, "CLIENT="+single.Tool(""),
					"DUMP="+single.Tool("dump"))
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%v\n%s\nthe replica: %v", err, out, single.Check(t.Context()))
				}
			}
			runGuide(before)
			app.exec("INSERT INTO customer (email) VALUES ('cy@x')", "INSERT INTO cart (customer) VALUES (3)",
				"DELETE FROM customer WHERE id = 3")
			load.await(fx)
			fx.must(single.Check(t.Context()))
			runGuide(after)
			load.stop()

			// The event has begun to run on the server.
			fx.WaitFor("a run of the event", func() error {
				if single.CompareQuery(t.Context(), fx.db, "SELECT * FROM shop.sweep") == nil {
					return errors.New("its table is unchanged")
				}
				return nil
			})
			for _, table := range []string{"account", "log", "customer", "cart", "country"} {
				fx.must(single.CompareQuery(t.Context(), fx.db, "SELECT * FROM shop."+table))
			}
			app.db = open(single.Addr)
			// Stored code runs only if its definer exists. A transfer fires the trigger.
			app.exec("CALL sweep_now()", "INSERT INTO customer (email) VALUES ('dee@x')")
			fx.must(bank.Transfer(t.Context(), app.db, "afterward", 1, 4, 1))
			var id, carts int
			fx.must(app.db.QueryRowContext(t.Context(),
				"SELECT id, (SELECT n FROM carts) FROM customer WHERE email = 'dee@x'").Scan(&id, &carts))
			if id != 4 || carts != 4 {
				t.Errorf("the new customer has the ID %d and the view shows %d, want 4 and 4", id, carts)
			}
			for _, violation := range []string{
				"INSERT INTO cart (customer) VALUES (99)", "INSERT INTO customer (email) VALUES ('ann@x')",
			} {
				if _, err := app.db.ExecContext(t.Context(), violation); err == nil {
					t.Errorf("the server has accepted %s", violation)
				}
			}
		})
	}
}

// createStoredObjects creates one of everything that a dump must carry to a single server.
func (fx fixture) createStoredObjects() {
	fx.exec("CREATE TABLE customer (id INT PRIMARY KEY AUTO_INCREMENT, email VARCHAR(40) UNIQUE) SHARD BY (id)",
		"CREATE TABLE cart (id INT PRIMARY KEY AUTO_INCREMENT, customer INT, CHECK (customer > 0), "+
			"FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE) SHARD BY (id)",
		"CREATE TABLE country (code CHAR(2) PRIMARY KEY) SHARD BY REFERENCE",
		"CREATE TABLE sweep (at DATETIME(6) PRIMARY KEY)",
		"INSERT INTO country VALUES ('de'), ('fr')",
		"INSERT INTO customer (email) VALUES ('ann@x'), ('bob@x')",
		"INSERT INTO cart (customer) VALUES (1), (2)",
		"CREATE TRIGGER stamps BEFORE INSERT ON log FOR EACH ROW SET NEW.amount = ABS(NEW.amount)",
		"CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
		"CREATE VIEW carts AS SELECT twice(COUNT(*)) AS n FROM cart",
		"CREATE PROCEDURE sweep_now() INSERT INTO sweep VALUES (NOW(6))",
		"CREATE EVENT expire_carts ON SCHEDULE EVERY 1 SECOND DO INSERT INTO sweep VALUES (NOW(6))")
}

// leavingScripts returns the guide's commands for a flavor, before and from the end of the writes.
func leavingScripts(fx fixture, single *follower.Follower) (before, after string) {
	text, err := os.ReadFile("../../../docs/guides/leaving.md")
	fx.must(err)
	_, port, err := net.SplitHostPort(fx.Gateway)
	fx.must(err)
	addresses := strings.NewReplacer("-h gateway", "-h 127.0.0.1 -P "+port, "'gateway'", "'127.0.0.1'", "3306", port,
		"-h single", "--socket "+single.Socket)
	otherFlavor := map[string]string{servers.MySQL: "# MariaDB\n", servers.MariaDB: "# MySQL\n"}[fx.Flavor]
	blocks := func(text string) (list []string) {
		for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(text, -1) {
			if !strings.HasPrefix(m[1], otherFlavor) {
				list = append(list, addresses.Replace(m[1]))
			}
		}
		return list
	}
	first, second, found := strings.Cut(string(text), "## 5. Stop the writes")
	if !found {
		fx.t.Fatal("the guide has no step that stops the writes")
	}
	functions := blocks(first)[0]
	return strings.Join(blocks(first), ""), functions + strings.Join(blocks(second), "")
}

// checkKeyspaceHints confuses the keyspace main with its database shop, in both directions.
func (fx fixture) checkKeyspaceHints() {
	fx.exec("CREATE USER confused", "CREATE TABLE gone (id INT PRIMARY KEY)", "INSERT INTO gone VALUES (1)",
		"DROP TABLE gone")
	for command, warning := range map[string]string{
		"undo trash list main": "entries from shop", "user grant confused RELOAD shop.*": "grant it ON main.*",
	} {
		out, err := fx.Command(fx.t.Context(), strings.Fields(command)...).CombinedOutput()
		if err != nil || !strings.Contains(string(out), warning) {
			fx.t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
	for object, wantsWarning := range map[string]bool{"shop.*": true, "main.*": false} {
		out := fx.Pelorus("sql", "-e", "GRANT REPLICATION SLAVE ON "+object+" TO confused; SHOW WARNINGS")
		if strings.Contains(out, "gives no access") != wantsWarning {
			fx.t.Errorf("a grant on %s:\n%s", object, out)
		}
	}
}
