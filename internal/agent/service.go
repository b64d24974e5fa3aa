package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/fitness"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// operationTimeout bounds an operation whose request has no deadline of its own.
	operationTimeout = 60 * time.Second
	// defaultPromoteTimeout is how long a promotion waits for the relay log to be applied unless
	// the request sets a timeout.
	defaultPromoteTimeout = 30 * time.Second
	// enableWritesTimeout is how long a promotion waits for the server to become writable. It is
	// exceeded only when redo records must be committed first. Those commits may need ACKs from
	// replicas that are repointed only after Promote returns.
	enableWritesTimeout = 2 * time.Second
	// defaultMaxRows bounds ExecuteSql unless the request sets a limit.
	defaultMaxRows = 1000
)

// service implements the agent's RPCs. Operations on the server are serialized, while read-only
// RPCs run concurrently.
type service struct {
	*rejoin.Rejoin // RPCs for errant transactions and clones
	agent          *Agent
}

// runOperation runs f as a serialized operation on the server. term is nil for operations that are
// not tied to a primary term.
func (s *service) runOperation(
	ctx context.Context, term *uint64, f func(ctx context.Context, rp *repl.Repl) error,
) error {
	a := s.agent
	if a.serverHung() {
		return connect.NewError(connect.CodeUnavailable, errServerHung)
	}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	end, err := a.lockOperation(ctx)
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	defer a.triggerReconcile()
	defer end()
	if term != nil {
		if err := s.checkTerm(ctx, *term); err != nil {
			return err
		}
	}
	rp, err := a.currentRepl()
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	return toRPCError(f(ctx, rp))
}

// checkTerm rejects a request whose term is stale or does not exist, and persists a new term.
func (s *service) checkTerm(ctx context.Context, term uint64) error {
	newest := s.agent.stateFile.State().Term
	if term < newest {
		return connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("request term %d is older than this tablet's term %d; reload the shard record", term, newest))
	}
	if err := s.agent.validateTerm(ctx, term); err != nil {
		return err
	}
	if err := s.agent.stateFile.Update(func(st *statefile.State) { st.ObserveTerm(term, "") }); err != nil {
		return internalError(err)
	}
	if err := ctx.Err(); err != nil {
		// The caller left during the disk write; any other code would imply the operation had
		// started.
		return connect.NewError(connect.CodeCanceled, err)
	}
	return nil
}

// toRPCError attaches the RPC status code that corresponds to err.
func toRPCError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, repl.ErrTimeout):
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	case errors.Is(err, repl.ErrRefused), errors.Is(err, repl.ErrNoAckers):
		return connect.NewError(connect.CodeFailedPrecondition, err)
	case errors.Is(err, repl.ErrInvalid):
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	if _, ok := errors.AsType[*connect.Error](err); ok {
		return err
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// reply converts a message and an error into an RPC result.
func reply[T any](resp *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(resp), nil
}

func internalError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, statefile.ErrRevokedAgain):
		return connect.NewError(connect.CodeAborted, err)
	}
	return connect.NewError(connect.CodeInternal, err)
}

// GetFullStatus reads the status now.
func (s *service) GetFullStatus(
	ctx context.Context, _ *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: s.agent.visibleStatus(s.agent.readStatus(ctx))}),
		nil
}

// WatchStatus streams the latest status and every update until the caller disconnects.
func (s *service) WatchStatus(
	ctx context.Context, _ *connect.Request[tabletv1.WatchStatusRequest],
	stream *connect.ServerStream[tabletv1.WatchStatusResponse],
) error {
	var seen *tabletv1.FullStatus
	for {
		next, err := s.agent.hub.Wait(ctx, seen)
		if err != nil {
			return connect.NewError(connect.CodeCanceled, err)
		}
		if err := stream.Send(&tabletv1.WatchStatusResponse{Status: s.agent.visibleStatus(next)}); err != nil {
			return err
		}
		seen = next
	}
}

