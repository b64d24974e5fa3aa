package declared

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	tick = 2 * time.Second
	// badOption keeps a server from starting.
	badOption = "no_such_option = 1"

	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	replica = topov1.TabletType_TABLET_TYPE_REPLICA
	rdonly  = topov1.TabletType_TABLET_TYPE_RDONLY
)

type world struct {
	// failedStarts has the first operation of each of the next reshards, which fail.
	failedStarts []*workflowv1.Operation

	t    *testing.T
	rand *rand.Rand
	now  time.Time
	// truth is the real state, and rec the record in etcd.
	truth     *reconcile.Cluster
	rec       *reconcilev1.Record
	spec      *spec.Spec
	processes map[string]*process
	timers    []timer
	log       []string

	// sizes are what the primaries report.
	sizes reconcile.Sizes
	// silent providers neither report nor act, and lost ones have no processes either.
	silent, lost map[string]bool
	// distort changes what the reconciler sees.
	distort func(*reconcile.Cluster)
	// flaky makes calls and cutovers fail at random, and failCutovers every cutover.
	flaky, failCutovers bool
	// cutoverError, which may be nil, is the cause that a failed cutover records.
	cutoverError error
	// holdsCutovers keeps cutovers before their point of no return, as a long verification does.
	holdsCutovers bool
	// lastFault is when a process last crashed. The reconciler cannot foresee that.
	lastFault time.Time
	// incarnation counts the crashes of the control node.
	incarnation int
}

// process is an instance on its provider.
type process struct {
	*specv1.Instance
	provider  string
	upAt      time.Time
	stoppedAt time.Time
	hasData   bool
	isErrant  bool
}

type timer struct {
	at time.Time
	do func()
}

// newWorld returns an empty cluster with a number of hosts in three cells, or with one provider
// without limits if hosts is 0.
func newWorld(t *testing.T, seed uint64, hosts int) *world {
	w := &world{
		t: t, rand: rand.New(rand.NewPCG(seed, 43)), now: time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC),
		truth: reconcile.NewCluster(), rec: new(reconcilev1.Record), processes: map[string]*process{},
		silent: map[string]bool{}, lost: map[string]bool{},
	}
	for i := range max(hosts, 1) {
		r := w.addHost(fmt.Sprint("zone", i%3+1))
		if hosts == 0 {
			r.Cell = nil
			r.SingleHost = nil
		}
	}
	return w
}

func (w *world) addHost(cell string) *specv1.Report {
	r := &specv1.Report{
		Provider: new(fmt.Sprint("db", len(w.truth.Reports)+1)), Releases: []string{"0.4.0", "0.4.1"},
		Roles: []specv1.Role{specv1.Role_ROLE_TABLET, specv1.Role_ROLE_GATEWAY, specv1.Role_ROLE_CONTROL},
		Servers: []*specv1.Server{
			{Flavor: new("mysql"), Series: new("8.0")}, {Flavor: new("mysql"), Series: new("8.4")},
		},
		ReceivedAt: timestamppb.New(w.now), Cell: &cell, SingleHost: new(true),
	}
	w.truth.Reports[r.GetProvider()] = r
	return r
}

func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func (w *world) logf(format string, args ...any) {
	w.log = append(w.log, w.now.Format(time.TimeOnly)+" "+fmt.Sprintf(format, args...))
}

func (w *world) require(ok bool, format string, args ...any) {
	if !ok {
		w.t.Helper()
		w.t.Fatalf("%s\n%s\nstatus:\n%s\nspec:\n%s", fmt.Sprintf(format, args...),
			strings.Join(w.log[max(0, len(w.log)-30):], "\n"), w.status(), w.rec.GetDocument())
	}
}

func (w *world) status() string {
	var lines []string
	for _, n := range w.rec.GetStatus().GetNotes() {
		lines = append(lines, fmt.Sprintf("%v %s: %s", n.GetKind(), n.GetScope(), n.GetMessage()))
	}
	return strings.Join(lines, "\n")
}

// soon runs do after at most the given number of ticks.
func (w *world) soon(ticks int, do func()) {
	w.timers = append(w.timers, timer{w.now.Add(time.Duration(1+w.rand.IntN(ticks)) * tick), do})
}

