package reparent

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// revokeTimeout limits the wait for proof that the old term has ended. An unrenewed lease lasts
	// 3 s, etcd takes up to 1 s more to notice, and a lease grant lasts 2 s. The rest is margin for
	// busy hosts. A longer lease adds recovery.LeaseAllowance.
	revokeTimeout = 12 * time.Second
	// stopReceiverTimeout limits stopping a receiver. That takes up to 6 s if the receiver is
	// logging in to an unresponsive source. The rest is margin.
	stopReceiverTimeout = 9 * time.Second
	// forcedRevokeMargin plus the lease TTL replaces revokeTimeout in a forced reparent.
	forcedRevokeMargin = 3 * time.Second
	// statusTimeout limits a status request to an agent.
	statusTimeout = 700 * time.Millisecond
	// gracefulTimeout limits the graceful demotion of a live primary, and the wait for its replicas
	// to catch up.
	gracefulTimeout = 3 * time.Second
	// remoteDrainTimeout is how long running writes may take to finish on a server without an agent
	// before its clients are disconnected.
	remoteDrainTimeout = time.Second
	// dialTimeout is how long a connection to the old primary's agent may take before the agent
	// counts as silent.
	dialTimeout = 300 * time.Millisecond
	// applyTimeout is how long the candidate may apply its relay log before the record swap.
	// Together with revokeTimeout, it stays below DefaultTimeout.
	applyTimeout = 15 * time.Second
	// fenceTimeout limits one fencing attempt.
	fenceTimeout = 2 * time.Second
)

// revocation is an attempt to end a primary term. Only one goroutine modifies its evidence, and the
// others send their results through updates.
type revocation struct {
	*job
	w     *run.Work
	shard *discovery.Shard
	old   string
	// primary is the old primary's record, or nil if it is no longer registered. async is true if
	// its commits need no semi-sync ACK.
	primary *topov1.Tablet
	async   bool
	// replicas lists all tablets except the old primary, in order.
	replicas []string
	// updates carries functions that gather runs to add evidence.
	updates chan func()
	// known is the input for candidate selection: shard, plus statuses that arrived late.
	known recovery.Shard

	ev      recovery.Evidence
	termEnd recovery.TermEnd
	// leaseRevision is the revision of the lease record when the old primary was found dead, or 0
	// if there was no lease.
	leaseRevision int64
	// fenceAttempted is true after the first request to the old primary's agent.
	fenceAttempted bool
}

func newRevocation(j *job, w *run.Work, shard *discovery.Shard) *revocation {
	r := &revocation{
		job: j, w: w, shard: shard, old: shard.Record.GetPrimary(), updates: make(chan func()),
		primary: shard.Tablets[shard.Record.GetPrimary()].Record,
		async:   !durability.SemiSync(shard.Keyspace, records(shard), shard.Record.GetPrimary()),
		ev:      recovery.Evidence{Stopped: make(map[string]recovery.ReportedPosition, len(shard.Tablets))},
	}
	if j.SettledPosition != nil {
		r.ev.Settled = j.SettledPosition(r.old, shard.Record.GetTerm())
	}
	all := slices.Sorted(maps.Keys(shard.Tablets))
	r.termEnd.Termination = leadership.Termination{
		Primary: r.old, Tablets: all, Revocations: make(map[string]leadership.Revocation, len(all)),
	}
	r.replicas = slices.DeleteFunc(slices.Clone(all), func(alias string) bool { return alias == r.old })
	return r
}

// decide selects a candidate with the current evidence.
func (r *revocation) decide() (recovery.Plan, error) {
	return recovery.PlanEmergency(r.known, r.ev, r.spec.GetNewPrimary(), r.spec.GetForce())
}

const (
	stopDetail  = "stop the receiver so that nothing more arrives from the old primary"
	fenceDetail = "fence the server if it is running"
)

