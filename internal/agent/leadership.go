package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// leaseWaitTimeout is how long an operation waits for the lease, which normally takes
	// milliseconds. A lease acquired later triggers a reconcile pass.
	leaseWaitTimeout = 500 * time.Millisecond
	// fenceTimeout bounds one attempt to fence the local server. The next reconcile pass retries
	// after a timeout.
	fenceTimeout = time.Second
	// persistTimeout bounds writing a demotion to the state file, which normally takes
	// milliseconds.
	persistTimeout = time.Second
	// minRevocationDuration is how long a demotion or revocation stays in effect before the agent
	// checks whether the reparent was abandoned.
	minRevocationDuration = 8 * time.Second
	// reparentCheckTimeout bounds the check for a running reparent, which blocks other operations
	// on the server.
	reparentCheckTimeout = 500 * time.Millisecond
	// reparentCheckRequests is the number of requests in that check.
	reparentCheckRequests = 6
	// termCheckTimeout bounds validating a term against the shard record. It is half the timeout
	// that a primary uses for lease grant requests.
	termCheckTimeout = 500 * time.Millisecond
	// remoteFenceTimeout bounds fencing the server of another tablet.
	remoteFenceTimeout = 3 * time.Second
	// responseMargin is how long before the caller's deadline a remote fence gives up, so that the
	// caller still learns whether the server was writable.
	responseMargin = 200 * time.Millisecond
)

// errLeadershipUnconfirmed means that the tablet is the designated primary but holds neither the
// lease nor a quorum of lease grants.
var errLeadershipUnconfirmed = errors.New("cannot confirm leadership")

// newKeeper creates the keeper of this tablet's lease.
func (a *Agent) newKeeper(t *topo.Topo) *keeper.Keeper {
	return keeper.New(keeper.Config{
		Alias: a.cfg.Alias, Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard, Lease: a.cfg.Lease,
		CheckTerm: a.checkTermCurrent,
		Topo:      t, RequestGrant: a.requestLeaseGrant, Fence: a.onLeaseLapse, Changed: a.triggerReconcile, Log: a.log,
	})
}

// peerTablets returns the shard's tablets other than alias, keyed by alias.
func peerTablets(alias string, view *topo.ShardView) map[string]*topov1.Tablet {
	out := maps.Clone(view.Tablets)
	delete(out, alias)
	return out
}

// ensureLeadership waits briefly for this tablet to hold the lease, and fences the server if it
// does not. If the lease has lapsed, it also fences before waiting, because the attempt made at the
// lapse may have failed.
func (a *Agent) ensureLeadership(ctx context.Context, rp *repl.Repl, d desiredState) error {
	if a.lease.Holds(d.Term) {
		return nil
	}
	if a.lease.Lapsed(d.Term) {
		if err := a.fenceNow(ctx, rp); err != nil {
			a.log.Error("server_not_fenced", "term", d.Term, "error", err,
				"next", "retrying until the server is fenced or the lease is reacquired")
		}
	}
	waitCtx, cancel := context.WithTimeout(ctx, leaseWaitTimeout)
	defer cancel()
	err := a.lease.Await(waitCtx, d.Term)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%w in term %d by the lease or by a quorum of the shard's tablets: %w",
		errLeadershipUnconfirmed, d.Term, cmp.Or(a.termCheck.lastRefusal(), err))
	a.setFence(err.Error())
	a.setOwnType(topov1.TabletType_TABLET_TYPE_PRIMARY)
	err = errors.Join(err, a.fenceNow(ctx, rp))
	a.redo.Stop()
	return err
}

// fenceNow fences the server within fenceTimeout, without taking the operation lock.
func (a *Agent) fenceNow(ctx context.Context, rp *repl.Repl) error {
	a.redo.InterruptReplay()
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	return rp.FenceOnLeaseLoss(ctx, a.fenceDB)
}

