package binlog

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const accounts = 40

// TestReplica is the common case: a replica starts from a dump under load, and follows transfers.
func TestReplica(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}})
			fx.createBank()
			load := fx.startTransfers()
			load.await(fx)
			fx.replica = follower.Start(t, flavor, "")
			fx.must(fx.replica.LoadDump(t.Context(), follower.Source{Addr: fx.Gateway, User: "root"}, keyspace))
			journal := fx.replica.OpenJournal()
			fx.replica.Follow(fx.source(0))
			load.await(fx)
			fx.exec("ALTER TABLE account ADD note VARCHAR(20)")
			load.await(fx)
			load.stop()
			fx.awaitReplica()
			fx.wantWholeTransfers(journal)

			// Nothing else is written, so only a round can show that the other shard is idle.
			fx.exec("BEGIN", "UPDATE account SET note = 'last' WHERE id = 1", "COMMIT")
			fx.awaitReplica()
		})
	}
}

// TestDumpLoadsThroughGateway checks that the GTIDs in a default dump do not keep it from loading.
func TestDumpLoadsThroughGateway(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := start(t, options{Options: cluster.Options{Flavor: servers.MySQL}}).withReplica()
	fx.createBank()
	text, err := fx.dump(fx.replica.Tool("dump"), fx.Gateway, "--single-transaction "+keyspace)
	fx.must(err)
	if !bytes.Contains(text, []byte("GTID_PURGED")) {
		t.Fatalf("the dump has no GTIDs:\n%.2000s", text)
	}
	fx.exec("DELETE FROM account")
	host, port, err := net.SplitHostPort(fx.Gateway)
	fx.must(err)
	load := exec.CommandContext(t.Context(), fx.replica.Tool(""), "--no-defaults", "-uroot", "-h", host, "-P", port,
		keyspace)
	load.Stdin = bytes.NewReader(text)
	if out, err := load.CombinedOutput(); err != nil {
		t.Fatalf("load the dump: %v: %s", err, out)
	}
	fx.awaitReplica()
	var rows int
	fx.must(fx.replica.DB.QueryRowContext(t.Context(), "SELECT COUNT(*) FROM shop.account").Scan(&rows))
	if rows != accounts {
		t.Errorf("the replica has %d accounts, want %d", rows, accounts)
	}
}

// TestChangesOfTopology keeps one replica following through all that moves rows or processes.
func TestChangesOfTopology(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := options{Options: cluster.Options{Flavor: flavor}, gateways: 2, controls: 2, replicas: 2}
			fx := start(t, o).withReplica()
			fx.createBank()
			fx.exec("CREATE DATABASE tenant", "CREATE TABLE tenant.item (id INT PRIMARY KEY AUTO_INCREMENT)",
				"INSERT INTO tenant.item VALUES (), ()")
			fx.awaitReplica("tenant")
			journal := fx.replica.OpenJournal()
			load := fx.startTransfers()
			for _, step := range []struct {
				name string
				run  func(fixture)
			}{
				{"planned reparent", func(fx fixture) { fx.Pelorus("reparent", "planned", "shop/-80") }},
				{"crash of a primary", func(fx fixture) { fx.killPrimary("-80") }},
				{"crash of each control node", func(fx fixture) {
					for _, name := range []string{"control-1", "control-2"} {
						fx.Kill(name)
						load.await(fx)
						fx.Pelorus("local", "restart", "--dir", fx.Dir, name)
					}
				}},
				{"crash of the gateway", func(fx fixture) {
					fx.Kill("gateway-1")
					fx.replica.Follow(fx.source(1))
					fx.Pelorus("local", "restart", "--dir", fx.Dir, "gateway-1")
				}},
				{"change of placement", func(fx fixture) { fx.exec("ALTER TABLE log SHARD BY (txn)") }},
				{"move of a database", fixture.moveTenant},
				{"split, reversal and split", func(fx fixture) {
					fx.Pelorus("local", "add-shards", "--dir", fx.Dir, "--replicas", "0", keyspace, "80-c0,c0-")
					fx.Pelorus("reshard", "create", "--wait", "--source-shards=80-",
						"--target-shards=80-c0,c0-", "shop.split")
					commands := []string{"switch-traffic", "reverse-traffic", "switch-traffic", "complete"}
					for _, command := range commands {
						fx.Pelorus("reshard", command, "--wait", "shop.split")
						load.await(fx)
					}
					fx.Pelorus("local", "remove-shards", "--dir", fx.Dir, "--force", keyspace, "80-")
				}},
			} {
				passed := fx.run(step.name, func(fx fixture) {
					step.run(fx)
					load.await(fx)
					defer load.pause()()
					bank.WaitResolved(fx.Cluster)
					fx.exec("INSERT INTO tenant.item VALUES ()")
					fx.awaitReplica("tenant")
					fx.wantWholeTransfers(journal)
				})
				if !passed {
					return
				}
			}
		})
	}
}

// TestCoordinatorInAnotherKeyspace has transactions whose decisions are in none of the merged logs.
func TestCoordinatorInAnotherKeyspace(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{
				Options:       cluster.Options{Flavor: flavor},
				moreKeyspaces: "  - {name: side, shards: ['-'], replicas: 0}\n",
			}).withReplica()
			fx.createBank()
			fx.exec("CREATE TABLE side.audit (id INT AUTO_INCREMENT PRIMARY KEY)")
			fx.awaitReplica()
			journal := fx.replica.OpenJournal()
			const elsewhere = "INSERT INTO side.audit VALUES ()"
			const from, to = "UPDATE account SET balance = balance - 1 WHERE id = 1",
				"UPDATE account SET balance = balance + 1 WHERE id = 4"
			fx.exec("BEGIN", elsewhere, from, to, "COMMIT")
			fx.exec("BEGIN", from, elsewhere, to, "COMMIT")
			fx.exec("BEGIN", elsewhere, from, "UPDATE account SET balance = balance + 1 WHERE id = 2", "COMMIT")
			fx.awaitReplica()
			if transfers := fx.wantWholeTransfers(journal); transfers != 3 {
				t.Errorf("the replica has applied %d transfers, want 3", transfers)
			}
		})
	}
}