func (w *world) tryApply(req *controlv1.ApplySpecRequest) error {
	next, err := spec.Parse(req.GetDocument())
	if err != nil {
		return err
	}
	rec := proto.CloneOf(w.rec)
	reconcile.ChooseShards(rec, w.observe(), next, func(string) reconcile.Sizes { return w.sizes })
	if err := reconcile.Apply(rec, w.observe(), next, req); err != nil {
		return err
	}
	w.logf("APPLY %s", strings.Join(strings.Fields(req.GetDocument()), " "))
	w.rec = rec
	w.spec = next
	return nil
}

func (w *world) apply(document string) {
	w.t.Helper()
	err := w.tryApply(&controlv1.ApplySpecRequest{Document: &document})
	w.require(err == nil, "apply: %v", err)
}

func (w *world) until(what string, cond func() bool) {
	w.t.Helper()
	for i := 0; !cond(); i++ {
		w.require(i < 3000, "never reached: %s", what)
		w.step()
	}
}

func (w *world) converge() {
	w.t.Helper()
	w.step()
	w.until("convergence", func() bool { return w.rec.GetStatus().GetConverged() && len(w.timers) == 0 })
}

func (w *world) run(period time.Duration) {
	for range period / tick {
		w.step()
	}
}

func (w *world) shards() (out []*reconcile.Shard) {
	for _, name := range sorted(w.truth.Keyspaces) {
		k := w.truth.Keyspaces[name]
		for _, shard := range sorted(k.Shards) {
			out = append(out, k.Shards[shard])
		}
	}
	return out
}

func (w *world) step() {
	w.now = w.now.Add(tick)
	due := w.timers
	w.timers = nil
	for _, t := range due {
		if t.at.After(w.now) {
			w.timers = append(w.timers, t)
		} else {
			t.do()
		}
	}
	for _, name := range sorted(w.truth.Reports) {
		report := w.truth.Reports[name]
		if w.silent[name] || w.lost[name] || w.rand.IntN(4) == 0 {
			continue
		}
		report.ReceivedAt = timestamppb.New(w.now)
		for _, instance := range reconcile.Assignments(w.rec, w.truth.Epoch, report) {
			w.ensure(name, instance)
		}
		for _, entry := range report.GetInstances() {
			entry.Ready = new(w.isUp(entry.GetInstance().GetName()))
		}
	}
	for _, s := range w.shards() {
		w.updateHealth(s)
	}

	d := reconcile.Step(w.rec, w.observe(), w.now)
	w.rec = d.Record
	maps.DeleteFunc(w.truth.Calls, func(_ string, c reconcile.CallState) bool { return !c.Running && c.Failures == 0 })
	for _, e := range d.Events {
		w.logf("%s: %s", e.GetScope(), e.GetMessage())
	}
	for _, call := range d.Calls {
		w.start(call)
	}
}

// observe returns a copy of the truth.
func (w *world) observe() *reconcile.Cluster {
	c := reconcile.NewCluster()
	c.Epoch = w.truth.Epoch
	c.ClockLead = w.truth.ClockLead
	c.Calls = maps.Clone(w.truth.Calls)
	for name, r := range w.truth.Reports {
		c.Reports[name] = proto.CloneOf(r)
	}
	for id, wf := range w.truth.Workflows {
		c.Workflows[id] = proto.CloneOf(wf)
	}
	for name, k := range w.truth.Keyspaces {
		c.Keyspace(name).Record = proto.CloneOf(k.Record)
		c.Keyspace(name).Holders = slices.Clone(k.Holders)
		for shard, s := range k.Shards {
			out := c.Keyspace(name).Shard(shard)
			out.Record = proto.CloneOf(s.Record)
			out.Maintenance = s.Maintenance
			out.Movement = s.Movement
			for alias, t := range s.Tablets {
				out.Tablets[alias] = new(*t)
				out.Tablets[alias].Record = proto.CloneOf(t.Record)
			}
		}
	}
	if w.distort != nil {
		w.distort(c)
	}
	return c
}

func (w *world) isUp(name string) bool {
	p := w.processes[name]
	return p.GetState() == running &&
		!w.lost[p.provider] &&
		!w.now.Before(p.upAt) &&
		!slices.Contains(p.GetSettings().GetServerOptions(), badOption)
}