// dryRun lists the actions without performing them and selects a candidate from the latest
// statuses.
func (r *revocation) dryRun(ctx context.Context) error {
	if t, ok := r.shard.Tablets[r.old]; ok && t.Status != nil {
		_ = r.w.Act(ctx, r.old, fenceDetail, nil)
	}
	for _, alias := range r.replicas {
		t := r.shard.Tablets[alias]
		rep := t.Status.GetReplication()
		if t.Status == nil || rep == nil {
			r.ev.Stopped[alias] = recovery.ReportedPosition{
				Err: "it did not report its replication status; " + t.Unreachable,
			}
			continue
		}
		_ = r.w.Act(ctx, alias, stopDetail, nil)
		r.ev.Stopped[alias] = recovery.ReportedPosition{Received: rep.Received, Applied: rep.Applied}
		// As in a real run, a replica that may have lost transactions counts only with what it has
		// applied.
		if _, unsure := t.Status.GetUnknowns()["replication.required_position"]; unsure ||
			rep.GetRequiredPosition() != "" {
			r.ev.Stopped[alias] = recovery.ReportedPosition{
				Applied: rep.Applied, Required: rep.RequiredPosition, Incomplete: true,
			}
		}
	}
	plan, err := r.decide()
	if err != nil {
		return err
	}
	return recordPlan(r.w, plan)
}

// perform ends the term. It stops all replicas' receivers concurrently. Meanwhile it fences the old
// primary, or confirms that it is dead or that its lease has expired. It returns as soon as the
// evidence is sufficient, without waiting for slow tablets.
func (r *revocation) perform(ctx context.Context) (recovery.Plan, recovery.Proof, error) {
	limit := revokeTimeout + recovery.LeaseAllowance(leaseOf(r.primary))
	if r.spec.GetForce() {
		limit = leaseOf(r.primary) + forcedRevokeMargin
	}
	// The proofs read the lease, and may have to revoke it.
	bounded, cancel := r.Topo.WithTimeout(ctx, limit, 8)
	// A primary that can still commit is fenced before the receivers stop. In the other order, its
	// pending commits would get no ACK and their clients no result.
	switch {
	case evidence.StallReason(r.shard.Tablets[r.old].Status) != "": // its commits cannot finish
	case r.shard.Tablets[r.old].Responding() == fact.True:
		r.demoteGracefully(bounded)
	case r.spec.GetCause() == string(analysis.PrimaryAgentDead):
		r.fenceAgentless(bounded)
	}
	var wg sync.WaitGroup
	// Deferred calls run in reverse order, so the goroutines are canceled before they are awaited.
	defer wg.Wait()
	defer cancel()
	// gather may change r.ev while the goroutines run.
	demoted := r.ev.Demoted
	for _, alias := range r.replicas {
		wg.Go(func() { r.stopReceiver(bounded, alias, demoted) })
	}
	// Any one proof ends the term, and it is unknown which will come first, so all are sought at
	// once.
	if !r.termEnd.Fenced {
		wg.Go(func() { r.fence(bounded) })
		wg.Go(func() { r.watchLease(bounded) })
		// Without semi-sync, a server that returns can commit although all receivers are stopped.
		if r.async && r.primary != nil && !r.termEnd.ServerAlive {
			wg.Go(func() { r.watchHandshake(bounded) })
		}
		// pollStatus skipped the probe to save time, but the proof still needs its result.
		if r.hostKnownDead() {
			wg.Go(func() {
				_, update := r.probeHost(bounded)
				r.post(bounded, update)
			})
		}
	}
	plan, proof, err := r.gather(bounded, func() { wg.Go(func() { r.revokeLease(bounded) }) })
	if ctx.Err() != nil { // never continue without the locks, even with force
		return plan, proof, context.Cause(ctx)
	}
	return plan, proof, err
}

// unresponsive returns the replicas that have not reported their position.
func (r *revocation) unresponsive() []string {
	return slices.DeleteFunc(slices.Clone(r.replicas), r.ev.Responded)
}

// post sends an update to gather.
func (r *revocation) post(ctx context.Context, update func()) {
	select {
	case r.updates <- update:
	case <-ctx.Done():
	}
}

// gather applies updates until the evidence is sufficient. It calls revokeLease if the lease
// remains the only obstacle for too long.
func (r *revocation) gather(ctx context.Context, revokeLease func()) (recovery.Plan, recovery.Proof, error) {
	waiter := recovery.Waiter{Lease: leaseOf(r.primary)}
	for {
		plan, refused := r.decide()
		proof, at, why := r.termEnd.Prove()
		next, until := waiter.Next(recovery.Progress{
			Refused: refused != nil, Proof: proof, At: at, OnlyLeaseRemains: r.termEnd.OnlyLeaseRemains(),
			AllReplied: len(r.ev.Stopped) == len(r.replicas), FenceAttempted: r.fenceAttempted,
		}, time.Now())
		switch next {
		case recovery.Wait:
		case recovery.RevokeLease:
			revokeLease()
		default:
			return plan, proof, refused
		}
		var due <-chan time.Time
		if !until.IsZero() {
			due = time.After(time.Until(until))
		}
		select {
		case update := <-r.updates:
			update()
		case <-due:
		case <-ctx.Done():
			return r.onTimeout(plan, refused, why)
		}
	}
}

