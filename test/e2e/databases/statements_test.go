package databases

import (
	"bytes"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// twoKeyspaces has a keyspace with two shards, and one that can fail over.
const twoKeyspaces = `
gateways: 2
keyspaces:
  - {name: app, shards: ["-80", "80-"], replicas: 0}
  - {name: shop, shards: ["-"], replicas: 2}
`

// TestLifecycle runs its scenarios on one cluster. Each uses databases of its own.
func TestLifecycle(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, cluster.Options{
				Flavor: flavor, Config: twoKeyspaces, Args: []string{"--backup-url", "file://" + servers.TempDir(t)},
			})
			fx.command("keyspace set shop --default")
			fx.run("accounts stay", testAccountsStay)
			fx.run("like a server", testLikeServer)
			fx.run("names", testNames)
			fx.run("keyspace and home", testKeyspaceAndHome)
			fx.run("patterns", testPatterns)
			fx.run("isolation", testIsolation)
			fx.run("created again", testCreatedAgain)
			fx.run("migrations", testMigrations)
			fx.run("first database", testFirstDatabase)
			fx.run("dump", testDump)
			fx.run("concurrent", testConcurrent)
			fx.run("unmanaged", testUnmanaged)
			fx.run("gateway dies before the decision", testKilledEarly)
			fx.run("gateway dies after the decision", testKilledLate)
			fx.run("shard down", testShardDown)
			fx.run("failover", testFailover)
			fx.run("restore", testRestore)
			fx.run("reshard", testReshard)
			fx.run("etcd lost", testEtcdLost)
		})
	}
}

// outcome describes the response to a statement, without the texts of errors and warnings.
func (s session) outcome(sql string) string {
	if strings.HasPrefix(sql, "SELECT") {
		rows, err := s.rows(sql)
		return fmt.Sprintf("rows %q, error %d", rows, errno.Of(err))
	}
	ok, err := s.Exec(s.t.Context(), sql)
	if err != nil {
		return fmt.Sprintf("error %d (%s)", errno.Of(err), errno.StateOf(err))
	}
	text := fmt.Sprintf("%d affected, %d warnings", ok.Affected, ok.Warnings)
	if ok.Warnings > 0 {
		err = s.EachRow(s.t.Context(), "SHOW WARNINGS", func(row []string) { text += ", " + row[0] + " " + row[1] })
	}
	return fmt.Sprint(text, ", ", err)
}

func testLikeServer(fx *fixture) {
	const defaults = "SELECT DEFAULT_CHARACTER_SET_NAME, DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA " +
		"WHERE SCHEMA_NAME = 'e'"
	server := fx.dial(client.Config{Addr: servers.Start(fx.t, fx.Flavor).Addr, User: "root"})
	gateway := fx.root()
	for _, sql := range []string{
		"CREATE DATABASE d",
		"CREATE DATABASE d",
		"CREATE SCHEMA IF NOT EXISTS d",
		"CREATE DATABASE e DEFAULT CHARACTER SET = latin1 COLLATE latin1_bin",
		defaults,
		"ALTER DATABASE e COLLATE utf8mb4_bin",
		defaults,
		"SET character_set_server = latin2",
		"DROP DATABASE e",
		"CREATE DATABASE e",
		defaults,
		"SET character_set_server = DEFAULT",
		"CREATE DATABASE f CHARACTER SET nonsense",
		"CREATE DATABASE f CHARACTER SET latin1 COLLATE utf8mb4_bin",
		"USE f",
		"CREATE DATABASE f CHARACTER SET utf8",
		"CREATE TABLE f.t (id INT PRIMARY KEY)",
		"CREATE OR REPLACE DATABASE f",
		"SELECT * FROM f.t",
		"DROP DATABASE f",

		"CREATE TABLE d.parent (id INT PRIMARY KEY)",
		"CREATE VIEW d.v AS SELECT id FROM d.parent",
		"BEGIN",
		"INSERT INTO d.parent VALUES (1)",
		"CREATE DATABASE f",
		"ROLLBACK",
		"SELECT id FROM d.v",
		"DROP VIEW d.v", // MariaDB would drop it before it fails on the parent
		"LOCK TABLES d.parent WRITE",
		"DROP DATABASE f",
		"UNLOCK TABLES",

		"CREATE TABLE e.child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES d.parent (id))",
		"DROP DATABASE d",
		"SELECT id FROM d.parent",
		"DROP DATABASE e",

		"CREATE TABLE d.other (id INT PRIMARY KEY)",
		"CREATE VIEW d.v AS SELECT 1",
		"USE d",
		"DROP SCHEMA d",
		"SELECT DATABASE()",
		"DROP DATABASE d",
		"DROP DATABASE IF EXISTS d",
		"USE d",
	} {
		want := server.outcome(sql)
		if got := gateway.outcome(sql); got != want {
			fx.t.Errorf("%s: got %s; a server gives %s", sql, got, want)
		}
	}
}

