package control

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// A shard is measured again after sizeRefresh. Its size is unknown after maxSizeAge.
	sizeRefresh, maxSizeAge = 30 * time.Second, 10 * time.Minute
	// sizeTimeout limits the measurements of one request.
	sizeTimeout = 3 * time.Second
)

type shardKey struct{ keyspace, shard string }

// shardSize is the latest measurement of a shard.
type shardSize struct {
	tried, measured time.Time
	tables          []*tabletv1.TableSchema // only names and sizes
}

// sizeCache has at most one entry for each existing shard.
type sizeCache struct {
	mu     sync.Mutex // held during a refresh, so that concurrent requests share it
	shards map[shardKey]*shardSize
}

// GetSizes implements the API.
func (s consoleService) GetSizes(
	ctx context.Context, req *connect.Request[controlv1.GetSizesRequest],
) (*connect.Response[controlv1.GetSizesResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()
	s.sizes.mu.Lock()
	defer s.sizes.mu.Unlock()
	only, views := req.Msg.GetKeyspace(), s.Fleet.Keyspaces()
	s.refreshSizes(ctx, views, only)

	resp, complete := new(controlv1.GetSizesResponse), true
	totals := map[string]*controlv1.TableSize{}
	for key, size := range s.sizes.shards {
		if only != "" && key.keyspace != only {
			continue
		}
		summed := only != "" && views[key.keyspace].Shards[key.shard].GetServing()
		if time.Since(size.measured) > maxSizeAge {
			complete = complete && !summed
			continue
		}
		var bytes, rows uint64
		for _, t := range size.tables {
			bytes, rows = bytes+t.GetDataBytes(), rows+t.GetRowsEstimate()
			sum := totals[t.GetName()]
			if summed && t.DataBytes != nil { // a view has no size
				totals[t.GetName()] = &controlv1.TableSize{
					Name: t.Name, Bytes: proto.Uint64(sum.GetBytes() + t.GetDataBytes()),
					Rows: proto.Uint64(sum.GetRows() + t.GetRowsEstimate()),
				}
			}
		}
		resp.Shards = append(resp.Shards,
			&controlv1.ShardSize{Keyspace: &key.keyspace, Shard: &key.shard, Bytes: &bytes, Rows: &rows})
	}
	if complete {
		for _, name := range slices.Sorted(maps.Keys(totals)) {
			resp.Tables = append(resp.Tables, totals[name])
		}
	}
	return connect.NewResponse(resp), nil
}

// refreshSizes measures the shards that are due, in the order of their last attempts, until ctx is
// done. If only is not empty, it measures that keyspace alone. The caller holds the cache's lock.
func (s *Server) refreshSizes(ctx context.Context, views map[string]*topo.KeyspaceView, only string) {
	type task struct {
		size    *shardSize
		primary *topov1.Tablet
	}
	var due []task
	current := map[shardKey]*shardSize{}
	for _, view := range views {
		for name, rec := range view.Shards {
			key := shardKey{view.Name, name}
			if current[key] = s.sizes.shards[key]; current[key] == nil {
				current[key] = new(shardSize)
			}
			if primary := view.Tablets[rec.GetPrimary()]; primary != nil && (only == "" || only == view.Name) &&
				time.Since(current[key].tried) > sizeRefresh {
				due = append(due, task{current[key], primary})
			}
		}
	}
	s.sizes.shards = current
	slices.SortFunc(due, func(a, b task) int { return a.size.tried.Compare(b.size.tried) })
	var group errgroup.Group
	group.SetLimit(maxParallelShards)
	for _, t := range due {
		group.Go(func() error {
			if ctx.Err() != nil {
				return nil
			}
			t.size.tried = time.Now()
			resp, err := s.Agents.Agent(t.primary).GetSchema(ctx,
				connect.NewRequest(&tabletv1.GetSchemaRequest{SizesOnly: proto.Bool(true)}))
			if err != nil {
				return nil // the shard's health reports an unreachable primary
			}
			t.size.measured, t.size.tables = time.Now(), resp.Msg.GetTables()
			for _, table := range t.size.tables { // an older agent sends the definitions too
				table.CreateStatement, table.Columns, table.PrimaryKey = nil, nil, nil
			}
			return nil
		})
	}
	_ = group.Wait() // no task returns an error
}
