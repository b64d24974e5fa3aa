package sim

import (
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	minReconnectDelay, maxReconnectDelay = 200 * time.Millisecond, 5 * time.Second
	// streamIdleTimeout is how long a status stream may be idle before it is considered broken.
	streamIdleTimeout = 5 * time.Second
)

// node models a control node. It runs the real decision logic on status streams, probe results and
// the topology, and uses the real workflow state machine.
type node struct {
	*engine.Actor
	w *world

	// All remaining fields are reset when the process restarts.
	view    *snapshot
	viewAt  time.Time
	history *policy.History
	state   decision.State
	streams map[*tablet]*stream
	probes  map[*tablet]probeResult
	probing map[*tablet]bool
	work    engine.Signal
	busy    map[string]bool
	// own holds the workflows that this node started. seen records when other workflows last
	// changed. registeredUntil is how long the node's registration is guaranteed to last.
	own             map[string]bool
	seen            map[string]observedRevision
	registeredUntil time.Time
	// lastFindings holds the findings of the last analysis pass, for diagnostics.
	lastFindings []decision.Decided
}

// stream is a node's status stream from one agent.
type stream struct {
	obs         evidence.Observation
	incarnation int
	backoff     time.Duration
	retryAt     time.Duration
	lastAt      time.Duration
}

func newNode(w *world, name string) *node {
	n := &node{Actor: w.Actor(name, w.host(name)), w: w}
	n.start()
	return n
}

func (n *node) start() {
	*n = node{Actor: n.Actor, w: n.w}
	n.Start()
	n.streams, n.probes, n.probing, n.busy = map[*tablet]*stream{}, map[*tablet]probeResult{}, map[*tablet]bool{},
		map[string]bool{}
	n.own, n.seen = map[string]bool{}, map[string]observedRevision{}
	n.w.etcd.watch(n.Actor, func(s *snapshot) {
		n.view, n.viewAt = s, n.wall()
		n.history = policy.ReadHistory(&topo.WorkflowsView{Finished: s.finished, Reservations: s.reservations,
			Revision: s.rev},
			n.history, n.wall())
		n.work.Fire()
	})
	if n.w.spec.ShardOwnership {
		n.Spawn(n.register)
	}
	n.Spawn(n.decide)
	n.Spawn(n.run)
	for _, t := range n.w.tablets {
		n.streams[t] = &stream{backoff: minReconnectDelay}
		n.Spawn(func(p *engine.Proc) { n.monitorStream(p, t) })
	}
}

func (n *node) wall() time.Time { return n.Host.Wall(n.w.World) }

// receiveStatus handles a status from an agent's stream.
func (n *node) receiveStatus(t *tablet, st *tabletv1.FullStatus) {
	s := n.streams[t]
	if s == nil || s.obs.Unreachable != "" && n.w.Now() < s.retryAt {
		return // the stream is waiting to reconnect
	}
	*s = stream{
		obs:         evidence.Observation{Record: n.w.record(n.view, t.alias), Status: st, ReceivedAt: n.wall()},
		incarnation: t.agent.Incarnation(), backoff: minReconnectDelay, lastAt: n.w.Now(),
	}
}

// monitorStream detects a broken status stream and schedules reconnects.
func (n *node) monitorStream(p *engine.Proc, t *tablet) {
	for {
		p.Sleep(100 * time.Millisecond)
		s := n.streams[t]
		linked := n.w.Linked(n.Host, t.agent.Host)
		gone := linked && (!t.agent.Up() || t.agent.Incarnation() != s.incarnation && s.incarnation != 0)
		broken := s.obs.Unreachable == "" && (gone || s.obs.Status != nil && n.w.Now()-s.lastAt > streamIdleTimeout)
		if !broken && (s.obs.Unreachable == "" || n.w.Now() < s.retryAt) {
			continue
		}
		if s.obs.Unreachable == "" {
			s.obs.Since = n.wall()
		}
		alive := linked && t.agent.Up() && !t.agent.Paused()
		if alive && !broken {
			continue // the next status reopens the stream
		}
		s.obs.Unreachable, s.obs.Refused, s.obs.TriedAt, s.incarnation = "the stream broke",
			linked && !t.agent.Up(), n.wall(), 0
		s.retryAt = n.w.Now() + s.backoff
		s.backoff = min(2*s.backoff, maxReconnectDelay)
	}
}

// decide runs the decision logic in a loop and carries out its actions.
func (n *node) decide(p *engine.Proc) {
	for {
		if n.view != nil {
			notOwnerReason, gracePeriod := n.deferToOwner()
			in := decision.Input{
				Evidence: n.input(), History: n.recoveryHistory(), NotOwnerReason: notOwnerReason,
				TakeoverDelay: gracePeriod,
			}
			state, actions := n.w.step(n.state, in, n.wall())
			n.state, n.lastFindings = state, actions.Findings
			for _, alias := range actions.Probe {
				n.probe(n.w.tablet(alias))
			}
			if actions.Start != nil {
				n.Spawn(func(p *engine.Proc) { n.begin(p, actions.Start) })
			}
			p.Sleep(max(actions.Next.Sub(n.wall()), n.w.spec.StepEvery))
			continue
		}
		p.Sleep(decision.IdleInterval)
	}
}

func (n *node) probe(t *tablet) {
	if n.probing[t] {
		return
	}
	n.probing[t] = true
	n.Spawn(func(p *engine.Proc) {
		n.probes[t] = n.w.probe(p, n.probes[t], t.server.Actor)
		n.probing[t] = false
	})
}

// input returns the node's current evidence.
func (n *node) input() evidence.Input {
	in := evidence.Input{
		Observer: n.Name, Release: release, Keyspace: n.view.keyspace, Shard: n.view.shard, Tablets: n.view.tablets,
		RecordsAt: n.viewAt,
		Lease:     evidence.LeaseOf(n.view.lease, n.viewAt), Reports: map[string]evidence.Observation{},
		Servers: map[string]fact.Fact[evidence.Contact]{},
	}
	for t, s := range n.streams {
		if s.obs.Status != nil || s.obs.Unreachable != "" {
			in.Reports[t.alias] = s.obs
		}
	}
	for t, c := range n.probes {
		if c.reachability != 0 {
			at := n.wall().Add(c.at - n.w.Now())
			in.Servers[t.alias] = fact.Known(evidence.Contact{
				Reachability: evidence.Reachability(c.reachability), Since: at,
			}, at, n.Name)
		}
	}
	return in
}

// recoveryHistory returns the recorded past and running recoveries.
func (n *node) recoveryHistory() recovery.History {
	past := n.history.Past(keyspaceName, shardName, nil)
	l := recovery.History{
		Policy: fact.Known(recovery.Policy{}, n.viewAt, "topology"), Past: fact.Known(past, n.viewAt, "topology"),
		Running: fact.Known(n.history.Running(keyspaceName, shardName), n.viewAt, "topology"),
		Copying: n.history.Copying(),
	}
	l.Running = l.Running.Fresh(n.wall(), evidence.RecordsMaxAge)
	return l
}

// findings returns the latest findings with their policy decisions, for the run log.
func (n *node) findings() []string {
	var out []string
	for _, d := range n.lastFindings {
		if d.Status != analysis.Unknown {
			out = append(out, d.Key()+": "+d.Decision.Reason)
		}
	}
	return slices.Compact(out)
}
