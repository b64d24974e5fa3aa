package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// ReshardService implements the API for moving rows between shards and keyspaces online. It records
// requests as workflows and reports their progress. The packages under ops/movement do the work.
type ReshardService struct {
	// Movement holds the dependencies of the movement workflows.
	Movement  movement.Deps
	Workflows *run.Runner
	Log       *slog.Logger
	// Changes returns a change feed client for a tablet's agent.
	Changes func(*topov1.Tablet) changev1connect.ChangeServiceClient
	// Steps converts workflow steps to their API form.
	Steps func([]*workflowv1.Step) []*controlv1.Step
}

// CreateReshard implements the API.
func (s ReshardService) CreateReshard(
	ctx context.Context, req *connect.Request[controlv1.CreateReshardRequest],
) (*connect.Response[controlv1.CreateReshardResponse], error) {
	m := req.Msg
	if err := validateMovement(m.GetId(), m.GetCopyFrom()); err != nil {
		return nil, err
	}
	keyspace, _, _ := strings.Cut(m.GetId(), ".")
	spec := &reshardv1.ReshardSpec{
		Keyspace: &keyspace, SourceShards: m.GetSourceShards(), TargetShards: m.GetTargetShards(),
		EarlyIndexes: m.EarlyIndexes, NoThrottle: m.NoThrottle,
		OnDdl: m.OnDdl, Priority: m.Priority, CopyFrom: m.GetCopyFrom(),
	}
	request := run.Request{
		ID: m.GetId(), Kind: reshard.Kind, Spec: spec, By: m.GetBy(),
		Title: fmt.Sprintf("reshard %s from %s to %s", keyspace, strings.Join(spec.GetSourceShards(), ", "),
			strings.Join(spec.GetTargetShards(), ", ")),
		Claims: claim.Reshard(keyspace, slices.Concat(spec.GetSourceShards(), spec.GetTargetShards())),
	}
	for _, name := range slices.Concat(spec.GetSourceShards(), spec.GetTargetShards()) {
		if err := topo.ValidateShardName(name); err != nil {
			return nil, err
		}
	}
	if err := reshard.Check(spec); err != nil {
		return nil, err
	}
	list, err := s.preflight(ctx, request, m.GetDryRun())
	if err != nil {
		return nil, err
	}
	if m.GetDryRun() {
		return connect.NewResponse(&controlv1.CreateReshardResponse{Steps: s.Steps(list)}), nil
	}
	w, err := s.Workflows.Begin(ctx, request)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CreateReshardResponse{Workflow: w}), nil
}

// validateMovement checks the fields that all requests to create a movement have.
func validateMovement(id string, copyFrom []string) error {
	if err := move.CheckCopyFrom(copyFrom); err != nil {
		return fmt.Errorf("%w: %w", topo.ErrInvalid, err)
	}
	return topo.ValidateWorkflowID(id)
}

// WatchChanges implements the API.
func (s ReshardService) WatchChanges(
	ctx context.Context, req *connect.Request[controlv1.WatchChangesRequest],
	out *connect.ServerStream[controlv1.WatchChangesResponse],
) error {
	if err := access.CheckKeyspace(ctx, req.Msg.GetDatabase()); err != nil {
		return err
	}
	log := s.Log.With("keyspace", req.Msg.GetDatabase(), "peer", req.Peer().Addr)
	log.InfoContext(ctx, "change_feed_begun")
	err := changefeed.Deps{Movement: s.Movement, Agent: s.Changes}.Watch(ctx, req.Msg, out.Send)
	if cause := context.Cause(ctx); errors.Is(cause, access.ErrRevoked) {
		err = connect.NewError(connect.CodeUnauthenticated, cause)
	}
	log.InfoContext(ctx, "change_feed_ended", obs.Err(err))
	return apiError(err)
}

