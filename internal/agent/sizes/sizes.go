// Package sizes estimates the sizes of a shard's databases. A server opens every table for that,
// which takes too long for one request if it has thousands of databases. So a request starts a
// sweep in the background, and gets the latest results. Without requests, nothing is measured.
package sizes

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// sweepWait is how long a request waits for the sweep, which is enough for a few databases.
	sweepWait = time.Second
	// A sweep is followed by costFactor times its duration without one.
	costFactor   = 10
	queryTimeout = time.Minute
	// maxAge is how long a measurement is reported. An older one may be from before the server's
	// time as a replica.
	maxAge = time.Hour
)

// Meter measures one server. It is safe for concurrent use.
type Meter struct {
	db  *dba.DB
	log *slog.Logger
	// sweeps has a receiver unless Run is measuring or pausing.
	sweeps chan sweep

	mu       sync.Mutex
	measured map[key]measurement
}

// key distinguishes a database from a dropped one with the same name.
type key struct {
	name string
	id   uint64
}

func keyOf(d *topo.Database) key { return key{d.Name, d.Record.GetId()} }

type measurement struct {
	at   time.Time
	size *tabletv1.DatabaseSize
}

type sweep struct {
	databases []*topo.Database
	done      chan struct{}
}

// New creates a Meter. The caller must call Run.
func New(db *dba.DB, log *slog.Logger) *Meter {
	return &Meter{db: db, log: log, sweeps: make(chan sweep), measured: map[key]measurement{}}
}

// Get returns an element for each of the databases. The caller must not modify them.
func (m *Meter) Get(ctx context.Context, databases []*topo.Database) []*tabletv1.DatabaseSize {
	s := sweep{databases: databases, done: make(chan struct{})}
	select {
	case m.sweeps <- s:
		select {
		case <-s.done:
		case <-time.After(sweepWait):
		case <-ctx.Done():
		}
	default:
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	sizes := make([]*tabletv1.DatabaseSize, len(databases))
	for i, d := range databases {
		sizes[i] = &tabletv1.DatabaseSize{Name: &d.Name}
		if last := m.measured[keyOf(d)]; time.Since(last.at) < maxAge {
			sizes[i] = last.size
		}
	}
	return sizes
}

// Run makes the sweeps until ctx is done.
func (m *Meter) Run(ctx context.Context) {
	for {
		select {
		case s := <-m.sweeps:
			began := time.Now()
			if err := m.sweep(ctx, s.databases); err != nil && ctx.Err() == nil {
				m.log.Info("cannot measure the databases", "error", err)
			}
			close(s.done)
			_ = retry.Sleep(ctx, min(costFactor*time.Since(began), maxAge/2)) // the loop checks ctx
		case <-ctx.Done():
			return
		}
	}
}

func (m *Meter) sweep(ctx context.Context, databases []*topo.Database) error {
	m.mu.Lock()
	maps.DeleteFunc(m.measured, func(_ key, last measurement) bool { return time.Since(last.at) >= maxAge })
	m.mu.Unlock()
	return m.db.Session(ctx, func(c *dba.Conn) error {
		// It also turns off MySQL's statistics cache, whose values can be a day old.
		if err := c.Exec(ctx, shardschema.SessionSQL); err != nil {
			return err
		}
		for _, d := range databases {
			size, err := measure(ctx, c, d)
			if err != nil {
				return fmt.Errorf("database %s: %w", d.Name, err)
			}
			m.mu.Lock()
			m.measured[keyOf(d)] = measurement{at: time.Now(), size: size}
			m.mu.Unlock()
		}
		return nil
	})
}

func measure(ctx context.Context, c *dba.Conn, d *topo.Database) (*tabletv1.DatabaseSize, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	r, err := c.Query(ctx, "SELECT SUM(data_length + index_length), SUM(table_rows), COUNT(*) "+
		"FROM information_schema.tables WHERE table_schema = "+value.String(d.DBName)+
		" AND table_type <> 'VIEW' AND NOT "+flavor.HasPrefixSQL("table_name", reserved.HelperTablePrefix)+
		" AND NOT "+flavor.HasPrefixSQL("table_name", reserved.IndexTablePrefix), 1)
	if err != nil {
		return nil, err
	}
	number := func(column int) uint64 {
		n, _ := strconv.ParseUint(r.Text(0, column), 10, 64) // the sum of no tables is NULL
		return n
	}
	return &tabletv1.DatabaseSize{
		Name: &d.Name, DataBytes: new(number(0)), RowsEstimate: new(number(1)), Tables: new(uint32(number(2))),
	}, nil
}
