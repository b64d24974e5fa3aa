// Package transport secures the connections between processes and to database servers. A Node holds
// the certificate and trusted CAs of one process and reloads them when their files change.
//
// The package establishes who a peer is. Packages access and topo/acl decide what it may do. See
// docs/design/transport-security.md.
package transport

import (
	"errors"
	"fmt"
	"net"
	"strings"
)

// Values of Config.Mode and Config.ServerTLS.
const (
	// Required refuses peers without a valid certificate.
	Required = "required"
	// Permissive also accepts anonymous callers, and falls back to plaintext if a peer has no TLS.
	// It gives no protection and exists to secure a running cluster.
	Permissive = "permissive"
	// Auto verifies database servers unless they are on a loopback address.
	Auto = "auto"
	// Off is the mode of a process without certificates.
	Off = "off"
)

// Config holds a role's transport settings. The zero value is plaintext on loopback.
type Config struct {
	// CertsDir is a certs.Dir with the role's certificate.
	CertsDir string
	// Mode is Required (the default) or Permissive. It needs CertsDir.
	Mode string
	// Insecure allows plaintext listeners and a plaintext etcd beyond loopback.
	Insecure bool
	// AllowedHosts lists additional DNS names to accept in the Host header.
	AllowedHosts []string

	// ServerTLS is Auto (the default) or Required.
	ServerTLS string
	// ServerCA is a PEM file with more CAs for database servers, or with their own certificates.
	ServerCA string
	// ServerTLSExempt lists the HOST:PORT of database servers that are not verified.
	ServerTLSExempt []string
}

// Validate checks the settings. listen lists the hosts or HOST:PORT addresses that must be on
// loopback unless the role is secured.
func (c Config) Validate(listen ...string) error {
	switch {
	case c.Mode != "" && c.Mode != Required && c.Mode != Permissive:
		return fmt.Errorf("--tls-mode %q must be required or permissive", c.Mode)
	case c.Mode != "" && c.CertsDir == "":
		return errors.New("--tls-mode needs --certs-dir")
	case c.ServerTLS != "" && c.ServerTLS != Auto && c.ServerTLS != Required:
		return fmt.Errorf("--server-tls %q must be auto or required", c.ServerTLS)
	case c.ServerTLS == Required && c.CertsDir == "" && c.ServerCA == "":
		return errors.New("--server-tls required needs --certs-dir or --server-ca")
	}
	for _, addr := range c.ServerTLSExempt {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return fmt.Errorf("--server-tls-exempt %q must be HOST:PORT", addr)
		}
	}
	for _, addr := range listen {
		if c.CertsDir == "" && !c.Insecure && !IsLoopback(addr) {
			return fmt.Errorf("refusing to listen on %s without TLS: pass --certs-dir (see `pelorus security "+
				"certs`), or --insecure if everyone on the network is trusted", addr)
		}
	}
	return nil
}

// IsLoopback reports whether a host or HOST:PORT is localhost or a loopback IP address.
func IsLoopback(addr string) bool {
	host := hostOf(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return strings.Trim(addr, "[]")
}