// CreateMoveTables implements the API.
func (s ReshardService) CreateMoveTables(
	ctx context.Context, req *connect.Request[controlv1.CreateMoveTablesRequest],
) (*connect.Response[controlv1.CreateMoveTablesResponse], error) {
	m := req.Msg
	if err := validateMovement(m.GetId(), m.GetCopyFrom()); err != nil {
		return nil, err
	}
	from, to, err := s.resolveEnds(ctx, m.GetId(), m.GetSource(), m.GetTarget())
	if err != nil {
		return nil, err
	}
	target := to.Name
	spec := &reshardv1.MoveTablesSpec{
		SourceKeyspace: &from.Keyspace, TargetKeyspace: &to.Keyspace,
		SourceShards: from.Shards, TargetShards: to.Shards,
		Source: m.Source, Target: &target, Tables: m.GetTables(), EarlyIndexes: m.EarlyIndexes,
		NoThrottle: m.NoThrottle, OnDdl: m.OnDdl, Priority: m.Priority, CopyFrom: m.GetCopyFrom(),
	}
	what := "all tables"
	if len(m.GetTables()) > 0 {
		what = "tables " + strings.Join(m.GetTables(), ", ")
	}
	request := run.Request{
		ID: m.GetId(), Kind: movetables.Kind, Spec: spec, By: m.GetBy(),
		Title: fmt.Sprintf("move %s from %s to %s", what, spec.GetSource(), target),
	}
	request.Claims = claim.MoveTables(pathOf(from, m.GetTables()...), pathOf(to, m.GetTables()...))
	list, err := s.preflight(ctx, request, m.GetDryRun())
	if err != nil {
		return nil, err
	}
	if m.GetDryRun() {
		return connect.NewResponse(&controlv1.CreateMoveTablesResponse{Steps: s.Steps(list)}), nil
	}
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.CreateMoveTablesResponse{Workflow: w}, err)
}

// resolveEnds returns the source and the target of a workflow between databases. An empty target is
// the first database of the keyspace that the ID names.
func (s ReshardService) resolveEnds(
	ctx context.Context, id, source, target string,
) (from, to *movement.Database, err error) {
	keyspace, name, _ := strings.Cut(id, ".")
	if from, err = s.Movement.Resolve(ctx, source); err != nil {
		return nil, nil, err
	}
	if to, err = s.Movement.Resolve(ctx, cmp.Or(target, keyspace)); err != nil {
		return nil, nil, err
	}
	if to.Keyspace != keyspace {
		return nil, nil, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf(
			"a workflow is named after the keyspace of its target; use %s.%s with --target %s",
			to.Keyspace, name, to.Name))
	}
	return from, to, nil
}

func pathOf(db *movement.Database, tables ...string) claim.Path {
	return claim.Path{Keyspace: db.Keyspace, Shards: db.Shards, Database: db.Name, Tables: tables}
}

// CreateMaterialize implements the API.
func (s ReshardService) CreateMaterialize(
	ctx context.Context, req *connect.Request[controlv1.CreateMaterializeRequest],
) (*connect.Response[controlv1.CreateMaterializeResponse], error) {
	m := req.Msg
	if err := validateMovement(m.GetId(), m.GetCopyFrom()); err != nil {
		return nil, err
	}
	from, to, err := s.resolveEnds(ctx, m.GetId(), m.GetSource(), m.GetTarget())
	if err != nil {
		return nil, err
	}
	target := to.Name
	spec := &reshardv1.MaterializeSpec{
		SourceShards: from.Shards, TargetShards: to.Shards,
		Source: m.Source, Target: &target, Query: m.Query, Into: m.Into, NoThrottle: m.NoThrottle, Priority: m.Priority,
		CopyFrom: m.GetCopyFrom(),
	}
	request := run.Request{
		ID: m.GetId(), Kind: materialize.Kind, Spec: spec, By: m.GetBy(),
		Title: fmt.Sprintf("materialize %s.%s from %s", target, m.GetInto(), m.GetSource()),
	}
	// The workflow claims the source table when it has planned the query.
	request.Claims = []*claim.Claim{claim.Fills.On(pathOf(to, m.GetInto())), claim.Uses.On(pathOf(from))}
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, request)
		return respond(&controlv1.CreateMaterializeResponse{Steps: s.Steps(list)}, err)
	}
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.CreateMaterializeResponse{Workflow: w}, err)
}

// movementWorkflow returns the workflow with the given ID. It rejects kinds that do not support
// the operations of a movement.
func (s ReshardService) movementWorkflow(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	w, err := s.Workflows.Journal().Get(ctx, id)
	if err != nil {
		return nil, err
	}
	kinds := []string{reshard.Kind, movetables.Kind, movedatabase.Kind, materialize.Kind, imports.Kind}
	if !slices.Contains(kinds, w.GetKind()) {
		return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
			"its kind is "+w.GetKind()+", which does not move rows")
	}
	return w, nil
}

// operate starts an operation or, in a dry run, returns its steps.
func (s ReshardService) operate(
	ctx context.Context, id, opName string, args proto.Message, dry bool, by string,
) (*workflowv1.Workflow, []*controlv1.Step, error) {
	if _, err := s.movementWorkflow(ctx, id); err != nil {
		return nil, nil, err
	}
	if dry {
		list, err := s.Workflows.DryOperate(ctx, id, opName, args)
		return nil, s.Steps(list), err
	}
	w, err := s.Workflows.Operate(ctx, id, opName, args, by, 0)
	return w, nil, err
}

