package wire

import (
	"bytes"
	"crypto/rsa"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// ServerConfig configures the server side of the handshake. Any number of connections may share it.
// It must not be modified while in use.
type ServerConfig struct {
	// Version is the version string that clients see.
	Version string
	// Caps is the set of capabilities to offer. Omit ClientMySQL to identify as MariaDB.
	// ClientCompress offers zlib compression. Zstandard and multi-factor authentication are never
	// offered, and ClientSSL is offered only if TLS is set.
	Caps    Capability
	Charset uint8
	Status  uint16 // for the greeting and the final OK; 0 means StatusAutocommit
	// DefaultAuth is the plugin announced: PluginNative or PluginSHA2 (the default).
	DefaultAuth string
	// TLS, if set, is offered to clients. RequireTLS rejects clients that do not use it.
	TLS        *tls.Config
	RequireTLS bool
	// RSAKey lets clients without TLS encrypt their password for caching_sha2_password full
	// authentication.
	RSAKey *rsa.PrivateKey
	// AllowCleartextOverUnix accepts cleartext passwords over Unix sockets during full
	// authentication.
	AllowCleartextOverUnix bool
	Auth                   Accounts
	// Admit, if set, is called after the password is verified and before the OK packet is sent. It
	// can reject the login, for example for an unknown database or too many connections. A
	// *MySQLError is sent to the client unchanged.
	Admit func(*Login) error
	// Check, if set, judges each proof of a password, and the account from Auth only selects the
	// plugin. It may wait, or reject the login as Admit does. One exchange tests only one password.
	Check func(Proof) (bool, error)
	// BeforeDenial, if set, runs before a client learns that its password is wrong. It may wait
	// beyond HandshakeTimeout.
	BeforeDenial func()
	// AfterGreeting, if set, can consume bytes from the socket that precede the client's first
	// packet. It may reject the client as Admit does.
	AfterGreeting func() error
	// HandshakeTimeout limits the whole handshake; 0 means 10 s.
	HandshakeTimeout time.Duration
}

// Login describes an authenticated client.
type Login struct {
	User, Database string
	Caps           Capability // negotiated capabilities
	Charset        uint16
	Attrs          map[string]string
	MaxPacket      uint32 // the client's maximum packet size in bytes
	TLS            bool
	ClientCert     bool   // the client presented a certificate that ServerConfig.TLS trusts
	Plugin         string // the plugin that authenticated the client
	// TLSVersion and TLSCipher are such as "TLSv1.3" and "TLS_AES_128_GCM_SHA256", or empty.
	TLSVersion, TLSCipher string

	nonce []byte // from the greeting; reused by clients without plugin support
	unix  bool   // the client came over a Unix socket
}

const (
	defaultHandshakeTimeout = 10 * time.Second
	// maxHandshakePacket limits the packet size before login. Names and the auth response need a
	// few hundred bytes, and attributes at most 64 KiB.
	maxHandshakePacket = 72 << 10
)

// The status bytes of caching_sha2_password.
const (
	sha2RequestKey = 2 // the client asks for the server's RSA key
	sha2FastAuthOK = 3
	sha2FullAuth   = 4 // the server asks for the password itself
)

// neverOffered is the set of capabilities that is removed from ServerConfig.Caps.
const neverOffered = ClientZstd | ClientMultiFactor | ClientCapabilityExtension |
	ClientSSL | ClientVerifyServerCert

func (cfg *ServerConfig) caps() Capability {
	caps := cfg.Caps&^neverOffered |
		ClientProtocol41 | ClientSecureConnection | ClientPluginAuth | ClientPluginAuthLenenc
	if cfg.TLS != nil {
		caps |= ClientSSL
	}
	if caps.Has(ClientMySQL) {
		// The upper half holds MariaDB's capabilities, which clients read only if ClientMySQL is
		// clear.
		caps &= 1<<32 - 1
	}
	return caps
}

func (cfg *ServerConfig) plugin() string {
	if cfg.DefaultAuth == "" {
		return PluginSHA2
	}
	return cfg.DefaultAuth
}

func (cfg *ServerConfig) status() uint16 {
	if cfg.Status == 0 {
		return StatusAutocommit
	}
	return cfg.Status
}

// ServerHandshake greets and authenticates a client, and sends the final OK or ERR packet. The
// returned Conn replaces c: it is either c itself or a wrapper that adds TLS or compression. It is
// never nil, and the caller must close it.
//
// If the password is wrong, the user does not exist or cfg.Admit rejects the login, ServerHandshake
// returns the *MySQLError that it sent to the client. Unknown users go through the same exchange as
// known users.
func ServerHandshake(c *Conn, connID uint32, cfg *ServerConfig) (*Login, *Conn, error) {
	limit := c.MaxPacket()
	timeout := cfg.HandshakeTimeout
	if timeout <= 0 {
		timeout = defaultHandshakeTimeout
	}
	nc := c.NetConn()
	if err := nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, c, err
	}
	// A client that has not logged in must not make this process allocate a large packet.
	c.SetMaxPacket(maxHandshakePacket)
	login, c, err := handshake(c, connID, cfg)
	c.SetMaxPacket(limit)
	if err != nil {
		return nil, c, err
	}
	c.Release()
	if login.Caps.Has(ClientCompress) {
		// Compression starts after the OK packet.
		c = c.Compressed()
	}
	return login, c, nc.SetDeadline(time.Time{})
}

