package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRestoreBeforeDrop takes an encrypted backup under cross-shard transfers, and restores the
// keyspace and one table next to the live ones as they were before a DROP TABLE.
func TestRestoreBeforeDrop(t *testing.T) {
	eachFlavor(t, func(t *testing.T, flavor string) {
		dir := servers.TempDir(t)
		key := filepath.Join(dir, "key")
		must(t, storage.GenerateKey(key))
		f := on(t, bank.StartCluster(t, bank.Options{
			Flavor: flavor, Args: []string{"--backup-url", "file://" + dir + "/store", "--backup-key-file", key},
		}))
		db := f.DB(bank.Keyspace)
		load := bank.StartLoad(t, db)
		load.WaitProgress(f.Cluster)
		f.backUp(bank.Keyspace)
		load.WaitProgress(f.Cluster)
		load.Stop()
		// On MariaDB, the archive dates a transaction by its arrival. One shard's last transfer
		// could otherwise arrive after the other's DROP, and so lie beyond the restore point.
		f.awaitRestorable(bank.Keyspace)
		dropped := time.Now()
		f.exec(db, "DROP TABLE log", "UPDATE account SET balance = 0")

		found := f.find(bank.Keyspace, "drop table")
		if len(found) != len(bank.Shards()) {
			t.Fatalf("found %v, want the statement on each shard", found)
		}
		f.fails("backup restore bank --into bank", "never overwrites")
		f.fails("backup restore bank --into old --to-time 2020-01-01T00:00:00Z", "out of range", "restorable from")
		f.restore(bank.Keyspace, "old", "--before", found[1].GetGtid()) // the later of the two
		load.AuditRestored(t, f.Cluster, "old", dropped, dropped)

		if testenv.AtLeast(testenv.Full) {
			f.run("backup restore bank --table account --into-table account_old --wait --before", found[1].GetGtid())
			f.expect(bank.Keyspace, "SELECT SUM(balance) FROM account_old", fmt.Sprint(bank.TotalBalance))
		}

		f.exec(f.DB("old"), "UPDATE account SET balance = 7")
		f.expect(bank.Keyspace, "SELECT SUM(balance) FROM account", "0")
		for _, path := range files(t, dir+"/store", "") {
			if data, err := os.ReadFile(path); err == nil && !bytes.HasPrefix(data, []byte("age-encryption.org/")) {
				t.Errorf("%s is not encrypted", path)
			}
		}
	})
}

// TestDisaster runs transfers through a failover and a reshard, destroys the cluster, and restores
// it from the storage alone to random instants.
func TestDisaster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		url := "file://" + servers.TempDir(t)
		f := on(t, bank.StartCluster(t, bank.Options{Flavor: flavor, Replicas: 1, Args: []string{"--backup-url", url}}))
		f.exec(f.DB(bank.Keyspace), "CREATE USER teller IDENTIFIED BY 'secret'", "GRANT SELECT ON bank.* TO teller")
		load := bank.StartLoad(t, f.DB(bank.Keyspace))
		load.WaitProgress(f.Cluster)
		for _, base := range f.backUp(bank.Keyspace).GetManifest().GetBases() {
			if base.GetTablet() == f.primary(bank.Keyspace, base.GetShard().GetName()) {
				t.Errorf("the primary %s was copied although it has a replica", base.GetTablet())
			}
		}
		// Each phase gets its share of the instants.
		bounds := []time.Time{time.Now()}
		old := f.primary(bank.Keyspace, "80-")
		f.Kill("tablet-" + old)
		f.Kill("mysqld-" + old)
		// The orchestrator may start the failover first, and the command is then refused.
		_, refusal := f.Try("reparent", "emergency", "bank/80-")
		f.WaitFor("a new primary", func() error {
			if f.primary(bank.Keyspace, "80-") == old {
				return fmt.Errorf("%s is still primary; the command gave: %v", old, refusal)
			}
			return nil
		})
		f.run("local restart --dir " + f.Dir + " tablet-" + old)
		load.WaitProgress(f.Cluster)
		bounds = append(bounds, time.Now())
		f.run("local add-shards --replicas 0 --dir " + f.Dir + " bank -- -40,40-80")
		f.run("reshard create --wait --source-shards=-80 --target-shards=-40,40-80 bank.split")
		bounds = append(bounds, time.Now())
		f.run("reshard switch-traffic --wait bank.split")
		load.WaitProgress(f.Cluster)
		bounds = append(bounds, time.Now())
		f.run("reshard complete --wait bank.split")
		load.WaitProgress(f.Cluster)
		f.WaitFor("the new shards to be backed up", func() error {
			if all := f.list(bank.Keyspace).GetBackups(); len(all[len(all)-1].GetManifest().GetBases()) != 3 {
				return fmt.Errorf("backups: %v", all)
			}
			return nil
		})
		bounds = append(bounds, f.awaitRestorable(bank.Keyspace))
		if ranges := f.list(bank.Keyspace).GetRestorable(); len(ranges) != 1 {
			t.Errorf("the restorable times have gaps: %v", ranges)
		}
		oldPasswords, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
		must(t, err)
		f.destroy()
		load.Stop()

		rng := testenv.Rand(t)
		for i := range 10 {
			from, to := bounds[i%4], bounds[i%4+1]
			target := from.Add(time.Duration(rng.Int64N(int64(to.Sub(from)))))
			t.Run(fmt.Sprint("instant ", i), func(t *testing.T) {
				r, point := restoreCluster(t, flavor, url, "--to-time", rfc3339(target))
				t.Logf("the restore point is %s before the target", target.Sub(point))
				if point.After(target) {
					t.Errorf("the restore point %s is after the target %s", point, target)
				}
				load.AuditRestored(t, r.Cluster, bank.Keyspace, point, target.Add(time.Second))
			})
		}
		// The restored cluster has new passwords, and archives next to its predecessor.
		r, point := restoreCluster(t, flavor, url, "--backup-url", url)
		load.AuditRestored(t, r.Cluster, bank.Keyspace, point, time.Now())
		if point.Before(bounds[len(bounds)-1]) {
			t.Errorf("the latest restore point %s precedes the listed range", point)
		}
		conn, err := client.Dial(t.Context(), client.Config{Addr: r.Gateway, User: "teller", Password: "secret"})
		must(t, err)
		defer conn.Close()
		if _, err := conn.Exec(t.Context(), "DELETE FROM bank.log"); !strings.Contains(fmt.Sprint(err), "denied") {
			t.Errorf("the restored user's DELETE: %v", err)
		}
		for _, p := range r.Processes() {
			for _, login := range []credentials.Login{oldPasswords.DBA, oldPasswords.App} {
				if p.Role != "mysqld" {
					continue
				}
				if _, err := client.Dial(t.Context(), client.Config{
					Addr: fmt.Sprint("127.0.0.1:", p.Port), User: login.User, Password: login.On(p).Secret(),
				}); !errno.IsLoginDenied(err) {
					t.Errorf("login to %s with the old password of %s: %v", p.Name, login.User, err)
				}
			}
		}
		must(t, bank.Transfer(t.Context(), r.DB(bank.Keyspace), "after", 1, 4, 5))
		r.awaitRestorable(bank.Keyspace)
		others := r.run("backup list")
		if !strings.Contains(others, "--cluster") {
			t.Errorf("the destroyed cluster is not listed:\n%s", others)
		}
		r.fails("backup restore bank --into old --to-time "+rfc3339(bounds[0]), "out of range", "--cluster")
		r.Down()
		again, _ := restoreCluster(t, flavor, url)
		again.expect(bank.Keyspace, "SELECT COUNT(*) FROM log WHERE txn = 'after'", "2")
	})
}