// updateHealth derives what the agents report, and replaces a dead primary.
func (w *world) updateHealth(s *reconcile.Shard) {
	primary := s.Tablets[s.Record.GetPrimary()]
	for _, alias := range sorted(s.Tablets) {
		t := s.Tablets[alias]
		isCandidate := w.isUp(alias) && w.processes[alias].hasData && t.Record.GetType() == replica
		if primary != nil && !w.isUp(s.Record.GetPrimary()) && isCandidate &&
			t.Server.GetSeries() >= primary.Server.GetSeries() {
			w.logf("FAILOVER to %s", alias)
			w.lastFault = w.now
			s.Record.Primary = &alias
			s.Record.Term = new(s.Record.GetTerm() + 1)
			primary = t
		}
	}
	for alias, t := range s.Tablets {
		p := w.processes[alias]
		t.ReportedAt = w.now
		t.Responding = w.isUp(alias)
		hasSource := primary != nil && w.isUp(s.Record.GetPrimary()) && t.Responding
		// A clone needs the same series, and replication one that is not older.
		p.hasData = p.hasData || hasSource && t.Server.GetSeries() == primary.Server.GetSeries()
		// The orchestrator repairs every tablet that is not drained.
		p.isErrant = p.isErrant && t.Record.GetType() == topov1.TabletType_TABLET_TYPE_DRAINED
		t.Healthy = hasSource && p.hasData && !p.isErrant && t.Server.GetSeries() >= primary.Server.GetSeries()
		t.Failing = !w.lost[p.provider] && slices.Contains(p.GetSettings().GetServerOptions(), badOption)
		t.Unreachable = w.lost[p.provider] && primary != nil && w.isUp(s.Record.GetPrimary())
		t.Problem = ""
		if t.Failing {
			t.Problem = "unknown variable"
		}
	}
}

// ensure carries out an assignment, and checks that this does no harm.
func (w *world) ensure(provider string, want *specv1.Instance) {
	name := want.GetName()
	p := w.processes[name]
	if p != nil && p.provider == provider && spec.Fulfills(p.Instance, want) {
		return
	}
	isTablet := want.GetRole() == specv1.Role_ROLE_TABLET
	if p == nil || p.GetState() == specv1.InstanceState_INSTANCE_STATE_DELETED || p.provider != provider {
		w.require(p == nil || !isTablet, "alias %s is used again", name)
		p = &process{Instance: want, provider: provider}
		w.processes[name] = p
	}
	if s := w.truth.ShardOf(name); s != nil && s.Record.GetTerm() > 0 {
		typ := s.Tablets[name].Record.GetType()
		w.require(s.Record.GetPrimary() != name, "primary %s is stopped", name)
		w.require(typ != replica && typ != rdonly, "%s is stopped while in service", name)
	}
	switch want.GetState() {
	case running:
		w.require(want.GetSettings().GetServer().GetSeries() >= p.GetSettings().GetServer().GetSeries(),
			"%s is downgraded", name)
	case specv1.InstanceState_INSTANCE_STATE_STOPPED:
		p.stoppedAt = w.now
	default:
		w.require(!isTablet || !p.hasData || !p.stoppedAt.IsZero(), "%s is deleted without having been stopped", name)
	}
	p.Instance = want
	p.upAt = w.now.Add(time.Duration(1+w.rand.IntN(3)) * tick)
	w.truth.AssumeEnsured(provider, want)
}

func (w *world) start(call reconcile.Call) {
	w.require(!w.truth.Calls[call.Scope].Running, "%s has two calls", call.Scope)
	if r, ok := call.Request.(*controlv1.CancelReshardRequest); ok {
		w.require(!w.targetsMayServe(r.GetId()), "canceled while the targets serve")
	}
	w.truth.Calls[call.Scope] = reconcile.CallState{Description: call.Description, Running: true}
	incarnation := w.incarnation
	w.soon(2, func() {
		if incarnation != w.incarnation {
			return
		}
		err := errors.New("etcd is unavailable")
		if !w.flaky || w.rand.IntN(10) > 0 {
			err = w.serve(call.Request)
		}
		if err == nil && w.flaky && w.rand.IntN(10) == 0 {
			err = errors.New("the response was lost")
		}
		state := reconcile.CallState{Description: call.Description}
		if err != nil {
			state.Failures = 1
			state.Error = err.Error()
		}
		w.truth.Calls[call.Scope] = state
	})
}

func (w *world) crashControl() {
	w.logf("CONTROL CRASH")
	w.incarnation++
	clear(w.truth.Calls)
}

func (w *world) semiSync(s *reconcile.Shard) bool {
	records := map[string]*topov1.Tablet{}
	for alias, t := range s.Tablets {
		records[alias] = t.Record
	}
	return durability.SemiSync(w.truth.Keyspace(s.Record.GetKeyspace()).Record, records, s.Record.GetPrimary())
}

