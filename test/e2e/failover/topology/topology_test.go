package topology

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const threeTablets = `{name: commerce, shards: ["-"], replicas: 2}`

// underLoad runs f during a write load and then fails over. No acknowledged write may be lost.
func (fx *fixture) underLoad(f func(progress func())) {
	fx.sql("commerce", workload.DDL)
	db := fx.DB("commerce")
	load := workload.Start(fx.t, db, 1)
	progress := func() {
		fx.t.Helper()
		fx.sql("commerce", "SELECT 1")
		fx.must(load.WaitProgress(20, time.Minute))
	}
	f(progress)
	fx.waitHealthy()
	fx.failOver()
	fx.must(load.WaitProgress(20, time.Minute))
	load.Stop()
	if v, err := load.Check(fx.t.Context(), db); err != nil || len(v.Lost)+len(v.Unexpected) > 0 {
		fx.t.Errorf("history check: %+v, %v", v, err)
	}
}

// TestImport loses etcd after a reparent and imports an export from before it.
func TestImport(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if flavor == servers.MySQL {
				testenv.Require(t, testenv.Full)
			}
			fx := newFixture(t, flavor, threeTablets)
			fx.underLoad(func(progress func()) {
				fx.Pelorus("queries", "rule", "set", "exported", "--user=u", "--block")
				fx.runbook(prepare)
				fx.Pelorus("queries", "rule", "set", "mirrored", "--user=u", "--block")
				if info, err := os.Stat(fx.export); err != nil || info.Mode().Perm() != 0o600 {
					t.Errorf("the export is %v, %v; want mode 0600", info, err)
				}
				fx.refused("in use", "cluster", "topo", "import", "--file", fx.export)
				fx.Pelorus("reparent", "planned", "commerce/-")
				primary := fx.primary("commerce")
				fx.wipe()
				fx.restart("control-1")
				if out := fx.runbook(diagnose); strings.Count(out, "pelorus cluster topo import") != 2 {
					t.Error("status and doctor must both name the next step")
				}
				fx.refused("lost its data", "cluster", "topo", "export", "--file", fx.export)
				progress()
				fx.runbook(importExport)
				fx.waitHealthy()
				if got := fx.primary("commerce"); got != primary {
					t.Errorf("the primary is %s, want %s", got, primary)
				}
				if out := fx.Pelorus("queries", "rule", "list"); !strings.Contains(out, "exported") ||
					!strings.Contains(out, "mirrored") {
					t.Errorf("a query rule was lost:\n%s", out)
				}
				fx.waitOutput("already imported", "cluster", "topo", "import", "--file", fx.export)
				fx.runbook(check)
			})
		})
	}
}

// TestServesBeyondLease deletes all keys of a running etcd and outlasts the primary's lease.
func TestServesBeyondLease(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := startFixture(t, cluster.Options{Config: "controls: 2\nkeyspaces: [" + threeTablets + "]", ShortLease: true})
	fx.underLoad(func(progress func()) {
		store, primary := fx.store(), fx.primary("commerce")
		lease, err := store.Get(t.Context(), "leases/commerce/-")
		fx.must(err)
		fx.runbook(prepare)
		kvs, _, err := store.List(t.Context(), "")
		fx.must(err)
		var ops []topo.Op
		for _, kv := range kvs {
			ops = append(ops, topo.Op{Key: kv.Key, Delete: true})
		}
		_, err = store.Txn(t.Context(), nil, ops)
		fx.must(err)
		fx.WaitFor("the lease to expire", func() error {
			if _, _, err := store.TimeToLive(t.Context(), lease.Lease); !errors.Is(err, topo.ErrNotFound) {
				return errors.Join(err, errors.New("the lease still exists"))
			}
			return nil
		})
		progress()
		fx.runbook(diagnose)
		fx.runbook(importExport)
		fx.waitHealthy()
		if got := fx.primary("commerce"); got != primary {
			t.Errorf("the primary is %s, want %s", got, primary)
		}
	})
}

