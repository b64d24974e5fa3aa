// Package digests records a gateway's statements: statistics per digest, user and database, the
// traffic of the last hour, slow queries and Prometheus metrics. It keeps no literals and no error
// messages, and its memory is bounded. Package insight merges the results of all gateways.
package digests

import (
	"cmp"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	stripes = 16
	// evictionSample is the number of digests among which a full stripe evicts the least important.
	evictionSample = 8
)

// Config configures a Recorder.
type Config struct {
	MaxDigests int           // at least 16
	SlowTime   time.Duration // statements that take this long are logged; 0 disables the log
	Log        *slog.Logger
}

// Cause says who is responsible for a failed statement.
type Cause uint8

// Causes of errors.
const (
	ByStatement Cause = iota // such as a duplicate key or a syntax error
	ByRule                   // a query rule rejected it
	ByCluster                // a server or a resource of the gateway was not available
)

// String returns the value of the metric label.
func (c Cause) String() string { return [...]string{"statement", "rule", "cluster"}[c] }

// Statement is one execution of a statement.
type Statement struct {
	Shape                *Shape
	Mode                 parse.Mode
	User, Database, Host string
	// Keyspace replaces Database in metrics, which cannot have a series for each of thousands of
	// databases. It is empty for a system schema.
	Keyspace           string
	Connection         uint32
	Began              time.Duration // from Recorder.Now
	Type               plan.Type
	Returned, Affected uint64             // rows
	Shards             []*discovery.Shard // without duplicates
	Errno              uint16             // 0 for success
	Cause              Cause
	TraceID            string
	// IsUnparsed is true if the gateway's parser has not accepted the statement. Until it succeeds,
	// it may have a misplaced quote, and its normalized text the content of a string.
	IsUnparsed bool
}

// RunningText returns the text under which operators see the statement before it has ended.
func (s *Statement) RunningText() string {
	if s.IsUnparsed {
		return "(statement that the gateway cannot parse)"
	}
	return s.Shape.Text
}

// Recorded returns the shape under which the statement is recorded.
func (s *Statement) Recorded() *Shape {
	if s.Errno == errno.Syntax || s.IsUnparsed && s.Errno != 0 {
		return invalid
	}
	return s.Shape
}

// Recorder holds the statistics of one gateway. It is safe for concurrent use.
type Recorder struct {
	cfg     Config
	started time.Time
	epoch   atomic.Int64 // the wall clock at Now() == 0, in Unix nanoseconds
	shapes  shapeCache
	stripes [stripes]stripe
	traffic traffic
	backlog backlog
	slow    slowLog

	durations     *prometheus.HistogramVec
	errors, loads *prometheus.CounterVec
}

// stripe is a partition of the digests, with the traffic of their statements in the current
// interval. Recording a statement takes only this one lock.
type stripe struct {
	mu      sync.Mutex
	entries map[key]*entry
	evicted uint64
	// evictedLoad sums what the evicted entries had contributed to the open batch.
	evictedLoad databaseLoad
	latency     insight.Histogram
	errors      uint64
	shards      map[*discovery.Shard]uint64
	// databases is keyed by the sessions' default databases.
	databases map[string]databaseLoad
}

type key struct {
	id             uint64
	user, database string
}

// entry holds the statistics of one key, in about 3.5 KB.
type entry struct {
	shape    *Shape // of the latest statement
	mode     parse.Mode
	typ      plan.Type // of the latest statement that had a plan
	last     int64     // Unix nanoseconds
	observer prometheus.Observer
	observed plan.Type // the label of observer
	// A statement updates only recent, which belongs to the open batch. Completing the batch moves
	// it to earlier.
	recent, earlier totals
	minutes         [insight.HistoryMinutes]minute
}

// totals sums statements.
type totals struct {
	typ                                       plan.Type
	errno                                     uint16
	calls, errors, returned, affected, shards uint64
	total, longest                            time.Duration
	first, last                               int64 // Unix nanoseconds
	latency                                   insight.Histogram
}

// merge adds the totals of later statements.
func (t *totals) merge(later *totals) {
	t.returned += later.returned // see AddFetched
	if later.calls == 0 {
		return
	}
	t.typ = later.typ
	t.errno = cmp.Or(later.errno, t.errno)
	t.calls += later.calls
	t.errors += later.errors
	t.affected += later.affected
	t.shards += later.shards
	t.total += later.total
	t.longest = max(t.longest, later.longest)
	t.first = cmp.Or(t.first, later.first)
	t.last = later.last
	t.latency.Merge(later.latency[:])
}

type minute struct {
	number         int64
	calls, errors  uint32
	total, longest time.Duration
}