// isIdle reports whether no operation is running. Pause and resume then apply to the workflow's
// streams.
func isIdle(w *workflowv1.Workflow) bool { return w.GetState() == workflowv1.State_STATE_IDLE }

// PauseReshard implements the API.
func (s ReshardService) PauseReshard(
	ctx context.Context, req *connect.Request[controlv1.PauseReshardRequest],
) (*connect.Response[controlv1.PauseReshardResponse], error) {
	w, err := s.movementWorkflow(ctx, req.Msg.GetId())
	var steps []*controlv1.Step
	switch {
	case err != nil:
	case isIdle(w):
		w, steps, err = s.operate(ctx, w.GetId(), movement.Pause, nil, req.Msg.GetDryRun(), req.Msg.GetBy())
	case req.Msg.GetDryRun():
		steps = dryRunSteps(w, "pause", "would pause at its next safe point")
	default:
		w, err = s.Workflows.Pause(ctx, w.GetId())
	}
	return respond(&controlv1.PauseReshardResponse{Workflow: w, Steps: steps}, err)
}

// ResumeReshard implements the API.
func (s ReshardService) ResumeReshard(
	ctx context.Context, req *connect.Request[controlv1.ResumeReshardRequest],
) (*connect.Response[controlv1.ResumeReshardResponse], error) {
	w, err := s.movementWorkflow(ctx, req.Msg.GetId())
	var steps []*controlv1.Step
	switch {
	case err != nil:
	case isIdle(w):
		w, steps, err = s.operate(ctx, w.GetId(), movement.Resume, cmp.Or(req.Msg.GetArgs(), new(reshardv1.ResumeArgs)),
			req.Msg.GetDryRun(), req.Msg.GetBy())
	case req.Msg.GetArgs().GetOnDdl() != reshardv1.OnDdl_ON_DDL_UNSPECIFIED:
		err = errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"the DDL policy cannot change during an operation; resume without --on-ddl, and again with it after the "+
				"operation has finished")
	case req.Msg.GetDryRun():
		steps = dryRunSteps(w, "resume", "would resume")
	default:
		w, err = s.Workflows.Resume(ctx, w.GetId())
	}
	return respond(&controlv1.ResumeReshardResponse{Workflow: w, Steps: steps}, err)
}

// dryRunSteps returns the dry-run result for pausing or resuming the current operation.
func dryRunSteps(w *workflowv1.Workflow, opName, effect string) []*controlv1.Step {
	return []*controlv1.Step{
		{
			Name: &opName, Target: w.Id,
			Detail: new(fmt.Sprintf("the workflow is %s; its operation %q %s, unless it has finished",
				workflow.StateName(w.GetState()), w.GetOperation().GetName(), effect)),
		},
	}
}

// VerifyReshard implements the API.
func (s ReshardService) VerifyReshard(
	ctx context.Context, req *connect.Request[controlv1.VerifyReshardRequest],
) (*connect.Response[controlv1.VerifyReshardResponse], error) {
	w, steps, err := s.operate(ctx, req.Msg.GetId(), movement.Verify, nil, req.Msg.GetDryRun(), req.Msg.GetBy())
	return respond(&controlv1.VerifyReshardResponse{Workflow: w, Steps: steps}, err)
}

// switchTraffic starts a traffic switch in either direction. If that switch is already running, a
// repeated request can only enable ForceUnreachable.
func (s ReshardService) switchTraffic(ctx context.Context, opName string, m interface {
	GetId() string
	GetArgs() *reshardv1.SwitchArgs
	GetDryRun() bool
	GetBy() string
}) (*workflowv1.Workflow, []*controlv1.Step, error) {
	w, err := s.movementWorkflow(ctx, m.GetId())
	if err != nil {
		return nil, nil, err
	}
	if !inOperation(w, opName) || m.GetDryRun() || !m.GetArgs().GetForceUnreachable() {
		return s.operate(ctx, m.GetId(), opName, m.GetArgs(), m.GetDryRun(), m.GetBy())
	}
	args := new(reshardv1.SwitchArgs)
	if err := mergeArgs(args, w.GetOperation().GetArgs(),
		&reshardv1.SwitchArgs{ForceUnreachable: new(true)}); err != nil {
		return nil, nil, err
	}
	w, err = s.Workflows.Amend(ctx, m.GetId(), opName, args)
	return w, nil, err
}

