// Package sizes caches the table sizes that primaries estimate, so that any number of open consoles
// cause at most one measurement of a shard per interval.
package sizes

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// A shard is measured again after refreshInterval. Its size is unknown after maxAge.
	refreshInterval, maxAge = 30 * time.Second, 10 * time.Minute
	// retryInterval applies instead while the size of a database is missing.
	retryInterval = 2 * time.Second
	// timeout limits the measurements of one request, and maxParallel those that run at once.
	timeout, maxParallel = 3 * time.Second, 32
)

type shardKey struct{ keyspace, shard string }

// Total has sums over base tables, without those of global indexes.
type Total struct{ Bytes, Rows, Tables uint64 }

// shardSize is the latest measurement of a shard.
type shardSize struct {
	tried, measured time.Time
	tables          []*tabletv1.TableSchema // only names and sizes
	tablesOmitted   bool                    // true if only the sums were kept
	first           Total                   // sums over the tables
	// others has the databases other than the first that the agent has measured. lacksOthers is
	// true if there are more.
	others      map[string]Total
	lacksOthers bool
	// databases is the number that the keyspace had at the last attempt.
	databases int
}

// Cache has at most one entry for each existing shard. The zero value is empty. It is safe for
// concurrent use.
type Cache struct {
	mu     sync.Mutex // held during a refresh, so that concurrent requests share it
	shards map[shardKey]*shardSize
}

// Agent returns the client for a tablet's agent.
type Agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient

// Get returns the known sizes of all shards. If only names a keyspace, it returns the sizes of that
// keyspace's shards and of the tables of its first database.
func (c *Cache) Get(
	ctx context.Context, agent Agent, views map[string]*topo.KeyspaceView, only string,
) *controlv1.GetSizesResponse {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(ctx, agent, views, only)

	resp := new(controlv1.GetSizesResponse)
	totals := map[string]*controlv1.TableSize{}
	totalsComplete := true
	for key, size := range c.shards {
		if only != "" && key.keyspace != only {
			continue
		}
		// The targets of a reshard hold a second copy of the rows.
		inTotals := only != "" && views[key.keyspace].Shards[key.shard].GetServing()
		if time.Since(size.measured) > maxAge {
			totalsComplete = totalsComplete && !inTotals
			continue
		}
		if inTotals && size.tablesOmitted {
			totalsComplete = false
		}
		for _, t := range size.tables {
			isView := t.DataBytes == nil
			if inTotals && !isView {
				sum := totals[t.GetName()]
				totals[t.GetName()] = &controlv1.TableSize{
					Name: t.Name, Bytes: new(sum.GetBytes() + t.GetDataBytes()),
					Rows: new(sum.GetRows() + t.GetRowsEstimate()),
				}
			}
		}
		// A sum that lacks a database would look like a smaller shard.
		if size.lacksOthers {
			continue
		}
		sum := size.first
		for _, other := range size.others {
			sum.Bytes += other.Bytes
			sum.Rows += other.Rows
		}
		resp.Shards = append(resp.Shards,
			&controlv1.ShardSize{Keyspace: &key.keyspace, Shard: &key.shard, Bytes: &sum.Bytes, Rows: &sum.Rows})
	}
	// A total that lacks a shard would look like a smaller table.
	if totalsComplete {
		for _, name := range slices.Sorted(maps.Keys(totals)) {
			resp.Tables = append(resp.Tables, totals[name])
		}
	}
	return resp
}

