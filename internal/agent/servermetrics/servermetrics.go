// Package servermetrics exports the load of a tablet's server and streams to Prometheus. It works
// only during a scrape, and omits the series of unknown values.
package servermetrics

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

const (
	// maxAge limits the queries that callers of /metrics can cause, who need no credentials.
	maxAge = time.Second
	// queryTimeout keeps a slow server from failing the scrape of the agent's other metrics.
	queryTimeout = 2 * time.Second
)

// Server runs a statement, and passes each row to a function.
type Server interface {
	EachRow(ctx context.Context, statement string, row func([]string)) error
}

// variable is the metric of a status variable. scale converts the value to the metric's unit.
type variable struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	scale float64
}

// variables returns status variables that both flavors have, by name.
func variables() map[string]variable {
	all := map[string]variable{}
	add := func(status, metric string, scale float64, help string) {
		kind := prometheus.GaugeValue
		if strings.HasSuffix(metric, "_total") {
			kind = prometheus.CounterValue
		}
		all[status] = variable{prometheus.NewDesc("pelorus_tablet_server_"+metric, help, nil, nil), kind, scale}
	}
	add("Questions", "statements_total", 1, "Statements that the server has received.")
	add("Handler_read_rnd_next", "scanned_rows_total", 1, "Rows read by table scans.")
	add("Created_tmp_disk_tables", "disk_temporary_tables_total", 1, "Internal temporary tables on disk.")
	add("Innodb_data_read", "data_read_bytes_total", 1, "Bytes that InnoDB has read.")
	add("Innodb_data_written", "data_written_bytes_total", 1, "Bytes that InnoDB has written.")
	add("Innodb_os_log_written", "log_written_bytes_total", 1, "Bytes written to InnoDB's redo log.")
	add("Innodb_data_fsyncs", "fsyncs_total", 1, "InnoDB's calls of fsync.")
	add("Innodb_buffer_pool_read_requests", "buffer_pool_requests_total", 1, "Page reads from the buffer pool.")
	add("Innodb_buffer_pool_reads", "buffer_pool_misses_total", 1, "Page reads that needed the disk.")
	add("Innodb_buffer_pool_pages_total", "buffer_pool_pages", 1, "Size of the buffer pool in pages.")
	add("Innodb_buffer_pool_pages_free", "buffer_pool_free_pages", 1, "Unused pages of the buffer pool.")
	add("Innodb_buffer_pool_pages_dirty", "buffer_pool_dirty_pages", 1, "Modified pages that are not yet written.")
	add("Innodb_row_lock_current_waits", "row_lock_waiters", 1, "Statements that are waiting for a row lock.")
	add("Innodb_row_lock_waits", "row_lock_waits_total", 1, "Waits for a row lock.")
	add("Innodb_row_lock_time", "row_lock_wait_seconds_total", 0.001, "Duration of finished waits for row locks.")
	return all
}

var (
	streamRowsDesc = prometheus.NewDesc("pelorus_tablet_stream_copied_rows",
		"Rows that a stream has copied.", []string{"workflow"}, nil)
	streamChangesDesc = prometheus.NewDesc("pelorus_tablet_stream_changes_total",
		"Changes that a stream has replicated from this tablet.", []string{"workflow"}, nil)
	streamLagDesc = prometheus.NewDesc("pelorus_tablet_stream_lag_seconds",
		"Time by which a stream's targets are behind.", []string{"workflow"}, nil)
)

type collector struct {
	server    Server
	status    func() *tabletv1.FullStatus
	variables map[string]variable

	mu     sync.Mutex
	readAt time.Time
	cached []prometheus.Metric
}

// Register adds the metrics to a registry. status returns the agent's latest status, or nil.
func Register(registry prometheus.Registerer, server Server, status func() *tabletv1.FullStatus) {
	findProcess := func() (int, error) {
		if pid := status().GetServer().GetPid(); pid != 0 {
			return int(pid), nil
		}
		return 0, errors.New("the server is adopted or not running")
	}
	process := collectors.ProcessCollectorOpts{Namespace: "pelorus_tablet_server", PidFn: findProcess}
	registry.MustRegister(collectors.NewProcessCollector(process),
		&collector{server: server, status: status, variables: variables()})
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, v := range c.variables {
		ch <- v.desc
	}
	ch <- streamRowsDesc
	ch <- streamChangesDesc
	ch <- streamLagDesc
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	status := c.status()
	// Each query of a hung server would leave another session on it.
	if status.GetServer().GetResponding() {
		for _, m := range c.readVariables() {
			ch <- m
		}
	}
	// A duplicate series would fail the whole scrape.
	streams := map[string]*tabletv1.StreamStatus{}
	for _, s := range status.GetStreams().GetList() {
		streams[s.GetWorkflow()] = s
	}
	for id, s := range streams {
		if s.Rows != nil {
			ch <- prometheus.MustNewConstMetric(streamRowsDesc, prometheus.GaugeValue, float64(*s.Rows), id)
		}
		if s.Changes != nil {
			ch <- prometheus.MustNewConstMetric(streamChangesDesc, prometheus.CounterValue, float64(*s.Changes), id)
		}
		if s.Lag != nil {
			ch <- prometheus.MustNewConstMetric(streamLagDesc, prometheus.GaugeValue, s.Lag.AsDuration().Seconds(), id)
		}
	}
}

func (c *collector) readVariables() []prometheus.Metric {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.readAt) < maxAge {
		return c.cached
	}
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	c.cached = nil
	names := strings.Join(slices.Sorted(maps.Keys(c.variables)), "', '")
	err := c.server.EachRow(ctx, "SHOW GLOBAL STATUS WHERE Variable_name IN ('"+names+"')", func(row []string) {
		v, isKnown := c.variables[row[0]]
		if value, err := strconv.ParseFloat(row[1], 64); err == nil && isKnown {
			c.cached = append(c.cached, prometheus.MustNewConstMetric(v.desc, v.kind, value*v.scale))
		}
	})
	if err != nil {
		c.cached = nil
	}
	c.readAt = time.Now()
	return c.cached
}
