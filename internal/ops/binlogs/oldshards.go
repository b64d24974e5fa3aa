package binlogs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// leaveTimeout is how long the removal of a shard waits for the log.
const leaveTimeout = 10 * time.Second

// OldShards keeps a shard from being removed while a merged binlog needs its transactions. The log
// could never continue without them.
type OldShards struct {
	Topo *topo.Topo
	// App and Node are as in Config.
	App  credentials.Login
	Node *transport.Node
}

// AwaitRead returns nil once the log of a keyspace has all transactions of a shard that no longer
// serves, or if the keyspace has no log. After ten seconds, its error has the code RecordInUse.
func (o OldShards) AwaitRead(ctx context.Context, keyspace, shard string) error {
	record, _, err := o.Topo.Keyspace(ctx, keyspace)
	if errors.Is(err, topo.ErrNotFound) || err == nil && record.Binlog == nil {
		return nil
	}
	if err != nil {
		return err
	}
	nodes, err := o.Topo.Nodes(ctx)
	if err != nil {
		return err
	}
	client := transport.Dialer{Node: o.Node, Role: certs.Control}.Client()
	defer client.CloseIdleConnections()
	waiting, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()

	uuid := record.GetBinlog().GetUuid()
	// Only the writer answers. All are asked at once, because another node may hang.
	hasLeft := make(chan struct{}, len(nodes))
	for _, node := range nodes {
		service := binlogv1connect.NewLogServiceClient(client, "http://"+node.GetAddress())
		go func() {
			for {
				req := connect.NewRequest(&binlogv1.LocateRequest{Keyspace: &keyspace, Uuid: &uuid})
				req.Header().Set(mergedlog.TokenHeader, mergedlog.Token(o.App.Secret()))
				// A log that has caught up with the serving shards has passed all their
				// predecessors.
				if res, err := service.Locate(waiting, req); err == nil {
					if _, stillReads := res.Msg.GetTerms()[shard]; !stillReads {
						hasLeft <- struct{}{}
						return
					}
				}
				if retry.Sleep(waiting, scanInterval) != nil {
					return
				}
			}
		}()
	}
	select {
	case <-hasLeft:
		return nil
	case <-waiting.Done():
		return errcode.New(errcode.RecordInUse, "shard", keyspace+"/"+shard, fmt.Sprintf(
			"the merged binlog has not caught up, and may still need its transactions; wait, or disable the log. "+
				"See `pelorus changes binlog status %s`", keyspace))
	}
}
