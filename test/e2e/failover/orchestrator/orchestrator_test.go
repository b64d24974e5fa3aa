// Package orchestrator tests automatic recovery on real clusters. Any surviving control node must
// replace a dead primary and record the reason. No recovery may run on a healthy shard or against
// the operator's policy.
//
// Write downtime is measured in test/fault.
package orchestrator

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

const keyspace, shard = "shop", "-"

const config = `
controls: 2
keyspaces:
  - name: shop
    shards: ["-"]
    replicas: 2
`

// observeDuration is how long a healthy cluster is watched under load.
const observeDuration = 5 * time.Second

// fixture is a cluster under load, with access to its topology and workflow journal.
type fixture struct {
	*cluster.Cluster
	t       *testing.T
	topo    *topo.Topo
	journal *run.Journal
	db      *sql.DB
	load    *workload.Workload
}

// TestOrchestrator runs a sequence of failures against one cluster per flavor.
func TestOrchestrator(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newFixture(t, flavor)
			for _, scenario := range []struct {
				name string
				run  func(*fixture)
			}{
				{"healthy", healthy},
				{"observe mode", observeMode},
				{"server killed", serverKilled},
				{"processes killed with the control node", processesKilled},
				{"host paused", hostPaused},
				{"errant transaction on a replica", errantTransaction},
			} {
				t.Run(scenario.name, func(t *testing.T) {
					sub := *fx
					sub.t, sub.Cluster = t, fx.For(t)
					scenario.run(&sub)
				})
			}
			fx.load.Stop()
			v, err := fx.load.Check(t.Context(), fx.db)
			if err != nil || len(v.Lost) > 0 || len(v.Unexpected) > 0 {
				t.Errorf("history check: %+v, %v", v, err)
			}
			t.Logf("%d rows checked", v.Checked)
		})
	}
}

func newFixture(t *testing.T, flavor string) *fixture {
	fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config})}
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	store, err := etcd.Open(etcd.Config{
		Endpoints: []string{fmt.Sprintf("http://127.0.0.1:%d", fx.process(devcluster.RoleTopo).Port)}, Logger: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	fx.topo = topo.New(store).WithLogger(log)
	fx.journal = run.NewJournal(fx.topo, log)
	fx.db = fx.DB(keyspace)
	if _, err := fx.db.ExecContext(t.Context(), workload.DDL); err != nil {
		t.Fatal(err)
	}
	fx.load = workload.Start(t, fx.db, 1)
	return fx
}

// process returns the first process with the given role.
func (fx *fixture) process(role string) devcluster.Process {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Role == role {
			return p
		}
	}
	fx.t.Fatalf("the cluster has no %s", role)
	return devcluster.Process{}
}

// primary returns the primary named in the shard record.
func (fx *fixture) primary() string {
	fx.t.Helper()
	rec, _, err := fx.topo.Shard(fx.t.Context(), keyspace, shard)
	if err != nil {
		fx.t.Fatal(err)
	}
	return rec.GetPrimary()
}

// recoveries returns the recoveries in the journal, except the excluded IDs. If states are given,
// it returns only recoveries in those states.
func (fx *fixture) recoveries(exclude []string, states ...workflowv1.State) ([]*workflowv1.Workflow, error) {
	all, err := fx.journal.List(fx.t.Context(), run.Filter{Keyspace: keyspace, Finished: true})
	return slices.DeleteFunc(all, func(r *workflowv1.Workflow) bool {
		return slices.Contains(exclude, r.GetId()) || !r.GetSpec().MessageIs(&orchv1.RecoverySpec{}) ||
			len(states) > 0 && !slices.Contains(states, r.GetState())
	}), err
}

// recoveryIDs returns the IDs of all recoveries so far.
func (fx *fixture) recoveryIDs() []string {
	fx.t.Helper()
	all, err := fx.recoveries(nil)
	if err != nil {
		fx.t.Fatal(err)
	}
	var ids []string
	for _, r := range all {
		ids = append(ids, r.GetId())
	}
	return ids
}

