package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

const (
	reconcileInterval   = time.Second
	restartDelay        = time.Second
	serverStartDuration = 700 * time.Millisecond
	selfFenceTimeout    = time.Second
	queryTimeout        = 500 * time.Millisecond
	threadRetryInterval = 10 * time.Second
	drainTime           = 100 * time.Millisecond
	// reconcileTimeout is how long an agent waits for a paused server. It acts as soon as the
	// server resumes.
	reconcileTimeout = 30 * time.Second
	// minRevocationAge is the minimum time before an agent undoes a demotion or receiver stop of an
	// abandoned failover.
	minRevocationAge = 8 * time.Second
)

var (
	errOldTerm       = errors.New("a newer term has been seen")
	errRejected      = errors.New("refused")
	errNoLease       = errors.New("cannot confirm leadership")
	errDown          = errors.New("the server is down")
	errServerTimeout = errors.New("the server is not responding")
)

// persistentState is the agent state that survives a restart.
type persistentState struct {
	term, demoted, receiverStoppedPlus1, revoked uint64
	// armed is the term in which the server has been primary since it last started, or 0.
	armed    uint64
	required requiredPosition
	clone    cloneRecord
}

func (m persistentState) isDemoted(term uint64) bool { return m.demoted != 0 && m.demoted >= term }
func (m persistentState) keepsReceiverStopped(term uint64) bool {
	return m.receiverStoppedPlus1 != 0 && m.receiverStoppedPlus1 > term
}

// leaseMachine is the part of the state machine in package lease that the agent uses.
type leaseMachine interface {
	Step(now lease.Instant, e lease.Event) []lease.Action
	Next() (lease.Instant, bool)
	Holds(now lease.Instant, term uint64) bool
	View() lease.View
}

// agent models a tablet's agent around the real lease state machine. It performs the same server
// operations as package agent, in the same order.
type agent struct {
	*engine.Actor
	w    *world
	tab  *tablet
	disk persistentState

	// The remaining fields are reset when the process restarts.
	view        *snapshot
	core        leaseMachine
	voter       *lease.Voter
	leaseID     topo.LeaseID
	requests    []lease.Action
	work        engine.Signal
	wake        engine.Signal
	busy        bool
	fenced      *bool
	fenceReason string
	ownType     topov1.TabletType
	startedAt   time.Duration
	nextStart   time.Duration
	alarm       uint64
	// revocations counts the demotions and receiver stops on this tablet. revokedAt is the time of
	// the last one.
	revocations int
	revokedAt   time.Duration
	peers       map[*tablet]peerReachability
	transfer    *engine.Proc // of an incoming clone
	// suspendedTerm and killedInTerm are the terms in which the agent suspended writes and killed
	// its hung server.
	suspendedTerm, killedInTerm             uint64
	silentFor, crashSeenAt, nextThreadRetry time.Duration
}

// peerReachability is an agent's view of another tablet's agent and server.
type peerReachability struct {
	agent, server probeResult
}

func newAgent(w *world, t *tablet) *agent {
	a := &agent{Actor: w.Actor("agent "+t.alias, t.host), w: w, tab: t}
	a.start()
	return a
}

func (a *agent) start() {
	disk := a.disk
	*a = agent{Actor: a.Actor, w: a.w, tab: a.tab, disk: disk}
	a.Start()
	if a.disk.clone.phase == cloneReceiving {
		a.disk.clone.fail(errors.New("the agent restarted during the clone"))
	}
	a.startedAt = a.w.Now()
	a.core = a.w.newLeaseMachine(a)
	a.voter = lease.NewVoter(a.boot())
	a.peers = map[*tablet]peerReachability{}
	a.w.etcd.watch(a.Actor, func(s *snapshot) {
		a.view = s
		a.step(lease.Peers{Aliases: a.w.others(a.tab)})
		a.wake.Fire()
	})
	a.Spawn(a.reconcileLoop)
	a.Spawn(a.serveLeaseRequests)
	a.Spawn(a.report)
	for _, t := range a.w.tablets {
		if t != a.tab {
			a.Spawn(func(p *engine.Proc) { a.probePeer(p, t) })
		}
	}
}

func (a *agent) boot() lease.Instant { return lease.Instant(a.Host.Uptime(a.w.World)) }

