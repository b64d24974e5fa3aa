package client

import "context"

// Packets is an unbounded response, such as a replication stream. It occupies the connection
// permanently. End it with Conn.Close, or with Conn.Kill if another goroutine is blocked in Next.
type Packets struct{ k *call }

// Stream sends a command and returns its response packets until the server or the context ends the
// stream.
func (c *Conn) Stream(ctx context.Context, command byte, body ...[]byte) (*Packets, error) {
	k, err := c.begin(ctx, command, body...)
	if err != nil {
		return nil, err
	}
	c.busy = true
	return &Packets{k}, nil
}

// Next waits for the next packet, which is valid until the next call. An ERR packet is a
// *wire.MySQLError. After any error the connection is closed.
func (p *Packets) Next() ([]byte, error) {
	b, err := p.k.read()
	if err != nil {
		return nil, p.k.fail(err)
	}
	return b, nil
}
