package gateway

import (
	"crypto/tls"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// validateSecurity checks the listeners. Without profiling, the paths of the HTTP port are public
// or need the key from the topology.
func (c *Config) validateSecurity() error {
	var listen []string
	if c.TLSCert == "" {
		listen = append(listen, c.Listen)
	}
	if c.Profiling {
		listen = append(listen, c.HTTP)
	}
	return c.Security.Validate(listen...)
}

// clientTLS returns the reloading TLS configuration for MySQL clients, or nil without a
// certificate.
func (g *gateway) clientTLS() (*tls.Config, error) {
	if g.cfg.TLSCert == "" {
		return g.node.ServerConfig(), nil
	}
	node, err := transport.OpenFiles("", g.cfg.TLSCert, g.cfg.TLSKey, g.log)
	if err != nil {
		return nil, fmt.Errorf("load TLS certificate for client connections: %w", err)
	}
	return node.ServerConfig(), nil
}
