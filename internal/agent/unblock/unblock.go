// Package unblock ends the sessions whose locks keep a replica from applying its relay log. It lets
// an applier wait for a limited time, and not at all while a reparent depends on the server.
//
// An idle replica costs nothing: the server is searched only while the status, which the agent
// reads anyway, shows an applier that is behind. See docs/design/reparenting.md.
package unblock

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// settleTime precedes a search. Most steps of a reparent end within it, and so pay for none.
	settleTime = 25 * time.Millisecond
	// restTime follows a search. InnoDB refreshes its list of transactions only after 100 ms
	// without a read.
	restTime = 100 * time.Millisecond
	// searchTimeout bounds one search with its KILL statements.
	searchTimeout = 10 * time.Second
)

// Server is the server whose sessions are ended. It is implemented by repl.Repl.
type Server interface {
	Flavor() *flavor.Flavor
	Kill(ctx context.Context, connection uint64) error
}

// Config holds the dependencies of an Unblocker.
type Config struct {
	DB *dba.DB
	// Server fails until the server has been set up.
	Server func() (Server, error)
	// MaxWait is how long an applier may wait for other sessions before it has caught up again.
	// With zero, sessions are reported but never ended.
	MaxWait time.Duration
	// Admin and App are the names of the DBA account and of the application account.
	Admin, App string
	// BackingUp reports whether the agent is running a backup tool.
	BackingUp func() bool
	Log       *slog.Logger
	Metrics   prometheus.Registerer
}

// Unblocker watches one server. It is safe for concurrent use.
type Unblocker struct {
	cfg Config
	// hurried counts the operations of a reparent that are in progress.
	hurried atomic.Int32
	wake    chan struct{}
	ended   *prometheus.CounterVec

	// Only Run uses these.
	policy      policy
	triedPlugin bool

	mu       sync.Mutex
	progress progress
	// blockedBy, lastEnded and lastEndedAt are the values of the status fields.
	blockedBy, lastEnded string
	lastEndedAt          time.Time
}

// New creates an Unblocker and registers its metrics.
func New(cfg Config) *Unblocker {
	u := &Unblocker{cfg: cfg, wake: make(chan struct{}, 1), policy: policy{maxWait: cfg.MaxWait}}
	u.ended = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pelorus_tablet_blocking_sessions_ended_total",
		Help: "Sessions that the agent ended because their locks blocked replication or a reparent.",
	}, []string{"reason"})
	// A rate needs the series from before the first event.
	u.ended.WithLabelValues(reasonTimeout)
	u.ended.WithLabelValues(reasonReparent)
	u.ended.WithLabelValues(reasonDeadlock)
	cfg.Metrics.MustRegister(u.ended)
	return u
}

// Hurry announces that a reparent waits for the server, until done is called. Meanwhile sessions
// that block an applier, or a change of read_only, are ended at once, including those of backups.
func (u *Unblocker) Hurry() (done func()) {
	u.hurried.Add(1)
	u.trigger()
	return func() { u.hurried.Add(-1) }
}

func (u *Unblocker) trigger() {
	select {
	case u.wake <- struct{}{}:
	default:
	}
}

// Observe starts a search if a status shows that an applier may be blocked. It adds the results of
// earlier searches to the status.
func (u *Unblocker) Observe(s *tabletv1.FullStatus) {
	r := s.GetReplication()
	if r == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	wasHeldUp := u.progress.heldUp
	u.progress.observe(s, time.Now())
	// The end of a delay needs a pass too, which gives the applier its full allowance again.
	if u.progress.heldUp || wasHeldUp {
		u.trigger()
	}
	if !u.progress.heldUp {
		u.blockedBy = ""
	}
	if r.GetConfigured() {
		r.BlockedBy = new(u.blockedBy)
	}
	if u.blockedBy != "" {
		r.ApplierBlocked = new(true) // the process list does not show a wait for a row lock
	}
	if u.lastEnded != "" {
		r.LastEnded = new(u.lastEnded)
		r.LastEndedAt = timestamppb.New(u.lastEndedAt)
	}
}

// Run searches for blocking sessions when Observe or Hurry asks for it, until ctx is done.
func (u *Unblocker) Run(ctx context.Context) {
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-u.wake:
		}
		if retry.Sleep(ctx, settleTime) != nil {
			return
		}
		u.mu.Lock()
		seen := u.progress
		u.mu.Unlock()
		if !seen.heldUp && u.hurried.Load() == 0 {
			u.policy.reset()
			u.triedPlugin = false
			continue
		}
		err := u.pass(ctx, seen.applied)
		if err != nil && !failing && ctx.Err() == nil {
			u.cfg.Log.Warn("failed to check for sessions that block replication", "error", err)
		}
		failing = err != nil
		_ = retry.Sleep(ctx, restTime)
		// The next status may be half a second away. After a reparent, this leads to the reset.
		if u.hurried.Load() > 0 || !seen.heldUp {
			u.trigger()
		}
	}
}

