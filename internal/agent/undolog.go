package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/undolog"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

func (a *Agent) newUndoLog() *undolog.Service {
	dial := a.dialLocal(a.creds.DBA)
	return undolog.New(undolog.Config{
		Shard:    a.cfg.Keyspace + "/" + a.cfg.Shard,
		Dial:     func(ctx context.Context) (*client.Conn, error) { return dial(ctx, move.SessionSQL()) },
		ReaderID: a.streamer.ReaderID, Describe: a.streamer.DescribeTable, Cascades: a.cascades,
	})
}
