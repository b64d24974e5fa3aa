// Package schemawatch watches the schema on a primary and announces its version, so that gateways
// need not poll the server. See docs/design/schema-catalog.md.
package schemawatch

import (
	"context"
	"encoding/binary"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	checkInterval = 500 * time.Millisecond
	// blindTimeout is how long the version stays valid while the server cannot be checked.
	blindTimeout = 5 * time.Second
	// behindAfter is how long a change may wait or take to read before gateways are told so.
	behindAfter = 2 * time.Second

	// An update adds costFactor times its duration to a backlog, which shrinks in real time.
	// Updates wait while it exceeds restBacklog, and so use at most a tenth of one server
	// connection.
	costFactor  = 10
	restBacklog = 20 * time.Second
	maxBacklog  = time.Minute

	// spacingPerShard times the number of shards is the least time between two announcements of an
	// agent. A keyspace thus writes 200 a second under continuous DDL, up to 1,000 shards.
	// maxSpacing and behindAfter together must stay below bus.VersionDelay.
	spacingPerShard = 5 * time.Millisecond
	maxSpacing      = 5 * time.Second
	// baselineSpacing applies instead if the schema is the same, as after DDL in another database.
	baselineSpacing = 10 * time.Second
)

// Server is what the agent knows about its server without a statement.
type Server struct {
	// Primary is true if the server is its shard's primary, and its version may be announced.
	Primary    bool
	Responding bool
	MariaDB    bool
	Database   string
	// Counters are from the agent's last status, or nil.
	Counters *shardschema.Counters
}

// Config configures Run.
type Config struct {
	DB *dba.DB
	// Local is true if the server's files are on this host.
	Local                  bool
	Topo                   *topo.Topo
	Keyspace, Shard, Alias string
	// Server is called twice a second.
	Server func() Server
	Log    *slog.Logger
}

// watcher connects the goroutine that reads the server with the one that writes to etcd. A read can
// take minutes, during which the lease must be renewed.
type watcher struct {
	Config
	updated chan struct{}

	mu    sync.Mutex
	state state
}

// state is what is known about the schema. The zero value stands for a server that is not watched.
type state struct {
	summary  *shardschema.Summary
	baseline shardschema.Baseline
	// checkedAt is the time of the last check that found no error.
	checkedAt time.Time
	// outdatedSince is when a change was noticed that summary lacks, or zero.
	outdatedSince time.Time
	// reading is true during an update, unless the previous attempt has failed.
	reading bool
}

// version returns what to announce, or false if gateways must watch the server themselves.
func (s state) version(now time.Time) (_ bus.SchemaVersion, ok bool) {
	watching := s.reading || now.Sub(s.checkedAt) < blindTimeout
	behind := !s.outdatedSince.IsZero() && now.Sub(s.outdatedSince) > behindAfter
	v := bus.SchemaVersion{Summary: s.summary, Baseline: s.baseline, Behind: behind}
	return v, watching && (s.summary != nil || behind)
}

// Run announces the schema's version for as long as the server is the primary, until ctx is done.
func Run(ctx context.Context, cfg Config) {
	w := &watcher{Config: cfg, updated: make(chan struct{}, 1)}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.announce(ctx) })
	for retry.Tick(ctx, checkInterval) == nil {
		if server := w.Server(); server.Primary && server.Responding {
			w.watch(ctx, server)
			w.change(func(s *state) { *s = state{} })
		}
	}
}

func (w *watcher) change(f func(*state)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.state)
}

// watch follows the schema until the server is no longer the primary of the same database.
func (w *watcher) watch(ctx context.Context, server Server) {
	f := &follower{
		db: w.DB, database: server.Database, mariaDB: server.MariaDB, log: w.Log,
		lastLogged: map[uint32]shardschema.Changes{},
	}
	backoff := retry.Backoff{Min: checkInterval, Max: 10 * time.Second}
	var backlogUntil time.Time
	failures := 0
	for server.Primary && server.Database == f.database {
		pause := retry.UntilTick(checkInterval)
		if !server.Responding {
			f.observed = nil // it may come back with other settings and the same counters
		} else if err := w.check(ctx, f, server, &backlogUntil, failures > 0); err != nil {
			failures++
			pause = backoff.Delay(failures)
			// A table that is dropped during a read causes a single failure.
			if failures == 3 && ctx.Err() == nil {
				w.Log.Warn("cannot read the schema; gateways poll the server meanwhile", "error", err)
			}
		} else {
			failures = 0
		}
		if retry.Sleep(ctx, pause) != nil {
			return
		}
		server = w.Server()
	}
}

