package digests

import (
	"context"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/insight"
)

const (
	maxIntervals = int(insight.MaxWindow / insight.Step)
	// loadIntervals is the number of intervals over which a shard's load is averaged.
	loadIntervals = 6
)

type shardName struct{ keyspace, shard string }

// databaseLoad sums the statements of one database.
type databaseLoad struct {
	calls uint64
	total time.Duration
}

func (l databaseLoad) plus(other databaseLoad) databaseLoad {
	return databaseLoad{calls: l.calls + other.calls, total: l.total + other.total}
}

// traffic holds the completed intervals, oldest first. Except for minutes, its elements are
// immutable.
type traffic struct {
	mu        sync.Mutex
	intervals []*gatewayv1.Interval
	loads     []map[shardName]uint64
	databases []map[string]databaseLoad
	minutes   []databaseMinute
}

// Run completes a traffic interval at each multiple of insight.Step, and a batch at each minute,
// until ctx is done.
func (r *Recorder) Run(ctx context.Context) {
	minute := r.started.Truncate(time.Minute)
	for {
		start := time.Now().Truncate(insight.Step)
		if retry.Sleep(ctx, time.Until(start.Add(insight.Step))) != nil {
			return
		}
		now := time.Now()
		r.epoch.Store(now.UnixNano() - int64(now.Sub(r.started))) // the wall clock may have been set
		if !now.Truncate(insight.Step).Equal(start) {
			r.completeInterval(start)
		}
		if !now.Truncate(time.Minute).Equal(minute) {
			minute = now.Truncate(time.Minute)
			r.CompleteBatch(now)
		}
	}
}

func (r *Recorder) completeInterval(start time.Time) {
	var latency insight.Histogram
	errs, load := uint64(0), map[shardName]uint64{}
	databases := map[string]databaseLoad{}
	for i := range r.stripes {
		st := &r.stripes[i]
		st.mu.Lock()
		latency.Merge(st.latency[:])
		errs += st.errors
		for sh, n := range st.shards {
			load[shardName{sh.Keyspace.Name, sh.Name}] += n
		}
		st.latency, st.errors = insight.Histogram{}, 0
		clear(st.shards)
		for name, l := range st.databases {
			databases[name] = databases[name].plus(l)
		}
		clear(st.databases)
		st.mu.Unlock()
	}
	for name, n := range load {
		r.loads.WithLabelValues(name.keyspace, name.shard).Add(float64(n))
	}
	in := &gatewayv1.Interval{Start: new(start.Unix()), Errors: &errs, Latency: latency.Counts()}
	t := &r.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	t.intervals, t.loads = last(append(t.intervals, in), maxIntervals), last(append(t.loads, load), loadIntervals)
	t.databases = last(append(t.databases, databases), loadIntervals)
	t.addToMinute(start, databases)
}

func last[T any](list []T, n int) []T { return list[max(len(list)-n, 0):] }

// Traffic implements InsightService.GetTraffic. The caller must not modify the intervals.
func (r *Recorder) Traffic(intervals uint32) *gatewayv1.GetTrafficResponse {
	t := &r.traffic
	t.mu.Lock()
	res, loads := &gatewayv1.GetTrafficResponse{Intervals: last(t.intervals, int(intervals))}, t.loads
	t.mu.Unlock()
	sums := map[shardName]uint64{}
	for _, load := range loads {
		for name, n := range load {
			sums[name] += n
		}
	}
	for name, n := range sums {
		res.Shards = append(res.Shards, &controlv1.ShardLoad{
			Keyspace: &name.keyspace, Shard: &name.shard,
			QueriesPerSecond: new(float64(n) / (float64(len(loads)) * insight.Step.Seconds())),
		})
	}
	return res
}

// DatabaseLoads implements InsightService.GetDatabaseLoads. The digests cannot supply these sums,
// because thousands of databases have more digests than a gateway keeps.
func (r *Recorder) DatabaseLoads() *gatewayv1.GetDatabaseLoadsResponse {
	r.traffic.mu.Lock()
	intervals := r.traffic.databases
	r.traffic.mu.Unlock()
	sums := map[string]databaseLoad{}
	for _, interval := range intervals {
		for name, l := range interval {
			sums[name] = sums[name].plus(l)
		}
	}
	seconds := float64(len(intervals)) * insight.Step.Seconds()
	res := new(gatewayv1.GetDatabaseLoadsResponse)
	for name, l := range sums {
		res.Databases = append(res.Databases, &controlv1.DatabaseLoad{
			Database: new(validText(name)), QueriesPerSecond: new(float64(l.calls) / seconds),
			QuerySecondsPerSecond: new(l.total.Seconds() / seconds),
		})
	}
	return res
}
