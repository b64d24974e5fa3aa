// Package pool implements the gateway's bounded connection pools, one per server. Connections are
// reused in LIFO order, so that a few stay warm and the rest time out.
//
// A connection has an identity, a class and settings. The class consists of protocol options that
// affect the wire format and cannot change after login. The settings (session variables, character
// set, database) can change. Get prefers an idle connection that matches all three. Otherwise it
// opens a new connection if the pool is below its limit, or reconfigures an idle one.
//
// The pool itself sends statements only to apply settings, to kill a statement, to check
// read_only and to detect a stalled server.
package pool

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Class is the set of protocol options that affect the bytes forwarded to a client.
type Class uint8

// Bits of a Class.
const (
	DeprecateEOF Class = 1 << iota // results end in an OK packet, without an EOF after the columns
	SessionTrack                   // OK packets carry length-encoded info and state changes
	FoundRows                      // UPDATE reports matched rather than changed rows
	classes      = 1 << 3
)

// Settings is the session state that a connection must have. The caller interns Settings, so equal
// settings have the same pointer. nil is the state right after login.
type Settings struct {
	// SQL is one SET statement that brings a freshly reset connection into this state.
	SQL string
	// Key identifies the settings in logs.
	Key string

	// These describe the effect of SQL.
	SetsTimestamp bool   // NOW() is fixed by the timestamp variable
	Serializable  bool   // the isolation level is SERIALIZABLE
	NonUTF8Client bool   // the client's character set is not UTF-8
	ClientCharset string // empty for utf8mb4
}

// Charset returns the character set of the client's statements. s may be nil.
func (s *Settings) Charset() string {
	if s == nil || s.ClientCharset == "" {
		return "utf8mb4"
	}
	return s.ClientCharset
}

// Errors returned by Get.
var (
	// ErrClosed means that the pool was closed.
	ErrClosed = errors.New("pool is closed")
	// ErrExhausted means that all connections stayed in use until the timeout.
	ErrExhausted = errors.New("all connections to the server are in use")
	// ErrFull means that the server stayed at its connection limit until the timeout. The server's
	// error is included only as text, because it concerns the gateway's login and must not be
	// mistaken for a statement's response.
	ErrFull = errors.New("the server has too many connections")
)

// Config configures a Pool.
type Config struct {
	Dial client.Config // address, account and database; the pool sets the class options
	// Login is the gateway's account. It defaults to the one in Dial.
	Login credentials.Login
	// Max is how many connections may be open at once, in use and idle.
	Max int
	// Wait is how long Get waits when all connections are in use or the server is at its connection
	// limit.
	Wait time.Duration
	// IdleTimeout is how long an unused connection stays open.
	IdleTimeout time.Duration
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
	Open, Idle, Waiting    int
	Dials, Waits, Timeouts uint64
	Refused                uint64 // dials rejected because of the server's connection limit
	Resets, StaleDiscarded uint64
}

// stackKey names one stack of idle connections.
type stackKey struct {
	class    Class
	settings *Settings
	identity *Identity
}

type stack struct {
	key   stackKey
	conns []*Conn
}

// Pool is the set of connections to one server. Safe for concurrent use.
type Pool struct {
	cfg    Config
	shares shares

	mu        sync.Mutex
	stacks    map[stackKey]*stack
	open      int
	idle      int
	waiters   []chan grant // first in, first out
	full      bool         // the server is at its connection limit; one waiter probes it
	all       map[*Conn]struct{}
	closed    bool
	killSlots chan struct{} // limits the additional connections used for KILL
	overflow  overflowSet
	scratch   atomic.Pointer[Pool] // nil until Scratch is called

	logins  map[*usage]context.CancelFunc // logins in progress; guarded by mu
	alive   bool                          // work has completed since the last watchdog tick; guarded by mu
	closing chan struct{}                 // closed by Close
	stall   atomic.Pointer[stallState]    // nil while the server makes progress

	dials, waits, timeouts, refused, resets, stale atomic.Uint64
}

// New creates a pool. Connections are opened on demand.
func New(cfg Config) *Pool {
	if cfg.Login.User == "" {
		cfg.Login = credentials.Login{User: cfg.Dial.User, Password: cfg.Dial.Password}
	}
	p := &Pool{
		cfg: cfg, stacks: map[stackKey]*stack{}, all: map[*Conn]struct{}{},
		shares:    shares{max: cfg.Max, users: map[string]*share{}},
		killSlots: make(chan struct{}, maxKillConns),
		overflow:  overflowSet{slots: make(chan struct{}, maxOverflowConns), busy: map[*client.Conn]*usage{}},
		logins:    map[*usage]context.CancelFunc{}, closing: make(chan struct{}),
	}
	if timeout := cfg.StallTimeout; timeout > 0 {
		w := &watchdog{pool: p, detector: stallDetector{tick: min(timeout/10, time.Second), timeout: timeout}}
		go w.run()
	}
	return p
}

