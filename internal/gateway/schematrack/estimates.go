package schematrack

import (
	"maps"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// While a gateway runs joins or inserts, it reads all estimates again. The interval doubles from
// the minimum to the maximum for as long as they stay about the same.
const (
	minEstimateInterval = 5 * time.Second
	maxEstimateInterval = 5 * time.Minute
	// estimateCostFactor keeps those reads below half a percent of one server connection.
	estimateCostFactor = 200
	// maxEagerEstimates is the number of tables up to which a read of the whole schema includes
	// them.
	maxEagerEstimates = 1000
)

// estimates holds the numbers of rows of a database's tables. Each is that of one shard, multiplied
// by the number of shards. Plans are correct without them.
type estimates struct {
	rows map[string]int64 // 0 and absent may mean unknown
	// changed is true if rows differs from the published catalog.
	changed bool
	// due names the tables that DDL has changed. The next read of any shard takes them along.
	due      shardschema.Changes
	interval time.Duration
	next     time.Time
	took     time.Duration // the last read of all estimates
}

// take returns the tables whose estimates a read is to take along, and which are then no longer
// due.
func (e *estimates) take(all bool) shardschema.Changes {
	due := e.due
	due.All = due.All || all
	e.due = shardschema.Changes{}
	return due
}

// record stores the estimates from one of n shards. Unless exact is set, it ignores small changes,
// because each new catalog empties the plan cache. It reports whether it stored any.
func (e *estimates) record(sample map[string]int64, n int, exact bool) (changed bool) {
	const noise = 100
	if e.rows == nil {
		e.rows = map[string]int64{}
	}
	for name, rows := range sample {
		rows *= int64(n)
		old := e.rows[name]
		similar := old != 0 && max(rows, old) <= 2*min(rows, old)+noise
		if rows != old && (exact || !similar) {
			e.rows[name] = rows
			changed = true
		}
	}
	e.changed = e.changed || changed
	return changed
}

// recordAll is record for the estimates of all tables, and schedules their next read.
func (e *estimates) recordAll(sample map[string]int64, n int, took time.Duration, now time.Time) {
	maps.DeleteFunc(e.rows, func(name string, _ int64) bool {
		_, exists := sample[name]
		return !exists
	})
	e.interval = min(max(2*e.interval, minEstimateInterval), maxEstimateInterval)
	if changed := e.record(sample, n, false); changed {
		e.interval = minEstimateInterval
	}
	e.took = took
	e.next = now.Add(max(e.interval, estimateCostFactor*took))
}

// expectChanges returns to the shortest interval after DDL, which often precedes a load.
func (e *estimates) expectChanges(now time.Time) {
	e.interval = 0
	if soon := now.Add(max(minEstimateInterval, estimateCostFactor*e.took)); soon.Before(e.next) {
		e.next = soon
	}
}

// applyTo returns a copy of tables with the estimates.
func (e *estimates) applyTo(tables map[string]*catalog.Table) map[string]*catalog.Table {
	e.changed = false
	out := maps.Clone(tables)
	for name, rows := range e.rows {
		if t := tables[name]; t != nil && rows != 0 {
			estimated := *t
			estimated.Rows = rows
			out[name] = &estimated
		}
	}
	return out
}