// StartServer allows the agent to start the server, and returns once the server responds.
// It fails with the code Aborted as soon as an attempt to start the server has failed.
func (s *service) StartServer(
	ctx context.Context, req *connect.Request[tabletv1.StartServerRequest],
) (*connect.Response[tabletv1.StartServerResponse], error) {
	a := s.agent
	if a.srv == nil && !req.Msg.GetAcceptDataLoss() {
		return nil, connect.NewError(connect.CodeFailedPrecondition,
			errors.New("cannot start an adopted server; use the service manager that runs it"))
	}
	earlierFailure := a.startFailure.Load()
	err := a.setStopped(false, false)
	if req.Msg.GetAcceptDataLoss() {
		err = errors.Join(err, a.stateFile.SetRequiredPosition(""))
	}
	if err != nil {
		return nil, internalError(err)
	}
	a.triggerReconcile()
	for {
		last, next := a.hub.Last()
		if last.GetServer().GetResponding() {
			return connect.NewResponse(&tabletv1.StartServerResponse{}), nil
		}
		if failure := a.startFailure.Load(); failure != earlierFailure {
			return nil, connect.NewError(connect.CodeAborted, fmt.Errorf("%w; the agent keeps trying", *failure))
		}
		if a.awaitsRebuild() {
			return nil, connect.NewError(connect.CodeFailedPrecondition, lineage.ErrSuspended)
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, connect.NewError(connect.CodeDeadlineExceeded,
				fmt.Errorf("wait for the server to start: %w", ctx.Err()))
		}
	}
}

// StopServer shuts the server down and keeps it down until StartServer, across agent restarts if
// requested. The shutdown does not block other operations, and canceling the request does not kill
// the server.
func (s *service) StopServer(
	ctx context.Context, req *connect.Request[tabletv1.StopServerRequest],
) (*connect.Response[tabletv1.StopServerResponse], error) {
	a := s.agent
	if a.srv == nil {
		return nil, connect.NewError(connect.CodeFailedPrecondition,
			errors.New("cannot stop an adopted server; use the service manager that runs it"))
	}
	defer a.triggerReconcile()
	a.flushArchive(ctx)
	killed, persistErr, err := a.terminate(ctx, req.Msg.GetKeepDown())
	if err != nil {
		return nil, err
	}
	ctx = context.WithoutCancel(ctx)
	var cancel func()
	switch {
	case req.Msg.GetFast():
		ctx, cancel = context.WithTimeout(ctx, fastStopTimeout)
	case a.isPrimary():
		ctx, cancel = a.srv.WhileWorking(ctx, primaryStopStallLimit)
	default:
		ctx, cancel = a.srv.WhileWorking(ctx, stopStallLimit)
	}
	defer cancel()
	late, err := a.srv.Stop(ctx)
	a.db.Reset()
	if killed = killed || late; killed {
		a.log.Warn("server_killed", "reason",
			"the shutdown stalled or timed out, or clients could not be disconnected first")
	}
	return reply(&tabletv1.StopServerResponse{Killed: &killed}, internalError(errors.Join(persistErr, err)))
}

// isPrimary reports whether the tablet considers itself primary, whether or not its server is
// writable.
func (a *Agent) isPrimary() bool {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.ownType == topov1.TabletType_TABLET_TYPE_PRIMARY
}

