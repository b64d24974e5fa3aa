// Package clients is the registry of a gateway's client connections and their current activity. It
// looks up clients for KILL, lists them for SHOW PROCESSLIST, and enforces the idle and query
// timeouts. It also has busy sessions check whether their clients have disconnected. The actual
// killing is done through the Session interface.
package clients

import (
	"context"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// Session lets other goroutines interrupt a client session. Its methods are safe for concurrent use
// and do not block.
type Session interface {
	// Kill aborts the running statement. It also closes the connection unless queryOnly is set.
	Kill(queryOnly bool)
	// TimeOut aborts the running statement because it has run for longer than limit.
	TimeOut(limit time.Duration)
	// CheckClient is called every 100 ms while a command is older than that. The session does not
	// read from its socket then, and would not notice that the client has disconnected.
	CheckClient()
}

// maxText is the number of bytes kept of a running statement's text. 5,000 idle clients use at most
// 5 MB for it.
const maxText = 1024

// tick is the resolution of the registry's clock. A shared coarse clock avoids reading the system
// time for each statement.
const tick = 100 * time.Millisecond

// Client is the registry entry for one connection. Its session can update it while other goroutines
// read it.
type Client struct {
	id      uint32
	reg     *Registry
	session Session

	since       atomic.Int64 // registry clock at the start of the statement or idle period
	idleTimeout atomic.Int64 // nanoseconds; 0: none
	deadline    atomic.Int64 // of the running statement, on the registry clock; 0: none
	limit       atomic.Int64 // the timeout from which deadline follows

	mu       sync.Mutex // guards the fields below
	identity identity
	command  string // "" when idle
	text     []byte // of the latest command that had one
	hasText  bool   // the latest command had one

	oldPassword *atomic.Bool // may be nil
}

type identity struct{ user, host, database string }

// Info is a snapshot of a client's state.
type Info struct {
	ID                   uint32
	User, Host, Database string        // Database is "" when none is selected
	Command              string        // Sleep, Query, Execute, ...
	Text                 string        // first 1,024 bytes of the running statement; "" when idle
	Time                 time.Duration // duration of the statement or idle period, to 100 ms
	OldPassword          bool          // see WatchPassword
}

// CommandName returns the name that SHOW PROCESSLIST uses for a protocol command.
func CommandName(command byte) string {
	switch command {
	case wire.ComStmtExecute:
		return "Execute"
	case wire.ComStmtBulkExecute:
		return "Bulk_execute"
	case wire.ComStmtPrepare:
		return "Prepare"
	case wire.ComInitDB:
		return "Init DB"
	case wire.ComFieldList:
		return "Field List"
	case wire.ComChangeUser:
		return "Change user"
	case wire.ComPing:
		return "Ping"
	case wire.ComBinlogDump:
		return "Binlog Dump"
	case wire.ComBinlogDumpGTID:
		return "Binlog Dump GTID"
	}
	return "Query"
}

// ID returns the client's connection ID.
func (c *Client) ID() uint32 { return c.id }

// Session returns the client's session.
func (c *Client) Session() Session { return c.session }

// SetIdentity records the client's user, host and current database.
func (c *Client) SetIdentity(user, host, database string) {
	c.mu.Lock()
	c.identity = identity{user, host, database}
	c.mu.Unlock()
}

// WatchPassword names the flag that is set while the client's password is not the current one.
func (c *Client) WatchPassword(isOld *atomic.Bool) {
	c.mu.Lock()
	c.oldPassword = isOld
	c.mu.Unlock()
}

// SetIdleTimeout sets the client's idle timeout; 0 disables it.
func (c *Client) SetIdleTimeout(d time.Duration) { c.idleTimeout.Store(int64(d)) }

// IdleTimeout returns the client's idle timeout; 0 means none.
func (c *Client) IdleTimeout() time.Duration { return time.Duration(c.idleTimeout.Load()) }

// Begin records the start of a command. It copies text into a reused buffer, so it does not
// allocate in the steady state.
func (c *Client) Begin(command string, text []byte) {
	c.deadline.Store(0)
	c.since.Store(c.reg.clock.Load())
	c.mu.Lock()
	c.command = command
	// A ping, or the closing of a prepared statement, must not erase what LastText returns.
	c.hasText = len(text) > 0
	if c.hasText {
		c.text = append(c.text[:0], text[:min(len(text), maxText)]...)
	}
	c.mu.Unlock()
}

// SetQueryTimeout aborts the running command if it runs for another limit.
func (c *Client) SetQueryTimeout(limit time.Duration) {
	c.limit.Store(int64(limit))
	c.deadline.Store(int64(c.reg.Uptime() + limit))
}

// End records that the command has completed.
func (c *Client) End() {
	c.deadline.Store(0)
	c.since.Store(c.reg.clock.Load())
	c.mu.Lock()
	c.command = ""
	c.mu.Unlock()
}

// User returns the client's user name.
func (c *Client) User() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity.user
}

