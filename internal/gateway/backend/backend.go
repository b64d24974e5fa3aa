// Package backend manages the server side of a client session: its server connections, its
// transaction across shards, the statements that the executor runs for it, and their cancellation
// by KILL.
//
// Connections come from package pool. The agents, not this package, resolve transactions left
// behind by a crashed gateway.
package backend

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/clock"
	"github.com/pelorusdb/pelorus/internal/gateway/crashguard"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/gateway/visibility"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Config is shared by all sessions of a gateway. Its exported fields are immutable.
type Config struct {
	Targets       *discovery.Watcher
	Sequences     *exec.Sequences
	Committer     *txn.Committer
	Clock         *clock.Clock       // for stamps; may be nil
	Deadlocks     *deadlock.Detector // may be nil
	Merge         exec.Limits        // memory limits for a multi-shard statement
	Gather        *gather.Manager
	Replicas      *replicaread.Monitor
	MaxRedoBytes  int // memory for one transaction's redo statements; more go to a file
	Memory, Disk  *budget.Budget
	BufferLimiter *route.BufferLimiter // failover buffer; nil means unlimited
	HotKeys       *hotkeys.Tracker     // may be nil
	Locations     *locations.Cache     // may be nil
	WaitPrimary   time.Duration        // how long a statement is buffered without a primary
	MariaDB       bool                 // the servers' flavor
	Log           *slog.Logger
	// FindAccount returns a user's newest account, or nil. AccountWait is how long a statement
	// waits for a server to get it.
	FindAccount func(grant.Name) *users.Account
	AccountWait time.Duration
	Fence       *planfence.Fence   // may be nil
	ReadLocks   *readlock.Registry // may be nil
	Crashes     *crashguard.Guard  // may be nil
	// MarkerKey returns the key that signs labels, savepoints and notes for the binlog.
	MarkerKey func() *marker.Key
	// Shadow is set only for the other side of the rehearsal of a SHARD BY.
	Shadow *rewrite.Shadow
	// ReloadCatalog returns when Targets has the current schema of a database.
	ReloadCatalog func(ctx context.Context, database string) error
	// Leases is ready for use as the zero value.
	Leases visibility.Leases

	commits     visibility.Tracker
	counters    autoinc.Counters
	bindings    bindings
	shown       shownDefinitions
	collations  sync.Map // see Statement.Collations
	releases    exec.Releases
	rivals      exec.Rivals
	lockHolders sync.Map // client ID to server connection ID

	failedKills  atomic.Int64
	killWarnedAt atomic.Int64 // in Unix seconds
}

// Backend is the server side of one session. Only the session's goroutine may call its methods,
// except for Kill and Abandon. The session owns the exported fields and changes them between
// statements.
type Backend struct {
	// BatchPosition is nil unless the session runs a batched statement. Each commit stores it.
	BatchPosition *redo.BatchPosition

	User     string // the name with which the client logged in
	Route    route.Router
	Class    pool.Class
	Settings *pool.Settings
	Mode     parse.Mode
	Tx       Txn
	State    State
	// GuardHidden, unless it is nil, is called before a plan with props.Effects.ReachesHidden runs.
	GuardHidden  func() error
	ReplicaReads ReplicaReads
	// ReadsOnReplicas is set while a statement may use an earlier snapshot of a replica.
	ReadsOnReplicas SnapshotReads
	ReadAtomicity   ReadAtomicity
	Visits          Visits
	Memory          budget.Account // the session's memory reservations
	Disk            spill.Quota    // its temporary files
	Fence           planfence.Session
	Ticket          *rules.Ticket // of the running statement; may be nil
	// Crashes decides whether the running statement may be sent again after it has lost a server.
	Crashes crashguard.Watch

	cfg          *Config
	id           uint32
	ctx          context.Context
	commits      uint64       // how often the session has begun to commit writes
	pinned       []*pool.Conn // one entry per call to Pin
	commandBytes atomic.Int64 // bytes reserved until the command ends
	wait         atomic.Pointer[waitState]
	killReason   atomic.Pointer[error] // of the command's last Kill, other than for a deadlock
	account      atomic.Pointer[users.Account]
	bound        atomic.Pointer[binding] // the last result of identity
	// advanced has the sequences on which the session may have called NEXTVAL.
	advanced map[string]bool
	// definer is set by ActAs, unless it is the session's user. hasSecrets is true once the command
	// has read rows with the privileges of a definer.
	definer    *users.Account
	hasSecrets bool
	// exceedsCaller is true once such a definer has had a privilege that the caller lacks.
	exceedsCaller bool
	// isTextPublic is set by SetTextPublic.
	isTextPublic bool

	hangUp hangUpState
	waiter deadlock.Session
	holder pool.Holder
	work   overload.Statement // see BeginWork
	// firstConn is the oldest connection from before the running statement, or nil. With one, the
	// statement is also admitted as followUp.
	firstConn     *pool.Conn
	followUp      overload.Statement
	followUpBegan time.Time

	workHasStarted, workHasLocks atomic.Bool

	command       commandWrites // see EndPart
	fixedTime     int64         // microseconds since the epoch, or 0; see FixTime
	defaultLevels defaultLevels

	txMu      sync.Mutex  // guards Tx.shardSessions during parallel execution
	abortErr  error       // client error if a server aborted the transaction mid-statement
	stateLost atomic.Bool // a reserved connection and its state were lost
	effects   effectMemo  // of the current statement

	runMu     sync.Mutex
	running   map[*pool.Conn]bool       // connections used by the executor; true if a KILL is pending
	cur       atomic.Pointer[pool.Conn] // the connection whose response is being forwarded
	watchGen  atomic.Uint64             // incremented by Watch and Unwatch
	abandoned atomic.Bool               // the client no longer reads results
	buf       []byte                    // small encode buffer
}

