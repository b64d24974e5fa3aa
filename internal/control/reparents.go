package control

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// InitShard implements the API. It is a no-op if the shard already has a primary, unless the
// request names a different one.
func (s shardService) InitShard(
	ctx context.Context, req *connect.Request[controlv1.InitShardRequest],
) (*connect.Response[controlv1.InitShardResponse], error) {
	m := req.Msg
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	if s.topologyPhase() == lineage.Lost {
		known, err := s.Rebuilder.InitShard(ctx, m.GetKeyspace(), m.GetName(), m.GetPrimary(), m.GetDryRun())
		if err != nil {
			return nil, err
		}
		if known != nil {
			rec = known
		}
	}
	if !m.GetDryRun() {
		// The record names the primary before the election has made it writable. A repeated call
		// therefore waits for an election that is running, even if another caller started it.
		w, err := s.runningElection(ctx, rec, m.GetPrimary())
		if err != nil {
			return nil, err
		}
		if w != nil {
			rec, steps, err := s.awaitReparent(ctx, rec, w)
			return respond(&controlv1.InitShardResponse{Shard: rec, Steps: steps}, err)
		}
	}
	if p := rec.GetPrimary(); rec.GetTerm() > 0 && (m.GetPrimary() == "" || m.GetPrimary() == p) {
		return connect.NewResponse(&controlv1.InitShardResponse{Shard: rec}), nil
	}
	rec, steps, err := s.reparent(ctx, rec, reparentRequest{
		kind: reparent.Initial, primary: m.GetPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(),
		force: m.GetForce(), title: "elect the first primary of %s",
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.InitShardResponse{Shard: rec, Steps: steps}), nil
}

// runningElection returns the open workflow that elects a shard's first primary, or nil. A primary
// that is not empty must be the one that the workflow was asked for.
func (s *Server) runningElection(ctx context.Context, rec *topov1.Shard, primary string) (*workflowv1.Workflow, error) {
	id, err := s.Topo.ReservedBy(ctx, policy.ShardReservation(rec.GetKeyspace(), rec.GetName()))
	if err != nil || id == "" {
		return nil, err
	}
	w, err := s.Workflows.Journal().Get(ctx, id)
	if err != nil || w.GetKind() != reparent.Initial {
		return nil, err
	}
	spec := new(orchv1.RecoverySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return nil, err
	}
	if primary != "" && primary != spec.GetNewPrimary() {
		return nil, nil
	}
	return w, nil
}

// ReparentPlanned implements the API.
func (s shardService) ReparentPlanned(
	ctx context.Context, req *connect.Request[controlv1.ReparentPlannedRequest],
) (*connect.Response[controlv1.ReparentPlannedResponse], error) {
	m := req.Msg
	if err := s.checkSwitchover(ctx, m); err != nil {
		return nil, err
	}
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	// The workflow is tied to the term of rec, so it cannot replace a later primary either.
	if m.OldPrimary != nil && m.GetOldPrimary() != rec.GetPrimary() {
		return connect.NewResponse(&controlv1.ReparentPlannedResponse{Shard: rec}), nil
	}
	rec, steps, err := s.reparent(ctx, rec, reparentRequest{
		kind: reparent.Planned, primary: m.GetNewPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(),
		title: "planned reparent of %s", force: m.GetForce(),
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ReparentPlannedResponse{Shard: rec, Steps: steps}), nil
}

// checkSwitchover fails if an agent asks for more than a reparent away from a tablet of its host.
func (s *Server) checkSwitchover(ctx context.Context, m *controlv1.ReparentPlannedRequest) error {
	caller := access.Caller(ctx)
	if caller.Role != certs.Tablet {
		return nil
	}
	denied := connect.NewError(connect.CodePermissionDenied,
		fmt.Errorf("%s may only hand over the primary role of a tablet on its own host", caller))
	if m.GetOldPrimary() == "" || m.GetNewPrimary() != "" || m.GetForce() {
		return denied
	}
	tablet, _, err := s.Topo.TabletByAlias(ctx, m.GetOldPrimary())
	if err != nil {
		return err
	}
	cert := transport.PeerOf(ctx).Cert
	isOnOwnHost := cert != nil && cert.VerifyHostname(tablet.GetHost()) == nil
	if !isOnOwnHost || !certs.ShardsOf(cert).Has(tablet.GetKeyspace(), tablet.GetShard()) {
		return denied
	}
	return nil
}

// ReparentEmergency implements the API.
func (s shardService) ReparentEmergency(
	ctx context.Context, req *connect.Request[controlv1.ReparentEmergencyRequest],
) (*connect.Response[controlv1.ReparentEmergencyResponse], error) {
	m := req.Msg
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	rec, steps, err := s.reparent(ctx, rec, reparentRequest{
		kind: reparent.Emergency, primary: m.GetNewPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(),
		force: m.GetForce(),
		title: "emergency reparent of %s",
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ReparentEmergencyResponse{Shard: rec, Steps: steps}), nil
}

// reparentRequest describes a reparent requested by an operator.
type reparentRequest struct {
	kind, primary string
	// title is a format string with one %s for KEYSPACE/SHARD.
	title         string
	timeout       *durationpb.Duration
	dryRun, force bool
}

// reparent starts a reparent workflow and waits for it to finish. The workflow continues if the
// caller disconnects. An error carries the performed steps as details.
func (s *Server) reparent(
	ctx context.Context, rec *topov1.Shard, params reparentRequest,
) (*topov1.Shard, []*controlv1.Step, error) {
	keyspace, shard := rec.GetKeyspace(), rec.GetName()
	if params.primary != "" {
		if _, _, err := topo.ParseAlias(params.primary); err != nil {
			return nil, nil, err
		}
	}
	now := time.Now()
	path := keyspace + "/" + shard
	spec := &orchv1.RecoverySpec{
		Keyspace: &keyspace, Shard: &shard, Term: new(rec.GetTerm()), Force: &params.force,
		Timeout: params.timeout,
	}
	if params.primary != "" {
		spec.NewPrimary = &params.primary
	}
	req := run.Request{
		ID: run.NewID(keyspace, strings.ReplaceAll(params.kind, "_", "-"), now), Kind: params.kind,
		Title: fmt.Sprintf(params.title, path),
		Spec:  spec, Reservations: []string{policy.ShardReservation(keyspace, shard)}, By: "an operator",
	}
	if caller := access.Caller(ctx); caller.Role == certs.Tablet {
		req.By = caller.String()
	}
	if ctx.Value(reconcilerKey{}) != nil {
		req.By = reconcile.Requester
	}
	if params.dryRun {
		list, err := s.Workflows.DryRun(ctx, req)
		return rec, apiSteps(list), withSteps(err, apiSteps(list))
	}
	w, err := s.Workflows.Journal().Requested(ctx, keyspace)
	if err == nil && w == nil {
		w, err = s.Workflows.Begin(ctx, req)
	}
	if err != nil {
		return nil, nil, err
	}
	return s.awaitReparent(ctx, rec, w)
}

// awaitReparent waits for a reparent, and returns the shard's new record and the performed steps.
// It sets no limit on the workflow, which rolls back at its timeout, or is past the point of no
// return and must finish.
func (s *Server) awaitReparent(
	ctx context.Context, rec *topov1.Shard, w *workflowv1.Workflow,
) (*topov1.Shard, []*controlv1.Step, error) {
	w, err := s.Workflows.Journal().Follow(ctx, w.GetId(), func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	if err == nil {
		w, err = s.awaitFirstWrite(ctx, w)
	}
	if err == nil {
		err = reparentError(w)
	}
	performed := apiSteps(w.GetOperation().GetSteps())
	if err != nil {
		return nil, performed, withSteps(err, performed)
	}
	rec, _, err = s.Topo.Shard(ctx, rec.GetKeyspace(), rec.GetName())
	return rec, performed, err
}

// awaitFirstWrite waits until the orchestrator has recorded whether the new primary of a finished
// reparent acknowledged a write. It returns the latest record, even with an error.
func (s *Server) awaitFirstWrite(ctx context.Context, w *workflowv1.Workflow) (*workflowv1.Workflow, error) {
	spec, ok := recoverySpec(w)
	if s.Orchestrator == nil || !ok {
		return w, nil
	}
	ctx, cancel := s.Topo.WithTimeout(ctx, reparent.TimeoutOf(spec), 3*topoRequests)
	defer cancel()
	backoff := retry.Backoff{Min: 10 * time.Millisecond, Max: 250 * time.Millisecond}
	for attempt := 1; recovery.WriteStateOf(w) == recovery.WriteAwaited; attempt++ {
		if retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return w, connect.NewError(connect.CodeDeadlineExceeded, fmt.Errorf(
				"the primary has been replaced, but the reparent is still %s: %s; see \"pelorus orchestrator "+
					"recovery show %s\"",
				recovery.ResultOf(w).Reason, s.Orchestrator.WriteObstacle(spec), w.GetId()))
		}
		// A failed read is repeated like any other.
		if latest, err := s.Workflows.Journal().Get(ctx, w.GetId()); err == nil {
			w = latest
		}
	}
	if recovery.WriteStateOf(w) == recovery.TermEndedFirst {
		return w, connect.NewError(connect.CodeUnavailable,
			fmt.Errorf("%s; see \"pelorus orchestrator recovery list\"", recovery.ResultOf(w).Reason))
	}
	return w, nil
}

// reparentError returns the reason why a reparent did not succeed, or nil if it did.
func reparentError(w *workflowv1.Workflow) error {
	op := w.GetOperation()
	facts := workflow.Facts(w.GetFacts())
	if why, known := facts.Text(recovery.FactNotWritable); known && w.GetState() == workflowv1.State_STATE_DONE {
		return connect.NewError(connect.CodeUnavailable, errors.New(why))
	}
	switch w.GetState() {
	case workflowv1.State_STATE_DONE:
		return nil
	case workflowv1.State_STATE_FAILED:
	default:
		return errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"see pelorus workflow show "+w.GetId())
	}
	outcome := "nothing was changed"
	if workflow.Changed(op) {
		outcome = "its changes were rolled back"
	}
	why := fmt.Errorf("%w (workflow %s; %s)", apierr.Restore(op.GetError(), op.GetErrorDetail()), w.GetId(), outcome)
	switch e, coded := errcode.Of(why); {
	case coded:
		return connect.NewError(connect.Code(e.RPC()), why)
	case op.GetGiveUpAt() != nil && !op.GetEndedAt().AsTime().Before(op.GetGiveUpAt().AsTime()):
		return errcode.Wrap(errcode.OperationTimeout, why, "the reparent",
			op.GetGiveUpAt().AsTime().Sub(w.GetCreatedAt().AsTime()).Round(time.Millisecond))
	}
	return why
}

// withSteps attaches the performed steps to err as error details.
func withSteps(err error, performed []*controlv1.Step) error {
	if err == nil {
		return nil
	}
	out := connect.NewError(apiCode(err), err)
	for _, step := range performed {
		if d, detailErr := connect.NewErrorDetail(step); detailErr == nil {
			out.AddDetail(d)
		}
	}
	return out
}

// apiSteps flattens workflow steps into one entry per target, in order. A step without targets
// yields one entry with its description.
func apiSteps(in []*workflowv1.Step) []*controlv1.Step {
	var out []*controlv1.Step
	for _, step := range in {
		if step.GetAttempts()+step.GetForwardAttempts() == 0 && len(step.GetParts()) == 0 {
			continue // never reached
		}
		for _, p := range step.GetParts() {
			out = append(out, &controlv1.Step{
				Name: step.Name, Target: p.Target, Detail: p.Detail, StartedAt: step.BeganAt, Duration: p.Took,
				Error: p.Error,
			})
		}
		if len(step.GetParts()) == 0 {
			out = append(out, &controlv1.Step{
				Name: step.Name, Detail: step.Changes, StartedAt: step.BeganAt, Duration: step.Took,
				Error: step.LastError,
			})
		}
	}
	return out
}
