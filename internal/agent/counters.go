package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/counters"
)

// countersLoop keeps the AUTO_INCREMENT counters ahead of a primary's rows, until ctx is done.
func (a *Agent) countersLoop(ctx context.Context) {
	counters.Run(ctx, counters.Config{
		Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard, Topo: a.topo, Stream: a.creds.Stream, Peer: a.creds.KeyspacePeer,
		DialLocal: a.dialLocal(a.creds.DBA), TLS: a.node.ServerPolicy, Log: a.log,
		Active: a.isWritablePrimary,
	})
}
