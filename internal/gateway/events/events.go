// Package events runs the scheduled events that no single shard can.
//
// The servers still do the scheduling. Each gateway polls the primaries for the executions that
// they have queued, and runs those that it can claim. See docs/design/scheduled-events.md.
package events

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// busyInterval is the time between polls of a server that has had executions within busyPeriod.
	// A poll takes one execution of each event, so it must be more frequent than any event.
	busyInterval, busyPeriod = 250 * time.Millisecond, time.Minute
	// interval applies to the other servers that have events which may need gateways.
	interval = time.Second
	// restInterval applies to the rest. An event stays inert after the reason for that has gone.
	restInterval  = 30 * time.Second
	pruneInterval = 10 * time.Minute
	pollTimeout   = 30 * time.Second

	// These limit the running executions of a gateway. Further ones stay in the queue.
	maxOfEvent, maxOfDefiner, maxInAll = 8, 64, 512
)

// Config configures Run.
type Config struct {
	Targets *discovery.Watcher
	// HasEvents reports whether a database is known to have any. Gateways run no others.
	HasEvents func(database string) bool
	// Execute runs the body of an event in a database, which has the name for clients. Its error is
	// logged, and so must have no row values.
	Execute func(database string, e *eventqueue.Execution) error
	Log     *slog.Logger
}

// Run claims executions until ctx is done, and returns when those have ended.
func Run(ctx context.Context, cfg Config) {
	r := &runner{cfg: cfg, polls: map[*pool.Pool]*schedule{}, running: map[string]int{}}
	defer r.tasks.Wait()
	var snap *discovery.Snapshot
	var homes map[*pool.Pool]*home
	for retry.Tick(ctx, busyInterval) == nil {
		if current := cfg.Targets.Current(); current != snap {
			snap = current
			homes = homesOf(snap)
		}
		r.startPolls(ctx, homes)
	}
}

// home is a primary that has the events of some databases.
type home struct {
	// databases maps their names on the server to those for clients.
	databases map[string]string
	// mayQueue has the clients' names of those whose events may need gateways.
	mayQueue []string
}

func homesOf(snap *discovery.Snapshot) map[*pool.Pool]*home {
	if snap.VSchema == nil {
		return nil
	}
	all := snap.VSchema.Databases()
	needsGateways := map[string]bool{}
	for _, db := range all {
		needsGateways[db.Keyspace] = needsGateways[db.Keyspace] || constraint.Applies(db)
	}
	homes := map[*pool.Pool]*home{}
	for _, db := range all {
		served := snap.Databases[db.Name]
		server := homePrimary(served, db)
		if server == nil || server.IsExternal() {
			continue
		}
		if homes[server] == nil {
			homes[server] = &home{databases: map[string]string{}}
		}
		homes[server].databases[served.DBName] = db.Name
		if hasOtherKeyspace := len(needsGateways) > 1; hasOtherKeyspace || needsGateways[db.Keyspace] {
			homes[server].mayQueue = append(homes[server].mayQueue, db.Name)
		}
	}
	return homes
}

// homePrimary returns the pool of the primary of a database's home, or nil. served may be nil.
func homePrimary(served *discovery.Database, db *vschema.Database) *pool.Pool {
	if served == nil {
		return nil
	}
	for _, shard := range served.Shards {
		isHome := len(served.Shards) == 1 || shard.Range.Contains(db.Home)
		if isHome && shard.Primary != nil {
			return shard.Primary.Pool
		}
	}
	return nil
}

type runner struct {
	cfg   Config
	tasks sync.WaitGroup
	polls map[*pool.Pool]*schedule

	mu sync.Mutex
	// running counts the executions by the names of their limits.
	running map[string]int
}

// schedule says when to poll one server. Only the holder of polling may use its other fields.
type schedule struct {
	polling                     sync.Mutex
	polledAt, foundAt, prunedAt time.Time
	failures                    int
}

// startPolls polls each server that is due in a goroutine of its own, so that one which hangs does
// not delay the others.
func (r *runner) startPolls(ctx context.Context, homes map[*pool.Pool]*home) {
	maps.DeleteFunc(r.polls, func(server *pool.Pool, _ *schedule) bool { return homes[server] == nil })
	now := time.Now()
	for server, h := range homes {
		s := r.polls[server]
		if s == nil {
			s = &schedule{polledAt: now, prunedAt: now}
			r.polls[server] = s
		}
		if !s.polling.TryLock() {
			continue
		}
		if !r.isDue(h, s, now) {
			s.polling.Unlock()
			continue
		}
		s.polledAt = now
		r.tasks.Go(func() {
			defer s.polling.Unlock()
			r.noteOutcome(server, s, r.poll(ctx, server, h, s))
		})
	}
}

// isDue reports whether to poll a home. Frequent polls keep a connection open to it, from every
// gateway.
func (r *runner) isDue(h *home, s *schedule, now time.Time) bool {
	waited := now.Sub(s.polledAt) + busyInterval/2 // a tick can be a little early
	if now.Sub(s.foundAt) < busyPeriod || waited > restInterval {
		return true
	}
	return waited > interval && slices.ContainsFunc(h.mayQueue, r.cfg.HasEvents)
}

// noteOutcome logs a failure of polls once. A few are normal during a failover.
func (r *runner) noteOutcome(server *pool.Pool, s *schedule, err error) {
	const tolerated = 30
	if err == nil {
		s.failures = 0
		return
	}
	s.failures++
	if s.failures == tolerated {
		r.cfg.Log.Warn("event_queue_unavailable", "server", server.Addr(), "error", err)
	}
}

// poll starts one execution of each event in a server's queue.
func (r *runner) poll(ctx context.Context, server *pool.Pool, h *home, s *schedule) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	// The sessions' connections may all be busy.
	c, err := server.Acquire(ctx, pool.Request{Use: pool.Overflow})
	if err != nil {
		return err
	}
	defer c.Release()
	entries, err := eventqueue.Pending(ctx, c.Conn)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		database := h.databases[entry.DBName]
		if database == "" || ctx.Err() != nil {
			continue
		}
		s.foundAt = time.Now()
		err = cmp.Or(r.start(ctx, c, database, entry), err)
	}
	if err != nil || time.Since(s.prunedAt) < pruneInterval {
		return err
	}
	s.prunedAt = time.Now()
	return eventqueue.Prune(ctx, c.Conn)
}

// start claims an execution and runs it in a new goroutine, unless that would exceed a limit.
func (r *runner) start(ctx context.Context, c *pool.Conn, database string, entry eventqueue.Entry) error {
	release := r.reserve(map[string]int{
		"event " + entry.ID + database: maxOfEvent, "definer " + entry.Definer: maxOfDefiner, "all": maxInAll,
	})
	if release == nil {
		return nil
	}
	// A shutdown must not interrupt the claim, which might then be committed and never run.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pollTimeout)
	defer cancel()
	execution, err := eventqueue.Claim(ctx, c.Conn, entry)
	if execution == nil {
		release()
		return err
	}
	r.tasks.Go(func() {
		defer release()
		if err := r.cfg.Execute(database, execution); err != nil {
			r.cfg.Log.Warn("event_failed", "database", database, "name", execution.Event.Name, "error", err)
		}
	})
	return nil
}

// reserve counts an execution against some named limits. It returns nil if one has been reached.
func (r *runner) reserve(limits map[string]int) (release func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, limit := range limits {
		if r.running[name] >= limit {
			return nil
		}
	}
	for name := range limits {
		r.running[name]++
	}
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		for name := range limits {
			r.running[name]--
			if r.running[name] == 0 {
				delete(r.running, name)
			}
		}
	}
}
