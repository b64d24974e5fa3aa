package repair

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/repair"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// fault describes how to cause a finding and which action repairs it.
type fault struct {
	name   string
	code   analysis.Code
	action analysis.Recovery
	tablet string
	inject func(s *shard)
	// after, if set, restores state that the repair correctly leaves unchanged.
	after func(s *shard)
}

// writableSQL returns the statements that make a server writable.
func writableSQL(fl *flavor.Flavor) []string {
	if fl.IsMariaDB() {
		return []string{"SET GLOBAL read_only=0"}
	}
	return []string{"SET GLOBAL super_read_only=0", "SET GLOBAL read_only=0"}
}

// semiSyncPrefixes returns the name prefixes of the source and replica semi-sync variables.
func semiSyncPrefixes(fl *flavor.Flavor) (source, replica string) {
	if fl.IsMariaDB() {
		return "rpl_semi_sync_master_", "rpl_semi_sync_slave_"
	}
	return "rpl_semi_sync_source_", "rpl_semi_sync_replica_"
}

// changeSourceSQL returns the statement that sets alias as a server's replication source.
func (s *shard) changeSourceSQL(alias string) string {
	return s.fl.ChangeSource(flavor.Source{
		Host: "127.0.0.1", Port: s.tablets[alias].cfg.ServerPort, User: s.creds.Repl.User,
		Password: s.creds.Repl.Password,
	})
}

func primaryFaults() []fault {
	return []fault{
		{name: "the primary is read-only", code: analysis.PrimaryReadOnly, action: analysis.SetWritable, tablet: a,
			inject: func(s *shard) { s.sql(a, s.fl.ReadOnly()...) }},
		{name: "the primary has a source", code: analysis.PrimaryHasSource, action: analysis.DetachPrimary, tablet: a,
			inject: func(s *shard) { s.sql(a, s.changeSourceSQL(b)) }},
		{
			name: "semi-sync timeout is one second", code: analysis.PrimarySemiSyncOff,
			action: analysis.SetSemiSync, tablet: a,
			inject: func(s *shard) {
				source, _ := semiSyncPrefixes(s.fl)
				s.sql(a, "SET GLOBAL "+source+"timeout=1000")
			},
		},
		{name: "semi-sync is off", code: analysis.PrimarySemiSyncOff, action: analysis.SetSemiSync, tablet: a,
			inject: func(s *shard) { source, _ := semiSyncPrefixes(s.fl); s.sql(a, "SET GLOBAL "+source+"enabled=0") }},
		{
			name: "semi-sync is on against the policy", code: analysis.PrimarySemiSyncOn,
			action: analysis.SetSemiSync, tablet: a,
			inject: func(s *shard) {
				s.setDurability(topov1.Durability_DURABILITY_NONE)
				s.waitFor("the agent to apply the policy", func() error { return s.checkSemiSyncSource("0") })
				source, _ := semiSyncPrefixes(s.fl)
				s.sql(a, "SET GLOBAL "+source+"enabled=1")
			},
			after: func(s *shard) {
				s.must(s.checkSemiSyncSource("0"))
				s.setDurability(topov1.Durability_DURABILITY_SEMI_SYNC)
				s.waitFor("the agent to apply the policy", func() error { return s.checkSemiSyncSource("1") })
			},
		},
	}
}

// checkSemiSyncSource checks whether semi-sync is enabled on the primary.
func (s *shard) checkSemiSyncSource(want string) error {
	source, _ := semiSyncPrefixes(s.fl)
	if got := s.value(a, "SELECT @@GLOBAL."+source+"enabled"); got != want {
		return fmt.Errorf("semi-sync source enabled: %s, want %s", got, want)
	}
	return nil
}

