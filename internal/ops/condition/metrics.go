package condition

import (
	"cmp"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// collector counts workflows by condition at each scrape.
type collector struct {
	open      func() ([]*workflowv1.Workflow, error)
	keyspaces func() map[string]*topo.KeyspaceView
	desc      *prometheus.Desc
}

// NewCollector returns a collector of the workflows that open lists, with their conditions set. It
// reports zeros for the other keyspaces, so that an alert ends when its workflow does.
func NewCollector(
	open func() ([]*workflowv1.Workflow, error), keyspaces func() map[string]*topo.KeyspaceView,
) prometheus.Collector {
	return collector{open, keyspaces, prometheus.NewDesc("pelorus_control_workflows",
		"Number of open workflows by keyspace and condition.", []string{"keyspace", "condition"}, nil)}
}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector. It reports nothing if the workflows cannot be read.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	list, err := c.open()
	if err != nil {
		return
	}
	const ok = "ok"
	counts := map[[2]string]float64{}
	for _, w := range list {
		keyspace, _, _ := strings.Cut(w.GetId(), ".")
		counts[[2]string{keyspace, cmp.Or(w.GetCondition().GetState(), ok)}]++
	}
	for keyspace := range c.keyspaces() {
		for _, state := range []string{ok, workflow.Paused, workflow.Unknown, workflow.Stalled, workflow.Failed} {
			ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, counts[[2]string{keyspace, state}],
				keyspace, state)
		}
	}
}