// TestReshardDuringOutage has the log fall behind two cutovers, because its storage is unavailable.
func TestReshardDuringOutage(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			storage := filepath.Join(t.TempDir(), "log")
			fx := start(t, options{
				Options: cluster.Options{Flavor: flavor}, enable: []string{"--storage-url", "file://" + storage},
			}).withReplica()
			fx.createBank()
			fx.Pelorus("local", "add-shards", "--dir", fx.Dir, "--replicas", "0", keyspace, "-")
			fx.Pelorus("reshard", "create", "--wait", "--source-shards=-80,80-", "--target-shards=-", "shop.merge")
			fx.awaitReplica()
			journal := fx.replica.OpenJournal()
			load := fx.startTransfers()

			fx.must(os.Rename(storage, storage+".away"))
			for _, command := range []string{"switch-traffic", "reverse-traffic", "cancel"} {
				load.await(fx)
				fx.Pelorus("reshard", command, "--wait", "shop.merge")
			}
			remove := []string{"local", "remove-shards", "--dir", fx.Dir, "--force", keyspace, "-"}
			out, err := fx.Try(remove...)
			if !strings.Contains(fmt.Sprint(out, err), "merged binlog has not caught up") {
				t.Fatalf("the removal of a shard that the log has not read: %s %v", out, err)
			}
			fx.must(os.Rename(storage+".away", storage))
			load.stop()
			fx.awaitReplica()
			fx.wantWholeTransfers(journal)
			fx.Pelorus(remove...)
		})
	}
}

// createBank creates the tables of bank.Transfer. Accounts 1 to 3 are on -80, and 4 is on 80-.
func (fx fixture) createBank() {
	fx.t.Helper()
	fx.exec("CREATE TABLE account (id INT PRIMARY KEY, balance INT NOT NULL) SHARD BY (id)",
		"CREATE TABLE log (account INT NOT NULL, txn VARCHAR(40) NOT NULL, side INT NOT NULL, amount INT NOT NULL, "+
			"at DATETIME(6) NOT NULL, PRIMARY KEY (account, txn, side)) SHARD BY (account)")
	fx.fill("account", accounts, "#, 1000")
}

// wantWholeTransfers requires that the replica has applied further transfers, each in one commit.
func (fx fixture) wantWholeTransfers(journal *follower.Journal) (transfers int) {
	fx.t.Helper()
	commits, err := journal.Read(fx.t.Context())
	fx.must(err)
	transfers, err = follower.CheckBalances(commits, keyspace, "account")
	fx.must(err)
	if transfers == 0 {
		fx.t.Fatal("the replica has applied no transfer")
	}
	return transfers
}

func (fx fixture) killPrimary(shard string) {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Role != "mysqld" || p.Shard != shard {
			continue
		}
		if readOnly, _ := fx.QueryServer(p, "SELECT @@read_only + 0"); strings.TrimSpace(readOnly) == "0" {
			fx.Kill(p.Name)
			return
		}
	}
	fx.t.Fatalf("shard %s has no writable server", shard)
}

// moveTenant moves the database to both shards in turn, one of which has it already.
func (fx fixture) moveTenant() {
	moves := 0
	for _, shard := range bank.Shards() {
		if _, err := fx.Try("database", "move", "tenant", "--to-shard="+shard, "--wait"); err == nil {
			moves++
		}
		fx.exec("INSERT INTO tenant.item VALUES ()")
	}
	if moves == 0 {
		fx.t.Fatal("the database has not moved")
	}
}

// transfers is a set of clients that move money among the accounts through all gateways.
type transfers struct {
	commits atomic.Int64
	active  sync.RWMutex
	stop    func()
}

func (fx fixture) startTransfers() *transfers {
	const clients = 4
	ctx, cancel := context.WithCancel(fx.t.Context())
	var running sync.WaitGroup
	l := &transfers{stop: func() {
		cancel()
		running.Wait()
	}}
	fx.t.Cleanup(l.stop)
	for client := range clients {
		rng := testenv.Rand(fx.t, "transfers", client)
		db := fx.gateways[client%len(fx.gateways)]
		running.Go(func() {
			for n := 0; retry.Sleep(ctx, 10*time.Millisecond) == nil; n++ {
				l.active.RLock()
				// Faults make some fail. The comparison with the replica covers any outcome.
				id := fmt.Sprint(client, "-", n)
				if bank.Transfer(fx.t.Context(), db, id, 1+rng.IntN(accounts), 1+rng.IntN(accounts), 1) == nil {
					l.commits.Add(1)
				}
				l.active.RUnlock()
			}
		})
	}
	return l
}

// await waits until more transfers have committed.
func (l *transfers) await(fx fixture) {
	fx.t.Helper()
	goal := l.commits.Load() + 100
	fx.WaitFor("more transfers", func() error {
		if missing := goal - l.commits.Load(); missing > 0 {
			return fmt.Errorf("%d are missing", missing)
		}
		return nil
	})
}

func (l *transfers) pause() (resume func()) {
	l.active.Lock()
	return l.active.Unlock
}
