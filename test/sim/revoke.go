package sim

import (
	"errors"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	revokeTimeout         = 12 * time.Second
	stopReceiverTimeout   = 9 * time.Second
	applyTimeout          = 15 * time.Second
	gracefulDemoteTimeout = 3 * time.Second
	primaryProbeTimeout   = 300 * time.Millisecond
	pollInterval          = 100 * time.Millisecond
	leaseBlockTTL         = 30 * time.Second
)

// isAgentError reports whether err came from the agent and not from the network. The agent has then
// persisted the request, even though the server operation failed.
func isAgentError(err error) bool {
	return err != nil && !errors.Is(err, engine.ErrRefused) && !errors.Is(err, engine.ErrTimeout)
}

// revocation holds the state of an attempt to end a primary term.
type revocation struct {
	*driver
	seen        recovery.Shard
	old         *tablet
	ev          recovery.Evidence
	termination recovery.TermEnd
	lease       int64
	tried       bool
	changed     engine.Signal
	// spawn starts a background process that is stopped when the revocation ends.
	spawn func(func(*engine.Proc))
}

// revoke ends the old primary term and selects the candidate as soon as the evidence is sufficient.
func (d *driver) revoke() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	r := &revocation{
		driver: d, seen: d.statuses(rec), old: d.n.w.tablet(rec.GetPrimary()),
		ev: recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{}},
	}
	if recovery.Serves(r.seen.Tablets[r.old.alias].Status, d.term()).IsTrue() {
		d.facts[recovery.FactUnneeded] = workflow.Text("the primary accepts writes again")
		return permanentError{errors.New("no failover is needed")}
	}
	r.termination.Termination = leadership.Termination{
		Primary: r.old.alias, Revocations: map[string]leadership.Revocation{},
	}
	for _, t := range d.n.w.tablets {
		r.termination.Tablets = append(r.termination.Tablets, t.alias)
	}
	if r.seen.Tablets[r.old.alias].Responding() == fact.True {
		r.demoteGracefully()
	}
	var helpers []*engine.Proc
	defer func() {
		for _, p := range helpers {
			p.End()
		}
	}()
	spawn := func(fn func(*engine.Proc)) { helpers = append(helpers, d.n.Spawn(fn)) }
	r.spawn = spawn
	for i, t := range d.n.w.tabletsExcept(r.old) {
		spawn(func(q *engine.Proc) { r.stop(q, t, i == 0 && d.n.w.bug(bugForgetsReceiver)) })
	}
	if !r.termination.Fenced {
		spawn(r.probeOldPrimary)
		spawn(r.watchGreeting)
		spawn(r.fence)
		spawn(r.watchLease)
	}
	if err = r.awaitDecision(); err != nil {
		unresponsive := slices.DeleteFunc(slices.Clone(r.termination.Tablets), func(alias string) bool {
			return alias == r.old.alias || r.ev.Responded(alias)
		})
		d.facts[recovery.FactUnresponsive] = workflow.Texts(unresponsive)
	}
	return err
}

// demoteGracefully demotes a primary that is still responding.
func (r *revocation) demoteGracefully() {
	at, err := engine.Call(r.p, r.old.agent.Actor, gracefulDemoteTimeout, func(q *engine.Proc) (gtid.Position, error) {
		return r.old.agent.demoteCall(q, r.term())
	})
	r.tried = true
	if err == nil {
		text := at.String()
		r.termination.Fenced, r.ev.Demoted = true, &text
	}
}