// waitFailover waits until an emergency reparent has replaced the primary and writes have resumed.
// It checks that the recorded evidence names one of the causes.
func (fx *fixture) waitFailover(old string, before []string, causes ...string) {
	fx.t.Helper()
	var done *workflowv1.Workflow
	fx.WaitFor("an emergency reparent", func() error {
		list, err := fx.recoveries(before)
		for _, r := range list {
			if r.GetKind() == "emergency_reparent" && r.GetState() == workflowv1.State_STATE_DONE {
				done = r
				return err
			}
		}
		return errors.Join(err, fmt.Errorf("the journal has %s", formatWorkflows(list)))
	})
	if now := fx.primary(); now == old {
		fx.t.Errorf("%s is still primary", old)
	}
	e := done.GetEvidence()
	if !slices.Contains(causes, e.GetProblem()) || len(e.GetObservations()) == 0 || e.GetDecision() == "" ||
		e.GetScope() != keyspace+"/"+shard {
		fx.t.Errorf("the evidence: %v; want one of %v", e, causes)
	}
	if list := fx.Pelorus("workflow", "list", "--all"); !strings.Contains(list, done.GetId()) {
		fx.t.Errorf("the list lacks %s:\n%s", done.GetId(), list)
	}
	if err := fx.load.WaitProgress(20, time.Minute); err != nil {
		fx.t.Error(err)
	}
	fx.t.Logf("%s for %s took %s", done.GetKind(), e.GetProblem(),
		done.GetUpdatedAt().AsTime().Sub(done.GetCreatedAt().AsTime()).Round(time.Millisecond))
}

// waitHealthy waits until all tablets are healthy and no recovery is in progress.
func (fx *fixture) waitHealthy() {
	fx.t.Helper()
	fx.WaitFor("a healthy cluster", func() error {
		open, err := fx.recoveries(nil, workflowv1.State_STATE_PENDING, workflowv1.State_STATE_RUNNING,
			workflowv1.State_STATE_UNDOING, workflowv1.State_STATE_WAITING)
		if err != nil || len(open) > 0 {
			return errors.Join(err, fmt.Errorf("in progress: %s", formatWorkflows(open)))
		}
		res, err := controlv1connect.NewClusterServiceClient(http.DefaultClient, "http://"+fx.Control).GetStatus(
			fx.t.Context(), connect.NewRequest(&controlv1.GetStatusRequest{}))
		if err != nil {
			return err
		}
		for _, k := range res.Msg.GetKeyspaces() {
			for _, s := range k.GetShards() {
				if s.GetHealth() != controlv1.Health_HEALTH_OK {
					return fmt.Errorf("%s: %v", s.GetHealth(), s.GetReasons())
				}
			}
		}
		return nil
	})
}

func formatWorkflows(list []*workflowv1.Workflow) string {
	var out []string
	for _, r := range list {
		out = append(out, fmt.Sprintf("%s %s: %s %s", r.GetId(), workflow.StateName(r.GetState()), r.GetTitle(),
			r.GetOperation().GetError()))
	}
	return "[" + strings.Join(out, "; ") + "]"
}

// healthy checks that no recovery is started or declined in a healthy cluster under load.
func healthy(fx *fixture) {
	fx.waitHealthy()
	before := fx.recoveryIDs()
	<-time.After(observeDuration)
	list, err := fx.recoveries(before)
	if err != nil || len(list) > 0 {
		fx.t.Errorf("recoveries of a healthy cluster: %s, %v", formatWorkflows(list), err)
	}
}

// observeMode checks that a recovery is recorded but not run in observe mode.
func observeMode(fx *fixture) {
	observe := func(on bool) {
		fx.t.Helper()
		err := fx.topo.UpdatePolicy(fx.t.Context(), func(p *orchv1.Policy) error {
			p.Modes = []*orchv1.Mode{{Observe: &on, By: proto.String("the test")}}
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
	if err := fx.load.WaitProgress(20, time.Minute); err != nil {
		fx.t.Error(err)
	}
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
	before, old := fx.recoveryIDs(), fx.primary()
	owner := orch.Owner([]string{"control-1", "control-2"}, keyspace+"/"+shard)
	fx.Kill(owner)
	fx.Kill("tablet-" + old)
	fx.Kill("mysqld-" + old)
	if owner == fx.process(devcluster.RoleControl).Name {
		fx.Control = fx.otherControlAddr(owner)
	}
	fx.waitFailover(old, before, "primary_processes_dead", "primary_server_dead", "primary_host_dead")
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
