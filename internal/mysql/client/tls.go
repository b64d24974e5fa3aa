package client

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// ErrTLS means that a server responded but has no TLS or an unacceptable certificate.
var ErrTLS = errors.New("cannot establish verified TLS")

// TLSUse says when a TCP connection uses TLS.
type TLSUse uint8

// The uses of TLS.
const (
	TLSRequired TLSUse = iota
	TLSIfOffered
	TLSIfDemanded // only after the server has refused a plaintext login
)

// TLSPolicy returns the TLS settings for the server at HOST:PORT. Unix sockets are not subject to
// it.
type TLSPolicy func(addr string) (*tls.Config, TLSUse)

type policyKey struct{}

// WithTLSPolicy returns a context under which Dial applies p, unless its Config has TLS settings.
func WithTLSPolicy(ctx context.Context, p TLSPolicy) context.Context {
	return context.WithValue(ctx, policyKey{}, p)
}

// dialWithPolicy connects to cfg.Addr with the TLS settings that apply to it.
func dialWithPolicy(ctx context.Context, cfg Config) (*Conn, error) {
	policy := cfg.TLSPolicy
	if policy == nil {
		policy, _ = ctx.Value(policyKey{}).(TLSPolicy)
	}
	if policy == nil || cfg.TLS != nil || cfg.Network == "unix" {
		return dialAddr(ctx, cfg)
	}
	config, use := policy(cfg.Addr)
	if use == TLSIfDemanded {
		c, err := dialAddr(ctx, cfg)
		// MariaDB denies access where MySQL says that TLS is required.
		if !errno.Is(err, errno.AccessDenied, errno.TLSRequired) {
			return c, err
		}
	}
	cfg.TLS, cfg.optionalTLS = config, use != TLSRequired
	return dialAddr(ctx, cfg)
}

// IsTLSRefusal reports whether a TLS handshake failed because one side refused the other, and not
// because of a timeout or a broken connection.
func IsTLSRefusal(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op == "remote error" // an alert
	}
	_, system := errors.AsType[net.Error](err)
	closed := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	return !system && !closed && !errors.Is(err, context.Canceled)
}