// beforePassword matches the keywords after which a statement may contain a password.
var beforePassword = regexp.MustCompile(`(?is)IDENTIFIED\b|SET\b.*?PASSWORD\b`)

// Info returns a snapshot of the client's state.
func (c *Client) Info() Info {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := Info{
		ID: c.id, User: c.identity.user, Host: c.identity.host, Database: c.identity.database, Command: "Sleep",
		Time:        time.Duration(c.reg.clock.Load() - c.since.Load()),
		OldPassword: c.oldPassword != nil && c.oldPassword.Load(),
	}
	if c.command != "" {
		i.Command = c.command
	}
	if c.command != "" && c.hasText {
		i.Text = string(c.text)
		// Other users can read the process list. The text is cut short, so it cannot be parsed.
		if at := beforePassword.FindIndex(c.text); at != nil {
			i.Text = i.Text[:at[1]] + " <secret>"
		}
	}
	return i
}

// LastText returns the first 1,024 bytes of the latest statement, which may have ended. Unlike
// Info, it does not remove passwords.
func (c *Client) LastText() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return string(c.text)
}

func (c *Client) busy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.command != ""
}

// Registry tracks the clients of one gateway. It is safe for concurrent use.
type Registry struct {
	started time.Time
	clock   atomic.Int64 // nanoseconds since started, as of the last tick
	lastID  atomic.Uint32
	firstID atomic.Uint32
	mu      sync.Mutex
	m       map[uint32]*Client
}

// New creates an empty registry. Its clock does not advance until Run is called.
func New() *Registry { return &Registry{started: time.Now(), m: map[uint32]*Client{}} }

// SetRange selects the range of later connection IDs, which has bus.ConnectionIDs values. Gateways
// use different ranges, so that an ID identifies a connection in the cluster.
func (r *Registry) SetRange(first uint32) { r.firstID.Store(first) }

// IsForeign reports whether id may belong to another gateway.
func (r *Registry) IsForeign(id uint64) bool {
	return id < 1<<31 && uint32(id-id%bus.ConnectionIDs) != r.firstID.Load()
}

// NextID returns an unused, nonzero connection ID. The range is larger than any --max-connections.
func (r *Registry) NextID() uint32 {
	for {
		if id := r.firstID.Load() + r.lastID.Add(1)%bus.ConnectionIDs; id != 0 && r.Find(uint64(id)) == nil {
			return id
		}
	}
}

// Add registers a client.
func (r *Registry) Add(id uint32, s Session) *Client {
	c := &Client{id: id, reg: r, session: s}
	c.since.Store(r.clock.Load())
	r.mu.Lock()
	defer r.mu.Unlock()
	r.m[id] = c
	return c
}

// Remove unregisters a client.
func (r *Registry) Remove(c *Client) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.m, c.id)
}

// Find returns the client with the given connection ID, or nil.
func (r *Registry) Find(id uint64) *Client {
	if id != uint64(uint32(id)) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.m[uint32(id)]
}

// Count returns the number of clients.
func (r *Registry) Count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.m)
}

// Uptime returns the time since the registry was created.
func (r *Registry) Uptime() time.Duration { return time.Since(r.started) }

// List returns the clients sorted by connection ID.
func (r *Registry) List() []*Client {
	r.mu.Lock()
	l := make([]*Client, 0, len(r.m))
	for _, c := range r.m {
		l = append(l, c)
	}
	r.mu.Unlock()
	slices.SortFunc(l, func(a, b *Client) int { return int(int64(a.id) - int64(b.id)) })
	return l
}

// Run advances the clock and enforces timeouts until ctx is done. It disconnects clients that
// exceed their idle timeout. It aborts statements that exceed their query timeout.
func (r *Registry) Run(ctx context.Context) {
	t := time.NewTicker(tick)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		previous := r.clock.Swap(int64(time.Since(r.started)))
		// Each check is a system call, for which logins must not wait, so sweep does not make it.
		for _, s := range r.sweep(previous) {
			s.CheckClient()
		}
	}
}

// sweep checks the timeouts of every client. It takes about a millisecond for 10,000 clients.
// It returns the sessions whose commands began before the previous tick, whose time is given.
func (r *Registry) sweep(previous int64) (slow []Session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock.Load()
	for _, c := range r.m {
		age := time.Duration(now - c.since.Load())
		idle, deadline := c.IdleTimeout(), c.deadline.Load()
		switch {
		// The swap fails if the statement has ended meanwhile.
		case deadline > 0 && now > deadline && c.deadline.CompareAndSwap(deadline, 0):
			c.session.TimeOut(time.Duration(c.limit.Load()))
		case idle > 0 && age > idle && !c.busy():
			c.session.Kill(false)
		case c.since.Load() < previous && c.busy():
			slow = append(slow, c.session)
		}
	}
	return slow
}