// onTimeout returns the result of a revocation that timed out.
func (r *revocation) onTimeout(plan recovery.Plan, refused error, why string) (recovery.Plan, recovery.Proof, error) {
	if why == "" {
		why = "the lease or a lease grant has not expired yet"
	}
	switch {
	// decide has already applied force, so its refusal stands.
	case refused != nil:
		return plan, recovery.Unproven, refused
	case r.spec.GetForce():
		plan.Notes = append(plan.Notes, "forced although the old primary term may not be over: "+why)
		return plan, recovery.Unproven, nil
	}
	return plan, recovery.Unproven, errcode.New(errcode.EvidenceMissing, "whether primary term "+
		strconv.FormatUint(r.spec.GetTerm(), 10)+" has ended: "+why)
}

// demoteGracefully fences a live primary before the receivers are stopped, so that its pending
// commits are acknowledged and the replicas can catch up.
func (r *revocation) demoteGracefully(ctx context.Context) {
	var position string
	err := r.w.Act(ctx, r.old, fenceDetail, func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, gracefulTimeout)
		defer cancel()
		position, _, err = r.fenceByAgent(ctx, r.shard, 0)
		return err
	})
	r.fenceAttempted = true
	// The error is in the journal, and perform goes on to seek the other proofs.
	if err != nil {
		return
	}
	r.termEnd.Fenced, r.ev.Demoted = true, &position
}

// fenceAgentless remotely fences a writable server whose agent is dead. It runs while the replicas
// still send ACKs, so that no client is left with an unknown commit outcome.
func (r *revocation) fenceAgentless(ctx context.Context) {
	if r.primary == nil {
		return // without a record, its address is unknown
	}
	ctx, cancel := context.WithTimeout(ctx, gracefulTimeout)
	defer cancel()
	for i := range r.replicas {
		if r.termEnd.RemotelyFenced || ctx.Err() != nil {
			return
		}
		r.termEnd.RemotelyFenced = r.fenceRemotely(ctx, r.primary, i, remoteDrainTimeout)
	}
}

