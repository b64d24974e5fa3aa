// Package sim is a deterministic failover simulator. It runs models of servers, agents, control
// nodes, gateways and etcd through a random script of faults in simulated time, and checks
// invariants that are independent of the decision logic. Every run must end with a healthy shard.
//
// Decisions are made by the production code: orch/decision and its dependencies, candidate
// selection in orch/recovery, the state machines in agent/lease and workflow, topo/leadership, and
// topo. Code that blocks on servers is modeled: the agent's server operations, the recovery steps
// and the control node's main loop. The models are based on experiments with real servers. They do
// not prove that the production code behaves the same way; the tests against real servers cover
// that.
//
// A run depends only on its Script. Run executes a script, and Shrink removes the faults that a
// failure does not need. To replay a saved script, use:
//
//	go test ./test/sim -run TestScript -script FILE
package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
)

const (
	keyspaceName, shardName = "shop", "0"
	mysqlPort               = 3306
	release                 = "1.2.0"
	mysql, mariadb          = "mysql", "mariadb"
)

// ctx is never canceled, because waits use timeouts in simulated time.
var ctx = context.Background()

// world is a simulated cluster with one shard.
type world struct {
	*engine.World
	spec       Script
	hosts      map[string]*engine.Host
	etcd       *etcd
	tablets    []*tablet
	nodes      []*node
	gateways   []*gateway
	history    *writeHistory
	checker    *checker
	recoveries int
	rewinds    int
	lines      []string
	// waiting holds the faults whose triggers have not fired. faultsEnd is when all started faults
	// will have ended.
	waiting   []Fault
	faultsEnd time.Duration
	// chosen is the most recently selected candidate. acting is the control node that ran the last
	// step.
	chosen, acting string
	// cloned is the tablet of the most recently started clone workflow.
	cloned string
}

// tablet is a server with its agent.
type tablet struct {
	alias  string
	id     uint32
	host   *engine.Host
	server *server
	agent  *agent
	// hidden lists the fields that the agent omits to simulate an older release.
	hidden []presence.Path
	// brokenUntil is the earliest time at which the server can be restarted.
	brokenUntil time.Duration
	// damaged is true if the server cannot start until a clone replaces its data.
	damaged bool
	// rebooted is true from a power loss until the agent notices it. lostRelay is the part of the
	// relay log that was lost.
	rebooted  bool
	lostRelay []*txn
	// donating is true while the tablet serves a clone.
	donating bool
}

func newWorld(spec Script) *world {
	w := &world{World: engine.New(spec.Seed), spec: spec, hosts: map[string]*engine.Host{}}
	w.Noise = spec.noise()
	w.history, w.checker = &writeHistory{}, newChecker(w)
	w.Check = w.checker.check
	w.etcd = newEtcd(w)
	for i := range spec.Tablets {
		t := &tablet{alias: fmt.Sprintf("%c-%d", 'a'+i%2, i+1), id: uint32(i + 1)}
		t.host, t.hidden = w.host(t.alias), spec.hiddenFields(t.alias)
		w.tablets = append(w.tablets, t)
	}
	for _, t := range w.tablets {
		t.server = newServer(w, t)
		t.server.applyEvery = time.Millisecond
	}
	w.writeInitialRecords()
	for _, t := range w.tablets {
		t.agent = newAgent(w, t)
	}
	w.initPrimary(w.tablets[0])
	for i := range spec.Nodes {
		w.nodes = append(w.nodes, newNode(w, fmt.Sprintf("c%d", i+1)))
	}
	for i := range spec.Gateways {
		w.gateways = append(w.gateways, newGateway(w, fmt.Sprintf("g%d", i+1)))
	}
	return w
}

// writeInitialRecords writes the records of a shard in its first term.
func (w *world) writeInitialRecords() {
	policy := map[string]topov1.Durability{
		"none": topov1.Durability_DURABILITY_NONE, "semi_sync": topov1.Durability_DURABILITY_SEMI_SYNC,
		"cross_cell": topov1.Durability_DURABILITY_CROSS_CELL,
	}[w.spec.Durability]
	put := func(key string, rec proto.Message) {
		b, err := proto.Marshal(rec)
		if err != nil {
			panic(err)
		}
		w.etcd.commit([]topo.Op{{Key: key, Value: b}})
	}
	shard := "keyspaces/" + keyspaceName + "/shards/" + shardName
	keyspace := &topov1.Keyspace{Name: new(keyspaceName), Durability: &policy}
	if w.spec.PrimaryCell != "" {
		keyspace.PrimaryCells = &topov1.NameList{Names: []string{w.spec.PrimaryCell}}
	}
	put("keyspaces/"+keyspaceName+"/record", keyspace)
	put(shard+"/record", &topov1.Shard{
		Keyspace: new(keyspaceName), Name: new(shardName), Term: proto.Uint64(1),
		Primary: &w.tablets[0].alias, Serving: new(true),
	})
	for i, t := range w.tablets {
		typ := topov1.TabletType_TABLET_TYPE_REPLICA
		if i == 0 {
			typ = topov1.TabletType_TABLET_TYPE_PRIMARY
		}
		rec := &topov1.Tablet{
			Alias: &t.alias, Cell: new(t.alias[:1]), Uid: &t.id, Keyspace: new(keyspaceName),
			Shard: new(shardName), Type: &typ,
			Host: &t.alias, MysqlPort: proto.Uint32(mysqlPort), Flavor: new(w.spec.Flavor),
			ServerVersion: new(w.version()),
		}
		put(shard+"/tablets/"+t.alias, rec)
		put("tablets/"+t.alias, &topov1.TabletLocator{
			Keyspace: new(keyspaceName), Shard: new(shardName),
		})
	}
}

