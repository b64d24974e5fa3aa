package client

import (
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Packet headers and status bytes used during authentication.
const (
	authOK     = 0x00
	authMore   = 0x01
	authSwitch = 0xfe
	authErr    = 0xff

	sha2Fast   = 0x03 // fast authentication succeeded
	sha2Full   = 0x04 // the server requires full authentication
	sha2GetKey = 0x02 // the client requests the server's public key
)

// auth holds the state of one authentication exchange.
type auth struct {
	c            *Conn
	password     string
	plugin       string
	nonce        []byte
	keyRequested bool // waiting for the server's public key
}

// response computes the current plugin's response to the current nonce.
func (a *auth) response() ([]byte, error) {
	switch a.plugin {
	case wire.PluginNative:
		return wire.ScrambleNative(a.password, a.nonce), nil
	case wire.PluginSHA2:
		return wire.ScrambleSHA2(a.password, a.nonce), nil
	case wire.PluginEd25519:
		return wire.SignEd25519(a.password, a.nonce), nil
	case wire.PluginSHA256:
		// Without TLS, the client must request the public key first.
		if a.password == "" || a.clearAllowed() {
			return []byte(a.password + "\x00"), nil
		}
		return []byte{1}, nil
	case wire.PluginClear:
		if !a.clearAllowed() {
			return nil,
				errors.New("the server requested a cleartext password, which is only sent over TLS or a unix socket")
		}
		return []byte(a.password + "\x00"), nil
	}
	return nil,
		fmt.Errorf("authentication plugin %q is not supported; change the user to caching_sha2_password, "+
			"mysql_native_password or ed25519", a.plugin)
}

// clearAllowed reports whether the transport is secure enough for a cleartext password.
func (a *auth) clearAllowed() bool {
	return a.c.unix || a.c.tls
}

// finish continues the exchange until the server accepts or rejects the login.
func (a *auth) finish() error {
	for range maxAuthPackets {
		p, err := a.c.w.ReadPacket()
		if err != nil {
			return fmt.Errorf("authentication: %w", err)
		}
		if len(p) == 0 {
			return fmt.Errorf("authentication: %w", wire.ErrMalformed)
		}
		switch p[0] {
		case authOK:
			ok, err := wire.ParseOK(p, a.c.caps)
			a.c.status = ok.Status
			a.c.w.Release()
			return err
		case authErr:
			e, err := wire.ParseErr(p)
			if err != nil {
				return err
			}
			return e
		case authSwitch:
			err = a.switchPlugin(p)
		case authMore:
			err = a.handleMoreData(p[1:])
		default:
			err = fmt.Errorf("authentication: %w", wire.ErrMalformed)
		}
		if err != nil {
			return err
		}
	}
	return errors.New("authentication: the server sent too many packets")
}

func (a *auth) switchPlugin(p []byte) error {
	var err error
	if a.plugin, a.nonce, err = wire.ParseAuthSwitch(p); err != nil {
		return err
	}
	response, err := a.response()
	if err != nil {
		return err
	}
	return a.c.send(response)
}

// handleMoreData handles an AuthMoreData packet of caching_sha2_password or sha256_password.
func (a *auth) handleMoreData(data []byte) error {
	switch {
	case a.keyRequested, a.plugin == wire.PluginSHA256:
		key, err := wire.ParsePublicKey(data)
		if err != nil {
			return err
		}
		a.keyRequested = false
		enc, err := wire.EncryptPassword(a.password, a.nonce, key)
		if err != nil {
			return fmt.Errorf("encrypt the password: %w", err)
		}
		return a.c.send(enc)
	case a.plugin != wire.PluginSHA2 || len(data) != 1:
		return fmt.Errorf("authentication with %s: %w", a.plugin, wire.ErrMalformed)
	case data[0] == sha2Fast:
		// The OK packet follows without a reply.
		return nil
	case data[0] != sha2Full:
		return fmt.Errorf("authentication with %s: %w", a.plugin, wire.ErrMalformed)
	case a.clearAllowed():
		// The server has not cached the password and needs it in full. Without a secure transport,
		// the cases below encrypt it with RSA.
		return a.c.send([]byte(a.password + "\x00"))
	case a.c.cfg.ServerKey != nil:
		enc, err := wire.EncryptPassword(a.password, a.nonce, a.c.cfg.ServerKey)
		if err != nil {
			return fmt.Errorf("encrypt the password: %w", err)
		}
		return a.c.send(enc)
	default:
		a.keyRequested = true
		return a.c.send([]byte{sha2GetKey})
	}
}
