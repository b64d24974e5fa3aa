package insight

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

const (
	// HistoryMinutes is the length of a digest's history.
	HistoryMinutes = 30
	// MaxListed limits the digests or slow queries in one response.
	MaxListed = 1000

	defaultDigests = 50
)

// Digests implements QueryService.ListDigests. It marks the digests that one of rules matches.
func (c *Cluster) Digests(
	ctx context.Context, req *controlv1.ListDigestsRequest, rules []*topov1.QueryRule,
) (*controlv1.ListDigestsResponse, error) {
	if req.GetDigest() != "" {
		if _, err := ParseDigest(req.GetDigest()); err != nil {
			return nil, err
		}
	}
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	get := gatewayv1connect.InsightServiceClient.GetDigests
	all := mergedDigests{}
	evicted := uint64(0)
	total := time.Duration(0)
	for _, res := range ask(ctx, s, get, &gatewayv1.GetDigestsRequest{Filter: req}) {
		evicted += res.GetEvicted()
		for _, d := range res.GetDigests() {
			all.addTotals(d)
			total += d.GetTotals().GetTotalTime().AsDuration()
		}
	}
	top := all.ranked(req.GetOrder())
	top = top[:min(len(top), int(min(cmp.Or(req.GetLimit(), defaultDigests), MaxListed)))]
	details := &gatewayv1.GetDigestsRequest{Filter: req}
	for _, m := range top {
		details.Details = append(details.Details, m.out.GetDigest())
	}
	if len(top) > 0 {
		for _, res := range ask(ctx, s, get, details) {
			for _, d := range res.GetDigests() {
				all.addDetails(d)
			}
		}
	}
	out := &controlv1.ListDigestsResponse{
		Matched: new(uint32(len(all))), TotalTime: durationpb.New(total), Evicted: &evicted, Gateways: s.coverage(),
	}
	now := time.Now()
	for _, m := range top {
		for _, r := range rules {
			if Matches(r, m.out.GetDigest(), m.out.GetUser(), m.out.GetKeyspace()) {
				m.out.Rules = append(m.out.Rules, r.GetName())
			}
		}
		if req.GetHistory() {
			m.out.History = m.history(now)
		}
		out.Digests = append(out.Digests, m.out)
	}
	return out, nil
}

type digestKey struct{ digest, user, keyspace string }

func keyOf(d *controlv1.QueryDigest) digestKey {
	return digestKey{d.GetDigest(), d.GetUser(), d.GetKeyspace()}
}

type mergedDigest struct {
	out     *controlv1.QueryDigest
	latency Histogram
	minutes []*gatewayv1.Minute
}

type mergedDigests map[digestKey]*mergedDigest

// addTotals takes ownership of d.
func (all mergedDigests) addTotals(d *gatewayv1.Digest) {
	in := d.GetTotals()
	if in == nil {
		return
	}
	m := all[keyOf(in)]
	if m == nil {
		m = &mergedDigest{out: in}
		all[keyOf(in)] = m
		m.latency.Merge(d.GetLatency())
		return
	}
	m.latency.Merge(d.GetLatency())
	out := m.out
	out.Calls, out.Errors = new(out.GetCalls()+in.GetCalls()), new(out.GetErrors()+in.GetErrors())
	out.RowsReturned = new(out.GetRowsReturned() + in.GetRowsReturned())
	out.RowsAffected = new(out.GetRowsAffected() + in.GetRowsAffected())
	out.Shards = new(out.GetShards() + in.GetShards())
	out.TotalTime = durationpb.New(out.GetTotalTime().AsDuration() + in.GetTotalTime().AsDuration())
	out.Max = durationpb.New(max(out.GetMax().AsDuration(), in.GetMax().AsDuration()))
	if in.GetFirstSeen().AsTime().Before(out.GetFirstSeen().AsTime()) {
		out.FirstSeen = in.GetFirstSeen()
	}
	later := in.GetLastSeen().AsTime().After(out.GetLastSeen().AsTime())
	if later {
		out.LastSeen = in.GetLastSeen()
	}
	if in.LastErrno != nil && (later || out.LastErrno == nil) {
		out.LastErrno = in.LastErrno
	}
	const unplanned = "none" // such as a blocked statement
	if in.GetPlanType() != unplanned && (later || out.GetPlanType() == unplanned) {
		out.PlanType = in.PlanType
	}
}

