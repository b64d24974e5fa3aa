package wire

import (
	"context"
	"crypto/tls"
	"net"
)

// prefixedConn is a net.Conn that first returns bytes that were read ahead.
type prefixedConn struct {
	net.Conn
	prefix []byte
}

func (r *prefixedConn) Read(p []byte) (int, error) {
	if len(r.prefix) > 0 {
		n := copy(p, r.prefix)
		r.prefix = r.prefix[n:]
		return n, nil
	}
	return r.Conn.Read(p)
}

// unread returns the underlying connection, with c's unconsumed bytes pushed back onto it.
func (c *Conn) unread() net.Conn {
	// A client may send its next bytes, such as the TLS hello, without waiting for a response.
	early := append([]byte(nil), c.Buffered()...)
	c.Discard(len(early))
	c.Release()
	if len(early) == 0 {
		return c.nc
	}
	return &prefixedConn{c.nc, early}
}

// withTransport returns a Conn on nc that inherits c's limits and sequence number.
func (c *Conn) withTransport(nc net.Conn) *Conn {
	n := NewConn(nc, c.maxPacket)
	n.seq, n.writeTimeout = c.seq, c.writeTimeout
	return n
}

// directConn gives TLS the direct system calls and the write timeout of a Conn.
type directConn struct {
	net.Conn
	socket *Conn
}

func (d directConn) Read(p []byte) (int, error) {
	if early := d.socket.Buffered(); len(early) > 0 || len(p) == 0 {
		n := copy(p, early)
		d.socket.Discard(n)
		return n, nil
	}
	return d.socket.raw.read(p)
}

func (d directConn) Write(p []byte) (int, error) {
	if err := d.socket.raw.write(p, nil); err != nil {
		return 0, err
	}
	return len(p), nil
}

// belowTLS returns the transport for a TLS session that replaces c.
func (c *Conn) belowTLS() net.Conn {
	if c.raw.usable() {
		return directConn{c.nc, c}
	}
	return c.unread()
}

// withTLS returns the Conn for a session on the result of belowTLS.
func (c *Conn) withTLS(t *tls.Conn) *Conn {
	n := c.withTransport(t)
	if c.raw.usable() {
		c.Release()
		n.socket = c
	}
	return n
}

// writeTLS writes a and b, in a single record if they are small.
func (c *Conn) writeTLS(a, b []byte) error {
	c.socket.writeTimeout = c.writeTimeout
	if len(a) > 0 && len(b) > 0 {
		joined := takeSmall()
		defer joined.free()
		if len(a)+len(b) <= len(joined.b) {
			a, b = append(append(joined.b[:0], a...), b...), nil
		}
	}
	for _, p := range [2][]byte{a, b} {
		if len(p) > 0 {
			if _, err := c.nc.Write(p); err != nil {
				return err
			}
		}
	}
	return nil
}

// startTLS performs the server side of a TLS handshake. On error it returns c.
func (c *Conn) startTLS(cfg *tls.Config) (*Conn, error) {
	t := tls.Server(c.belowTLS(), cfg)
	// The deadline of the underlying connection bounds the handshake.
	if err := t.HandshakeContext(context.Background()); err != nil {
		return c, err
	}
	return c.withTLS(t), nil
}

// StartTLS performs the client side of a TLS handshake after an SSLRequest has been sent. The
// returned Conn replaces c. ctx bounds the handshake.
func (c *Conn) StartTLS(ctx context.Context, cfg *tls.Config) (*Conn, error) {
	t := tls.Client(c.belowTLS(), cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return c.withTLS(t), nil
}