// maxKillConns is the number of connections beyond the pool limit that may be open at once to send
// KILL.
const maxKillConns = 4

// Addr returns the server's address.
func (p *Pool) Addr() string { return p.cfg.Dial.Addr }

// Max returns the pool's connection limit.
func (p *Pool) Max() int { return p.cfg.Max }

// Conn is a connection checked out from a pool. Except for Kill, it is not safe for concurrent use.
type Conn struct {
	*client.Conn
	clock    int64 // see SetClock
	pool     *Pool
	class    Class
	settings *Settings
	identity *Identity
	share    *share // set while a user has the connection
	idleAt   time.Time
	handles  handles
	usage    usage
	cleanup  *time.Timer // see scheduleCleanup; guarded by Pool.mu
	// Dirty means that the session state may differ from the settings, so the connection is reset
	// before reuse.
	Dirty bool
	// KillPending means that a KILL may still be in flight. The connection is closed on release, so
	// that the KILL cannot hit another session's statement.
	KillPending bool
	// KillHard means that the running statement must be stopped by killing its connection. In
	// MariaDB, KILL QUERY does not interrupt an autocommit write that is waiting for a semi-sync
	// ACK.
	KillHard    atomic.Bool
	writable    bool        // read_only was off when checked on this connection
	refreshed   bool        // its grants changed after login
	discarded   bool        // closed, and its slot released
	invalidated atomic.Bool // aborted, or opened during a primary term that has ended
}

// Class returns the connection's class.
func (c *Conn) Class() Class { return c.class }

// Pool returns the pool that the connection belongs to.
func (c *Conn) Pool() *Pool { return c.pool }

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

// Database returns the name of the keyspace's database on the server.
func (p *Pool) Database() string { return p.cfg.Dial.Database }

// RecordKey returns the key that signs the redo records of multi-shard transactions.
func (p *Pool) RecordKey() []byte { return redo.Key(p.cfg.Login.Secret()) }

// MarkSettings records that the caller has applied s to the connection. Statements prepared earlier
// may have a different meaning under s, so a change marks the connection dirty to keep other
// sessions from reusing them.
func (c *Conn) MarkSettings(s *Settings) {
	c.Dirty = c.Dirty || c.settings != s
	c.settings = s
}

// Get returns a connection of the gateway's account with the given class and settings. If a
// matching connection is idle, no network round trip is needed.
func (p *Pool) Get(ctx context.Context, class Class, settings *Settings) (*Conn, error) {
	return p.get(ctx, waiter{}, stackKey{class, settings, nil})
}

func (p *Pool) get(ctx context.Context, w waiter, key stackKey) (*Conn, error) {
	class, settings := key.class, key.settings
	for {
		c, err := p.take(ctx, &w, key)
		if err == nil && c != nil {
			// The class cannot change after login, but the user can.
			usable := c.class == class
			if usable && c.identity != key.identity {
				usable = c.changeUser(ctx, key.identity, settings)
			}
			if !usable { // its slot is reused for a new connection
				c.closeOnly()
				c = nil
			}
		}
		if err == nil && c == nil {
			c, err = p.dial(ctx, key)
			if isTooManyConnections(err) {
				p.markFull(&w, err)
				continue
			}
			p.endProbe(&w, err != nil && ctx.Err() == nil)
			return c, err
		}
		p.endProbe(&w, false)
		if err != nil {
			return nil, err
		}
		if c.stale() {
			p.stale.Add(1)
			c.Discard()
			continue
		}
		if c.settings == settings && !c.Dirty {
			return c, nil
		}
		if err := c.resetTo(ctx, settings); err != nil {
			c.Discard()
			// The server has refused the settings, and would do so on any connection.
			var my *wire.MySQLError
			if errors.As(err, &my) {
				return nil, err
			}
			continue
		}
		return c, nil
	}
}