// TestWithoutExport recovers the same processes from one loss after another.
func TestWithoutExport(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newFixture(t, flavor, threeTablets)
			fx.underLoad(func(progress func()) {
				for _, lose := range []func(){
					fx.restoreOvertaken,
					func() { fx.replaceEtcd(fx.snapshot); fx.waitOutput("topology_unverified", "status") },
					func() { fx.wipe(); progress(); fx.runbook(rebuild) },
					func() {
						primary := fx.primary("commerce")
						fx.wipe()
						fx.restart("tablet-" + primary)
						progress()
						fx.runbook(byShard)
					},
				} {
					if _, err := os.Stat(fx.snapshot); err != nil {
						fx.takeSnapshot()
					}
					fx.Pelorus("reparent", "planned", "commerce/-")
					primary := fx.primary("commerce")
					lose()
					fx.waitHealthy()
					if got := fx.primary("commerce"); got != primary {
						t.Errorf("the primary is %s, want %s", got, primary)
					}
					progress()
				}
			})
		})
	}
}

// restoreOvertaken restores the snapshot and raises its revision before any role can see it.
func (fx *fixture) restoreOvertaken() {
	signal := func(s syscall.Signal) {
		for name, pid := range fx.Running() {
			if name != "topo" && !strings.HasPrefix(name, "mysqld") {
				fx.must(syscall.Kill(pid, s))
			}
		}
	}
	store := fx.store()
	_, before, err := store.List(fx.t.Context(), "")
	fx.must(err)
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	fx.replaceEtcd(fx.snapshot)
	for revision := int64(0); revision < before+100; {
		revision, err = store.Txn(fx.t.Context(), nil, []topo.Op{{Key: "filler", Value: []byte{}}})
		fx.must(err)
	}
	signal(syscall.SIGCONT)
	fx.waitOutput("topology_unverified", "status")
}

// TestFormerPrimaryStartsFirst starts a primary that missed its own failover, on records from
// before that failover, while nothing that knows better is running.
func TestFormerPrimaryStartsFirst(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newFixture(t, flavor, `{name: commerce, shards: ["-"], replicas: 1, durability: none}`)
			fx.runbook(prepare)
			fx.takeSnapshot()
			old := fx.failOver()
			fx.sql("commerce", "CREATE TABLE later (id INT PRIMARY KEY)")
			current := fx.primary("commerce")
			for _, name := range []string{"control-1", "gateway-1", "tablet-" + current, "mysqld-" + current} {
				fx.Kill(name)
			}
			staysReadOnly := func() {
				t.Helper()
				if got, err := fx.onServer(old, "SELECT @@read_only + 0"); got != "1" {
					t.Fatalf("read_only on the former primary is %q, %v", got, err)
				}
			}

			fx.replaceEtcd(fx.snapshot)
			fx.restart("control-1", "tablet-"+old)
			fx.waitOutput("cannot be ruled out without "+current, "status")
			staysReadOnly()

			fx.wipe()
			fx.runbook(importExport)
			fx.waitOutput("have not reported: "+current, "doctor")
			fx.refused(current, "cluster", "topo", "resume")
			staysReadOnly()

			fx.restart("tablet-" + current)
			fx.waitHealthy()
			fx.restart("gateway-1")
			fx.sql("commerce", "INSERT INTO later VALUES (1)")
			staysReadOnly()

			// With the other tablet gone for good, the operator decides.
			fx.wipe()
			fx.Kill("tablet-" + old)
			fx.Kill("mysqld-" + old)
			fx.Kill("mysqld-" + current)
			fx.restart("tablet-" + current)
			fx.WaitFor("the report of "+current, func() error {
				if _, err := fx.Try("cluster", "topo", "resume"); err != nil && !strings.Contains(err.Error(), old) {
					return err
				}
				return nil
			})
			fx.refused(old, "cluster", "topo", "resume")
			fx.runbook(missing)
			fx.Pelorus("tablet", "delete", old, "--force")
			fx.waitHealthy()
			fx.sql("commerce", "INSERT INTO later VALUES (2)")
		})
	}
}

