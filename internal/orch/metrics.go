package orch

import (
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the orchestrator's Prometheus metrics. Every node exports the findings of all
// shards.
type metrics struct {
	orch                     *Orchestrator
	findings, shards         *prometheus.Desc
	started, declined, ended *prometheus.CounterVec
	step                     prometheus.Histogram
	outage                   *prometheus.HistogramVec
}

func newMetrics(l *Orchestrator) *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "pelorus_orchestrator_" + name, Help: help},
			labels)
	}
	return &metrics{
		orch: l,
		findings: prometheus.NewDesc("pelorus_orchestrator_findings",
			"Current findings in all shards, by code and status.", []string{"code", "status"}, nil),
		shards: prometheus.NewDesc("pelorus_orchestrator_shards",
			"Shards watched by this node, by whether it owns them.", []string{"owned"}, nil),
		started: counter("recoveries_started_total", "Recoveries started by this node.", "action"),
		declined: counter("recoveries_declined_total",
			"Recoveries that this node declined and recorded in the journal.", "action"),
		ended: counter("recoveries_ended_total", "Recoveries that have ended on any node since this node started.",
			"action", "outcome"),
		outage: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pelorus_orchestrator_outage_seconds",
			Help:    "Time without an acknowledged write around each recovery that this node completed.",
			Buckets: []float64{0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60, 300},
		}, []string{"action"}),
		step: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pelorus_orchestrator_step_seconds", Help: "Duration of one analysis pass over one shard.",
			Buckets: []float64{1e-5, 1e-4, 1e-3, 1e-2, 0.1, 1},
		}),
	}
}

// count adds recoveries that have ended.
func (m *metrics) count(ended map[analysis.Recovery][]recovery.Outcome) {
	names := map[recovery.Outcome]string{
		recovery.Done: "done", recovery.Failed: "failed", recovery.Cancelled: "cancelled",
		recovery.Unneeded: "cancelled",
	}
	for action, outcomes := range ended {
		for _, o := range outcomes {
			m.ended.WithLabelValues(string(action), names[o]).Inc()
		}
	}
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- m.findings
	ch <- m.shards
	for _, c := range m.collectors() {
		c.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	type kind struct{ code, status string }
	found, acts := map[kind]int{}, map[string]int{"yes": 0, "no": 0}
	for _, v := range m.orch.views() {
		if v.NotOwnerReason == "" && !v.At.IsZero() {
			acts["yes"]++
		} else {
			acts["no"]++
		}
		for _, d := range v.Findings {
			found[kind{string(d.Code), d.Status.String()}]++
		}
	}
	for k, n := range found {
		ch <- prometheus.MustNewConstMetric(m.findings, prometheus.GaugeValue, float64(n), k.code, k.status)
	}
	for which, n := range acts {
		ch <- prometheus.MustNewConstMetric(m.shards, prometheus.GaugeValue, float64(n), which)
	}
	for _, c := range m.collectors() {
		c.Collect(ch)
	}
}

func (m *metrics) collectors() []prometheus.Collector {
	return []prometheus.Collector{m.started, m.declined, m.ended, m.step, m.outage}
}