func handshake(c *Conn, connID uint32, cfg *ServerConfig) (*Login, *Conn, error) {
	nonce := newNonce(scrambleLen)
	offered := cfg.caps()
	c.SetSeq(0)
	greeting := AppendGreeting(nil, &Greeting{
		Version: cfg.Version, ConnID: connID, Nonce: nonce, Caps: offered,
		Charset: cfg.Charset, Status: cfg.status(), Plugin: cfg.plugin(),
	})
	if err := c.send(greeting); err != nil {
		return nil, c, err
	}
	if cfg.AfterGreeting != nil {
		if err := cfg.AfterGreeting(); err != nil {
			c.SetSeq(2)                     // the client takes the error for the answer to its first packet
			_ = c.refuse(asMySQLError(err)) // the client may have disconnected
			return nil, c, err
		}
	}
	payload, err := c.ReadPacket()
	if err != nil {
		return nil, c, badHandshake(c, err)
	}
	h, partial, err := ParseHandshakeResponse(payload, offered)
	isTLS := false
	_, unix := c.NetConn().(*net.UnixConn)
	// A partial response asks for TLS. The client then sends the whole response encrypted.
	if err == nil && partial {
		if c, err = c.startTLS(cfg.TLS); err != nil {
			return nil, c, fmt.Errorf("tls handshake with client: %w", err)
		}
		isTLS = true
		if payload, err = c.ReadPacket(); err == nil {
			h, partial, err = ParseHandshakeResponse(payload, offered)
		}
	}
	if err == nil && partial {
		err = malformed("handshake response: duplicate TLS request")
	}
	if err != nil {
		return nil, c, badHandshake(c, err)
	}
	if cfg.RequireTLS && !isTLS {
		cfg.Auth.Account(h.User) // tell Auth who was refused
		return nil, c, c.refuse(Errorf(errno.TLSRequired,
			"Connections using insecure transport are prohibited; connect with TLS."))
	}
	login := &Login{
		User: h.User, Database: h.Database, Caps: h.Caps, Charset: h.Charset,
		Attrs: h.Attrs, MaxPacket: h.MaxPacket, TLS: isTLS, nonce: nonce, unix: unix,
	}
	if t, ok := c.NetConn().(*tls.Conn); ok {
		state := t.ConnectionState()
		login.ClientCert = len(state.VerifiedChains) > 0
		login.TLSVersion = strings.Replace(tls.VersionName(state.Version), "TLS ", "TLSv", 1)
		login.TLSCipher = tls.CipherSuiteName(state.CipherSuite)
	}
	x := authExchange{c: c, cfg: cfg, login: login, nonce: nonce, response: h.Auth, offered: h.Plugin}
	if h.Plugin == "" {
		x.offered = PluginNative
	}
	return login, c, x.run()
}

// ServerChangeUser handles a COM_CHANGE_USER payload and sends the final OK or ERR packet. After an
// error the caller must close the session, as MySQL does. The new Login keeps the capabilities of
// prev.
func ServerChangeUser(c *Conn, payload []byte, prev *Login, cfg *ServerConfig) (*Login, error) {
	h, err := ParseChangeUser(payload, prev.Caps)
	if err != nil {
		return nil, badHandshake(c, err)
	}
	login := &Login{
		User: h.User, Database: h.Database, Caps: prev.Caps, Charset: h.Charset,
		Attrs: h.Attrs, MaxPacket: prev.MaxPacket, TLS: prev.TLS, nonce: prev.nonce, unix: prev.unix,
		ClientCert: prev.ClientCert, TLSVersion: prev.TLSVersion, TLSCipher: prev.TLSCipher,
	}
	x := authExchange{c: c, cfg: cfg, login: login, nonce: prev.nonce, response: h.Auth, offered: h.Plugin}
	if prev.Caps.Has(ClientPluginAuth) {
		// A nonce must not be reused, so issue a new challenge as the server does.
		x.offered, x.stale = h.Plugin, true
	} else {
		x.offered = PluginNative
	}
	if err := x.run(); err != nil {
		return nil, err
	}
	return login, nil
}

