package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/agent/undolog"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

func (a *Agent) newUndoLog() *undolog.Service {
	dial := a.dialLocal(a.creds.DBA)
	return undolog.New(undolog.Config{
		Shard: a.cfg.Keyspace + "/" + a.cfg.Shard,
		Dial:  func(ctx context.Context) (*client.Conn, error) { return dial(ctx, move.SessionSQL()) },
		DialPrimary: func(ctx context.Context, shard, password string) (*client.Conn, error) {
			addr, err := txresolver.Primaries{Topo: a.topo}.Primary(ctx, shard)
			if err != nil {
				return nil, err
			}
			return client.DialReserved(ctx, client.Config{
				Addr: addr, User: a.creds.Stream.User, Password: password, TLSPolicy: a.node.ServerPolicy,
				InitSQL: move.SessionSQL(),
			})
		},
		ReaderID: a.streamer.ReaderID, Describe: a.streamer.DescribeTable, Cascades: a.cascades,
		VSchemas: a.topo.CompileVSchemas,
	})
}
