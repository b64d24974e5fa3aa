package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// VerifiesServer reports whether TCP connections to the database server at addr need verified TLS.
func (n *Node) VerifiesServer(addr string) bool {
	if n == nil || n.ExemptsServer(addr) {
		return false
	}
	secured := n.mode == Required || n.mode == Off && n.cfg.ServerCA != ""
	return n.cfg.ServerTLS == Required || secured && !IsLoopback(addr)
}

// ExemptsServer reports whether the operator has exempted the server at addr from verification.
func (n *Node) ExemptsServer(addr string) bool {
	return n != nil && slices.Contains(n.cfg.ServerTLSExempt, addr)
}

// ServerPolicy is the process's client.TLSPolicy. Where VerifiesServer is false, it encrypts
// without verification: always if the server demands it, and beyond loopback if the server offers
// it.
func (n *Node) ServerPolicy(addr string) (*tls.Config, client.TLSUse) {
	if n.VerifiesServer(addr) {
		return n.VerifyServer(addr), client.TLSRequired
	}
	unverified := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
	if n.Mode() == Off || IsLoopback(addr) {
		return unverified, client.TLSIfDemanded
	}
	return unverified, client.TLSIfOffered
}

// WithServerPolicy applies ServerPolicy to every database connection that is opened under ctx.
func (n *Node) WithServerPolicy(ctx context.Context) context.Context {
	return client.WithTLSPolicy(ctx, n.ServerPolicy)
}

// VerifyServer returns a configuration that verifies the database server at addr. Its certificate
// must either be listed in Config.ServerCA, or cover the host and have no role other than tablet.
func (n *Node) VerifyServer(addr string) *tls.Config {
	m := n.material()
	host := hostOf(addr)
	return &tls.Config{
		// The standard check cannot accept a pinned certificate without a host name, such as the
		// one that MySQL generates. VerifyConnection replaces it.
		MinVersion: tls.VersionTLS12, ServerName: host, InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			if err := m.verifyServer(s.PeerCertificates, host); err != nil {
				return &tls.CertificateVerificationError{Err: err}
			}
			return nil
		},
	}
}

func (m *material) verifyServer(chain []*x509.Certificate, host string) error {
	if _, err := verify(chain, m.serverRoots, x509.ExtKeyUsageServerAuth); err != nil {
		return err
	}
	if slices.ContainsFunc(m.serverCAs, chain[0].Equal) {
		return nil
	}
	if err := checkRole(chain[0], certs.Tablet); err != nil && !errors.Is(err, certs.ErrNoRole) {
		return err
	}
	if unlisted := m.peers.Check(chain[0]); unlisted != nil {
		// The list does not cover adopted servers with a CA of their own.
		if _, err := verify(chain, m.roots, x509.ExtKeyUsageServerAuth); err == nil {
			return unlisted
		}
	}
	return chain[0].VerifyHostname(host)
}

// ServerFiles returns what a managed database server needs in PEM format: the CAs of servers, and
// this process's certificate followed by its key.
func (n *Node) ServerFiles() (ca, pair []byte) {
	m := n.material()
	return certs.Encode(m.serverCAs...), m.pairPEM
}
