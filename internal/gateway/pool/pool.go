// Package pool implements the gateway's bounded connection pools, one per server. Connections are
// reused in LIFO order, so that a few stay warm and the rest time out.
//
// A connection has an identity, a class, settings and a default database. The class consists of
// protocol options that affect the wire format and cannot change after login. The identity, the
// settings (session variables and character set) and the database can change. Acquire prefers an
// idle connection that matches all four. Otherwise it reconfigures an idle one, or opens one if
// hardly any are idle.
//
// Two limits apply. The pool has one for each Use. The server's max_connections is shared with
// other gateways by the rules of package capacity. See docs/design/connections.md.
//
// A client's statement must also pass the admission of package overload before it gets a
// connection.
//
// The pool itself sends statements only to apply settings, to sample the server's load, to
// kill a statement, to check read_only and to detect a stalled server.
package pool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Class is the set of protocol options that affect the bytes forwarded to a client.
type Class uint8

// Bits of a Class.
const (
	DeprecateEOF     Class = 1 << iota // results end in an OK packet, without an EOF after the columns
	SessionTrack                       // OK packets carry length-encoded info and state changes
	FoundRows                          // UPDATE reports matched rather than changed rows
	ExtendedMetadata                   // column definitions have MariaDB's extended metadata, if the server offers it
)

// Settings is the session state that a connection must have. The caller interns Settings, so equal
// settings have the same pointer. nil is the state right after login.
type Settings struct {
	// SQL is one SET statement that brings a freshly reset connection into this state.
	SQL string
	// OlderSQL is SQL without the defaults of clients that MySQL 5.7 lacks, or "" if it has none.
	OlderSQL string
	// Key identifies the settings in logs.
	Key string

	// These describe the effect of SQL.
	SetsTimestamp bool   // NOW() is fixed by the timestamp variable
	Isolation     string // such as "READ-COMMITTED"; empty for the server's default
	ReadOnly      bool   // transactions are read-only by default
	NonUTF8Client bool   // the client's character set is not UTF-8
	ClientCharset string // empty for utf8mb4
	// ConvertsStrings is true if character_set_connection differs from ClientCharset.
	ConvertsStrings bool
	// SkipsKeyChecks is true if SQL may turn foreign_key_checks off.
	SkipsKeyChecks bool
	// DisablesKeyChecks is true if it is certain to.
	DisablesKeyChecks bool
	// SetsDatabaseCharset is true if SQL assigns character_set_database or collation_database.
	SetsDatabaseCharset bool
	// Restricted names a variable in SQL that only administrators of a server may assign, or is "".
	Restricted string
}

// Charset returns the character set of the client's statements. s may be nil.
func (s *Settings) Charset() string {
	if s == nil || s.ClientCharset == "" {
		return "utf8mb4"
	}
	return s.ClientCharset
}

// Errors returned by Acquire.
var (
	// ErrClosed means that the pool was closed.
	ErrClosed = errors.New("pool is closed")
	// ErrExhausted means that all connections stayed in use until the timeout.
	ErrExhausted = errors.New("all connections to the server are in use")
	// ErrFull means that the server stayed at its connection limit until the timeout. The server's
	// error is included only as text, because it concerns the gateway's login and must not be
	// mistaken for a statement's response.
	ErrFull = errors.New("the server has too many connections")
	// ErrShed means that admission has refused the statement because the server is overloaded.
	ErrShed = errors.New("the server is overloaded")
)

// IsBusy reports whether err means that the server, which is working, had no room for the request.
func IsBusy(err error) bool {
	return errors.Is(err, ErrExhausted) || errors.Is(err, ErrFull) || errors.Is(err, ErrShed)
}