// serve models the control API. It refuses what the real one refuses after a race, and fails the
// test for a request that no race excuses.
func (w *world) serve(request proto.Message) error {
	refused := errors.New("refused")
	isCalm := w.now.Sub(w.lastFault) > 10*tick
	switch r := request.(type) {
	case *controlv1.SetTabletTypeRequest:
		s := w.truth.ShardOf(r.GetAlias())
		if s == nil {
			return refused
		}
		if r.GetType() == replica || r.GetType() == rdonly {
			w.require(w.processes[r.GetAlias()].hasData, "%s serves without data", r.GetAlias())
			break
		}
		hasOtherACKs := false
		for alias, t := range s.Tablets {
			isOther := alias != r.GetAlias() && alias != s.Record.GetPrimary()
			hasOtherACKs = hasOtherACKs || isOther && t.Healthy && t.Record.GetType() == replica
		}
		isLastACK := w.semiSync(s) && !hasOtherACKs && s.Tablets[r.GetAlias()].Record.GetType() == replica
		if s.Record.GetPrimary() == r.GetAlias() || isLastACK {
			w.require(!isCalm || w.flaky, "%s is the primary or the last source of ACKs", r.GetAlias())
			return refused
		}
	case *controlv1.InitShardRequest:
		s := w.truth.Keyspace(r.GetKeyspace()).Shard(r.GetName())
		if s.Record == nil || slices.ContainsFunc(sorted(s.Tablets), func(a string) bool { return !w.isUp(a) }) {
			return refused
		}
		w.require(s.Record.GetTerm() == 0, "%s is initialized twice", r.GetName())
		for alias := range s.Tablets {
			w.processes[alias].hasData = true
		}
	case *controlv1.ReparentPlannedRequest:
		s := w.truth.ShardOf(r.GetNewPrimary())
		if s == nil || !s.Tablets[r.GetNewPrimary()].Healthy ||
			s.Tablets[r.GetNewPrimary()].Record.GetType() != replica {
			return refused
		}
		if r.GetOldPrimary() != s.Record.GetPrimary() {
			return refused
		}
		for alias, t := range s.Tablets {
			isStranded := t.Healthy && t.Server.GetSeries() < s.Tablets[r.GetNewPrimary()].Server.GetSeries()
			w.require(!isStranded || alias == s.Record.GetPrimary() || w.flaky, "%s loses its source", alias)
		}
	case *controlv1.DeleteShardRequest:
		s := w.truth.Keyspace(r.GetKeyspace()).Shard(r.GetName())
		w.require(!s.Record.GetServing() || s.Record.GetTerm() == 0, "serving shard %s is deleted", r.GetName())
		w.require(s.Movement == "", "shard %s is deleted under its streams", r.GetName())
	case *controlv1.DeleteTabletRequest:
		if s := w.truth.ShardOf(r.GetAlias()); s != nil {
			w.require(s.Record.GetPrimary() != r.GetAlias(), "primary %s is deleted", r.GetAlias())
		}
	case *controlv1.CreateReshardRequest:
		w.require(w.truth.Workflows[r.GetId()] == nil, "workflow %s is created twice", r.GetId())
		if len(w.failedStarts) > 0 {
			w.truth.Workflows[r.GetId()] = &workflowv1.Workflow{
				Id: r.Id, State: workflowv1.State_STATE_FAILED.Enum(),
				Operation: w.failedStarts[0],
			}
			w.failedStarts[0].EndedAt = timestamppb.New(w.now)
			w.failedStarts = w.failedStarts[1:]
			return nil
		}
		w.truth.AssumeCalled(r, w.now)
		return w.operate(r.GetId(), "run", nil)
	case *controlv1.SwitchTrafficRequest:
		return w.operate(r.GetId(), movement.Switch, r)
	case *controlv1.ReverseTrafficRequest:
		return w.operate(r.GetId(), movement.Reverse, r)
	case *controlv1.CompleteReshardRequest:
		w.require(w.truth.Workflows[r.GetId()].GetStage() == movement.Switched, "completed before the cutover")
		return w.operate(r.GetId(), movement.Complete, r)
	case *controlv1.CancelReshardRequest:
		if w.targetsMayServe(r.GetId()) { // start has checked that this is a race
			return refused
		}
	}
	w.truth.AssumeCalled(request, w.now)
	return nil
}

