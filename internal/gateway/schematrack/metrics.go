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
	// A label for each database would make thousands of series.
	drifts := map[string]int{}
	unreadable := map[string]map[string]bool{}
	for _, db := range *t.databases.Load() {
		// The gateway does not follow an idle database, so its state is unknown.
		if !db.active {
			continue
		}
		keyspace := db.watch.keyspace
		drifts[keyspace] += len(db.merged.Drifts())
		if unreadable[keyspace] == nil {
			unreadable[keyspace] = map[string]bool{}
		}
		for _, s := range db.shards {
			if s.err != nil {
				unreadable[keyspace][s.target.Name] = true
			}
		}
	}
	for keyspace, n := range drifts {
		shards := len(unreadable[keyspace])
		ch <- prometheus.MustNewConstMetric(driftDesc, prometheus.GaugeValue, float64(n), keyspace)
		ch <- prometheus.MustNewConstMetric(unreadableDesc, prometheus.GaugeValue, float64(shards), keyspace)
	}
}
