package agent

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/trash"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func (a *Agent) newTrash() *trash.Service {
	s := trash.New(trash.Config{
		Log: a.log, ClockSteps: a.hostMonitor.ClockSteps(),
		Admin: func() *dba.DB { return cmp.Or(a.rootDB(), a.newAdminPool()) },
		Term: func() uint64 {
			view, _ := a.shardView()
			if view == nil || !a.isWritablePrimary() {
				return 0
			}
			return view.Shard.GetTerm()
		},
		Status: func() *tabletv1.FullStatus {
			last, _ := a.hub.Last()
			return last
		},
	})
	a.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "pelorus_tablet_trash_bytes",
		Help:        "Size in bytes of the dropped and truncated tables that the shard keeps. It is 0 on replicas.",
		ConstLabels: prometheus.Labels{"tablet": a.cfg.Alias, "keyspace": a.cfg.Keyspace, "shard": a.cfg.Shard},
	}, func() float64 { return float64(s.Bytes()) }))
	return s
}
