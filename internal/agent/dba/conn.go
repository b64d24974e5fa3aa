package dba

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// pingAfterIdle is the idle time after which a TCP connection is pinged before reuse.
const pingAfterIdle = 200 * time.Millisecond

// Conn is one connection to the server. It is not safe for concurrent use.
type Conn struct {
	c            *client.Conn
	dialed, used time.Time
	// local is true for a Unix socket.
	local bool
}

func (d *DB) dial(ctx context.Context) (c *Conn, err error) {
	if d.cfg.Dial != nil {
		dialed := time.Now()
		conn, err := d.cfg.Dial(ctx)
		if err != nil {
			return nil, err
		}
		return &Conn{c: conn, dialed: dialed, used: time.Now()}, nil
	}
	if d.cfg.Passwords == nil {
		return d.login(ctx, d.cfg.Password)
	}
	for _, password := range d.cfg.Passwords() {
		if c, err = d.login(ctx, password); !errno.IsLoginDenied(err) {
			break
		}
	}
	return c, err
}

func (d *DB) login(ctx context.Context, password string) (*Conn, error) {
	dialed := time.Now()
	c, err := client.DialReserved(ctx, client.Config{
		Network: d.cfg.Network, Addr: d.cfg.Addr, User: d.cfg.User, Password: password,
		ConnectTimeout: cmp.Or(d.cfg.DialTimeout, dialTimeout),
	})
	if err != nil {
		return nil, fmt.Errorf("connect to the server at %s as %s: %w", d.cfg.Addr, d.cfg.User, err)
	}
	return &Conn{c: c, dialed: dialed, used: time.Now(), local: d.cfg.Network == "unix"}, nil
}

func (c *Conn) close() { _ = c.c.Close() }

// usable reports whether an idle connection is still open.
func (c *Conn) usable(ctx context.Context) bool {
	// The kernel knows at once when the server closes a Unix socket, so that needs no round trip. A
	// TCP connection can break silently.
	if c.local {
		return c.c.Wire().CheckIdle() == nil
	}
	return time.Since(c.used) < pingAfterIdle || c.c.Ping(ctx) == nil
}

// ID returns the server's connection ID, as used by KILL.
func (c *Conn) ID() uint32 { return c.c.ConnectionID() }

// Version returns the server version from the handshake.
func (c *Conn) Version() string { return c.c.ServerVersion() }

// Client returns the underlying connection. Change its state only in a Session.
func (c *Conn) Client() *client.Conn { return c.c }

// Exec runs statements one after the other and stops at the first error.
func (c *Conn) Exec(ctx context.Context, statements ...string) error {
	for _, s := range statements {
		if _, err := c.c.Exec(ctx, s); err != nil {
			return statementError(s, err)
		}
	}
	return nil
}

// Query runs a statement and returns at most limit rows of its first result.
func (c *Conn) Query(ctx context.Context, statement string, limit int) (*Result, error) {
	rows, err := c.c.Query(ctx, statement)
	if err != nil {
		return nil, statementError(statement, err)
	}
	r := &Result{}
	for _, col := range rows.Columns() {
		r.Columns = append(r.Columns, Column{Name: col.Name, Type: col.Type, Flags: col.Flags, Charset: col.Charset})
	}
	for rows.Next() {
		if len(r.Rows) >= limit {
			r.Truncated = true
			continue
		}
		r.Rows = append(r.Rows, copyRow(rows.Values()))
	}
	ok := rows.OK()
	r.Affected, r.InsertID = ok.Affected, ok.InsertID
	if err := rows.Close(); err != nil {
		return nil, statementError(statement, err)
	}
	return r, nil
}

// EachRow is like Query, but holds only one row at a time; see client.Conn.EachRow.
func (c *Conn) EachRow(ctx context.Context, statement string, row func([]string)) error {
	if err := c.c.EachRow(ctx, statement, row); err != nil {
		return statementError(statement, err)
	}
	return nil
}

func copyRow(values [][]byte) []*string {
	row := make([]*string, len(values))
	for i, v := range values {
		if v != nil {
			s := string(v)
			row[i] = &s
		}
	}
	return row
}

func statementError(statement string, err error) error {
	return fmt.Errorf("%s: %w", abbreviate(statement), err)
}