// waitState holds the context for all waits of the running statement, other than waiting for a
// server's response.
type waitState struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// New creates the backend for a session. ctx bounds its lifetime. id is the client's connection ID.
func New(ctx context.Context, cfg *Config, id uint32, scope *route.Scope) *Backend {
	b := &Backend{
		cfg: cfg, id: id, ctx: ctx, Route: route.Router{
			Targets: cfg.Targets, WaitPrimary: cfg.WaitPrimary, ReplicaSeed: id, Scope: scope,
			Limiter: cfg.BufferLimiter, Keys: cfg.HotKeys,
		},
		Memory: cfg.Memory.Account(), Disk: spill.NewQuota(cfg.Disk),
	}
	// The detector kills only the statement. HandleError or AfterStatement then rolls back.
	b.waiter.Abort = func() { b.Kill(errcode.New(errcode.Deadlock)) }
	b.waiter.Running = b.awaitedConns
	b.holder.Client = id
	b.Fence.Fence = cfg.Fence
	b.Fence.Kill = b.Kill
	b.Crashes.Guard = cfg.Crashes
	b.holder.OnLoss = b.noteLoss
	b.Route.FreshReplica = b.freshReplica
	b.resetWaitContext()
	return b
}

func (b *Backend) resetWaitContext() {
	ctx, cancel := context.WithCancelCause(b.ctx)
	b.wait.Store(&waitState{ctx, cancel})
}

// BeginCommand must be called before each command, with the command's size. It clears any kill
// aimed at the previous command.
func (b *Backend) BeginCommand(bytes int) {
	// A buffered statement counts against the failover buffer with this size.
	b.Route.Bytes = bytes
	b.waiter.Begin()
	b.killReason.Store(nil)
	// The context is replaced only after a kill, so that commands do not allocate.
	if b.wait.Load().ctx.Err() != nil && b.ctx.Err() == nil {
		b.resetWaitContext()
	}
}

// EndCommand must be called after each command. It releases the command's memory reservations and
// discards its memoized side effects.
func (b *Backend) EndCommand() {
	b.waiter.End()
	b.command = commandWrites{commits: b.commits}
	b.settleWrites()
	b.LeaveFence()
	b.Fence.EndUnknownCode(b.Tx.Open())
	b.Route.SetDatabases(nil, nil) // an idle session must not retain an old topology
	if !b.Tx.Open() && len(b.Tx.shardSessions) == 0 {
		b.defaultLevels.forget()
	}
	// The next command is never a retry of this one, even if it has the same text.
	b.effects = effectMemo{}
	b.hasSecrets, b.exceedsCaller, b.isTextPublic = false, false, false
	if n := b.commandBytes.Load(); n > 0 {
		b.commandBytes.Store(0)
		b.Memory.Release(int(n))
	}
}

// LeaveFence records that no plan is running, so that fences wait only for the open transaction.
func (b *Backend) LeaveFence() { b.Fence.EndStatement(b.Tx.Open()) }

