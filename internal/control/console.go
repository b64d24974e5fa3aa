package control

import (
	"context"
	"fmt"
	"net"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/control/laghistory"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const defaultLagWindow = 15 * time.Minute

// consoleService implements ConsoleService. See sizes.go for GetSizes.
type consoleService struct{ *Server }

// GetSession implements the API.
func (s consoleService) GetSession(
	ctx context.Context, _ *connect.Request[controlv1.GetSessionRequest],
) (*connect.Response[controlv1.GetSessionResponse], error) {
	caller := access.Caller(ctx)
	resp := &controlv1.GetSessionResponse{
		Node: &s.Name, Release: proto.String(version.Version), Allowed: access.ControlRules().Allowed(caller.Role),
	}
	if caller.Role != "" {
		resp.Name = &caller.Name
		resp.Role = new(string(caller.Role))
	}
	return connect.NewResponse(resp), nil
}

// GetClusterMap implements the API.
func (s consoleService) GetClusterMap(
	ctx context.Context, _ *connect.Request[controlv1.GetClusterMapRequest],
) (*connect.Response[controlv1.GetClusterMapResponse], error) {
	status, err := s.status(ctx, "")
	if err != nil {
		return nil, err
	}
	resp := &controlv1.GetClusterMapResponse{Topology: status.GetTopology()}
	for _, ks := range status.GetKeyspaces() {
		summary := &controlv1.KeyspaceSummary{Name: ks.Name}
		if rec := ks.GetKeyspace(); rec != nil {
			summary.Durability = rec.Durability
		}
		for _, shard := range ks.GetShards() {
			summary.Shards = append(summary.Shards, summarizeShard(shard))
		}
		resp.Keyspaces = append(resp.Keyspaces, summary)
	}
	return connect.NewResponse(resp), nil
}

func summarizeShard(s *controlv1.ShardStatus) *controlv1.ShardSummary {
	out := &controlv1.ShardSummary{Name: s.Name, Health: s.Health, Reasons: s.GetReasons(), Advice: s.Advice}
	if rec := s.GetShard(); rec != nil {
		out.Serving, out.Term, out.Primary = rec.Serving, rec.Term, rec.Primary
	}
	aliases := map[string]string{}
	var waits *bool // whether the primary waits for ACKs
	for _, t := range s.GetTablets() {
		aliases[topo.ServerAddr(t.GetTablet())] = t.GetTablet().GetAlias()
		if semiSync := t.GetStatus().GetSemiSync(); t.GetTablet().GetAlias() == out.GetPrimary() && !t.GetStale() &&
			semiSync != nil {
			waits = semiSync.SourceEnabled
		}
	}
	for _, t := range s.GetTablets() {
		summary := summarizeTablet(t, out.GetPrimary(), aliases)
		if summary.GetAcknowledges() {
			summary.Acknowledges = waits
		}
		out.Tablets = append(out.Tablets, summary)
	}
	return out
}

// summarizeTablet leaves out everything that only a stale report says. aliases maps the server
// addresses of the shard to its tablets.
func summarizeTablet(t *controlv1.TabletStatus, primary string, aliases map[string]string) *controlv1.TabletSummary {
	alias, kind := t.GetTablet().GetAlias(), t.GetTablet().GetType()
	if alias == primary {
		kind = topov1.TabletType_TABLET_TYPE_PRIMARY
	} else if kind == topov1.TabletType_TABLET_TYPE_PRIMARY {
		kind = topov1.TabletType_TABLET_TYPE_REPLICA // a former primary whose record is not updated yet
	}
	out := &controlv1.TabletSummary{Alias: &alias, Type: &kind, Health: t.Health, Reasons: t.GetReasons()}
	if t.GetStale() {
		return out
	}
	if lag, ok := evidence.Lag(t.GetStatus()); ok && alias != primary {
		out.Lag = durationpb.New(lag)
	}
	if semiSync := t.GetStatus().GetSemiSync(); semiSync != nil {
		out.Acknowledges = semiSync.ReplicaActive
	}
	switch r := t.GetStatus().GetReplication(); {
	case r == nil || r.Configured == nil:
	case !r.GetConfigured():
		out.Source, out.Replicating = new(""), new(false)
	default:
		source := net.JoinHostPort(r.GetSourceHost(), fmt.Sprint(r.GetSourcePort()))
		if name, ok := aliases[source]; ok {
			source = name
		}
		out.Source = &source
		if r.Receiver != nil && r.Applier != nil {
			out.Replicating = new(r.GetReceiver() == "Yes" && r.GetApplier() == "Yes")
		}
	}
	return out
}

// GetLagHistory implements the API.
func (s consoleService) GetLagHistory(
	_ context.Context, req *connect.Request[controlv1.GetLagHistoryRequest],
) (*connect.Response[controlv1.GetLagHistoryResponse], error) {
	m := req.Msg
	window := defaultLagWindow
	if m.GetWindow() != nil {
		window = m.GetWindow().AsDuration()
	}
	now := time.Now()
	times, series := s.Lags.Read(now.Add(-window), now, func(r laghistory.Replica) string {
		switch {
		case m.GetShard() == "":
			return r.Keyspace
		case r.Keyspace == m.GetKeyspace() && r.Shard == m.GetShard():
			return r.Alias
		}
		return ""
	})
	return connect.NewResponse(laghistory.ToProto(times, series)), nil
}

// PlanCancel implements the API.
func (s consoleService) PlanCancel(
	ctx context.Context, req *connect.Request[controlv1.PlanCancelRequest],
) (*connect.Response[controlv1.PlanCancelResponse], error) {
	steps, err := s.Workflows.DryCancel(ctx, req.Msg.GetId(), nil)
	return respond(&controlv1.PlanCancelResponse{Steps: apiSteps(steps)}, err)
}

// GetSizes implements the API.
func (s consoleService) GetSizes(
	ctx context.Context, req *connect.Request[controlv1.GetSizesRequest],
) (*connect.Response[controlv1.GetSizesResponse], error) {
	return connect.NewResponse(s.sizes.Get(ctx, s.Agents.Agent, s.Fleet.Keyspaces(), req.Msg.GetKeyspace())), nil
}
