// Package merge reads the binlogs of a keyspace's shards and appends their transactions to one log,
// in an order that a replica can apply. See docs/design/merged-binlog.md.
//
// One goroutine for each shard fills a queue, one runs the rounds that show an idle shard to be
// idle, and Run passes on the heads of the queues.
package merge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/weave"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// flushInterval is the least time between two flushes, unless flushBytes are buffered. Each
	// flush is an object in the storage.
	flushInterval, flushBytes = 200 * time.Millisecond, 4 << 20
	// idleFlushInterval is how often the checkpoint is stored while the shards log only Pelorus'
	// own rows. It must not fall behind the binlogs that they keep.
	idleFlushInterval = time.Minute
	// idleWakeInterval is how often Run looks for timed work while nothing arrives.
	idleWakeInterval = 100 * time.Millisecond
)

// Log is where the transactions go. Only Run calls it, and any error ends Run.
type Log interface {
	// Checkpoint returns that of the last Flush by any writer, or nil if the log is new.
	Checkpoint() *binlogv1.Checkpoint
	// AppendRows appends one transaction, unless rows yields nothing. It may not fit in memory.
	// committed is in seconds since 1970, and the databases have the names that clients use.
	AppendRows(ctx context.Context, committed uint32, rows weave.Rows) error
	// AppendStatement appends a statement as a transaction of its own.
	AppendStatement(ctx context.Context, committed uint32, s *changev1.Statement) error
	// Buffered returns the number of bytes that were appended since the last Flush.
	Buffered() int64
	// Flush stores them and the checkpoint atomically, publishes them, and returns the end of the
	// log.
	Flush(ctx context.Context, checkpoint *binlogv1.Checkpoint) (*binlogv1.Position, error)
}

// Config configures a Merger.
type Config struct {
	Feed     changefeed.Deps
	Keyspace string
	Log      Log
	// SpoolDir is the directory for the temporary files of large transactions. "" is the system's.
	// Together they may be as large as the keyspace's record lets the log be.
	SpoolDir string
}

// Merger merges the shards of one keyspace. Its methods are safe for concurrent use.
type Merger struct {
	cfg   Config
	spool spool
	view  atomic.Pointer[topo.KeyspaceView]
	// wake tells Run that there may be work, and wantsRound tells runRounds. hurries ends the
	// pause after a round.
	wake, wantsRound, hurries chan struct{}
	done                      chan struct{}
	wg                        sync.WaitGroup

	// Only Run uses these.
	keyspace   mergedlog.Keyspace
	statements *statement.Tracker
	// users has the users by the names of their accounts on the servers.
	users     map[string]grant.Name
	fail      context.CancelCauseFunc
	lastFlush time.Time
	hasPassed bool // since the last flush
	// hasPassedNote has the checkpoint stored at once. An old shard may be removed as soon as the
	// merge has left it, so no successor of this Merger may need it.
	hasPassedNote bool
	end           *binlogv1.Position // of the last flush; nil before the first

	mu sync.Mutex
	// room is signaled when a reader may be able to add to its queue.
	room     *sync.Cond
	progress *changefeed.Progress
	order    order
	shards   map[*queue]*shard
	rounds   int64
	waiting  choice
	searches []*search // those that are not part of catchUp
	catchUp  *catchUp
}

// New returns a Merger, which can run once.
func New(cfg Config) *Merger {
	m := &Merger{
		cfg: cfg, wake: make(chan struct{}, 1), wantsRound: make(chan struct{}, 1), done: make(chan struct{}),
		hurries: make(chan struct{}, 1), shards: map[*queue]*shard{},
	}
	m.room = sync.NewCond(&m.mu)
	m.spool.dir = cfg.SpoolDir
	m.spool.limit = func() int64 { return int64(m.view.Load().Record.GetBinlog().GetMaxBytes()) }
	return m
}