// ReserveMemory reserves n bytes of gateway memory until the command ends, waiting if necessary.
func (b *Backend) ReserveMemory(n int) error {
	err := b.Memory.Reserve(n)
	if err == nil {
		b.commandBytes.Add(int64(n))
	}
	return err
}

// TryReserveMemory is like ReserveMemory but does not wait. Use it for incremental allocations.
func (b *Backend) TryReserveMemory(n int) error {
	err := b.Memory.TryReserve(n)
	if err == nil {
		b.commandBytes.Add(int64(n))
	}
	return err
}

// RunningConns returns the connections that the running statement uses at this moment. It is safe
// for concurrent use, but the caller may read only what never changes in a connection.
func (b *Backend) RunningConns() (conns []*pool.Conn) {
	// Forwarding watches one connection, and the executor tracks its own separately.
	if c := b.cur.Load(); c != nil {
		conns = append(conns, c)
	}
	b.runMu.Lock()
	defer b.runMu.Unlock()
	for c := range b.running {
		conns = append(conns, c)
	}
	return conns
}

// WaitContext returns the context that the running statement uses to wait for a pooled connection
// or a primary. Kill cancels it. It is not used to wait for a server's response.
func (b *Backend) WaitContext() context.Context { return b.wait.Load().ctx }

// waitContextWithin is like WaitContext, but the result is also canceled when ctx is done.
func (b *Backend) waitContextWithin(ctx context.Context) (context.Context, func()) {
	// WaitContext already derives from it.
	if ctx == b.ctx {
		return b.WaitContext(), func() {}
	}
	w, cancel := context.WithCancelCause(b.WaitContext())
	stop := context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })
	return w, func() { stop(); cancel(nil) }
}

// Interrupted returns the reason passed to Kill, or nil if the running statement was not killed.
func (b *Backend) Interrupted() error {
	w := b.WaitContext()
	if w.Err() == nil {
		return nil
	}
	cause := context.Cause(w)
	if _, ok := errcode.Of(cause); ok {
		return cause
	}
	// The session's own context has ended.
	return errcode.New(errcode.Killed)
}

// Kill aborts the running statement, whether it is waiting for a connection or a primary or
// executing on servers. reason is the error returned to the client. A COMMIT in progress is not
// interrupted. Kill is safe for concurrent use.
func (b *Backend) Kill(reason error) {
	// The context keeps only its first cause, which resumeAfterDeadlock may withdraw.
	if !errcode.Has(reason, errcode.Deadlock) {
		b.killReason.Store(new(reason))
	}
	b.wait.Load().cancel(reason)
	// The generation tells the goroutine whether the session still waits for this very response.
	gen := b.watchGen.Load()
	// Killing the connection of a write makes its outcome unknown, which a time limit never does on
	// a server.
	mayClose := !errcode.Has(reason, errcode.TimeLimit)
	if c := b.cur.Load(); c != nil {
		hard := mayClose && c.KillHard.Load()
		// Of this and Unwatch, exactly one succeeds. KillHard was read first, as releasing c clears
		// it.
		if b.cur.CompareAndSwap(c, nil) { // the session will not return c to the pool now
			go b.killOnServer(c, hard, func() bool { return b.watchGen.Load() == gen })
		}
	}
	// One goroutine for each connection is enough, however often Kill is called.
	b.runMu.Lock()
	for c, killed := range b.running {
		if !killed {
			b.running[c] = true
			go b.killOnServer(c, mayClose && c.KillHard.Load(), func() bool { return b.isKillPending(c) })
		}
	}
	b.runMu.Unlock()
}

// ClearKill lets the command's next statement run, if Kill was called with reason. It must be
// called between statements.
func (b *Backend) ClearKill(reason error) {
	if errors.Is(context.Cause(b.WaitContext()), reason) && b.ctx.Err() == nil {
		b.killReason.Store(nil)
		b.resetWaitContext()
	}
}

// Abandon records that the client no longer reads results, so the remaining rows are not fetched.
// It is safe for concurrent use.
func (b *Backend) Abandon() { b.abandoned.Store(true) }