// stopReceiver stops one replica's receiver.
func (r *revocation) stopReceiver(ctx context.Context, alias string, demoted *string) {
	var got recovery.ReportedPosition
	// Assume the longest possible lease grant unless the agent reports what is left.
	grantLeft := leadership.GrantTTL
	err := r.w.Act(ctx, alias, stopDetail, func(ctx context.Context) error {
		// A fenced primary still serves its binlog, so the replica can fetch the rest before it
		// stops.
		if demoted != nil {
			waitCtx, cancel := context.WithTimeout(ctx, gracefulTimeout)
			_ = waitForPosition(waitCtx, r.shard, alias, *demoted) // best effort; the reported position decides
			cancel()
		}
		ctx, cancel := context.WithTimeout(ctx, stopReceiverTimeout)
		defer cancel()
		resp, err := r.shard.Agent(alias).StopReceiver(ctx,
			connect.NewRequest(&tabletv1.StopReceiverRequest{Term: r.spec.Term}))
		if err != nil {
			return err
		}
		got = recovery.ReportedPosition{
			Received: resp.Msg.Received, Applied: resp.Msg.Applied, Required: resp.Msg.RequiredPosition,
			Incomplete: resp.Msg.GetIncomplete(), Fitness: resp.Msg.GetFitness(), Acknowledged: resp.Msg.Acknowledged,
		}
		if resp.Msg.ConfirmedFor != nil {
			grantLeft = resp.Msg.GetConfirmedFor().AsDuration()
		}
		return nil
	})
	if err != nil {
		got.Err = err.Error()
	}
	// The grant is counted from the response, which is later than the agent measured it, so it
	// never seems to end early.
	revoked := leadership.Revocation{At: time.Now(), GrantRemaining: &grantLeft}
	known := r.shard.Tablets[alias]
	if err == nil && known.Status.GetServer().GetVersion() == "" {
		// It missed the first poll, and selection needs its version.
		pollCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		if resp, err := r.shard.Agent(alias).GetFullStatus(pollCtx,
			connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err == nil {
			known.Status, known.Unreachable = resp.Msg.GetStatus(), ""
		}
		cancel()
	}
	r.post(ctx, func() {
		r.known.Tablets[alias] = known
		r.ev.Stopped[alias] = got
		// An agent stops issuing lease grants once it is asked to stop its receiver, even if the
		// stop fails.
		if err == nil || requestPersisted(err) {
			r.termEnd.Revocations[alias] = revoked
		}
	})
}

// requestPersisted reports whether err is the agent's own response that it could not act on its
// server. Agents persist the request first and honor it later. They do not make the
// server writable again in this term, or confirm the primary's leadership.
func requestPersisted(err error) bool {
	// The client produces the same codes for a failed connection or its own timeout, when the agent
	// may have seen nothing.
	code := connect.CodeOf(err)
	return connect.IsWireError(err) && (code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded)
}

// watchLease tracks whether the primary lease is held.
func (r *revocation) watchLease(ctx context.Context) {
	for rec := range r.Topo.WatchLease(ctx, r.spec.GetKeyspace(), r.spec.GetShard()) {
		// Both times stay zero while the lease is held, which withdraws the proof if the agent has
		// reacquired it.
		var gone, validUntil time.Time
		if rec == nil {
			// The record of a revoked lease disappears at once, but its holder may not have
			// noticed.
			gone = time.Now()
			validUntil = gone.Add(r.revokedLeaseValidity(ctx))
		}
		r.post(ctx, func() { r.termEnd.LeaseGoneAt, r.termEnd.LeaseValidUntil = gone, validUntil })
	}
}

// revokedLeaseValidity returns how long the old primary may still rely on a lease that this or an
// earlier control node revoked. It retries until the topology responds.
func (r *revocation) revokedLeaseValidity(ctx context.Context) time.Duration {
	for {
		validFor, err := r.Topo.RevokedLeaseTTL(ctx, r.spec.GetKeyspace(), r.spec.GetShard(), r.spec.GetTerm())
		if err == nil || retry.Sleep(ctx, retryDelay) != nil {
			return validFor
		}
	}
}

// revokeLease revokes the lease of an unreachable primary that keeps renewing it. The agent fences
// its server when it notices, and at the latest when the lease would have expired.
func (r *revocation) revokeLease(ctx context.Context) {
	// The error is in the journal. If the lease remains, gather asks for another revocation.
	_ = r.w.Act(ctx, r.old, "revoke its lease, which it keeps renewing while it is unreachable",
		func(ctx context.Context) error {
			// The block expires after the reparent, in case no control node lifts it.
			blockLease, err := r.Topo.Grant(ctx, r.Topo.Allow(EmergencyTimeout(r.primary), 30))
			if err != nil {
				return err
			}
			return r.Topo.RevokePrimaryLease(ctx, r.spec.GetKeyspace(), r.spec.GetShard(), r.spec.GetTerm(), blockLease,
				r.w.Fence()...)
		})
}

// pollStatus fetches the status of all agents. It skips the old primary if its host does not
// respond to a TCP connection. Waiting for it is unnecessary, because a silent agent without a
// lease has fenced its server.
func (r *revocation) pollStatus(ctx context.Context) {
	primary, registered := r.shard.Tablets[r.old]
	silent, update := r.hostKnownDead(), func() {}
	var wg sync.WaitGroup
	if registered && !silent {
		wg.Go(func() { silent, update = r.probeHost(ctx) })
	}
	// The replicas are polled during the probe, so that a silent host adds little delay.
	r.shard.PollReplicas(ctx, statusTimeout)
	wg.Wait()
	update()
	switch {
	case !registered:
	case silent:
		primary.Unreachable = "its host does not respond"
		r.shard.Tablets[r.old] = primary
	default:
		r.shard.PollOne(ctx, statusTimeout, r.old)
	}
	r.known = r.shard.Shard
	// Late statuses go into a copy, because other goroutines read r.shard without a lock.
	r.known.Tablets = maps.Clone(r.shard.Tablets)
}

// hostKnownDead reports whether the orchestrator has just found the old primary's host unreachable,
// so that there is no need to wait for probeHost. If the host has returned, fence ends its term.
// The result is false on a retry, when the finding may be stale. It is also false without
// semi-sync, where the replicas should first receive the remaining transactions.
func (r *revocation) hostKnownDead() bool {
	justFound := r.w.Attempt() == 1 && r.spec.GetCause() == string(analysis.PrimaryHostDead)
	return justFound && r.primary != nil && !r.async
}

// probeHost connects to the old primary's agent port and reports whether the host is silent.
// Without semi-sync it also probes the server. A handshake means that only the agent is silent, and
// possibly paused, so the server must be fenced remotely. The caller must apply the returned
// update.
func (r *revocation) probeHost(ctx context.Context) (silent bool, update func()) {
	bounded, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	handshake := make(chan bool, 1) // concurrently, since a silent agent uses the whole timeout
	go func() {
		handshake <- r.async && r.SendsHandshake(bounded, address(r.primary, r.primary.GetMysqlPort()))
	}()
	if r.Refused(bounded, address(r.primary, r.primary.GetAgentPort())) {
		return false, func() {} // fence checks the server
	}
	silent = bounded.Err() != nil
	alive := <-handshake
	return silent, func() {
		r.termEnd.ServerAlive = alive
		// The result of fence, which has called the agent, takes precedence over this probe.
		if !alive && r.termEnd.AgentGone == fact.Unknown {
			r.termEnd.AgentGone = fact.False
		}
	}
}

// watchHandshake detects an old primary's server that was paused or partitioned during probeHost
// and returns before the lease expires.
func (r *revocation) watchHandshake(ctx context.Context) {
	for retry.Sleep(ctx, retryDelay) == nil {
		bounded, cancel := context.WithTimeout(ctx, dialTimeout)
		alive := r.SendsHandshake(bounded, address(r.primary, r.primary.GetMysqlPort()))
		cancel()
		if alive {
			r.post(ctx, func() { r.termEnd.ServerAlive = true })
			return
		}
	}
}

// fence tries to fence the old primary, through its agent or else remotely, until it succeeds or
// ctx is done.
func (r *revocation) fence(ctx context.Context) {
	primary, registered := r.shard.Tablets[r.old]
	if !registered {
		// Without a record there is no address to contact, so only the expiry of the lease can end
		// the term.
		r.post(ctx, func() { r.fenceAttempted, r.termEnd.AgentGone = true, fact.False })
		return
	}
	remotelyFenced := r.termEnd.RemotelyFenced
	for i := 0; ; i++ {
		// The revision is read before the attempt. If the agent restarts afterwards and acquires
		// the lease, the update of the shard record then fails.
		_, revision, leaseErr := r.Topo.Lease(ctx, r.spec.GetKeyspace(), r.spec.GetShard())
		result, position := r.fenceOnce(ctx, primary.Record)
		if result == processesDown && (leaseErr != nil && !errors.Is(leaseErr, topo.ErrNotFound)) {
			result = agentDown // death is no proof without the lease revision
		}
		if (result == agentSilent || result == agentDown) && !remotelyFenced {
			remotelyFenced = r.fenceRemotely(ctx, primary.Record, i, 0)
		}
		fencedNow := remotelyFenced // copy, since the next attempt may overlap the update
		r.post(ctx, func() {
			r.fenceAttempted = true
			r.termEnd.AgentGone, r.termEnd.RemotelyFenced = fact.Of(result == agentDown), fencedNow
			switch result {
			case fenced:
				r.termEnd.Fenced, r.ev.Demoted = true, position
			case downUnpersisted:
				r.termEnd.ServerAlive = false
			case processesDown:
				r.termEnd.Dead, r.leaseRevision = true, revision
			}
		})
		// A remote fence alone is no proof, because a returning agent could undo it, so the
		// attempts continue.
		if result == fenced || result == processesDown || retry.Sleep(ctx, retryDelay) != nil {
			return
		}
	}
}

// fenceResult is the result of an attempt to fence the old primary.
type fenceResult uint8

const (
	agentSilent     fenceResult = iota // the agent does not respond
	fencePending                       // the agent accepted the demotion but has not fenced the server yet
	fenced                             // the server is fenced or down, and stays read-only in this term
	downUnpersisted                    // the server is down, but a restarted agent could resume the term
	agentDown                          // the agent's port refuses connections
	processesDown                      // the agent's and the server's ports refuse connections
)

// fenceOnce makes one attempt through the agent. It also returns the final position if the agent
// reported one.
func (r *revocation) fenceOnce(ctx context.Context, primary *topov1.Tablet) (fenceResult, *string) {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	position, _, err := r.fenceByAgent(ctx, r.shard, 0)
	switch {
	case err == nil:
		r.w.Note(r.old, "its agent has fenced it")
		return fenced, &position
	// The agent has accepted the request, but a running server is not fenced by that alone.
	case requestPersisted(err) && !r.serverDown(ctx):
		return fencePending, nil
	case requestPersisted(err):
		r.w.Note(r.old, "its server is down, and its agent will not make it writable again in this term")
		return fenced, nil
	// The agent responded but could not persist the demotion, for example on a stalled disk.
	case connect.IsWireError(err) && r.serverDown(ctx):
		return downUnpersisted, nil
	// Only a refused connection shows that no process listens. A timeout may be a partition.
	case !errors.Is(err, syscall.ECONNREFUSED):
		return agentSilent, nil
	case r.serverRefuses(ctx, primary):
		r.w.Note(r.old, "its server and agent refuse connections")
		return processesDown, nil
	}
	return agentDown, nil
}

// serverRefuses reports whether connections to a tablet's MySQL port are refused.
func (j *job) serverRefuses(ctx context.Context, t *topov1.Tablet) bool {
	return j.Refused(ctx, address(t, t.GetMysqlPort()))
}

// address returns HOST:PORT for a port on a tablet's host.
func address(t *topov1.Tablet, port uint32) string {
	return net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(port), 10))
}

