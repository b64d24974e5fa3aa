package schematrack

import "github.com/prometheus/client_golang/prometheus"

var (
	driftDesc = prometheus.NewDesc("pelorus_gateway_schema_drift_objects",
		"Tables, views and routines that differ between the shards of a keyspace.", []string{"keyspace"}, nil)
	unreadableDesc = prometheus.NewDesc("pelorus_gateway_schema_unreadable_shards",
		"Serving shards whose schema the gateway cannot read.", []string{"keyspace"}, nil)
)

// Describe implements prometheus.Collector.
func (t *Tracker) Describe(ch chan<- *prometheus.Desc) {
	ch <- driftDesc
	ch <- unreadableDesc
}

// Collect implements prometheus.Collector.
func (t *Tracker) Collect(ch chan<- prometheus.Metric) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, db := range *t.databases.Load() {
		// The gateway does not follow an idle database, so its state is unknown.
		if !db.active {
			continue
		}
		unreadable := 0.0
		for _, s := range db.shards {
			if s.err != nil {
				unreadable++
			}
		}
		ch <- prometheus.MustNewConstMetric(driftDesc, prometheus.GaugeValue, float64(len(db.merged.Drifts())), name)
		ch <- prometheus.MustNewConstMetric(unreadableDesc, prometheus.GaugeValue, unreadable, name)
	}
}
