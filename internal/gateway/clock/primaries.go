package clock

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// maxServers is how many primaries are tried in turn.
const maxServers = 3

// Primaries returns the Source that prefers the primary of stamp.ClockShard. If that is down, the
// next shard's keeps the gateways from drifting apart.
func Primaries(targets *discovery.Watcher) Source {
	return func() (servers []Server, _ <-chan struct{}) {
		changed := targets.Changed() // this precedes Current, so that no change is missed
		keyspaces := targets.Current().Keyspaces
		logs := map[string]*topov1.MergedBinlog{}
		for name, keyspace := range keyspaces {
			if keyspace.Binlog != nil {
				logs[name] = keyspace.Binlog
			}
		}
		if len(logs) == 0 {
			return nil, changed
		}
		pools := map[string]*pool.Pool{}
		for _, shard := range keyspaces[stamp.ClockKeyspace(logs)].Shards {
			if shard.Primary != nil {
				pools[shard.Name] = shard.Primary.Pool
			}
		}
		// Without a server, the Clock would forget its estimate.
		if len(pools) == 0 {
			return []Server{primary{}}, changed
		}
		for len(pools) > 0 && len(servers) < maxServers {
			shard := stamp.ClockShard(slices.Collect(maps.Keys(pools)))
			servers = append(servers, primary{pools[shard]})
			delete(pools, shard)
		}
		return servers, changed
	}
}

// primary is a Server. Its pool is nil if no shard has a primary.
type primary struct{ pool *pool.Pool }

// Connect implements Server.
func (p primary) Connect(ctx context.Context, use func(read func() (time.Time, error)) error) error {
	if p.pool == nil {
		return errors.New("no shard has a primary")
	}
	// The sessions' connections may all be busy.
	c, err := p.pool.Acquire(ctx, pool.Request{Use: pool.Overflow})
	if err != nil {
		return err
	}
	defer c.Release()
	return use(func() (time.Time, error) {
		_, rows, err := c.QueryAll(ctx, stamp.ClockSQL)
		if err != nil {
			return time.Time{}, err
		}
		if len(rows) != 1 {
			return time.Time{}, errors.New("the query for the server's time has returned no row")
		}
		micros, err := strconv.ParseInt(rows[0][0].String(), 10, 64)
		return time.UnixMicro(micros), err
	})
}