// onLeaseLapse fences the server because leadership can no longer be confirmed. It does not wait
// for other operations.
func (a *Agent) onLeaseLapse(ctx context.Context, term uint64, reason string) {
	a.setFence(reason)
	a.setReady(false)
	defer a.triggerReconcile()
	rp, err := a.currentRepl()
	if err != nil {
		return // this agent never made the server writable
	}
	begin := time.Now()
	if err := a.fenceNow(ctx, rp); err != nil {
		a.log.Error("server_not_fenced", "term", term, "error", err,
			"next", "retrying until the server is fenced or the lease is reacquired")
		return
	}
	a.log.Warn("server_fenced", "term", term, "took", time.Since(begin).Round(time.Millisecond), "reason", reason)
}

// peer returns the record of another tablet of the shard.
func (a *Agent) peer(alias string) (*topov1.Tablet, error) {
	view, _ := a.shardView()
	if view == nil || view.Tablets[alias] == nil || alias == a.cfg.Alias {
		return nil, fmt.Errorf("the topology has no other tablet %s in this shard", alias)
	}
	return view.Tablets[alias], nil
}

func (a *Agent) requestLeaseGrant(
	ctx context.Context, alias string, term uint64,
) (*tabletv1.ConfirmLeadershipResponse, error) {
	t, err := a.peer(alias)
	if err != nil {
		return nil, err
	}
	return a.peers.RequestGrant(ctx, t, a.cfg.Alias, term)
}

// ConfirmLeadership gives the primary a time-limited lease grant. It refuses if this tablet knows
// of a newer term or a different primary, or has revoked the term.
func (s *service) ConfirmLeadership(
	ctx context.Context, req *connect.Request[tabletv1.ConfirmLeadershipRequest],
) (*connect.Response[tabletv1.ConfirmLeadershipResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	alias := req.Msg.GetAlias()
	if term == 0 || alias == "" || alias == a.cfg.Alias {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("a lease grant request requires a term and the alias of another tablet"))
	}
	// A granted term is persisted below, so that no older term can be granted afterward.
	if view, _ := a.shardView(); view != nil && view.Shard.GetTerm() == term && view.Shard.GetPrimary() != alias {
		refusal := fmt.Sprintf("%s is primary in term %d", view.Shard.GetPrimary(), term)
		return connect.NewResponse(&tabletv1.ConfirmLeadershipResponse{Refusal: &refusal}), nil
	}
	if err := a.validateTerm(ctx, term); err != nil {
		return connect.NewResponse(&tabletv1.ConfirmLeadershipResponse{Refusal: new(err.Error())}), nil
	}
	if err := a.stateFile.Update(func(st *statefile.State) { st.ObserveTerm(term, "") }); err != nil {
		return nil, internalError(err)
	}
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	resp := &tabletv1.ConfirmLeadershipResponse{}
	st := a.stateFile.State()
	grant, refusal := a.role.voter.Grant(keeper.Boottime(), term,
		lease.TermState{Seen: st.Term, Revoked: st.RevokedTerm})
	if refusal == "" {
		resp.ConfirmedFor = durationpb.New(grant)
	} else {
		resp.Refusal = &refusal
	}
	if st.Term > term {
		resp.NewerTerm = &st.Term
	}
	return connect.NewResponse(resp), nil
}

// persistDemotion records this tablet's demotion in the state file. If the write fails or stalls, a
// restart could lose the demotion. In that case the agent disconnects the clients and releases the
// lease instead, so that a live agent with a failed disk does not block the failover. A restarted
// agent must reacquire the lease before it enables writes.
func (a *Agent) persistDemotion(ctx context.Context, term uint64) error {
	err := a.writeDemotion(ctx, term)
	if err == nil || ctx.Err() != nil {
		return err
	}
	reason := err.Error()
	a.setFence(reason)
	a.setReady(false)
	rp, err := a.currentRepl()
	if a.serverDown() { // usually caused by the same disk failure
		err = nil
	} else if err == nil {
		err = a.fenceNow(ctx, rp)
	}
	if errors.Is(err, repl.ErrTimeout) && rp.Flavor().IsMariaDB() && a.srv != nil {
		// It cannot commit but would accept readers again.
		go func() { _ = a.srv.Kill() }()
	} else if err != nil && !errors.Is(err, repl.ErrTimeout) {
		return fmt.Errorf("%s; failed to disconnect clients: %w", reason, err)
	}
	a.lease.Resign()
	a.log.Error("leadership_released", "term", term, "reason", reason, "next", "check the disk of this host")
	return errors.New(reason)
}

