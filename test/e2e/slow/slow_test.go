// Package slow tests that workflows and recoveries finish while etcd is slow or the processes get
// little CPU time.
package slow

import (
	"database/sql"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/slow"
)

const (
	// longWait limits one command. A cutover makes about a hundred consecutive requests to etcd.
	longWait = 15 * time.Minute
	// onlineChanges tables are altered at once, and movedTables are moved by one workflow.
	onlineChanges, movedTables = 5, 16
)

// config has a keyspace for each kind of work, so that they can all run at once.
const config = `keyspaces:
  - {name: ha, shards: ["-"], replicas: 2}
  - {name: ddl, shards: ["-"], replicas: 0}
  - {name: shop, shards: ["-"], replicas: 0}
  - {name: legacy, shards: ["-"], replicas: 0}
`

func TestSlowEtcd(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			etcd := slow.StartEtcd(t)
			c := start(t, flavor, "--etcd", etcd.URL)
			etcd.SetDelay(2 * time.Second)
			defer etcd.SetDelay(0)
			runAll(t, c)
		})
	}
}

func TestTenthOfTheCPU(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := start(t, flavor)
			defer slow.Starve(t, 0.1, slices.Collect(maps.Values(c.Running()))...)()
			runAll(t, c)
		})
	}
}

func start(t *testing.T, flavor string, args ...string) *cluster.Cluster {
	c := cluster.Start(t, cluster.Options{
		Flavor: flavor, Config: config, ShortLease: true,
		Args: append(args, "--backup-url", "file://"+servers.TempDir(t)),
	})
	for keyspace, tables := range map[string]int{"ha": 1, "ddl": onlineChanges, "shop": 1, "legacy": movedTables} {
		db := c.DB(keyspace)
		for i := range tables {
			exec(t, db, fmt.Sprintf("CREATE TABLE %s%d (id int PRIMARY KEY)", keyspace, i),
				fmt.Sprintf("INSERT INTO %s%d VALUES (1), (4)", keyspace, i))
		}
	}
	exec(t, c.DB("shop"), "ALTER VSCHEMA CREATE VINDEX hash USING hash", "ALTER VSCHEMA ON shop0 ADD VINDEX hash(id)")
	c.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", c.Dir)
	return c
}

func exec(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, s := range statements {
		if _, err := db.Exec(s); err != nil {
			t.Fatalf("%s: %v", s, err)
		}
	}
}

// runAll runs every kind of work concurrently. They mostly wait, so t.Parallel, which is limited to
// the number of cores, would only make the test longer.
func runAll(t *testing.T, c *cluster.Cluster) {
	var wg sync.WaitGroup
	run := func(name string, work func(c *cluster.Cluster)) {
		wg.Go(func() { t.Run(name, func(t *testing.T) { work(c.For(t)) }) })
	}
	for i := range onlineChanges {
		run(fmt.Sprint("online change ", i), func(c *cluster.Cluster) {
			await(c, "schema", "apply", "ddl", "--strategy", "online", "--sql",
				fmt.Sprintf("ALTER TABLE ddl%d ADD c int NOT NULL DEFAULT 3", i))
			awaitWrite(c, "ddl", fmt.Sprintf("ddl%d", i), "(id, c) VALUES (7, 3)")
		})
	}
	run("reshard", func(c *cluster.Cluster) {
		await(c, "reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-")
		await(c, "reshard", "switch-traffic", "shop.split")
		awaitWrite(c, "shop", "shop0", "(id) VALUES (7)")
	})
	run("movetables", func(c *cluster.Cluster) {
		await(c, "database", "move-tables", "ddl.move", "--source", "legacy", "--all-tables")
		await(c, "workflow", "switch-traffic", "ddl.move")
		awaitWrite(c, "ddl", "legacy0", "(id) VALUES (7)")
	})
	run("backup and reparents", func(c *cluster.Cluster) {
		await(c, "backup", "create", "ha")
		c.PelorusWithin(longWait, "reparent", "planned", "ha/-")
		awaitWrite(c, "ha", "ha0", "(id) VALUES (7)")
		killPrimary(c, "ha")
		awaitWrite(c, "ha", "ha0", "(id) VALUES (7)")
	})
	wg.Wait()

	log, err := os.ReadFile(filepath.Join(c.Dir, "logs", "control-1.log"))
	if err != nil {
		t.Fatal(err)
	}
	failovers := 0
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, "recovery_started") && strings.Contains(line, "_reparent") {
			t.Log(line)
			failovers++
		}
	}
	if failovers != 1 {
		t.Errorf("%d automatic reparents were started, want only the one after the crash", failovers)
	}
}

func await(c *cluster.Cluster, args ...string) { c.PelorusWithin(longWait, append(args, "--wait")...) }

// awaitWrite waits until a table accepts a row, and has its two original ones too.
func awaitWrite(c *cluster.Cluster, keyspace, table, row string) {
	db := c.DB(keyspace)
	c.WaitFor("a write to "+table, func() error {
		if _, err := db.Exec("DELETE FROM " + table + " WHERE id = 7"); err != nil {
			return err
		}
		if _, err := db.Exec("INSERT INTO " + table + " " + row); err != nil {
			return err
		}
		var rows int
		if err := db.QueryRow("SELECT COUNT(*) FROM " + table).Scan(&rows); err != nil || rows != 3 {
			return fmt.Errorf("%d rows: %v", rows, err)
		}
		return nil
	})
}

// killPrimary kills the agent and then the server of a keyspace's primary, so that it stays down.
func killPrimary(c *cluster.Cluster, keyspace string) {
	primary := regexp.MustCompile(`"primary": *"([^"]+)"`).FindStringSubmatch(
		c.Pelorus("shard", "show", keyspace+"/-", "--json"))[1]
	for _, role := range []string{devcluster.RoleTablet, devcluster.RoleMysqld} {
		c.Kill(role + "-" + primary)
	}
}