func (a *agent) server() *server { return a.tab.server }

// step passes an event to the lease state machine and carries out the resulting actions.
func (a *agent) step(e lease.Event) {
	for _, action := range a.core.Step(a.boot(), e) {
		switch x := action.(type) {
		case lease.Fence:
			a.setFence(x.Reason)
			a.Spawn(func(p *engine.Proc) { a.fenceNow(p) })
		case lease.RequestGrants:
			for _, alias := range x.Aliases {
				a.Spawn(func(p *engine.Proc) { a.requestGrant(p, x.Term, a.w.tablet(alias)) })
			}
		default:
			a.requests = append(a.requests, action)
			a.work.Fire()
		}
	}
	a.alarm++
	n := a.alarm
	if next, ok := a.core.Next(); ok {
		a.After(next.Sub(a.boot())+time.Microsecond, func() {
			if n == a.alarm {
				a.step(lease.Tick{})
			}
		})
	}
}

// fenceNow fences the server without waiting for other operations. It does not unblock semi-sync
// waiters.
func (a *agent) fenceNow(p *engine.Proc) {
	s := a.server()
	if !s.usable() || s.fenced() && (s.mariadb || s.offline) {
		return
	}
	_ = s.fence(p, selfFenceTimeout, false) // the next reconcile retries
	a.wake.Fire()
}

func (a *agent) requestGrant(p *engine.Proc, term uint64, t *tablet) {
	sent := a.boot()
	type response struct {
		grantTTL time.Duration
		refusal  string
		newer    uint64
	}
	got, err := engine.Call(p, t.agent.Actor, time.Second, func(*engine.Proc) (response, error) {
		grantTTL, refusal, newer := t.agent.confirm(a.tab.alias, term)
		return response{grantTTL, refusal, newer}, nil
	})
	switch {
	case err != nil:
		a.step(lease.Refused{Term: term, Alias: t.alias, Reason: err.Error()})
	case got.refusal != "":
		a.step(lease.Refused{Term: term, Alias: t.alias, Newer: got.newer, Reason: got.refusal})
	default:
		a.step(lease.Granted{Term: term, Alias: t.alias, Sent: sent, For: got.grantTTL})
	}
}

// confirm models the RPC with which a primary requests a lease grant.
func (a *agent) confirm(alias string, term uint64) (grantTTL time.Duration, refusal string, newer uint64) {
	if a.view != nil && a.view.shard.GetTerm() == term && a.view.shard.GetPrimary() != alias {
		return 0, "another tablet is primary in that term", 0
	}
	a.disk.term = max(a.disk.term, term)
	if a.w.bug(bugIgnoresTerm) {
		return leadership.GrantTTL, "", 0
	}
	grantTTL, refusal = a.voter.Grant(a.boot(), term, lease.TermState{Seen: a.disk.term, Revoked: a.disk.revoked})
	if a.disk.term > term {
		newer = a.disk.term
	}
	return grantTTL, refusal, newer
}

// serveLeaseRequests sends the lease state machine's requests to the topology, one at a time.
func (a *agent) serveLeaseRequests(p *engine.Proc) {
	for {
		for len(a.requests) == 0 {
			p.Wait(&a.work, time.Hour)
		}
		r := a.requests[0]
		a.requests = a.requests[1:]
		a.request(p, r)
	}
}

func (a *agent) request(p *engine.Proc, action lease.Action) {
	sent := a.boot()
	t := a.w.topology(p)
	switch x := action.(type) {
	case lease.Acquire:
		err := a.acquireLease(p, t, x.Term)
		switch {
		case err == nil:
			a.step(lease.Renewed{Attempt: x.Attempt, Sent: sent})
		case errors.Is(err, topo.ErrDeposed):
			a.step(lease.Denied{Attempt: x.Attempt, Deposed: true, Reason: err.Error()})
		case errors.Is(err, topo.ErrTermNotStarted), errors.Is(err, topo.ErrConflict), errors.Is(err, topo.ErrNotFound):
			a.step(lease.Denied{Attempt: x.Attempt, Reason: err.Error()})
		default:
			a.step(lease.Failed{Attempt: x.Attempt})
		}
	case lease.Renew:
		_, err := t.KeepAlive(ctx, a.leaseID)
		switch {
		case err == nil:
			a.step(lease.Renewed{Attempt: x.Attempt, Sent: sent})
		case errors.Is(err, topo.ErrNotFound):
			a.leaseID = 0
			a.step(lease.Lost(x))
		default:
			a.step(lease.Failed(x))
		}
	case lease.Release:
		a.releaseLease(t)
	}
}

