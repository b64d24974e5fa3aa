package control

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/control/apierror"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/ledger"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// reparentGrace is the time for taking back and for finishing, on top of what was asked for.
const reparentGrace = 20 * time.Second

// InitShard implements the API. A shard that has a primary is left as it is, unless another was asked for.
func (s shardService) InitShard(ctx context.Context, req *connect.Request[controlv1.InitShardRequest]) (*connect.Response[controlv1.InitShardResponse], error) {
	m := req.Msg
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	if p := rec.GetPrimary(); rec.GetTerm() > 0 && (m.GetPrimary() == "" || m.GetPrimary() == p) {
		return connect.NewResponse(&controlv1.InitShardResponse{Shard: rec}), nil
	}
	rec, steps, err := s.reparent(ctx, rec, wish{
		kind: reparent.Initial, primary: m.GetPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(), force: m.GetForce(), title: "the first primary of %s",
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.InitShardResponse{Shard: rec, Steps: steps}), nil
}

// ReparentPlanned implements the API.
func (s shardService) ReparentPlanned(ctx context.Context, req *connect.Request[controlv1.ReparentPlannedRequest]) (*connect.Response[controlv1.ReparentPlannedResponse], error) {
	m := req.Msg
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	rec, steps, err := s.reparent(ctx, rec, wish{
		kind: reparent.Planned, primary: m.GetNewPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(), title: "a hand-over of the reign of %s",
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ReparentPlannedResponse{Shard: rec, Steps: steps}), nil
}

// ReparentEmergency implements the API.
func (s shardService) ReparentEmergency(ctx context.Context, req *connect.Request[controlv1.ReparentEmergencyRequest]) (*connect.Response[controlv1.ReparentEmergencyResponse], error) {
	m := req.Msg
	rec, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName())
	if err != nil {
		return nil, err
	}
	rec, steps, err := s.reparent(ctx, rec, wish{
		kind: reparent.Emergency, primary: m.GetNewPrimary(), timeout: m.GetTimeout(), dryRun: m.GetDryRun(), force: m.GetForce(),
		title: "another primary for %s instead of one that is lost",
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ReparentEmergencyResponse{Shard: rec, Steps: steps}), nil
}

// wish is a reparent that a person wants.
type wish struct {
	kind, primary string
	// title has a place for KEYSPACE/SHARD.
	title         string
	timeout       *durationpb.Duration
	dryRun, force bool
}

// reparent begins the workflow of a wish and follows it to its end. It goes on if the caller goes away. An error carries the
// steps that were taken as details.
func (s *Server) reparent(ctx context.Context, rec *topov1.Shard, want wish) (*topov1.Shard, []*controlv1.Step, error) {
	keyspace, shard := rec.GetKeyspace(), rec.GetName()
	if want.primary != "" {
		if _, _, err := topo.ParseAlias(want.primary); err != nil {
			return nil, nil, err
		}
	}
	limit := reparent.DefaultLimit
	if want.timeout != nil {
		limit = want.timeout.AsDuration()
	}
	now, path := time.Now(), keyspace+"/"+shard
	spec := &orchv1.RecoverySpec{
		Keyspace: &keyspace, Shard: &shard, Term: proto.Uint64(rec.GetTerm()), Force: &want.force, Timeout: durationpb.New(limit),
	}
	if want.primary != "" {
		spec.NewPrimary = &want.primary
	}
	req := run.Request{
		ID: run.NewID(keyspace, strings.ReplaceAll(want.kind, "_", "-"), now), Kind: want.kind, Title: fmt.Sprintf(want.title, path),
		Spec: spec, Claims: []string{ledger.Claim(keyspace, shard)}, By: "a person",
	}
	if want.dryRun {
		list, err := s.Workflows.DryRun(ctx, req)
		return rec, steps(list), withSteps(err, steps(list))
	}
	w, err := s.Workflows.Begin(ctx, req)
	if err != nil {
		return nil, nil, err
	}
	patience, cancel := context.WithTimeout(ctx, limit+reparentGrace)
	defer cancel()
	w, err = s.Workflows.Journal().Follow(patience, w.GetId(), func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
	if err == nil {
		err = reparentError(w)
	}
	did := steps(w.GetOperation().GetSteps())
	if err != nil {
		return nil, did, withSteps(err, did)
	}
	rec, _, err = s.Topo.Shard(ctx, keyspace, shard)
	return rec, did, err
}

// reparentError says why a reparent did not come to its end as wanted.
func reparentError(w *workflowv1.Workflow) error {
	op, facts := w.GetOperation(), workflow.Facts(w.GetFacts())
	if why, known := facts.Text(recovery.Unopened); known && w.GetState() == workflowv1.State_STATE_DONE {
		return connect.NewError(connect.CodeUnavailable, errors.New(why))
	}
	switch w.GetState() {
	case workflowv1.State_STATE_DONE:
		return nil
	case workflowv1.State_STATE_FAILED:
	default:
		return errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateWord(w.GetState()), "see pelorus workflow show "+w.GetId())
	}
	remains := "nothing was changed"
	if workflow.Changed(op) {
		remains = "what it had done was taken back"
	}
	why := fmt.Errorf("%s (workflow %s; %s)", op.GetError(), w.GetId(), remains)
	code, known := facts.Number(reparent.ErrorCode)
	switch info, registered := errcode.Lookup(errcode.Code(code)); {
	case known && registered:
		return connect.NewError(connect.Code(info.RPC), why)
	case op.GetGiveUpAt() != nil && !op.GetEndedAt().AsTime().Before(op.GetGiveUpAt().AsTime()):
		return errcode.Wrap(errcode.OperationTimeout, why, "the reparent", op.GetGiveUpAt().AsTime().Sub(w.GetCreatedAt().AsTime()).Round(time.Millisecond))
	}
	return why
}

// withSteps lets an error carry the steps that were taken.
func withSteps(err error, did []*controlv1.Step) error {
	if err == nil {
		return nil
	}
	out := connect.NewError(apierror.Code(err), err)
	for _, step := range did {
		if d, detailErr := connect.NewErrorDetail(step); detailErr == nil {
			out.AddDetail(d)
		}
	}
	return out
}

// steps is what was done to single targets, in order; of a step that did nothing to any, what it is about.
func steps(in []*workflowv1.Step) []*controlv1.Step {
	var out []*controlv1.Step
	for _, step := range in {
		if step.GetAttempts() == 0 && len(step.GetParts()) == 0 {
			continue // it was not come to
		}
		for _, p := range step.GetParts() {
			out = append(out, &controlv1.Step{
				Name: step.Name, Target: p.Target, Detail: p.Detail, StartedAt: step.BeganAt, Duration: p.Took, Error: p.Error,
			})
		}
		if len(step.GetParts()) == 0 {
			out = append(out, &controlv1.Step{Name: step.Name, Detail: step.Changes, StartedAt: step.BeganAt, Duration: step.Took, Error: step.LastError})
		}
	}
	return out
}