// serverDown reports whether the old primary's agent finds its server stopped or starting. A server
// always starts read-only.
func (r *revocation) serverDown(ctx context.Context) bool {
	resp, err := r.shard.Agent(r.old).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return false
	}
	return evidence.ServerDown(resp.Msg.GetStatus())
}

// fenceRemotely fences the old primary's server over SQL and reports whether it succeeded.
// Successive attempts rotate through the replicas' agents and then this node. The agents give
// running writes drainFor to finish.
func (r *revocation) fenceRemotely(
	ctx context.Context, primary *topov1.Tablet, attempt int, drainFor time.Duration,
) bool {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	if index := attempt % (len(r.replicas) + 1); index < len(r.replicas) {
		by := r.replicas[index]
		resp, err := r.shard.Agent(by).FenceServer(ctx,
			connect.NewRequest(&tabletv1.FenceServerRequest{
				Term: r.spec.Term, Alias: &r.old, GracePeriod: durationpb.New(drainFor),
			}))
		if err != nil {
			// A failed call may have fenced the server in part, which a rollback must undo.
			r.recordRemoteFence(ctx, wasWritable(err))
			return false
		}
		r.recordRemoteFence(ctx, resp.Msg.GetWasWritable())
		if !resp.Msg.GetReadOnly() && !r.shard.PartialFenceIsSafe() {
			return false
		}
		r.w.Note(r.old, "the agent of "+by+" has fenced its server")
		return true
	}
	if r.Fence == nil {
		return false
	}
	writable, err := r.Fence(ctx, primary)
	r.recordRemoteFence(ctx, writable)
	if err != nil && !(errors.Is(err, fence.ErrBlocked) && r.shard.PartialFenceIsSafe()) {
		return false
	}
	r.w.Note(r.old, "this control node has fenced its server")
	return true
}

