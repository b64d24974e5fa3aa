package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/types/known/anypb"
)

// Report is the result of a run.
type Report struct {
	// Err is a *Violation, an error in the simulator itself, or nil on success.
	Err error
	// Writes is the number of acknowledged writes. Took is the simulated duration.
	Writes int
	Took   time.Duration
	// Recoveries counts the recoveries that control nodes started, by kind.
	Recoveries map[analysis.Recovery]int
	// Rewinds counts the trimmed MySQL binlogs. RecoveryTime is how long the run lasted after its
	// last fault.
	Rewinds      int
	RecoveryTime time.Duration
	// Log is set only if the script is Verbose.
	Log []string
}

// Run runs a script until the shard is healthy again or an invariant is violated.
func Run(s Script) Report {
	w := newWorld(s)
	w.extendFaultPeriod(s.end())
	for _, f := range s.Faults {
		if f.On == "" {
			w.After(f.At, func() { w.inject(w.resolve(f)) })
		} else {
			w.waiting = append(w.waiting, f)
		}
	}
	healthy := false
	var poll func()
	poll = func() {
		healthy = w.Now() > w.faultsEnd+time.Second && w.checker.unhealthyReason(w.faultsEnd) == ""
		w.After(250*time.Millisecond, poll)
	}
	poll()
	err := w.Run(maxRunDuration, func() bool { return healthy || w.Now() > w.faultsEnd+healthyWithin })
	if err == nil && !healthy && !w.checker.dataLost() {
		w.checker.fail(NeverHealthy, "after %v: %s", healthyWithin, w.checker.unhealthyReason(w.faultsEnd))
		for _, t := range w.tablets {
			w.log("%v, %v", t.server, t.agent)
		}
		for _, n := range w.nodes {
			for _, line := range n.findings() {
				w.log("%s: %s", n.Name, line)
			}
		}
		err = w.checker.violation
	}
	if err == nil && s.semiSync() && healthy {
		p := w.tablet(w.etcd.snapshot().shard.GetPrimary())
		if id := firstMissingWrite(p.server.binlog, w.history.acked); id != 0 {
			err = &Violation{LostWrite, fmt.Sprintf("write %d, at the end, by %v", id, p.server)}
		}
	}
	return Report{
		Err: err, Writes: len(w.history.acked), Recoveries: w.checker.recoveries, Took: w.Now(), Log: w.lines,
		Rewinds: w.rewinds, RecoveryTime: w.Now() - w.faultsEnd,
	}
}

// maxRunDuration exceeds the length of any run, since fault durations and recovery time are
// bounded.
const maxRunDuration = time.Hour

// extendFaultPeriod records that a fault lasts until end.
func (w *world) extendFaultPeriod(end time.Duration) {
	w.faultsEnd = max(w.faultsEnd, end+100*time.Millisecond)
}

// inject starts a fault and schedules its end.
func (w *world) inject(f Fault) {
	w.log("FAULT %v", f)
	w.checker.recordFault(nil, f.For)
	switch f.Kind {
	case "etcd-outage":
		w.etcd.startOutage(f.For)
	case "cut":
		w.blockLinkFor(f.Targets[0], f.Targets[1], f.For)
	case "split":
		w.blockLinkFor(f.Targets[0], f.Targets[1], f.For)
		w.blockLinkFor(f.Targets[1], f.Targets[0], f.For)
	case "isolate", "partition":
		for _, name := range append(w.spec.names(), "etcd") {
			if slices.Contains(f.Targets, name) {
				continue
			}
			for _, here := range f.Targets {
				w.blockLinkFor(here, name, f.For)
				w.blockLinkFor(name, here, f.For)
			}
		}
	case "unwatched":
		for _, name := range append(w.nodeNames(), "etcd") {
			w.blockLinkFor(f.Targets[0], name, f.For)
			w.blockLinkFor(name, f.Targets[0], f.For)
		}
	case "partition-from-tablets":
		w.partitionFromTablets(f)
	case "kill-node", "pause-node":
		i := slices.IndexFunc(w.nodes, func(n *node) bool { return n.Name == f.Targets[0] })
		if i >= 0 {
			w.injectNodeFault(w.nodes[i], f)
		}
	default:
		if t := w.tablet(f.Targets[0]); t != nil {
			w.injectTabletFault(t, f)
		}
	}
}