// take returns the best matching idle connection, which may be of any class. A nil connection
// without an error means that a slot is reserved and the caller must dial.
func (p *Pool) take(ctx context.Context, w *waiter, key stackKey) (*Conn, error) {
	for {
		p.mu.Lock()
		if p.closed {
			p.mu.Unlock()
			return nil, ErrClosed
		}
		if c := p.takeMatching(key); c != nil {
			p.mu.Unlock()
			return c, nil
		}
		// A new connection is preferred to resetting one that has the settings of another session.
		if p.hasRoom() && (!p.full || w.probeDue) {
			p.open++
			p.mu.Unlock()
			return nil, nil
		}
		if c := p.steal(key.class); c != nil {
			p.mu.Unlock()
			return c, nil
		}
		ch := make(chan grant, 1)
		p.waiters = append(p.waiters, ch)
		p.mu.Unlock()
		g, err := p.await(ctx, w, ch)
		if err != nil || g.conn != nil || g.slot {
			return g.conn, err
		}
	}
}

// takeMatching removes and returns the most recently used idle connection of a stack. The caller
// must hold p.mu.
func (p *Pool) takeMatching(key stackKey) *Conn {
	st := p.stacks[key]
	if st == nil || len(st.conns) == 0 {
		return nil
	}
	n := len(st.conns)
	c := st.conns[n-1]
	st.conns[n-1] = nil
	st.conns = st.conns[:n-1]
	p.idle--
	return c
}

// steal removes and returns a least recently used idle connection, preferably of the given class.
// The caller must hold p.mu.
func (p *Pool) steal(class Class) *Conn {
	var best *stack
	for _, st := range p.stacks {
		if len(st.conns) == 0 {
			delete(p.stacks, st.key)
			continue
		}
		if best == nil {
			best = st
			continue
		}
		// A connection of another class must be replaced, so the class counts before the age.
		same, bestSame := st.key.class == class, best.key.class == class
		older := st.conns[0].idleAt.Before(best.conns[0].idleAt)
		betterClass := same && !bestSame
		if betterClass || same == bestSame && older {
			best = st
		}
	}
	if best == nil {
		return nil
	}
	c := best.conns[0]
	best.conns = slices.Delete(best.conns, 0, 1)
	p.idle--
	return c
}

// dial opens a connection in a slot that take has reserved.
func (p *Pool) dial(ctx context.Context, key stackKey) (*Conn, error) {
	cc, err := p.loginAs(ctx, key.identity, key.class)
	if err != nil {
		p.releaseSlot()
		return nil, fmt.Errorf("connect to server %s: %w", p.Addr(), err)
	}
	c := &Conn{Conn: cc, pool: p, class: key.class, identity: key.identity, handles: newHandles(p.cfg.MaxHandles)}
	p.mu.Lock()
	p.all[c] = struct{}{}
	p.mu.Unlock()
	if key.settings != nil || c.ReadOnly() {
		if err := c.apply(ctx, key.settings); err != nil {
			c.Discard()
			return nil, err
		}
	}
	return c, nil
}

// Put returns a connection to the pool. The caller must have read every response, because the
// connection is reused as is. A connection that is broken, invalidated or has a pending KILL is
// discarded.
func (p *Pool) Put(c *Conn) {
	if c.discarded {
		return
	}
	defer p.shares.release(c.takeShare())
	c.ResetClock()
	outdated := c.refreshed || c.invalidated.Load()
	if c.Broken() || c.KillPending || outdated {
		c.Discard()
		return
	}
	c.KillHard.Store(false)
	p.mu.Lock()
	c.usage.ticks, p.alive = 0, true
	// Invalidate sets the flag under p.mu, and may have done so since the test above.
	if p.closed || c.invalidated.Load() {
		p.mu.Unlock()
		c.Discard()
		return
	}
	// The connection goes straight to the longest waiter, so that a new request cannot overtake it.
	if len(p.waiters) > 0 {
		ch := p.popWaiter()
		p.mu.Unlock()
		ch <- grant{conn: c}
		return
	}
	c.idleAt = coarseNow()
	key := stackKey{c.class, c.settings, c.identity}
	st := p.stacks[key]
	if st == nil {
		st = &stack{key: key}
		p.stacks[key] = st
	}
	st.conns = append(st.conns, c)
	p.idle++
	if c.Dirty {
		p.scheduleCleanup(c)
	}
	p.mu.Unlock()
}

// releaseSlot frees a slot or passes it to the first waiter. While the server is at its connection
// limit no waiter is woken, because the probing waiter will find the free slot.
func (p *Pool) releaseSlot() {
	p.mu.Lock()
	if len(p.waiters) > 0 && !p.closed && !p.full {
		ch := p.popWaiter()
		p.mu.Unlock()
		ch <- grant{slot: true}
		return
	}
	p.open--
	p.mu.Unlock()
}