// wasWritable reports whether the server was writable before a failed FenceServer call, which may
// have disconnected its clients or left it fenced.
func wasWritable(err error) bool {
	failed := (*connect.Error)(nil)
	if !errors.As(err, &failed) {
		return false
	}
	for _, detail := range failed.Details() {
		if v, err := detail.Value(); err == nil {
			if resp, ok := v.(*tabletv1.FenceServerResponse); ok {
				return resp.GetWasWritable()
			}
		}
	}
	return false
}

// recordRemoteFence stores in the journal that a writable old primary was fenced remotely, fully or
// partially. A rollback then unfences it.
func (r *revocation) recordRemoteFence(ctx context.Context, writable bool) {
	// A server that was already read-only must stay so after a rollback.
	if !writable {
		return
	}
	// The fact is saved at once. If this node dies, a repeated fence finds the server read-only and
	// cannot tell that it was writable.
	if err := errors.Join(r.w.Set(factFencedAt, workflow.Time(time.Now())), r.w.Save(ctx)); err != nil {
		r.w.Note(r.old, "failed to record that the server was writable: "+err.Error())
	}
}

// SendsHandshake reports whether the server at addr sends any data on a new connection. A running
// MySQL server sends its handshake first, and a paused one sends nothing.
func SendsHandshake(ctx context.Context, addr string) bool {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	defer c.Close()
	if end, ok := ctx.Deadline(); ok && c.SetReadDeadline(end) != nil {
		return false
	}
	n, _ := c.Read(make([]byte, 1)) // an error counts as no data
	return n > 0
}

// Refused reports whether a TCP connection to addr is refused.
func Refused(ctx context.Context, addr string) bool {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	_ = c.Close() // the connection was only a probe
	return false
}
