// Package events runs a shard's scheduled events on its primary and nowhere else.
//
// Replication discards an event's status: enabled and disabled events both become
// REPLICA_SIDE_DISABLED. The primary therefore records each status in a replicated table, and a new
// primary restores it. For an event that changed after its record was written, the new primary
// finds the statement in its own binlog. See docs/design/scheduled-events.md.
package events

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// interval is the time between passes. A new primary skips one pass, so it never repeats an
	// execution in the second in which the old primary ran it.
	interval = time.Second
	// restInterval is the time between two reads of the events of a primary that has none.
	restInterval = 30 * time.Second
	// pausePerEvent times the number of events is the least time between two reads of them. A
	// server with thousands of databases can have many thousands.
	pausePerEvent = time.Millisecond
	// queryTimeout bounds the reads of a pass, and stopping the scheduler.
	queryTimeout = 10 * time.Second
)

// Mode is what the tablet's role requires of the event scheduler.
type Mode uint8

// The modes.
const (
	Ignore  Mode = iota // the role is unknown, or the server is not managed yet
	Stop                // any server other than the writable primary of a serving shard
	Run                 // that primary
	Inherit             // like Run, but only once the operator has started the scheduler
)

// Config configures a Manager.
type Config struct {
	DB *dba.DB
	// Admin must be able to name any account as a definer and to kill its sessions.
	Admin *dba.DB
	// Mode returns the current mode. The flavor may be nil for Ignore.
	Mode func() (Mode, *flavor.Flavor)
	// HasBinlog reports whether the keyspace has a merged binlog.
	HasBinlog func(context.Context) (bool, error)
	// Changes returns a number that grows when an event may have been created.
	Changes func() uint64
	// ReaderID returns a server_id for a new reader of the binlog.
	ReaderID func() uint32
	// HeartbeatInterval is how often a primary writes its heartbeat.
	HeartbeatInterval time.Duration
	Log               *slog.Logger
}

// Manager controls the scheduled events of one server. It is safe for concurrent use.
type Manager struct {
	cfg Config
	// writing is held from the check of the mode to the end of the change that depends on it.
	writing chan struct{}
	problem atomic.Pointer[string]
	// stopped has the databases in which gateways stop all writes to a table.
	stopped atomic.Pointer[[]*topo.Database]
	// ran is true once the scheduler has been seen running. mayRun is true while events may be.
	ran, mayRun atomic.Bool
	// traced caches the results of binlog searches. Only Run uses it.
	traced map[event]status
	// settler spaces the passes over a primary that has no events. Only Run uses it.
	settler    retry.Settler[uint64]
	nextReadAt time.Time
}

// errNotPrimary ends a pass during which the server lost its role.
var errNotPrimary = errors.New("the server is no longer a writable primary")

// New returns a Manager.
func New(cfg Config) *Manager {
	return &Manager{
		cfg: cfg, writing: make(chan struct{}, 1), settler: retry.Settler[uint64]{Settle: interval, Rest: restInterval},
	}
}

// Problem returns the reason why events do not run as they should, or "".
func (m *Manager) Problem() string { return *cmp.Or(m.problem.Load(), new("")) }

// Run applies the mode once a second until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	last, failed := Ignore, false
	for retry.Tick(ctx, interval) == nil {
		mode, fl := m.cfg.Mode()
		if mode != last || failed { // another primary may have created events in the meantime
			m.settler.Disturb()
		}
		var err error
		switch {
		case mode == Stop:
			m.traced, err = nil, m.Stop(ctx, fl)
		case mode != Ignore && mode == last:
			err = m.reconcile(ctx, fl, mode)
		}
		problem := ""
		if err != nil && failed && !errors.Is(err, errNotPrimary) { // one failure is normal in a role change
			problem = strings.ToValidUTF8(fmt.Sprintf("%.500s", err), "?")
		}
		if problem != "" && problem != m.Problem() {
			m.cfg.Log.Warn("events_failing", "error", err)
		}
		m.problem.Store(&problem)
		last, failed = mode, err != nil
	}
}

// Wait waits for a change that started before the mode became Stop. No further change follows.
func (m *Manager) Wait(ctx context.Context) error {
	select {
	case m.writing <- struct{}{}:
		<-m.writing
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for a change to scheduled events: %w", ctx.Err())
	}
}

// Stop stops the scheduler and kills running events.
func (m *Manager) Stop(ctx context.Context, fl *flavor.Flavor) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	scheduler, err := m.scheduler(ctx)
	if scheduler == "ON" { // under super_read_only it has no thread, but restarts when that is lifted
		err = m.cfg.DB.Exec(ctx, fence.SetScheduler(fl, false))
	}
	if err != nil || !m.mayRun.Load() {
		return err
	}
	err = repl.StopEvents(ctx, m.cfg.Admin, fl)
	m.mayRun.Store(err != nil)
	return err
}

// Dormant reports whether the scheduler has been off for as long as this manager has run.
func (m *Manager) Dormant(ctx context.Context) bool {
	_, err := m.scheduler(ctx)
	return err == nil && !m.ran.Load()
}