func (a *agent) acquireLease(_ *engine.Proc, t *topo.Topo, term uint64) error {
	a.releaseLease(t)
	id, err := t.Grant(ctx, leadership.LeaseTTL)
	if err != nil {
		return err
	}
	a.leaseID = id
	rec := &topov1.Lease{Alias: new(a.tab.alias), Term: new(term)}
	for range 3 {
		if err = t.AcquireLease(ctx, keyspaceName, shardName, rec, id); !errors.Is(err, topo.ErrConflict) {
			break
		}
	}
	if err != nil {
		a.releaseLease(t)
	}
	return err
}

func (a *agent) releaseLease(t *topo.Topo) {
	if a.leaseID != 0 {
		_ = t.Revoke(ctx, a.leaseID) // on failure the lease expires
		a.leaseID = 0
	}
}

// operate serializes operations that change the server.
func (a *agent) operate(p *engine.Proc, limit time.Duration, do func() error) error {
	if !p.Until(limit, 10*time.Millisecond, func() bool { return !a.busy }) {
		return errServerTimeout
	}
	incarnation := a.Incarnation()
	a.busy = true
	err := do()
	if a.Incarnation() == incarnation {
		a.busy = false
	}
	a.wake.Fire()
	return err
}

// reconcileLoop reconciles the server with its desired state after each change and once per second.
func (a *agent) reconcileLoop(p *engine.Proc) {
	for {
		_ = a.operate(p, time.Hour, func() error { return a.reconcile(p) })
		p.Wait(&a.wake, reconcileInterval)
		p.Sleep(2 * time.Millisecond)
	}
}

// noteRevocation records a demotion or receiver stop on this tablet.
func (a *agent) noteRevocation() { a.revocations, a.revokedAt = a.revocations+1, a.w.Now() }

// resumeAbandonedTerm resumes as primary, or resumes granting leases, if the failover that was
// ending the term is no longer in progress. It mirrors package agent.
func (a *agent) resumeAbandonedTerm(p *engine.Proc) {
	term := a.view.shard.GetTerm()
	if !a.disk.keepsReceiverStopped(term) && !a.disk.isDemoted(term) && a.disk.revoked != term ||
		a.w.Now()-a.revokedAt < minRevocationAge {
		return
	}
	seen := a.revocations
	t := a.w.topology(p)
	if busy, err := t.ReparentInProgress(ctx, keyspaceName, shardName); busy || err != nil {
		return
	}
	if rec, _, err := t.Shard(ctx, keyspaceName, shardName); err != nil || rec.GetTerm() != term ||
		a.revocations != seen {
		return
	}
	a.disk.receiverStoppedPlus1, a.disk.demoted, a.disk.revoked = 0, 0, 0
}

func (a *agent) setFence(reason string) { a.fenced, a.fenceReason = new(reason != ""), reason }

// reconcile starts the server if it is down and applies its desired role, as package agent does.
func (a *agent) reconcile(p *engine.Proc) error {
	v := a.view
	if v == nil {
		return nil
	}
	a.resumeAbandonedTerm(p)
	term, primary := v.shard.GetTerm(), v.shard.GetPrimary()
	staleView := term < a.disk.term
	if primary != a.tab.alias && !staleView {
		a.step(lease.Resign{})
	}
	if !staleView {
		a.disk.term = max(a.disk.term, term)
	}
	isPrimary := primary == a.tab.alias
	if err := a.advanceClone(p, isPrimary); err != nil {
		return err
	}
	if err := a.ensureServer(p, isPrimary, staleView); err != nil || staleView {
		return err
	}
	if c := &a.disk.clone; c.phase == cloneInstalling && c.data == nil {
		c.phase = cloneJoining
	}
	switch {
	case !isPrimary:
		return a.becomeReplica(p, v, a.w.tablet(primary), term)
	case a.disk.isDemoted(term):
		a.setFence("the primary was demoted")
		a.ownType = topov1.TabletType_TABLET_TYPE_SPARE
		return a.server().fence(p, 10*time.Second, true)
	}
	return a.becomePrimary(p, term)
}