// killOnServer kills the statement that runs on c. A KILL that reaches the server before the
// statement has no effect, so it is resent while the session is still waiting. If the KILL cannot
// be delivered, c is closed, because the server may never respond. If hard is set, a statement that
// outlasts the first attempts loses its connection.
func (b *Backend) killOnServer(c *pool.Conn, hard bool, stillWaiting func() bool) {
	const maxAttempts, timeout = 10, 5 * time.Second // covers the time the statement may be in transit
	// Clients give up by the hundred when a server is slow, and their KILLs queue. No client awaits
	// such a session, and it has no later statement that a late KILL could hit.
	limit := timeout
	kill := c.KillOnServer
	if b.hangUp.load() == stopped {
		limit = abandonedKillTimeout
		kill = c.KillAbandoned
	}
	// The end of the session is one of the reasons for a kill.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(b.ctx), limit)
	defer cancel()
	ticker := time.NewTicker(timeout / maxAttempts)
	defer ticker.Stop()
	// Killing the connection leaves the outcome of a write unknown, and disconnects the client.
	// Most writes that are killed wait for a lock and not for an ACK, so killing the query ends
	// them.
	const queryAttempts = 2
	for attempt := range maxAttempts {
		err := kill(ctx, hard && attempt >= queryAttempts)
		// The time ran out during a repetition. The server has had its KILL.
		if err != nil && attempt > 0 && ctx.Err() != nil {
			return
		}
		if err != nil {
			// If the server has refused the KILL, it is alive and will answer the statement too.
			if _, responded := errors.AsType[*wire.MySQLError](err); !responded && stillWaiting() {
				_ = c.Conn.Kill() // it may be closed already
				// The session can go on now, but a server does not stop a scan for a closed
				// connection.
				if deadline, _ := ctx.Deadline(); limit < abandonedKillTimeout && time.Now().After(deadline) {
					err = killClosed(ctx, c)
				}
			}
			if err != nil {
				b.cfg.warnOfFailedKill(c, err)
			}
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if !stillWaiting() {
			return
		}
	}
}

// abandonedKillTimeout limits a KILL for which no client waits.
const abandonedKillTimeout = time.Minute

// killClosed kills the statement of a connection that the gateway has closed, even if ctx has
// ended.
func killClosed(ctx context.Context, c *pool.Conn) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abandonedKillTimeout)
	defer cancel()
	return c.KillAbandoned(ctx, false)
}

// warnOfFailedKill logs at most one line per second, because KILLs fail by the hundred.
func (cfg *Config) warnOfFailedKill(c *pool.Conn, err error) {
	total := cfg.failedKills.Add(1)
	if now := time.Now().Unix(); cfg.killWarnedAt.Swap(now) != now {
		cfg.Log.Warn("cannot kill statement on server", "server", c.Pool().Addr(), "error", err, "total", total)
	}
}

// isKillPending reports whether the executor is still using a connection that Kill has targeted.
func (b *Backend) isKillPending(c *pool.Conn) bool {
	b.runMu.Lock()
	defer b.runMu.Unlock()
	return b.running[c]
}

// Watch registers c as the connection on which the session awaits a response, so that Kill can
// reach it. Only one connection is watched at a time.
func (b *Backend) Watch(c *pool.Conn) {
	b.watchGen.Add(1)
	b.cur.Store(c)
	b.redeliverKill()
}

// redeliverKill repeats a kill that arrived after the statement started but before its connection
// was registered.
func (b *Backend) redeliverKill() {
	// Kill cancels before it looks for connections, and this looks after registering one. So at
	// least one of the two sees the other.
	if ctx := b.WaitContext(); ctx.Err() != nil {
		b.Kill(context.Cause(ctx))
	}
}

// Unwatch undoes Watch and reports whether a KILL has been sent for the statement or is pending.
func (b *Backend) Unwatch(c *pool.Conn) (killed bool) {
	b.watchGen.Add(1)
	killed = !b.cur.CompareAndSwap(c, nil)
	// The KILL may still arrive, and must not hit the next session that uses c.
	c.KillPending = c.KillPending || killed
	return killed
}

// track registers or unregisters a connection that Kill must reach.
func (b *Backend) track(c *pool.Conn, on bool) {
	if on {
		defer b.redeliverKill() // runs after c is registered and runMu is unlocked
	}
	b.runMu.Lock()
	defer b.runMu.Unlock()
	if on {
		if b.running == nil {
			b.running = map[*pool.Conn]bool{}
		}
		b.running[c] = false
		return
	}
	// The KILL may still arrive, and must not hit the next session that uses c.
	c.KillPending = c.KillPending || b.running[c]
	delete(b.running, c)
}