// check updates the state if the schema has changed.
func (w *watcher) check(ctx context.Context, f *follower, server Server, backlogUntil *time.Time, failing bool) error {
	if w.Local && f.binlog == nil {
		locating, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		index, err := binlogs.Locate(locating, w.DB)
		if err != nil {
			return err
		}
		f.binlog = &binlogTail{index: index}
	}
	outdated, err := f.needsUpdate(ctx, server.Counters, time.Now())
	if err != nil {
		return err
	}
	began := time.Now()
	mustRest := backlogUntil.Sub(began) > restBacklog
	w.change(func(s *state) {
		if !failing {
			s.checkedAt = began
		}
		if !outdated {
			s.outdatedSince = time.Time{}
		} else if s.outdatedSince.IsZero() {
			s.outdatedSince = began
		}
		s.reading = outdated && !mustRest && !failing
	})
	if !outdated || mustRest {
		return nil
	}

	before := f.schema
	if err := f.update(ctx); err != nil {
		w.change(func(s *state) { s.reading = false })
		return err
	}
	backlog := max(time.Until(*backlogUntil), 0) + costFactor*time.Since(began)
	*backlogUntil = time.Now().Add(min(backlog, maxBacklog))
	w.change(func(s *state) {
		summary := s.summary
		if summary == nil || f.schema != before {
			summary = f.schema.Summary()
		}
		*s = state{summary: summary, baseline: f.baseline, checkedAt: time.Now()}
	})
	select {
	case w.updated <- struct{}{}:
	default:
	}
	return nil
}

// announce keeps the version in etcd equal to the state until ctx is done.
func (w *watcher) announce(ctx context.Context) {
	publisher := &bus.VersionPublisher{Topo: w.Topo, Keyspace: w.Keyspace, Alias: w.Alias}
	// Gateways then take over at once, and not when the lease expires.
	defer publisher.Withdraw(context.WithoutCancel(ctx))
	spacing := spacingOf(w.Shard)
	var published *bus.SchemaVersion
	var publishedAt time.Time
	for failing := false; ; {
		select {
		case <-w.updated:
		case <-retry.NextTick(checkInterval):
		case <-ctx.Done():
			return
		}
		w.mu.Lock()
		v, ok := w.state.version(time.Now())
		w.mu.Unlock()

		var err error
		switch {
		case !ok:
			publisher.Withdraw(ctx)
			published = nil
		case published == nil || isDue(*published, v, time.Since(publishedAt), spacing):
			err = publisher.Publish(ctx, v)
			published = &v
			publishedAt = time.Now()
		default:
			err = publisher.Renew(ctx)
		}
		if err != nil {
			published = nil
			if !failing && ctx.Err() == nil {
				w.Log.Info("cannot announce the schema version; gateways poll the server meanwhile", "error", err)
			}
			_ = retry.Sleep(ctx, max(spacing, 2*time.Second)) // the loop checks ctx
		}
		failing = err != nil
	}
}

// isDue reports whether next must replace a version that was published age ago.
func isDue(published, next bus.SchemaVersion, age, spacing time.Duration) bool {
	fingerprint := func(v bus.SchemaVersion) uint64 {
		if v.Summary == nil {
			return 0
		}
		return v.Summary.Fingerprint
	}
	if fingerprint(published) != fingerprint(next) || published.Behind != next.Behind {
		return age >= spacing
	}
	// From an outdated baseline, a gateway that takes over would read the whole schema. Created
	// tables only make it list them, and MySQL counts every temporary one.
	a, b := published.Baseline, next.Baseline
	baselineMoved := a.Started != b.Started || a.Finished.Alters != b.Finished.Alters
	return baselineMoved && age >= baselineSpacing
}

// spacingOf returns the least time between two announcements for a shard. The width of its key
// range tells how many shards the keyspace has, which the agent does not otherwise know.
func spacingOf(shard string) time.Duration {
	fraction := func(bound []byte) float64 {
		var padded [8]byte
		copy(padded[:], bound)
		return math.Ldexp(float64(binary.BigEndian.Uint64(padded[:])), -64)
	}
	start, end, _ := topo.ShardBounds(shard) // an invalid name counts as the whole range
	width := 1 - fraction(start)
	if len(end) > 0 {
		width = fraction(end) - fraction(start)
	}
	return time.Duration(min(float64(spacingPerShard)/width, float64(maxSpacing)))
}