// becomePrimary makes the server the writable primary of the term.
func (a *agent) becomePrimary(p *engine.Proc, term uint64) error {
	s := a.server()
	open := !s.readOnly && !s.offline && s.source == nil && s.lastTerm() == term
	a.step(lease.Campaign{Term: term, Writable: open})
	if err := a.requireLease(p, term); err != nil {
		return err
	}
	if suspended, err := a.reconcileSuspension(p, term, open); suspended {
		return err
	}
	if !open {
		a.setFence("promotion is in progress")
		if err := a.promote(p, term, a.semiSync()); err != nil {
			return err
		}
		if err := a.unfence(p, term); err != nil {
			return err
		}
	}
	a.setFence("")
	a.ownType = topov1.TabletType_TABLET_TYPE_PRIMARY
	a.disk.armed = term
	if open && a.semiSync() && !s.semiSyncSource && s.clients() >= durability.Acks {
		s.semiSyncSource = true
	}
	return nil
}

// semiSync reports whether this tablet's commits must wait for an ACK while it is primary.
func (a *agent) semiSync() bool {
	return durability.SemiSync(a.view.keyspace, a.w.records(a.view), a.tab.alias)
}

// requireLease waits briefly for leadership to be confirmed and fences the server if it is not. If
// the lease has already expired, it fences before waiting.
func (a *agent) requireLease(p *engine.Proc, term uint64) error {
	if v := a.core.View(); v.Term == term && v.Phase == lease.Acquiring && v.LapseReason != "" &&
		!a.w.bug(bugServesWithoutLease) {
		a.fenceNow(p)
	}
	if a.w.bug(bugServesWithoutLease) || p.Until(queryTimeout, 10*time.Millisecond, func() bool {
		return a.core.Holds(a.boot(), term)
	}) {
		return nil
	}
	a.setFence(errNoLease.Error())
	a.ownType = topov1.TabletType_TABLET_TYPE_PRIMARY
	a.fenceNow(p)
	return errNoLease
}

// promote turns the server into a primary that is still fenced, as package repl does.
func (a *agent) promote(p *engine.Proc, term uint64, semiSync bool) error {
	s := a.server()
	if last := s.lastTerm(); last > term {
		return fmt.Errorf("the server has seen term %d: %w", last, errRejected)
	}
	if s.source != nil {
		s.stopReceiver()
		if s.applierErrno != 0 {
			return fmt.Errorf("the applier has failed: %w", errRejected)
		}
		if !s.applier {
			s.startApplier()
		}
		if !a.w.bug(bugPromotesUnapplied) && !p.Until(30*time.Second, 20*time.Millisecond, func() bool {
			return !s.usable() || s.allApplied()
		}) {
			return errServerTimeout
		}
		if !s.waitResponsive(p, queryTimeout) {
			return errServerTimeout
		}
		if unmet := a.unmetPosition(); semiSync && unmet != nil && *unmet != "" {
			return fmt.Errorf("the server has lost transactions: %w", errRejected)
		}
		s.resetReplica()
	}
	a.disk.required, a.disk.armed = requiredPosition{}, term
	if s.lastTerm() < term {
		s.semiSyncSource, s.semiSyncReplica = false, false
		s.commitTo(s.appendLocal(0, term))
	}
	s.semiSyncSource, s.semiSyncReplica = semiSync, false
	if !s.waitResponsive(p, queryTimeout) {
		return errServerTimeout
	}
	return nil
}

// unfence lets applications connect and write.
func (a *agent) unfence(p *engine.Proc, term uint64) error {
	if err := a.requireLease(p, term); err != nil {
		return err
	}
	if a.disk.isDemoted(term) {
		return errRejected
	}
	s := a.server()
	if !s.waitResponsive(p, queryTimeout) {
		return errServerTimeout
	}
	s.readOnly, s.offline = false, false
	s.writableTerm = term
	a.w.trigger(serverUnfenced)
	return a.requireLease(p, term)
}

