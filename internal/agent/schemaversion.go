package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/schemawatch"
)

// watchSchema announces the version of the schema while the tablet is primary, until ctx is done.
func (a *Agent) watchSchema(ctx context.Context) {
	schemawatch.Run(ctx, schemawatch.Config{
		DB: a.db, Local: a.srv != nil, Topo: a.topo, Log: a.log,
		Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard, Alias: a.cfg.Alias,
		Server: func() schemawatch.Server {
			// The shard record decides, as it does for gateways. The primary of a shard that does
			// not serve yet counts too, so that a cutover finds its version.
			view, _ := a.shardView()
			isPrimary := view != nil && view.Shard.GetPrimary() == a.cfg.Alias
			rp, err := a.currentRepl()
			if err != nil || !isPrimary || a.database() == "" {
				return schemawatch.Server{}
			}
			status, _ := a.hub.Last()
			return schemawatch.Server{
				Primary: true, Responding: status.GetServer().GetResponding(), MariaDB: rp.Flavor().IsMariaDB(),
				Database: a.database(), Counters: a.reader.DDLCounters(),
			}
		},
	})
}
