// Package databases runs the operations that create and drop databases, on the server of a primary.
// It drops a database only if a decided operation says so, never because a record is missing. See
// docs/design/databases.md.
package databases

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

const (
	// busyInterval is how often the tablet's role is checked while a database has an operation, and
	// idleInterval how often otherwise.
	busyInterval, idleInterval = 100 * time.Millisecond, time.Second
	// maxRunning limits the concurrent drops, and separately all other work. A drop can wait long
	// for a transaction.
	maxRunning = 8
	// abandonedAfter is how long an undecided operation can stay unchanged. It exceeds the time for
	// which a requester waits.
	abandonedAfter = time.Minute
	// etcdTimeout limits reading or writing a record, with the retries after conflicts.
	etcdTimeout, etcdRequests = 30 * time.Second, 10
	// taskTimeout limits one attempt at a phase.
	taskTimeout   = time.Hour
	maxRetryDelay = 5 * time.Second
)

// Config configures Run.
type Config struct {
	Topo *topo.Topo
	// These return a new pool for the DBA account, flavor.OwnerAccount and the stream account.
	// Admin only reads: on MariaDB it could write to a server that has just been fenced.
	Admin, Owner, Stream func() *dba.DB
	// Primary returns the tablet's shard and flavor while it is a writable primary, and otherwise
	// nil.
	Primary func() (*topov1.Shard, *flavor.Flavor)
	// IsGranted reports whether the server's accounts have their grants on the database of the
	// operation with an ID.
	IsGranted func(operation uint64) bool
	// Keep moves a database into the trash. It can be repeated. The warnings name what it has not
	// kept.
	Keep func(context.Context, *tabletv1.TrashRecord) (warnings []error, _ error)
	// IsAdopted is set if an operator has created the DBA account, with privileges on only some
	// databases.
	IsAdopted bool
	Log       *slog.Logger
}

// task is the state of the work on one database's operation.
type task struct {
	database  *topo.Database // nil once the operation has ended
	changedAt time.Time      // when its revision was first seen
	// handled is the last revision that needs nothing more from this agent.
	handled           int64
	isRunning, isDrop bool
	failures          int
	retryAt           time.Time
}

// attempt is the result of working on a revision of a database.
type attempt struct {
	name     string
	revision int64
	err      error
}

// occasion changes whenever the server or the topology may have gone back in time.
type occasion struct {
	term  uint64
	epoch int64
}

type runner struct {
	Config
	tasks map[string]*task
	ended chan attempt
	wg    sync.WaitGroup
	// hasFurther is set if the keyspace has more than its first database.
	hasFurther bool
	// completed is when createMissing has last succeeded. It is zero if the shard has not served
	// since.
	completed  occasion
	completeAt time.Time // the earliest time of the next attempt
}

// Run works on the operations in views, which come from topo.WatchDatabases, until ctx is done.
func Run(ctx context.Context, cfg Config, views <-chan map[string]*topo.Database) {
	r := &runner{Config: cfg, tasks: map[string]*task{}, ended: make(chan attempt)}
	defer r.wg.Wait()
	for {
		interval := idleInterval
		if len(r.tasks) > 0 {
			interval = busyInterval
		}
		select {
		case <-ctx.Done():
			return
		case view := <-views:
			r.follow(view)
		case a := <-r.ended:
			r.record(a)
		case <-retry.NextTick(interval):
		}
		if shard, fl := r.Primary(); shard != nil {
			r.start(ctx, &server{Config: cfg, shard: shard, flavor: fl})
		}
	}
}

// follow updates the tasks from a view.
func (r *runner) follow(view map[string]*topo.Database) {
	r.hasFurther = len(view) > 1
	for name, d := range view {
		if d.Record.GetOperation() == nil {
			continue
		}
		if r.tasks[name] == nil {
			r.tasks[name] = new(task)
		}
		t := r.tasks[name]
		if t.database == nil || t.database.Revision != d.Revision {
			t.changedAt = time.Now()
		}
		// The failures of an earlier operation must not delay this one.
		if t.database != nil && t.database.Record.GetOperation().GetId() != d.Record.GetOperation().GetId() {
			t.failures = 0
			t.retryAt = time.Time{}
		}
		t.database = d
	}
	for name, t := range r.tasks {
		if d := view[name]; d != nil && d.Record.GetOperation() != nil {
			continue
		}
		// A running task stays, so that the statements on one name never overlap.
		t.database = nil
		if !t.isRunning {
			delete(r.tasks, name)
		}
	}
}

func (r *runner) record(a attempt) {
	t := r.tasks[a.name]
	t.isRunning = false
	switch {
	case t.database == nil:
		delete(r.tasks, a.name)
	case a.err == nil:
		t.handled = a.revision
		t.failures = 0
	default:
		t.failures++
		t.retryAt = time.Now().Add(retry.Backoff{Min: 50 * time.Millisecond, Max: maxRetryDelay}.Delay(t.failures))
		r.Log.Warn("database_operation_failing", "database", a.name, "attempt", t.failures, "error", a.err)
	}
}

// start begins the work that is due.
func (r *runner) start(ctx context.Context, s *server) {
	running := map[bool]int{} // by task.isDrop
	for _, t := range r.tasks {
		if t.isRunning {
			running[t.isDrop]++
		}
	}
	// It runs alone, or it could create a database again that a task has just dropped.
	if len(running) == 0 {
		r.complete(ctx, s)
	}
	for name, t := range r.tasks {
		if t.isRunning || time.Now().Before(t.retryAt) {
			continue
		}
		d := t.database
		op := d.Record.GetOperation()
		isAbandoned := op.GetPhase() != dbstate.Applying && time.Since(t.changedAt) > abandonedAfter
		isDue := d.Revision != t.handled && dbstate.Awaits(d, s.shard)
		t.isDrop = drops(op) && op.GetPhase() == dbstate.Applying
		if !isDue && !isAbandoned || running[t.isDrop] >= maxRunning {
			continue
		}
		work := s.work
		if isAbandoned {
			work = s.cancel
			t.changedAt = time.Now() // the watch may take a moment to show the result
		}
		t.isRunning = true
		running[t.isDrop]++
		r.wg.Go(func() {
			select {
			case r.ended <- attempt{name, d.Revision, work(ctx, d)}:
			case <-ctx.Done():
			}
		})
	}
}

// complete runs createMissing once each time that the server starts to serve as primary, and
// after a rebuild of the topology.
func (r *runner) complete(ctx context.Context, s *server) {
	if !s.shard.GetServing() {
		r.completed = occasion{}
		return
	}
	now := occasion{s.shard.GetTerm(), r.Topo.Epoch()}
	if !r.hasFurther || r.completed == now || time.Now().Before(r.completeAt) {
		return
	}
	if err := s.createMissing(ctx); err != nil {
		r.completeAt = time.Now().Add(maxRetryDelay)
		r.Log.Warn("missing_databases_not_created", "error", err)
		return
	}
	r.completed = now
}

func drops(op *topov1.DatabaseOperation) bool {
	return op.GetAction() == dbstate.ActionDrop || op.GetAction() == dbstate.ActionRemoveShards
}
