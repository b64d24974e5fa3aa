package health

import (
	"github.com/prometheus/client_golang/prometheus"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// Metrics holds a tablet's Prometheus gauges. The series of an unknown value is omitted.
type Metrics struct {
	gauges map[string]*prometheus.GaugeVec
}

// gaugeHelp maps each gauge name to its help text.
func gaugeHelp() map[string]string {
	return map[string]string{
		"term":                  "Newest term of the shard that the agent has seen.",
		"fenced":                "1 while the agent keeps the server fenced against writes.",
		"server_responding":     "1 if the server responds to the agent.",
		"server_read_only":      "1 if the server is read-only.",
		"threads_connected":     "Connections to the server.",
		"max_connections":       "The server's limit for its connections.",
		"threads_running":       "Connections that are running a statement.",
		"stuck_commits":         "Commits that have waited at least one second for a semi-sync ACK.",
		"disk_free_bytes":       "Free space on the server's data file system.",
		"purge_lag":             "Transactions whose old row versions InnoDB has not purged yet.",
		"probe_seconds":         "Duration of the last server state query.",
		"heartbeat_lag_seconds": "Age of the newest heartbeat of the primary.",
		"seconds_behind":        "Replication lag reported by the server (Seconds_Behind_Source).",
		"redo_undecided":        "Cross-shard transactions that are waiting for a commit decision.",
	}
}

// NewMetrics registers the gauges of a tablet.
func NewMetrics(registry prometheus.Registerer, tablet, keyspace, shard string) *Metrics {
	m := &Metrics{gauges: map[string]*prometheus.GaugeVec{}}
	labels := prometheus.Labels{"tablet": tablet, "keyspace": keyspace, "shard": shard}
	for name, help := range gaugeHelp() {
		// Use a vector without variable labels, because a plain gauge cannot be left unset.
		g := prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "pelorus", Subsystem: "tablet", Name: name, Help: help, ConstLabels: labels,
		}, nil)
		registry.MustRegister(g)
		m.gauges[name] = g
	}
	return m
}

// Update sets the gauges from a status.
func (m *Metrics) Update(s *tabletv1.FullStatus) {
	set := func(name string, known bool, v float64) {
		if known {
			m.gauges[name].WithLabelValues().Set(v)
		} else {
			m.gauges[name].Reset()
		}
	}
	srv, lag := s.GetServer(), s.GetLag()
	set("term", s.Term != nil, float64(s.GetTerm()))
	set("fenced", s.Fenced != nil, oneIf(s.GetFenced()))
	set("server_responding", srv != nil && srv.Responding != nil, oneIf(srv.GetResponding()))
	set("server_read_only", srv != nil && srv.ReadOnly != nil, oneIf(srv.GetReadOnly()))
	set("threads_connected", srv != nil && srv.ThreadsConnected != nil, float64(srv.GetThreadsConnected()))
	set("max_connections", srv != nil && srv.MaxConnections != nil, float64(srv.GetMaxConnections()))
	set("threads_running", srv != nil && srv.ThreadsRunning != nil, float64(srv.GetThreadsRunning()))
	set("stuck_commits", srv != nil && srv.StuckCommits != nil, float64(srv.GetStuckCommits()))
	set("disk_free_bytes", srv != nil && srv.DiskFreeBytes != nil, float64(srv.GetDiskFreeBytes()))
	set("purge_lag", srv != nil && srv.PurgeLag != nil, float64(srv.GetPurgeLag()))
	set("probe_seconds", srv != nil && srv.ProbeDuration != nil, srv.GetProbeDuration().AsDuration().Seconds())
	set("heartbeat_lag_seconds", lag != nil && lag.HeartbeatLag != nil, lag.GetHeartbeatLag().AsDuration().Seconds())
	set("seconds_behind", lag != nil && lag.SecondsBehind != nil, float64(lag.GetSecondsBehind()))
	redo := s.GetRedo()
	set("redo_undecided", redo != nil && redo.Undecided != nil, float64(redo.GetUndecided()))
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
