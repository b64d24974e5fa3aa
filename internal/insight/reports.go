package insight

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// Step is the length of a traffic interval. Intervals start at its multiples since 1970.
	Step = 5 * time.Second
	// MaxWindow is how long gateways keep traffic intervals.
	MaxWindow = time.Hour

	defaultWindow      = 15 * time.Minute
	defaultSlowQueries = 100
	maxExplainBytes    = 64 << 10
)

// Traffic implements QueryService.GetTraffic.
func (c *Cluster) Traffic(
	ctx context.Context, req *controlv1.GetTrafficRequest,
) (*controlv1.GetTrafficResponse, error) {
	window := cmp.Or(req.GetWindow().AsDuration(), defaultWindow)
	if window < Step || window > MaxWindow {
		return nil, errcode.New(errcode.BadQueryRequest, fmt.Sprintf("window %s is not between 5s and 1h", window))
	}
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	// A gateway may not have completed an interval that has only just ended.
	lastStart := time.Now().Add(-Step - time.Second)
	responses := ask(ctx, s, gatewayv1connect.InsightServiceClient.GetTraffic,
		&gatewayv1.GetTrafficRequest{Intervals: new(uint32(window / Step))})
	return &controlv1.GetTrafficResponse{
		Step: durationpb.New(Step), Points: mergeIntervals(responses, lastStart), Shards: mergeLoads(responses),
		Gateways: s.coverage(),
	}, nil
}

// DatabaseLoads returns the load of the databases that have any, by name.
func (c *Cluster) DatabaseLoads(
	ctx context.Context,
) (map[string]*controlv1.DatabaseLoad, *controlv1.GatewayCoverage, error) {
	s, err := c.survey(ctx)
	if err != nil {
		return nil, nil, err
	}
	get := gatewayv1connect.InsightServiceClient.GetDatabaseLoads
	sums := map[string]*controlv1.DatabaseLoad{}
	for _, res := range ask(ctx, s, get, new(gatewayv1.GetDatabaseLoadsRequest)) {
		for _, load := range res.GetDatabases() {
			sum := sums[load.GetDatabase()]
			sums[load.GetDatabase()] = &controlv1.DatabaseLoad{
				Database:              load.Database,
				QueriesPerSecond:      new(sum.GetQueriesPerSecond() + load.GetQueriesPerSecond()),
				QuerySecondsPerSecond: new(sum.GetQuerySecondsPerSecond() + load.GetQuerySecondsPerSecond()),
			}
		}
	}
	return sums, s.coverage(), nil
}

func mergeIntervals(responses []*gatewayv1.GetTrafficResponse, lastStart time.Time) (out []*controlv1.TrafficPoint) {
	byStart := map[int64][]*gatewayv1.Interval{}
	for _, res := range responses {
		for _, in := range res.GetIntervals() {
			if in.GetStart() <= lastStart.Unix() {
				byStart[in.GetStart()] = append(byStart[in.GetStart()], in)
			}
		}
	}
	for _, start := range slices.Sorted(maps.Keys(byStart)) {
		var latency Histogram
		var errs uint64
		for _, in := range byStart[start] {
			latency.Merge(in.GetLatency())
			errs += in.GetErrors()
		}
		p := &controlv1.TrafficPoint{
			Time:             timestamppb.New(time.Unix(start, 0)),
			QueriesPerSecond: new(float64(latency.Total()) / Step.Seconds()),
			ErrorsPerSecond:  new(float64(errs) / Step.Seconds()),
		}
		if latency.Total() > 0 {
			p.P50, p.P99 = durationpb.New(latency.Quantile(0.5)), durationpb.New(latency.Quantile(0.99))
		}
		out = append(out, p)
	}
	return out
}

func mergeLoads(responses []*gatewayv1.GetTrafficResponse) (out []*controlv1.ShardLoad) {
	rates := map[[2]string]float64{}
	for _, res := range responses {
		for _, load := range res.GetShards() {
			rates[[2]string{load.GetKeyspace(), load.GetShard()}] += load.GetQueriesPerSecond()
		}
	}
	byName := func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }
	for _, k := range slices.SortedFunc(maps.Keys(rates), byName) {
		out = append(out, &controlv1.ShardLoad{Keyspace: &k[0], Shard: &k[1], QueriesPerSecond: new(rates[k])})
	}
	return out
}