func (all mergedDigests) addDetails(d *gatewayv1.Digest) {
	in := d.GetTotals()
	if m := all[keyOf(in)]; m != nil && in != nil {
		m.out.Text = cmp.Or(m.out.Text, in.Text)
		m.minutes = append(m.minutes, d.GetMinutes()...)
		if m.out.Advice == nil {
			m.out.Advice = in.GetAdvice()
		}
	}
}

// ranked sets the percentiles and returns the digests in the given order.
func (all mergedDigests) ranked(order controlv1.DigestOrder) []*mergedDigest {
	list := slices.Collect(maps.Values(all))
	for _, m := range list {
		longest := m.out.GetMax().AsDuration()
		m.out.P50 = durationpb.New(min(m.latency.Quantile(0.5), longest))
		m.out.P99 = durationpb.New(min(m.latency.Quantile(0.99), longest))
	}
	slices.SortFunc(list, func(a, b *mergedDigest) int {
		x, y := a.out, b.out
		return cmp.Or(cmp.Compare(sortValue(y, order), sortValue(x, order)), cmp.Compare(x.GetDigest(), y.GetDigest()),
			cmp.Compare(x.GetUser(), y.GetUser()), cmp.Compare(x.GetKeyspace(), y.GetKeyspace()))
	})
	return list
}

func sortValue(d *controlv1.QueryDigest, order controlv1.DigestOrder) float64 {
	switch order {
	case controlv1.DigestOrder_DIGEST_ORDER_CALLS:
		return float64(d.GetCalls())
	case controlv1.DigestOrder_DIGEST_ORDER_ERRORS:
		return float64(d.GetErrors())
	case controlv1.DigestOrder_DIGEST_ORDER_P99:
		return float64(d.GetP99().AsDuration())
	case controlv1.DigestOrder_DIGEST_ORDER_ROWS:
		return float64(d.GetRowsReturned() + d.GetRowsAffected())
	case controlv1.DigestOrder_DIGEST_ORDER_SHARDS:
		return ShardsPerCall(d)
	case controlv1.DigestOrder_DIGEST_ORDER_LAST_SEEN:
		return float64(d.GetLastSeen().AsTime().UnixMicro())
	}
	return float64(d.GetTotalTime().AsDuration())
}

// ShardsPerCall returns the mean number of shards that a digest's statements used.
func ShardsPerCall(d *controlv1.QueryDigest) float64 {
	return float64(d.GetShards()) / float64(max(d.GetCalls(), 1))
}

func (m *mergedDigest) history(now time.Time) []*controlv1.DigestPoint {
	points := make([]*controlv1.DigestPoint, HistoryMinutes)
	for i := range points {
		number := now.Unix()/60 - HistoryMinutes + 1 + int64(i)
		var calls, errs uint64
		var total, longest int64
		for _, in := range m.minutes {
			if in.GetNumber() == number {
				calls = calls + in.GetCalls()
				errs = errs + in.GetErrors()
				total = total + in.GetTotalNanos()
				longest = max(longest, in.GetMaxNanos())
			}
		}
		p := &controlv1.DigestPoint{Time: timestamppb.New(time.Unix(60*number, 0)), Calls: &calls, Errors: &errs}
		if calls > 0 {
			p.Mean, p.Max = durationpb.New(time.Duration(uint64(total)/calls)), durationpb.New(time.Duration(longest))
		}
		points[i] = p
	}
	return points
}
