package client

import (
	"context"
	"crypto/rsa"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Config holds the address, credentials and protocol options of a connection.
type Config struct {
	Network string // "tcp" (the default) or "unix"
	Addr    string // HOST:PORT, or the path of a socket
	// Socket is the Unix socket path of the local server that listens on Addr's port. Dial tries it
	// first, and falls back to Addr if that fails or reaches a different server.
	Socket   string
	User     string
	Password string
	Database string

	// Capabilities to request if the server offers them.

	DeprecateEOF    bool
	FoundRows       bool
	SessionTrack    bool
	MultiStatements bool
	LocalFiles      bool
	QueryAttributes bool // MySQL only
	IgnoreSpace     bool
	Compress        bool // zlib; not worthwhile on a fast network

	Bulk             bool // MariaDB only
	ExtendedMetadata bool // MariaDB 10.5 and later

	// TLS, if set, makes TLS mandatory.
	TLS *tls.Config
	// TLSPolicy applies if TLS is nil. It defaults to the policy of the context.
	TLSPolicy   TLSPolicy
	optionalTLS bool
	// Charset is the collation ID sent in the handshake. The default is 45 (utf8mb4_general_ci),
	// which all servers support.
	Charset uint8
	// InitSQL lists statements to run in order after login.
	InitSQL []string
	// ConnectTimeout limits the total time for dialing, login and InitSQL. The default is 10s.
	ConnectTimeout time.Duration
	// MaxPacket limits the size in bytes of a packet from the server. The default is 1 GiB, the
	// upper limit of max_allowed_packet.
	MaxPacket int
	Attrs     map[string]string
	// ServerKey, if set, is used instead of requesting the server's RSA public key.
	ServerKey *rsa.PublicKey
	// LocalInfile opens the file that a LOAD DATA LOCAL names. Without it such
	// statements fail.
	LocalInfile func(name string) (io.ReadCloser, error)
}

const (
	defaultTimeout   = 10 * time.Second
	defaultMaxPacket = 1 << 30
	maxAuthPackets   = 16 // prevents an endless authentication exchange
)

// baseCaps are requested whenever the server offers them.
const baseCaps = wire.ClientLongFlag | wire.ClientProtocol41 | wire.ClientTransactions |
	wire.ClientSecureConnection | wire.ClientMultiResults | wire.ClientPSMultiResults |
	wire.ClientPluginAuth | wire.ClientPluginAuthLenenc | wire.ClientMySQL

func (cfg *Config) requestedCaps() wire.Capability {
	caps := baseCaps
	for _, o := range [...]struct {
		on  bool
		cap wire.Capability
	}{
		{cfg.DeprecateEOF, wire.ClientDeprecateEOF},
		{cfg.FoundRows, wire.ClientFoundRows},
		{cfg.SessionTrack, wire.ClientSessionTrack},
		{cfg.MultiStatements, wire.ClientMultiStatements},
		{cfg.LocalFiles || cfg.LocalInfile != nil, wire.ClientLocalFiles},
		{cfg.QueryAttributes, wire.ClientQueryAttributes},
		{cfg.IgnoreSpace, wire.ClientIgnoreSpace},
		{cfg.Compress, wire.ClientCompress},
		{cfg.Bulk, wire.MariaDBBulk},
		{cfg.ExtendedMetadata, wire.MariaDBExtendedMetadata},
		{cfg.Database != "", wire.ClientConnectWithDB},
		{len(cfg.Attrs) > 0, wire.ClientConnectAttrs},
		{cfg.TLS != nil, wire.ClientSSL},
	} {
		if o.on {
			caps |= o.cap
		}
	}
	return caps
}

// Dial connects and logs in. If the server rejects the login, the error wraps a *wire.MySQLError.
func Dial(ctx context.Context, cfg Config) (*Conn, error) {
	timeout := cfg.ConnectTimeout
	if timeout <= 0 {
		timeout = defaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if c := dialSocket(ctx, cfg); c != nil {
		return c, nil
	}
	if cfg.Network == "" {
		cfg.Network = "tcp"
	}
	return dialWithPolicy(ctx, cfg)
}

func dialAddr(ctx context.Context, cfg Config) (*Conn, error) {
	var d net.Dialer
	nc, err := d.DialContext(ctx, cfg.Network, cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("connect to mysql server %s: %w", cfg.Addr, err)
	}
	c, err := NewConn(ctx, nc, cfg)
	if err != nil {
		return nil, fmt.Errorf("log in to mysql server %s as %s: %w", cfg.Addr, cfg.User, err)
	}
	return c, nil
}

// NewConn logs in over an established connection. It takes ownership of nc and closes it on
// failure.
func NewConn(ctx context.Context, nc net.Conn, cfg Config) (*Conn, error) {
	if cfg.Charset == 0 {
		cfg.Charset = wire.CharsetUTF8MB4
	}
	if cfg.MaxPacket <= 0 {
		cfg.MaxPacket = defaultMaxPacket
	}
	cfg.Attrs = maps.Clone(cfg.Attrs)
	_, unix := nc.(*net.UnixConn)
	c := &Conn{w: wire.NewConn(nc, cfg.MaxPacket), cfg: cfg, unix: unix}
	// Closing the underlying socket interrupts any blocked I/O, with or without TLS.
	stop := context.AfterFunc(ctx, func() { nc.Close() })
	err := c.login(ctx)
	if err == nil {
		for _, sql := range cfg.InitSQL {
			// The AfterFunc above already applies ctx.
			if _, err = c.Exec(context.Background(), sql); err != nil {
				err = fmt.Errorf("initial statement %q: %w", sql, err)
				break
			}
		}
	}
	// The socket has been or is being closed, so even a successful login is of no use.
	if !stop() && ctx.Err() != nil {
		err = errors.Join(ctx.Err(), err)
	}
	if err != nil {
		nc.Close()
		return nil, err
	}
	return c, nil
}

// login runs the handshake.
func (c *Conn) login(ctx context.Context) error {
	p, err := c.w.ReadPacket()
	if err != nil {
		return fmt.Errorf("greeting: %w", err)
	}
	g, err := wire.ParseGreeting(p)
	if err != nil {
		return err
	}
	c.greeting = *g
	c.caps = g.Caps & c.cfg.requestedCaps()
	if c.cfg.TLS != nil && !c.caps.Has(wire.ClientSSL) {
		if !c.cfg.optionalTLS {
			return fmt.Errorf("%w: the server does not offer TLS", ErrTLS)
		}
		c.cfg.TLS = nil
	}
	h := &wire.HandshakeResponse{
		Caps: c.caps, MaxPacket: uint32(min(c.cfg.MaxPacket, defaultMaxPacket)), Charset: uint16(c.cfg.Charset),
		User: c.cfg.User, Database: c.cfg.Database, Attrs: c.cfg.Attrs, Plugin: g.Plugin,
	}
	if c.cfg.TLS != nil {
		if err := c.send(wire.AppendSSLRequest(nil, h)); err != nil {
			return err
		}
		w, err := c.w.StartTLS(ctx, c.tlsConfig())
		if err != nil && IsTLSRefusal(err) {
			return fmt.Errorf("%w: %w", ErrTLS, err)
		}
		if err != nil {
			return fmt.Errorf("tls handshake: %w", err)
		}
		c.w, c.tls = w, true
	}
	a := auth{c: c, password: c.cfg.Password, nonce: g.Nonce}
	// A server without pluggable authentication names none.
	if h.Plugin == "" {
		h.Plugin = wire.PluginNative
	}
	a.plugin = h.Plugin
	if h.Auth, err = a.response(); err != nil {
		// The server's default plugin is unsupported, but the server may still switch to another.
		a.plugin, h.Plugin = wire.PluginNative, wire.PluginNative
		if h.Auth, err = a.response(); err != nil {
			return err
		}
	}
	if err := c.send(wire.AppendHandshakeResponse(nil, h)); err != nil {
		return err
	}
	if err := a.finish(); err != nil {
		return err
	}
	if c.caps.Has(wire.ClientCompress) {
		// Compression starts after the OK packet of the login.
		c.w = c.w.Compressed()
	}
	return nil
}

// tlsConfig returns the TLS configuration, with ServerName defaulting to the host in Addr.
func (c *Conn) tlsConfig() *tls.Config {
	t := c.cfg.TLS
	if t.ServerName != "" || t.InsecureSkipVerify {
		return t
	}
	t = t.Clone()
	t.ServerName = c.cfg.Addr
	if host, _, err := net.SplitHostPort(c.cfg.Addr); err == nil {
		t.ServerName = host
	}
	return t
}

// send writes and flushes one packet.
func (c *Conn) send(payload []byte) error {
	if err := c.w.WritePacket(payload); err != nil {
		return err
	}
	return c.w.Flush()
}

// isMariaDB reports whether the greeting came from a MariaDB server.
func isMariaDB(g *wire.Greeting) bool {
	// The version string can be configured, but MariaDB also clears this capability.
	return strings.Contains(g.Version, "MariaDB") || !g.Caps.Has(wire.ClientMySQL)
}