// partitionFromTablets partitions a host from all other tablets but not from etcd. The partition
// is permanent if the fault has no duration and no tablet is cloned. It does not justify a recovery
// on any tablet.
func (w *world) partitionFromTablets(f Fault) {
	for _, t := range w.tablets {
		if t.alias == f.Targets[0] {
			continue
		}
		w.Block(f.Targets[0], t.alias)
		w.Block(t.alias, f.Targets[0])
		heal := func() { w.Unblock(f.Targets[0], t.alias); w.Unblock(t.alias, f.Targets[0]) }
		if f.For > 0 {
			w.After(f.For, heal)
			continue
		}
		w.After(healthyWithin/4, func() {
			if w.cloned != "" { // a node that reaches only etcd can hold on to a clone that it has resumed
				heal()
				w.extendFaultPeriod(w.Now())
			}
		})
	}
}

// nodeNames returns the names of the control nodes.
func (w *world) nodeNames() []string {
	var out []string
	for _, n := range w.nodes {
		out = append(out, n.Name)
	}
	return out
}

// blockLinkFor drops messages in one direction for d. This justifies replacing a primary at one end
// only if the other end is a replica or etcd. Being unreachable from control nodes or gateways does
// not.
func (w *world) blockLinkFor(from, to string, d time.Duration) {
	if from == to {
		return
	}
	for _, ends := range [][2]string{{from, to}, {to, from}} {
		if t := w.tablet(ends[0]); t != nil && (ends[1] == "etcd" || w.tablet(ends[1]) != nil) {
			w.checker.recordFault(t, d)
		}
	}
	w.Block(from, to)
	w.After(d, func() { w.Unblock(from, to) })
}

func (w *world) injectNodeFault(n *node, f Fault) {
	if f.Kind == "pause-node" {
		n.Pause(f.For)
		return
	}
	n.Kill()
	w.After(f.For, func() {
		if !n.Up() {
			n.start()
		}
	})
}

func (w *world) injectTabletFault(t *tablet, f Fault) {
	if f.Kind != "slow-applier" { // a primary has no applier
		w.checker.recordFault(t, f.For)
	}
	killServer := func() {
		t.brokenUntil = max(t.brokenUntil, w.Now()+f.For)
		t.server.crash()
	}
	killAgent := func() {
		t.agent.Kill()
		w.After(f.For, func() {
			if !t.agent.Up() {
				t.agent.start()
			}
		})
	}
	switch f.Kind {
	case "kill-server":
		killServer()
	case "kill-agent":
		killAgent()
	case "kill-both":
		killServer()
		killAgent()
	case "power-loss":
		killServer()
		killAgent()
		t.rebooted, t.lostRelay = true, append(t.lostRelay, t.server.relay...)
		t.server.dropRelay()
	case "damage-data":
		t.damaged = true
		t.server.crash()
	case "errant-write", "errant-detach":
		w.writeOnReplica(t.server, f.Kind == "errant-detach")
	case "purge":
		w.purgeBinlogs(t.server)
	case "pause-server":
		t.server.Pause(f.For)
	case "pause-agent":
		t.agent.Pause(f.For)
	case "pause-host":
		t.server.Pause(f.For)
		t.agent.Pause(f.For)
	case "disk-full":
		w.fillDisk(t, f.For)
	case "slow-applier":
		t.server.applyEvery = 300 * time.Millisecond
		w.After(f.For, func() { t.server.applyEvery = time.Millisecond })
	case "planned":
		w.requestPlannedReparent(f)
	default:
		panic("no such fault: " + f.Kind)
	}
}

// writeOnReplica commits an operator's transaction on a replica. With detach, the operator also
// removes the source once the relay log is applied. The operator does not interfere with a
// reparent.
func (w *world) writeOnReplica(s *server, detach bool) {
	v := w.etcd.snapshot()
	if !s.usable() || s.source == nil || s.lastTerm() != v.shard.GetTerm() ||
		v.reservations[policy.ShardReservation(keyspaceName, shardName)] != "" {
		return
	}
	if detach {
		if s.applierErrno != 0 {
			return
		}
		s.binlog = append(s.binlog, s.relay...)
		s.resetReplica()
	}
	s.commitTo(s.appendLocal(0, 0))
	s.stray = append(s.stray, s.binlog[s.visible-1])
}