// authExchange is the state of one authentication attempt.
type authExchange struct {
	c        *Conn
	cfg      *ServerConfig
	login    *Login
	nonce    []byte
	response []byte
	offered  string // the client plugin that produced response
	stale    bool   // response was computed from a previously used nonce

	// scramble precedes the full authentication of a salted password.
	scramble   *Proof
	hasChecked bool // a proof has been judged
}

// run verifies the client and sends the last packet.
func (x *authExchange) run() error {
	account, known := x.cfg.Auth.Account(x.login.User)
	if !known {
		// Use random hashes that match no password, so that the exchange proceeds as it does for a
		// known user.
		account = Account{NativeHash: newNonce(20), SHA2Hash: newNonce(32), Ed25519Key: newNonce(32)}
	}
	plugin := x.choosePlugin(&account)
	if x.emptyResponse() && !account.empty() && x.offered != x.cfg.plugin() {
		// A client that does not support the announced plugin names another one and sends an empty
		// response. It waits for an auth switch request for that plugin.
		x.stale = true
	}
	// ed25519 signs a longer nonce than the greeting carries, so it always needs a switch.
	if plugin != x.offered || x.stale || plugin == PluginEd25519 {
		if err := x.switchTo(plugin); err != nil {
			return err
		}
	}
	x.login.Plugin = plugin
	ok, err := x.verify(&account, plugin)
	if err != nil {
		return err
	}
	// An unknown user gets the same error as a wrong password.
	if !ok || !known {
		if x.cfg.BeforeDenial != nil {
			x.cfg.BeforeDenial()
			// If this fails, the write fails too.
			_ = x.c.NetConn().SetWriteDeadline(time.Now().Add(defaultHandshakeTimeout))
		}
		return x.c.refuse(x.denied())
	}
	if x.cfg.Admit != nil {
		if err := x.cfg.Admit(x.login); err != nil {
			return x.c.refuse(asMySQLError(err))
		}
	}
	return x.c.send(AppendOK(nil, OK{Status: x.cfg.status()}, x.login.Caps, false))
}

// choosePlugin picks the plugin for an account.
func (x *authExchange) choosePlugin(a *Account) string {
	if a.Plugin != "" {
		return a.Plugin
	}
	if a.supportsPlugin(x.offered) {
		return x.offered
	}
	// The account has no hash for the client's plugin, but a cleartext password can be checked
	// against any hash.
	canSendPassword := x.secure() || x.cfg.RSAKey != nil && x.lacksNative()
	if x.offered == PluginSHA2 && canSendPassword {
		return PluginSHA2
	}
	for _, p := range [...]string{x.cfg.plugin(), PluginSHA2, PluginNative, PluginEd25519} {
		if a.supportsPlugin(p) {
			return p
		}
	}
	return x.cfg.plugin()
}

// lacksNative reports whether the client lacks mysql_native_password, as libmysql 9.0 and later do.
// Other clients may refuse to encrypt a password with an unknown public key, so the server avoids
// RSA authentication for them when it can.
func (x *authExchange) lacksNative() bool {
	major, _, _ := strings.Cut(x.login.Attrs["_client_version"], ".")
	n, err := strconv.Atoi(major)
	return x.login.Attrs["_client_name"] == "libmysql" && err == nil && n >= 9
}

// secure reports whether the transport permits a cleartext password.
func (x *authExchange) secure() bool {
	return x.login.TLS || x.login.unix && x.cfg.AllowCleartextOverUnix
}

func (x *authExchange) switchTo(plugin string) error {
	if !x.login.Caps.Has(ClientPluginAuth) {
		// A client without plugins has already answered with the only method that it knows.
		if plugin == PluginNative {
			return nil
		}
		return x.c.refuse(Errorf(errno.AuthModeUnsupported,
			"Client does not support authentication protocol requested by server; use a newer client."))
	}
	n := scrambleLen
	if plugin == PluginEd25519 {
		n = ed25519NonceLen
	}
	x.nonce = newNonce(n)
	if err := x.c.send(AppendAuthSwitch(nil, plugin, x.nonce)); err != nil {
		return err
	}
	return x.read()
}

// read stores the client's next packet as the response. It copies the bytes because they outlive
// the read buffer.
func (x *authExchange) read() error {
	p, err := x.c.ReadPacket()
	if err != nil {
		return badHandshake(x.c, err)
	}
	x.response = append([]byte(nil), p...)
	return nil
}

// emptyResponse reports whether the response represents an empty password.
func (x *authExchange) emptyResponse() bool {
	return len(x.response) == 0 || len(x.response) == 1 && x.response[0] == 0
}

