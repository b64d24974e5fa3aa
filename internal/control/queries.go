package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// queryService implements QueryService.
type queryService struct {
	*Server
	cluster *insight.Cluster
}

func (s queryService) rules(ctx context.Context) ([]*topov1.QueryRule, error) {
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	rules, _, err := s.Topo.QueryRules(ctx)
	if err != nil {
		return nil, err
	}
	blocks, err := insight.CrashRules(ctx, s.Topo)
	return append(rules, blocks...), err
}

// ListDigests implements the API.
func (s queryService) ListDigests(
	ctx context.Context, req *connect.Request[controlv1.ListDigestsRequest],
) (*connect.Response[controlv1.ListDigestsResponse], error) {
	rules, err := s.rules(ctx)
	if err != nil {
		return nil, err
	}
	return respond(s.cluster.Digests(ctx, req.Msg, rules))
}

// KeepDigestHistory extends the history of query digests while isResponsible returns true, until
// ctx is done.
func (s *Server) KeepDigestHistory(ctx context.Context, isResponsible func() bool) {
	gateways := insight.NewCluster(s.Topo, s.Security.Node, nil)
	defer gateways.Close()
	gateways.KeepHistory(ctx, isResponsible, s.Log)
}

// DeleteExpiredRules deletes expired query rules while isResponsible returns true, until ctx is
// done. Gateways do not depend on it.
func (s *Server) DeleteExpiredRules(ctx context.Context, isResponsible func() bool) {
	// A rule stays for one more interval, in case this node's clock is ahead.
	const interval = time.Minute
	for retry.Sleep(ctx, interval) == nil {
		if !isResponsible() {
			continue
		}
		writeCtx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
		err := s.Topo.DeleteExpiredQueryRules(writeCtx, time.Now().Add(-interval))
		cancel()
		if err != nil && ctx.Err() == nil {
			s.Log.Info("cannot delete expired query rules; trying again in a minute", "error", err)
		}
	}
}

// GetHotSpots implements the API.
func (s queryService) GetHotSpots(
	ctx context.Context, req *connect.Request[controlv1.GetHotSpotsRequest],
) (*connect.Response[controlv1.GetHotSpotsResponse], error) {
	return respond(s.cluster.HotSpots(ctx, req.Msg, access.MayReadRows(ctx)))
}

// GetOverload implements the API.
func (s queryService) GetOverload(
	ctx context.Context, req *connect.Request[controlv1.GetOverloadRequest],
) (*connect.Response[controlv1.GetOverloadResponse], error) {
	return respond(s.cluster.Overload(ctx, req.Msg.GetKeyspace()))
}

// GetTraffic implements the API.
func (s queryService) GetTraffic(
	ctx context.Context, req *connect.Request[controlv1.GetTrafficRequest],
) (*connect.Response[controlv1.GetTrafficResponse], error) {
	return respond(s.cluster.Traffic(ctx, req.Msg))
}

// ListSlowQueries implements the API.
func (s queryService) ListSlowQueries(
	ctx context.Context, req *connect.Request[controlv1.ListSlowQueriesRequest],
) (*connect.Response[controlv1.ListSlowQueriesResponse], error) {
	return respond(s.cluster.SlowQueries(ctx, req.Msg))
}

// ExplainQuery implements the API.
func (s queryService) ExplainQuery(
	ctx context.Context, req *connect.Request[controlv1.ExplainQueryRequest],
) (*connect.Response[controlv1.ExplainQueryResponse], error) {
	p, err := s.cluster.Explain(ctx, req.Msg)
	return respond(&controlv1.ExplainQueryResponse{Plan: p}, err)
}

// ListQueryRules implements the API.
func (s queryService) ListQueryRules(
	ctx context.Context, _ *connect.Request[controlv1.ListQueryRulesRequest],
) (*connect.Response[controlv1.ListQueryRulesResponse], error) {
	rules, err := s.rules(ctx)
	if err != nil {
		return nil, err
	}
	return respond(s.cluster.RuleStatus(ctx, rules))
}

// SetQueryRule implements the API.
func (s queryService) SetQueryRule(
	ctx context.Context, req *connect.Request[controlv1.SetQueryRuleRequest],
) (*connect.Response[controlv1.SetQueryRuleResponse], error) {
	rule := req.Msg.GetRule()
	if rule != nil {
		rule.Crash = nil // an operator's copy of a block is an ordinary rule
		rule.UpdatedBy = req.Msg.By
		rule.UpdatedAt = timestamppb.Now()
	}
	if err := insight.CheckRule(rule); err != nil {
		return nil, err
	}
	warnings, err := s.changeRules(ctx, func(ctx context.Context) error { return s.Topo.SetQueryRule(ctx, rule) })
	warnings = append(warnings, s.unknownNames(ctx, rule)...)
	warnings = append(warnings, s.otherReleases(ctx)...)
	if insight.IsExpired(rule, time.Now()) {
		warnings = append(warnings, "the rule has already expired by the control node's clock")
	}
	return respond(&controlv1.SetQueryRuleResponse{Rule: rule, Warnings: warnings}, err)
}

// otherReleases returns a warning for each gateway that may confirm a rule without applying it.
func (s queryService) otherReleases(ctx context.Context) (warnings []string) {
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	gateways, _ := bus.Gateways(ctx, s.Topo) // changeRules warns if they cannot be listed
	for _, g := range gateways {
		if g.Release != version.Version {
			warnings = append(warnings, fmt.Sprintf("gateway %s runs release %s, and may ignore a rule "+
				"with options of a later release", g.Name, g.Release))
		}
	}
	return warnings
}

// unknownNames returns a warning for each condition of a rule that names nothing.
func (s queryService) unknownNames(ctx context.Context, rule *topov1.QueryRule) (warnings []string) {
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	if name := rule.GetUser(); name != "" {
		if all, err := s.Topo.Users(ctx); err == nil &&
			!slices.ContainsFunc(all, func(u *topov1.User) bool { return u.GetName() == name }) {
			warnings = append(warnings, fmt.Sprintf("the rule matches nothing until user %q exists; "+
				"give the name without a host", name))
		}
	}
	if name := rule.GetKeyspace(); name != "" {
		if _, err := s.Topo.Database(ctx, name); errors.Is(err, topo.ErrNotFound) {
			warnings = append(warnings, fmt.Sprintf("the rule matches nothing until database %q exists", name))
		}
	}
	return warnings
}

// DeleteQueryRule implements the API.
func (s queryService) DeleteQueryRule(
	ctx context.Context, req *connect.Request[controlv1.DeleteQueryRuleRequest],
) (*connect.Response[controlv1.DeleteQueryRuleResponse], error) {
	warnings, err := s.changeRules(ctx, func(ctx context.Context) error {
		return insight.DeleteRule(ctx, s.Topo, req.Msg.GetName())
	})
	return respond(&controlv1.DeleteQueryRuleResponse{Warnings: warnings}, err)
}

// changeRules runs change and waits for the gateways to apply the result.
func (s queryService) changeRules(
	ctx context.Context, change func(context.Context) error,
) (warnings []string, _ error) {
	writeCtx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	if err := change(writeCtx); err != nil {
		return nil, err
	}
	return messages(bus.Notify(ctx, s.Topo, new(busv1.ReloadQueryRules))), nil
}
