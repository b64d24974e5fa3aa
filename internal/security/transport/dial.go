package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
)

const handshakeTimeout = 10 * time.Second

// ErrHandshake means that a peer responded, but one side did not accept the other.
var ErrHandshake = errors.New("TLS authentication failed")

// Rejected reports whether a connection or RPC failed because of a certificate or a missing
// permission. Such an error says nothing about the health of the intended peer.
func Rejected(err error) bool {
	code := connect.CodeOf(err)
	denied := code == connect.CodeUnauthenticated || code == connect.CodePermissionDenied
	return denied || errors.Is(err, ErrHandshake) || errors.Is(err, client.ErrTLS)
}

// Dialer connects to processes of one role. It uses TLS unless the Node's mode is Off.
type Dialer struct {
	Node *Node
	// Role is the role that the peer must have. External also accepts a certificate without a role,
	// such as that of a proxy or an external etcd.
	Role     certs.Role
	External bool
	// Fallback allows plaintext if the peer has no TLS. Mode Permissive implies it.
	Fallback bool
	// HTTP2 selects HTTP/2 instead of HTTP/1.1.
	HTTP2 bool
	// Timeout limits the TCP connection attempt. The default is 10s.
	Timeout time.Duration
}

// secureConn is a TLS connection that closes without an alert, which a hung peer would block.
type secureConn struct {
	net.Conn
	markClosed func()
}

// Close implements net.Conn.
func (c secureConn) Close() error {
	c.markClosed()
	return c.Conn.(*tls.Conn).NetConn().Close()
}

// secure wraps a verified connection, and closes it if the server's key leaves the list of peers.
func (n *Node) secure(conn *tls.Conn) secureConn {
	open, markClosed := context.WithCancel(context.Background())
	c := secureConn{Conn: conn, markClosed: markClosed}
	if n.ListsPeers() {
		server := conn.ConnectionState().PeerCertificates[0]
		go func() {
			for retry.Tick(open, reload.Interval) == nil {
				if n.material().peers.Check(server) != nil {
					c.Close()
				}
			}
		}()
	}
	return c
}

// Dial connects to HOST:PORT and verifies the peer's host name and role.
func (d Dialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	tcp := net.Dialer{Timeout: cmp.Or(d.Timeout, handshakeTimeout)}
	raw, err := tcp.DialContext(ctx, "tcp", addr)
	if err != nil || d.Node.Mode() == Off {
		return raw, err
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn := tls.Client(raw, d.Config(addr))
	if err = conn.HandshakeContext(ctx); err == nil {
		return d.Node.secure(conn), nil
	}
	raw.Close()
	_, plain := errors.AsType[tls.RecordHeaderError](err)
	refused := client.IsTLSRefusal(err)
	// A plaintext HTTP server answers with an error, and a plaintext etcd closes the connection.
	mayBePlaintext := plain || !refused
	switch {
	case mayBePlaintext && ctx.Err() == nil && d.allowsPlaintext():
		return tcp.DialContext(ctx, "tcp", addr)
	case plain:
		return nil, fmt.Errorf("%w: %s does not use TLS; start it with --certs-dir", ErrHandshake, addr)
	case refused:
		return nil, fmt.Errorf("%w: %s: %w", ErrHandshake, addr, err)
	}
	return nil, fmt.Errorf("TLS handshake with %s: %w", addr, err)
}

// Config returns the TLS configuration that Dial uses for addr.
func (d Dialer) Config(addr string) *tls.Config {
	m := d.Node.material()
	cfg := &tls.Config{
		MinVersion: tls.VersionTLS12, RootCAs: m.roots, ServerName: hostOf(addr),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &m.cert, nil },
		VerifyConnection: func(s tls.ConnectionState) error {
			err := cmp.Or(m.peers.Check(s.PeerCertificates[0]), checkRole(s.PeerCertificates[0], d.Role))
			if err == nil || d.External && errors.Is(err, certs.ErrNoRole) {
				return nil
			}
			return &tls.CertificateVerificationError{Err: err}
		},
	}
	if d.HTTP2 {
		cfg.NextProtos = []string{"h2"}
	}
	return cfg
}

// Client returns an HTTP client that connects with Dial, whatever the scheme of a URL. It follows
// no redirects.
func (d Dialer) Client() *http.Client {
	return &http.Client{
		Transport:     &roundTripper{dialer: d},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// roundTripper starts a new connection pool when the certificates change. A long call therefore
// never starts on a connection whose certificate is about to be retired.
type roundTripper struct {
	dialer Dialer

	mu       sync.Mutex
	material *material
	pool     *http.Transport
}

// RoundTrip implements http.RoundTripper.
func (t *roundTripper) RoundTrip(r *http.Request) (*http.Response, error) {
	return t.current().RoundTrip(r)
}

// CloseIdleConnections is called by the method of http.Client with the same name.
func (t *roundTripper) CloseIdleConnections() { t.current().CloseIdleConnections() }

func (t *roundTripper) current() *http.Transport {
	var m *material
	if t.dialer.Node != nil {
		m = t.dialer.Node.material()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pool != nil && t.material == m {
		return t.pool
	}
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return t.dialer.Dial(ctx, addr) }
	// The connections of the previous pool close after their idle timeout.
	t.material, t.pool = m, &http.Transport{
		DialContext: dial, DialTLSContext: dial, IdleConnTimeout: time.Minute, Protocols: new(http.Protocols),
		// Pings detect a peer that disappeared without closing the connection.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 3 * time.Second, PingTimeout: 3 * time.Second},
	}
	t.pool.Protocols.SetHTTP1(!t.dialer.HTTP2)
	t.pool.Protocols.SetUnencryptedHTTP2(t.dialer.HTTP2) // the encryption is below net/http
	return t.pool
}

// allowsPlaintext reports whether d may connect without TLS to a peer that does not offer it.
func (d Dialer) allowsPlaintext() bool { return d.Fallback || d.Node.Mode() == Permissive }
