// Package schemawatch watches the schemas on a primary and announces their versions, so that
// gateways need not poll the server. See docs/design/schema-catalog.md.
package schemawatch

import (
	"context"
	"encoding/binary"
	"log/slog"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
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

	// spacingPerShard times the number of shards is the least time between two announcements of an
	// agent. A keyspace thus writes 200 a second under continuous DDL, up to 1,000 shards.
	// maxSpacing and behindAfter together must stay below bus.VersionDelay.
	spacingPerShard = 5 * time.Millisecond
	maxSpacing      = 5 * time.Second
	// baselineSpacing applies instead if the schemas are the same, as after a statement that
	// failed.
	baselineSpacing = 10 * time.Second
)

// Server is what the agent knows about its server without a statement.
type Server struct {
	// Primary is true if the server is its shard's primary, and its version may be announced.
	Primary    bool
	Responding bool
	MariaDB    bool
	// Database is the name of the keyspace's first database on the server.
	Database string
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

// state is what is known about the schemas. The zero value stands for a server that is not watched.
type state struct {
	databases []databaseState
	baseline  shardschema.Baseline
	// checkedAt is the time of the last check that found no error.
	checkedAt time.Time
	// readingSince is when the running reads began, unless the previous attempt has failed.
	readingSince time.Time
}

type databaseState struct {
	name string
	progress
}

// versions returns what to announce, or nil if gateways must watch the server themselves.
func (s state) versions(now time.Time) *bus.SchemaVersions {
	isLong := func(since time.Time) bool { return !since.IsZero() && now.Sub(since) > behindAfter }
	if s.readingSince.IsZero() && now.Sub(s.checkedAt) >= blindTimeout {
		return nil
	}
	v := &bus.SchemaVersions{
		Databases: make(map[string]*bus.SchemaVersion, len(s.databases)), Baseline: s.baseline,
		Behind: isLong(s.readingSince),
	}
	for _, d := range s.databases {
		switch {
		case d.isUnknown(now):
			v.Databases[d.name] = nil
		case d.summary != nil:
			v.Databases[d.name] = &bus.SchemaVersion{Summary: d.summary, Behind: isLong(d.outdatedSince)}
		}
	}
	// A short first read is not worth a write of its own.
	if len(v.Databases) == 0 && !v.Behind {
		return nil
	}
	return v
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

// watch follows the schemas until the server is no longer the primary with the same first database.
func (w *watcher) watch(ctx context.Context, server Server) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	databases := w.Topo.WatchDatabases(ctx, w.Keyspace)
	f := newFollower(w.DB, server.Database, server.MariaDB, w.Log)
	backoff := retry.Backoff{Min: checkInterval, Max: 10 * time.Second}
	failures := 0
	for server.Primary && server.Database == f.first {
		select {
		case all := <-databases:
			f.setDatabases(secondaryNames(all, w.Shard))
		default:
		}
		pause := retry.UntilTick(checkInterval)
		if !server.Responding {
			f.observed = nil // it may come back with other settings and the same counters
		} else if err := w.check(ctx, f, server, failures > 0); err != nil {
			failures++
			pause = backoff.Delay(failures)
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

// secondaryNames returns the names on the server of a shard's databases other than the first. An
// adopted server may have more, which are none of the agent's concern.
func secondaryNames(databases map[string]*topo.Database, shard string) (names []string) {
	for _, d := range databases {
		if d.IsCreatedOn(shard) {
			names = append(names, d.DBName)
		}
	}
	return names
}

// check updates the state with the schemas that have changed.
func (w *watcher) check(ctx context.Context, f *follower, server Server, failing bool) error {
	if w.Local && f.binlog == nil {
		locating, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		index, err := binlogs.Locate(locating, w.DB)
		if err != nil {
			return err
		}
		f.binlog = &binlogTail{index: index}
	}
	if err := f.notice(ctx, server.Counters, time.Now()); err != nil {
		return err
	}
	now := time.Now()
	next := state{checkedAt: now}
	if due := f.due(now); len(due) > 0 {
		next.databases, next.baseline = f.states(now)
		next.readingSince = now
		// Reads that keep failing must let the versions lapse.
		if !failing {
			w.change(func(s *state) { *s = next })
		}
		if err := f.read(ctx, due); err != nil {
			w.change(func(s *state) { s.readingSince = time.Time{} })
			return err
		}
		defer w.wakeUp()
		next = state{checkedAt: time.Now()}
	}
	next.databases, next.baseline = f.states(next.checkedAt)
	w.change(func(s *state) { *s = next })
	return nil
}

func (w *watcher) wakeUp() {
	select {
	case w.updated <- struct{}{}:
	default:
	}
}

// announce keeps the version in etcd equal to the state until ctx is done.
func (w *watcher) announce(ctx context.Context) {
	publisher := &bus.VersionPublisher{Topo: w.Topo, Keyspace: w.Keyspace, Alias: w.Alias}
	// Gateways then take over at once, and not when the lease expires.
	defer publisher.Withdraw(context.WithoutCancel(ctx))
	spacing := spacingOf(w.Shard)
	var published *bus.SchemaVersions
	var publishedAt time.Time
	for failing := false; ; {
		select {
		case <-w.updated:
		case <-retry.NextTick(checkInterval):
		case <-ctx.Done():
			return
		}
		w.mu.Lock()
		v := w.state.versions(time.Now())
		w.mu.Unlock()

		var err error
		switch {
		case v == nil:
			publisher.Withdraw(ctx)
			published = nil
		case published == nil || isDue(published, v, time.Since(publishedAt), spacing):
			err = publisher.Publish(ctx, v)
			published = v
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

// isDue reports whether next must replace the versions that were published age ago.
func isDue(published, next *bus.SchemaVersions, age, spacing time.Duration) bool {
	sameSchemas := maps.EqualFunc(published.Databases, next.Databases, (*bus.SchemaVersion).Equal)
	if !sameSchemas || published.Behind != next.Behind {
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