// Run merges until ctx ends or an error occurs, and returns the cause. It waits for shards that are
// down. After an error, a new Merger on a newly opened Log continues at the last flush. That helps
// unless a shard no longer has the transactions after it.
func (m *Merger) Run(ctx context.Context) error {
	ctx, m.fail = context.WithCancelCause(ctx)
	defer close(m.done)
	defer m.spool.close()
	defer m.wg.Wait()
	defer m.fail(nil)
	context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.room.Broadcast()
	})

	views := m.cfg.Feed.Movement.Topo.WatchKeyspace(ctx, m.cfg.Keyspace)
	select {
	case view := <-views:
		if view == nil {
			return context.Cause(ctx)
		}
		m.view.Store(view)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	m.wg.Go(func() { m.followViews(ctx, views) })
	if err := m.start(ctx); err != nil {
		return err
	}
	m.wg.Go(func() { m.runRounds(ctx) })

	idle := time.NewTicker(idleWakeInterval)
	defer idle.Stop()
	for ctx.Err() == nil {
		hasMore, err := m.step(ctx)
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		if hasMore {
			continue
		}
		select {
		case <-m.wake:
		case <-idle.C:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

func (m *Merger) followViews(ctx context.Context, views <-chan *topo.KeyspaceView) {
	for {
		select {
		case view := <-views:
			if view == nil {
				return
			}
			m.view.Store(view)
		case <-ctx.Done():
			return
		}
	}
}

// start restores the checkpoint, or stores the first one.
func (m *Merger) start(ctx context.Context) (err error) {
	checkpoint := proto.CloneOf(m.cfg.Log.Checkpoint())
	if checkpoint == nil {
		checkpoint = &binlogv1.Checkpoint{}
		if checkpoint.Cursor, err = m.cfg.Feed.StartKeyspace(ctx, m.cfg.Keyspace); err != nil {
			return fmt.Errorf("read the positions of the shards: %w", err)
		}
		// This follows the positions, so a later transaction has all its branches after them.
		started, err := m.readClock(ctx)
		if err != nil {
			return fmt.Errorf("read the clock of the keyspace: %w", err)
		}
		checkpoint.Started = &started
		if _, err := m.cfg.Log.Flush(ctx, proto.CloneOf(checkpoint)); err != nil {
			return err
		}
	}
	if m.statements, err = statement.NewTracker(checkpoint.GetStatements()); err != nil {
		return fmt.Errorf("read the checkpoint: %w", err)
	}
	m.lastFlush = time.Now()

	m.mu.Lock()
	defer m.mu.Unlock()
	m.order = order{
		groups: map[string]*group{}, saves: map[string]int{}, ahead: map[string]uint32{},
		behind: map[string]uint32{}, started: checkpoint.GetStarted(), holds: m.statements.Holds,
	}
	maps.Copy(m.order.ahead, checkpoint.GetAhead())
	maps.Copy(m.order.behind, checkpoint.GetBehind())
	m.progress = changefeed.NewProgress(checkpoint.GetCursor())
	return m.updateShards(ctx)
}

// step passes one commit if it can, and flushes if that is due.
func (m *Merger) step(ctx context.Context) (hasMore bool, _ error) {
	if view := m.view.Load(); view != m.keyspace.View {
		m.keyspace.Update(view)
	}
	c, found, err := m.choose()
	switch {
	case err != nil:
		return false, err
	case found != nil:
		return true, m.answer(ctx, found)
	case c.head.commit != nil:
		if err := m.pass(ctx, c); err != nil {
			return false, fmt.Errorf("merge %s: %w", c.head, err)
		}
	case m.statements.Pending():
		due := m.statements.Due(m.statementState(ctx, c.blocked))
		if err := m.appendStatements(ctx, due); err != nil || len(due) > 0 {
			return true, err
		}
		signal(m.wantsRound)
	}

	buffered, elapsed := m.cfg.Log.Buffered(), time.Since(m.lastFlush)
	hasNews := buffered >= flushBytes || buffered > 0 && elapsed >= flushInterval
	needsCheckpoint := m.hasPassedNote || m.hasPassed && elapsed >= idleFlushInterval
	if hasNews || needsCheckpoint {
		err = m.flush(ctx)
	}
	return c.head.commit != nil, err
}

// choose returns the next choice, or the searches that can be answered.
func (m *Merger) choose() (choice, []*search, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if found := m.updateSearches(); found != nil {
		return choice{}, found, nil
	}
	for q, s := range m.shards {
		q.paused = false
		if s.place.Awaits == nil {
			continue
		}
		if err := m.updateCursor(); err != nil {
			return choice{}, nil, err
		}
		q.paused = m.progress.Waits(s.place)
	}
	c := m.order.next()
	if c.needsRound {
		signal(m.wantsRound)
	}
	if c.needsBranch {
		m.room.Broadcast()
	}
	m.waiting = choice{reason: c.reason, needsBranch: c.needsBranch}
	// A reader can append to the group while the lock is released.
	c.branches = slices.Clone(c.branches)
	return c, nil, nil
}

// pass appends what a choice gives the log, and removes its head from the queue.
func (m *Merger) pass(ctx context.Context, c choice) error {
	if err := m.passStatements(ctx, c); err != nil {
		return err
	}
	var branches []weave.Branch
	for _, b := range c.branches {
		if len(b.chunks) > 0 {
			branches = append(branches, weave.Branch{Shard: b.queue.shard, Rows: b.rows})
		}
	}
	if len(branches) > 0 {
		rows := m.withClientNames(weave.Transaction(branches, &m.keyspace))
		if err := m.cfg.Log.AppendRows(ctx, c.head.committed, rows); err != nil {
			return err
		}
	}
	m.hasPassed = true

	m.mu.Lock()
	defer m.mu.Unlock()
	m.order.pass(c)
	m.release(c.head.commit)
	s := m.shards[c.head.queue]
	s.passed.Add(c.head.id)
	s.passedCount++
	if s.hasRoom() {
		m.room.Broadcast()
	}
	if c.head.note == nil {
		return nil
	}
	if err := m.updateCursor(); err != nil {
		return err
	}
	if err := m.progress.Pass(s.place, c.head.note); err != nil {
		return err
	}
	m.hasPassedNote = true
	return m.updateShards(ctx)
}

// rows implements weave.Rows.
func (c *commit) rows(yield func(*changev1.RowEvents, error) bool) {
	for _, part := range c.chunks {
		rows, err := part.read()
		if err != nil {
			yield(nil, err)
			return
		}
		for _, events := range rows {
			if !yield(events, nil) {
				return
			}
		}
	}
}

func (m *Merger) withClientNames(rows weave.Rows) weave.Rows {
	return func(yield func(*changev1.RowEvents, error) bool) {
		for events, err := range rows {
			if name := m.keyspace.ClientName(events.GetDatabase()); name != events.GetDatabase() {
				events = proto.CloneOf(events) // weave may look at it again
				events.Database = &name
			}
			if !yield(events, err) {
				return
			}
		}
	}
}

// updateCursor copies the shards' positions into the cursor. The caller must hold m.mu.
func (m *Merger) updateCursor() error {
	var errs []error
	for _, s := range m.shards {
		position, err := s.passed.Position()
		s.place.Position = new(position.String())
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (m *Merger) flush(ctx context.Context) error {
	m.mu.Lock()
	err := m.updateCursor()
	m.order.forgetAborted()
	checkpoint := &binlogv1.Checkpoint{
		Cursor: proto.CloneOf(m.progress.Cursor()), Ahead: maps.Clone(m.order.ahead),
		Behind: maps.Clone(m.order.behind), Started: new(m.order.started), Statements: m.statements.Encode(),
	}
	m.mu.Unlock()
	if err != nil {
		return err
	}
	m.lastFlush = time.Now()
	m.hasPassed = false
	m.hasPassedNote = false
	m.end, err = m.cfg.Log.Flush(ctx, checkpoint)
	return err
}

// Status describes a Merger at one moment.
type Status struct {
	// Lag is the age of the oldest commit that is known to wait, or the time for which a shard has
	// not answered. It does not include the time until the next flush.
	Lag time.Duration
	// WaitingFor names what the merge waits for, such as "shard -80". It is empty while Lag is
	// below a second.
	WaitingFor string
	// MemoryBytes and SpoolBytes are the sizes of the waiting commits.
	MemoryBytes, SpoolBytes int64
}

// Status returns the current status.
func (m *Merger) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	status := Status{WaitingFor: m.waiting.reason, SpoolBytes: m.spool.size()}
	for q, s := range m.shards {
		status.MemoryBytes += int64(q.bytes)
		if len(q.commits) > 0 {
			// The server's time is in whole seconds, but it alone shows a backlog in the server.
			oldest := q.commits[0]
			sinceCommit := time.Since(time.Unix(int64(oldest.committed)+1, 0))
			status.Lag = max(status.Lag, sinceCommit, time.Since(oldest.received))
		} else if silence := time.Since(s.lastResponse); silence > silenceTimeout {
			status.Lag = max(status.Lag, silence)
			status.WaitingFor = "shard " + q.shard
		}
	}
	if status.Lag < time.Second {
		status.WaitingFor = ""
	}
	return status
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
