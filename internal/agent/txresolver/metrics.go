package txresolver

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/redo"
)

// metrics holds the resolver's Prometheus metrics.
type metrics struct {
	resolved         *prometheus.CounterVec
	failures         prometheus.Counter
	changed          prometheus.Counter
	working, retries prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	const namespace, subsystem = "pelorus", "redo"
	m := &metrics{
		resolved: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "resolved_total",
			Help: "Cross-shard transactions resolved by recovery on this server, by commit decision.",
		},
			[]string{"decision"}),
		failures: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "failures_total",
			Help: "Failed attempts to resolve a cross-shard transaction.",
		}),
		changed: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "changed_rows_total",
			Help: "Replays that were rolled back because their rows differed from the original transaction's.",
		}),
		working: prometheus.NewGauge(prometheus.GaugeOpts{Namespace: namespace, Subsystem: subsystem, Name: "working",
			Help: "Cross-shard transactions that recovery is resolving or holding row locks for."}),
		retries: prometheus.NewGauge(prometheus.GaugeOpts{Namespace: namespace, Subsystem: subsystem, Name: "retrying",
			Help: "Cross-shard transactions that recovery failed to resolve and will retry."}),
	}
	if reg != nil {
		reg.MustRegister(m.resolved, m.failures, m.changed, m.working, m.retries)
	}
	return m
}

func (m *metrics) finished(v redo.Decision) { m.resolved.WithLabelValues(string(v)).Inc() }

func (m *metrics) failed() { m.failures.Inc() }

func (m *metrics) state(working, retries int) {
	m.working.Set(float64(working))
	m.retries.Set(float64(retries))
}
