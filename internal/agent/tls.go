package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/agent/servertls"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// openSecurity loads the certificates and opens the audit log.
func (a *Agent) openSecurity() (err error) {
	if a.node, err = transport.Open(a.cfg.Security, certs.Tablet, a.log, a.cfg.Host); err != nil {
		return err
	}
	a.node.Register(a.registry)
	if a.cfg.Adopt == "" {
		if a.serverTLS, err = servertls.New(a.node, a.cfg.Dir, a.ownServerAddr(), a.cfg.ServerOptions); err != nil {
			return err
		}
	}
	a.audit, err = audit.Open(a.cfg.AuditLog, a.log)
	return err
}

// ownServerAddr returns the address at which other processes reach this tablet's server.
func (a *Agent) ownServerAddr() string {
	_, port, _ := net.SplitHostPort(a.cfg.Adopt) // empty unless the server is adopted over TCP
	return net.JoinHostPort(a.cfg.Host, cmp.Or(port, strconv.Itoa(a.cfg.ServerPort)))
}

// sourceSecurity implements repl.Security.
type sourceSecurity struct{ *Agent }

// SourceTLS implements repl.Security. Managed servers verify each other even on loopback.
func (a sourceSecurity) SourceTLS(ctx context.Context, addr string) (encrypt bool, caFile string, _ error) {
	managed := a.serverTLS != nil && !a.isAdoptedServer(addr)
	verifiesPeer := managed && a.node.Mode() == transport.Required && !a.node.ExemptsServer(addr)
	if !verifiesPeer && !a.node.VerifiesServer(addr) {
		return managed, "", nil
	}
	if a.serverTLS != nil {
		return true, a.serverTLS.CAFile(), nil
	}
	// An adopted server may be unable to read the agent's files.
	res, err := a.db.Query(ctx, "SELECT COALESCE(@@ssl_ca, '')")
	if err != nil {
		return false, "", err
	}
	if res.Text(0, 0) == "" {
		return false, "",
			fmt.Errorf("the server cannot verify its source %s: set ssl_ca on it, or pass --server-tls-exempt", addr)
	}
	return true, res.Text(0, 0), nil
}

// donorTLS implements clone.Config.DonorTLS. A donor is verified whenever a source would be.
func (a *Agent) donorTLS(ctx context.Context, addr string) (encrypt bool, verify *tls.Config, _ error) {
	encrypt, caFile, err := sourceSecurity{a}.SourceTLS(ctx, addr)
	if caFile == "" {
		return encrypt, nil, err
	}
	return true, a.node.VerifyServer(addr), nil
}

// VerifySource implements repl.Security.
func (a sourceSecurity) VerifySource(ctx context.Context, addr string) error {
	_, err := servertls.Verify(ctx, a.node, addr, a.creds.DBA)
	return err
}

func (a *Agent) isAdoptedServer(addr string) bool {
	if view, _ := a.shardView(); view != nil {
		for _, t := range view.Tablets {
			if topo.ServerAddr(t) == addr {
				return t.GetMysqlSocket() == ""
			}
		}
	}
	return false
}

// reportServerTLS adds what a client of the server would see, and the state of replication.
func (a *Agent) reportServerTLS(ctx context.Context, r *transport.Report) {
	addr := a.ownServerAddr()
	adoptedAndLocal := a.srv == nil && transport.IsLoopback(addr)
	if r.Mode == transport.Off || (adoptedAndLocal && !a.node.VerifiesServer(addr)) {
		return
	}
	switch cert, err := servertls.Verify(ctx, a.node, addr, a.creds.DBA); {
	case errors.Is(err, client.ErrTLS):
		r.ServerError = err.Error()
	case err == nil && cert.NotAfter.Before(r.NotAfter):
		r.NotBefore, r.NotAfter = cert.NotBefore, cert.NotAfter
	}
	if rp, err := a.currentRepl(); err == nil {
		if source := rp.UnverifiedSource(ctx); source != "" {
			r.ReplicationError = "the server does not verify the certificate of its source " + source
		}
	}
}