// terminate asks the server to shut down and marks it as stopped. persistErr is set if the mark
// could not be persisted, so that a restarted agent would start the server again. Applications are
// disconnected first, because during shutdown a server may report success for commits that have no
// semi-sync ACK. A primary whose clients cannot be disconnected is killed.
func (a *Agent) terminate(ctx context.Context, keepDown bool) (killed bool, persistErr, err error) {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return false, nil, connect.NewError(connect.CodeUnavailable, err)
	}
	defer end()
	if a.isPrimary() && !a.serverDown() {
		defer a.redo.Drain(ctx)()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fastStopTimeout)
	defer cancel()
	if !a.srv.ShuttingDown() && !a.serverDown() {
		rp, err := a.currentRepl()
		if err == nil {
			err = rp.PrepareShutdown(ctx)
		}
		if err != nil {
			a.log.Warn("failed to disconnect clients before stopping the server", "error", err)
			killed = a.isPrimary()
		}
	}
	if killed {
		err = a.srv.Kill()
	} else {
		_, err = a.srv.Terminate()
	}
	if err != nil && !errors.Is(err, mysqld.ErrNotRunning) {
		return killed, nil, internalError(err)
	}
	// Mark the server only now. An agent does not manage a server that is marked as stopped, so a
	// crash or a full disk at an earlier point could leave a writable server unmanaged.
	if err := a.setStopped(true, keepDown); err != nil {
		persistErr = fmt.Errorf("the server is shutting down, but a restarted agent would start it again: %w", err)
	}
	return killed, persistErr, nil
}

// Promote makes the server the primary of a term.
func (s *service) Promote(
	ctx context.Context, req *connect.Request[tabletv1.PromoteRequest],
) (*connect.Response[tabletv1.PromoteResponse], error) {
	a := s.agent
	d := desiredState{Role: rolePrimary, Term: req.Msg.GetTerm(), Primary: a.cfg.Alias, SemiSync: req.Msg.GetSemiSync()}
	if d.Term == 0 {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("a promotion requires a term"))
	}
	wait := defaultPromoteTimeout
	if req.Msg.Wait != nil {
		wait = req.Msg.GetWait().AsDuration()
	}
	var resp *tabletv1.PromoteResponse
	err := s.runOperation(ctx, &d.Term, func(ctx context.Context, rp *repl.Repl) (err error) {
		d.LockAppAccount = a.shouldLockAppAccount(d.Term)
		resp, err = a.ensurePromoted(ctx, rp, d, wait)
		return err
	})
	return reply(resp, err)
}

// ensurePromoted makes the server the primary of a term, unless the reconcile loop has already done
// so.
func (a *Agent) ensurePromoted(
	ctx context.Context, rp *repl.Repl, d desiredState, wait time.Duration,
) (*tabletv1.PromoteResponse, error) {
	if a.demoted(d.Term) {
		return nil, fmt.Errorf("the primary of term %d was demoted: %w", d.Term, repl.ErrRefused)
	}
	if err := a.stateFile.Update(func(st *statefile.State) { st.ReleaseReceiver(d.Term) }); err != nil {
		return nil, err
	}
	a.lease.Campaign(d.Term, false) // acquire the lease while the server is prepared
	open, err := a.isOpen(ctx, rp, d)
	if err != nil {
		return nil, err
	}
	if open = open && a.lease.Holds(d.Term); open {
		return &tabletv1.PromoteResponse{Open: &open}, nil
	}
	promoteCtx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	position, err := a.promote(promoteCtx, rp, d)
	if err != nil {
		return nil, err
	}
	openCtx, cancel := context.WithTimeout(ctx, enableWritesTimeout)
	defer cancel()
	if err := a.enableWrites(openCtx, rp, d); err != nil {
		a.log.Warn("the new primary is not writable yet; the agent will keep retrying", "term", d.Term, "error", err)
		return &tabletv1.PromoteResponse{Position: &position}, nil
	}
	a.markWritable()
	a.updateResolver(d)
	return &tabletv1.PromoteResponse{Position: &position, Open: new(true)}, nil
}

