package control

import (
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
)

// ListFindings implements the API.
func (s OrchestratorService) ListFindings(
	ctx context.Context, req *connect.Request[controlv1.ListFindingsRequest],
) (*connect.Response[controlv1.ListFindingsResponse], error) {
	scope, err := s.checkScope(ctx, &orchv1.Scope{Keyspace: req.Msg.Keyspace, Shard: req.Msg.Shard})
	if err != nil {
		return nil, err
	}
	if s.Analyses == nil {
		return nil, errcode.New(errcode.RefusedByState, "this control node does not run shard analysis")
	}
	resp := &controlv1.ListFindingsResponse{Node: &s.Node}
	views := s.Keyspaces()
	for _, keyspace := range slices.Sorted(maps.Keys(views)) {
		if scope.GetKeyspace() != "" && keyspace != scope.GetKeyspace() {
			continue
		}
		for _, shard := range slices.SortedFunc(maps.Keys(views[keyspace].Shards), topo.CompareShards) {
			if scope.GetShard() == "" || shard == scope.GetShard() {
				view, _ := s.Analyses.Shard(keyspace, shard)
				resp.Shards = append(resp.Shards, shardFindingsToProto(keyspace, shard, view))
			}
		}
	}
	return connect.NewResponse(resp), nil
}

func shardFindingsToProto(keyspace, shard string, v orch.View) *controlv1.ShardFindings {
	out := &controlv1.ShardFindings{Keyspace: &keyspace, Shard: &shard, AnalyzedAt: timestampOrNil(v.At)}
	if v.NotOwnerReason != "" {
		out.StandbyReason = &v.NotOwnerReason
	}
	if id, ok := v.Input.History.Running.Get(); ok && !v.At.IsZero() {
		out.Running = &id
	}
	for _, d := range v.Findings {
		out.Findings = append(out.Findings, findingToProto(d))
	}
	return out
}

func findingToProto(d decision.Decided) *controlv1.ShardFinding {
	out := &controlv1.ShardFinding{
		Code: new(string(d.Code)), Description: &d.Description, Status: findingStatusToProto(d.Status).Enum(),
		Reason: &d.Reason, Since: timestampOrNil(d.Since),
		Starts: &d.Decision.Run, BlockedReason: &d.Decision.Reason, Until: timestampOrNil(d.Decision.Until),
	}
	if d.Status == analysis.Unknown && d.Decision.BlockedBy != recovery.ByMissingFacts {
		out.Description = new("cannot determine whether " + d.Description)
	}
	if d.Scope == analysis.TabletScope && d.Tablet != "" {
		out.Tablet = &d.Tablet
	}
	if d.Action != analysis.NoRecovery {
		out.Action = new(string(d.Action))
	}
	for _, u := range d.Facts {
		out.Facts = append(out.Facts, usedFactToProto(u))
	}
	return out
}

func usedFactToProto(u analysis.UsedFact) *controlv1.UsedFact {
	out := &controlv1.UsedFact{
		Subject: &u.Subject, Name: &u.Name, Known: &u.Known, Text: &u.Text, At: timestampOrNil(u.At),
	}
	if u.Known {
		out.Value = &u.Value
	}
	if u.Source != "" {
		out.Source = &u.Source
	}
	return out
}

func findingStatusToProto(v analysis.Status) controlv1.FindingStatus {
	switch v {
	case analysis.Observed:
		return controlv1.FindingStatus_FINDING_STATUS_OBSERVED
	case analysis.Unconfirmed:
		return controlv1.FindingStatus_FINDING_STATUS_UNCONFIRMED
	case analysis.Suppressed:
		return controlv1.FindingStatus_FINDING_STATUS_SUPPRESSED
	case analysis.Repair:
		return controlv1.FindingStatus_FINDING_STATUS_REPAIR
	}
	return controlv1.FindingStatus_FINDING_STATUS_UNKNOWN
}