// TestForcedFailoverIsLost restores etcd to before a forced failover, and starts only the tablets
// that missed it. To them, this looks like a power loss after which one replica stays down.
func TestForcedFailoverIsLost(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := newFixture(t, servers.MySQL, threeTablets)
	old := fx.primary("commerce")
	var replicas []string
	for _, p := range fx.Processes() {
		if alias, isTablet := strings.CutPrefix(p.Name, "tablet-"); isTablet && alias != old {
			replicas = append(replicas, alias)
		}
	}
	successor, witness := replicas[0], replicas[1]
	kill := func(aliases ...string) {
		for _, alias := range aliases {
			fx.Kill("tablet-" + alias)
			fx.Kill("mysqld-" + alias)
		}
	}
	fx.Kill("gateway-1")
	kill(witness, old)
	fx.copyEtcd()
	fx.WaitFor("the forced failover", func() error {
		if fx.primary("commerce") == successor {
			return nil
		}
		// The command would wait for a replica that can acknowledge the successor's commits.
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		out, err := fx.Command(ctx, "reparent", "emergency", "commerce/-", "--force").CombinedOutput()
		return errors.Join(err, errors.New(string(out)))
	})
	fx.Kill("control-1")
	kill(successor)

	fx.replaceEtcd(fx.snapshot)
	fx.restart("tablet-"+witness, "tablet-"+old, "control-1")
	fx.WaitFor("the rebuild to wait for the successor", func() error {
		out, _ := fx.Try("doctor") // it fails while it has findings
		// An error means that the agent has not even started the server.
		if readOnly, _ := fx.onServer(old, "SELECT @@read_only + 0"); readOnly == "0" {
			t.Fatal("the former primary accepts writes")
		}
		if !strings.Contains(out, "have not reported: "+successor) {
			return errors.New(out)
		}
		return nil
	})
	fx.restart("tablet-"+successor, "gateway-1")
	fx.waitHealthy()
	if got := fx.primary("commerce"); got != successor {
		t.Errorf("the primary is %s, want %s", got, successor)
	}
}

// TestCutoverSurvives restores records from before a cutover. The source must stay closed to
// writes, and the workflow must continue from the cutover.
func TestCutoverSurvives(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newFixture(t, flavor,
				`{name: legacy, shards: ["-"], replicas: 0}, {name: commerce, shards: ["-"], replicas: 0}`)
			vschema := filepath.Join(t.TempDir(), "vschema.json")
			fx.must(os.WriteFile(vschema, []byte(`{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
				"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`), 0o600))
			fx.sql("legacy", "CREATE TABLE t (id INT PRIMARY KEY)")
			fx.sql("legacy", "INSERT INTO t (id) VALUES (1)")
			fx.Pelorus("database", "move-tables", "commerce.move", "--source", "legacy", "--tables", "t", "--wait")
			fx.takeSnapshot()
			fx.Pelorus("workflow", "switch-traffic", "commerce.move", "--wait")
			rules := fx.Pelorus("vschema", "routing-rules", "show")

			fx.Down() // only the tablets' files know of the cutover
			fx.must(os.RemoveAll(filepath.Join(fx.Dir, "topo")))
			fx.must(os.CopyFS(filepath.Join(fx.Dir, "topo"), os.DirFS(fx.snapshot)))
			fx.Up()
			if got := fx.Pelorus("vschema", "routing-rules", "show"); got != rules {
				t.Errorf("the routing rules are %s, want %s", got, rules)
			}
			fx.sql("legacy", "INSERT INTO t (id) VALUES (2)")
			if _, err := fx.Try("workflow", "cancel", "commerce.move", "--wait"); err == nil {
				t.Fatal("the workflow was canceled after its cutover")
			}
			fx.Pelorus("workflow", "complete", "commerce.move", "--wait")

			fx.runbook(prepare) // it lacks even the target shards
			source := fx.primary("commerce")
			fx.Pelorus("vschema", "apply", "commerce", "--file", vschema)
			fx.Pelorus("local", "add-shards", "commerce", "-80,80-", "--replicas", "0", "--dir", fx.Dir)
			fx.Pelorus("reshard", "create", "commerce.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			fx.Pelorus("reshard", "switch-traffic", "commerce.split", "--wait")
			fx.wipe()
			fx.sql("commerce", "INSERT INTO t (id) VALUES (3)")
			fx.runbook(importExport)
			fx.waitHealthy()
			fx.sql("commerce", "INSERT INTO t (id) VALUES (4)")
			if rec, _, err := fx.store().Shard(t.Context(), "commerce", "-"); err != nil || rec.GetServing() {
				t.Fatalf("the source shard is %v, %v", rec, err)
			}
			fx.Pelorus("reshard", "reverse-traffic", "commerce.split", "--wait")
			if got, err := fx.onServer(source, "SELECT SUM(id) FROM commerce.t"); got != "10" {
				t.Errorf("the sum of the IDs is %s, %v; want 10", got, err)
			}
		})
	}
}