// Demote ends this tablet's primary term. The server accepts no writes after it returns. The
// demotion is persisted first, so a server that is down or starting does not become writable later.
func (s *service) Demote(
	ctx context.Context, req *connect.Request[tabletv1.DemoteRequest],
) (*connect.Response[tabletv1.DemoteResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	// checkTerm would wait for the disk, which may be what is stalled.
	if a.needsForcedDemotion() && term >= a.stateFile.State().Term && a.validateTerm(ctx, term) == nil {
		return nil, a.demoteStalled(ctx, term)
	}
	if err := s.checkTerm(ctx, term); err != nil {
		return nil, err
	}
	planned := req.Msg.GetDrain().AsDuration() > 0
	if planned {
		if err := a.endLargeTransactions(ctx); err != nil {
			return nil, toRPCError(err)
		}
	}
	a.demoting.Add(1)
	defer func() { a.demoting.Add(-1); a.triggerReconcile() }()
	if err := a.persistDemotion(ctx, term); err != nil {
		return nil, internalError(err)
	}
	if a.serverDown() { // the reparent need not wait for the restart
		a.markDemoted(term)
		return nil, connect.NewError(connect.CodeUnavailable,
			fmt.Errorf("the server is down and will not accept writes again in term %d", term))
	}
	var out repl.DemoteResult
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		a.markDemoted(term)
		a.redo.Stop()
		a.awaitEventWrites(ctx)
		if out, err = rp.Demote(ctx, req.Msg.GetDrain().AsDuration()); err != nil {
			if !planned {
				a.resignBehindRollback(ctx, rp)
			}
			return err
		}
		if req.Msg.GetDeferReplication() {
			rp.DeferReplication(term)
		}
		if waited, err := a.reader.StopHeartbeat(ctx, a.lastHeartbeat()); err != nil || !waited {
			return err
		}
		last, err := rp.Demote(ctx, 0) // reread the position to include the heartbeat
		out.Position, out.PreparedXA = last.Position, last.PreparedXA
		return err
	})
	return reply(&tabletv1.DemoteResponse{
		Position: &out.Position, PreparedXa: new(uint32(out.PreparedXA)),
		IdleSessions: &topov1.IdleSessions{Ids: out.IdleSessions},
	}, err)
}

// UndoDemote rolls back a demotion if no newer term is known. A server that is down becomes
// writable when it restarts.
func (s *service) UndoDemote(
	ctx context.Context, req *connect.Request[tabletv1.UndoDemoteRequest],
) (*connect.Response[tabletv1.UndoDemoteResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	revocations, _ := a.stateFile.Revocations()
	if err := s.checkTerm(ctx, term); err != nil {
		return nil, err
	}
	view, keyspace := a.shardView()
	if view != nil && (view.Shard.GetTerm() != term || view.Shard.GetPrimary() != a.cfg.Alias) {
		return nil, toRPCError(fmt.Errorf("the shard record names %s as primary in term %d: %w",
			view.Shard.GetPrimary(), view.Shard.GetTerm(), repl.ErrRefused))
	}
	if err := a.stateFile.UndoRevoke(revocations, func(st *statefile.State) { st.DemotedTerm = 0 }); err != nil {
		return nil, internalError(err)
	}
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) error {
		d := computeDesiredState(a.cfg.Alias, view, keyspace, statefile.State{})
		if d.Role != rolePrimary {
			return fmt.Errorf("this tablet is not the shard's primary: %s: %w", d.Reason, repl.ErrRefused)
		}
		err := a.ensurePrimary(ctx, rp, d)
		if errors.Is(err, errLeadershipUnconfirmed) || errors.Is(err, txresolver.ErrReplaying) {
			a.log.Warn("the demotion was rolled back but the server is not writable yet; the agent will keep retrying",
				"term", term, "error", err)
			return nil
		}
		return err
	})
	return reply(&tabletv1.UndoDemoteResponse{}, err)
}

// tempSourceTTL exceeds the default timeout of a reparent.
const tempSourceTTL = time.Minute