func replicaFaults() []fault {
	return []fault{
		{name: "a replica is writable", code: analysis.ReplicaWritable, action: analysis.FenceTablet, tablet: b,
			inject: func(s *shard) { s.sql(b, writableSQL(s.fl)...) },
			after:  func(s *shard) { s.runRepair(s.request(analysis.SetSource, "", b), workflowv1.State_STATE_DONE) }},
		{name: "a replica has no source", code: analysis.ReplicationNotSet, action: analysis.SetSource, tablet: b,
			inject: func(s *shard) { s.sql(b, s.fl.StopReplication(), s.fl.ResetReplica()) }},
		{
			name: "a replica has the wrong source", code: analysis.ReplicaWrongSource,
			action: analysis.SetSource, tablet: b,
			inject: func(s *shard) { s.sql(b, s.fl.StopReplication(), s.changeSourceSQL(c), s.fl.StartReplication()) },
		},
		{name: "replication is stopped", code: analysis.ReplicaStopped, action: analysis.StartReplication, tablet: b,
			inject: func(s *shard) { s.sql(b, s.fl.StopReplication()) }},
		{name: "the receiver is stopped", code: analysis.ReplicaStopped, action: analysis.StartReplication, tablet: c,
			inject: func(s *shard) { s.sql(c, s.fl.StopReceiver()) }},
		{name: "the applier is stopped", code: analysis.ReplicaStopped, action: analysis.StartReplication, tablet: c,
			inject: func(s *shard) { s.sql(c, strings.Replace(s.fl.StopReceiver(), "IO_THREAD", "SQL_THREAD", 1)) }},
		{
			name: "a replica does not acknowledge", code: analysis.ReplicaSemiSyncOff,
			action: analysis.SetSemiSync, tablet: b,
			inject: func(s *shard) {
				_, replica := semiSyncPrefixes(s.fl)
				s.sql(b, "SET GLOBAL "+replica+"enabled=0", s.fl.StopReceiver(), s.fl.StartReceiver())
			},
		},
		{
			name: "an rdonly tablet acknowledges", code: analysis.ReplicaSemiSyncOn,
			action: analysis.SetSemiSync, tablet: c,
			inject: func(s *shard) {
				_, replica := semiSyncPrefixes(s.fl)
				s.sql(c, "SET GLOBAL "+replica+"enabled=1", s.fl.StopReceiver(), s.fl.StartReceiver())
			},
		},
		{name: "a replica has type primary", code: analysis.TypeMismatch, action: analysis.SetType, tablet: b,
			inject: func(s *shard) { s.must(s.setType(b, topov1.TabletType_TABLET_TYPE_PRIMARY)) }},
		{name: "the primary has type replica", code: analysis.TypeMismatch, action: analysis.SetType, tablet: a,
			inject: func(s *shard) { s.must(s.setType(a, topov1.TabletType_TABLET_TYPE_REPLICA)) }},
	}
}

// request builds a repair request for the shard's current term.
func (s *shard) request(action analysis.Recovery, cause analysis.Code, tablet string) run.Request {
	s.t.Helper()
	rec, _, err := s.topo.Shard(s.t.Context(), keyspace, name)
	s.must(err)
	spec := &orchv1.RecoverySpec{
		Keyspace: new(keyspace), Shard: new(name), Term: rec.Term, Tablet: &tablet,
	}
	if cause != "" {
		spec.Cause = new(string(cause))
	}
	return run.Request{
		ID: keyspace + ".repair", Kind: string(action), Title: "a test", Spec: spec,
		Reservations: []string{"recovery " + keyspace + "/" + name}, By: "test",
	}
}

// runRepair runs a repair workflow to completion.
func (s *shard) runRepair(
	req run.Request, want workflowv1.State, fence ...func(context.Context, *topov1.Tablet) (bool, error),
) *workflowv1.Workflow {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	deps := repair.Deps{Topo: s.topo, Agents: s.dialer, Name: "test", Release: version.Version}
	for _, f := range fence {
		deps.Fence = f
	}
	r, err := run.New(run.Config{
		Topo: s.topo, Owner: "test", Kinds: repair.Kinds(deps), Log: slog.New(slog.DiscardHandler),
	})
	s.must(err)
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	defer func() { cancel(); <-done }()
	_, err = r.Begin(ctx, req)
	s.must(err)
	w, err := r.Journal().Follow(ctx, req.ID, func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	s.must(err)
	if w.GetState() != want {
		s.t.Errorf("%s is %s: %s", req.Kind, workflow.StateName(w.GetState()), w.GetOperation().GetError())
	}
	return w
}

// TestRepairs injects and repairs each fault in turn, and writes rows in between.
func TestRepairs(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			s := newShard(t, flavorKind)
			s.sql(a, "CREATE TABLE shop.t (id INT AUTO_INCREMENT PRIMARY KEY)")
			for _, f := range append(primaryFaults(), replicaFaults()...) {
				t.Run(f.name, func(t *testing.T) { s.forSubtest(t).injectAndRepair(f) })
			}
			t.Run("several faults on one tablet", func(t *testing.T) { s.forSubtest(t).repairMultipleFaults() })
			t.Run("requests that conflict with the tablet's role", func(t *testing.T) {
				s.forSubtest(t).checkInvalidRequests()
			})
			t.Run("stale primary", func(t *testing.T) { s.forSubtest(t).repairStalePrimary() })
			t.Run("a server whose agent is dead", func(t *testing.T) { s.forSubtest(t).fenceWithoutAgent() })
		})
	}
}