// stop stops one replica's receiver. ignoreFailure injects bugForgetsReceiver.
func (r *revocation) stop(p *engine.Proc, t *tablet, ignoreFailure bool) {
	if r.ev.Demoted != nil {
		at, err := gtid.Parse(r.n.w.flavor(), *r.ev.Demoted)
		if err == nil {
			// Best effort; only the final position matters.
			_, _ = engine.Call(p, t.agent.Actor, gracefulDemoteTimeout, func(q *engine.Proc) (bool, error) {
				return t.agent.waitForPositionCall(q, at, gracefulDemoteTimeout)
			})
		}
	}
	var got recovery.ReportedPosition
	grantRemaining := leadership.GrantTTL
	has, err := engine.Call(p, t.agent.Actor, stopReceiverTimeout, func(q *engine.Proc) (progress, error) {
		return t.agent.stopReceiverCall(q, r.term())
	})
	if err == nil {
		got = recovery.ReportedPosition{
			Received: has.received, Applied: &has.applied, Required: has.required, Incomplete: has.received == nil,
		}
		grantRemaining = has.grantRemaining
	} else {
		got.Err = err.Error()
	}
	if ignoreFailure && err != nil {
		got = emptyProgress()
	}
	r.ev.Stopped[t.alias] = got
	if err == nil || isAgentError(err) {
		r.termination.Revocations[t.alias] = leadership.Revocation{At: r.n.wall(), GrantRemaining: &grantRemaining}
	}
	r.changed.Fire()
}

// watchLease polls whether the primary lease is held.
func (r *revocation) watchLease(p *engine.Proc) {
	t := r.n.w.topology(p)
	for {
		_, _, err := t.Lease(ctx, keyspaceName, shardName)
		switch {
		case err == nil:
			r.termination.LeaseGoneAt = time.Time{}
		case errors.Is(err, topo.ErrNotFound) && r.termination.LeaseGoneAt.IsZero():
			gone := r.n.wall()
			if ttl, err := t.RevokedLeaseTTL(ctx, keyspaceName, shardName, r.term()); err == nil {
				r.termination.LeaseGoneAt, r.termination.LeaseValidUntil = gone, gone.Add(ttl)
				r.changed.Fire()
			}
		}
		p.Sleep(pollInterval)
	}
}

// revokeLease revokes the lease of an unreachable primary that keeps renewing it.
func (r *revocation) revokeLease(p *engine.Proc) {
	t := r.n.w.topology(p)
	block, err := t.Grant(ctx, leaseBlockTTL)
	if err != nil {
		return
	}
	_ = t.RevokePrimaryLease(ctx, keyspaceName, shardName, r.term(), block, r.held...) // retried on failure
}

// probeOldPrimary quickly checks whether the old primary's agent or server is reachable.
func (r *revocation) probeOldPrimary(p *engine.Proc) {
	agent, server := r.old.agent, r.old.server
	linked := p.Until(primaryProbeTimeout, time.Millisecond, func() bool {
		return r.n.w.Linked(p.Actor.Host, agent.Host)
	})
	if linked && !agent.Up() {
		return
	}
	r.termination.ServerAlive = r.termination.ServerAlive || r.isAsync() && linked && server.usable()
	if !r.termination.ServerAlive && r.termination.AgentGone == fact.Unknown {
		r.termination.AgentGone = fact.False
	}
	r.changed.Fire()
}

// isAsync reports whether the old primary commits without semi-sync ACKs.
func (r *revocation) isAsync() bool {
	return !durability.SemiSync(r.n.view.keyspace, r.n.w.records(r.n.view), r.old.alias)
}

// watchGreeting detects if the old primary's server starts accepting connections again.
func (r *revocation) watchGreeting(p *engine.Proc) {
	for r.isAsync() && !r.termination.ServerAlive {
		p.Sleep(pollInterval)
		if r.n.w.Linked(p.Actor.Host, r.old.host) && r.old.server.usable() {
			r.termination.ServerAlive = true
			r.changed.Fire()
		}
	}
}