// becomeReplica turns the server into a read-only replica of src, as package repl does.
func (a *agent) becomeReplica(p *engine.Proc, v *snapshot, src *tablet, term uint64) error {
	a.ownType = topov1.TabletType_TABLET_TYPE_REPLICA
	if typ := a.w.record(v, a.tab.alias).GetType(); typ != topov1.TabletType_TABLET_TYPE_PRIMARY {
		a.ownType = typ
	}
	a.setFence("the shard's primary is " + src.alias)
	acks := false
	for _, alias := range durability.Ackers(v.keyspace, a.w.records(v), src.alias) {
		acks = acks || alias == a.tab.alias
	}
	held := a.disk.keepsReceiverStopped(term)
	err := a.replicate(p, src, acks, held)
	s := a.server()
	if !held && s.usable() {
		a.updateRequiredPosition(p, src)
	}
	if err != nil {
		return err
	}
	a.disk.armed = 0
	if c := &a.disk.clone; c.phase == cloneJoining && s.receiver.stream != nil && s.applier {
		c.phase, c.inherited = cloneDone, 0
	}
	return nil
}

func (a *agent) replicate(p *engine.Proc, src *tablet, acks, held bool) error {
	if err := a.killIfRewindable(p, a.disk.term); err != nil {
		return err
	}
	s := a.server()
	if !s.fenced() {
		if err := s.fence(p, 10*time.Second, true); err != nil {
			return err
		}
	}
	s.semiSyncSource = false
	toggled := s.semiSyncReplica != acks
	s.semiSyncReplica = acks
	if err := s.recoverRelayLog(p); err != nil {
		return err
	}
	if s.source != src {
		if err := a.attach(p, src); err != nil {
			return err
		}
		if held { // start only the applier; there is no relay log to lose
			s.applier = true
		}
	}
	if toggled && s.receiver.running && !held {
		s.stopReceiver()
	}
	failed := !s.receiver.running && s.receiver.errno != 0
	if !held && (!failed || a.w.Now() >= a.nextThreadRetry) {
		if failed {
			a.nextThreadRetry = a.w.Now() + threadRetryInterval
		}
		s.startReceiver()
	}
	if s.applierErrno == 0 {
		s.startApplier()
	}
	s.offline = false
	return nil
}

// attach points the server at src after checking for errant transactions.
func (a *agent) attach(p *engine.Proc, src *tablet) error {
	s := a.server()
	if s.source != nil {
		s.stopReceiver()
		if s.applier && s.mariadb {
			p.Until(10*time.Second, 20*time.Millisecond, func() bool { return !s.usable() || s.allApplied() })
		}
	}
	mine := s.executed()
	if s.applier {
		mine = s.receivedPosition()
	}
	errant := true
	for range 10 {
		sourcePos, err := engine.Call(p, src.server.Actor, queryTimeout, func(*engine.Proc) (gtid.Position, error) {
			return src.server.written(), nil
		})
		if err != nil {
			return err
		}
		diff, err := mine.Subtract(sourcePos)
		if errant = err != nil || !diff.Empty(); !errant {
			break
		}
		p.Sleep(250 * time.Millisecond)
	}
	if !s.waitResponsive(p, queryTimeout) {
		return errServerTimeout
	}
	if errant {
		return fmt.Errorf("the server has errant transactions: %w", errRejected)
	}
	if s.mariadb && !s.allApplied() && a.disk.required.stored == "" {
		a.disk.required = requiredPosition{unknownPosition + s.receivedText(), a.disk.term}
	}
	// A replica would skip missing transactions that carry its own server ID.
	isOwn := func(t *txn) bool { return t.server == s.id }
	lacksOwn := slices.ContainsFunc(lacking(s.binlog, slices.Concat(src.server.binlog, src.server.relay)), isOwn)
	// After a restart, a former primary may also lack some that only an absent replica has.
	wasLastWriter := len(s.binlog) > 0 && isOwn(s.binlog[len(s.binlog)-1])
	if mayLackOwn := lacksOwn || wasLastWriter && !s.isIDVerified; s.mariadb && mayLackOwn {
		s.renumber()
	}
	s.isIDVerified = true
	s.setSource(src)
	return nil
}
