package upgrade

import (
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const keyspace, shard = "shop", "shop/-"

// config is a format string that takes the number of replicas.
const config = `
controls: 2
gateways: 2
keyspaces:
  - name: shop
    shards: ["-"]
    replicas: %d
`

// binaryVersion selects the binary that a process runs.
type binaryVersion int

const (
	older binaryVersion = iota // the last release in RELEASES
	newer                      // this tree
)

// String returns "old" or "new".
func (a binaryVersion) String() string { return [...]string{"old", "new"}[a] }

// versionMix assigns a version to each component. Agents are ordered by tablet alias; a smaller
// cluster ignores the last one. Commands go to the first control node.
type versionMix struct {
	controls [2]binaryVersion
	gateways binaryVersion
	agents   [3]binaryVersion
}

// String formats the mix for the test log.
func (m versionMix) String() string {
	return fmt.Sprintf("control %v, gateways %v, agents %v", m.controls, m.gateways, m.agents)
}

// fixture is a cluster whose processes each run the old or the new binary.
type fixture struct {
	t *testing.T
	*cluster.Cluster
	binaries [2]string
	versions map[string]binaryVersion // by process name
	mix      versionMix
	tablets  []string // aliases, in order
	controls []string // names, in order
	known    []string // workflows already seen by newWorkflows
	// gateways are ordered by name. load runs through one of them, and its history has been checked
	// up to lastCheck.
	gateways  []gatewayConn
	load      *workload.Workload
	lastCheck time.Time
}

// gatewayConn is a gateway's name and a connection pool to it.
type gatewayConn struct {
	name string
	db   *sql.DB
}

// newFixture starts a cluster with the old release's own `up` command.
func newFixture(t *testing.T, flavor string, replicas int) *fixture {
	binaries := [2]string{older: release.Previous(t).Binary(t), newer: cluster.Binary(t)}
	fx := &fixture{t: t, binaries: binaries, versions: map[string]binaryVersion{}}
	fx.Cluster = cluster.Start(t, cluster.Options{
		Flavor: flavor, Config: fmt.Sprintf(config, replicas), Bin: fx.binaries[older],
	})
	for _, p := range fx.Processes() {
		switch p.Role {
		case devcluster.RoleTablet:
			fx.tablets = append(fx.tablets, p.Tablet)
		case devcluster.RoleControl:
			fx.controls = append(fx.controls, p.Name)
		case devcluster.RoleGateway:
			fx.gateways = append(fx.gateways, gatewayConn{p.Name, fx.open(p.Port, "root", "", keyspace)})
		}
	}
	slices.Sort(fx.tablets)
	slices.Sort(fx.controls)
	fx.Pelorus("schema", "apply", keyspace, "--sql", workload.DDL)
	fx.load, fx.lastCheck = workload.Start(t, fx.gateways[0].db, 1), time.Now()
	fx.waitProgress()
	fx.newWorkflows()
	return fx
}

// open returns a connection pool to a gateway or server. It is closed when the test ends.
func (fx *fixture) open(port int, user, password, database string) *sql.DB {
	fx.t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd, cfg.DBName = "tcp", fmt.Sprintf("127.0.0.1:%d", port), user,
		password, database
	cfg.Logger = &mysql.NopLogger{}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		fx.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	fx.t.Cleanup(func() { db.Close() })
	return db
}

// applyMix moves the cluster to another version mix and observes it there.
func (fx *fixture) applyMix(m versionMix) {
	fx.t.Helper()
	before := fx.shard().GetShard()
	fx.roll(m)
	fx.waitHealthy()
	fx.checkDoctorAdvice()
	<-time.After(observeDuration())
	fx.wantUndisturbed(before)
}

// roll moves the cluster to another version mix with a rolling restart under load. The primary's
// agent restarts last, and a gateway restarts only after its clients have moved to the other one.
func (fx *fixture) roll(m versionMix) {
	fx.t.Helper()
	fx.t.Logf("-- %v", m)
	primary := fx.shard().GetShard().GetPrimary()
	var last []devcluster.Process
	for _, p := range fx.Processes() {
		switch want := fx.wantedVersion(m, p); {
		case want == nil || *want == fx.versions[p.Name]:
		case p.Tablet == primary:
			last = append(last, p)
		default:
			fx.restartWith(p, *want)
		}
	}
	for _, p := range last {
		fx.restartWith(p, *fx.wantedVersion(m, p))
	}
	fx.mix = m
}

// wantUndisturbed checks that restarts have started no workflow, changed no primary and caused no
// client error.
func (fx *fixture) wantUndisturbed(before *topov1.Shard) {
	fx.t.Helper()
	fx.wantNoWorkflows(fx.newWorkflows(), "during and after the rolling restart")
	if now := fx.shard().GetShard(); now.GetTerm() != before.GetTerm() || now.GetPrimary() != before.GetPrimary() {
		fx.t.Errorf("%v: the shard was %v and is %v", fx.mix, before, now)
	}
	fx.checkClients("during and after the rolling restart")
}

// checkDoctorAdvice checks that doctor lists the old agents as the next to upgrade and reports the
// analyses that they cannot support. It applies only if the first control node is new.
func (fx *fixture) checkDoctorAdvice() {
	fx.t.Helper()
	if fx.mix.controls[0] == older {
		return
	}
	old := slices.DeleteFunc(slices.Clone(fx.tablets), func(alias string) bool {
		return fx.versions["tablet-"+alias] == newer
	})
	fx.WaitFor("advice on the upgrade", func() error {
		out, _ := fx.Try("doctor", "--json") // with findings it exits nonzero but still prints them
		var res controlv1.RunDoctorResponse
		if err := protojson.Unmarshal([]byte(out), &res); err != nil {
			return fmt.Errorf("doctor --json: %w", err)
		}
		var next, limited []string
		for _, step := range res.GetUpgrade().GetNext() {
			if step.GetKind() == upgrade.Agent {
				next = append(next, step.GetNames()...)
			}
		}
		for _, analysis := range res.GetUpgrade().GetIncompleteAnalyses() {
			limited = append(limited, analysis.GetTablets()...)
		}
		slices.Sort(next)
		// Only old agents may lack facts that an analysis needs.
		limitedOK := !slices.ContainsFunc(limited, func(alias string) bool { return !slices.Contains(old, alias) })
		if !slices.Equal(next, old) || !limitedOK {
			return fmt.Errorf("%v: the agents of %v are old, but doctor reports: %v", fx.mix, old, res.GetUpgrade())
		}
		return nil
	})
}

// wantedVersion returns a process's version in a mix, or nil for servers and etcd.
func (fx *fixture) wantedVersion(m versionMix, p devcluster.Process) *binaryVersion {
	switch p.Role {
	case devcluster.RoleControl:
		return &m.controls[slices.Index(fx.controls, p.Name)]
	case devcluster.RoleGateway:
		return &m.gateways
	case devcluster.RoleTablet:
		return &m.agents[slices.Index(fx.tablets, p.Tablet)]
	}
	return nil
}

func (fx *fixture) restartWith(p devcluster.Process, to binaryVersion) {
	fx.t.Helper()
	at := slices.IndexFunc(fx.gateways, func(w gatewayConn) bool { return w.name == p.Name })
	if at >= 0 {
		fx.load.SwitchDB(fx.gateways[1-at].db)
	}
	began := time.Now()
	if err := fx.tryRestart(p.Name, to); err != nil {
		fx.t.Fatalf("restart %s: %v", p.Name, err)
	}
	fx.versions[p.Name] = to
	if at >= 0 {
		fx.WaitFor(p.Name, fx.gateways[at].db.Ping)
		fx.load.SwitchDB(fx.gateways[at].db)
	}
	fx.t.Logf("%s is %v after %.1f s", p.Name, to, time.Since(began).Seconds())
}

func (fx *fixture) tryRestart(name string, to binaryVersion) error {
	_, err := fx.Try("local", "restart", name, "--bin", fx.binaries[to], "--dir", fx.Dir)
	return err
}

// process returns the process with a name.
func (fx *fixture) process(name string) devcluster.Process {
	list := fx.Processes()
	return list[slices.IndexFunc(list, func(p devcluster.Process) bool { return p.Name == name })]
}

// shard returns the status of the only shard.
func (fx *fixture) shard() *controlv1.ShardStatus {
	fx.t.Helper()
	s, err := fx.tryShard()
	if err != nil {
		fx.t.Fatal(err)
	}
	return s
}

func (fx *fixture) tryShard() (*controlv1.ShardStatus, error) {
	out, err := fx.Try("status", "--json")
	if err != nil {
		return nil, err
	}
	var res controlv1.GetStatusResponse
	if err := protojson.Unmarshal([]byte(out), &res); err != nil {
		return nil, fmt.Errorf("status --json: %w", err)
	}
	for _, k := range res.GetKeyspaces() {
		for _, s := range k.GetShards() {
			return s, nil
		}
	}
	return nil, errors.New("status shows no shard")
}

// waitHealthy waits until all tablets are healthy and their types agree with the primary in the
// shard record.
func (fx *fixture) waitHealthy() {
	fx.t.Helper()
	fx.WaitFor("a healthy shard", func() error {
		s, err := fx.tryShard()
		if err != nil {
			return err
		}
		if s.GetHealth() != controlv1.Health_HEALTH_OK || len(s.GetTablets()) != len(fx.tablets) {
			return fmt.Errorf("it is %v: %v", s.GetHealth(), s.GetReasons())
		}
		for _, t := range s.GetTablets() {
			alias, typ := t.GetTablet().GetAlias(), t.GetTablet().GetType()
			if t.GetHealth() != controlv1.Health_HEALTH_OK {
				return fmt.Errorf("%s is %v: %v", alias, t.GetHealth(), t.GetReasons())
			}
			if isPrimary := alias == s.GetShard().GetPrimary(); isPrimary !=
				(typ == topov1.TabletType_TABLET_TYPE_PRIMARY) {
				return fmt.Errorf("%s has type %v, but the primary is %s", alias, typ, s.GetShard().GetPrimary())
			}
		}
		return nil
	})
}

// workflows returns all workflows as "KIND ID STATE", including declined recoveries and operator
// requests.
func (fx *fixture) workflows() []string {
	fx.t.Helper()
	var res controlv1.ListWorkflowsResponse
	if err := protojson.Unmarshal([]byte(fx.Pelorus("workflow", "list", "--all", "--json")), &res); err != nil {
		fx.t.Fatalf("workflow list --json: %v", err)
	}
	var out []string
	for _, w := range res.GetWorkflows() {
		// A healthy cluster builds its global indexes by itself.
		if w.GetKind() != indexes.Kind {
			out = append(out, w.GetKind()+" "+w.GetId()+" "+workflow.StateName(w.GetState()))
		}
	}
	slices.Sort(out)
	return out
}

// newWorkflows returns the workflows created since the previous call, so that none is missed
// between checks.
func (fx *fixture) newWorkflows() []string {
	fx.t.Helper()
	id := func(w string) string { return strings.Fields(w)[1] }
	now := fx.workflows()
	fresh := slices.DeleteFunc(slices.Clone(now), func(w string) bool {
		return slices.ContainsFunc(fx.known, func(old string) bool { return id(old) == id(w) })
	})
	fx.known = now
	return fresh
}

// waitProgress waits until more writes have been acknowledged.
func (fx *fixture) waitProgress() {
	fx.t.Helper()
	if err := fx.load.WaitProgress(20, time.Minute); err != nil {
		fx.t.Fatalf("%v: %v", fx.mix, err)
	}
}

// checkClients checks that clients saw no errors, unknown outcomes or stale reads since the last
// check.
func (fx *fixture) checkClients(during string) {
	fx.t.Helper()
	fx.waitProgress()
	now := time.Now()
	p := fx.load.StatsSince(fx.lastCheck)
	fx.lastCheck = now
	if len(p.Errors)+len(p.Stale) > 0 || p.Unknown > 0 {
		fx.t.Errorf("%v, %s: %d of unknown outcome, %q, errors %q, stale %q",
			fx.mix, during, p.Unknown, p.UnknownErrors, p.Errors, p.Stale)
	}
	fx.t.Logf("%s: %d rows, longest gap %.2f s", during, p.Acknowledged, p.Gap.Seconds())
}

// wantNoWorkflows fails the test for each workflow that was started or declined while the cluster
// was healthy.
func (fx *fixture) wantNoWorkflows(started []string, during string) {
	fx.t.Helper()
	for _, w := range started {
		why, err := fx.Try("workflow", "show", strings.Fields(w)[1])
		if err != nil {
			why = err.Error()
		}
		fx.t.Errorf("%v, %s: unexpected workflow %s in a healthy cluster:\n%s", fx.mix, during, w, why)
	}
}

// switchPrimary runs a planned reparent to the first tablet, or to the last if the first is already
// primary. With mixed agents, this crosses versions. No other workflow may start.
func (fx *fixture) switchPrimary() {
	fx.t.Helper()
	next := fx.tablets[0]
	if next == fx.shard().GetShard().GetPrimary() {
		next = fx.tablets[len(fx.tablets)-1]
	}
	began := time.Now()
	fx.Pelorus("reparent", "planned", shard, "--new-primary", next)
	took := time.Since(began)
	fx.WaitFor("the promotion of "+next, func() error { // the control node's view lags briefly
		s, err := fx.tryShard()
		if now := s.GetShard().GetPrimary(); err == nil && now != next {
			err = fmt.Errorf("%v: the primary is %s", fx.mix, now)
		}
		return err
	})
	fx.waitHealthy()
	started := fx.newWorkflows()
	requested := slices.IndexFunc(started, func(w string) bool { return strings.HasPrefix(w, reparent.Planned+" ") })
	if requested >= 0 {
		started = slices.Delete(started, requested, requested+1)
	}
	fx.wantNoWorkflows(started, "planned reparent to "+next)
	fx.checkClients(fmt.Sprintf("planned reparent to %s (%v) in %.2f s",
		next, fx.versions["tablet-"+next], took.Seconds()))
}

// killPrimary kills the primary's server, optionally after its agent, and waits for an automatic
// failover. The old primary returns as a replica. No write is in flight at the kill: package fault
// covers that case.
func (fx *fixture) killPrimary(mode killMode) {
	fx.t.Helper()
	first := fx.shard().GetShard().GetPrimary()
	resume := sync.OnceFunc(fx.load.Pause())
	defer resume()
	if mode == killServerAndAgent {
		fx.Kill("tablet-" + first)
		fx.waitAgentSessionsClosed(first)
	}
	fx.Kill("mysqld-" + first)
	resume()
	fx.waitProgress()
	var next string
	fx.WaitFor("a primary other than "+first, func() error {
		s, err := fx.tryShard()
		if next = s.GetShard().GetPrimary(); err == nil && next == first {
			err = fmt.Errorf("%v: %s is dead but still primary", fx.mix, first)
		}
		return err
	})
	if mode == killServerAndAgent {
		fx.restartWith(fx.process("tablet-"+first), fx.versions["tablet-"+first])
	}
	fx.waitHealthy()
	if testenv.AtLeast(testenv.Full) {
		<-time.After(observeDuration()) // allow for delayed repairs of the old primary
	}
	fx.checkClients(fmt.Sprintf("failover from %s (%v) to %s (%v)",
		first, fx.versions["tablet-"+first], next, fx.versions["tablet-"+next]))
	fx.WaitFor("the emergency reparent to finish", func() error {
		all := fx.workflows()
		for _, w := range all {
			if !slices.Contains(fx.known, w) && strings.HasPrefix(w, reparent.Emergency+" ") &&
				strings.HasSuffix(w, workflow.StateName(workflowv1.State_STATE_DONE)) {
				return nil
			}
		}
		return fmt.Errorf("%v: the workflows are %q", fx.mix, all)
	})
	fx.t.Logf("workflows started: %q", fx.newWorkflows())
}

// waitAgentSessionsClosed waits until a server has finished the statements of its dead agent, such
// as a heartbeat. Each session ends with its statement. Only agents connect through the Unix
// socket.
func (fx *fixture) waitAgentSessionsClosed(alias string) {
	fx.t.Helper()
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		fx.t.Fatal(err)
	}
	db := fx.open(fx.process("mysqld-"+alias).Port, creds.DBA.User, creds.DBA.On(fx.ServerOf(alias)).Secret(), "")
	fx.WaitFor("the agent sessions on "+alias+" to end", func() error {
		var n int
		err := db.QueryRow("SELECT COUNT(*) FROM information_schema.processlist WHERE user = ? AND host = 'localhost'",
			creds.DBA.User).Scan(&n)
		if err == nil && n > 0 {
			err = fmt.Errorf("%d sessions are open", n)
		}
		return err
	})
	db.Close()
}

// checkHistory stops the workload and checks that no acknowledged row is missing.
func (fx *fixture) checkHistory() {
	fx.t.Helper()
	fx.load.Stop()
	v, err := fx.load.Check(fx.t.Context(), fx.gateways[0].db)
	if err != nil {
		fx.t.Fatal(err)
	}
	if len(v.Lost)+len(v.Unexpected) > 0 {
		fx.t.Errorf("of %d acknowledged rows %d are lost: %v; %d rows exist although reported as failed",
			v.Checked, len(v.Lost), v.Lost, len(v.Unexpected))
	}
	fx.t.Logf("%d acknowledged rows checked", v.Checked)
}
