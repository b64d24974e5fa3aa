// Package dba provides the agent's pool of administrative connections, over the local socket if
// there is one. The connections stay open, so the agent keeps access to a server that has reached
// max_connections.
//
// Pooled connections carry no session state between calls. A connection in an uncertain state is
// closed and not reused.
package dba

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

const (
	// maxConns limits the pool size. It allows for status polling, one operation, one blocked
	// statement (SET read_only behind a commit), a connection to unblock it, a heartbeat and three
	// spares.
	maxConns = 8
	// dialTimeout bounds connect and login, which take 0.3 ms on a healthy server.
	dialTimeout = 5 * time.Second
	// MaxRows bounds every result unless a caller sets a lower limit.
	MaxRows = 10000
	// MaxTables limits a list of tables. Their names and sizes still fit into one response.
	MaxTables = 150_000
)

// Config holds the server's address and the login credentials.
type Config struct {
	// Network is "unix" or "tcp", Addr a path or host:port.
	Network, Addr  string
	User, Password string
	// Passwords replaces Password if it is set. Each login tries its results in order.
	Passwords func() []string
	// DialTimeout bounds connect and login. The default is 5 s.
	DialTimeout time.Duration
	// Dial replaces all other fields if it is set.
	Dial func(context.Context) (*client.Conn, error)
}

// Column describes a column of a result, in the protocol's terms.
type Column struct {
	Name    string
	Type    byte
	Flags   uint16
	Charset uint16
}

// Result is the result of a statement. A nil value is NULL.
type Result struct {
	Columns   []Column
	Rows      [][]*string
	Affected  uint64
	InsertID  uint64
	Truncated bool
}

// Map returns row i by column name, without the columns that are NULL.
func (r *Result) Map(i int) map[string]string {
	m := make(map[string]string, len(r.Columns))
	for c, v := range r.Rows[i] {
		if v != nil {
			m[r.Columns[c].Name] = *v
		}
	}
	return m
}

// Text returns the value at a row and column, or "" if it is NULL or out of range.
func (r *Result) Text(row, col int) string {
	if row >= len(r.Rows) || col >= len(r.Rows[row]) || r.Rows[row][col] == nil {
		return ""
	}
	return *r.Rows[row][col]
}

// Pairs reads a result of two columns, name and value, as SHOW VARIABLES and SHOW STATUS give it.
func (r *Result) Pairs() map[string]string {
	m := make(map[string]string, len(r.Rows))
	for i := range r.Rows {
		m[r.Text(i, 0)] = r.Text(i, 1)
	}
	return m
}

// DB is a small pool of connections. It is safe for concurrent use.
type DB struct {
	cfg   Config
	slots chan struct{}

	mu     sync.Mutex
	idle   []*Conn // the most recently used last
	closed bool
	// resetAt is the time of the last call to Reset.
	resetAt time.Time
}

// Open creates the pool. It does not connect.
func Open(cfg Config) *DB {
	return &DB{cfg: cfg, slots: make(chan struct{}, maxConns)}
}

// ErrClosed is returned after the pool has been closed.
var ErrClosed = errors.New("the connection pool is closed")

// Close closes idle connections. Connections in use are closed when they are returned.
func (d *DB) Close() {
	d.mu.Lock()
	idle := d.idle
	d.idle, d.closed = nil, true
	d.mu.Unlock()
	for _, c := range idle {
		c.close()
	}
}

// Reset closes idle connections now, and connections in use when they are returned, so that later
// calls reconnect. Call it after a server restart, or after changing a setting that sessions
// inherit at login.
func (d *DB) Reset() {
	d.mu.Lock()
	idle := d.idle
	d.idle, d.resetAt = nil, time.Now()
	d.mu.Unlock()
	for _, c := range idle {
		c.close()
	}
}

// Exec runs statements one after the other on one connection and stops at the first error.
func (d *DB) Exec(ctx context.Context, statements ...string) error {
	return d.withConn(ctx, func(c *Conn) error { return c.Exec(ctx, statements...) })
}

// Query runs a statement and returns at most MaxRows rows.
func (d *DB) Query(ctx context.Context, statement string) (*Result, error) {
	var r *Result
	err := d.withConn(ctx, func(c *Conn) (err error) {
		r, err = c.Query(ctx, statement, MaxRows)
		return err
	})
	return r, err
}

// EachRow runs Conn.EachRow on a pooled connection.
func (d *DB) EachRow(ctx context.Context, statement string, row func([]string)) error {
	return d.withConn(ctx, func(c *Conn) error { return c.EachRow(ctx, statement, row) })
}

// Session runs f on a dedicated connection that is closed afterward. Use it for work that sets
// session variables.
func (d *DB) Session(ctx context.Context, f func(*Conn) error) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	c, err := d.dial(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	return f(c)
}

func (d *DB) acquire(ctx context.Context) error {
	select {
	case d.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for one of %d connections to the server: %w", maxConns, ctx.Err())
	}
}

func (d *DB) release() { <-d.slots }

// withConn runs f on a pooled connection. A connection that broke while idle, as after a server
// restart, is replaced before any statement is sent. Other failures are returned without a retry.
func (d *DB) withConn(ctx context.Context, f func(*Conn) error) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	c, err := d.get(ctx)
	if err != nil {
		return err
	}
	err = f(c)
	// A connection keeps the privileges it had at login, so one opened between CREATE USER and
	// GRANT must not be reused.
	if n := errno.Of(err); err == nil || (n != 0 && n != errno.PrivilegeNeeded) {
		d.put(c)
		return err
	}
	c.close()
	return err
}

// get returns an idle connection that still answers, or a new one.
func (d *DB) get(ctx context.Context) (*Conn, error) {
	for {
		d.mu.Lock()
		if d.closed {
			d.mu.Unlock()
			return nil, ErrClosed
		}
		n := len(d.idle)
		if n == 0 {
			d.mu.Unlock()
			return d.dial(ctx)
		}
		c := d.idle[n-1]
		d.idle = d.idle[:n-1]
		d.mu.Unlock()
		if c.usable(ctx) {
			return c, nil
		}
		c.close()
	}
}

func (d *DB) put(c *Conn) {
	c.used = time.Now()
	d.mu.Lock()
	if d.closed || c.dialed.Before(d.resetAt) {
		d.mu.Unlock()
		c.close()
		return
	}
	d.idle = append(d.idle, c)
	d.mu.Unlock()
}

// As returns the pool's configuration with different credentials.
func (d *DB) As(user, password string) Config {
	c := d.cfg
	c.User, c.Password, c.Passwords = user, password, nil
	return c
}