// fence repeatedly tries to demote or fence the old primary directly.
func (r *revocation) fence(p *engine.Proc) {
	t := r.n.w.topology(p)
	for i := 0; ; i++ {
		_, lease, leaseErr := t.Lease(ctx, keyspaceName, shardName)
		at, err := engine.Call(p, r.old.agent.Actor, fenceTimeout, func(q *engine.Proc) (gtid.Position, error) {
			return r.old.agent.demoteCall(q, r.term())
		})
		gone := errors.Is(err, engine.ErrRefused)
		known := leaseErr == nil || errors.Is(leaseErr, topo.ErrNotFound)
		dead := gone && known && r.n.w.probe(p, probeResult{},
			r.old.server.Actor).reachability == tabletv1.Contact_CONTACT_REFUSED
		if !dead && (gone || errors.Is(err, engine.ErrTimeout)) && !r.termination.RemotelyFenced {
			r.termination.RemotelyFenced = r.fenceRemotely(p, i)
		}
		r.tried = true
		r.termination.AgentGone = fact.Of(gone && !dead)
		switch {
		case err == nil:
			text := at.String()
			r.termination.Fenced, r.ev.Demoted = true, &text
		case errors.Is(err, errDown):
			r.termination.Fenced = true
		case dead:
			r.termination.Dead, r.lease = true, lease
		}
		r.changed.Fire()
		if r.termination.Fenced || r.termination.Dead {
			return
		}
		p.Sleep(pollInterval)
	}
}

// fenceRemotely fences the old primary's server over SQL. Successive attempts rotate through the
// replicas' agents and this node.
func (r *revocation) fenceRemotely(p *engine.Proc, attempt int) bool {
	replicas := r.n.w.tabletsExcept(r.old)
	turn := attempt % (len(replicas) + 1)
	if turn < len(replicas) {
		by := replicas[turn]
		readOnly, err := engine.Call(p, by.agent.Actor, fenceTimeout, func(q *engine.Proc) (bool, error) {
			return by.agent.fenceServerCall(q, r.term(), r.old)
		})
		return err == nil && (readOnly || r.seen.PartialFenceIsSafe())
	}
	_, err := engine.Call(p, r.old.server.Actor, fenceTimeout, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, r.old.server.fence(q, time.Second, false)
	})
	return err == nil || errors.Is(err, errBlocked) && r.seen.PartialFenceIsSafe()
}

// awaitDecision waits until there is enough evidence to proceed or give up.
func (r *revocation) awaitDecision() error {
	end := r.n.wall().Add(revokeTimeout)
	var replicaWait recovery.Waiter
	for {
		plan, refused := r.n.w.emergency(r.seen, r.ev)
		proof, at, reason := r.termination.Prove()
		now := r.n.wall()
		known := recovery.Progress{
			Refused: refused != nil, Proof: proof, At: at, OnlyLeaseRemains: r.termination.OnlyLeaseRemains(),
			AllReplied: len(r.ev.Stopped) == len(r.n.w.tabletsExcept(r.old)), FenceAttempted: r.tried,
		}
		if r.n.w.bug(bugSkipsLeaseWait) {
			known.Proof, known.At = recovery.LeaseExpired, now
		}
		switch next, _ := replicaWait.Next(known, now); {
		case next == recovery.Abort:
			return refused
		case next == recovery.RevokeLease:
			r.spawn(r.revokeLease)
		case next == recovery.Proceed:
			r.recordDecision(plan, proof)
			return nil
		case !now.Before(end):
			return errors.Join(refused, errors.New("the old primary may still be active: "+reason))
		}
		r.p.Wait(&r.changed, pollInterval)
	}
}

func (r *revocation) recordDecision(plan recovery.Plan, proof recovery.Proof) {
	r.recordPlan(plan)
	r.facts["promotion_position"] = workflow.Text(plan.PromotionPosition.String())
	r.facts["received"], r.facts["lease revision"] = nil, nil
	if has := r.seen.Tablets[plan.New].CombinedPosition(r.ev.Stopped[plan.New]); has.Known() {
		r.facts["received"] = workflow.Text(has.String())
	}
	switch proof {
	case recovery.Dead:
		r.facts["lease revision"] = workflow.Number(r.lease)
	case recovery.LeaseExpired:
		r.facts["lease revision"] = workflow.Number(0)
	}
}
