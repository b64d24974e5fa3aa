// Package resharding answers the part of the API that moves rows between shards and keyspaces while applications go on.
//
// It records what is wanted and shows how far it is. What is done about it is known by reshard/shards and reshard/tables.
package resharding

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/control/apierror"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/reshard/changes"
	"github.com/pelorusdb/pelorus/internal/reshard/materialize"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/reshard/shards"
	"github.com/pelorusdb/pelorus/internal/reshard/tables"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Service answers ReshardService.
type Service struct {
	// Rows is what workflows that move rows work with.
	Rows      moves.Deps
	Workflows *run.Runner
	Log       *slog.Logger
	// Changes is the way to the change feeds of a tablet's agent.
	Changes func(*topov1.Tablet) changev1connect.ChangeServiceClient
	// Steps turns what was done to single targets into the API's form.
	Steps func([]*workflowv1.Step) []*controlv1.Step
}

// CreateReshard implements the API.
func (s Service) CreateReshard(ctx context.Context, req *connect.Request[controlv1.CreateReshardRequest]) (*connect.Response[controlv1.CreateReshardResponse], error) {
	m := req.Msg
	if err := topo.ValidateWorkflowID(m.GetId()); err != nil {
		return nil, err
	}
	keyspace, _, _ := strings.Cut(m.GetId(), ".")
	spec := &reshardv1.ReshardSpec{Keyspace: &keyspace, SourceShards: m.GetSourceShards(), TargetShards: m.GetTargetShards(), EarlyIndexes: m.EarlyIndexes, FullSpeed: m.FullSpeed,
		OnDdl: m.OnDdl, Priority: m.Priority}
	want := run.Request{
		ID: m.GetId(), Kind: shards.Kind, Spec: spec, By: m.GetBy(),
		Title: fmt.Sprintf("the rows of %s go from %s to %s", keyspace, strings.Join(spec.GetSourceShards(), ", "), strings.Join(spec.GetTargetShards(), ", ")),
	}
	for _, name := range slices.Concat(spec.GetSourceShards(), spec.GetTargetShards()) {
		if err := topo.ValidateShardName(name); err != nil {
			return nil, err
		}
		want.Claims = append(want.Claims, topo.RowsClaim(keyspace, name))
	}
	if err := shards.Check(spec); err != nil {
		return nil, err
	}
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, want)
		if err != nil {
			return nil, err
		}
		return connect.NewResponse(&controlv1.CreateReshardResponse{Steps: s.Steps(list)}), nil
	}
	w, err := s.Workflows.Begin(ctx, want)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CreateReshardResponse{Workflow: w}), nil
}

// WatchChanges implements the API.
func (s Service) WatchChanges(ctx context.Context, req *connect.Request[controlv1.WatchChangesRequest], out *connect.ServerStream[controlv1.WatchChangesResponse]) error {
	log := s.Log.With("keyspace", req.Msg.GetKeyspace(), "peer", req.Peer().Addr)
	log.InfoContext(ctx, "change_feed_begun")
	err := changes.Deps{Rows: s.Rows, Agent: s.Changes}.Watch(ctx, req.Msg, out.Send)
	log.InfoContext(ctx, "change_feed_ended", obs.Err(err))
	return apierror.Of(err)
}

// CreateMoveTables implements the API.
func (s Service) CreateMoveTables(ctx context.Context, req *connect.Request[controlv1.CreateMoveTablesRequest]) (*connect.Response[controlv1.CreateMoveTablesResponse], error) {
	m := req.Msg
	if err := topo.ValidateWorkflowID(m.GetId()); err != nil {
		return nil, err
	}
	target, _, _ := strings.Cut(m.GetId(), ".")
	spec := &reshardv1.MoveTablesSpec{Source: m.Source, Target: &target, Tables: m.GetTables(), EarlyIndexes: m.EarlyIndexes, FullSpeed: m.FullSpeed, OnDdl: m.OnDdl, Priority: m.Priority}
	what := "all tables"
	if len(m.GetTables()) > 0 {
		what = "tables " + strings.Join(m.GetTables(), ", ")
	}
	want := run.Request{ID: m.GetId(), Kind: tables.Kind, Spec: spec, By: m.GetBy(), Title: fmt.Sprintf("%s of %s go to %s", what, spec.GetSource(), target)}
	var err error
	if spec.SourceShards, spec.TargetShards, want.Claims, err = s.sides(ctx, spec.GetSource(), target); err != nil {
		return nil, err
	}
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, want)
		if err != nil {
			return nil, err
		}
		return connect.NewResponse(&controlv1.CreateMoveTablesResponse{Steps: s.Steps(list)}), nil
	}
	w, err := s.Workflows.Begin(ctx, want)
	return answer(&controlv1.CreateMoveTablesResponse{Workflow: w}, err)
}

