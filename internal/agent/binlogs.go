package agent

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func (a *Agent) newBinlogs() *binlogs.Manager {
	return binlogs.New(binlogs.Config{
		DB: a.db, FileBytes: a.binlogFileBytes, Copies: a.binlogCopies, Lock: a.lockOperation, Log: a.log,
		Status: func() *tabletv1.FullStatus {
			last, _ := a.hub.Last()
			return last
		},
	})
}

// binlogFileBytes returns the limit of max_binlog_size, or 0 for none.
func (a *Agent) binlogFileBytes() int64 {
	view, _ := a.shardView()
	// A lone adopted server, such as the source of an import, never takes part in a failover. Its
	// settings remain its owner's.
	alone := view == nil || len(view.Tablets) < 2
	if a.srv == nil && alone {
		return 0
	}
	return a.cfg.MaxBinlogBytes
}

// binlogCopies returns the positions of the shard's other tablets and of its archive. A binlog that
// all of them contain is needed neither to replicate nor to restore, and has no errant transaction.
func (a *Agent) binlogCopies(ctx context.Context) (map[string]gtid.Position, error) {
	rp, err := a.currentRepl()
	if err != nil {
		return nil, err
	}
	view, _ := a.shardView()
	if view == nil {
		return nil, errors.New("the topology has not been read, so it is unknown which tablets need the binlogs")
	}
	others := slices.DeleteFunc(slices.Collect(maps.Keys(view.Tablets)),
		func(alias string) bool { return alias == a.cfg.Alias })
	copies := map[string]gtid.Position{}
	for i, status := range a.pollAgents(ctx, view, others) {
		var executed gtid.Position // stays unknown for a tablet that does not report it
		if server := status.GetServer(); server != nil && server.Executed != nil {
			if executed, err = gtid.Parse(rp.Flavor().Kind(), server.GetExecuted()); err != nil {
				return nil, err
			}
		}
		copies["tablet "+others[i]] = executed
	}
	if a.archiver != nil {
		copies["the archive"], err = a.archiver.ArchivedPosition(ctx, view.Shard)
	}
	return copies, err
}