// Config configures a Pool.
type Config struct {
	Dial client.Config // address, account and first database; the pool sets the class options
	// Login is the gateway's account. It defaults to the one in Dial.
	Login credentials.Login
	// External is set for the source of an import. It replaces Login and the TLS policy of Dial.
	External *External
	// Max is how many connections sessions may use at once. The limits of the other uses follow
	// from it.
	Max int
	// Shared makes the pool count the server's connections and leave room for other gateways and
	// for administration. Otherwise it notices only when the server refuses a login.
	Shared bool
	// Wait is how long Acquire waits when all connections are in use or the server is full.
	Wait time.Duration
	// IdleTimeout is the longest time for which an unused connection stays open; see
	// capacity.Load.IdleTime.
	IdleTimeout time.Duration
	// PeerTimeout, unless it is 0, replaces the server's net_write_timeout and wait_timeout on the
	// connections that run clients' statements, whatever their settings.
	PeerTimeout time.Duration
	// MaxHandles is how many prepared statements are kept on each connection.
	MaxHandles int
	// StallTimeout is how long the server may be silent or complete no commit before statements
	// fail with a *StallError. 0 disables the check.
	StallTimeout time.Duration
	// Log is required if StallTimeout is set.
	Log *slog.Logger
}

// Stats is a snapshot of a pool's counters.
type Stats struct {
	Open, Idle, Waiting    int       // of all uses
	InUse                  [uses]int // by Use
	Dials, Waits, Timeouts uint64
	Refused                uint64 // logins that found the server full
	LoginFailures          uint64 // logins that failed for another reason
	Resets, StaleDiscarded uint64
	UserChanges            uint64 // connections that passed to another user
	Yields                 uint64 // connections closed to make room on a full server
}

// Pool is the set of connections to one server. Safe for concurrent use.
type Pool struct {
	cfg            Config
	killSlots      chan struct{} // limits the additional connections used for KILL
	abandonedKills chan struct{} // limits the killSlots that KillAbandoned uses
	killConns      killConns
	accountTurn    chan struct{} // held while an account is created on a source
	check          sharedCheck
	life           lifeCheck

	mu           sync.Mutex
	lanes        [uses]lane
	all          map[*Conn]struct{}
	closed       bool
	load         capacity.Load
	sampledAt    time.Time
	isResampling bool
	counted      loginCount
	counting     chan struct{} // holds a token during a count; see loadAtLogin
	lastRefusal  error
	reaper       *time.Timer
	reapAt       time.Time // zero while the reaper is stopped

	// These are guarded by mu, except for cpus, which belongs to the sample in progress.
	admission                *overload.Controller
	isRegulating, isSampling bool
	cpus                     int

	logins  map[*usage]context.CancelFunc // logins in progress; guarded by mu
	alive   bool                          // work has completed since the last watchdog tick; guarded by mu
	closing chan struct{}                 // closed by Close
	stall   atomic.Pointer[stallState]    // nil while the server makes progress

	dials, waits, timeouts, refused, loginFailures atomic.Uint64
	resets, stale, userChanges, yields             atomic.Uint64
}

// New creates a pool. Connections are opened on demand.
func New(cfg Config) *Pool {
	if cfg.Login.User == "" {
		cfg.Login = credentials.Login{User: cfg.Dial.User, Password: cfg.Dial.Password}
	}
	p := &Pool{
		cfg: cfg, lanes: newLanes(cfg.Max), all: map[*Conn]struct{}{},
		killSlots: make(chan struct{}, maxKillConns), check: sharedCheck{turn: make(chan struct{}, 1)},
		accountTurn: make(chan struct{}, 1), abandonedKills: make(chan struct{}, maxKillConns-1),
		admission: overload.New(),
		logins:    map[*usage]context.CancelFunc{}, closing: make(chan struct{}),
		counting: make(chan struct{}, 1),
	}
	p.reaper = stoppedTimer(func() { p.reap(time.Now()) })
	for use := range uses {
		l := &p.lanes[use]
		l.retry = stoppedTimer(func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.dispatch(l, time.Now())
		})
	}
	if timeout := cfg.StallTimeout; timeout > 0 {
		w := &watchdog{pool: p, detector: stallDetector{tick: min(timeout/10, time.Second), timeout: timeout}}
		go w.run()
	}
	return p
}

// stoppedTimer returns a timer that calls f only after Reset.
func stoppedTimer(f func()) *time.Timer {
	t := time.AfterFunc(time.Hour, f)
	t.Stop()
	return t
}

// Addr returns the server's address.
func (p *Pool) Addr() string { return p.cfg.Dial.Addr }

// Max returns the limit for sessions.
func (p *Pool) Max() int { return p.cfg.Max }