// writeDemotion puts a demotion into effect and waits up to persistTimeout until it is on disk.
func (a *Agent) writeDemotion(ctx context.Context, term uint64) error {
	written := make(chan error, 1)
	go func() {
		written <- a.stateFile.Revoke(func(st *statefile.State) { st.DemotedTerm = max(term, st.DemotedTerm) })
	}()
	const failed = "the primary of term %d was demoted, but the agent could not write the demotion to disk"
	select {
	case err := <-written:
		if err != nil { // for example, a full disk
			return fmt.Errorf(failed+": %w", term, err)
		}
		return nil
	case <-time.After(persistTimeout):
		return fmt.Errorf(failed+" within %v", term, persistTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// viewTerm returns the term in the shard record, or 0 if the record has not been read.
func viewTerm(view *topo.ShardView) uint64 {
	if view == nil {
		return 0
	}
	return view.Shard.GetTerm()
}

// validateTerm rejects a term that may not exist. The agent persists the highest term it sees, and
// assigns no role until the shard record reaches that term. Every term starts in the shard record,
// so an unknown term is checked against it. While the topology is unreachable, the next term is
// accepted unchecked, because a newly promoted primary may need this tablet's lease grant.
func (a *Agent) validateTerm(ctx context.Context, term uint64) error {
	a.role.mu.Lock()
	known := max(a.stateFile.State().Term, viewTerm(a.role.view))
	a.role.mu.Unlock()
	if term <= known {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, termCheckTimeout)
	defer cancel()
	record, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard)
	switch {
	case err == nil && term <= record.GetTerm():
		a.role.mu.Lock()
		defer a.role.mu.Unlock()
		a.role.latestShard = record
		return nil
	case err == nil:
		return connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("request term %d is newer than the shard's current term %d", term, record.GetTerm()))
	case errors.Is(err, topo.ErrNotFound):
		return connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("cannot validate request term %d: the shard is not in the topology: %w", term, err))
	case term == known+1:
		return nil
	}
	return connect.NewError(connect.CodeAborted,
		fmt.Errorf("request term %d is newer than this tablet's term %d and the shard record cannot be read; retry "+
			"when the topology is reachable: %w", term, known, err))
}

// shouldLockAppAccount reports whether the application account must be locked on a server promoted
// in term, according to the newest shard record that the agent has seen.
func (a *Agent) shouldLockAppAccount(term uint64) bool {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.latestShard.GetTerm() >= term && viewTerm(a.role.view) < term {
		return isNonServing(a.role.latestShard)
	}
	return a.role.view != nil && isNonServing(a.role.view.Shard)
}

// resumeAfterAbandonedReparent undoes a demotion, a stopped receiver or a revocation if no reparent
// is running anymore. The control node may have crashed, failed to reach this tablet during its
// rollback, or been unsure of the outcome. This is safe because the shard record still has the same
// term, so no other tablet is primary, and a later reparent must contact this tablet again.
func (a *Agent) resumeAfterAbandonedReparent(ctx context.Context) {
	a.role.mu.Lock()
	term := viewTerm(a.role.view)
	a.role.mu.Unlock()
	seen, last := a.stateFile.Revocations()
	st := a.stateFile.State()
	ended := st.KeepsReceiverStopped(term) || st.Demoted(term) || st.RevokedTerm == term
	if term == 0 || !ended || time.Since(last) < minRevocationDuration {
		return
	}
	if a.topo.Latency() == 0 {
		a.resumeUnlessReparenting(ctx, term, seen)
		return
	}
	// The caller holds the operation lock. A slow check would keep it from the requests of the very
	// reparent that is still running.
	if a.checkingReparent.CompareAndSwap(false, true) {
		go func() {
			defer a.checkingReparent.Store(false)
			a.resumeUnlessReparenting(context.WithoutCancel(ctx), term, seen)
		}()
	}
}

