// Package fitness detects whether a server's data may differ from the rest of its shard, which
// makes it unfit for promotion. It also decides when an unfit replica withholds semi-sync ACKs.
//
// Removing a replication filter does not restore the rows that it skipped. The package therefore
// keeps a divergence record in a file until the data is replaced or is known to match.
package fitness

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Monitor tracks the fitness of one server. Load and Flush must not overlap. The other methods are
// safe for concurrent use and do no disk I/O.
type Monitor struct {
	db   *dba.DB
	path string
	// binlog caches the binlog status, whose filters change only at a restart.
	binlog atomic.Pointer[dba.Result]

	mu sync.Mutex
	// divergence is the record in effect, and stored is the one on disk.
	divergence, stored string
	// observedAt is when a cause of divergence was last seen, or when the record was loaded.
	observedAt time.Time
}

// New returns a Monitor that keeps its record in dir. For a managed server, pass the data
// directory: a clone then discards the record, and the rollback of a clone restores it.
func New(db *dba.DB, dir string) *Monitor {
	return &Monitor{db: db, path: filepath.Join(dir, "pelorus-divergence")}
}

// Invalidate discards cached startup options. Call it when the server may have restarted.
func (m *Monitor) Invalidate() { m.binlog.Store(nil) }

// Load reads the record. Call it whenever the data directory may have been replaced. It keeps a
// change that has not been flushed.
func (m *Monitor) Load() error {
	b, err := os.ReadFile(m.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the divergence record: %w", err)
	}
	text := strings.ToValidUTF8(string(b), "?")
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.divergence == m.stored {
		m.divergence = text
	}
	m.stored, m.observedAt = text, time.Now()
	return nil
}

// Flush writes the record to disk if it has changed.
func (m *Monitor) Flush() error {
	m.mu.Lock()
	text, stored := m.divergence, m.stored
	m.mu.Unlock()
	if text == stored {
		return nil
	}
	// If the directory is gone, so is the data that the record describes.
	if err := atomicfile.Write(m.path, []byte(text), 0o640); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("write the divergence record: %w", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stored = text
	return nil
}

// Mark records why the data may differ, and reports whether the record is new. An existing record
// keeps its reason.
func (m *Monitor) Mark(reason string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.observedAt = time.Now()
	if m.divergence != "" {
		return false
	}
	m.divergence = reason
	return true
}

// Clear removes the record and returns true, unless a cause of divergence was seen after since.
func (m *Monitor) Clear(since time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.observedAt.Before(since) {
		m.divergence = ""
	}
	return m.divergence == ""
}

// Rows holds results that the caller of Check has just read. Check reads those that are nil.
type Rows struct {
	// Variables is a row with Columns and read_only.
	Variables map[string]string
	// Replica is the result of the replica status query.
	Replica *dba.Result
}

// Check reads the server's settings and returns a status with Settings and Divergence set. marked
// is true if this call created the record, which the caller should then flush.
func (m *Monitor) Check(
	ctx context.Context, fl *flavor.Flavor, rows Rows,
) (s *tabletv1.FitnessStatus, marked bool, err error) {
	o, err := m.observe(ctx, fl, rows)
	if err != nil {
		return nil, false, fmt.Errorf("read the replication settings: %w", err)
	}
	settings, divergence := o.assess(fl)
	marked = divergence != "" && m.Mark(divergence)
	m.mu.Lock()
	defer m.mu.Unlock()
	return &tabletv1.FitnessStatus{Settings: &settings, Divergence: new(m.divergence)}, marked, nil
}

func (m *Monitor) observe(ctx context.Context, fl *flavor.Flavor, rows Rows) (o observation, err error) {
	o.variables = rows.Variables
	if o.variables == nil {
		res, err := m.db.Query(ctx, "SELECT "+Columns(fl)+", @@GLOBAL.read_only AS read_only")
		if err != nil {
			return o, err
		}
		o.variables = firstRow(res)
	}
	res := rows.Replica
	if res == nil {
		if res, err = m.db.Query(ctx, fl.ReplicaStatusQuery()); err != nil {
			return o, err
		}
	}
	for i := range res.Rows {
		o.channels = append(o.channels, res.Map(i))
	}
	// The binlog status needs a lock that commits can hold while they wait for an ACK.
	writable := o.variables["read_only"] == "0" || o.variables["read_only"] == "OFF"
	if res = m.binlog.Load(); res == nil && !writable {
		if res, err = m.db.Query(ctx, fl.BinlogStatusQuery()); err != nil {
			return o, err
		}
		m.binlog.Store(res)
	}
	o.binlog = firstRow(res)
	return o, nil
}

func firstRow(res *dba.Result) map[string]string {
	if res == nil || len(res.Rows) == 0 {
		return nil
	}
	return res.Map(0)
}