// sides are the serving shards of two keyspaces, and the claims on their rows.
func (s Service) sides(ctx context.Context, source, target string) (from, to, claims []string, err error) {
	for _, side := range []struct {
		keyspace string
		shards   *[]string
	}{{source, &from}, {target, &to}} {
		if _, _, err := s.Rows.Topo.Keyspace(ctx, side.keyspace); err != nil {
			return nil, nil, nil, fmt.Errorf("keyspace %s: %w", side.keyspace, err)
		}
		list, err := s.Rows.Topo.Shards(ctx, side.keyspace)
		if err != nil {
			return nil, nil, nil, err
		}
		for _, sh := range list {
			if sh.GetServing() {
				*side.shards = append(*side.shards, sh.GetName())
				claims = append(claims, topo.RowsClaim(side.keyspace, sh.GetName()))
			}
		}
	}
	return from, to, claims, nil
}

// CreateMaterialize implements the API.
func (s Service) CreateMaterialize(ctx context.Context, req *connect.Request[controlv1.CreateMaterializeRequest]) (*connect.Response[controlv1.CreateMaterializeResponse], error) {
	m := req.Msg
	if err := topo.ValidateWorkflowID(m.GetId()); err != nil {
		return nil, err
	}
	target, _, _ := strings.Cut(m.GetId(), ".")
	spec := &reshardv1.MaterializeSpec{Source: m.Source, Target: &target, Query: m.Query, Into: m.Into, FullSpeed: m.FullSpeed, Priority: m.Priority}
	want := run.Request{ID: m.GetId(), Kind: materialize.Kind, Spec: spec, By: m.GetBy(), Title: fmt.Sprintf("%s.%s is kept up to date with %s", target, m.GetInto(), m.GetSource())}
	var err error
	if spec.SourceShards, spec.TargetShards, _, err = s.sides(ctx, spec.GetSource(), target); err != nil {
		return nil, err
	}
	want.Claims = []string{"table " + target + "." + m.GetInto()} // what it reads others may read too
	if m.GetDryRun() {
		list, err := s.Workflows.DryRun(ctx, want)
		return answer(&controlv1.CreateMaterializeResponse{Steps: s.Steps(list)}, err)
	}
	w, err := s.Workflows.Begin(ctx, want)
	return answer(&controlv1.CreateMaterializeResponse{Workflow: w}, err)
}

// known refuses workflows of other kinds, whose operations are others.
func (s Service) known(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	w, err := s.Workflows.Journal().Get(ctx, id)
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]string{shards.Kind, tables.Kind, materialize.Kind}, w.GetKind()) {
		return nil, errcode.New(errcode.WorkflowRefused, id, workflow.StateWord(w.GetState()), "it is a "+w.GetKind()+", which moves no rows")
	}
	return w, nil
}

// operate begins an operation, or says what it would do.
func (s Service) operate(ctx context.Context, id, name string, args proto.Message, dry bool, by string) (*workflowv1.Workflow, []*controlv1.Step, error) {
	if _, err := s.known(ctx, id); err != nil {
		return nil, nil, err
	}
	if dry {
		list, err := s.Workflows.DryOperate(ctx, id, name, args)
		return nil, s.Steps(list), err
	}
	w, err := s.Workflows.Operate(ctx, id, name, args, by, 0)
	return w, nil, err
}

// rests says whether no operation of a workflow is under way, so that its streams are what is meant.
func rests(w *workflowv1.Workflow) bool { return w.GetState() == workflowv1.State_STATE_RESTING }