// New creates a Recorder and registers its metrics. The traffic and the batches advance only
// while Run runs.
func New(cfg Config, reg prometheus.Registerer) *Recorder {
	r := &Recorder{
		cfg: cfg, started: time.Now(), slow: newSlowLog(),
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "pelorus_gateway_query_duration_seconds",
			Help: "Duration of client statements, by the session's keyspace and the type of plan.",
			Buckets: []float64{
				0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 60,
			},
		}, []string{"keyspace", "plan_type"}),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pelorus_gateway_query_errors_total",
			Help: "Client statements that failed, by cause: statement, rule or cluster.",
		}, []string{"keyspace", "cause"}),
		loads: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pelorus_gateway_shard_queries_total",
			Help: "Client statements that used a shard. It is updated every five seconds.",
		}, []string{"keyspace", "shard"}),
	}
	r.epoch.Store(r.started.UnixNano())
	r.backlog.start = r.started.Truncate(time.Minute)
	for i := range r.stripes {
		r.stripes[i].entries, r.stripes[i].shards = map[key]*entry{}, map[*discovery.Shard]uint64{}
		r.stripes[i].databases = map[string]databaseLoad{}
	}
	reg.MustRegister(r.durations, r.errors, r.loads, r.slow.count)
	return r
}

// Now reads the monotonic clock, which is cheaper than time.Now.
func (r *Recorder) Now() time.Duration { return time.Since(r.started) }

// Record counts a statement that has just ended. It does not allocate for a known digest, unless
// the statement failed or was slow. It keeps no reference to s.
func (r *Recorder) Record(s *Statement) {
	now := r.Now()
	took, at, shape := now-s.Began, r.epoch.Load()+int64(now), s.Recorded()
	st, k := &r.stripes[shape.ID%stripes], key{shape.ID, s.User, s.Database}
	st.mu.Lock()
	e := st.entries[k]
	if e == nil {
		e = r.insert(st, k, at)
		r.errors.WithLabelValues(s.label(), ByCluster.String()) // rate() needs the initial zero
	}
	if e.observer == nil || e.observed != s.Type {
		e.observer, e.observed = r.durations.WithLabelValues(s.label(), s.Type.String()), s.Type
	}
	observer := e.observer
	e.shape, e.mode = shape, s.Mode
	e.add(s, took, at)
	st.latency.Add(took)
	st.databases[s.Database] = st.databases[s.Database].plus(databaseLoad{calls: 1, total: took})
	for _, sh := range s.Shards {
		st.shards[sh]++
	}
	if s.Errno != 0 {
		st.errors++
	}
	st.mu.Unlock()
	observer.Observe(took.Seconds())
	if s.Errno != 0 {
		r.errors.WithLabelValues(s.label(), s.Cause.String()).Inc()
	}
	if r.cfg.SlowTime > 0 && took >= r.cfg.SlowTime {
		r.slow.add(r.cfg.Log, s, took, time.Unix(0, at))
	}
}

// AddFetched counts rows that a client has fetched from the cursor of a recorded statement. If the
// open batch has no call of the digest, the history gets them with its next call.
func (r *Recorder) AddFetched(shape *Shape, user, database string, rows uint64) {
	st := &r.stripes[shape.ID%stripes]
	st.mu.Lock()
	defer st.mu.Unlock()
	if e := st.entries[key{shape.ID, user, database}]; e != nil { // it may have been evicted
		e.recent.returned += rows
	}
}

// insert adds an entry to a locked stripe. A full stripe evicts a digest that took little time or
// has not run for long, so that a stream of unique statements does not displace the expensive ones.
func (r *Recorder) insert(st *stripe, k key, at int64) *entry {
	if len(st.entries) >= r.cfg.MaxDigests/stripes {
		var victim key
		lowest, seen := 0.0, 0
		for candidate, e := range st.entries { // in random order
			idle := time.Duration(max(at-e.last, 0))
			total := e.earlier.total + e.recent.total
			if weight := total.Seconds() / (1 + idle.Minutes()); seen == 0 || weight < lowest {
				victim, lowest = candidate, weight
			}
			seen++
			if seen == evictionSample {
				break
			}
		}
		lost := &st.entries[victim].recent
		st.evictedLoad = st.evictedLoad.plus(databaseLoad{calls: lost.calls, total: lost.total})
		delete(st.entries, victim)
		st.evicted++
	}
	e := new(entry)
	st.entries[k] = e
	return e
}

func (e *entry) add(s *Statement, took time.Duration, at int64) {
	// A statement that failed before it had a plan says nothing about the digest's type.
	if s.Type != plan.NoPlan {
		e.typ = s.Type
	}
	e.last = at
	t := &e.recent
	if t.calls == 0 {
		t.first = at
	}
	t.typ = e.typ
	t.last = at
	t.calls++
	t.returned += s.Returned
	t.affected += s.Affected
	t.shards += uint64(len(s.Shards))
	t.total += took
	t.longest = max(t.longest, took)
	t.latency.Add(took)
	number := at / int64(time.Minute)
	m := &e.minutes[uint64(number)%insight.HistoryMinutes]
	// The history is a ring, and this slot still has an earlier minute.
	if m.number != number {
		*m = minute{number: number}
	}
	m.calls++
	m.total, m.longest = m.total+took, max(m.longest, took)
	if s.Errno != 0 {
		t.errors++
		m.errors++
		t.errno = s.Errno
	}
}

// label returns the value of the label keyspace.
func (s *Statement) label() string { return validText(cmp.Or(s.Keyspace, s.Database)) }
