package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// ListRecoveries implements the API.
func (s OrchestratorService) ListRecoveries(
	ctx context.Context, req *connect.Request[controlv1.ListRecoveriesRequest],
) (*connect.Response[controlv1.ListRecoveriesResponse], error) {
	m := req.Msg
	if m.GetShard() != "" && m.GetKeyspace() == "" {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("a shard filter requires a keyspace"))
	}
	all, err := s.recoveries(ctx, m.GetKeyspace())
	if err != nil {
		return nil, err
	}
	out := slices.DeleteFunc(all, func(r recoveryEntry) bool { return !matchesRecoveryFilter(r.Recovery, m) })
	if len(out) == 0 { // report typos, but only now: deleted shards may have history
		if _, err := s.checkScope(ctx, &orchv1.Scope{Keyspace: m.Keyspace, Shard: m.Shard}); err != nil {
			return nil, err
		}
		if known := recoveryActions(); m.GetAction() != "" && !slices.Contains(known, m.GetAction()) {
			return nil, connect.NewError(connect.CodeInvalidArgument,
				fmt.Errorf("unknown recovery action %q: must be one of %s", m.GetAction(), strings.Join(known, ", ")))
		}
	}
	return connect.NewResponse(&controlv1.ListRecoveriesResponse{Recoveries: recoveryProtos(out)}), nil
}

