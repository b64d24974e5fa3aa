package gateway

import (
	"context"
	"time"

	rpc "connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// maxQueueText limits the text of a digest, which a report repeats for every server.
const maxQueueText = 300

// GetQueues implements the API.
func (s insightService) GetQueues(
	context.Context, *rpc.Request[gatewayv1.GetQueuesRequest],
) (*rpc.Response[gatewayv1.GetQueuesResponse], error) {
	res := &gatewayv1.GetQueuesResponse{CrashBlocks: s.g.crashes.Status()}
	for queue := range s.g.serverQueues {
		if len(queue.Flows) > 0 || queue.SinceShed != nil {
			res.Servers = append(res.Servers, queue)
		}
	}
	databases := s.g.targets.Current().Databases
	for _, row := range s.g.hotRows.Report().Rows {
		queue := &controlv1.HotRowQueue{
			Table: validText(row.Database + "." + row.Table), Workload: workloadOf(row.Digest, row.Text, row.User, ""),
			Waiting: new(uint32(row.Waiting)), LongestWait: durationpb.New(row.LongestWait),
			Failed: new(row.TimedOut + row.Refused),
		}
		if db := databases[row.Database]; db != nil {
			queue.Keyspace = &db.Keyspace.Name
		}
		res.HotRows = append(res.HotRows, queue)
	}
	return rpc.NewResponse(res), nil
}

func workloadOf(digest uint64, text, user, database string) *controlv1.Workload {
	return &controlv1.Workload{
		Digest: new(insight.FormatDigest(digest)), Text: new(prose.Clip(text, maxQueueText)),
		User: validText(user), Database: validText(database),
	}
}

// serverQueues yields the state of admission for each server, with the report from which it comes.
func (g *gateway) serverQueues(yield func(*controlv1.ServerQueue, overload.Report) bool) {
	for _, keyspace := range g.targets.Current().Keyspaces {
		for _, shard := range keyspace.Shards {
			for _, server := range append([]*discovery.Endpoint{shard.Primary}, shard.Replicas...) {
				if server == nil {
					continue
				}
				report := server.Pool.Overload()
				if !yield(serverQueue(shard, server.Alias, report), report) {
					return
				}
			}
		}
	}
}

func serverQueue(shard *discovery.Shard, tablet string, report overload.Report) *controlv1.ServerQueue {
	queue := &controlv1.ServerQueue{
		Keyspace: &shard.Keyspace.Name, Shard: &shard.Name, Tablet: &tablet, Waiting: new(uint32(report.Waiting)),
		Shed: &report.RecentlyShed, SinceShed: ageOf(report.LastShed),
	}
	for _, f := range report.Flows {
		if f.OnlyWaits() { // such as an idle transaction, which must not be taken for the cause
			continue
		}
		flow := &controlv1.FlowQueue{
			Workload: workloadOf(f.Digest, f.Text, f.User, f.Database), Batch: &f.Batch,
			Running: new(uint32(f.Running)), Waiting: new(uint32(f.Waiting)), Limit: new(uint32(f.Limit)),
			Shed: &f.Shed, SinceShed: ageOf(f.LastShed),
		}
		if f.Cost > 0 {
			flow.Cost = durationpb.New(f.Cost)
		}
		queue.Flows = append(queue.Flows, flow)
	}
	return queue
}

// ageOf returns nil for the zero time.
func ageOf(t time.Time) *durationpb.Duration {
	if t.IsZero() {
		return nil
	}
	return durationpb.New(time.Since(t))
}

// queueCollector exports what the gateway queues, sheds and blocks. Metrics need no credentials, so
// they have neither the text of a statement nor its user or database.
type queueCollector struct{ g *gateway }

var (
	admissionEventsDesc = prometheus.NewDesc("pelorus_gateway_admission_events_total",
		"Statements that were queued or shed because a server was busy.",
		[]string{"keyspace", "shard", "tablet", "event"}, nil)
	admissionWaitingDesc = prometheus.NewDesc("pelorus_gateway_admission_waiting",
		"Statements that wait because a server is busy.", []string{"keyspace", "shard", "tablet"}, nil)
	overloadCauseDesc = prometheus.NewDesc("pelorus_gateway_overload_cause",
		"1 for the digest with most of the load, while statements for a server are shed.",
		[]string{"keyspace", "shard", "tablet", "digest"}, nil)
	hotRowEventsDesc = prometheus.NewDesc("pelorus_gateway_hot_row_events_total",
		"Statements that queued for a row, timed out there, or found the queue full.", []string{"event"}, nil)
	hotRowWaitingDesc = prometheus.NewDesc("pelorus_gateway_hot_row_waiting",
		"Statements that wait in the gateway for a row.", nil, nil)
	hotRowWaitDesc = prometheus.NewDesc("pelorus_gateway_hot_row_wait_seconds",
		"The longest current wait for a row, with the digest of its statement.", []string{"digest"}, nil)
	crashBlockDesc = prometheus.NewDesc("pelorus_gateway_crash_block",
		"1 while a rule blocks a digest for crashing servers.", []string{"rule", "digest"}, nil)
)

// Describe implements prometheus.Collector.
func (c queueCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- admissionEventsDesc
	ch <- admissionWaitingDesc
	ch <- overloadCauseDesc
	ch <- hotRowEventsDesc
	ch <- hotRowWaitingDesc
	ch <- hotRowWaitDesc
	ch <- crashBlockDesc
}

// Collect implements prometheus.Collector.
func (c queueCollector) Collect(ch chan<- prometheus.Metric) {
	counter := func(desc *prometheus.Desc, value uint64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(value), labels...)
	}
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	for queue, report := range c.g.serverQueues {
		keyspace, shard, tablet := queue.GetKeyspace(), queue.GetShard(), queue.GetTablet()
		counter(admissionEventsDesc, report.Queued, keyspace, shard, tablet, "queued")
		counter(admissionEventsDesc, report.Shed, keyspace, shard, tablet, "shed")
		gauge(admissionWaitingDesc, float64(report.Waiting), keyspace, shard, tablet)
		if cause, _ := insight.CauseOf(queue); cause.GetDigest() != "" && insight.IsShedding(queue) {
			gauge(overloadCauseDesc, 1, keyspace, shard, tablet, cause.GetDigest())
		}
	}

	hot := c.g.hotRows.Report()
	counter(hotRowEventsDesc, hot.Queued, "queued")
	counter(hotRowEventsDesc, hot.TimedOut, "timeout")
	counter(hotRowEventsDesc, hot.Refused, "refused")
	gauge(hotRowWaitingDesc, float64(hot.Waiting))
	var longest time.Duration
	var digest string
	for _, row := range hot.Rows {
		if row.LongestWait > longest {
			longest = row.LongestWait
			digest = insight.FormatDigest(row.Digest)
		}
	}
	gauge(hotRowWaitDesc, longest.Seconds(), digest)

	for _, block := range c.g.crashes.Status() {
		gauge(crashBlockDesc, 1, block.GetRule().GetName(), block.GetRule().GetDigest())
	}
}