// SetSource makes the server a replica of the given source. A source other than the shard's primary
// is temporary: it lasts until another request replaces it, the term ends or tempSourceTTL elapses.
// If switching to a temporary source fails, the server returns to the primary unless the receiver
// was being kept stopped.
func (s *service) SetSource(
	ctx context.Context, req *connect.Request[tabletv1.SetSourceRequest],
) (*connect.Response[tabletv1.SetSourceResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	source := repl.Source{Host: req.Msg.GetHost(), Port: req.Msg.GetPort(), Term: term, Acks: req.Msg.GetAcks()}
	revocations, _ := a.stateFile.Revocations()
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) error {
		if view, _ := a.shardView(); view != nil && view.Shard.GetTerm() == term {
			if view.Shard.GetPrimary() == a.cfg.Alias && !a.demoted(term) {
				return fmt.Errorf("this tablet is primary in term %d; demote it first: %w", term, repl.ErrRefused)
			}
			source.Temporary = view.Shard.GetPrimary() != req.Msg.GetSourceAlias()
		}
		held := a.stateFile.State().KeepsReceiverStopped(term)
		if err := a.stateFile.UndoRevoke(revocations, func(st *statefile.State) {
			st.ReleaseReceiver(term)
		}); err != nil {
			return internalError(err)
		}
		a.setTempSource(&tempSource{
			Until: time.Now().Add(tempSourceTTL), Term: term, Source: req.Msg.GetSourceAlias(), Host: source.Host,
			Port: source.Port, Acks: source.Acks,
		})
		a.markReplica(req.Msg.GetSourceAlias())
		if rp.ReplicationDeferred(term) { // the reconcile loop sets the source shortly
			return nil
		}
		if err := a.rewindDeposed(ctx, desiredState{
			Term: term, Primary: req.Msg.GetSourceAlias(), Host: source.Host, Port: source.Port,
		}); err != nil {
			return err
		}
		_, err := a.replicateFrom(ctx, rp, source)
		if err != nil && source.Temporary && !held { // fall back to the current primary
			a.setTempSource(nil)
		}
		return err
	})
	return reply(&tabletv1.SetSourceResponse{}, err)
}

// StopReceiver stops the receiver, and keeps it stopped in this term.
func (s *service) StopReceiver(
	ctx context.Context, req *connect.Request[tabletv1.StopReceiverRequest],
) (*connect.Response[tabletv1.StopReceiverResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	if err := s.checkTerm(ctx, term); err != nil {
		return nil, err
	}
	// Stop granting leases for this term first, regardless of the server's state.
	if err := a.stateFile.Revoke(func(st *statefile.State) {
		st.RevokedTerm, st.ReceiverStoppedPlus1 = max(st.RevokedTerm, term), max(st.ReceiverStoppedPlus1, term+1)
	}); err != nil {
		return nil, internalError(err)
	}
	var out repl.Progress
	var fit *tabletv1.FitnessStatus
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		if out, err = rp.StopReceiver(ctx); err == nil {
			fit, err = a.checkFitness(ctx, fitness.Rows{})
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&tabletv1.StopReceiverResponse{
		Received: out.Received, Applied: out.Applied, RequiredPosition: out.Required, Incomplete: &out.Incomplete,
		ConfirmedFor: durationpb.New(a.grantRemaining()), Fitness: fit, Acknowledged: a.ackState().acknowledged,
	}), nil
}

// StartReceiver restarts the receiver and drops any temporary source in favor of the shard's
// primary. The change is persisted first, regardless of the server's state.
func (s *service) StartReceiver(
	ctx context.Context, req *connect.Request[tabletv1.StartReceiverRequest],
) (*connect.Response[tabletv1.StartReceiverResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	revocations, _ := a.stateFile.Revocations()
	if err := s.checkTerm(ctx, term); err != nil {
		return nil, err
	}
	a.setTempSource(nil)
	if err := a.stateFile.UndoRevoke(revocations,
		func(st *statefile.State) { st.ReceiverStoppedPlus1 = 0 }); err != nil {
		return nil, internalError(err)
	}
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) error { return rp.StartReceiver(ctx) })
	return reply(&tabletv1.StartReceiverResponse{}, err)
}

