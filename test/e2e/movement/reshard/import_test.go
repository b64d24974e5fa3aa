package reshard

import (
	"database/sql"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestImport adopts an externally managed server under write load as a keyspace, without stopping
// it. It then moves the tables to a sharded keyspace.
func TestImport(t *testing.T) {
	testenv.Require(t, testenv.Full)
	flavors := servers.Flavors()
	for i, flavor := range append(flavors, flavors...) {
		from, name := flavor, flavor
		if i >= len(flavors) { // import across flavors
			from = flavors[len(flavors)*2-1-i]
			name = from + "_to_" + flavor
		}
		t.Run(name, func(t *testing.T) {
			runImport(t, servers.Start(t, from).Addr, flavor, nil)
		})
	}
}

// TestImportFromOlderReleases is like TestImport with other server releases, their default settings
// and the edge case tables.
func TestImportFromOlderReleases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if len(servers.OlderBinaries()) == 0 {
		t.Skip("no other server releases are configured; list them in PELORUS_OLDER_MYSQLD (see CONTRIBUTING.md)")
	}
	// The default max_allowed_packet is too small for the largest rows, and MariaDB 10.5 has no
	// UUID type.
	tables := slices.DeleteFunc(slices.Clone(edgeCases), func(tc edgeCase) bool {
		return tc.onlyFlavor == servers.MariaDB || tc.name == "large"
	})
	for _, binary := range servers.OlderBinaries() {
		t.Run(filepath.Base(filepath.Dir(filepath.Dir(binary))), func(t *testing.T) {
			flavor := servers.FlavorOf(binary)
			// An adopted server cannot become primary without this option.
			runImport(t, servers.StartExternal(t, binary, "--log-slave-updates").Addr, flavor, tables)
		})
	}
}

// TestImportRejectsHashedUniqueKey checks that a target is rejected if its reported version
// mishandles REPLACE with a hashed unique key, even if the source's version does not.
func TestImportRejectsHashedUniqueKey(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	sourceAddr := servers.Start(t, servers.MariaDB).Addr
	execOn(t, openExternal(t, sourceAddr, ""), "CREATE DATABASE legacy",
		"CREATE TABLE legacy.page (id INT PRIMARY KEY, url TEXT UNIQUE)")
	const config = "{flavor: mariadb, server_options: [version = 10.11.7-MariaDB], keyspaces: [{name: shop, shards: " +
		"['-'], replicas: 0, durability: none}]}"
	fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Config: config})}
	fx.Pelorus("keyspace", "create", "legacy", "--shards=-", "--durability=none")
	fx.adopt(sourceAddr, "legacy", "legacy", "zone1-9001")
	fx.WaitFor("the source to become primary", func() error {
		_, err := fx.Try("shard", "init", "legacy/-")
		return err
	})
	out, err := fx.Try("database", "move-tables", "shop.import", "--source=legacy", "--all-tables", "--wait")
	if err == nil || !strings.Contains(out+err.Error(), "key url of table page") {
		t.Fatalf("the import was not rejected because of the key: %s (%v)", out, err)
	}
	fx.db = fx.DB("shop")
	if n := fx.count("SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE()"); n != 0 {
		t.Errorf("%d tables are left on the target", n)
	}
}

