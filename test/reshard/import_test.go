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

	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/cluster"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestImport: a server that somebody else has started, with a database that is written to, becomes a keyspace without being stopped, and its tables move into a sharded one.
func TestImport(t *testing.T) {
	families := servers.Families()
	for i, family := range append(families, families...) {
		from, name := family, family
		if i >= len(families) { // also from a server of the other family
			from = families[len(families)*2-1-i]
			name = from + "_to_" + family
		}
		t.Run(name, func(t *testing.T) { bringIn(t, servers.Start(t, from).Addr, family, nil) })
	}
}

// TestImportOlder is TestImport from other releases with their own defaults, and with tables of all kinds.
func TestImportOlder(t *testing.T) {
	if len(servers.Older()) == 0 {
		t.Skip("no servers of other releases are installed: name some by PELORUS_OLDER_MYSQLD (CONTRIBUTING.md says where they are to be had)")
	}
	// By default they take no packets as large as the largest rows, and MariaDB 10.5 has no UUID.
	tables := slices.DeleteFunc(slices.Clone(traps), func(tr trap) bool { return tr.only == servers.MariaDB || tr.name == "large" })
	for _, program := range servers.Older() {
		t.Run(filepath.Base(filepath.Dir(filepath.Dir(program))), func(t *testing.T) {
			family := servers.FamilyOf(program)
			bringIn(t, servers.StartForeign(t, program), family, tables)
		})
	}
}

// TestImportHashed: a target is refused if the release that it says it is would replace rows wrongly, although the source's would not.
func TestImportHashed(t *testing.T) {
	t.Parallel()
	old := servers.Start(t, servers.MariaDB).Addr
	execOn(t, oldDB(t, old, ""), "CREATE DATABASE legacy", "CREATE TABLE legacy.page (id INT PRIMARY KEY, url TEXT UNIQUE)")
	const config = "{flavor: mariadb, server_options: [version = 10.11.7-MariaDB], keyspaces: [{name: shop, shards: ['-'], replicas: 0, durability: none}]}"
	b := &bed{t: t, Cluster: cluster.Start(t, cluster.Options{Config: config})}
	b.Pelorus("keyspace", "create", "legacy", "--shards=-", "--durability=none")
	b.adopt(old, "legacy", "zone1-9001")
	b.WaitFor("the source to reign", func() error { _, err := b.Try("shard", "init", "legacy/-"); return err })
	out, err := b.Try("movetables", "create", "shop.import", "--source=legacy", "--all-tables", "--wait")
	if err == nil || !strings.Contains(out+err.Error(), "key url of table page") {
		t.Fatalf("it was not refused for its key: %s (%v)", out, err)
	}
	b.db = b.DB("shop")
	if n := b.count("SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE()"); n != 0 {
		t.Errorf("%d tables are left on the target", n)
	}
}

// bringIn makes a database on the server at an address, with some more tables, and moves it to a cluster of a family, and back, and there again. Each
// switch compares all rows.
func bringIn(t *testing.T, old, family string, more []trap) {
	const rows = 50
	direct := oldDB(t, old, "")
	for _, s := range []string{"CREATE DATABASE shopping CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci", "CREATE TABLE shopping.item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, name VARCHAR(50) NOT NULL, n INT NOT NULL, pad VARCHAR(200) NOT NULL, KEY name (name))"} {
		execOn(t, direct, s)
	}
	direct = oldDB(t, old, "shopping")
	fill(t, direct, ballast)
	m := startModel(t, direct, ballast)

	b := &bed{t: t, Cluster: cluster.Start(t, cluster.Options{Family: family, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"}})}
	b.db = b.DB("shop")
	b.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
	for _, tr := range more {
		execOn(t, direct, tr.create(), lax, tr.insert(1, rows))
		b.exec("ALTER VSCHEMA ON " + tr.name + " ADD VINDEX hash(id)")
	}
	b.Pelorus("keyspace", "create", "legacy", "--shards=-", "--db-name=shopping", "--durability=none")
	b.adopt(old, "legacy", "zone1-9001")
	var version string
	if err := direct.QueryRow("SELECT VERSION()").Scan(&version); err != nil {
		t.Fatal(err)
	}
	b.WaitFor("the tablet, with its server's version", func() error {
		out, err := b.Try("shard", "show", "legacy/-")
		if err == nil && !strings.Contains(out, version) {
			err = fmt.Errorf("no %s in %s", version, out)
		}
		return err
	})
	b.Pelorus("shard", "init", "legacy/-")
	legacy := b.DB("legacy")
	b.WaitFor("the keyspace at the gateway", func() error { return legacy.QueryRow("SELECT 1 FROM item LIMIT 1").Scan(new(int)) })

	// The application goes through the gateway from now on.
	m.use(legacy)
	b.Pelorus("movetables", "create", "shop.import", "--source=legacy", "--all-tables", "--wait")
	for _, tr := range more {
		execOn(t, direct, tr.churn(rows)...)
	}
	for _, verb := range []string{"verify", "switch-traffic", "reverse-traffic", "switch-traffic"} {
		b.Pelorus("movetables", verb, "shop.import", "--wait")
	}
	for _, tr := range more {
		if had, has := collations(t, direct, tr.name), collations(t, b.db, tr.name); had != has {
			t.Errorf("the columns of %s had the collations %q, and have %q", tr.name, had, has)
		}
	}
	b.Pelorus("movetables", "complete", "shop.import", "--keep-data", "--wait")
	m.judge()
	if n := b.count("SELECT COUNT(*) FROM item"); n < ballast/2 {
		t.Errorf("%d rows are in the new keyspace", n)
	}
}

// collations are those of a table's columns, by their newest names.
func collations(t *testing.T, db *sql.DB, table string) string {
	t.Helper()
	var all sql.NullString
	must(t, db.QueryRow("SELECT GROUP_CONCAT(collation_name ORDER BY ordinal_position) FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = '"+table+"'").Scan(&all))
	return strings.ReplaceAll(all.String, "utf8_", "utf8mb3_")
}

// oldDB goes to a server directly.
func oldDB(t *testing.T, addr, database string) *sql.DB {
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

// adopt does what a person does who brings a server of their own: it makes the administrator's account, and starts an agent.
func (b *bed) adopt(addr, keyspace, alias string) {
	b.t.Helper()
	file := filepath.Join(b.Dir, "credentials.yaml")
	creds, err := credentials.Load(file)
	if err != nil {
		b.t.Fatal(err)
	}
	root := oldDB(b.t, addr, "")
	execOn(b.t, root, fmt.Sprintf("CREATE USER '%s'@'%%' IDENTIFIED BY '%s'", creds.DBA.User, creds.DBA.Password))
	execOn(b.t, root, fmt.Sprintf("GRANT ALL ON *.* TO '%s'@'%%' WITH GRANT OPTION", creds.DBA.User))
	etcd := ""
	for _, p := range b.Processes() {
		if p.Role == "topo" {
			etcd = "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
		}
	}
	log, err := os.Create(filepath.Join(b.Dir, "logs", alias+".log"))
	if err != nil {
		b.t.Fatal(err)
	}
	cmd := exec.Command(b.Bin, "tablet", "--alias="+alias, "--keyspace="+keyspace, "--shard=-", "--adopt="+addr, "--dir="+filepath.Join(b.t.TempDir(), "agent"),
		"--etcd="+etcd, "--credentials="+file, "--port="+strconv.Itoa(servers.FreePort(b.t)))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(10*time.Second, func() { _ = cmd.Process.Kill() })
		defer timer.Stop()
		_ = cmd.Wait() // it ends by the signal
		log.Close()
	})
}