// release returns a tracked connection to its pool.
func (b *Backend) release(c *pool.Conn) {
	b.track(c, false)
	c.Release()
}

// releaseFailed is ReleaseFailed for a tracked connection.
func (b *Backend) releaseFailed(sh *discovery.Shard, c *pool.Conn, p *plan.Plan) {
	b.track(c, false)
	b.ReleaseFailed(sh, c, p)
}

// Endpoint selects the shard's server for the current statement. It waits if the shard has no
// primary.
func (b *Backend) Endpoint(sh *discovery.Shard, write bool) (*discovery.Endpoint, error) {
	b.noteWrite(write)
	ep, err := b.Route.Endpoint(b.WaitContext(), sh, write)
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	return ep, nil
}

// Get returns a connection to ep with the session's settings, for use by one statement that started
// on sh.
func (b *Backend) Get(
	h *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint, write bool,
) (*pool.Conn, error) {
	return b.connectWithin(b.WaitContext(), h.BriefWait(sh), h.Shard(sh), ep, pool.Session, b.identity, b.Settings,
		write)
}

// BufferIfUnreachable buffers the statement after Get failed with err, and returns the endpoint to
// retry on. That may belong to another shard; see route.BufferState.Shard. It returns false if
// waiting cannot resolve the error.
func (b *Backend) BufferIfUnreachable(
	waitCtx context.Context, h *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint, err error,
) (*discovery.Endpoint, bool) {
	if errcode.Has(err, errcode.SourceDenied) || crashguard.IsRefusal(err) { // the server is not at fault
		return nil, false
	}
	// Sending a shed statement elsewhere would spread a flood from the replicas to the primary.
	if errors.Is(err, pool.ErrShed) {
		if h.BriefWait(sh) > 0 { // any shard can run it, and the others may be idle
			return b.Route.AvoidFull(h, sh, ep), true
		}
		return nil, false
	}
	// A read on a replica need not wait if another server can answer it.
	if next := b.Fallback(waitCtx, h, sh, ep); next != nil {
		return next, true
	}
	// One shard that is overloaded must not keep the sessions that prefer it from connecting.
	if pool.IsBusy(err) && h.BriefWait(sh) > 0 {
		return b.Route.AvoidFull(h, sh, ep), true
	}
	if next := b.substitute(waitCtx, h, sh, err); next != nil {
		return next, true
	}
	if !route.IsUnreachable(err) || isRefusal(err) {
		return nil, false
	}
	return b.Route.Buffer(waitCtx, h, sh, ep)
}

// WriteNotApplied reports whether a write whose connection to the shard's primary was lost
// definitely had no effect. It may block to find out. A false result means that the outcome is
// unknown.
func (b *Backend) WriteNotApplied(sh *discovery.Shard, c *pool.Conn, err error) bool {
	return b.Route.WriteNotApplied(b.WaitContext(), sh, c, err)
}

// WriteNotAppliedOn is WriteNotApplied for the connection of a shard session.
func (b *Backend) WriteNotAppliedOn(p *ShardSession, err error) bool {
	return b.WriteNotApplied(p.shard, p.Conn, err)
}

// ConnectError converts an error from Get into the error for the client.
func (b *Backend) ConnectError(ep *discovery.Endpoint, err error) error {
	// A kill ends the wait for a connection with an error of its own, which explains nothing.
	if reason := b.Interrupted(); reason != nil {
		return reason
	}
	if stall := pool.StallCause(err); stall != nil {
		return errcode.Wrap(errcode.ServerStalled, stall)
	}
	if isRefusal(err) {
		return err
	}
	if errors.Is(err, pool.ErrDefaultMode) {
		return errcode.Refused("cannot use the server of %s: %v", ep, pool.ErrDefaultMode)
	}
	if busy := BusyError(ep, err); busy != nil {
		return busy
	}
	// A working server has refused the login or the session's settings, and its message says why.
	if _, ok := errors.AsType[*wire.MySQLError](err); ok && !route.IsUnreachable(err) {
		return err
	}
	return errcode.Wrap(errcode.ServerUnreachable, err, ep.String())
}