// pass searches the server once and ends the sessions that the policy selects. applied is the
// replica's last known position.
func (u *Unblocker) pass(ctx context.Context, applied string) error {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	server, err := u.cfg.Server()
	if err != nil {
		return err
	}
	search := blockers.Search{
		Query: u.query, Flavor: server.Flavor(), Admin: u.cfg.Admin, App: u.cfg.App,
		AdminWaits: u.hurried.Load() > 0, BackingUp: u.cfg.BackingUp(),
	}
	c, err := search.Run(ctx)
	if err != nil {
		return err
	}
	// MariaDB ships the plugin but does not load it by default. It also shows the locks that were
	// taken before it was loaded. The statement is not written to the binlog, but it does wait for
	// a global lock, whatever lock_wait_timeout is.
	pluginWouldHelp := c.Hidden && !c.Global && server.Flavor().IsMariaDB()
	if pluginWouldHelp && !u.triedPlugin {
		u.triedPlugin = true
		const install = "SET STATEMENT max_statement_time = 1 FOR " +
			"INSTALL PLUGIN IF NOT EXISTS metadata_lock_info SONAME 'metadata_lock_info'"
		if err := u.cfg.DB.Exec(ctx, install); err != nil {
			u.cfg.Log.Warn("failed to load the metadata_lock_info plugin, so the agent must guess which session "+
				"blocks replication", "error", err)
		}
	}
	// The reparent may have ended during the search, and the server may be serving writes again.
	urgent := search.AdminWaits && u.hurried.Load() > 0
	if search.AdminWaits && !urgent {
		return nil
	}
	v := u.policy.decide(observation{
		lock: c.Lock, holders: c.Holders, hidden: c.Hidden, newestID: c.NewestID, suspects: c.Suspects,
		deadlocked: c.DeadlockedClones(), applied: applied, urgent: urgent,
	}, time.Now())
	if !c.ByApplier {
		v.report = ""
	}
	u.mu.Lock()
	began := u.blockedBy == "" && v.report != ""
	u.blockedBy = v.report
	u.mu.Unlock()
	if began {
		u.cfg.Log.Warn("applier_blocked", "reason", v.report)
	}
	return u.end(ctx, server, v, c.Lock)
}

// end kills the sessions of a verdict and records that it has.
func (u *Unblocker) end(ctx context.Context, server Server, v verdict, lock string) error {
	var ended []blockers.Holder
	var errs []error
	for _, h := range v.end {
		if err := u.kill(ctx, server, h, v.reason); errno.Is(err, errno.NoSuchThread) {
			continue
		} else if err != nil {
			errs = append(errs, fmt.Errorf("end %s: %w", h, err))
			continue
		}
		ended = append(ended, h)
		u.ended.WithLabelValues(v.reason).Inc()
		u.cfg.Log.Warn("blocking_session_ended", "connection", h.ID, "user", h.User, "host", h.Host,
			"activity", h.Activity, "age", h.Age, "lock", lock, "certain", v.certain, "reason", v.reason)
	}
	if len(ended) > 0 {
		u.mu.Lock()
		u.lastEnded = fmt.Sprintf("%s, for %s", blockers.Names(ended), lock)
		u.lastEndedAt = time.Now()
		u.mu.Unlock()
	}
	return errors.Join(errs...)
}

// kill ends a session. Of a deadlocked clone it ends only the statement, because a recipient takes
// a closed connection for a network failure and tries to resume.
func (u *Unblocker) kill(ctx context.Context, server Server, h blockers.Holder, reason string) error {
	if reason == reasonDeadlock && h.User == u.cfg.Admin {
		return u.cfg.DB.Exec(ctx, fmt.Sprintf("KILL QUERY %d", h.ID))
	}
	return server.Kill(ctx, h.ID)
}

// query implements blockers.Query.
func (u *Unblocker) query(ctx context.Context, sql string) ([][]string, error) {
	res, err := u.cfg.DB.Query(ctx, sql)
	if err != nil {
		return nil, err
	}
	rows := make([][]string, len(res.Rows))
	for i, row := range res.Rows {
		for column := range row {
			rows[i] = append(rows[i], res.Text(i, column))
		}
	}
	return rows, nil
}