// PauseReshard implements the API.
func (s Service) PauseReshard(ctx context.Context, req *connect.Request[controlv1.PauseReshardRequest]) (*connect.Response[controlv1.PauseReshardResponse], error) {
	w, err := s.known(ctx, req.Msg.GetId())
	var steps []*controlv1.Step
	switch {
	case err != nil:
	case rests(w):
		w, steps, err = s.operate(ctx, w.GetId(), moves.Pause, nil, req.Msg.GetDryRun(), req.Msg.GetBy())
	case req.Msg.GetDryRun():
		steps = would(w, "pause", "stands still once nothing is held up")
	default:
		w, err = s.Workflows.Pause(ctx, w.GetId())
	}
	return answer(&controlv1.PauseReshardResponse{Workflow: w, Steps: steps}, err)
}

// ResumeReshard implements the API.
func (s Service) ResumeReshard(ctx context.Context, req *connect.Request[controlv1.ResumeReshardRequest]) (*connect.Response[controlv1.ResumeReshardResponse], error) {
	w, err := s.known(ctx, req.Msg.GetId())
	var steps []*controlv1.Step
	switch {
	case err != nil:
	case rests(w):
		w, steps, err = s.operate(ctx, w.GetId(), moves.Resume, cmp.Or(req.Msg.GetArgs(), new(reshardv1.ResumeArgs)), req.Msg.GetDryRun(), req.Msg.GetBy())
	case req.Msg.GetArgs().GetOnDdl() != reshardv1.OnDdl_ON_DDL_UNSPECIFIED:
		err = errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateWord(w.GetState()), "what is done about DDL can't be changed during an operation: resume without --on-ddl, and say that when it has ended")
	case req.Msg.GetDryRun():
		steps = would(w, "resume", "goes on")
	default:
		w, err = s.Workflows.Resume(ctx, w.GetId())
	}
	return answer(&controlv1.ResumeReshardResponse{Workflow: w, Steps: steps}, err)
}

// would is the dry run of a wish that concerns the operation under way.
func would(w *workflowv1.Workflow, wish, then string) []*controlv1.Step {
	return []*controlv1.Step{{Name: &wish, Target: w.Id, Detail: proto.String(fmt.Sprintf("it is %s; its operation %q %s, unless that has ended", workflow.StateWord(w.GetState()), w.GetOperation().GetName(), then))}}
}

// VerifyReshard implements the API.
func (s Service) VerifyReshard(ctx context.Context, req *connect.Request[controlv1.VerifyReshardRequest]) (*connect.Response[controlv1.VerifyReshardResponse], error) {
	w, steps, err := s.operate(ctx, req.Msg.GetId(), moves.Verify, nil, req.Msg.GetDryRun(), req.Msg.GetBy())
	return answer(&controlv1.VerifyReshardResponse{Workflow: w, Steps: steps}, err)
}

// turn lets the other side serve. Said again while it is under way it changes one thing that was said before: whether to go on without those that do not answer.
func (s Service) turn(ctx context.Context, name string, m interface {
	GetId() string
	GetArgs() *reshardv1.SwitchArgs
	GetDryRun() bool
	GetBy() string
}) (*workflowv1.Workflow, []*controlv1.Step, error) {
	w, err := s.known(ctx, m.GetId())
	if err != nil {
		return nil, nil, err
	}
	if !underWay(w, name) || m.GetDryRun() || !m.GetArgs().GetForceUnreachable() {
		return s.operate(ctx, m.GetId(), name, m.GetArgs(), m.GetDryRun(), m.GetBy())
	}
	args := new(reshardv1.SwitchArgs)
	if err := together(args, w.GetOperation().GetArgs(), &reshardv1.SwitchArgs{ForceUnreachable: proto.Bool(true)}); err != nil {
		return nil, nil, err
	}
	w, err = s.Workflows.Amend(ctx, m.GetId(), name, args)
	return w, nil, err
}

// underWay says whether a workflow is in the middle of an operation.
func underWay(w *workflowv1.Workflow, name string) bool {
	return w.GetOperation().GetName() == name && !rests(w) && !workflow.Final(w.GetState())
}

// SwitchTraffic implements the API.
func (s Service) SwitchTraffic(ctx context.Context, req *connect.Request[controlv1.SwitchTrafficRequest]) (*connect.Response[controlv1.SwitchTrafficResponse], error) {
	w, steps, err := s.turn(ctx, moves.Switch, req.Msg)
	return answer(&controlv1.SwitchTrafficResponse{Workflow: w, Steps: steps}, err)
}

