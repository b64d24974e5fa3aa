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

// startTLS performs the server side of a TLS handshake. On error it returns c.
func (c *Conn) startTLS(cfg *tls.Config) (*Conn, error) {
	t := tls.Server(c.unread(), cfg)
	// The deadline of the underlying connection bounds the handshake.
	if err := t.HandshakeContext(context.Background()); err != nil {
		return c, err
	}
	return c.withTransport(t), nil
}

// StartTLS performs the client side of a TLS handshake after an SSLRequest has been sent. The
// returned Conn replaces c. ctx bounds the handshake.
func (c *Conn) StartTLS(ctx context.Context, cfg *tls.Config) (*Conn, error) {
	t := tls.Client(c.unread(), cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return c.withTransport(t), nil
}