// Reap closes connections that have exceeded the idle timeout and removes empty stacks. The pool's
// owner must call it periodically.
func (p *Pool) Reap(now time.Time) {
	var old []*Conn
	p.mu.Lock()
	for _, st := range p.stacks {
		n := 0
		for n < len(st.conns) && now.Sub(st.conns[n].idleAt) > p.cfg.IdleTimeout {
			n++
		}
		old = append(old, st.conns[:n]...)
		st.conns = slices.Delete(st.conns, 0, n)
		if len(st.conns) == 0 {
			delete(p.stacks, st.key)
		}
	}
	p.idle -= len(old)
	p.mu.Unlock()
	for _, c := range old {
		c.Discard()
	}
	p.shares.prune()
	p.reapOverflow(now.Add(-p.cfg.IdleTimeout))
	if s := p.scratch.Load(); s != nil {
		s.Reap(now)
	}
}

// DropIdle closes all idle connections, for example after the server at the address has changed.
func (p *Pool) DropIdle() { p.Reap(time.Now().Add(1000 * time.Hour)) }

// invalidateGracePeriod is how long Invalidate keeps connections open for in-flight responses. A
// fenced server rejects a statement within milliseconds. Without that response, the client could
// not know that the statement had no effect.
const invalidateGracePeriod = 200 * time.Millisecond

// Invalidate closes all current connections after a primary term has ended, which the server may
// not know yet. The pool remains usable. Nothing more can be sent on the old connections, and
// pending reads fail after invalidateGracePeriod.
func (p *Pool) Invalidate() {
	if s := p.scratch.Load(); s != nil {
		s.Invalidate()
	}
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
	ws := p.waiters
	p.waiters = nil
	p.mu.Unlock()
	for _, ch := range ws {
		close(ch)
	}
	if s := p.scratch.Load(); s != nil {
		s.Close()
	}
	p.DropIdle()
}

// Stats returns the current counters.
func (p *Pool) Stats() Stats {
	p.mu.Lock()
	s := Stats{Open: p.open, Idle: p.idle, Waiting: len(p.waiters)}
	p.mu.Unlock()
	s.Dials, s.Waits, s.Timeouts = p.dials.Load(), p.waits.Load(), p.timeouts.Load()
	s.Waiting += p.shares.waiting()
	s.Refused = p.refused.Load()
	s.Resets, s.StaleDiscarded = p.resets.Load(), p.stale.Load()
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
	c.closeOnly()
	c.pool.releaseSlot()
	c.pool.shares.release(c.takeShare())
}

func (c *Conn) closeOnly() {
	c.pool.mu.Lock()
	delete(c.pool.all, c)
	c.pool.mu.Unlock()
	_ = c.Conn.Close()
}

// Kill kills the statement on server connection id, or the whole connection if hard is set. It
// dials outside the pool limit, so it works when the pool is exhausted. It blocks until the server
// responds.
func (p *Pool) Kill(ctx context.Context, id uint32, hard bool) error {
	select {
	case p.killSlots <- struct{}{}:
		defer func() { <-p.killSlots }()
	case <-ctx.Done():
		return fmt.Errorf("kill a statement on %s: %w", p.Addr(), ctx.Err())
	}
	cc, err := client.Dial(ctx, p.ownConfig())
	if err != nil {
		return fmt.Errorf("connect to server %s to kill a statement: %w", p.Addr(), err)
	}
	defer cc.Close()
	return cc.KillSession(ctx, uint64(id), hard)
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

// apply applies settings to a new or freshly reset connection. A reset restores the server's
// default character set, so a character set is applied even for nil settings.
func (c *Conn) apply(ctx context.Context, settings *Settings) error {
	sql := baseSQL
	if settings != nil {
		sql = settings.SQL
	}
	if _, err := c.Exec(ctx, c.restrict(sql)); err != nil {
		return fmt.Errorf("apply session settings on connection to %s: %w", c.pool.Addr(), err)
	}
	c.settings = settings
	return nil
}

// baseSQL restores the character set, which COM_RESET_CONNECTION resets to the server default in
// MySQL.
const baseSQL = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci"

// idleCheckThreshold is the idle time after which Get checks whether the server has closed a
// connection. The check costs a system call, so busy connections skip it.
const idleCheckThreshold = 5 * time.Millisecond

// stale reports whether the server has closed the connection or sent unsolicited data.
func (c *Conn) stale() bool {
	if coarseNow().Sub(c.idleAt) < idleCheckThreshold {
		return false
	}
	return c.Wire().CheckIdle() != nil
}
