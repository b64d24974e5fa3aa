package declared

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func forEachFlavor(t *testing.T, o cluster.Options, test func(*testing.T, *fixture)) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		o.Flavor = flavor
		t.Run(flavor, func(t *testing.T) { test(t, start(t, o)) })
	}
}

func TestSplit(t *testing.T) {
	forEachFlavor(t, cluster.Options{Config: file("shards: 1, replicas: 0")}, func(t *testing.T, f *fixture) {
		stored := f.Pelorus("cluster", "spec", "show", "--document")
		_, err := f.Try("apply", "--file", f.write(file("shards: 2", "server_version: 5.7")))
		f.wantText(fmt.Sprint(err), "line 4: server_version", "cannot be downgraded")
		split := file("shards: 2, replicas: 0")
		f.wantText(f.apply(split, "--dry-run"), "add replica zone1-301", "switch the traffic", "delete its files",
			"rows of the reshard: about", "on the disk of each tablet of", "time of the reshard: about")
		if f.Pelorus("cluster", "spec", "show", "--document") != stored {
			t.Fatal("an invalid spec or a dry run has changed the stored one")
		}
		f.underLoad(func() { f.apply(split) })
		f.wantTablets("zone1-201", "zone1-301")
		f.wantText(f.Pelorus("status"), "shop/80-", "is applied")
		f.wantNoRecovery()
	})
}

// TestLongCopy splits a shard whose rows take a while to copy, after a table has prevented that.
func TestLongCopy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const one, two = "shards: 1, replicas: 0", "shards: 2, replicas: 0"
	forEachFlavor(t, cluster.Options{Config: file(one)}, func(t *testing.T, f *fixture) {
		// No gateway sees this engine, MariaDB does not enforce that of a partition, and the agent
		// cannot convert a table that numbers the rows of each group.
		f.exec("CREATE DATABASE blog", "CREATE PROCEDURE blog.creates() "+
			"CREATE TABLE old (g INT, id INT AUTO_INCREMENT, PRIMARY KEY (g, id)) /*!80000 ENGINE = MyISAM */ "+
			"/*M! PARTITION BY HASH (g) (PARTITION p ENGINE = MyISAM) */",
			"CALL blog.creates()", "DROP PROCEDURE blog.creates")
		f.wantRejection(file(two), "line 3", "MyISAM")
		f.wantRejection(file(one, "  - {name: blog, shards: 1}"), "line 4", "has a database named blog")
		f.wantRejection(file(one, "server_options: [lower_case_table_names = 1]"), "only for a new cluster")
		f.wantTablets("zone1-101")

		f.exec("DROP TABLE blog.old", "CREATE TABLE blog.post (id INT PRIMARY KEY, body CHAR(64), KEY (body))",
			"INSERT INTO blog.post VALUES (0, '')")
		for doubling := range 19 {
			f.exec(fmt.Sprintf("INSERT INTO blog.post SELECT id + %d, SHA2(id, 256) FROM blog.post", 1<<doubling))
		}
		f.underLoad(func() { f.apply(file(two, "revert_within: 1h")) })
		res := new(controlv1.ListWorkflowsResponse)
		f.read(res, "workflow", "list")
		history := res.GetWorkflows()[0].GetHistory()
		if len(history) != 2 {
			t.Errorf("want the start and one cutover, got %v", history)
		}
	})
}

// TestRevertedMerge changes the spec back before and after a cutover, and then lets it finish.
func TestRevertedMerge(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const two, one = "shards: 2, replicas: 0", "shards: 1, replicas: 0"
	forEachFlavor(t, cluster.Options{Config: file(two)}, func(t *testing.T, f *fixture) {
		revert := func() {
			f.apply(file(two))
			f.wantTablets("zone1-101", "zone1-201")
			streams := new(controlv1.ListStreamsResponse)
			f.read(streams, "workflow", "streams")
			orphans := new(controlv1.FindOrphansResponse)
			f.read(orphans, "workflow", "doctor")
			if len(streams.GetStreams())+len(orphans.GetOrphans()) > 0 {
				t.Errorf("left behind: %v %v", streams, orphans)
			}
		}
		f.underLoad(func() {
			gated := file(one, "cutover: approval", "revert_within: 1h")
			f.wantText(f.apply(gated), "pelorus cluster spec approve shop")
			revert()

			f.Pelorus("apply", "--file", f.write(gated))
			f.WaitFor("the new shard", func() error {
				_, err := f.Try("shard", "show", "shop/-")
				return err
			})
			f.Kill("control-1")
			f.Pelorus("local", "restart", "--dir", f.Dir, "control-1")
			f.wantText(f.PelorusWithin(applyTimeout, "cluster", "spec", "approve", "shop", "--wait"),
				"can be reverted until")
			revert()

			f.apply(file(one, "cutover_window: 00:01-00:00"))
		})
		f.wantTablets("zone1-501")
	})
}