// inOperation reports whether the named operation is in progress.
func inOperation(w *workflowv1.Workflow, opName string) bool {
	return w.GetOperation().GetName() == opName && !isIdle(w) && !workflow.Final(w.GetState())
}

// SwitchTraffic implements the API.
func (s ReshardService) SwitchTraffic(
	ctx context.Context, req *connect.Request[controlv1.SwitchTrafficRequest],
) (*connect.Response[controlv1.SwitchTrafficResponse], error) {
	w, steps, err := s.switchTraffic(ctx, movement.Switch, req.Msg)
	return respond(&controlv1.SwitchTrafficResponse{Workflow: w, Steps: steps}, err)
}

// ReverseTraffic implements the API.
func (s ReshardService) ReverseTraffic(
	ctx context.Context, req *connect.Request[controlv1.ReverseTrafficRequest],
) (*connect.Response[controlv1.ReverseTrafficResponse], error) {
	w, steps, err := s.switchTraffic(ctx, movement.Reverse, req.Msg)
	return respond(&controlv1.ReverseTrafficResponse{Workflow: w, Steps: steps}, err)
}

// CompleteReshard implements the API. If the operation is already running, a repeated request
// updates its arguments.
func (s ReshardService) CompleteReshard(
	ctx context.Context, req *connect.Request[controlv1.CompleteReshardRequest],
) (*connect.Response[controlv1.CompleteReshardResponse], error) {
	m := req.Msg
	w, err := s.movementWorkflow(ctx, m.GetId())
	if err != nil {
		return nil, err
	}
	if inOperation(w, movement.Complete) && !m.GetDryRun() {
		args := new(reshardv1.CompleteArgs)
		if err := mergeArgs(args, w.GetOperation().GetArgs(), m.GetArgs()); err != nil {
			return nil, err
		}
		w, err = s.Workflows.Amend(ctx, w.GetId(), movement.Complete, args)
		return respond(&controlv1.CompleteReshardResponse{Workflow: w}, err)
	}
	w, steps, err := s.operate(ctx, m.GetId(), movement.Complete, m.GetArgs(), m.GetDryRun(), m.GetBy())
	return respond(&controlv1.CompleteReshardResponse{Workflow: w, Steps: steps}, err)
}

// mergeArgs merges update into an operation's previous arguments. Unset fields keep their values.
func mergeArgs(into proto.Message, before *anypb.Any, update proto.Message) error {
	if before != nil {
		if err := before.UnmarshalTo(into); err != nil {
			return fmt.Errorf("decode the operation's previous arguments: %w", err)
		}
	}
	proto.Merge(into, update)
	return nil
}

// CancelReshard implements the API.
func (s ReshardService) CancelReshard(
	ctx context.Context, req *connect.Request[controlv1.CancelReshardRequest],
) (*connect.Response[controlv1.CancelReshardResponse], error) {
	m := req.Msg
	w, err := s.movementWorkflow(ctx, m.GetId())
	if err != nil {
		return nil, err
	}
	args, err := movement.MergeCancelArgs(w, m.GetArgs())
	if err != nil {
		return nil, err
	}
	if err := s.checkTrashBeforeCancel(ctx, w, args.GetForceUnreachable()); err != nil {
		return nil, err
	}
	if m.GetDryRun() {
		steps, err := s.Workflows.DryCancel(ctx, m.GetId(), args)
		return respond(&controlv1.CancelReshardResponse{Steps: s.Steps(steps)}, err)
	}
	w, err = s.Workflows.Cancel(ctx, m.GetId(), args, m.GetBy())
	return respond(&controlv1.CancelReshardResponse{Workflow: w}, err)
}

func respond[T any](msg *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(msg), nil
}

// GetReshard implements the API.
func (s ReshardService) GetReshard(
	ctx context.Context, req *connect.Request[controlv1.GetReshardRequest],
) (*connect.Response[controlv1.GetReshardResponse], error) {
	w, err := s.movementWorkflow(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	w.Condition = workflow.StepCondition(w, true, time.Now())
	out := &controlv1.GetReshardResponse{Workflow: w}
	m, _, err := s.Movement.Topo.Movement(ctx, w.GetId())
	finished := err == nil && workflow.Final(w.GetState()) &&
		m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING
	if errors.Is(err, topo.ErrNotFound) || finished {
		return connect.NewResponse(out), nil
	}
	if err != nil {
		return nil, err
	}
	out.Movement = m
	out.Streams = condition.SourceStreams(ctx, s.Movement, m)[0]
	if err := condition.AddMovement(ctx, s.Movement, w, m, out.GetStreams()); err != nil {
		return nil, err
	}
	return connect.NewResponse(out), nil
}