// Conn is a connection checked out from a pool. Except for Kill, it is not safe for concurrent use.
type Conn struct {
	*client.Conn
	clock    int64 // see SetClock
	pool     *Pool
	class    Class
	settings *Settings
	identity *Identity
	database Database
	lane     *lane
	rank     capacity.Rank
	share    *share  // set while a user has the connection
	holder   *Holder // likewise, if the request had one
	owner    owner
	followUp followUp
	openedAt time.Time
	idleAt   time.Time
	handles  handles
	usage    usage
	cleanup  *time.Timer // see scheduleCleanup; guarded by Pool.mu
	// defaultLevel is the last Request.DefaultLevel that was not empty.
	defaultLevel string
	// Dirty means that the session state may differ from the settings, so the connection is reset
	// before reuse.
	Dirty bool
	// KillPending means that a KILL may still be in flight. The connection is closed on release, so
	// that the KILL cannot hit another session's statement.
	KillPending bool
	// KillHard means that only killing its connection may stop the running statement. In MariaDB,
	// KILL QUERY does not interrupt an autocommit write that is waiting for a semi-sync ACK.
	KillHard atomic.Bool
	// HasReadFence is set by the gateway once it has read on this connection what the primary
	// requires of it. A fence that begins later finds the connection in the process list.
	HasReadFence bool
	writable     bool        // read_only was off when checked on this connection
	askedAt      time.Time   // of the first call of CheckOnce
	mayHaveLeft  bool        // its default database may differ from the field database
	refreshed    bool        // its grants changed after login
	discarded    bool        // closed, and its slot released
	invalidated  atomic.Bool // aborted, or opened during a primary term that has ended
	// loggedInAs is the identity of the last login. Unlike identity, any goroutine may read it.
	loggedInAs atomic.Pointer[Identity]
}

// Class returns the connection's class.
func (c *Conn) Class() Class { return c.class }

// Pool returns the pool that the connection belongs to.
func (c *Conn) Pool() *Pool { return c.pool }

// Use returns the use for which the connection was opened.
func (c *Conn) Use() Use { return c.lane.use }

// Settings returns the connection's current settings.
func (c *Conn) Settings() *Settings { return c.settings }

// Writable reports whether the server accepts writes. A positive result is cached on the
// connection. This is safe because fencing a server also kills its connections.
func (c *Conn) Writable(ctx context.Context) (bool, error) {
	if c.writable {
		return true, nil
	}
	// The session's sql_select_limit may be 0. An explicit LIMIT overrides it.
	_, rows, err := c.QueryAll(ctx, "SELECT @@GLOBAL.read_only LIMIT 1")
	if err != nil {
		return false, fmt.Errorf("check read_only on %s: %w", c.pool.Addr(), err)
	}
	if len(rows) != 1 || len(rows[0]) != 1 {
		return false, fmt.Errorf("check read_only on %s: unexpected result with %d rows", c.pool.Addr(), len(rows))
	}
	// Newer MariaDB versions return OFF instead of 0.
	readOnly := rows[0][0].String()
	c.writable = readOnly == "0" || strings.EqualFold(readOnly, "OFF")
	return c.writable, nil
}

// RecordKey returns the key that signs the redo records of multi-shard transactions.
func (p *Pool) RecordKey() []byte { return redo.Key(p.cfg.Login.Secret()) }

// MarkSettings records that the caller has applied s to the connection. Statements prepared earlier
// may have a different meaning under s, so a change marks the connection dirty to keep other
// sessions from reusing them.
func (c *Conn) MarkSettings(s *Settings) {
	c.Dirty = c.Dirty || c.settings != s
	c.settings = s
}

// Get returns a session's connection of the gateway's account.
func (p *Pool) Get(ctx context.Context, class Class, settings *Settings) (*Conn, error) {
	return p.GetAs(ctx, nil, class, settings)
}

// GetAs is like Get for a user.
func (p *Pool) GetAs(ctx context.Context, id *Identity, class Class, settings *Settings) (*Conn, error) {
	return p.Acquire(ctx, Request{Identity: id, Class: class, Settings: settings})
}