// SetSemiSync sets source-side or replica-side semi-sync, whichever the request specifies.
func (s *service) SetSemiSync(
	ctx context.Context, req *connect.Request[tabletv1.SetSemiSyncRequest],
) (*connect.Response[tabletv1.SetSemiSyncResponse], error) {
	a := s.agent
	term := req.Msg.GetTerm()
	changed := false
	err := s.runOperation(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		view, _ := a.shardView()
		elected := view != nil && view.Shard.GetTerm() == term && view.Shard.GetPrimary() == a.cfg.Alias
		isPrimary := elected && !a.demoted(term)
		switch {
		case req.Msg.Source != nil && (!isPrimary || req.Msg.Replica != nil):
			return fmt.Errorf("source-side semi-sync can be set only on the primary of term %d, and not together "+
				"with the replica side: %w", term, repl.ErrRefused)
		case req.Msg.Source != nil:
			changed, err = rp.AdjustSemiSync(ctx, req.Msg.GetSource(), true)
			if changed {
				a.acks.Reset()
			}
		case req.Msg.Replica != nil && isPrimary:
			return fmt.Errorf("cannot set replica-side semi-sync: this tablet is primary in term %d: %w",
				term, repl.ErrRefused)
		case req.Msg.Replica != nil:
			a.resumeAcks()
			changed, err = rp.SetAcks(ctx, req.Msg.GetReplica())
		}
		return err
	})
	return reply(&tabletv1.SetSemiSyncResponse{Changed: &changed}, err)
}

// WaitPosition waits until the server reaches a GTID position. It changes nothing, so it does not
// take the operation lock.
func (s *service) WaitPosition(
	ctx context.Context, req *connect.Request[tabletv1.WaitPositionRequest],
) (*connect.Response[tabletv1.WaitPositionResponse], error) {
	rp, err := s.agent.currentRepl()
	if err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	if req.Msg.GetForPromotion() {
		defer s.agent.unblocker.Hurry()()
	}
	reached, position, err := rp.WaitPosition(ctx, req.Msg.GetPosition(),
		min(req.Msg.GetTimeout().AsDuration(), operationTimeout))
	if err != nil {
		return nil, toRPCError(err)
	}
	return connect.NewResponse(&tabletv1.WaitPositionResponse{Reached: &reached, Position: &position}), nil
}

// ExecuteSql runs one statement as the administrator.
// With a request ID, it runs the statement at most once, lets it finish after the caller has left,
// and returns no rows.
func (s *service) ExecuteSql(
	ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest],
) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	call, err := request.Read(req.Header(), req.Spec().Procedure, req.Msg)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	// A metadata lock wait would otherwise outlive the caller and block the table.
	var lockWait time.Duration
	if end, ok := ctx.Deadline(); ok {
		lockWait = max(time.Second, time.Until(end))
	}
	senderLock := req.Header().Get(gatewayfence.LockHeader)
	if call.ID == "" {
		r, _, err := s.agent.execute(ctx, req.Msg, senderLock, lockWait)
		if err != nil {
			return nil, executeError(err)
		}
		return connect.NewResponse(r.ToProto()), nil
	}
	// Before this agent started or became primary, an attempt may have reached another process.
	since := s.agent.started
	if view, _ := s.agent.shardView(); view != nil && view.Shard.GetPrimarySince().AsTime().After(since) {
		since = view.Shard.GetPrimarySince().AsTime()
	}
	err = s.agent.statements.Do(ctx, call, since, func(ctx context.Context) (mayHaveRun bool, _ error) {
		_, sent, err := s.agent.execute(ctx, req.Msg, senderLock, cmp.Or(lockWait, defaultLockWait))
		rejected := errno.Of(err) != 0
		return sent && !rejected, err
	})
	if errors.Is(err, request.ErrForgotten) || errors.Is(err, request.ErrReused) {
		return nil, connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("%w; see `pelorus schema show`, and apply what is missing with --shards", err))
	}
	return reply(&tabletv1.ExecuteSqlResponse{}, executeError(err))
}