// forSubtest returns a copy of the shard bound to a subtest.
func (s *shard) forSubtest(t *testing.T) *shard {
	sub := *s
	sub.t = t
	return &sub
}

// tryRepair injects a fault and runs its repair. It returns an error if the workflow did not report
// the fault, which also happens if the agent fixed it first.
func (s *shard) tryRepair(f fault) error {
	f.inject(s)
	injectedAt := time.Now()
	s.waitFor("the finding", func() error {
		err := s.checkDetected(f)
		// An agent that was still reconciling after the previous fault may have fixed this one
		// before it was detected.
		if err != nil && time.Since(injectedAt) > reinjectDelay {
			f.inject(s)
			injectedAt = time.Now()
		}
		return err
	})
	w := s.runRepair(s.request(f.action, f.code, f.tablet), workflowv1.State_STATE_DONE)
	step := w.GetOperation().GetSteps()[0]
	if parts := step.GetParts(); len(parts) < 2 || !strings.HasPrefix(parts[0].GetDetail(), string(f.code)) {
		return fmt.Errorf("the repair reports: %v", parts)
	}
	s.t.Logf("repaired in %.2f s: %v", step.GetTook().AsDuration().Seconds(), step.GetParts())
	return nil
}

func (s *shard) injectAndRepair(f fault) {
	s.waitFor("the workflow to repair the fault", func() error { return s.tryRepair(f) })
	if f.after != nil {
		f.after(s)
	}
	s.waitFor("a healthy shard", s.checkHealthy)
	s.sql(a, "INSERT INTO shop.t VALUES ()")
	rows := s.value(a, "SELECT COUNT(*) FROM shop.t")
	for _, alias := range []string{b, c} {
		s.waitFor("the rows on "+alias, func() error {
			if got := s.value(alias, "SELECT COUNT(*) FROM shop.t"); got != rows {
				return fmt.Errorf("it has %s of %s rows", got, rows)
			}
			return nil
		})
	}
}

// repairMultipleFaults injects all replica faults at once and repeatedly repairs the finding with
// the highest priority.
func (s *shard) repairMultipleFaults() {
	testenv.Require(s.t, testenv.Full)
	_, replica := semiSyncPrefixes(s.fl)
	s.sql(b, s.fl.StopReplication(), s.fl.ResetReplica(), "SET GLOBAL "+replica+"enabled=0")
	s.sql(b, writableSQL(s.fl)...)
	var order []analysis.Code
	s.waitFor("nothing to be repaired", func() error {
		list, err := s.findings()
		if err != nil {
			return err
		}
		for _, f := range list {
			if f.Status == analysis.Repair {
				order = append(order, f.Code)
				s.runRepair(s.request(f.Action, f.Code, f.Tablet), workflowv1.State_STATE_DONE)
				return fmt.Errorf("%s was found", f.Code)
			}
		}
		return s.checkHealthy()
	})
	// The first RPC also wakes the agent, which may fix the remaining faults itself.
	if len(order) == 0 || len(order) > 3 || order[0] != analysis.ReplicaWritable {
		s.t.Errorf("repaired in this order: %v", order)
	}
}

// checkDetected returns nil if the fault is detected and calls for a repair.
func (s *shard) checkDetected(f fault) error {
	list, err := s.findings()
	if err != nil {
		return err
	}
	for _, g := range list {
		if g.Code == f.code && g.Tablet == f.tablet && g.Status == analysis.Repair {
			return nil
		}
	}
	return fmt.Errorf("the findings are %v", list)
}