// verify reports whether the response proves that the client knows the password.
func (x *authExchange) verify(a *Account, plugin string) (bool, error) {
	if x.emptyResponse() {
		return x.check(a, Proof{})
	}
	// The first response lies in the read buffer, which full authentication overwrites.
	proof := Proof{Plugin: plugin, Nonce: x.nonce, Response: bytes.Clone(x.response)}
	if plugin != PluginSHA2 || a.empty() {
		return x.check(a, proof)
	}
	if a.Verify != nil {
		x.scramble = &proof
	}
	// Without this hash, the scramble cannot be checked, but the password itself can.
	if len(a.SHA2Hash) == 0 {
		return x.fullAuth(a)
	}
	switch ok, err := x.check(a, proof); {
	case err != nil:
		return false, err
	case ok:
		return true, x.c.send([]byte{packetMore, sha2FastAuthOK})
	case a.Verify == nil:
		return false, nil
	}
	// The account may have a second password that is not cached yet. Going on also hides whether
	// any password was cached.
	return x.fullAuth(a)
}

// checkPassword judges the password of a full authentication.
func (x *authExchange) checkPassword(a *Account, password []byte) (bool, error) {
	if x.scramble == nil || x.scramble.Matches(Account{SHA2Hash: HashSHA2(string(password))}) {
		return x.check(a, Proof{Password: password, Continues: x.hasChecked})
	}
	// Another password than that of the scramble would be a second guess for the price of one.
	if x.hasChecked {
		return false, nil
	}
	_, err := x.check(a, *x.scramble) // it counts the same whether or not a password was cached
	return false, err
}

// check judges one proof.
func (x *authExchange) check(a *Account, p Proof) (bool, error) {
	x.hasChecked = true
	if x.cfg.Check == nil {
		return p.Matches(*a), nil
	}
	ok, err := x.cfg.Check(p)
	if err != nil {
		return false, x.c.refuse(asMySQLError(err))
	}
	return ok, nil
}

// fullAuth performs caching_sha2_password full authentication. The client sends its password over
// TLS, over a Unix socket, or encrypted with the server's RSA key.
func (x *authExchange) fullAuth(a *Account) (bool, error) {
	if err := x.c.send([]byte{packetMore, sha2FullAuth}); err != nil {
		return false, err
	}
	if err := x.read(); err != nil {
		return false, err
	}
	if x.secure() {
		n := len(x.response)
		if n == 0 || x.response[n-1] != 0 {
			return false, nil
		}
		return x.checkPassword(a, x.response[:n-1])
	}
	if x.cfg.RSAKey == nil {
		return false, nil
	}
	if len(x.response) == 1 && x.response[0] == sha2RequestKey {
		key, err := marshalPublicKey(x.cfg.RSAKey)
		if err != nil {
			return false, err
		}
		if err := x.c.send(append([]byte{packetMore}, key...)); err != nil {
			return false, err
		}
		if err := x.read(); err != nil {
			return false, err
		}
	}
	plain, err := decryptPassword(x.response, x.nonce, x.cfg.RSAKey)
	if err != nil || len(plain) == 0 || plain[len(plain)-1] != 0 {
		return false, nil // treat a decryption failure as a wrong password
	}
	return x.checkPassword(a, plain[:len(plain)-1])
}

func (x *authExchange) denied() *MySQLError {
	host := "localhost"
	if addr, ok := x.c.NetConn().RemoteAddr().(*net.TCPAddr); ok {
		host = addr.IP.String()
	}
	using := "NO"
	if len(x.response) > 1 {
		using = "YES"
	}
	return Errorf(errno.AccessDenied, "Access denied for user '%s'@'%s' (using password: %s)",
		x.login.User, host, using)
}

// send writes one packet and flushes it.
func (c *Conn) send(payload []byte) error {
	if err := c.WritePacket(payload); err != nil {
		return err
	}
	return c.Flush()
}

// refuse sends e and returns it.
func (c *Conn) refuse(e *MySQLError) error {
	if err := c.send(AppendErr(nil, e)); err != nil {
		return fmt.Errorf("%w (sending the error to the client also failed: %w)", e, err)
	}
	return e
}

// badHandshake wraps a handshake error. For protocol violations it also sends "Bad handshake" to
// the client.
func badHandshake(c *Conn, err error) error {
	if errors.Is(err, ErrMalformed) || errors.Is(err, ErrSequence) || errors.Is(err, ErrPacketTooLarge) {
		if e := c.send(AppendErr(nil, Errorf(errno.BadHandshake, "Bad handshake"))); e != nil {
			return fmt.Errorf("bad handshake: %w (sending the error to the client also failed: %w)", err, e)
		}
	}
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("client disconnected during the handshake: %w", err)
	}
	return fmt.Errorf("handshake: %w", err)
}

func asMySQLError(err error) *MySQLError {
	if e, ok := errors.AsType[*MySQLError](err); ok {
		return e
	}
	return Errorf(errno.Unknown, "%v", err)
}