// ReverseTraffic implements the API.
func (s Service) ReverseTraffic(ctx context.Context, req *connect.Request[controlv1.ReverseTrafficRequest]) (*connect.Response[controlv1.ReverseTrafficResponse], error) {
	w, steps, err := s.turn(ctx, moves.Reverse, req.Msg)
	return answer(&controlv1.ReverseTrafficResponse{Workflow: w, Steps: steps}, err)
}

// CompleteReshard implements the API. Said again while it is under way it changes what was said before.
func (s Service) CompleteReshard(ctx context.Context, req *connect.Request[controlv1.CompleteReshardRequest]) (*connect.Response[controlv1.CompleteReshardResponse], error) {
	m := req.Msg
	w, err := s.known(ctx, m.GetId())
	if err != nil {
		return nil, err
	}
	if underWay(w, moves.Complete) && !m.GetDryRun() {
		args := new(reshardv1.CompleteArgs)
		if err := together(args, w.GetOperation().GetArgs(), m.GetArgs()); err != nil {
			return nil, err
		}
		w, err = s.Workflows.Amend(ctx, w.GetId(), moves.Complete, args)
		return answer(&controlv1.CompleteReshardResponse{Workflow: w}, err)
	}
	w, steps, err := s.operate(ctx, m.GetId(), moves.Complete, m.GetArgs(), m.GetDryRun(), m.GetBy())
	return answer(&controlv1.CompleteReshardResponse{Workflow: w, Steps: steps}, err)
}

// together is what was said of an operation, with what is said of it now. What is absent stays as it was.
func together(into proto.Message, before *anypb.Any, now proto.Message) error {
	if before != nil {
		if err := before.UnmarshalTo(into); err != nil {
			return fmt.Errorf("the arguments that were given before: %w", err)
		}
	}
	proto.Merge(into, now)
	return nil
}

// CancelReshard implements the API.
func (s Service) CancelReshard(ctx context.Context, req *connect.Request[controlv1.CancelReshardRequest]) (*connect.Response[controlv1.CancelReshardResponse], error) {
	m := req.Msg
	if m.GetDryRun() {
		_, steps, err := s.operate(ctx, m.GetId(), run.CancelOperation, m.GetArgs(), true, m.GetBy())
		return answer(&controlv1.CancelReshardResponse{Steps: steps}, err)
	}
	w, err := s.known(ctx, m.GetId())
	if err != nil {
		return nil, err
	}
	before := w.GetCancelling().GetArgs()
	if w.GetOperation().GetCancels() {
		before = w.GetOperation().GetArgs()
	}
	args := new(reshardv1.CancelArgs)
	if err := together(args, before, m.GetArgs()); err != nil {
		return nil, err
	}
	w, err = s.Workflows.Cancel(ctx, m.GetId(), args, m.GetBy())
	return answer(&controlv1.CancelReshardResponse{Workflow: w}, err)
}

func answer[T any](msg *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(msg), nil
}

// GetReshard implements the API.
func (s Service) GetReshard(ctx context.Context, req *connect.Request[controlv1.GetReshardRequest]) (*connect.Response[controlv1.GetReshardResponse], error) {
	w, err := s.known(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	out := &controlv1.GetReshardResponse{Workflow: w}
	m, _, err := s.Rows.Topo.Movement(ctx, w.GetId())
	if errors.Is(err, topo.ErrNotFound) || err == nil && workflow.Final(w.GetState()) && m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
		return connect.NewResponse(out), nil
	}
	if err != nil {
		return nil, err
	}
	out.Movement = m
	if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
		for _, e := range m.GetSources() {
			out.Streams = append(out.Streams, s.stream(ctx, m, e))
		}
	}
	return connect.NewResponse(out), nil
}

// stream is what a source's primary says of its stream, or why that is not known.
func (s Service) stream(ctx context.Context, m *reshardv1.Movement, e *reshardv1.MovementEnd) *controlv1.ShardStream {
	out := &controlv1.ShardStream{Shard: proto.String(e.GetKeyspace() + "/" + e.GetShard())}
	p, err := servers.Find(ctx, s.Rows.Topo, e.GetKeyspace(), e.GetShard())
	if err != nil {
		out.Error = proto.String(err.Error())
		return out
	}
	out.Tablet = p.Tablet.Alias
	if out.Status, err = moves.StreamOf(ctx, s.Rows.Agents.Agent(p.Tablet), m); err != nil {
		out.Error = proto.String(err.Error())
	}
	return out
}