// testNames uses each database through the other gateway, as soon as the statement has returned.
func testNames(fx *fixture) {
	first := fx.root()
	for _, name := range []string{"my-app_test", "größe", "a`b c'd", "50%", "select", strings.Repeat("n", 64)} {
		statement, err := first.Prepare(fx.t.Context(), "CREATE DATABASE "+value.Ident(name)+" KEYSPACE app")
		fx.must(err)
		result, err := statement.Execute(fx.t.Context())
		fx.must(err)
		fx.must(result.Close())

		second := fx.connect(1, "root", name)
		second.want("SELECT DATABASE()", name)
		second.exec("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (7)")
		first.want("SELECT id FROM "+value.Ident(name)+".t", "7")
		first.exec("DROP DATABASE " + value.Ident(name))
		second.wantError("USE "+value.Ident(name), errno.NoSuchDatabase)
		if shards := fx.shardsWith("app", name); len(shards) > 0 {
			fx.t.Errorf("shards %v still have %s", shards, name)
		}
	}
	for _, name := range []string{"mysql", "information_schema"} {
		first.wantError("DROP DATABASE "+name, errno.DatabaseAccessDenied)
	}
	for _, verb := range []string{"CREATE", "DROP"} {
		if _, err := first.Exec(fx.t.Context(), verb+" DATABASE _pelorus"); err == nil {
			fx.t.Errorf("%s DATABASE _pelorus succeeds", verb)
		}
	}
}

func testKeyspaceAndHome(fx *fixture) {
	root, store := fx.root(), fx.store()
	wantIn := func(name, keyspace string) (home []byte) {
		fx.t.Helper()
		d, err := store.Database(fx.t.Context(), name)
		fx.must(err)
		if d.Keyspace != keyspace {
			fx.t.Errorf("%s is in keyspace %s, want %s", name, d.Keyspace, keyspace)
		}
		return d.Home()
	}
	root.exec("CREATE DATABASE by_default")
	wantIn("by_default", "shop")
	fx.command("keyspace set app --default")
	defer fx.command("keyspace set shop --default")
	root.exec("CREATE DATABASE by_new_default", "USE by_default", "CREATE DATABASE by_session")
	wantIn("by_new_default", "app")
	wantIn("by_session", "shop")

	root.exec("CREATE DATABASE by_clause KEYSPACE app")
	home := wantIn("by_clause", "app")
	root.exec("DROP DATABASE by_clause", "CREATE DATABASE by_clause KEYSPACE app")
	if again := wantIn("by_clause", "app"); !bytes.Equal(again, home) {
		fx.t.Errorf("the home has changed from %x to %x", home, again)
	}

	homes := map[string]int{}
	for i := range 10 {
		name := fmt.Sprint("even", i)
		root.exec("CREATE DATABASE " + name + " KEYSPACE app")
		homes[strings.Join(fx.shardsWith("app", name), " and ")]++
	}
	// The shards did not start with equal numbers.
	if len(homes) != 2 || min(homes["-80"], homes["80-"]) < 4 {
		fx.t.Errorf("the databases are on the shards %v", homes)
	}
	root.exec("CREATE DATABASE everywhere KEYSPACE app SHARDING = AUTO")
	if shards := fx.shardsWith("app", "everywhere"); len(shards) != 2 {
		fx.t.Errorf("a spread database is on the shards %v", shards)
	}
}