// scheduler returns the value of event_scheduler: ON, OFF or DISABLED.
func (m *Manager) scheduler(ctx context.Context) (string, error) {
	res, err := m.cfg.DB.Query(ctx, "SELECT @@GLOBAL.event_scheduler")
	if err != nil {
		return "", fmt.Errorf("read event_scheduler: %w", err)
	}
	if res.Text(0, 0) == "ON" {
		m.ran.Store(true)
		m.mayRun.Store(true)
	}
	return res.Text(0, 0), nil
}

// reconcile restores and records the status of all events on a primary, and starts the scheduler.
func (m *Manager) reconcile(ctx context.Context, fl *flavor.Flavor, mode Mode) error {
	read, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	scheduler, err := m.scheduler(read)
	if err != nil {
		return err
	}
	nothingToInherit := mode == Inherit && !m.ran.Load()
	if scheduler == "DISABLED" || nothingToInherit {
		return nil
	}
	if mustPause, err := m.mustPause(read); mustPause || err != nil {
		// Running events go on, because one that is killed would leave its work half done.
		// After a restart, Inherit would take the pause for the operator's choice. In that mode,
		// the DDL fails until the events are disabled. A restore has no such alternative.
		mayPause := mode == Run || m.isRestoring()
		if mustPause && scheduler == "ON" && mayPause {
			m.cfg.Log.Info("events_paused", "reason", "a schema change or a restore has yet to reach all shards")
			err = m.cfg.DB.Exec(read, fence.SetScheduler(fl, false))
		}
		return err
	}
	if time.Now().Before(m.nextReadAt) && scheduler == "ON" {
		return nil
	}
	if !m.settler.Due(m.cfg.Changes(), time.Now()) && scheduler == "ON" {
		return nil
	}
	events, err := readEvents(read, m.cfg.DB, "")
	if err != nil {
		return err
	}
	records, err := readRecords(read, m.cfg.DB, allRecords)
	if err != nil {
		return err
	}
	m.nextReadAt = time.Now().Add(time.Duration(len(events)) * pausePerEvent)
	// An event changes its own status when it completes, which no statement counter shows.
	if len(events) > 0 || len(records) > 0 {
		m.settler.Disturb()
	}
	var unrecorded, doubtful []*event
	for i := range events {
		e := &events[i]
		want, current := e.recorded(records[e.name.key()])
		// A clone of an earlier primary can show an event as enabled that has since completed.
		mayHaveCompleted := want == disabled && scheduler == "OFF"
		switch {
		case current && (e.status == replicaSide || mayHaveCompleted):
			err = errors.Join(err, m.restore(ctx, e, want))
		case e.status == replicaSide:
			unrecorded = append(unrecorded, e)
		case e.settled && e.mayHaveLostDisable(records):
			doubtful = append(doubtful, e)
		}
	}
	// Start the scheduler first, because a search of the binlog can be slow.
	if scheduler == "OFF" {
		err = errors.Join(err, m.startScheduler(ctx, fl))
	}
	err = errors.Join(err, m.restoreFromBinlog(ctx, unrecorded, records), m.repeatLostDisables(ctx, doubtful))
	for _, sql := range recordUpdates(events, records) {
		err = errors.Join(err, m.exec(ctx, sql))
	}
	return err
}

// startScheduler asks mustPause again, because a fence may since have seen the scheduler off.
func (m *Manager) startScheduler(ctx context.Context, fl *flavor.Flavor) error {
	if m.stopped.Load() == nil { // the databases are not known yet
		return nil
	}
	read, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if mustPause, err := m.mustPause(read); mustPause || err != nil {
		return err
	}
	// One event that cannot be disabled must not keep all others from running.
	err := m.disableCompleted(ctx)
	return errors.Join(err, m.exec(ctx, fence.SetScheduler(fl, true)))
}

// NoteDatabases gives the manager the current databases of the keyspace.
func (m *Manager) NoteDatabases(view map[string]*topo.Database) {
	stopsAll := func(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetAllWrites() }
	var stopped []*topo.Database
	for _, d := range view {
		if slices.ContainsFunc(d.Redefinitions.GetList(), stopsAll) {
			stopped = append(stopped, d)
		}
	}
	m.stopped.Store(&stopped)
}

// isRestoring reports whether a restore from the trash is writing to the merged binlog. It stops
// all events, because what they may write can change meanwhile, as with a grant to their definer.
func (m *Manager) isRestoring() bool {
	stopped := m.stopped.Load()
	return stopped != nil && slices.ContainsFunc(*stopped, func(d *topo.Database) bool {
		return slices.ContainsFunc(d.Redefinitions.GetList(), gatewayfence.HoldsUnknownCode)
	})
}