// TestUnfinishedTransactions restores to just before a participant's commit, which the restore must
// finish, and to just before the decision, which it must roll back.
func TestUnfinishedTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		dir := servers.TempDir(t)
		f := on(t, bank.StartCluster(t, bank.Options{Flavor: flavor, Args: []string{"--backup-url", "file://" + dir}}))
		f.awaitRestorable(bank.Keyspace)                                         // so that the vschema is archived
		must(t, bank.Transfer(t.Context(), f.DB(bank.Keyspace), "one", 1, 4, 5)) // accounts on different shards
		f.awaitRestorable(bank.Keyspace)
		steps := lastCommit(t, dir)
		f.destroy()
		const state = "SELECT CONCAT(COUNT(*), ' ', (SELECT MAX(balance) FROM account)) FROM log"
		undecided, _ := restoreCluster(t, flavor, "file://"+dir, "--before", steps.participant)
		undecided.expect(bank.Keyspace, state, "0 1000")
		undecided.Down()

		// The disaster strikes before the participant's commit is archived.
		steps.truncate(t)
		r, _ := restoreCluster(t, flavor, "file://"+dir, "--backup-url", "file://"+dir)
		if origins := files(t, dir, "/origins/"); len(origins) != 1 {
			t.Errorf("the cluster cannot prune the archive of its predecessor; its origins are %q", origins)
		}
		// The commit by the restore must not hold back the cuts of the new archive.
		r.awaitRestorable(bank.Keyspace)
		if out := r.run("backup restore bank --into again --dry-run"); !strings.Contains(out, "peak disk") {
			t.Errorf("the dry run has no estimate:\n%s", out)
		}
		r.expect(bank.Keyspace, state, "2 1005")
		for _, shard := range bank.Shards() {
			if out := r.run("queries transaction list bank/" + shard); strings.Count(out, "\n") != 1 {
				t.Errorf("unresolved transactions:\n%s", out)
			}
		}
		if slices.Contains(strings.Fields(r.run("doctor")), "critical") {
			t.Error("doctor reports a problem")
		}
	})
}

// TestRestoreAmongUserChanges restores a cluster to a time between changes of users that follow
// each other faster than the snapshots of the topology.
func TestRestoreAmongUserChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, servers.TempDir(t), 0, "")
		db := s.DB("shop")
		s.exec(db, "CREATE USER dismissed, teller IDENTIFIED BY 'old'")
		s.awaitRestorable("shop")
		s.awaitRestorable("shop")

		s.exec(db, "DROP USER dismissed", "CREATE USER visitor", "ALTER USER teller IDENTIFIED BY 'current'")
		// The control node learns of a change at about the same moment as the client.
		const watchDelay = 100 * time.Millisecond
		must(t, retry.Sleep(t.Context(), watchDelay))
		target := time.Now()
		s.exec(db, "ALTER USER teller IDENTIFIED BY 'later'", "DROP USER visitor", "CREATE USER newcomer")
		s.awaitRestorable("shop")
		s.awaitRestorable("shop")
		s.destroy()

		r, _ := restoreCluster(t, flavor, "file://"+s.store, "--to-time", rfc3339(target))
		listed := r.run("user list")
		for name, want := range map[string]bool{"dismissed": false, "visitor": true, "newcomer": false} {
			if strings.Contains(listed, name) != want {
				t.Errorf("want the user %s to exist: %t\n%s", name, want, listed)
			}
		}
		conn, err := client.Dial(t.Context(), client.Config{Addr: r.Gateway, User: "teller", Password: "current"})
		must(t, err)
		must(t, conn.Close())
	})
}