func testCreatedAgain(fx *fixture) {
	const table = "CREATE TABLE again.t (id BIGINT AUTO_INCREMENT PRIMARY KEY, n INT)"
	insert := "INSERT INTO again.t (n) VALUES (0)" + strings.Repeat(", (0)", 19)
	root, other := fx.root(), fx.connect(1, "root", "")
	// The other gateway has plans, a catalog and unused values of each predecessor.
	for _, sharding := range []string{"AUTO", "AUTO", "MANUAL"} {
		root.exec("DROP DATABASE IF EXISTS again", "CREATE DATABASE again KEYSPACE app SHARDING = "+sharding)
		other.want("SHOW TABLES FROM again", "")
		other.wantError(insert, errno.NoSuchTable)
		root.exec(table)
		other.exec(insert)
		other.want("SELECT MIN(id), COUNT(*) FROM again.t", "1 20")
	}
	d, err := fx.store().Database(fx.t.Context(), "again")
	fx.must(err)
	if shards := fx.shardsWith("app", "again"); len(shards) != 1 || d.VSchema != "" {
		fx.t.Errorf("the last database is on the shards %v with the vschema %q", shards, d.VSchema)
	}
}

func testMigrations(fx *fixture) {
	root := fx.root()
	root.createFilled("migrated", "")
	root.exec("SET ddl_strategy = 'online --wait --postpone'")
	id, err := root.rows("ALTER TABLE migrated.t ADD n INT")
	fx.must(err)
	_, err = root.Exec(fx.t.Context(), "DROP DATABASE migrated")
	if !strings.Contains(fmt.Sprint(err), errcode.DatabaseInUse.String()) {
		fx.t.Fatalf("dropping the database before the cutover: %v", err)
	}
	fx.Pelorus("workflow", "switch-traffic", id, "--wait")

	// The migration is now in its revert window.
	root.exec("SET ddl_strategy = ''", "DROP DATABASE migrated", "CREATE DATABASE migrated")
	if shown := fx.Pelorus("workflow", "show", id); !strings.Contains(shown, "complete") {
		fx.t.Errorf("the drop has not completed the migration:\n%s", shown)
	}
	// The new database may belong to another tenant.
	root.want("SHOW PELORUS MIGRATIONS LIKE "+value.String(id), "")
}

func testFirstDatabase(fx *fixture) {
	for _, keyspace := range []string{"app", "shop"} {
		root, other := fx.connect(0, "root", keyspace), fx.connect(1, "root", "")
		neighbor := keyspace + "_neighbor"
		root.createFilled(neighbor, "")
		root.exec("CREATE TABLE old (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO old VALUES (1), (2), (3), (4)",
			"CREATE VIEW old_view AS SELECT 1", "CREATE PROCEDURE old_procedure() SELECT 1")
		other.want("SELECT COUNT(*) FROM "+keyspace+".old", "4")

		root.exec("DROP SCHEMA IF EXISTS " + keyspace)
		other.wantError("USE "+keyspace, errno.NoSuchDatabase)
		other.want("SHOW DATABASES LIKE '"+keyspace+"'", "")
		other.wantError("DROP SCHEMA "+keyspace, errno.DropMissingDatabase)
		fx.connect(1, "root", neighbor).wantFilled(neighbor)

		root.exec("CREATE SCHEMA " + keyspace + " COLLATE utf8mb4_bin")
		other.exec("USE " + keyspace)
		other.want("SHOW TABLES", "")
		other.wantError("CALL old_procedure()", errno.NoSuchRoutine)
		// The old entry would need a column id.
		other.exec("CREATE TABLE old (name VARCHAR(9) PRIMARY KEY)", "INSERT INTO old VALUES ('a'), ('A')")
		root.want("SELECT COUNT(*) FROM "+keyspace+".old", "2")
		// The pooled connections had selected the database with its earlier collation.
		for shard, server := range fx.primaries(keyspace) {
			if table := fx.onServer(server, "SHOW CREATE TABLE "+keyspace+".old"); !strings.Contains(table, "_bin") {
				fx.t.Errorf("shard %s has %s", shard, table)
			}
		}
	}
}