// Acquire returns a connection, which the caller must release or discard. If a matching one is
// idle, it needs no network round trip and allocates nothing. After waiting for Config.Wait, it
// fails with an error that wraps ErrExhausted or ErrFull. It can fail sooner with ErrShed.
func (p *Pool) Acquire(ctx context.Context, r Request) (*Conn, error) {
	l := &p.lanes[r.Use]
	r.Database = p.databaseFor(&r)
	state := claim{Request: r}
	for {
		g, err := p.take(ctx, l, &state)
		var c *Conn
		if err == nil {
			c, err = p.prepare(ctx, l, &state, g)
		}
		if err != nil {
			p.returnTicket(&state)
			return nil, err
		}
		if c == nil {
			continue
		}
		if r.Holder != nil {
			r.Holder.conns.Add(1)
			c.holder = r.Holder
			c.owner.swap(r.Holder.Client, time.Now(), state.ticket)
		}
		return c, nil
	}
}

// prepare turns a grant into the connection that a claim asks for. It returns nil without an error
// if the claim needs another grant.
func (p *Pool) prepare(ctx context.Context, l *lane, state *claim, g grant) (*Conn, error) {
	c := g.conn
	if c == nil {
		return p.dial(ctx, l, state, g.priority)
	}
	if c.stale() {
		p.stale.Add(1)
		c.Discard()
		return nil, nil
	}
	if c.takeLevel(&state.Request) {
		c.Dirty = true
	}
	// The class cannot change after login, but the user can.
	usable := c.class == state.Class
	if usable && c.identity != state.Identity {
		usable = c.changeUser(ctx, &state.Request)
	}
	// A new connection takes its place. Trying the next idle one instead would let a user whose
	// login is refused destroy them all.
	if !usable {
		_ = c.Conn.Close() // the connection is being discarded
		p.mu.Lock()
		delete(p.all, c)
		l.logins++
		p.mu.Unlock()
		return p.dial(ctx, l, state, g.priority)
	}
	var err error
	if c.settings != state.Settings || c.Dirty {
		err = c.resetTo(ctx, state.Settings)
	}
	if err == nil {
		err = c.Select(ctx, state.Database)
	}
	if err == nil {
		return c, nil
	}
	// The clients of a dropped database must not destroy the connections of all others.
	if errno.Is(err, errno.NoSuchDatabase, errno.DatabaseAccessDenied) {
		c.Release()
		return nil, err
	}
	c.Discard()
	// The server would refuse the settings on any connection, and a caller that has given up would
	// fail on each.
	if _, fromServer := errors.AsType[*wire.MySQLError](err); fromServer || ctx.Err() != nil {
		return nil, err
	}
	return nil, nil
}

