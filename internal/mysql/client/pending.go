package client

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Pending is a query that was sent and whose response is unread. It lets one goroutine run queries
// on several servers concurrently. Exactly one of its methods must be called, once.
type Pending struct {
	k   *call
	err error
}

// Send sends a query without waiting for the response. It does not retain sql. A failure is
// reported by the result's methods.
func (c *Conn) Send(ctx context.Context, sql []byte) Pending {
	var attrs []byte
	if c.caps.Has(wire.ClientQueryAttributes) {
		attrs = []byte{0, 1} // parameter count 0, parameter set count 1
	}
	k, err := c.begin(ctx, wire.ComQuery, attrs, sql)
	if err == nil {
		c.busy = true
	}
	return Pending{k, err}
}

// Rows reads the header of the first result, like Query.
func (p Pending) Rows() (*Rows, error) {
	if p.err != nil {
		return nil, p.err
	}
	return p.k.rows(false, false)
}

// Wait reads the whole response, like Exec.
func (p Pending) Wait() (wire.OK, error) {
	r, err := p.Rows()
	if err == nil {
		err = r.Close()
	}
	if err != nil {
		return wire.OK{}, err
	}
	return r.OK(), nil
}

// Prepend makes a statement that returns no rows share a round trip with the next command, which
// must have a response. The server runs that command even if the statement fails. The connection is
// then closed, and the command returns an error that is not a *wire.MySQLError.
func (c *Conn) Prepend(sql string) { c.prepended = append(c.prepended, prepended{sql: sql}) }

// PrependOptional is like Prepend, but ignores an error that the server reports for the statement.
func (c *Conn) PrependOptional(sql string) {
	c.prepended = append(c.prepended, prepended{sql: sql, optional: true})
}

type prepended struct {
	sql      string
	optional bool
}

// writePrepended queues the statements of Prepend.
func (k *call) writePrepended() error {
	c := k.c
	for _, p := range c.prepended {
		packet := append(make([]byte, 0, len(p.sql)+3), wire.ComQuery)
		if c.caps.Has(wire.ClientQueryAttributes) {
			packet = append(packet, 0, 1)
		}
		c.w.SetSeq(0)
		if err := c.w.WritePacket(append(packet, p.sql...)); err != nil {
			return err
		}
	}
	k.ahead = c.prepended
	c.prepended = c.prepended[:0]
	return nil
}

// readPrepended consumes the responses to the statements of Prepend.
func (k *call) readPrepended() error {
	ahead, seq := k.ahead, k.c.w.Seq()
	k.ahead = nil
	for _, p := range ahead {
		// Each command starts its own sequence at 0, so each response starts at 1.
		k.c.w.SetSeq(1)
		_, err := k.read()
		if isIgnored := p.optional && errno.Of(err) != 0; err != nil && !isIgnored {
			return prependedError{err}
		}
	}
	k.c.w.SetSeq(seq)
	return nil
}

// prependedError hides a server's error, which is not the response to the caller's command.
type prependedError struct{ err error }

func (e prependedError) Error() string { return e.err.Error() }

func (e prependedError) Unwrap() error {
	if errno.Of(e.err) != 0 {
		return nil
	}
	return e.err
}