// runTool runs a client program as root against the first gateway, and returns its output.
func (fx *fixture) runTool(mysql, mariaDB string, input []byte, args ...string) []byte {
	fx.t.Helper()
	program := mariaDB
	if fx.Flavor == servers.MySQL {
		program = filepath.Join(filepath.Dir(servers.Binary(fx.t, servers.MySQL)), mysql)
	}
	host, port, err := net.SplitHostPort(fx.gateways[0])
	fx.must(err)
	login := []string{"--no-defaults", "--protocol=tcp", "--host=" + host, "--port=" + port, "--user=root"}
	cmd := exec.CommandContext(fx.t.Context(), program, append(login, args...)...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = fx.t.Output()
	out, err := cmd.Output()
	fx.must(err)
	return out
}

func testDump(fx *fixture) {
	root := fx.root()
	root.exec("CREATE DATABASE IF NOT EXISTS shop", "CREATE TABLE shop.parent (id INT PRIMARY KEY)",
		"INSERT INTO shop.parent VALUES (1)")
	root.createFilled("dumped", "COLLATE latin1_bin")
	root.exec("ALTER TABLE dumped.t ADD FOREIGN KEY (id) REFERENCES shop.parent (id)")
	dump := fx.runTool("mysqldump", "mariadb-dump", nil, "--add-drop-database", "--databases", "shop", "dumped")

	root.exec("INSERT INTO shop.parent VALUES (2)", "DELETE FROM dumped.t", "CREATE TABLE dumped.later (id INT)")
	fx.runTool("mysql", "mariadb", dump)
	root.wantFilled("dumped")
	root.want("SELECT id FROM shop.parent", "1")
	root.want("SHOW TABLES FROM dumped", "t")
	root.want("SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'dumped'",
		"latin1_bin")
	root.wantError("INSERT INTO dumped.t VALUES (2, '')", errno.NoParentRow)
	root.exec("DROP DATABASE dumped")
}

func testConcurrent(fx *fixture) {
	var sessions []session
	for i := range 6 {
		sessions = append(sessions, fx.connect(i%2, "root", "app"))
	}
	race := func(sql string, loser uint16) {
		failures := make([]error, len(sessions))
		var wg sync.WaitGroup
		for i, s := range sessions {
			wg.Go(func() { _, failures[i] = s.Exec(fx.t.Context(), sql) })
		}
		wg.Wait()
		others := slices.DeleteFunc(failures, func(err error) bool { return errno.Is(err, loser) })
		if len(others) != 1 || others[0] != nil {
			fx.t.Errorf("%s: besides error %d, got %v; want one success", sql, loser, others)
		}
	}
	for range 5 {
		race("CREATE DATABASE raced", errno.DatabaseExists)
		if shards := fx.shardsWith("app", "raced"); len(shards) != 1 {
			fx.t.Errorf("the database is on the shards %v", shards)
		}
		race("DROP DATABASE raced", errno.DropMissingDatabase)
		if shards := fx.shardsWith("app", "raced"); len(shards) != 0 {
			fx.t.Errorf("the database is still on the shards %v", shards)
		}
	}
}

func testUnmanaged(fx *fixture) {
	server, root := fx.primaries("shop")["-"], fx.root()
	fx.onServer(server, "CREATE DATABASE wiki")
	fx.onServer(server, "CREATE TABLE wiki.t (id INT PRIMARY KEY, name VARCHAR(9))")
	fx.onServer(server, "INSERT INTO wiki.t VALUES (1, 'wiki')")
	for _, sql := range []string{"CREATE DATABASE wiki", "CREATE DATABASE IF NOT EXISTS wiki"} {
		_, err := root.Exec(fx.t.Context(), sql)
		if !strings.Contains(fmt.Sprint(err), errcode.UnmanagedDatabase.String()) {
			fx.t.Errorf("%s: %v", sql, err)
		}
	}
	root.wantError("DROP DATABASE wiki", errno.DropMissingDatabase)
	root.wantError("USE wiki", errno.NoSuchDatabase)
	fx.command("database adopt wiki --keyspace shop")
	root.wantFilled("wiki")
}
