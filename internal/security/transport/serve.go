package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
)

const (
	idleTimeout    = 2 * time.Minute
	maxHeaderBytes = 64 << 10
	// maxStreams limits the concurrent calls on one connection.
	maxStreams = 4096
	// drainTime is how long a connection stays open after its client certificate has expired or
	// its CA was removed. Meanwhile every response asks the client to reconnect.
	drainTime = 5 * time.Second
	// recordHandshake is the first byte that a TLS client sends (RFC 8446, section 5.1).
	recordHandshake = 22
)

// Peer is the client side of a connection.
type Peer struct {
	TLS bool
	// Identity and Cert are set if the client presented a valid certificate, and Err if it
	// presented another one.
	Identity certs.Identity
	Cert     *x509.Certificate
	Err      error
}

type connKey struct{}

// PeerOf returns the client of a request that Serve has received.
func PeerOf(ctx context.Context) Peer {
	if c, ok := ctx.Value(connKey{}).(*serverConn); ok {
		return c.peer
	}
	return Peer{}
}

// Serve serves HTTP/1 and HTTP/2 on ln, both with and without TLS, until ctx is canceled. Open
// requests are then canceled and get grace to finish. h must authorize each request; see PeerOf.
func (n *Node) Serve(ctx context.Context, ln net.Listener, h http.Handler, grace time.Duration) error {
	requests := ctx
	if grace == 0 {
		// Close the connections first. A client retries a broken connection, but not a canceled
		// call.
		requests = context.WithoutCancel(ctx)
	}
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if c, ok := r.Context().Value(connKey{}).(*serverConn); ok && c.draining.Load() {
				w.Header().Set("Connection", "close")
			}
			h.ServeHTTP(w, r)
		}),
		ReadHeaderTimeout: handshakeTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxConcurrentStreams: maxStreams},
		BaseContext: func(net.Listener) context.Context { return requests },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c)
		},
	}
	srv.Protocols.SetHTTP1(true)
	srv.Protocols.SetUnencryptedHTTP2(true) // the encryption is below net/http
	if cfg := n.ServerConfig(); cfg != nil {
		// The certificate is verified after the handshake, so that the client gets an explanation.
		cfg.ClientAuth = tls.RequestClientCert
		cfg.NextProtos = []string{"h2", "http/1.1"}
		ln = listener{Listener: ln, node: n, config: cfg}
	}
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(stopped)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer cancel()
		if grace == 0 || srv.Shutdown(ctx) != nil {
			srv.Close()
		}
	})
	err := srv.Serve(ln)
	if stop() {
		return fmt.Errorf("serve HTTP on %v: %w", ln.Addr(), err)
	}
	<-stopped
	return nil
}

type listener struct {
	net.Listener
	node   *Node
	config *tls.Config
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &serverConn{Conn: raw, node: l.node}
	c.open, c.markClosed = context.WithCancel(context.Background())
	// Negotiate on first use rather than here, where a silent client would block the accept loop.
	c.stream = sync.OnceValues(func() (net.Conn, error) { return c.negotiate(l.config) })
	return c, nil
}

// serverConn is an accepted connection. Its first byte decides whether it uses TLS.
type serverConn struct {
	net.Conn
	node       *Node
	stream     func() (net.Conn, error)
	peer       Peer // set before the first Read returns
	draining   atomic.Bool
	open       context.Context
	markClosed func()
}

// Read implements net.Conn.
func (c *serverConn) Read(b []byte) (int, error) {
	s, err := c.stream()
	if err != nil {
		return 0, err
	}
	return s.Read(b)
}

// Write implements net.Conn.
func (c *serverConn) Write(b []byte) (int, error) {
	s, err := c.stream()
	if err != nil {
		return 0, err
	}
	return s.Write(b)
}

// Close implements net.Conn.
func (c *serverConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

func (c *serverConn) negotiate(cfg *tls.Config) (net.Conn, error) {
	defer time.AfterFunc(handshakeTimeout, func() { c.Close() }).Stop()
	first := make([]byte, 1)
	if _, err := io.ReadFull(c.Conn, first); err != nil {
		return nil, err
	}
	plain := replayConn{c.Conn, io.MultiReader(bytes.NewReader(first), c.Conn)}
	if first[0] != recordHandshake {
		return plain, nil
	}
	conn := tls.Server(plain, cfg)
	if err := conn.Handshake(); err != nil {
		return nil, err
	}
	c.peer.TLS = true
	if chain := conn.ConnectionState().PeerCertificates; len(chain) > 0 {
		m := c.node.material()
		first, err := verify(chain, m.roots, x509.ExtKeyUsageClientAuth)
		if err == nil {
			err = m.peers.Check(chain[0])
		}
		if err == nil {
			c.peer.Identity, err = certs.IdentityOf(chain[0])
		}
		c.peer.Err = err
		if err == nil {
			c.peer.Cert = chain[0]
			go c.closeWhenUntrusted(chain, m, first)
		}
	}
	return conn, nil
}

// closeWhenUntrusted ends the connection once chain no longer verifies. It was last verified with
// m, and first is the certificate on that path that expires first.
func (c *serverConn) closeWhenUntrusted(chain []*x509.Certificate, m *material, first *x509.Certificate) {
	for err := error(nil); err == nil; {
		if retry.Tick(c.open, reload.Interval) != nil {
			return
		}
		// Verification is costly, so it is repeated only after a reload or an expiry.
		if now := c.node.material(); now != m || time.Now().After(first.NotAfter) {
			m = now
			if m.peers.Check(chain[0]) != nil {
				c.Close() // the client has no newer certificate to return with
				return
			}
			first, err = verify(chain, m.roots, x509.ExtKeyUsageClientAuth)
		}
	}
	c.draining.Store(true)
	if retry.Sleep(c.open, drainTime) == nil {
		c.Close()
	}
}

// replayConn returns bytes that were already read before the rest of the stream.
type replayConn struct {
	net.Conn
	r io.Reader
}

// Read implements net.Conn.
func (c replayConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// CheckHeaders refuses requests that a foreign web page can make a browser send. The Host must be a
// name of this process or an IP address, which DNS rebinding cannot forge. An Origin must be that
// host and port.
func (n *Node) CheckHeaders(r *http.Request) error {
	if host := hostOf(r.Host); host != "" && net.ParseIP(host) == nil && !n.hasName(host) {
		return fmt.Errorf("the Host header %q is not a name of this process; add it to --allowed-hosts", r.Host)
	}
	for _, origin := range r.Header.Values("Origin") {
		if u, err := url.Parse(origin); err != nil || u.Host == "" || !strings.EqualFold(u.Host, r.Host) {
			return errors.New("cross-origin requests are not allowed")
		}
	}
	return nil
}

func (n *Node) hasName(host string) bool {
	if n == nil {
		return host == "localhost"
	}
	isHost := func(name string) bool { return strings.EqualFold(hostOf(name), host) }
	if slices.ContainsFunc(n.cfg.AllowedHosts, isHost) {
		return true
	}
	return n.mode != Off && n.material().cert.Leaf.VerifyHostname(host) == nil
}
