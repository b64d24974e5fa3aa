package insight

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
)

const (
	// queuesTimeout limits the wait for all gateways together. It delays `pelorus status`.
	queuesTimeout = 2 * time.Second
	// maxQueues limits the flows of one server, and the hot rows, in a response.
	maxQueues = 20
)

// Overload implements QueryService.GetOverload. keyspace may be empty. It fails only if the
// gateways cannot be listed.
func (c *Cluster) Overload(ctx context.Context, keyspace string) (*controlv1.GetOverloadResponse, error) {
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, queuesTimeout)
	defer cancel()
	responses := ask(ctx, s, gatewayv1connect.InsightServiceClient.GetQueues, new(gatewayv1.GetQueuesRequest))
	out := mergeQueues(responses, keyspace, time.Now())
	out.Gateways = s.coverage()
	return out, nil
}

// mergeQueues sums the gateways' reports, which it modifies, and derives the problems.
func mergeQueues(
	responses []*gatewayv1.GetQueuesResponse, keyspace string, now time.Time,
) *controlv1.GetOverloadResponse {
	var servers []*controlv1.ServerQueue
	var rows []*controlv1.HotRowQueue
	var blocks []*controlv1.QueryRuleStatus
	for _, res := range responses {
		servers = append(servers, res.GetServers()...)
		rows = append(rows, res.GetHotRows()...)
		blocks = append(blocks, res.GetCrashBlocks()...)
	}
	isOther := func(name string) bool { return keyspace != "" && name != keyspace }

	// A gateway without a queue of its own may be running the statements that cause the overload,
	// so servers are left out only after the merge.
	servers = slices.DeleteFunc(mergeBy(servers, serverKey, addServer), func(s *controlv1.ServerQueue) bool {
		isCalm := s.GetWaiting() == 0 && s.SinceShed == nil
		return isCalm || isOther(s.GetKeyspace())
	})
	for _, s := range servers {
		s.Flows = mergeBy(s.Flows, flowKey, addFlow)
		slices.SortStableFunc(s.Flows, func(a, b *controlv1.FlowQueue) int {
			return cmp.Compare(demand(s, b), demand(s, a))
		})
		s.Flows = s.Flows[:min(len(s.Flows), maxQueues)]
	}

	rows = slices.DeleteFunc(mergeBy(rows, hotRowKey, addHotRow), func(r *controlv1.HotRowQueue) bool {
		return isOther(r.GetKeyspace())
	})
	slices.SortStableFunc(rows, func(a, b *controlv1.HotRowQueue) int {
		return cmp.Compare(b.GetWaiting(), a.GetWaiting())
	})
	rows = rows[:min(len(rows), maxQueues)]

	blocks = mergeBy(blocks, blockKey, addBlock)
	// An overload makes transactions slow, so it can be the reason for a hot row, and comes first.
	overloads, ended := sheddingProblems(servers)
	return &controlv1.GetOverloadResponse{
		Servers: servers, HotRows: rows,
		Problems: slices.Concat(blockProblems(blocks, now), overloads, hotRowProblems(rows), ended),
	}
}

// mergeKey identifies the items that mergeBy adds up.
type mergeKey [4]string

// mergeBy adds each item to the first one with the same key, and returns those, sorted by key.
func mergeBy[T any](items []*T, keyOf func(*T) mergeKey, add func(sum, item *T)) (merged []*T) {
	sums := map[mergeKey]*T{}
	for _, item := range items {
		if sum := sums[keyOf(item)]; sum != nil {
			add(sum, item)
		} else {
			sums[keyOf(item)] = item
		}
	}
	byText := func(a, b mergeKey) int { return slices.Compare(a[:], b[:]) }
	for _, key := range slices.SortedFunc(maps.Keys(sums), byText) {
		merged = append(merged, sums[key])
	}
	return merged
}

func workloadKey(w *controlv1.Workload, qualifier string) mergeKey {
	return mergeKey{qualifier, w.GetDigest(), w.GetUser(), w.GetDatabase()}
}

func serverKey(s *controlv1.ServerQueue) mergeKey {
	return mergeKey{s.GetKeyspace(), s.GetShard(), s.GetTablet()}
}

func addServer(sum, s *controlv1.ServerQueue) {
	sum.Waiting = new(sum.GetWaiting() + s.GetWaiting())
	sum.Shed = new(sum.GetShed() + s.GetShed())
	sum.SinceShed = shorter(sum.SinceShed, s.SinceShed)
	sum.Flows = append(sum.Flows, s.Flows...)
}

func flowKey(f *controlv1.FlowQueue) mergeKey {
	if f.GetBatch() {
		return workloadKey(f.GetWorkload(), "batch")
	}
	return workloadKey(f.GetWorkload(), "")
}

func addFlow(sum, f *controlv1.FlowQueue) {
	sum.Running = new(sum.GetRunning() + f.GetRunning())
	sum.Waiting = new(sum.GetWaiting() + f.GetWaiting())
	sum.Limit = new(sum.GetLimit() + f.GetLimit())
	sum.Shed = new(sum.GetShed() + f.GetShed())
	sum.SinceShed = shorter(sum.SinceShed, f.SinceShed)
	sum.Cost = longer(sum.Cost, f.Cost)
}

func hotRowKey(r *controlv1.HotRowQueue) mergeKey { return workloadKey(r.GetWorkload(), r.GetTable()) }

func addHotRow(sum, r *controlv1.HotRowQueue) {
	sum.Waiting = new(sum.GetWaiting() + r.GetWaiting())
	sum.Failed = new(sum.GetFailed() + r.GetFailed())
	sum.LongestWait = longer(sum.LongestWait, r.LongestWait)
}

func blockKey(b *controlv1.QueryRuleStatus) mergeKey { return mergeKey{b.GetRule().GetName()} }

func addBlock(sum, b *controlv1.QueryRuleStatus) {
	sum.Rejected = new(sum.GetRejected() + b.GetRejected())
}

// shorter returns the shorter of the durations that are present.
func shorter(a, b *durationpb.Duration) *durationpb.Duration {
	if a == nil || b != nil && b.AsDuration() < a.AsDuration() {
		return b
	}
	return a
}

// longer returns the longer of the durations that are present.
func longer(a, b *durationpb.Duration) *durationpb.Duration {
	if a == nil || b.AsDuration() > a.AsDuration() {
		return b
	}
	return a
}