// Databases returns the sizes of a keyspace's databases by name. It omits those that have not been
// measured on all their serving shards.
func (c *Cache) Databases(
	ctx context.Context, agent Agent, views map[string]*topo.KeyspaceView, keyspace string,
) map[string]Total {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(ctx, agent, views, keyspace)

	totals := map[string]Total{}
	view := views[keyspace]
	if view == nil {
		return totals
	}
	shards := slices.Collect(maps.Values(view.Shards))
	for name, d := range view.Databases {
		var sum Total
		serving := d.Resolve(shards).Shards
		isComplete := len(serving) > 0
		for _, shard := range serving {
			size := c.shards[shardKey{keyspace, shard.GetName()}]
			part, isKnown := size.others[name]
			if d.IsFirst() {
				part = size.first
				isKnown = true
			}
			isComplete = isComplete && isKnown && time.Since(size.measured) <= maxAge
			sum.Bytes += part.Bytes
			sum.Rows += part.Rows
			sum.Tables = max(sum.Tables, part.Tables) // every shard defines every table
		}
		if isComplete {
			totals[name] = sum
		}
	}
	return totals
}

// refresh measures the shards that are due until ctx is done, and forgets deleted shards. The
// caller holds the lock.
func (c *Cache) refresh(ctx context.Context, agent Agent, views map[string]*topo.KeyspaceView, only string) {
	type task struct {
		size    *shardSize
		primary *topov1.Tablet
		view    *topo.KeyspaceView
	}
	var due []task
	current := map[shardKey]*shardSize{}
	for _, view := range views {
		selected := only == "" || only == view.Name
		for name, rec := range view.Shards {
			key := shardKey{view.Name, name}
			size := cmp.Or(c.shards[key], new(shardSize))
			current[key] = size
			primary := view.Tablets[rec.GetPrimary()]
			interval := refreshInterval
			// The agent is still measuring, or a database is new.
			if size.lacksOthers || size.databases != len(view.Databases) {
				interval = retryInterval
			}
			if selected && primary != nil && time.Since(size.tried) > interval {
				due = append(due, task{size, primary, view})
			}
		}
	}
	c.shards = current

	// The time may not suffice for all shards. Those that were left out come first next time.
	slices.SortFunc(due, func(a, b task) int { return a.size.tried.Compare(b.size.tried) })
	fanout.Do(maxParallel, due, func(_ int, t task) {
		if ctx.Err() != nil {
			return
		}
		t.size.tried = time.Now()
		t.size.databases = len(t.view.Databases)
		request := &tabletv1.GetSchemaRequest{SizesOnly: new(true), OtherSizes: new(t.size.databases > 1)}
		resp, err := agent(t.primary).GetSchema(ctx, connect.NewRequest(request))
		if err != nil {
			return // the shard's health reports an unreachable primary
		}
		t.size.set(resp.Msg.GetTables(), len(t.view.Shards))
		t.size.setOthers(resp.Msg.GetOtherSizes())
	})
}

// maxCachedTables limits the sizes of tables that are kept for all shards of a keyspace together.
const maxCachedTables = 1_000_000

// set stores a measurement of one of that many shards.
func (s *shardSize) set(tables []*tabletv1.TableSchema, shards int) {
	// The entries of global indexes are not the application's rows, and the sizes of the tables
	// must add up to that of the shard.
	tables = slices.DeleteFunc(tables, func(t *tabletv1.TableSchema) bool { return reserved.IsIndexTable(t.GetName()) })
	s.measured = time.Now()
	s.first = Total{}
	for _, t := range tables {
		s.first.Bytes += t.GetDataBytes()
		s.first.Rows += t.GetRowsEstimate()
		if isView := t.DataBytes == nil; !isView {
			s.first.Tables++
		}
	}
	s.tables = tables
	s.tablesOmitted = len(tables)*shards > maxCachedTables
	if s.tablesOmitted {
		s.tables = nil
	}
}

// setOthers stores the sizes of the databases other than the first.
func (s *shardSize) setOthers(sizes []*tabletv1.DatabaseSize) {
	s.others = map[string]Total{}
	for _, d := range sizes {
		if d.DataBytes != nil {
			s.others[d.GetName()] = Total{Bytes: d.GetDataBytes(), Rows: d.GetRowsEstimate(),
				Tables: uint64(d.GetTables())}
		}
	}
	s.lacksOthers = len(s.others) < len(sizes)
}