func TestRollout(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, cluster.Options{Config: file("shards: 1")}, func(t *testing.T, f *fixture) {
		f.WaitFor("the replicas", func() error { return f.onAllServers("SELECT COUNT(*) FROM shop.item", "0") })
		const option = "server_options: [lock_wait_timeout = 77]"
		f.underLoad(func() {
			before := f.Running()
			_, err := f.Try("apply", "--wait", "--file", f.write(file("shards: 1", "server_options: [no_such = 1]")))
			f.wantText(fmt.Sprint(err), "the rollout is stopped", "no_such")
			for _, name := range []string{"mysqld-zone1-101", "mysqld-zone1-103"} {
				if f.Running()[name] != before[name] {
					t.Errorf("%s was restarted after the failure", name)
				}
			}
			f.apply(file("shards: 1", option))
			if err := f.onAllServers("SELECT @@global.lock_wait_timeout", "77"); err != nil {
				t.Error(err)
			}

			// With one replica, a temporary tablet must send the ACKs and serve the reads.
			f.apply(file("shards: 1, replicas: 1, durability: semi_sync", option))
			f.apply(file("shards: 1, replicas: 1, durability: semi_sync"))
		}, "shop@replica")
		f.wantTablets("zone1-101", "zone1-102")
		f.wantNoRecovery()
	})
}

func (f *fixture) onAllServers(query, want string) error {
	for _, server := range f.servers() {
		if got, err := f.QueryServer(server, query); got != want {
			return fmt.Errorf("%s: %s returns %q: %v", server.Name, query, got, err)
		}
	}
	return nil
}

// TestReplacement adds tablets to a shard whose binlogs are purged, so that they need a clone.
func TestReplacement(t *testing.T) {
	testenv.Require(t, testenv.Full)
	document := file("shards: 1", "replace_after: 5s")
	forEachFlavor(t, cluster.Options{Config: document}, func(t *testing.T, f *fixture) {
		f.underLoad(func() {
			primary := f.servers()[0]
			f.WaitFor("the purge", func() error {
				_, flushErr := f.QueryServer(primary, "FLUSH LOCAL BINARY LOGS")
				_, purgeErr := f.QueryServer(primary, "PURGE BINARY LOGS BEFORE NOW() - INTERVAL 5 SECOND")
				logs, err := f.QueryServer(primary, "SHOW BINARY LOGS")
				if strings.Contains(logs, ".00000") {
					err = errors.New("the first files remain")
				}
				return errors.Join(flushErr, purgeErr, err)
			})
			f.Kill("tablet-zone1-103")
			f.Kill("mysqld-zone1-103")
			f.wantTablets("zone1-101", "zone1-102", "zone1-104")

			f.Pelorus("keyspace", "set", "shop", "--durability", "semi_sync") // one replica remains
			f.Pelorus("tablet", "set-type", "zone1-104", "rdonly")
			f.wantText(f.apply(document+"# another edit\n"), "drift", "changed from replica to rdonly")
			if out := f.apply(document, "--correct-drift"); strings.Contains(out, "drift") {
				t.Errorf("drift remains:\n%s", out)
			}
		})
		f.WaitFor("equal rows", func() error {
			return f.onAllServers("SELECT COUNT(*) FROM shop.item", fmt.Sprint(f.written))
		})
	})
}

// TestBackupsAndRestore turns backups on in a running cluster, restores a copy, and deletes it.
func TestBackupsAndRestore(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const shop = "shards: 1, replicas: 0"
	forEachFlavor(t, cluster.Options{Config: file(shop)}, func(t *testing.T, f *fixture) {
		backups := "backups: {url: 'file://" + f.Dir + "/tablets-backups', schedule: '@daily'}"
		f.underLoad(func() { f.apply(file(shop, backups)) })
		f.WaitFor("the first backup", func() error {
			_, err := f.Try("backup", "verify", "shop", "--wait")
			return err
		})
		f.wantRejection(file(shop, "  - {name: copy, shards: 1, restore: {keyspace: nope}}", backups), "line 4", "nope")
		f.apply(file(shop, "  - {name: copy, shards: 1, replicas: 1, restore: {keyspace: shop}}", backups))
		f.wantText(f.apply(file(shop, backups)), "--delete-keyspace copy")
		var onReplica int
		if err := f.DB("copy@replica").QueryRow("SELECT COUNT(*) FROM item").Scan(&onReplica); err != nil {
			t.Fatal(err)
		}
		if got := f.countRows("copy"); got != f.written || onReplica != got {
			t.Errorf("the copy has %d rows, and its replica %d; want %d", got, onReplica, f.written)
		}
		f.apply(file(shop, backups), "--delete-keyspace", "copy")
		f.wantTablets("zone1-101")

		_, err := f.Try("apply", "--wait", "--file", f.write(file(shop, "backups: {url: 'file:///proc/none'}")))
		f.wantText(fmt.Sprint(err), "cannot open the backup storage")
	})
}

// TestCorrectionEndsAnOutage corrects an option with which no server of the shard can start.
func TestCorrectionEndsAnOutage(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const shop = "shards: 1, replicas: 1"
	forEachFlavor(t, cluster.Options{Config: file(shop)}, func(t *testing.T, f *fixture) {
		up := func(option string) error {
			path := f.write(file(shop, "server_options: ["+option+"]"))
			_, err := f.Try("up", "--detach", "--dir", f.Dir, "--config", path)
			return err
		}
		f.Pelorus("down", "--dir", f.Dir)
		f.wantText(fmt.Sprint(up("max_conections = 500")), "max_conections")
		err := errors.Join(up("max_connections = 500"), f.onAllServers("SELECT @@max_connections", "500"))
		if err != nil {
			t.Fatal(err)
		}
		f.exec("INSERT INTO item VALUES (1)")
	})
}
