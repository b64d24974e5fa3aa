package gather

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
)

// Limits bounds the work of gathering.
type Limits struct {
	Rows, Bytes int           // loaded by one statement, over all its tables; 0 means no limit
	Concurrency int           // statements that gather at once
	Wait        time.Duration // how long a statement waits for its turn
}

// Manager holds what all statements of a gateway share: the limits, the cached column types and
// the metrics. It is safe for concurrent use.
type Manager struct {
	limits Limits
	slots  *slots
	turn   atomic.Uint32

	running              prometheus.Gauge
	rows, bytes, refused prometheus.Counter
	seconds              prometheus.Histogram

	mu      sync.Mutex
	types   map[[sha256.Size]byte][]Column
	columns int // in types
}

// NewManager creates a Manager and registers its metrics.
func NewManager(limits Limits, reg prometheus.Registerer) *Manager {
	m := &Manager{
		limits: limits, slots: newSlots(limits.Concurrency),
		types: map[[sha256.Size]byte][]Column{},
		running: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "pelorus_gateway_gather_running", Help: "Statements that are gathering rows now.",
		}),
		rows: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_gather_rows_total", Help: "Rows loaded into temporary tables.",
		}),
		bytes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_gather_bytes_total", Help: "Bytes of values loaded into temporary tables.",
		}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_gather_refused_total", Help: "Statements that exceeded a gather limit.",
		}),
		seconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pelorus_gateway_gather_seconds", Help: "Duration of statements that gathered rows.",
			Buckets: prometheus.ExponentialBuckets(0.001, 4, 9),
		}),
	}
	reg.MustRegister(m.running, m.rows, m.bytes, m.refused, m.seconds)
	return m
}

// Pick returns a number below n, in rotation. It spreads workspaces over servers.
func (m *Manager) Pick(n int) int { return int(m.turn.Add(1) % uint32(n)) }

// Waiting returns the number of statements that wait for their turn.
func (m *Manager) Waiting() int { return m.slots.waiting() }

// Quota counts what one statement has gathered. It is safe for concurrent use.
type Quota struct {
	// SpareDisk, unless it is nil, returns the bytes that the server's disk can still take. It must
	// be set before the first call of Add.
	SpareDisk func() (bytes uint64, known bool)

	exceeded      atomic.Bool
	nextDiskCheck atomic.Int64 // the size on disk at which SpareDisk is due again
	m             *Manager
	began         time.Time
	flow          overload.Flow
	hasSlot       bool
	rows, bytes   atomic.Int64
}

// Admit waits for a statement's turn, or fails with errcode.GatherBusy or ErrShed. A statement
// whose session holds connections does not wait, because running statements may need those
// connections or wait for their locks. The user's share of the pools bounds such sessions.
func (m *Manager) Admit(ctx context.Context, statement *overload.Statement, holdsConns bool) (*Quota, error) {
	if !holdsConns {
		if err := m.slots.acquire(ctx, statement, m.limits.Wait); err != nil {
			if ctx.Err() == nil {
				m.refused.Inc()
			}
			return nil, err
		}
	}
	m.running.Inc()
	return &Quota{m: m, began: time.Now(), flow: statement.Flow, hasSlot: !holdsConns}, nil
}

const (
	// rowOverhead estimates what InnoDB adds to a row, with its number and an index entry.
	rowOverhead = 64
	// A statement may always store uncheckedBytes, so that a nearly full disk fails no ordinary
	// query. Beyond that, the disk is checked after each diskCheckBytes.
	uncheckedBytes = 64 << 20
	diskCheckBytes = 1 << 20
	// unknownDiskBytes is the limit on a server whose disk no agent can measure.
	unknownDiskBytes = 2 << 30
)

// Add counts rows and their bytes. It fails with errcode.GatherLimit.
func (q *Quota) Add(rows, bytes int64) error {
	q.rows.Add(rows)
	q.bytes.Add(bytes)
	return q.Check(0, 0)
}

// Check is like Add, but counts nothing.
func (q *Quota) Check(rows, bytes int64) error {
	err := q.checkTotals(q.rows.Load()+rows, q.bytes.Load()+bytes)
	if err != nil {
		q.exceeded.Store(true)
	}
	return err
}

func (q *Quota) checkTotals(rows, bytes int64) error {
	limits := &q.m.limits
	stored := bytes + rows*rowOverhead
	switch {
	case limits.Rows > 0 && rows > int64(limits.Rows):
		return errcode.New(errcode.GatherLimit, limits.Rows, "rows", "--gather-rows")
	case limits.Bytes > 0 && bytes > int64(limits.Bytes):
		return errcode.New(errcode.GatherLimit, limits.Bytes, "bytes", "--gather-bytes")
	case stored <= max(uncheckedBytes, q.nextDiskCheck.Load()):
		return nil
	}
	var spare uint64
	known := false
	if q.SpareDisk != nil {
		spare, known = q.SpareDisk()
	}
	// The tables must not outgrow the space that is still spare. That leaves the final query as
	// much again for sorting, and protects the disk even if its agent has stopped reporting.
	if known && uint64(stored) > spare {
		return errcode.New(errcode.GatherLimit, max(spare, uncheckedBytes), "bytes", "the server's spare disk space")
	}
	if !known && limits.Bytes == 0 && stored > unknownDiskBytes {
		return errcode.New(errcode.GatherLimit, unknownDiskBytes, "bytes",
			"the server's disk space is unknown; set --gather-bytes")
	}
	q.nextDiskCheck.Store(stored + diskCheckBytes)
	return nil
}

// Release ends the statement's turn. It must be called once.
func (q *Quota) Release() {
	m := q.m
	if q.hasSlot {
		m.slots.release(q.flow)
	}
	// The refusal is counted here and not in Add, which fails once for each source.
	if q.exceeded.Load() {
		m.refused.Inc()
	}
	m.running.Dec()
	m.rows.Add(float64(q.rows.Load()))
	m.bytes.Add(float64(q.bytes.Load()))
	m.seconds.Observe(time.Since(q.began).Seconds())
}

// maxCachedColumns limits the type cache to about 10 MB. A full cache is cleared.
const maxCachedColumns = 40_000

// Types returns the cached result of describe. key must include everything that the types depend
// on. The caller may modify the returned slice.
func (m *Manager) Types(key []byte, describe func() ([]Column, error)) ([]Column, error) {
	sum := sha256.Sum256(key) // the key contains a query, which can be large
	m.mu.Lock()
	columns, ok := m.types[sum]
	m.mu.Unlock()
	if ok {
		return slices.Clone(columns), nil
	}
	// The lock is not held over the round trips. Two statements may then describe the same query.
	columns, err := describe()
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.columns += len(columns)
	// Clearing needs no bookkeeping, and the queries in use refill the cache at once.
	if m.columns > maxCachedColumns {
		clear(m.types)
		m.columns = len(columns)
	}
	m.types[sum] = slices.Clone(columns)
	return columns, nil
}