// dial opens a connection that the lane and the claim's share already count. It returns nil without
// an error if the server is full.
func (p *Pool) dial(ctx context.Context, l *lane, state *claim, priority capacity.Priority) (*Conn, error) {
	c := &Conn{
		pool: p, lane: l, class: state.Class, identity: state.Identity, database: state.Database, share: state.share,
		openedAt: time.Now(), handles: newHandles(p.cfg.MaxHandles),
	}
	c.loggedInAs.Store(c.identity)
	c.takeLevel(&state.Request)
	var err error
	c.Conn, err = p.loginAs(ctx, c.identity, c.class, c.database)
	if err == nil {
		c.Wire().OnReadError(c.noteReadError)
		// From here on the watchdog supervises it.
		p.mu.Lock()
		p.all[c] = struct{}{}
		p.mu.Unlock()
		c.rank, err = p.admit(ctx, c.Conn, priority)
		if err != nil {
			_ = c.Conn.Close() // the connection is being discarded
		}
	}
	if err != nil {
		err = fmt.Errorf("connect to server %s: %w", p.Addr(), err)
	}
	p.endLogin(ctx, c, err)
	if isRefusal(err) {
		state.refusal = err
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err := c.checkMode(ctx); err != nil {
		c.Discard()
		return nil, err
	}
	hasSettings := state.Settings != nil || c.ReadOnly() || c.defaultLevel != ""
	if hasSettings || c.waitsForClients() || p.IsExternal() {
		if err := c.apply(ctx, state.Settings); err != nil {
			c.Discard()
			return nil, err
		}
	}
	return c, nil
}

// endLogin accounts for the result of a login, and lets the next one start.
func (p *Pool) endLogin(ctx context.Context, c *Conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l, now := c.lane, time.Now()
	l.logins--
	if err != nil {
		p.forget(c)
	}
	_, fromServer := errors.AsType[*wire.MySQLError](err)
	switch {
	case isRefusal(err):
		p.noteRefusal(err)
		l.pauseLogins(now)
		l.refusals++
	case err == nil || fromServer || ctx.Err() != nil:
		// This says nothing about the logins of others.
	case c.Conn == nil && l.releasedAt.Before(c.openedAt):
		// The server seems to be down. If the waiters tried a few at a time, most of them would
		// learn that only after several timeouts, and miss the new primary.
		l.failWaiters(err)
	}
	p.dispatch(l, now)
}

// Put returns a connection to the pool. The caller must have read every response, because the
// connection is reused as is. A connection that is broken, invalidated or has a pending KILL is
// discarded.
func (p *Pool) Put(c *Conn) {
	if c.discarded {
		return
	}
	c.ResetClock()
	c.KillHard.Store(false)
	c.SetWriting(false)
	spoiled := c.Broken() || c.KillPending || c.refreshed
	if spoiled || !p.keep(c) {
		c.Discard()
	}
}

// keep makes a working connection available again. It returns false if it must be closed instead.
func (p *Pool) keep(c *Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Invalidate sets the flag under p.mu.
	if p.closed || c.invalidated.Load() {
		return false
	}
	l, now := c.lane, time.Now()
	c.detach(now)
	c.usage.ticks = 0
	p.alive = true
	l.releasedAt = now
	switch {
	case p.needsSample(c, now):
		p.isResampling = true // one sample at a time is enough
		go p.resample(c)
	case l.mustYield(c, p.load, now):
		p.yields.Add(1)
		l.yieldedAt = now
		// This lane's own waiters would otherwise take the place before another gateway could.
		l.pauseLogins(now)
		return false
	default:
		c.idleAt = now
		l.idle = append(l.idle, c)
		p.scheduleReap(now.Add(p.load.IdleTime(c.rank, p.cfg.IdleTimeout)))
		if c.Dirty {
			p.scheduleCleanup(c)
		}
	}
	p.dispatch(l, now)
	return true
}

// detach ends the connection's use by a user and a session. The caller must hold Pool.mu.
func (c *Conn) detach(now time.Time) {
	if c.share != nil {
		c.share.inUse--
		c.share = nil
	}
	if c.holder != nil {
		if c.followUp.isActive {
			c.endFollowUp(now)
		}
		ticket, since := c.owner.swap(0, time.Time{}, overload.Ticket{})
		c.holder.noteRelease(ticket)
		c.holder = nil
		if c.KillPending {
			c.pool.admission.NoteKilled(ticket, now)
		}
		c.pool.admission.Release(ticket, now.Sub(since), now)
	}
}

// forget removes a connection that is not idle from all counts. The caller must hold p.mu.
func (p *Pool) forget(c *Conn) {
	c.detach(time.Now())
	delete(p.all, c)
	c.lane.open--
}

// invalidateGracePeriod is how long Invalidate keeps connections open for in-flight responses. A
// fenced server rejects a statement within milliseconds. Without that response, the client could
// not know that the statement had no effect.
const invalidateGracePeriod = 200 * time.Millisecond

// Invalidate closes all current connections after a primary term has ended, which the server may
// not know yet. The pool remains usable. Nothing more can be sent on the old connections, and
// pending reads fail after invalidateGracePeriod.
func (p *Pool) Invalidate() {
	p.mu.Lock()
	conns := make([]*Conn, 0, len(p.all))
	for c := range p.all {
		c.invalidated.Store(true)
		conns = append(conns, c)
	}
	p.mu.Unlock()
	p.DropIdle()
	p.setStall(nil) // writes that wait in AdmitWrite move to the new primary
	// Half-closing stops new statements, but lets the rejection of a fenced server arrive.
	for _, c := range conns {
		_ = c.CloseWrite() // it may be closed already
	}
	time.AfterFunc(invalidateGracePeriod, func() {
		for _, c := range conns {
			_ = c.Kill() // it may be closed already
		}
	})
}

// Close closes the idle connections and rejects further requests. Connections in use are closed
// when they are released.
func (p *Pool) Close() {
	p.mu.Lock()
	if !p.closed {
		close(p.closing)
	}
	p.closed = true
	for use := range uses {
		p.lanes[use].failWaiters(ErrClosed)
		p.lanes[use].retry.Stop()
	}
	p.reaper.Stop()
	p.mu.Unlock()
	p.DropIdle()
}

// Stats returns the current counters.
func (p *Pool) Stats() Stats {
	s := Stats{
		Dials: p.dials.Load(), Waits: p.waits.Load(), Timeouts: p.timeouts.Load(), Refused: p.refused.Load(),
		LoginFailures: p.loginFailures.Load(), Resets: p.resets.Load(), StaleDiscarded: p.stale.Load(),
		UserChanges: p.userChanges.Load(), Yields: p.yields.Load(),
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for use := range uses {
		l := &p.lanes[use]
		s.Open += l.open
		s.Idle += len(l.idle)
		s.Waiting += len(l.queue)
		s.InUse[use] = l.inUse()
	}
	return s
}

// Release returns the connection to its pool.
func (c *Conn) Release() { c.pool.Put(c) }

// Discard closes the connection and frees its slot. It is idempotent.
func (c *Conn) Discard() {
	if c.discarded {
		return
	}
	c.discarded = true
	_ = c.Conn.Close() // the connection is being discarded
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forget(c)
	p.dispatch(c.lane, time.Now())
}

// resetTo resets the connection and applies new settings.
func (c *Conn) resetTo(ctx context.Context, settings *Settings) error {
	c.pool.resets.Add(1)
	if err := c.ResetConnection(ctx); err != nil {
		return fmt.Errorf("reset connection to %s: %w", c.pool.Addr(), err)
	}
	// The reset has dropped the server's prepared statements.
	c.handles.clear()
	c.settings, c.Dirty = nil, false
	return c.apply(ctx, settings)
}

// SettingsSQL returns the statement that gives a new connection the settings of c.
func (c *Conn) SettingsSQL() string {
	if c.settings == nil {
		return c.restrict(baseSQL)
	}
	return c.restrict(c.settings.SQL)
}

// apply applies settings to a new or freshly reset connection. A reset restores the server's
// default character set, so a character set is applied even for nil settings.
func (c *Conn) apply(ctx context.Context, settings *Settings) error {
	sql, older := baseSQL, baseSQL
	if settings != nil {
		sql = settings.SQL
		older = cmp.Or(settings.OlderSQL, sql)
	}
	var timeouts string
	if c.waitsForClients() {
		seconds := int64(c.pool.cfg.PeerTimeout / time.Second)
		timeouts = fmt.Sprintf(", SESSION net_write_timeout = %[1]d, SESSION wait_timeout = %[1]d", seconds)
	}
	sql = c.WithLevel(sql, settings)
	err := c.ExecSettings(ctx, c.restrict(sql+timeouts), c.restrict(older+timeouts))
	if err == nil && c.pool.IsExternal() {
		_, err = c.Exec(ctx, c.markSQL())
	}
	if err != nil {
		return fmt.Errorf("apply session settings on connection to %s: %w", c.pool.Addr(), err)
	}
	c.settings = settings
	return nil
}

// waitsForClients reports whether Config.PeerTimeout applies to the connection.
func (c *Conn) waitsForClients() bool { return c.pool.cfg.PeerTimeout > 0 && c.lane.forClients() }

// baseSQL restores the character set, which COM_RESET_CONNECTION resets to the server default in
// MySQL.
const baseSQL = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci"

// idleCheckThreshold is the idle time after which Acquire checks whether the server has closed a
// connection. The check costs a system call, so busy connections skip it.
const idleCheckThreshold = 5 * time.Millisecond

// stale reports whether the server has closed the connection or sent unsolicited data.
func (c *Conn) stale() bool {
	if time.Since(c.idleAt) < idleCheckThreshold {
		return false
	}
	return c.Wire().CheckIdle() != nil
}