// recoveryActions returns the sorted names of all recovery actions.
func recoveryActions() []string {
	out := []string{reparent.Initial}
	for _, a := range analysis.Rules() {
		if a.Action != analysis.NoRecovery {
			out = append(out, string(a.Action))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// matchesRecoveryFilter reports whether a recovery matches the request's filters.
func matchesRecoveryFilter(r *controlv1.Recovery, m *controlv1.ListRecoveriesRequest) bool {
	declined := r.GetState() == workflowv1.State_STATE_DECLINED
	switch m.GetOutcome() {
	case controlv1.RecoveryOutcome_RECOVERY_OUTCOME_RUN:
		if declined {
			return false
		}
	case controlv1.RecoveryOutcome_RECOVERY_OUTCOME_DECLINED:
		if !declined {
			return false
		}
	}
	early := m.GetSince() != nil && r.GetEndedAt() != nil && r.GetEndedAt().AsTime().Before(m.GetSince().AsTime())
	shardMatches := m.GetShard() == "" || m.GetShard() == r.GetShard()
	actionMatches := m.GetAction() == "" || m.GetAction() == r.GetAction()
	return !early && shardMatches && actionMatches
}

// recoveryEntry is a recovery summary with the revision of its record.
type recoveryEntry struct {
	*controlv1.Recovery
	revision int64
}

func recoveryProtos(list []recoveryEntry) []*controlv1.Recovery {
	out := make([]*controlv1.Recovery, len(list))
	for i, r := range list {
		out[i] = r.Recovery
	}
	return out
}

// recoveries returns the recoveries of a keyspace, or of all keyspaces, newest first.
func (s OrchestratorService) recoveries(ctx context.Context, keyspace string) ([]recoveryEntry, error) {
	list, err := s.Journal.Entries(ctx, run.Filter{Keyspace: keyspace, Finished: true})
	if err != nil {
		return nil, err
	}
	orchPolicy, _, err := s.Topo.Policy(ctx)
	if err != nil {
		return nil, err
	}
	var out []recoveryEntry
	for _, e := range list {
		if spec, ok := recoverySpec(e.Record); ok {
			out = append(out, recoveryEntry{s.summarizeRecovery(e, spec, orchPolicy), e.Revision})
		}
	}
	return out, nil
}

// recoverySpec returns a workflow's RecoverySpec, or false if the workflow is not a recovery.
func recoverySpec(w *workflowv1.Workflow) (*orchv1.RecoverySpec, bool) {
	spec := new(orchv1.RecoverySpec)
	if !w.GetSpec().MessageIs(spec) || w.GetSpec().UnmarshalTo(spec) != nil {
		return nil, false
	}
	return spec, true
}

// summarizeRecovery builds the API summary of a recovery.
func (s OrchestratorService) summarizeRecovery(
	e topo.WorkflowEntry, spec *orchv1.RecoverySpec, orchPolicy *orchv1.Policy,
) *controlv1.Recovery {
	w := e.Record
	result, writes := recovery.ResultOf(w), recovery.WriteStateOf(w)
	r := &controlv1.Recovery{
		Id: w.Id, Action: w.Kind, Title: w.Title, Keyspace: spec.Keyspace, Shard: spec.Shard, Tablet: spec.Tablet,
		Cause: spec.Cause, Term: spec.Term,
		State: &result.State, BeganAt: w.CreatedAt, EndedAt: timestampOrNil(result.EndedAt), CreatedBy: w.CreatedBy,
		DeclineCount: w.DeclineCount,
	}
	if name := w.GetOwner().GetName(); name != "" {
		r.Node = &name
	}
	if writes != recovery.NoWriteExpected {
		r.RestoresWrites = new(true)
	}
	if result.Outage != nil {
		r.Outage = durationpb.New(*result.Outage)
	}
	switch {
	case w.GetWaitingFor() != "":
		r.Reason = w.WaitingFor
	case w.GetState() == workflowv1.State_STATE_DECLINED:
		r.Reason = new(w.GetEvidence().GetDecision())
	case w.GetOperation().GetError() != "":
		r.Reason = new(w.GetOperation().GetError())
	case writes == recovery.WriteAwaited && s.WriteObstacle != nil:
		r.Reason = new(result.Reason + ": " + s.WriteObstacle(spec))
	case result.Reason != "":
		r.Reason = &result.Reason
	}
	if w.GetState() == workflowv1.State_STATE_FAILED {
		r.Acknowledged = new(policy.Acknowledged(orchPolicy, spec.GetKeyspace(), spec.GetShard(), e.Revision,
			w.GetUpdatedAt().AsTime()))
	}
	return r
}

// GetRecovery implements the API.
func (s OrchestratorService) GetRecovery(
	ctx context.Context, req *connect.Request[controlv1.GetRecoveryRequest],
) (*connect.Response[controlv1.GetRecoveryResponse], error) {
	e, err := s.Journal.Entry(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	spec, ok := recoverySpec(e.Record)
	if !ok {
		return nil, errcode.New(errcode.RecordMissing, "recovery", req.Msg.GetId())
	}
	orchPolicy, _, err := s.Topo.Policy(ctx)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.GetRecoveryResponse{
		Recovery: s.summarizeRecovery(e, spec, orchPolicy), Workflow: e.Record, Statements: spec.GetStatements(),
	}), nil
}

// AcknowledgeRecovery implements the API.
func (s OrchestratorService) AcknowledgeRecovery(
	ctx context.Context, req *connect.Request[controlv1.AcknowledgeRecoveryRequest],
) (*connect.Response[controlv1.AcknowledgeRecoveryResponse], error) {
	keyspace, shard := req.Msg.GetKeyspace(), req.Msg.GetShard()
	if id := req.Msg.GetId(); id != "" {
		w, err := s.Journal.Get(ctx, id)
		if err != nil {
			return nil, err
		}
		spec, ok := recoverySpec(w)
		if !ok {
			return nil, errcode.New(errcode.RecordMissing, "recovery", id)
		}
		if w.GetState() != workflowv1.State_STATE_FAILED {
			return nil, errcode.New(errcode.RefusedByState, "recovery "+id+" is "+workflow.StateName(w.GetState())+
				": only a failed recovery needs to be acknowledged")
		}
		keyspace, shard = spec.GetKeyspace(), spec.GetShard()
	}
	if _, err := s.checkScope(ctx, &orchv1.Scope{Keyspace: &keyspace, Shard: &shard}); err != nil {
		return nil, err
	}
	all, err := s.recoveries(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	failed := slices.DeleteFunc(all, func(r recoveryEntry) bool {
		return r.GetShard() != shard || r.GetState() != workflowv1.State_STATE_FAILED || r.GetAcknowledged()
	})
	if len(failed) == 0 && isRetry(ctx) {
		return connect.NewResponse(&controlv1.AcknowledgeRecoveryResponse{}), nil
	}
	if len(failed) == 0 {
		return nil, errcode.New(errcode.RefusedByState,
			"no recovery of "+keyspace+"/"+shard+" has failed since the last acknowledgement")
	}
	now, newest := s.Now(), int64(0)
	for _, r := range failed {
		newest = max(newest, r.revision)
		if ended := r.GetEndedAt().AsTime(); !now.After(ended) {
			// The writer's clock is ahead, and times are compared after a rebuild of the topology.
			now = ended.Add(time.Millisecond)
		}
	}
	var cleared *orchv1.Acknowledgement
	err = s.Topo.UpdatePolicy(ctx, func(p *orchv1.Policy) (err error) {
		cleared, err = policy.Acknowledge(p, keyspace, shard, req.Msg.GetBy(), newest, now)
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, r := range failed {
		r.Acknowledged = new(true)
	}
	return connect.NewResponse(&controlv1.AcknowledgeRecoveryResponse{
		Acknowledgement: cleared, Recoveries: recoveryProtos(failed),
	}), nil
}

// timestampOrNil converts t to a timestamp, or to nil if t is zero.
func timestampOrNil(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