// isRefusal reports whether an error from Get is final, and already explains itself. Connecting has
// waited for a user's account.
func isRefusal(err error) bool {
	isSources := errcode.Has(err, errcode.SourceLoginFailed) || errcode.Has(err, errcode.SourceDenied)
	isBehind := errcode.Has(err, errcode.AccountNotReady) || errcode.Has(err, errcode.ReplicaLacksDDL)
	isForbidden := planfence.IsRefusal(err) || crashguard.IsRefusal(err)
	return isSources || isBehind || isForbidden
}

// BusyError returns the client's error if err means that a working server had no connection to
// spare, and nil otherwise.
func BusyError(ep *discovery.Endpoint, err error) error {
	switch {
	case errors.Is(err, pool.ErrShed):
		return errcode.New(errcode.Overloaded, ep.Alias)
	case errors.Is(err, pool.ErrFull):
		return errcode.Wrap(errcode.ServerFull, err, ep.String())
	case errors.Is(err, pool.ErrExhausted):
		return errcode.Wrap(errcode.PoolExhausted, err, ep.Alias, ep.Pool.Max())
	}
	return nil
}

// ConnLostError reports that a server connection was lost while a statement was in flight.
type ConnLostError struct {
	Sent    bool // the statement may have reached the server
	NoRetry bool // cannot be resent, even though the client has received nothing
	Err     error
}

func (e *ConnLostError) Error() string { return "connection to the server was lost: " + e.Err.Error() }
func (e *ConnLostError) Unwrap() error { return e.Err }

// orInterrupted returns the kill reason if the statement was killed, and err otherwise.
func (b *Backend) orInterrupted(err error) error {
	if reason := b.Interrupted(); reason != nil {
		return reason
	}
	return err
}

// QueryAll reads a small result into memory and returns at most limit rows.
func QueryAll(ctx context.Context, c *pool.Conn, sql string, limit int) ([]wire.Column, [][][]byte, error) {
	rows, err := c.Query(ctx, sql)
	if err != nil {
		return nil, nil, err
	}
	defer rows.Close()
	cols := append([]wire.Column(nil), rows.Columns()...)
	var out [][][]byte
	for rows.Next() {
		// The rest must still be read before the connection can be used again.
		if len(out) >= limit {
			continue
		}
		vals := rows.Values()
		row := make([][]byte, len(vals))
		for i, v := range vals {
			// The values point into the connection's buffer. A nil one is NULL, and must stay nil.
			if v != nil {
				row[i] = append([]byte{}, v...)
			}
		}
		out = append(out, row)
	}
	if err := rows.Close(); err != nil {
		return nil, nil, err
	}
	if err := rows.Err(); err != nil {
		return nil, nil, err
	}
	return cols, out, nil
}

// Warning is one row of SHOW WARNINGS.
type Warning = dml.Warning

// MaxWarnings is the number of warnings kept per statement, like max_error_count.
const MaxWarnings = 1024

// AddConditions reads all conditions of the statement that has just failed on c, and stores them in
// the server's error. Only this connection has them, and the client's SHOW WARNINGS may get
// another.
func (b *Backend) AddConditions(c *pool.Conn, err error) {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if !fromServer || my.Conditions != nil {
		return
	}
	// A server in trouble must not delay the error, or the release of the locks.
	if isTransient(err) || b.Interrupted() != nil {
		return
	}
	for _, w := range b.Warnings(c, nil) {
		my.Conditions = append(my.Conditions, wire.Condition{Level: w.Level, Code: w.Code, Text: w.Text})
	}
}

// Warnings appends the warnings of the last statement on c, up to a total of MaxWarnings.
func (b *Backend) Warnings(c *pool.Conn, to []Warning) []Warning {
	rows, err := c.Query(b.ctx, "SHOW WARNINGS")
	if err != nil {
		// The statement has succeeded, so the client only misses its warnings.
		c.Dirty = true
		return to
	}
	defer rows.Close()
	return appendWarnings(to, rows)
}

// appendWarnings appends the result of SHOW WARNINGS, up to a total of MaxWarnings.
func appendWarnings(to []Warning, rows *client.Rows) []Warning {
	for rows.Next() && len(to) < MaxWarnings {
		v := rows.Values()
		if len(v) < 3 {
			break
		}
		code, _ := strconv.ParseUint(string(v[1]), 10, 16) // 0 if not numeric
		to = append(to, Warning{Level: string(v[0]), Code: uint16(code), Text: string(v[2])})
	}
	return to
}
