package failover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestRecovery covers the recoveries that do not wait for a lease to expire, on one cluster per
// flavor. No acknowledged write may be lost.
func TestRecovery(t *testing.T) {
	forFlavors(t, servers.FlavorsOr(servers.MySQL), options{controls: 2}, func(fx *fixture) {
		fx.step("missing status fields", missingStatusFields)
		fx.startWorkload()
		fx.step("healthy", healthy)
		fx.step("errant transaction", errantTransaction)
		fx.step("planned reparent", plannedReparent)
		fx.step("observe mode", observeMode)
		fx.step("server killed", serverKilled)
		fx.checkHistory()
	})
}

// TestFailoverWithoutAgent covers failures that the primary's agent cannot report, with two control
// nodes. No acknowledged write may be lost.
func TestFailoverWithoutAgent(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{controls: 2, shortLease: true}, func(fx *fixture) {
		fx.startWorkload()
		fx.step("processes killed with the control node", processesKilled)
		fx.step("host paused", hostPaused)
		fx.checkHistory()
	})
}

// plannedReparent promotes a replica under load.
func plannedReparent(fx *fixture) {
	fx.waitHealthy()
	want := fx.replica()
	fx.Pelorus("reparent", "planned", keyspace+"/"+shard, "--new-primary", want)
	if got := fx.primary(); got != want {
		fx.t.Errorf("%s is primary, want %s", got, want)
	}
	fx.waitWrites(20)
	fx.waitHealthy()
}

// healthy checks that no recovery is started or declined in a healthy cluster under load.
func healthy(fx *fixture) {
	testenv.Require(fx.t, testenv.Full)
	fx.waitHealthy()
	before := fx.recoveryIDs()
	fx.waitWrites(5 * workload.Rate)
	list, err := fx.recoveries(before)
	if err != nil || len(list) > 0 {
		fx.t.Errorf("recoveries of a healthy cluster: %s, %v", formatWorkflows(list), err)
	}
}

// observeMode checks that a recovery is recorded but not run in observe mode.
func observeMode(fx *fixture) {
	testenv.Require(fx.t, testenv.Full)
	observe := func(on bool) {
		fx.t.Helper()
		err := fx.topo.UpdatePolicy(fx.t.Context(), func(p *orchv1.Policy) error {
			p.Modes = []*orchv1.Mode{{Observe: &on, By: new("the test")}}
			return nil
		})
		if err != nil {
			fx.t.Fatal(err)
		}
	}
	before, old := fx.recoveryIDs(), fx.primary()
	observe(true)
	fx.Pelorus("tablet", "stop", old, "--force", "--fast") // a killed server could restart before its replicas notice
	fx.WaitFor("a declined recovery", func() error {
		list, err := fx.recoveries(before)
		for _, r := range list {
			if r.GetState() == workflowv1.State_STATE_DECLINED && strings.HasPrefix(r.GetEvidence().GetDecision(),
				"the cluster is in observe mode (set by the test)") {
				return err
			}
		}
		return errors.Join(err, fmt.Errorf("the journal has %s", formatWorkflows(list)))
	})
	fx.Pelorus("tablet", "start", old)
	fx.waitWrites(20)
	list, err := fx.recoveries(before)
	if list = slices.DeleteFunc(list, func(r *workflowv1.Workflow) bool {
		return r.GetState() == workflowv1.State_STATE_DECLINED
	}); err != nil || len(list) > 0 {
		fx.t.Errorf("started in observe mode: %s, %v", formatWorkflows(list), err)
	}
	if now := fx.primary(); now != old {
		fx.t.Errorf("%s has taken over from %s", now, old)
	}
	observe(false)
	fx.waitHealthy()
}

// serverKilled kills the primary's server, and the surviving agent reports it. A small server may
// restart before its replicas notice, so it is killed repeatedly until the failover.
func serverKilled(fx *fixture) {
	fx.waitHealthy()
	before, old := fx.recoveryIDs(), fx.primary()
	fx.Kill("mysqld-" + old)
	fx.WaitFor("a new primary", func() error {
		if pid, ok := fx.Running()["mysqld-"+old]; ok {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return err
			}
		}
		rec, _, err := fx.topo.Shard(fx.t.Context(), keyspace, shard)
		if err == nil && rec.GetPrimary() == old {
			err = fmt.Errorf("%s is still primary", old)
		}
		return err
	})
	fx.waitFailover(old, before, "primary_server_dead")
}

// processesKilled kills the primary's agent and server together with the control node that owns the
// shard. The other control node must take over.
func processesKilled(fx *fixture) {
	fx.waitHealthy()
	fx.waitWrites(3 * workload.Rate) // the control nodes need two reports with semi-sync
	before, old := fx.recoveryIDs(), fx.primary()
	owner := orch.Owner([]string{"control-1", "control-2"}, keyspace+"/"+shard)
	fx.Kill(owner)
	fx.Kill("tablet-" + old)
	fx.Kill("mysqld-" + old)
	if owner == fx.process(devcluster.RoleControl).Name {
		fx.Control = fx.otherControlAddr(owner)
	}
	fx.waitFailover(old, before, "primary_processes_dead", "primary_server_dead", "primary_host_dead")
	if loss, err := fx.topo.LastLoss(fx.t.Context(), keyspace); loss != topo.NoLoss {
		fx.t.Errorf("a failover under semi-sync has recorded the loss %q: %v", loss, err)
	}
	fx.Up()
}

// otherControlAddr returns the address of a control node other than the named one.
func (fx *fixture) otherControlAddr(name string) string {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleControl && p.Name != name {
			return fmt.Sprintf("127.0.0.1:%d", p.Port)
		}
	}
	fx.t.Fatalf("no control node other than %s", name)
	return ""
}

// hostPaused pauses the primary's agent and server until another tablet is promoted. After
// resuming, the tablet must become a replica.
func hostPaused(fx *fixture) {
	fx.waitHealthy()
	before, old := fx.recoveryIDs(), fx.primary()
	running := fx.Running()
	signal := func(sig syscall.Signal) {
		fx.t.Helper()
		for _, name := range []string{"tablet-" + old, "mysqld-" + old} {
			if err := syscall.Kill(running[name], sig); err != nil {
				fx.t.Errorf("%v for %s: %v", sig, name, err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	func() {
		defer signal(syscall.SIGCONT)
		fx.waitFailover(old, before, "primary_host_dead")
	}()
	fx.WaitFor(old+" to become a replica", func() error {
		rec, _, err := fx.topo.TabletByAlias(fx.t.Context(), old)
		if err == nil && rec.GetType().String() != "TABLET_TYPE_REPLICA" {
			err = fmt.Errorf("it is %s", rec.GetType())
		}
		return err
	})
}
