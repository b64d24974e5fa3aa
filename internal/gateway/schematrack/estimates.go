package schematrack

import (
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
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
	// minAnalyzedRows is the size from which a table's cardinalities are read. A gateway fetches a
	// smaller one at little cost, and a database of such tables saves the query.
	minAnalyzedRows = 1000
)

// estimate is the statistics of one table.
type estimate struct {
	rows          int64 // on all shards together; 0 may mean unknown
	cardinalities []catalog.Cardinality
	// isElsewhere is true if the table is unsharded, and the shard that was read is not its home.
	isElsewhere bool
}

// resembles reports whether no two corresponding numbers differ by more than factor.
func (e estimate) resembles(other estimate, factor float64) bool {
	const rowNoise, valueNoise = 100, 2
	isNear := func(a, b, noise int64) bool {
		return (a == 0) == (b == 0) && float64(max(a, b)-noise) <= factor*float64(min(a, b))
	}
	return isNear(e.rows, other.rows, rowNoise) &&
		slices.EqualFunc(e.cardinalities, other.cardinalities, func(a, b catalog.Cardinality) bool {
			return a.Index == b.Index && isNear(a.Values, b.Values, valueNoise)
		})
}

// sampledShard describes the shard from which estimates are read.
type sampledShard struct {
	placements *vschema.Database // may be nil
	shards     int               // of the database
	isHome     bool
}

// read returns the estimates of the named tables, or nil if the server fails.
func (s sampledShard) read(reader shardschema.Reader, names []string) map[string]estimate {
	counts, err := reader.RowEstimates(names)
	if err != nil {
		return nil
	}
	out := make(map[string]estimate, len(counts))
	var large []string
	for name, rows := range counts {
		out[name] = s.extrapolate(name, rows)
		if out[name].rows >= minAnalyzedRows && !reserved.IsIndexTable(name) {
			large = append(large, name)
		}
	}
	cardinalities, err := reader.Cardinalities(large)
	if err != nil {
		return nil
	}
	for _, name := range large {
		out[name] = estimate{rows: out[name].rows, cardinalities: cardinalities[name]}
	}
	return out
}

// extrapolate returns the estimate for a table that has so many rows on the shard.
func (s sampledShard) extrapolate(name string, rows int64) estimate {
	var table *vschema.Table
	if s.placements != nil {
		table = s.placements.Table(name)
	}
	if isSharded := table != nil && table.Primary() != nil; isSharded || reserved.IsIndexTable(name) {
		return estimate{rows: rows * int64(s.shards)}
	}
	return estimate{rows: rows, isElsewhere: rows == 0 && !s.isHome}
}

// estimates holds the statistics of a database's tables. Plans are correct without them.
type estimates struct {
	tables map[string]estimate
	// changed is true if tables differs from the published catalog.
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

// record stores estimates. Unless exact is set, it ignores changes up to a factor of two, because
// each new catalog empties the plan cache. It reports whether it stored any.
func (e *estimates) record(sample map[string]estimate, exact bool) (changed bool) {
	if e.tables == nil {
		e.tables = map[string]estimate{}
	}
	factor := 2.0
	if exact {
		factor = 1
	}
	for name, found := range sample {
		if !found.isElsewhere && !found.resembles(e.tables[name], factor) {
			e.tables[name] = found
			changed = true
		}
	}
	e.changed = e.changed || changed
	return changed
}

// recordAll is record for the estimates of all tables, and schedules their next read.
func (e *estimates) recordAll(sample map[string]estimate, took time.Duration, now time.Time) {
	maps.DeleteFunc(e.tables, func(name string, _ estimate) bool {
		_, exists := sample[name]
		return !exists
	})
	e.interval = min(max(2*e.interval, minEstimateInterval), maxEstimateInterval)
	if changed := e.record(sample, false); changed {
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
	for name, found := range e.tables {
		if t := tables[name]; t != nil && found.rows != 0 {
			estimated := *t
			estimated.Rows = found.rows
			estimated.Cardinalities = found.cardinalities
			out[name] = &estimated
		}
	}
	return out
}