// mustPause reports whether an event could write a table whose definition may differ between the
// shards. A merged binlog would have no position for those rows.
func (m *Manager) mustPause(ctx context.Context) (bool, error) {
	if m.isRestoring() {
		return true, nil
	}
	stopped := m.stopped.Load()
	if stopped == nil {
		return false, nil
	}
	for _, d := range *stopped {
		events, err := gatewayfence.FindEvents(ctx, m.cfg.DB.EachRow, d.DBName)
		if err != nil {
			return false, fmt.Errorf("find the events that may use database %s: %w", d.Name, err)
		}
		res, err := m.cfg.DB.Query(ctx, "SELECT EXISTS ("+events.Enabled+")")
		if err != nil {
			return false, fmt.Errorf("read the events of database %s: %w", d.Name, err)
		}
		if res.Text(0, 0) == "1" {
			return m.cfg.HasBinlog(ctx)
		}
	}
	return false, nil
}

// restoreFromBinlog restores events that have no current record.
func (m *Manager) restoreFromBinlog(ctx context.Context, events []*event, records map[string]string) (err error) {
	if slices.ContainsFunc(events, func(e *event) bool { _, ok := m.traced[*e]; return !ok }) {
		m.traced, err = m.trace(ctx, events, records)
	}
	for _, e := range events {
		err = errors.Join(err, m.restore(ctx, e, m.traced[*e]))
	}
	return err
}

// trace finds the last status of each event in the binlog, or else in an older record.
func (m *Manager) trace(ctx context.Context, events []*event, records map[string]string) (map[event]status, error) {
	traces, err := m.searchBinlog(ctx, events)
	if err != nil {
		return nil, err
	}
	out := make(map[event]status, len(events))
	for i, t := range traces {
		older, _ := events[i].recorded(records[t.name.key()])
		if !t.done {
			t.status = cmp.Or(older, t.status)
		}
		out[*events[i]] = t.status
	}
	return out, nil
}

// restore gives an event the status want. Unless it has that status already, e.status becomes
// unknown, so that this pass does not record it.
func (m *Manager) restore(ctx context.Context, e *event, want status) error {
	if e.status == want {
		return nil
	}
	before := *e
	e.status = unknown
	if want == unknown {
		return fmt.Errorf("it is unknown whether event %s was enabled on the previous primary; "+
			"run ALTER EVENT with ENABLE or DISABLE", e.quoted)
	}
	err := m.write(ctx, m.cfg.Admin, func(c *dba.Conn) error {
		if want == enabled {
			mayRun, err := m.mayRunAgain(ctx, c, e)
			if err != nil {
				return err
			}
			if !mayRun {
				want = disabled
			}
		}
		// The statement must be in the event's character set, which ALTER EVENT takes from the
		// session.
		alter := e.alter(want)
		encoded, err := c.Query(ctx, "SELECT CAST(CONVERT("+value.String(alter)+" USING "+
			value.String(e.charset)+") AS BINARY)", 1)
		if err != nil {
			return err
		}
		now, err := readEvents(ctx, m.cfg.DB, " WHERE EVENT_SCHEMA = "+value.String(e.name.database))
		if err != nil || !slices.Contains(now, before) { // the application may have just altered it
			return err
		}
		ddlnote.Hide(c.Client())
		return c.Exec(ctx, "SET SESSION character_set_client = "+value.String(e.charset)+
			", collation_connection = "+value.String(e.collation), encoded.Text(0, 0))
	})
	if err != nil {
		return fmt.Errorf("restore the status of event %s: %w", e.quoted, err)
	}
	return nil
}

// mayRunAgain reports whether an event that the previous primary had enabled has executions left.
func (m *Manager) mayRunAgain(ctx context.Context, c *dba.Conn, e *event) (bool, error) {
	completed, err := c.Query(ctx, e.matchSQL(completedSQL()), 1)
	if err != nil || len(completed.Rows) > 0 {
		return false, err
	}
	started, err := c.Query(ctx, e.startedEarlierSQL(m.cfg.HeartbeatInterval), 1)
	if err != nil {
		return false, err
	}
	if len(started.Rows) > 0 {
		m.cfg.Log.Warn("event_not_repeated", "name", e.quoted,
			"reason", "the previous primary may have run this one-time event; enable it if it has not")
		return false, nil
	}
	return true, nil
}

func (m *Manager) exec(ctx context.Context, sql string) error {
	return m.write(ctx, m.cfg.DB, func(c *dba.Conn) error { return c.Exec(ctx, sql) })
}

// write runs f if the server is still a writable primary. MariaDB does not enforce read_only for
// the agent. Only lock waits time out: a commit that waits for an ACK is not abandoned, because
// each attempt would leave another blocked session.
func (m *Manager) write(ctx context.Context, db *dba.DB, f func(*dba.Conn) error) error {
	m.writing <- struct{}{}
	defer func() { <-m.writing }()
	if mode, _ := m.cfg.Mode(); mode != Run && mode != Inherit {
		return errNotPrimary
	}
	return db.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, "SET SESSION lock_wait_timeout = 1, innodb_lock_wait_timeout = 1"); err != nil {
			return err
		}
		res, err := c.Query(ctx, "SELECT CONCAT(@@GLOBAL.read_only) IN ('0', 'OFF')", 1)
		if err != nil || res.Text(0, 0) != "1" {
			return cmp.Or(err, errNotPrimary)
		}
		return f(c)
	})
}