// SlowQueries implements QueryService.ListSlowQueries.
func (c *Cluster) SlowQueries(
	ctx context.Context, req *controlv1.ListSlowQueriesRequest,
) (*controlv1.ListSlowQueriesResponse, error) {
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	var list []*controlv1.SlowQuery
	for i, res := range ask(ctx, s, gatewayv1connect.InsightServiceClient.GetSlowQueries,
		&gatewayv1.GetSlowQueriesRequest{}) {
		for _, q := range res.GetQueries() {
			if Matches(req, q.GetDigest(), q.GetUser(), q.GetKeyspace()) {
				q.Gateway, list = &s.gateways[i].Name, append(list, q)
			}
		}
	}
	slices.SortFunc(list, func(a, b *controlv1.SlowQuery) int {
		return b.GetTime().AsTime().Compare(a.GetTime().AsTime())
	})
	limit := int(min(cmp.Or(req.GetLimit(), defaultSlowQueries), MaxListed))
	return &controlv1.ListSlowQueriesResponse{Queries: list[:min(len(list), limit)], Gateways: s.coverage()}, nil
}

// RuleStatus returns rules together with their effect.
func (c *Cluster) RuleStatus(
	ctx context.Context, rules []*topov1.QueryRule,
) (*controlv1.ListQueryRulesResponse, error) {
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	out := new(controlv1.ListQueryRulesResponse)
	byName := map[string]*controlv1.QueryRuleStatus{}
	for _, r := range rules {
		byName[r.GetName()] = &controlv1.QueryRuleStatus{Rule: r}
		out.Rules = append(out.Rules, byName[r.GetName()])
	}
	for _, res := range ask(ctx, s, gatewayv1connect.InsightServiceClient.GetRuleCounts,
		&gatewayv1.GetRuleCountsRequest{}) {
		for _, in := range res.GetRules() {
			if st := byName[in.GetRule().GetName()]; st != nil && proto.Equal(st.GetRule(), in.GetRule()) {
				st.Matched, st.Rejected = new(st.GetMatched()+in.GetMatched()), new(st.GetRejected()+in.GetRejected())
				if in.Warned != nil {
					st.Warned = new(st.GetWarned() + in.GetWarned())
				}
				st.Text = cmp.Or(st.Text, in.Text)
			}
		}
	}
	out.Gateways = s.coverage()
	return out, nil
}

// Explain implements QueryService.ExplainQuery.
func (c *Cluster) Explain(ctx context.Context, req *controlv1.ExplainQueryRequest) (*controlv1.QueryPlan, error) {
	if (req.GetDigest() == "") == (req.GetSql() == "") || len(req.GetSql()) > maxExplainBytes {
		return nil, errcode.New(errcode.BadQueryRequest, "pass either a digest or a statement of at most 64 KiB")
	}
	if _, err := ParseDigest(req.GetDigest()); err != nil && req.GetDigest() != "" {
		return nil, err
	}
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	responses := ask(ctx, s, gatewayv1connect.InsightServiceClient.Explain, &gatewayv1.ExplainRequest{Query: req})
	problem := ""
	for _, res := range responses {
		if res.GetPlan() != nil {
			return res.GetPlan(), nil
		}
		problem = cmp.Or(problem, res.GetProblem())
	}
	switch {
	case problem != "":
		return nil, errcode.New(errcode.BadQueryRequest, "the statement has no plan: "+problem)
	case len(s.missing) > 0:
		return nil, errcode.New(errcode.StatisticsMissing, s.missing[0].GetName(), s.missing[0].GetReason())
	case len(responses) == 0:
		return nil, errcode.New(errcode.StatisticsMissing, "any", "no gateway is registered")
	}
	return nil, errcode.New(errcode.NoSuchDigest, req.GetDigest())
}