// purgeBinlogs purges the binlogs of a semi-sync primary up to its last acknowledged write, except
// for those that it is sending. None of these transactions can become errant.
func (w *world) purgeBinlogs(s *server) {
	if !s.acceptsWrites() || !w.spec.semiSync() || len(w.history.acked) == 0 {
		return
	}
	last := w.history.acked[len(w.history.acked)-1]
	n := slices.IndexFunc(s.binlog, func(t *txn) bool { return t.write == last })
	for r, d := range s.dumps {
		if r.Up() {
			n = min(n, d.got)
		}
	}
	s.purged = max(s.purged, n)
}

// diskFullAbortDelay is how long MariaDB lets writes wait on a full disk before it crashes.
const diskFullAbortDelay = 8 * time.Second

func (w *world) fillDisk(t *tablet, d time.Duration) {
	s := t.server
	s.diskFull = true
	incarnation := s.Incarnation()
	if s.mariadb && d > diskFullAbortDelay {
		w.After(diskFullAbortDelay, func() {
			if s.Up() && s.Incarnation() == incarnation && len(s.stuck) > 0 {
				t.brokenUntil = max(t.brokenUntil, w.Now()+d-diskFullAbortDelay)
				s.crash()
			}
		})
	}
	w.After(d, func() {
		s.diskFull = false
		stuck := s.stuck
		s.stuck = nil
		for _, c := range stuck {
			if !s.Up() {
				return
			}
			c.reply(errDiskFull)
		}
	})
}

// requestPlannedReparent simulates an operator's request for a planned reparent on the first
// control node.
func (w *world) requestPlannedReparent(Fault) {
	n := w.nodes[0]
	if !n.Up() || n.view == nil {
		return
	}
	for _, t := range w.tablets {
		w.checker.recordFault(t, 0)
	}
	n.Spawn(func(p *engine.Proc) {
		spec, err := anypb.New(&orchv1.RecoverySpec{
			Keyspace: new(keyspaceName), Shard: new(shardName), Term: n.view.shard.Term,
		})
		if err != nil {
			panic(err)
		}
		var steps []workflow.Step
		for _, s := range w.steps(analysis.PlannedReparent) {
			steps = append(steps, s.Step)
		}
		w.recoveries++
		rec, err := workflow.New(workflow.Plan{
			ID: fmt.Sprintf("%s.asked-%d", keyspaceName, w.recoveries), Kind: string(analysis.PlannedReparent),
			Spec: spec, Reservations: w.reservations(analysis.PlannedReparent, ""),
			Operation: workflow.Operation{
				Name: operation, Steps: steps, By: "operator", Deadline: n.wall().Add(workflowTimeout),
			},
		}, n.wall())
		if err != nil {
			panic(err)
		}
		n.own[rec.GetId()] = true
		_, err = w.topology(p).CreateWorkflow(ctx, rec)
		w.log("operator requests %s: %v", rec.GetId(), err)
	})
}

// Shrink minimizes a failing script. It removes faults one at a time and then network noise and
// clock skew, as long as the same invariant is violated.
func Shrink(s Script) Script {
	broken := invariant(Run(s).Err)
	same := func(c Script) bool { return invariant(Run(c).Err) == broken }
	for i := 0; i < len(s.Faults); {
		c := s
		c.Faults = slices.Delete(slices.Clone(s.Faults), i, i+1)
		if same(c) {
			s = c
		} else {
			i++
		}
	}
	for _, simpler := range []func(*Script){
		func(c *Script) { c.Hidden = nil }, func(c *Script) { c.Network = "calm" },
		func(c *Script) { c.Skew, c.Drift = 0, 0 },
		func(c *Script) { c.Nodes = c.minNodes() }, func(c *Script) { c.Gateways = 1 },
	} {
		c := s
		simpler(&c)
		if same(c) {
			s = c
		}
	}
	return s
}

// minNodes returns the minimum number of control nodes for the script. A node that is partitioned
// from all tablets needs a second one to take over.
func (s Script) minNodes() int {
	if slices.ContainsFunc(s.Faults, func(f Fault) bool { return f.Kind == "partition-from-tablets" && f.For == 0 }) {
		return min(s.Nodes, 2)
	}
	return 1
}

func invariant(err error) string {
	if err == nil {
		return ""
	}
	name, _, _ := strings.Cut(err.Error(), ":")
	return name
}
