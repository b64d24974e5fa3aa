package health

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"

	"github.com/prometheus/client_golang/prometheus"
)

// shardCollector counts shards and tablets by health at each scrape.
type shardCollector struct {
	reporter              Reporter
	ctx                   context.Context
	shards, tablets, down *prometheus.Desc
}

// Collector returns a collector of health metrics. ctx carries the TLS policy for servers.
func (r Reporter) Collector(ctx context.Context) prometheus.Collector {
	return &shardCollector{
		reporter: r, ctx: ctx,
		down: prometheus.NewDesc("pelorus_control_shard_down", "1 if a serving shard is known to take no writes.",
			[]string{"keyspace", "shard"}, nil),
		shards: prometheus.NewDesc("pelorus_control_shards", "Number of shards by keyspace and health.",
			[]string{"keyspace", "health"}, nil),
		tablets: prometheus.NewDesc("pelorus_control_tablets", "Number of tablets by keyspace and health.",
			[]string{"keyspace", "health"}, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *shardCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.shards
	ch <- c.tablets
	ch <- c.down
}

// Collect implements prometheus.Collector.
func (c *shardCollector) Collect(ch chan<- prometheus.Metric) {
	healths := []evidence.Health{evidence.OK, evidence.Degraded, evidence.Down, evidence.Unknown}
	for name, view := range c.reporter.Fleet.Keyspaces() {
		shards, tablets := map[controlv1.Health]int{}, map[controlv1.Health]int{}
		for _, shard := range c.reporter.Keyspace(c.ctx, view).GetShards() {
			for _, t := range shard.GetTablets() {
				tablets[t.GetHealth()]++
			}
			if shard.GetShard() == nil {
				continue
			}
			shards[shard.GetHealth()]++
			down := 0.0
			if shard.GetShard().GetServing() && shard.GetHealth() == controlv1.Health_HEALTH_DOWN {
				down = 1
			}
			ch <- prometheus.MustNewConstMetric(c.down, prometheus.GaugeValue, down, name, shard.GetName())
		}
		for _, h := range healths {
			k := *healthToProto(h)
			ch <- prometheus.MustNewConstMetric(c.shards, prometheus.GaugeValue, float64(shards[k]), name, h.String())
			ch <- prometheus.MustNewConstMetric(c.tablets, prometheus.GaugeValue, float64(tablets[k]), name, h.String())
		}
	}
}