// checkInvalidRequests checks that agents reject semi-sync requests that conflict with their role
// or lack a term.
func (s *shard) checkInvalidRequests() {
	for what, req := range map[string]struct {
		tablet string
		req    *tabletv1.SetSemiSyncRequest
	}{
		"source side on a replica": {b, &tabletv1.SetSemiSyncRequest{
			Term: proto.Uint64(1), Source: new(true),
		}},
		"replica side on the primary": {a, &tabletv1.SetSemiSyncRequest{
			Term: proto.Uint64(1), Replica: new(true),
		}},
		"both sides at once": {a, &tabletv1.SetSemiSyncRequest{
			Term: proto.Uint64(1), Source: new(true), Replica: new(false),
		}},
		"no term": {a, &tabletv1.SetSemiSyncRequest{Source: new(false)}},
	} {
		rec, _, err := s.topo.TabletByAlias(s.t.Context(), req.tablet)
		s.must(err)
		if _, err := s.dialer.Agent(rec).SetSemiSync(s.t.Context(),
			connect.NewRequest(req.req)); connect.CodeOf(err) != connect.CodeFailedPrecondition {
			s.t.Errorf("%s: %v", what, err)
		}
	}
}

// repairStalePrimary partitions the primary from the topology and promotes another tablet. The old
// primary fences itself when its peers report the new term, but considers itself primary until it
// is repaired. Once the topology is reachable, it must be a normal replica.
func (s *shard) repairStalePrimary() {
	testenv.Require(s.t, testenv.Full)
	s.tablets[a].store.partitioned.Store(true)
	s.must(s.topo.UpdateShard(s.t.Context(), keyspace, name, func(rec *topov1.Shard) error {
		rec.Term, rec.Primary = proto.Uint64(2), new(b)
		return nil
	}))
	s.waitFor("the finding", func() error {
		if s.value(a, "SELECT @@GLOBAL.read_only") != "1" {
			return fmt.Errorf("it is writable")
		}
		return s.checkDetected(fault{code: analysis.StalePrimary, tablet: a})
	})
	s.runRepair(s.request(analysis.FenceTablet, analysis.StalePrimary, a), workflowv1.State_STATE_DONE)
	if s.value(a, "SELECT @@GLOBAL.read_only") != "1" {
		s.t.Error("it is writable")
	}
	s.runRepair(s.request(analysis.SetSource, "", a), workflowv1.State_STATE_DONE)
	s.tablets[a].store.partitioned.Store(false)
	s.waitFor("the type mismatch to be detected", func() error {
		return s.checkDetected(fault{code: analysis.TypeMismatch, tablet: a})
	})
	for _, alias := range []string{a, b} {
		s.runRepair(s.request(analysis.SetType, analysis.TypeMismatch, alias), workflowv1.State_STATE_DONE)
	}
	s.waitFor("a healthy shard", s.checkHealthy)
}

// fenceWithoutAgent fences a server whose agent is down. Another agent must do it, or the control
// node itself if all agents are down.
func (s *shard) fenceWithoutAgent() {
	s.tablets[c].stop()
	fencedByControl := false
	fenceDirectly := func(ctx context.Context, rec *topov1.Tablet) (bool, error) {
		fencedByControl = true
		addr := net.JoinHostPort(rec.GetHost(), strconv.FormatUint(uint64(rec.GetMysqlPort()), 10))
		return fence.Remote(ctx, addr, fence.Account{User: s.creds.DBA.User, Password: s.creds.DBA.Password},
			[]string{s.creds.App.User}, 0)
	}
	for _, allAgentsDown := range []bool{false, true} {
		if allAgentsDown {
			s.tablets[a].stop()
			s.tablets[b].stop()
		}
		s.sql(c, writableSQL(s.fl)...)
		s.runRepair(s.request(analysis.FenceTablet, analysis.ReplicaWritable, c), workflowv1.State_STATE_DONE,
			fenceDirectly)
		if fencedByControl != allAgentsDown {
			s.t.Errorf("all agents down: %v, but fenced by the control node: %v", allAgentsDown, fencedByControl)
		}
		if s.value(c, "SELECT @@GLOBAL.read_only") != "1" {
			s.t.Errorf("the server is writable after fencing (all agents down: %v)", allAgentsDown)
		}
	}
}
