package agent

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/unblock"
)

func (a *Agent) newUnblocker() *unblock.Unblocker {
	labels := prometheus.Labels{"tablet": a.cfg.Alias, "keyspace": a.cfg.Keyspace, "shard": a.cfg.Shard}
	return unblock.New(unblock.Config{
		DB: a.db, MaxWait: a.cfg.MaxApplierWait, Admin: a.creds.DBA.User, App: a.creds.App.User,
		Server: func() (unblock.Server, error) { return a.currentRepl() },
		BackingUp: func() bool {
			_, donor := a.rejoin.Clones()
			return donor != nil && donor.Sending()
		},
		Log: a.log, Metrics: prometheus.WrapRegistererWith(labels, a.registry),
	})
}