// runImport creates a database with the given additional tables on an external server and moves it
// to a cluster. It switches traffic, reverses it and switches again. Each switch verifies all rows.
func runImport(t *testing.T, sourceAddr, flavor string, tableCases []edgeCase) {
	const rows = 50
	direct := openExternal(t, sourceAddr, "")
	for _, s := range []string{
		"CREATE DATABASE shopping CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci",
		"CREATE TABLE shopping.item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, name VARCHAR(50) NOT NULL, n INT NOT " +
			"NULL, pad VARCHAR(200) NOT NULL, KEY name (name))",
	} {
		execOn(t, direct, s)
	}
	direct = openExternal(t, sourceAddr, "shopping")
	fill(t, direct, seedRows)
	m := startModel(t, direct, seedRows)

	fx := &fixture{
		t: t,
		Cluster: cluster.Start(t, cluster.Options{
			Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"},
		}),
	}
	fx.db = fx.DB("shop")
	fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
	for _, tc := range tableCases {
		execOn(t, direct, tc.create(), allowInvalidDatesSQL, tc.insert(1, rows))
		fx.exec("ALTER VSCHEMA ON " + tc.name + " ADD VINDEX hash(id)")
	}
	fx.Pelorus("keyspace", "create", "legacy", "--shards=-", "--db-name=shopping", "--durability=none")
	fx.adopt(sourceAddr, "legacy", "shopping", "zone1-9001")
	var version string
	if err := direct.QueryRow("SELECT VERSION()").Scan(&version); err != nil {
		t.Fatal(err)
	}
	fx.WaitFor("the tablet, with its server's version", func() error {
		out, err := fx.Try("shard", "show", "legacy/-")
		if err == nil && !strings.Contains(out, version) {
			err = fmt.Errorf("no %s in %s", version, out)
		}
		return err
	})
	fx.Pelorus("shard", "init", "legacy/-")
	legacy := fx.DB("legacy")
	fx.WaitFor("the keyspace at the gateway", func() error {
		return legacy.QueryRow("SELECT 1 FROM item LIMIT 1").Scan(new(int))
	})

	// From now on the application connects through the gateway.
	m.switchDB(legacy)
	fx.Pelorus("database", "move-tables", "shop.import", "--source=legacy", "--all-tables", "--wait")
	for _, tc := range tableCases {
		execOn(t, direct, tc.churn(rows)...)
	}
	for i, verb := range []string{"verify", "switch-traffic", "reverse-traffic", "switch-traffic"} {
		if testenv.AtLeast(testenv.Full) && i > 0 { // between flavors, this recreates the table in both directions
			serving := legacy
			if verb == "reverse-traffic" {
				serving = fx.db
			}
			execOn(t, serving, "ALTER TABLE item COMMENT '"+verb+strconv.Itoa(i)+"'")
		}
		fx.Pelorus("workflow", verb, "shop.import", "--wait")
	}
	for _, tc := range tableCases {
		if want, got := collations(t, direct, tc.name), collations(t, fx.db, tc.name); want != got {
			t.Errorf("the columns of %s had the collations %q, and have %q", tc.name, want, got)
		}
	}
	if got := queryAll([]*sql.DB{direct, fx.db}, "SELECT table_comment FROM information_schema.tables "+
		"WHERE table_schema = DATABASE() AND table_name = 'item'"); len(got) != 2 || got[0] != got[1] {
		t.Errorf("the two sides have the table comments %q", got)
	}
	fx.Pelorus("workflow", "complete", "shop.import", "--keep-data", "--wait")
	m.stopAndCheck()
	if n := fx.count("SELECT COUNT(*) FROM item"); n < seedRows/2 {
		t.Errorf("%d rows are in the new keyspace", n)
	}
}

// collations returns the collations of a table's columns, normalized to their current names.
func collations(t *testing.T, db *sql.DB, table string) string {
	t.Helper()
	var all sql.NullString
	must(t,
		db.QueryRow(
			"SELECT GROUP_CONCAT(collation_name ORDER BY ordinal_position) FROM information_schema.columns WHERE "+
				"table_schema = DATABASE() AND table_name = '"+table+"'").Scan(&all))
	return strings.ReplaceAll(all.String, "utf8_", "utf8mb3_")
}

// openExternal connects directly to a server as root.
func openExternal(t *testing.T, addr, database string) *sql.DB {
	t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.DBName = "tcp", addr, "root", database
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	t.Cleanup(func() { db.Close() })
	return db
}

// execOn runs statements in one session.
func execOn(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	c, err := db.Conn(t.Context())
	must(t, err)
	defer c.Close()
	for _, s := range statements {
		if _, err := c.ExecContext(t.Context(), s); err != nil {
			t.Fatalf("%s: %v", s, err)
		}
	}
}

// adopt adds an external server as an operator would: it creates the DBA account and starts an
// agent.
func (fx *fixture) adopt(addr, keyspace, database, alias string) {
	fx.t.Helper()
	file := filepath.Join(fx.Dir, "credentials.yaml")
	creds, err := credentials.Load(file)
	if err != nil {
		fx.t.Fatal(err)
	}
	root := openExternal(fx.t, addr, "")
	admin := creds.DBA.OnShard(keyspace + "/-")
	execOn(fx.t, root, fmt.Sprintf("CREATE USER '%s'@'%%' IDENTIFIED BY '%s'", admin.User, admin.Secret()))
	var version string
	must(fx.t, root.QueryRow("SELECT VERSION()").Scan(&version))
	kind := servers.MySQL
	if strings.Contains(version, "MariaDB") {
		kind = servers.MariaDB
	} else if strings.HasPrefix(version, "5.") {
		kind = "" // it has no dynamic privileges
	}
	execOn(fx.t, root, provision.AdoptionGrants(fx.t, kind, database)...)
	etcd := ""
	for _, p := range fx.Processes() {
		if p.Role == "topo" {
			etcd = "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
		}
	}
	log, err := os.Create(filepath.Join(fx.Dir, "logs", alias+".log"))
	if err != nil {
		fx.t.Fatal(err)
	}
	cmd := exec.Command(fx.Bin, "run", "tablet", "--alias="+alias, "--keyspace="+keyspace, "--shard=-", "--adopt="+addr,
		"--dir="+filepath.Join(fx.t.TempDir(), "agent"),
		"--lease="+cluster.LongLease.String(), "--etcd="+etcd, "--credentials="+file,
		"--certs-dir="+string(fx.Access().Certs),
		"--port="+strconv.Itoa(servers.FreePort(fx.t)))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		fx.t.Fatal(err)
	}
	fx.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(10*time.Second, func() { _ = cmd.Process.Kill() })
		defer timer.Stop()
		_ = cmd.Wait() // terminated by the signal
		log.Close()
	})
}
