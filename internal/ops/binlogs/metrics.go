package binlogs

import (
	"github.com/prometheus/client_golang/prometheus"
)

// collector describes the logs at each scrape.
type collector struct {
	service                                                   *Service
	running, lag, bytes, transactions, consumers, consumerLag *prometheus.Desc
}

// Collector returns the metrics of the logs. Only the node that writes one has all of them.
func (s *Service) Collector() prometheus.Collector {
	describe := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"keyspace"}, nil)
	}
	return &collector{
		service: s,
		running: describe("pelorus_binlog_running", "1 if this node writes the merged binlog and has no error."),
		lag: describe("pelorus_binlog_lag_seconds",
			"Age of the oldest commit that is not yet in the merged binlog, in seconds."),
		bytes:        describe("pelorus_binlog_size_bytes", "Size of the merged binlog, as its limit counts it."),
		transactions: describe("pelorus_binlog_transactions_total", "Transactions since the merged binlog began."),
		consumers:    describe("pelorus_binlog_consumers", "Number of clients that read the merged binlog."),
		consumerLag: describe("pelorus_binlog_consumer_lag_seconds",
			"Age of the oldest stored event that has not been sent to some consumer, in seconds."),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{c.running, c.lag, c.bytes, c.transactions, c.consumers, c.consumerLag} {
		ch <- desc
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	for keyspace, view := range c.service.cfg.Keyspaces() {
		record := recordOf(view)
		if record == nil {
			continue
		}
		gauge := func(desc *prometheus.Desc, value float64) {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, keyspace)
		}
		// The other nodes report too, so that an alert can see a log without any writer.
		w := c.service.writerOf(keyspace, record.GetUuid())
		if w == nil {
			gauge(c.running, 0)
			continue
		}
		log := w.status()
		if log.GetState() == stateRunning {
			gauge(c.running, 1)
			gauge(c.lag, log.GetLag().AsDuration().Seconds())
		} else {
			gauge(c.running, 0)
		}
		if log.Stored == nil {
			continue
		}
		ch <- prometheus.MustNewConstMetric(c.transactions, prometheus.CounterValue,
			float64(log.GetStored().GetTransactions()), keyspace)
		gauge(c.bytes, float64(log.GetStored().GetBytes()))
		gauge(c.consumers, float64(len(log.GetConsumers())))
		slowest := 0.0
		for _, consumer := range log.GetConsumers() {
			slowest = max(slowest, consumer.GetLag().AsDuration().Seconds())
		}
		gauge(c.consumerLag, slowest)
	}
}