func (w *world) targetsMayServe(id string) bool {
	_, _, isIrreversible := workflow.PastPointOfNoReturn(w.truth.Workflows[id])
	return isIrreversible || w.truth.Workflows[id].GetStage() == movement.Switched
}

func passPointOfNoReturn(op *workflowv1.Operation) {
	op.Steps = []*workflowv1.Step{{NoReturn: new("it serves"), State: workflowv1.StepState_STEP_STATE_BEGUN.Enum()}}
}

// operate runs an operation of a reshard for a while. It outlasts a crash of the control node.
func (w *world) operate(id, name string, effect proto.Message) error {
	wf := w.truth.Workflows[id]
	w.require(wf.GetState() == workflowv1.State_STATE_IDLE, "%s starts while %s is busy", name, id)
	wf.State = workflowv1.State_STATE_RUNNING.Enum()
	wf.Operation = &workflowv1.Operation{Name: &name}
	fails := name == movement.Switch && (w.failCutovers || w.flaky && len(wf.GetHistory()) == 1 && w.rand.IntN(3) == 0)
	var advance func()
	advance = func() {
		if workflow.Final(wf.GetState()) {
			return
		}
		isVerifying := name == movement.Switch && !fails && !w.targetsMayServe(id)
		if isVerifying {
			if !w.holdsCutovers {
				passPointOfNoReturn(wf.GetOperation())
			}
			w.soon(2, advance)
			return
		}
		wf.State = workflowv1.State_STATE_IDLE.Enum()
		if fails {
			ended := &workflowv1.Ended{
				Name: &name, End: workflowv1.End_END_FAILED.Enum(), EndedAt: timestamppb.New(w.now),
			}
			if err := w.cutoverError; err != nil {
				ended.Error, ended.ErrorDetail = new(err.Error()), apierr.Detail(err)
			}
			wf.History = append(wf.History, ended)
			return
		}
		w.truth.AssumeCalled(effect, w.now)
	}
	w.soon(8, advance)
	return nil
}

// settle waits until no work is left or scheduled, and compares the cluster with the spec.
func (w *world) settle() {
	w.t.Helper()
	w.converge()
	w.until("the end of scheduled work", func() bool {
		return w.rec.GetStatus().GetConverged() && !strings.Contains(w.status(), "SCHEDULED")
	})
	for id, wf := range w.truth.Workflows {
		w.require(workflow.Final(wf.GetState()), "workflow %s is left open", id)
	}
	for _, k := range w.spec.Keyspaces {
		shards := maps.Clone(w.truth.Keyspace(k.Name).Shards)
		maps.DeleteFunc(shards, func(_ string, s *reconcile.Shard) bool {
			return s.Record == nil && len(s.Tablets) == 0
		})
		w.require(slices.Equal(sorted(shards), slices.Sorted(slices.Values(k.Shards.Ranges))),
			"shards %v", sorted(shards))
		for name, s := range shards {
			types := map[topov1.TabletType]int{}
			hosts := map[string]bool{}
			for alias, t := range s.Tablets {
				p := w.processes[alias]
				types[t.Record.GetType()]++
				w.require(!hosts[p.provider] || len(w.truth.Reports) == 1, "%s has two tablets of %s", p.provider, name)
				hosts[p.provider] = true
				w.require(t.Healthy, "%s is not healthy", alias)
				w.require(slices.Equal(p.GetSettings().GetServerOptions(), w.spec.ServerOptions),
					"%s has old options", alias)
				w.require(t.Server.GetSeries() >= w.spec.ServerVersion, "%s has an old server", alias)
				w.require(len(w.spec.Cells) == 0 || slices.Contains(w.spec.Cells, p.GetCell()), "%s is left", alias)
			}
			w.require(s.Record.GetServing(), "%s does not serve", name)
			w.require(types[replica] == 1+k.ReplicaCount() && types[rdonly] == k.Rdonly &&
				len(s.Tablets) == types[replica]+types[rdonly], "%s has tablets %v", name, types)
		}
	}
	for name, p := range w.processes {
		if p.GetState() == specv1.InstanceState_INSTANCE_STATE_DELETED || w.lost[p.provider] {
			continue
		}
		w.require(p.GetRole() != specv1.Role_ROLE_TABLET || w.truth.ShardOf(name) != nil, "%s is left behind", name)
		w.require(w.spec.Release == "" || p.GetSettings().GetRelease() == w.spec.Release, "%s has an old release", name)
	}
}