// initPrimary sets up the servers as they would be after the first primary's promotion.
func (w *world) initPrimary(first *tablet) {
	s := first.server
	s.binlog = []*txn{{server: first.id, seq: 1, term: 1}}
	s.visible, s.readOnly, s.offline, s.semiSyncSource, s.writableTerm = 1, false, false, w.spec.semiSync(), 1
	first.agent.disk.term = 1
	for _, t := range w.tabletsExcept(first) {
		t.agent.disk.term = 1
		r := t.server
		r.binlog, r.visible, r.source, r.offline, r.semiSyncReplica = slices.Clone(s.binlog), 1, first, false, true
		r.startReceiver()
		r.startApplier()
	}
}

func (w *world) host(name string) *engine.Host {
	h := w.hosts[name]
	if h == nil {
		h = &engine.Host{
			Name: name, Rate: 1 + w.spec.Drift*(2*w.Rand.Float64()-1), Offset: w.Between(-w.spec.Skew, w.spec.Skew),
		}
		w.hosts[name] = h
	}
	return h
}

// newLeaseMachine creates an agent's lease state machine.
func (w *world) newLeaseMachine(a *agent) leaseMachine {
	c := lease.New(leadership.LeaseTTL)
	if w.bug(bugClockIgnoresPause) {
		return &pausingClock{Core: c}
	}
	return c
}

// step runs the real decision logic.
func (w *world) step(s decision.State, in decision.Input, now time.Time) (decision.State, decision.Actions) {
	if w.bug(bugUnknownIsFalse) {
		in.Evidence.Reports = withZeroDefaults(in.Evidence.Reports)
	}
	return decision.Step(s, in, now)
}

// emergency runs the real candidate selection for an emergency reparent.
func (w *world) emergency(s recovery.Shard, ev recovery.Evidence) (recovery.Plan, error) {
	plan, err := recovery.PlanEmergency(s, ev, "", w.bug(bugFencesLate) || w.bug(bugPromotesLeastAdvanced))
	if err == nil && w.bug(bugPromotesLeastAdvanced) {
		plan.New = w.leastAdvanced(s, ev, plan)
	}
	return plan, err
}

func (w *world) bug(b Bug) bool { return w.spec.Bug == b }

func (w *world) tablet(alias string) *tablet {
	for _, t := range w.tablets {
		if t.alias == alias {
			return t
		}
	}
	return nil
}

// tabletsExcept returns all tablets other than the given one.
func (w *world) tabletsExcept(excluded *tablet) []*tablet {
	return slices.DeleteFunc(slices.Clone(w.tablets), func(t *tablet) bool { return t == excluded })
}

func (w *world) others(t *tablet) []string {
	var out []string
	for _, o := range w.tabletsExcept(t) {
		out = append(out, o.alias)
	}
	return out
}

// records returns the tablet records in a snapshot, keyed by alias.
func (w *world) records(s *snapshot) map[string]*topov1.Tablet {
	out := map[string]*topov1.Tablet{}
	for _, t := range s.tablets {
		out[t.GetAlias()] = t
	}
	return out
}

func (w *world) record(s *snapshot, alias string) *topov1.Tablet {
	if s == nil {
		return nil
	}
	return w.records(s)[alias]
}

func (w *world) version() string {
	if w.spec.Flavor == mariadb {
		return "10.11.19-MariaDB"
	}
	return "9.7.4"
}

func (w *world) flavor() gtid.Flavor {
	if w.spec.Flavor == mariadb {
		return gtid.MariaDB
	}
	return gtid.MySQL
}

// log appends a line to the run log.
func (w *world) log(format string, args ...any) {
	if w.spec.Verbose {
		w.lines = append(w.lines, fmt.Sprintf("%9.3fs ", w.Now().Seconds())+fmt.Sprintf(format, args...))
	}
}