// resumeUnlessReparenting is the part of resumeAfterAbandonedReparent that reads the topology. seen
// is the state file's count of revocations before that.
func (a *Agent) resumeUnlessReparenting(ctx context.Context, term, seen uint64) {
	ctx, cancel := a.topo.WithTimeout(ctx, reparentCheckTimeout, reparentCheckRequests)
	defer cancel()
	if busy, err := a.topo.ReparentInProgress(ctx, a.cfg.Keyspace, a.cfg.Shard); busy || err != nil {
		return
	}
	// Read the record last: by now an earlier reparent has either updated it or never will.
	if record, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard); err != nil || record.GetTerm() != term {
		return
	}
	if err := a.stateFile.Resume(seen); err == nil { // fails if a new reparent has started
		a.setTempSource(nil)
		a.log.Warn("primary_term_resumed", "term", term,
			"reason", "the reparent that was ending this term is no longer running")
	}
}

// grantRemaining returns how long this tablet's earlier lease grants may remain valid.
func (a *Agent) grantRemaining() time.Duration {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.voter.Remaining(keeper.Boottime())
}

// reportLeaseGrants adds this tablet's lease grant and revoked term to the status. The caller must
// hold a.role.mu.
func (a *Agent) reportLeaseGrants(s *tabletv1.LeaseStatus) {
	if term, left, ok := a.role.voter.ActiveGrant(keeper.Boottime()); ok {
		s.GrantedTerm = &term
		s.GrantedLeft = durationpb.New(left)
	}
	if term := a.stateFile.State().RevokedTerm; term > 0 {
		s.RevokedTerm = &term
	}
}

// FenceServer fences the server of another tablet in the shard whose own agent cannot do so.
func (s *service) FenceServer(
	ctx context.Context, req *connect.Request[tabletv1.FenceServerRequest],
) (*connect.Response[tabletv1.FenceServerResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	alias := req.Msg.GetAlias()
	if err := s.checkTerm(ctx, term); err != nil {
		return nil, err
	}
	t, err := a.peer(alias)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if view, _ := a.shardView(); view.Shard.GetTerm() > term {
		return nil, toRPCError(fmt.Errorf("the shard is already in term %d with primary %s: %w",
			view.Shard.GetTerm(), view.Shard.GetPrimary(), repl.ErrRefused))
	}
	limit := time.Now().Add(remoteFenceTimeout)
	if end, ok := ctx.Deadline(); ok && end.Add(-responseMargin).Before(limit) {
		limit = end.Add(-responseMargin)
	}
	ctx, cancel := context.WithDeadline(ctx, limit)
	defer cancel()
	addr := topo.ServerAddr(t)
	open, err := fence.Remote(ctx, addr, fence.Account{User: a.creds.DBA.User, Password: a.creds.DBA.Secret()},
		[]string{a.creds.App.User}, req.Msg.GetGracePeriod().AsDuration())
	if err != nil && !errors.Is(err, fence.ErrBlocked) {
		return nil, fenceError(err, open)
	}
	a.log.Warn("server_fenced_remotely", "server_of", alias, "term", term, "read_only", err == nil)
	return connect.NewResponse(&tabletv1.FenceServerResponse{ReadOnly: new(err == nil), WasWritable: &open}), nil
}

// fenceError returns the RPC error for a fence that failed partway. Its details report whether the
// server was writable, because the caller may then have to unfence it.
func fenceError(err error, open bool) error {
	failed := (*connect.Error)(nil)
	if !errors.As(toRPCError(err), &failed) {
		return err
	}
	detail, cause := connect.NewErrorDetail(&tabletv1.FenceServerResponse{ReadOnly: new(false),
		WasWritable: &open})
	if cause != nil {
		return errors.Join(failed, cause)
	}
	failed.AddDetail(detail)
	return failed
}
