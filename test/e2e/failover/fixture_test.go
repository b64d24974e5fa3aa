package failover

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const keyspace, shard = "commerce", "-"

// waitTimeout only guards against hangs.
const waitTimeout = 3 * time.Minute

// options configures a fixture.
type options struct {
	controls   int // defaults to 1
	shortLease bool
	// mysql names the version for the MySQL variant, unless PELORUS_SERVER selects one.
	mysql string
}

// fixture is a cluster with one shard and three tablets. It gives access to the topology, the
// workflow journal and the servers.
type fixture struct {
	*cluster.Cluster
	t       *testing.T
	topo    *topo.Topo
	journal *run.Journal
	creds   credentials.Credentials
	db      *sql.DB
	load    *workload.Workload // set by startWorkload
}

// forEachFlavor runs test as a subtest for each flavor, with a new cluster.
func forEachFlavor(t *testing.T, o options, test func(*fixture)) {
	forFlavors(t, servers.Flavors(), o, test)
}

func forFlavors(t *testing.T, flavors []string, o options, test func(*fixture)) {
	for _, flavor := range flavors {
		t.Run(flavor, func(t *testing.T) { test(newFixture(t, flavor, o)) })
	}
}

func newFixture(t *testing.T, flavor string, o options) *fixture {
	config := fmt.Sprintf("controls: %d\nkeyspaces: [{name: %s, shards: [%q], replicas: 2}]\n",
		max(o.controls, 1), keyspace, shard)
	server := ""
	if flavor == servers.MySQL && o.mysql != "" && os.Getenv("PELORUS_SERVER") == "" {
		server = servers.BinaryOf(t, o.mysql)
	}
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Server: server, Config: config, ShortLease: o.shortLease})
	fx := &fixture{t: t, Cluster: c, db: c.DB(keyspace)}
	log := slog.New(slog.DiscardHandler)
	store, err := etcd.Open(c.EtcdConfig())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	fx.topo = topo.New(store).WithLogger(log)
	fx.journal = run.NewJournal(fx.topo, log)
	if fx.creds, err = credentials.Load(filepath.Join(c.Dir, "credentials.yaml")); err != nil {
		t.Fatal(err)
	}
	return fx
}

// step runs a subtest on the cluster. A failure ends the parent test, because the cluster is then
// in an unknown state.
func (fx *fixture) step(name string, test func(*fixture)) {
	if !fx.t.Run(name, func(t *testing.T) {
		sub := *fx
		sub.t, sub.Cluster = t, fx.For(t)
		test(&sub)
	}) {
		fx.t.FailNow()
	}
}

// startWorkload creates the workload's table and waits for the first acknowledged writes.
func (fx *fixture) startWorkload() {
	fx.t.Helper()
	if _, err := fx.db.ExecContext(fx.t.Context(), workload.DDL); err != nil {
		fx.t.Fatal(err)
	}
	fx.load = workload.Start(fx.t, fx.db, 1)
	fx.waitWrites(20)
}

// waitWrites waits for n more acknowledged writes.
func (fx *fixture) waitWrites(n int) {
	fx.t.Helper()
	if err := fx.load.WaitProgress(n, waitTimeout); err != nil {
		fx.t.Fatal(err)
	}
}

// checkHistory stops the workload. Every acknowledged write must be stored, and no failed write.
func (fx *fixture) checkHistory() {
	fx.t.Helper()
	fx.load.Stop()
	v, err := fx.load.Check(fx.t.Context(), fx.db)
	if err != nil || v.Checked == 0 || len(v.Lost) > 0 || len(v.Unexpected) > 0 {
		fx.t.Errorf("history check: %+v, %v", v, err)
	}
	fx.t.Logf("%d rows checked", v.Checked)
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
	fx.waitWrites(20)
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
		res, err := controlv1connect.NewClusterServiceClient(fx.HTTP(certs.Control), "http://"+fx.Control).GetStatus(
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

// replica returns the alias of a tablet that is not the primary.
func (fx *fixture) replica() string {
	fx.t.Helper()
	primary := fx.primary()
	for _, p := range fx.Processes() {
		if alias, ok := strings.CutPrefix(p.Name, "tablet-"); ok && alias != primary {
			return alias
		}
	}
	fx.t.Fatal("the cluster has no replica")
	return ""
}

// server connects to a tablet's server with the DBA account.
func (fx *fixture) server(alias string) *dba.DB {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Name == "mysqld-"+alias {
			db := dba.Open(dba.Config{
				Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", p.Port), User: fx.creds.DBA.User,
				Password: fx.creds.DBA.On(p).Secret(),
			})
			fx.t.Cleanup(db.Close)
			return db
		}
	}
	fx.t.Fatalf("no server of %s", alias)
	return nil
}

func (fx *fixture) exec(alias string, statements ...string) {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	err := fx.server(alias).Session(ctx, func(c *dba.Conn) error { return c.Exec(ctx, statements...) })
	if err != nil {
		fx.t.Fatalf("%s: %v", alias, err)
	}
}

func (fx *fixture) queryValue(alias, query string) (string, error) {
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	db := fx.server(alias)
	defer db.Close() // callers poll, and would exhaust max_connections
	r, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	return r.Text(0, len(r.Columns)-1), nil
}

func (fx *fixture) status(alias string) *tabletv1.FullStatus {
	out, err := fx.Try("tablet", "status", alias, "--json")
	st := &tabletv1.FullStatus{}
	if err != nil || protojson.Unmarshal([]byte(out), st) != nil {
		return nil
	}
	return st
}