// defaultLockWait limits the wait of a schema change for a metadata lock if its caller has no
// deadline. The statement itself has no limit.
const defaultLockWait = 30 * time.Minute

// execute runs the statement of an ExecuteSql request. sent is false if it cannot have reached the
// server. A lockWait of zero keeps the server's limit. senderLock is gatewayfence.LockHeader, or
// "" if the request has none.
func (a *Agent) execute(
	ctx context.Context, req *tabletv1.ExecuteSqlRequest, senderLock string, lockWait time.Duration,
) (r *dba.Result, sent bool, err error) {
	limit := cmp.Or(int(req.GetMaxRows()), defaultMaxRows)
	account, err := a.executor(ctx, req)
	if err != nil {
		return nil, false, err
	}
	err = account.Session(ctx, func(c *dba.Conn) (err error) {
		var before []string
		if db := req.GetDatabase(); db != "" {
			before = append(before, "USE "+value.Ident(db))
		}
		if req.GetSkipForeignKeyChecks() {
			before = append(before, "SET foreign_key_checks = 0")
		}
		if req.GetCurrentStatistics() {
			before = append(before, "SET sql_big_selects = 1 /*!80003 , information_schema_stats_expiry = 0 */")
		}
		if req.GetNoBinlog() {
			before = append(before, "SET SESSION sql_log_bin = 0")
		}
		if lockWait > 0 {
			before = append(before, fmt.Sprintf("SET SESSION lock_wait_timeout = %d", int(lockWait.Seconds())))
		}
		if err := c.Exec(ctx, before...); err != nil {
			return err
		}
		if senderLock != "" {
			if err := gatewayfence.BeginStatement(ctx, a.topo, c.Client(), senderLock); err != nil {
				return err
			}
		}
		sql := req.GetSql()
		statement, end := context.WithCancel(context.WithoutCancel(ctx))
		defer end()
		err = a.blockBeforeCreation(statement, req.GetDatabase(), []byte(sql), ddl.ModeOf("", c.Version()))
		if err != nil {
			return err
		}
		if req.Account != nil {
			if sql, err = routineddl.Call(ctx, c.Client(), redo.Key(a.creds.App.Secret()), sql, nil); err != nil {
				return err
			}
		}
		sent = true
		if req.GetHidden() {
			ddlnote.Hide(c.Client())
			r = new(dba.Result)
			return c.Exec(ctx, sql)
		}
		r, err = c.Query(ctx, sql, min(limit, dba.MaxRows))
		return err
	})
	return r, sent, err
}

// executeError distinguishes a statement that the server rejected from a failure to reach the
// server.
func executeError(err error) error {
	if errno.Of(err) != 0 {
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	return toRPCError(err)
}

// GetSchema describes the base tables and views of a database.
func (s *service) GetSchema(
	ctx context.Context, req *connect.Request[tabletv1.GetSchemaRequest],
) (*connect.Response[tabletv1.GetSchemaResponse], error) {
	database, err := s.agent.resolveDatabase(ctx, req.Msg.GetDatabase())
	if err != nil {
		return nil, err
	}
	out := &tabletv1.GetSchemaResponse{Database: &database}
	err = s.agent.db.Session(ctx, func(c *dba.Conn) (err error) {
		if req.Msg.GetSizesOnly() {
			out.Tables, err = currentSizes(ctx, c, database, req.Msg.GetTables())
		} else {
			out.Tables, err = describeSchema(ctx, c, database, req.Msg.GetTables())
		}
		return err
	})
	if err == nil && req.Msg.GetOtherSizes() {
		out.OtherSizes, err = s.agent.otherSizes(ctx)
	}
	if errors.Is(err, errTooManyTables) {
		return nil, connect.NewError(connect.CodeResourceExhausted, err)
	}
	if err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(out), nil
}
