package insight

import (
	"cmp"
	"context"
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
)

const (
	// HistoryMinutes is the length of a digest's history if no period is given.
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
	now := time.Now()
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	get := gatewayv1connect.InsightServiceClient.GetDigests
	out := &controlv1.ListDigestsResponse{Evicted: new(uint64(0))}
	all := new(mergedDigests)
	nextMinute := bucketSpan(now.Unix(), now).end
	step := seconds(time.Minute)
	period := span{nextMinute - HistoryMinutes*step, nextMinute}
	if hasPeriod(req) {
		if period, err = periodOf(req, now); err != nil {
			return nil, err
		}
		if all, err = c.readPeriod(ctx, s, req, period, now); err != nil {
			return nil, err
		}
		step = stepOf(period, now)
		out.Period = all.describe(period, step, now)
	} else {
		for _, res := range ask(ctx, s, get, &gatewayv1.GetDigestsRequest{Filter: req}) {
			*out.Evicted += res.GetEvicted()
			for _, d := range res.GetDigests() {
				all.AddRow(rowOf(d))
			}
		}
	}

	top := all.ranked(req.GetOrder())
	total := time.Duration(0)
	for _, d := range top {
		total += d.GetTotalTime().AsDuration()
	}
	out.Matched = new(uint32(len(top)))
	out.TotalTime = durationpb.New(total)
	out.Digests = top[:min(len(top), int(min(cmp.Or(req.GetLimit(), defaultDigests), MaxListed)))]

	// A period has its own texts and points, but only a running gateway can give advice.
	details := &gatewayv1.GetDigestsRequest{Filter: proto.CloneOf(req)}
	details.Filter.History = new(req.GetHistory() && !hasPeriod(req))
	listed := map[rowKey]*controlv1.QueryDigest{}
	for _, d := range out.Digests {
		details.Details = append(details.Details, d.GetDigest())
		listed[keyOfDigest(d)] = d
	}
	if len(listed) > 0 {
		for _, res := range ask(ctx, s, get, details) {
			for _, in := range res.GetDigests() {
				if d := listed[keyOfDigest(in.GetTotals())]; d != nil {
					all.addDetails(d, in)
				}
			}
		}
	}
	for key, d := range listed {
		for _, r := range rules {
			if Matches(r, d.GetDigest(), d.GetUser(), d.GetKeyspace()) && !IsExpired(r, time.Now()) {
				d.Rules = append(d.Rules, r.GetName())
			}
		}
		if req.GetHistory() {
			d.History = historyOf(all.points[key], period, step)
		}
	}
	out.Gateways = s.coverage()
	return out, nil
}

func keyOfDigest(d *controlv1.QueryDigest) rowKey {
	id, _ := ParseDigest(d.GetDigest()) // gateways send only valid digests
	return rowKey{id, d.GetUser(), d.GetKeyspace()}
}

// rowOf converts a gateway's totals since its start.
func rowOf(d *gatewayv1.Digest) *gatewayv1.SummaryRow {
	in := cmp.Or(d.GetTotals(), new(controlv1.QueryDigest))
	return &gatewayv1.SummaryRow{
		Digest: new(keyOfDigest(in).digest), User: in.User, Database: in.Keyspace, PlanType: in.PlanType,
		Calls: in.Calls, Errors: in.Errors, LastErrno: in.LastErrno, Latency: d.GetLatency(),
		RowsReturned: in.RowsReturned, RowsAffected: in.RowsAffected, Shards: in.Shards,
		TotalNanos: new(int64(in.GetTotalTime().AsDuration())), MaxNanos: new(int64(in.GetMax().AsDuration())),
		FirstSeen: new(in.GetFirstSeen().AsTime().UnixNano()), LastSeen: new(in.GetLastSeen().AsTime().UnixNano()),
	}
}

// digestOf converts a row, and estimates its percentiles.
func digestOf(row *gatewayv1.SummaryRow) *controlv1.QueryDigest {
	var latency Histogram
	latency.Merge(row.GetLatency())
	longest := time.Duration(row.GetMaxNanos())
	return &controlv1.QueryDigest{
		Digest: new(FormatDigest(row.GetDigest())), User: row.User, Keyspace: new(row.GetDatabase()), Text: row.Text,
		PlanType: row.PlanType, Calls: row.Calls, Errors: row.Errors, LastErrno: row.LastErrno,
		RowsReturned: row.RowsReturned, RowsAffected: row.RowsAffected, Shards: row.Shards,
		TotalTime: durationpb.New(time.Duration(row.GetTotalNanos())), Max: durationpb.New(longest),
		P50:       durationpb.New(min(latency.Quantile(0.5), longest)),
		P99:       durationpb.New(min(latency.Quantile(0.99), longest)),
		FirstSeen: timestamppb.New(time.Unix(0, row.GetFirstSeen())),
		LastSeen:  timestamppb.New(time.Unix(0, row.GetLastSeen())),
	}
}

// mergedDigests is a Sum that also keeps when the statements ran.
type mergedDigests struct {
	Sum
	points map[rowKey][]point
}

// point sums statements from a time in seconds since 1970.
type point struct {
	start                int64
	calls, errors        uint64
	totalNanos, maxNanos int64
}

func (all *mergedDigests) addPoint(key rowKey, p point) {
	if all.points == nil {
		all.points = map[rowKey][]point{}
	}
	all.points[key] = append(all.points[key], p)
}

// addDetails completes d with one gateway's text, advice and minutes.
func (all *mergedDigests) addDetails(d *controlv1.QueryDigest, in *gatewayv1.Digest) {
	if d.Text == nil {
		d.Text = new(in.GetTotals().GetText())
	}
	if d.Advice == nil {
		d.Advice = in.GetTotals().GetAdvice()
	}
	for _, m := range in.GetMinutes() {
		all.addPoint(keyOfDigest(d), point{
			start: m.GetNumber() * seconds(time.Minute), calls: m.GetCalls(), errors: m.GetErrors(),
			totalNanos: m.GetTotalNanos(), maxNanos: m.GetMaxNanos(),
		})
	}
}

// ranked returns the digests in the given order.
func (all *mergedDigests) ranked(order controlv1.DigestOrder) (list []*controlv1.QueryDigest) {
	for _, row := range slices.SortedFunc(maps.Values(all.rows), compareKeys) {
		list = append(list, digestOf(row))
	}
	slices.SortStableFunc(list, func(a, b *controlv1.QueryDigest) int {
		return cmp.Compare(sortValue(b, order), sortValue(a, order))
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

// historyOf sums the points of a period in steps of the given seconds.
func historyOf(points []point, period span, step int64) (history []*controlv1.DigestPoint) {
	sums := make([]point, (period.length()+step-1)/step)
	for _, p := range points {
		if p.start < period.start || p.start >= period.end {
			continue
		}
		sum := &sums[(p.start-period.start)/step]
		sum.calls += p.calls
		sum.errors += p.errors
		sum.totalNanos += p.totalNanos
		sum.maxNanos = max(sum.maxNanos, p.maxNanos)
	}
	for i, sum := range sums {
		start := time.Unix(period.start+int64(i)*step, 0)
		p := &controlv1.DigestPoint{Time: timestamppb.New(start), Calls: &sum.calls, Errors: &sum.errors}
		if sum.calls > 0 {
			p.Mean = durationpb.New(time.Duration(uint64(sum.totalNanos) / sum.calls))
			p.Max = durationpb.New(time.Duration(sum.maxNanos))
		}
		history = append(history, p)
	}
	return history
}
